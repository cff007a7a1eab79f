"""Facts about the running process, and adjustments to it that do nothing outside Linux."""

import ctypes
import os
import sys
from contextlib import suppress

from zlb.drivers.system.process_usage import read_stat_fields

M_TRIM_THRESHOLD, M_MMAP_THRESHOLD, M_ARENA_MAX = -1, -3, -8
KEPT_BYTES = 64 << 20
"""The freed memory that a process keeps at most."""
LARGE_BYTES = 32 << 20
"""Only blocks of this size are taken from the system, and given back, one by one; glibc takes no larger value."""


def keep_freed_memory() -> None:
    """Have this process reuse large blocks. It does nothing where the C library is not glibc."""
    _adjust_malloc(M_MMAP_THRESHOLD, LARGE_BYTES)
    _adjust_malloc(M_TRIM_THRESHOLD, KEPT_BYTES)


def save_address_space() -> None:
    """Let new threads share the heap. Otherwise glibc reserves 64 MiB of address space for each."""
    _adjust_malloc(M_ARENA_MAX, 1)


def _adjust_malloc(parameter: int, value: int) -> None:
    adjust = getattr(ctypes.CDLL(None), "mallopt", None) if sys.platform == "linux" else None
    if adjust is not None:
        adjust(parameter, value)


def return_freed_memory() -> None:
    """Give free pages back to the system. By itself, glibc keeps all that lie below a block in use."""
    trim = getattr(ctypes.CDLL(None), "malloc_trim", None) if sys.platform == "linux" else None
    if trim is not None:
        trim(ctypes.c_size_t(0))


def expect_large_messages() -> None:
    """Like `keep_freed_memory`, for a user's program: glibc raises its thresholds when it frees a large block."""
    bytes(LARGE_BYTES // 2)


def hide_argument(text: str) -> None:
    """Overwrite an argument of this process where `ps` reads it."""
    if sys.platform != "linux":
        return
    with suppress(OSError):
        fields = read_stat_fields("self")
        start, end = map(int, fields[45:47])  # arg_start and arg_end of proc(5)
        at = ctypes.string_at(start, end - start).find(os.fsencode(text)) if start else -1
        if at >= 0:
            ctypes.memset(start + at, ord("*"), len(os.fsencode(text)))


class DirectoryReader:
    """A reader of the working directory that does not release the GIL, for one thread at a time.

    `os.getcwd` releases it. In a tight loop beside another busy thread, each call then costs two context switches.
    """

    def __init__(self) -> None:
        self._getcwd = getattr(ctypes.pythonapi, "getcwd", None)
        self._buffer = ctypes.create_string_buffer(4096)
        self._size = ctypes.c_size_t(len(self._buffer))
        self._known: tuple[bytes | None, str] = None, ""

    def read(self) -> str:
        """Return the directory; empty if it was deleted."""
        raw = self._buffer.value if self._getcwd and self._getcwd(self._buffer, self._size) else None
        if raw is None or raw != self._known[0]:
            try:
                self._known = raw, os.getcwd()
            except FileNotFoundError:
                return ""
        return self._known[1]


def list_inherited_limits() -> list[object]:
    """Return what `nice`, `taskset` and `ulimit` have set for this process and its children."""
    limits: list[object] = []
    if sys.platform != "win32":
        import resource

        kinds = resource.RLIMIT_AS, resource.RLIMIT_CPU, resource.RLIMIT_FSIZE, resource.RLIMIT_STACK
        limits += os.getpriority(os.PRIO_PROCESS, 0), *map(resource.getrlimit, kinds)
    if sys.platform == "linux":
        limits.append(sorted(os.sched_getaffinity(0)))
    return limits


def name_script() -> str:
    """Return what lists of jobs call this program."""
    if "ipykernel" in sys.modules:
        return "notebook"
    directory, name = os.path.split(sys.argv[0] if sys.argv else "")
    if name in ("", "-", "-c"):
        return "python"
    return os.path.basename(directory) if name == "__main__.py" else name
