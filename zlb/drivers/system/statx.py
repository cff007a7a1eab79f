"""The system call statx(2), which Python lacks."""

import ctypes
import sys
from functools import cache
from typing import Any

from zlb.drivers.system.errors import os_error

AT_FDCWD = -100
AT_SYMLINK_NOFOLLOW, AT_EMPTY_PATH, AT_STATX_FORCE_SYNC = 0x100, 0x1000, 0x2000
STATX_BASIC_STATS, STATX_BTIME = 0x7FF, 0x800
STATX_BYTES = 256


def call_statx(directory: int | None, name: bytes, flags: int, mask: int) -> bytes | None:
    """Return a `struct statx`, or None if the C library has no such call. Raise `OSError`."""
    statx = _find_statx()
    if statx is None:
        return None
    buffer = ctypes.create_string_buffer(STATX_BYTES)
    if statx(AT_FDCWD if directory is None else directory, name, flags, mask, buffer) != 0:
        raise os_error(ctypes.get_errno())
    return buffer.raw


@cache
def _find_statx() -> Any:
    return getattr(ctypes.CDLL(None, use_errno=True), "statx", None) if sys.platform == "linux" else None
