"""What crosses the submitter's uplink when calls share large data. `scale.py` shows these rows in its table.

Peers are on machines of their own, and share no files. Bytes are counted on the submitter's interface, TCP, IP and its
acknowledgements of the downloaded results included.
"""

import operator
import sys
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import numpy as np

import zlb

SIZE = 20_000_000


def draw_array(seed: int) -> Any:
    return np.random.default_rng(seed).random(SIZE // 8)


def read_slowly(table: Any, index: int) -> float:
    time.sleep(1)  # so that every peer gets a call
    return float(table[index])


def put(grid: zlb.Grid, peers: int) -> None:
    table = draw_array(0)
    handle = grid.put(table)
    futures = [grid.submit(read_slowly, handle, index) for index in range(peers)]
    assert [future.result() for future in futures] == list(table[:peers])
    assert len({future.where for future in futures}) == peers


def reduce_futures(grid: zlb.Grid, peers: int) -> None:
    level = [grid.submit(draw_array, seed) for seed in range(8)]
    while len(level) > 1:
        level = [grid.submit(operator.add, *pair) for pair in zip(level[::2], level[1::2], strict=True)]
    assert np.allclose(level[0].result(), sum(map(draw_array, range(8))))


def reduce_dask(grid: zlb.Grid, peers: int) -> None:
    import dask

    level = [dask.delayed(draw_array)(seed) for seed in range(8)]
    while len(level) > 1:
        level = list(map(operator.add, level[::2], level[1::2], strict=False))
    assert np.allclose(level[0].compute(scheduler=grid), sum(map(draw_array, range(8))))


def chain(grid: zlb.Grid, peers: int) -> None:
    future: Any = grid.submit(draw_array, 0)
    for _ in range(4):
        future = grid.submit(lambda array: -array, future)
    assert np.array_equal(future.result(), draw_array(0))


def transpose_dask(grid: zlb.Grid, peers: int) -> None:
    import dask.array as da

    x = da.random.default_rng(0).random((4000, 4000), chunks=1000)
    assert np.isclose((x + x.T).mean().compute(scheduler=grid), (x + x.T).mean().compute(scheduler="sync"))


WORKLOADS: dict[str, Callable[[zlb.Grid, int], None]] = {
    "a 20 MB put": put,
    "a reduction of 8 × 20 MB, futures": reduce_futures,
    "the same as a Dask graph": reduce_dask,
    "a chain of five 20 MB results": chain,
    "(x + x.T).mean() of 128 MB, Dask": transpose_dask,
}


def count_bytes() -> tuple[int, int]:
    """Return what this machine has sent and received."""
    lines = map(str.split, Path("/proc/self/net/dev").read_text().splitlines())
    return next((int(words[9]), int(words[1])) for words in lines if words[0] == "eth0:")


def run_workloads(peers: int) -> None:
    """The submitter's program: print a name, a tab and the megabytes for each workload."""
    with zlb.Grid() as grid:
        while grid.count_slots() < peers:
            time.sleep(0.1)
        for name, workload in WORKLOADS.items():
            before = count_bytes()
            workload(grid, peers)
            sent, received = (
                (after - first) / 1e6 for first, after in zip(before, count_bytes(), strict=True)
            )
            print(f"{name}\t{sent:.1f} MB up, {received:.0f} MB down", flush=True)


if __name__ == "__main__":
    run_workloads(int(sys.argv[1]))
