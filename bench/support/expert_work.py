"""The expert as tasks of zlb."""

import numpy as np

import zlb
from support import expert


@zlb.task(batch=expert.BATCH)
def predict(rows: list[np.ndarray]) -> list[np.ndarray]:
    return expert.compute(rows)


@zlb.task
def predict_singly(row: np.ndarray) -> np.ndarray:
    return expert.compute([row])[0]
