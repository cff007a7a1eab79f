"""Sweep two parameters of a ridge regression as a detached job, and read the results into pandas.

    python examples/parameter_sweep.py submit    # exits while the job goes on
    zlb wait sweep.db --state-dir sweep-state    # later
    python examples/parameter_sweep.py report

A report before the job has ended shows the results so far. The job runs on your cores, and is kept in ./sweep-state.
`submit --grid` makes it a job of your own grid instead, which needs no --state-dir.
"""

import sys
from itertools import product

import numpy as np

import zlb


def evaluate(setting: tuple[int, float, int]) -> dict[str, float]:
    """Fit a polynomial to noisy samples of a sine, and return its error on other samples."""
    degree, penalty, seed = setting
    random = np.random.default_rng(seed)
    x = random.uniform(-1, 1, 200)
    y = np.sin(np.pi * x) + random.normal(0, 0.1, 200)
    train, test = np.split(np.vander(x, degree + 1), 2)
    weights = np.linalg.solve(train.T @ train + penalty * np.eye(degree + 1), train.T @ y[:100])
    return {"degree": degree, "penalty": penalty, "error": np.mean((test @ weights - y[100:]) ** 2)}


def submit(grid: zlb.Grid) -> None:
    settings = product([1, 3, 5], [0.001, 0.1, 10.0], range(4))
    job = grid.map(evaluate, settings, checkpoint="sweep.db", detach=True)
    print(job.id)


def report() -> None:
    import pandas as pd

    results = [item["result"] for item in zlb.read_checkpoint("sweep.db") if item["outcome"] == "returned"]
    frame = pd.DataFrame(results, columns=["degree", "penalty", "error"])
    print(frame.pivot_table("error", index="degree", columns="penalty").round(3))


if __name__ == "__main__":
    match sys.argv[1:]:
        case ["submit"]:
            submit(zlb.Grid(state_dir="sweep-state"))
        case ["submit", "--grid"]:
            submit(zlb.Grid())
        case ["report"]:
            report()
        case _:
            sys.exit(__doc__)
