"""Allocates and measures memory. Workers use this too, and their environment may lack psutil."""

import mmap
import os
import sys
from collections.abc import Iterator
from contextlib import suppress
from functools import cache
from typing import NamedTuple

HUGE_PAGE_BYTES = 2 << 20
CGROUP_USE_FIELDS = "anon", "total_rss"
"""Of `memory.stat`, in cgroup versions 2 and 1."""


class _SmallMemory(bytearray):
    """Like a mapping, and unlike a `bytearray`, it can be weakly referenced."""


def allocate(size: int) -> memoryview:
    """Return writable memory. Huge pages make filling it four times as fast."""
    if sys.platform != "linux" or size < HUGE_PAGE_BYTES or not hasattr(mmap, "MADV_HUGEPAGE"):
        return memoryview(_SmallMemory(size))
    memory = mmap.mmap(-1, size, access=mmap.ACCESS_COPY)
    with suppress(OSError):  # the kernel has no huge pages
        memory.madvise(mmap.MADV_HUGEPAGE)
    return memoryview(memory)


@cache
def memory_here(root: str = "/") -> int:
    """Return the bytes of memory of this machine, or its cgroup's limit (`docker run --memory`) if that is lower."""
    if sys.platform == "win32":
        import psutil

        return psutil.virtual_memory().total
    physical = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")
    return min([physical, *(limit for limit, _ in _read_cgroup_memory(root))])


def _read_cgroup_memory(root: str) -> Iterator[tuple[int, int]]:
    """Yield the limit and the use, without the page cache, of each cgroup above this process that has a limit."""
    from pathlib import Path  # here, because it slows the start of a worker

    from zlb.drivers.system.cgroups import read_cgroups

    files = ("memory.limit_in_bytes", "memory.stat"), ("memory.max", "memory.stat")
    for words in read_cgroups(Path(root), "memory", *files):
        if words and words[0].isdigit():  # unlimited is "max"
            stat = dict(zip(words[1::2], words[2::2], strict=False))
            yield int(words[0]), sum(int(stat.get(name, 0)) for name in CGROUP_USE_FIELDS)


class MachineMemory(NamedTuple):
    """The bytes in use and in all, of the machine or of the cgroup with the lowest limit."""

    used: int
    total: int
    is_short: bool
    """Whether less than a tenth is available, on the machine or in any of the cgroups."""


def measure_machine_memory(root: str = "/") -> MachineMemory:
    import psutil

    memory = psutil.virtual_memory()
    scopes = [(memory.total, memory.total - memory.available), *_read_cgroup_memory(root)]
    is_short = any((limit - taken) * 10 < limit for limit, taken in scopes)
    total, used = min(scopes)
    return MachineMemory(used, total, is_short)


def is_memory_short(root: str = "/") -> bool:
    """Return `MachineMemory.is_short`, or True if that is unknown."""
    try:
        return measure_machine_memory(root).is_short
    except ImportError, OSError:
        return True


def measure_memory() -> int:
    """Return the bytes that this process does not share; 0 if unknown. On macOS it is the resident size."""
    if sys.platform == "linux":
        return _read_statm(1) - _read_statm(2)
    from zlb.drivers.system.process_usage import measure_with_psutil

    return measure_with_psutil(os.getpid())


def _read_statm(column: int) -> int:
    if sys.platform == "linux":
        with suppress(OSError), open("/proc/self/statm", "rb") as file:
            return int(file.read().split()[column]) * os.sysconf("SC_PAGE_SIZE")
    return 0
