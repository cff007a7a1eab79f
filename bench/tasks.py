"""Python functions on this machine's cores: how many a second, how fast one comes back, what is lost between them.

`zlb.Grid` beside `ProcessPoolExecutor` and loky (in joblib), with one process per core and four chunks per process.
"First result" includes starting the pool. The shares of raw speed use calls that sleep. `remote_calls.py` has peers,
Dask and Ray.
"""

import operator
import statistics
import subprocess
import sys
import time
from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager
from importlib.util import find_spec
from typing import Any, NamedTuple

import click
from support import common

from zlb.drivers.runtime import count_cores

CALLS = 10_000
TIMES_MS = (1, 10, 100)
MEMORY = """
import resource, zlb
def peak(): return resource.getrusage(resource.RUSAGE_SELF).ru_maxrss / 1000
with zlb.Grid() as grid:
    list(grid.map(abs, range(1000)))
    before = peak()
    total = sum(grid.map(abs, range({calls})))
    print(peak() - before)
"""


class Pool(NamedTuple):
    """Calls a function once, or for each item of a list, and returns what comes back."""

    call: Callable[[Callable[[Any], Any], Any], Any]
    map: Callable[[Callable[[Any], Any], Sequence[Any]], Sequence[Any]]


@contextmanager
def _zlb(workers: int) -> Iterator[Pool]:
    import zlb

    with zlb.Grid(workers) as grid:
        yield Pool(lambda f, x: grid.submit(f, x).result(), lambda f, xs: list(grid.map(f, xs)))


@contextmanager
def _processes(workers: int) -> Iterator[Pool]:
    from concurrent.futures import ProcessPoolExecutor

    with ProcessPoolExecutor(workers) as pool:
        yield Pool(
            lambda f, x: pool.submit(f, x).result(),
            lambda f, xs: list(pool.map(f, xs, chunksize=len(xs) // (4 * workers) or 1)),
        )


@contextmanager
def _loky(workers: int) -> Iterator[Pool]:
    from joblib.externals.loky import ProcessPoolExecutor

    with ProcessPoolExecutor(workers) as pool:
        yield Pool(
            lambda f, x: pool.submit(f, x).result(),
            lambda f, xs: list(pool.map(f, xs, chunksize=len(xs) // (4 * workers) or 1)),
        )


POOLS: dict[str, tuple[str, Callable[[int], AbstractContextManager[Pool]]]] = {
    "zlb.Grid": ("zlb", _zlb),
    "ProcessPoolExecutor": ("concurrent.futures", _processes),
    "loky": ("joblib", _loky),
}


def measure(name: str, workers: int, seconds: float) -> dict[str, float]:
    """Return all figures of one pool, each measured for about that long."""
    began = time.perf_counter()
    with POOLS[name][1](workers) as pool:
        pool.call(operator.neg, 1)
        figures = {"first result, ms": 1000 * (time.perf_counter() - began)}
        pool.map(time.sleep, [0.1] * 10 * workers)  # all processes are there now
        size, calls, took = int(CALLS * min(seconds, 1)), 0, 0.0
        while took < seconds:
            began = time.perf_counter()
            assert pool.map(operator.neg, range(size))[-1] == 1 - size
            calls, took = calls + size, took + time.perf_counter() - began
        figures["calls a second"] = calls / took
        trips: list[float] = []
        while sum(trips) < seconds:
            began = time.perf_counter()
            pool.call(operator.neg, 1)
            trips.append(time.perf_counter() - began)
        figures["submit and wait, ms"] = 1000 * statistics.median(trips)
        for each_ms in TIMES_MS:
            count = max(2 * workers, int(1000 * seconds / each_ms) * workers)
            began = time.perf_counter()
            pool.map(time.sleep, [each_ms / 1000] * count)
            ideal = count * each_ms / 1000 / workers
            figures[f"share with {each_ms} ms"] = ideal / (time.perf_counter() - began)
    return figures


def measure_memory(calls: int) -> float:
    """Return how many MB the process needs that maps so many calls, above what it needs for few."""
    command = [sys.executable, "-c", MEMORY.format(calls=calls)]
    return float(subprocess.run(command, capture_output=True, text=True, check=True).stdout)


@click.command(help=__doc__)
@common.options(rounds=3, seconds=2.0, of="Length of each measurement.")
@click.option("--only", multiple=True, type=click.Choice(list(POOLS)), help="Pools to measure; repeatable.")
def main(rounds: int, seconds: float, save: bool, only: tuple[str, ...]) -> None:
    """Measure all pools in turns, and print a table."""
    names = [name for name in only or POOLS if find_spec(POOLS[name][0])]
    workers = count_cores()
    found: dict[str, dict[str, list[float]]] = {name: defaultdict(list) for name in names}
    for _ in range(rounds):
        for name in names:
            for figure, value in measure(name, workers, seconds).items():
                found[name][figure].append(value)
    head = ("", *names)
    figures = list(next(iter(found.values())))
    common.print_table(
        head,
        (
            [figure, *(f"{statistics.median(found[name][figure]):,.3g}" for name in names)]
            for figure in figures
        ),
    )
    calls = 10**6 if seconds >= 1 else 10**4
    memory = measure_memory(calls)
    print(f"\nzlb.Grid: a map of {calls:,} calls takes {memory:.0f} MB")
    if save:
        common.record(
            "tasks", {"seconds": seconds, "workers": workers}, {"rounds": found, "memory_mb": memory}
        )


if __name__ == "__main__":
    main()
