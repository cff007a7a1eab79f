"""What the operating system can do and Python has no function for."""

from __future__ import annotations

import ctypes
import os
import struct
import sys
from contextlib import suppress
from functools import cache
from pathlib import Path
from typing import Any

CAN_SYNC_FILE_SYSTEM = sys.platform == "linux"
AT_SYMLINK_NOFOLLOW, AT_EMPTY_PATH = 0x100, 0x1000
STATX_BTIME = 0x800
STATX_BYTES, BTIME_AT = 256, 80
"""The size of `struct statx`, and where `stx_btime` lies in it (statx(2))."""
M_TRIM_THRESHOLD, M_MMAP_THRESHOLD = -1, -3
KEPT_BYTES = 64 << 20
"""The freed memory that a process keeps at most."""
LARGE_BYTES = 32 << 20
"""Only blocks of this size are taken from the system, and given back, one by one; glibc takes no larger value."""


def os_error(number: int, path: object = None) -> OSError:
    """Return the exception that a system call with that errno raises."""
    return OSError(number, os.strerror(number), path)


def birth_time_ns(directory: int, name: bytes = b"") -> int:
    """Return when the file `name` in an open directory, or the open file itself, was created; 0 if nobody knows.

    Raises `FileNotFoundError`. Python has no call for it on Linux.
    """
    statx = _find_statx()
    if statx is None:
        found = os.stat(name, dir_fd=directory, follow_symlinks=False) if name else os.fstat(directory)
        return int(getattr(found, "st_birthtime", 0) * 1e9)
    buffer = ctypes.create_string_buffer(STATX_BYTES)
    flags = AT_SYMLINK_NOFOLLOW if name else AT_EMPTY_PATH
    if statx(directory, name, flags, STATX_BTIME, buffer) != 0:
        raise os_error(ctypes.get_errno())
    if not struct.unpack_from("I", buffer)[0] & STATX_BTIME:
        return 0
    seconds, ns = struct.unpack_from("qI", buffer, BTIME_AT)
    return max(int(seconds) * 10**9 + int(ns), 0)


@cache
def _find_statx() -> Any:
    return getattr(ctypes.CDLL(None, use_errno=True), "statx", None)


def sync_file_system(fd: int) -> None:
    """Flush the file system that holds `fd` to stable storage. Requires `CAN_SYNC_FILE_SYSTEM`."""
    if ctypes.CDLL(None, use_errno=True).syncfs(fd) != 0:
        raise os_error(ctypes.get_errno())


def keep_freed_memory() -> None:
    """Have this process reuse large blocks. It does nothing where the C library is not glibc."""
    adjust = getattr(ctypes.CDLL(None), "mallopt", None)
    if adjust is not None:
        adjust(M_MMAP_THRESHOLD, LARGE_BYTES)
        adjust(M_TRIM_THRESHOLD, KEPT_BYTES)


def hide_argument(text: str) -> None:
    """Overwrite an argument of this process where `ps` reads it. Does nothing where the system has no /proc."""
    with suppress(OSError):
        fields = Path("/proc/self/stat").read_text().rpartition(")")[2].split()
        start, end = map(int, fields[45:47])  # arg_start and arg_end of proc(5)
        at = ctypes.string_at(start, end - start).find(text.encode()) if start else -1
        if at >= 0:
            ctypes.memset(start + at, ord("*"), len(text.encode()))
