"""Route requests to the top two of eight NumPy experts, while one replica dies and another joins.

    python examples/experts.py [--requests 600]

A gate scores the experts for each request, and whichever of the best two is free first answers it. A replica is a peer
with a label for each expert that it serves. Its worker loads an expert once, when it is first needed.
"""

import argparse
import functools
import json
import os
import subprocess
import sys
import time
from collections import Counter
from contextlib import ExitStack
from typing import NamedTuple

import numpy as np

import zlb
from zlb.drivers.temporary_state import temporary_state

EXPERTS = 8
WIDTH = 64
REPLICAS = {"a": (0, 1, 2, 3), "b": (2, 3, 4, 5), "c": (4, 5, 6, 7), "d": (6, 7, 0, 1)}
GATE = np.random.default_rng(EXPERTS).normal(size=(EXPERTS, WIDTH))


class Answer(NamedTuple):
    """What a replica returns. `loaded_at` tells one load of an expert from another."""

    output: np.ndarray
    expert: int
    replica: str
    loaded_at: int


@functools.cache
def load_expert(expert: int) -> tuple[np.ndarray, int]:
    """The cache lasts in the worker from one call to the next."""
    return np.random.default_rng(expert).normal(size=(WIDTH, WIDTH)), time.time_ns()


def infer(expert: int, request: np.ndarray) -> np.ndarray:
    weights, _ = load_expert(expert)
    return np.tanh(weights @ request)


def answer(request: np.ndarray, best: list[int]) -> Answer:
    """Run on a replica, with the better of the two experts that it serves."""
    labels = os.environ["ZLB_PEER_LABELS"].split(",")
    expert = next(expert for expert in best if f"expert-{expert}" in labels)
    replica = next(label for label in labels if label.startswith("replica-"))
    time.sleep(0.01)  # as a larger model would take
    _, loaded_at = load_expert(expert)
    return Answer(infer(expert, request), expert, replica.removeprefix("replica-"), loaded_at)


def route(grid: zlb.Grid, request: np.ndarray) -> zlb.Future[Answer]:
    best = np.argsort(-GATE @ request)[:2].tolist()
    either = "|".join(f"expert-{expert}" for expert in best)
    return grid.options(labels=either).submit(answer, request, best)


class Replica:
    """A peer with one slot, which dials the peers at `known`. It ends with `cleanup`."""

    def __init__(self, cleanup: ExitStack, name: str, experts: tuple[int, ...], known: list[str]) -> None:
        command = [sys.executable, "-m", "zlb", "peer", "--listen=tcp://127.0.0.1:*", "--slots=1", "--json"]
        command += ["--nice=0", f"--label=replica-{name}"]
        command += [f"--label=expert-{expert}" for expert in experts]
        command += [f"--peer={endpoint}" for endpoint in known]
        self.process = cleanup.enter_context(subprocess.Popen(command, stdout=subprocess.PIPE))
        cleanup.callback(self.process.terminate)

    def read_endpoint(self) -> str:
        """Wait until it listens."""
        assert self.process.stdout is not None
        return str(json.loads(self.process.stdout.readline())["endpoint"])


def collect(title: str, futures: list[zlb.Future[Answer]]) -> list[Answer]:
    answers = [future.result() for future in futures]
    counts = sorted(Counter(one.replica for one in answers).items())
    print(f"{title:15}", *(f"{replica}: {count:<4}" for replica, count in counts), flush=True)
    return answers


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--requests", type=int, default=600)
    count = parser.parse_args().requests
    if count < 3:
        parser.error("--requests must be at least 3, one for each phase")
    requests = np.random.default_rng(99).normal(size=(count, WIDTH))
    before, during, after = np.array_split(requests, 3)

    with temporary_state(), ExitStack() as cleanup:
        replicas = {name: Replica(cleanup, name, experts, []) for name, experts in REPLICAS.items()}
        endpoints = [replica.read_endpoint() for replica in replicas.values()]
        grid = cleanup.enter_context(zlb.Grid(*endpoints, wait=120))
        answers = collect("four replicas", [route(grid, request) for request in before])

        replicas["d"].process.kill()  # it still gets a request, which is repeated on another replica
        answers += collect("d is killed", [route(grid, request) for request in during])

        Replica(cleanup, "e", REPLICAS["d"], endpoints[:1]).read_endpoint()
        grid.options(labels="replica-e").submit(np.zeros, 1).result()  # until the grid has found it
        answers += collect("e has joined", [route(grid, request) for request in after])

    pairs = zip(requests, answers, strict=True)
    correct = sum(np.allclose(one.output, infer(one.expert, request)) for request, one in pairs)
    copies = {(one.replica, one.expert) for one in answers}
    loads = {(one.replica, one.expert, one.loaded_at) for one in answers}
    print(
        f"{correct} of {count} answers are correct; {len(loads)} loads, {len(loads) - len(copies)} repeated"
    )


if __name__ == "__main__":
    main()
