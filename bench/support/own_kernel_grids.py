"""Times whole searches with a user's kernel: on peers that have never seen it, and in worker processes."""

import hashlib
import os
import tempfile
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ProcessPoolExecutor
from contextlib import contextmanager
from multiprocessing import get_context
from pathlib import Path
from unittest.mock import patch

import zlb
from zlb.drivers.process_setup import KERNEL_DIR_VARIABLES
from zlb.drivers.runtime import count_cores
from zlb.kernels import Kernel
from zlb.kernels.function_kernel import FunctionKernel

PEERS = 2
FIRST = 10**9
ENDLESS = range(FIRST, 2**62)
BLOCK = 10_000
"""Integers of a plain loop between two looks at the clock."""
COMPILING_S = 5
"""By then, a search has its code in the cache."""
SETTLE_S = 10
"""A new peer measures its own speed first, which would take a core from the search."""


@zlb.kernel
def needs_python(n: int) -> bool:
    """No compiler takes this hash."""
    return hashlib.blake2s(b"%d" % n).hexdigest().startswith("0000000")


def time_first_search(kernel: Kernel, size: int, **params: object) -> float:
    """Return the seconds from `Grid()` to the end of a search of `size` integers, on two new peers."""
    with _open_new_peers() as (endpoints, state_dir):
        began = time.perf_counter()
        with zlb.Grid(*endpoints, state_dir=state_dir) as grid:
            grid.search(kernel, range(size), until="all", **params).result()  # type: ignore[arg-type]
            return time.perf_counter() - began


def time_short_search(kernel: FunctionKernel) -> float:
    """Return the seconds of a local search with an empty cache, for as many integers as a plain loop tests in one."""
    size = int(_measure_plain_loop(1, kernel.function))
    with (
        tempfile.TemporaryDirectory() as cache,
        patch.dict(os.environ, ZLB_KERNEL_DIR=cache),
        zlb.Grid(PEERS) as grid,
    ):
        began = time.perf_counter()
        grid.search(kernel, range(FIRST, FIRST + size), until="all").result()
        return time.perf_counter() - began


def measure_share_on_peers(kernel: Kernel, seconds: float, **params: object) -> float:
    """Return the rate of two new peers of one slot, their start included, as a share of that of two local threads."""
    with zlb.Grid(PEERS) as grid:
        _measure_rate(grid, kernel, COMPILING_S, params)
        local = _measure_rate(grid, kernel, seconds, params)
    with _open_new_peers() as (endpoints, state_dir), zlb.Grid(*endpoints, state_dir=state_dir) as grid:
        return _measure_rate(grid, kernel, seconds, params) / local


def measure_python_share(seconds: float) -> float:
    """Return the rate of a local search that Python computes, as a share of that of a plain loop on each core."""
    cores = count_cores()
    with ProcessPoolExecutor(cores, get_context("spawn")) as pool:
        plain = sum(pool.map(_measure_plain_loop, [seconds] * cores))
    with zlb.Grid(cores) as grid:
        return _measure_rate(grid, needs_python, seconds, {}) / plain


@contextmanager
def _open_new_peers() -> Iterator[tuple[list[str], Path]]:
    """Yield the endpoints and the state directory of idle peers without any compiled kernel."""
    from support.grids import running_peers  # slow to load, and each worker imports this module

    inherited = {name: value for name, value in os.environ.items() if name not in KERNEL_DIR_VARIABLES}
    with (
        tempfile.TemporaryDirectory() as folder,
        patch.dict(os.environ, inherited, clear=True),
        running_peers(PEERS, 1, Path(folder)) as peers,
    ):
        time.sleep(SETTLE_S)
        yield [peer.endpoint for peer in peers], Path(folder)


def _measure_rate(grid: zlb.Grid, kernel: Kernel, seconds: float, params: dict[str, object]) -> float:
    began = time.perf_counter()
    job = grid.search(kernel, ENDLESS, until="all", **params)  # type: ignore[arg-type]
    while not job.wait(seconds) and not job.progress().done:
        pass  # a short run may end before the first report
    if job.wait(0):
        job.result()  # raises its failure
    per_s = job.progress().done / (time.perf_counter() - began)
    job.cancel()
    return per_s


def _measure_plain_loop(seconds: float, function: Callable[[int], object] | None = None) -> float:
    function = function or needs_python.function
    began = time.perf_counter()
    start = FIRST
    while time.perf_counter() - began < seconds:
        for n in range(start, start + BLOCK):
            function(n)
        start += BLOCK
    return (start - FIRST) / (time.perf_counter() - began)
