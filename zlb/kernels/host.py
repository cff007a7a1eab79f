"""What kernels need from the operating system. As a leaf package, they cannot use `drivers/system/`."""

import math
import mmap
import sys
import time

cpu_clock = time.perf_counter if sys.platform == "win32" else time.thread_time
"""Times short computations. CPU time on Windows advances in steps of 16 ms, so wall time stands in there."""


def measure_free_address_space() -> float:
    """Return how many more bytes `ulimit -v` lets this process map. Only Linux enforces that limit."""
    if sys.platform == "linux":
        import resource

        limit, _ = resource.getrlimit(resource.RLIMIT_AS)
        if limit != resource.RLIM_INFINITY:
            return _measure_room_below(limit)
    return math.inf


def _measure_room_below(limit: int) -> int:
    try:
        with open("/proc/self/statm", "rb") as sizes:
            return limit - int(sizes.read().split()[0]) * mmap.PAGESIZE
    except OSError:  # without /proc, no room is certain
        return 0
