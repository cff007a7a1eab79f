"""Eight small NumPy experts, for `zlb peer --tasks`. A peer loads those that its labels name: see experts.py."""

import os
import time

import numpy as np

import zlb

EXPERTS = 8
WIDTH = 64


def load_weights(expert: int) -> np.ndarray:
    return np.random.default_rng(expert).normal(size=(WIDTH, WIDTH))


# This runs once in each worker, before the peer offers the task.
LABELS = os.environ.get("ZLB_PEER_LABELS", "").split(",")
WEIGHTS = {expert: load_weights(expert) for expert in range(EXPERTS) if f"expert-{expert}" in LABELS}
LOADED_AT = time.time_ns()


@zlb.task
def predict(features: np.ndarray, best: list[int]) -> dict:
    """Answer with the first of the `best` experts that this peer has."""
    expert = next(expert for expert in best if expert in WEIGHTS)
    time.sleep(0.01)  # as a larger model would take
    return {"output": np.tanh(WEIGHTS[expert] @ features), "expert": expert, "loaded_at": LOADED_AT}
