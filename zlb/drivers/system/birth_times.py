"""When a file was created, which tells it from a later one with the same inode number."""

from __future__ import annotations

import ctypes
import os
import struct
import sys
from functools import cache
from typing import Any

from zlb.drivers.system.errors import os_error

AT_FDCWD = -100
AT_SYMLINK_NOFOLLOW, AT_EMPTY_PATH = 0x100, 0x1000
STATX_BTIME = 0x800
STATX_BYTES, BTIME_AT = 256, 80
"""The size of `struct statx`, and where `stx_btime` lies in it (statx(2))."""


def birth_time_ns(directory: int | None, name: bytes = b"") -> int:
    """Return when the file `name` in an open directory, or the open file itself, was created; 0 if nobody knows.

    Without a directory, `name` is a path. Raises `FileNotFoundError`. Python has no call for it on Linux.
    """
    statx = _find_statx()
    if statx is None:
        found = (
            os.stat(name, dir_fd=directory, follow_symlinks=False)
            if name or directory is None
            else os.fstat(directory)
        )
        return int(getattr(found, "st_birthtime", 0) * 1e9)
    buffer = ctypes.create_string_buffer(STATX_BYTES)
    flags = AT_SYMLINK_NOFOLLOW if name else AT_EMPTY_PATH
    if statx(AT_FDCWD if directory is None else directory, name, flags, STATX_BTIME, buffer) != 0:
        raise os_error(ctypes.get_errno())
    if not struct.unpack_from("I", buffer)[0] & STATX_BTIME:
        return 0
    seconds, ns = struct.unpack_from("qI", buffer, BTIME_AT)
    return max(int(seconds) * 10**9 + int(ns), 0)


@cache
def _find_statx() -> Any:
    return getattr(ctypes.CDLL(None, use_errno=True), "statx", None) if sys.platform == "linux" else None
