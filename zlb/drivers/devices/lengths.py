"""Tells a worker how many candidates share a length, and so a loop that a device would have to compile."""

from functools import lru_cache

from zlb.core.errors import RemoteProtocolError
from zlb.core.limits import JOBS_PER_WORKER_MAX
from zlb.kernels import KernelError, load_kernel
from zlb.kernels.hashes.kernel import HashKernel
from zlb.kernels.hashes.puzzle import Puzzle
from zlb.wire import values


def count_same_length(kernel: str, params: bytes, n: int) -> int | None:
    """Return how many candidates are as long as the n-th; None if all are."""
    try:
        puzzle = load_puzzle(kernel, params)
    except KernelError, RemoteProtocolError:  # the run will report that
        return None
    if puzzle.versions is not None:
        return None
    for first, end in puzzle.encoding.segments(0, puzzle.capacity):
        if n < end and end - first < puzzle.capacity:
            return end - first
    return None


@lru_cache(JOBS_PER_WORKER_MAX)
def load_puzzle(name: str, params: bytes) -> Puzzle:
    kernel = load_kernel(name)
    assert isinstance(kernel, HashKernel), "workers give devices only built-in hashes"
    return kernel.puzzle(values.unpack(params))
