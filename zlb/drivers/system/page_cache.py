"""Asks whether a read would have to wait for the disk.

Portable builds of Python, such as those of uv, lack `os.RWF_NOWAIT`, so this calls the C library.
"""

import ctypes
import sys
from functools import cache
from typing import Any

RWF_NOWAIT = 8


class _Vector(ctypes.Structure):
    """`struct iovec`."""

    _fields_ = (("base", ctypes.c_void_p), ("length", ctypes.c_size_t))


_DISCARDED = ctypes.create_string_buffer(1)
_ONE_BYTE = ctypes.byref(_Vector(ctypes.addressof(_DISCARDED), 1))


@cache
def _find_preadv2() -> Any:
    """Return the function that takes a 64-bit offset in glibc or musl, or None."""
    library = ctypes.CDLL(None) if sys.platform == "linux" else None
    return getattr(library, "preadv64v2", None) or getattr(library, "preadv2", None)


def is_page_cached(descriptor: int, offset: int) -> bool:
    """Return whether the byte at `offset` is known to be in memory. Only Linux can tell."""
    preadv2 = _find_preadv2()
    if preadv2 is None or offset < 0:  # -1 would stand for the descriptor's position
        return False
    return bool(preadv2(descriptor, _ONE_BYTE, 1, ctypes.c_int64(offset), RWF_NOWAIT) == 1)
