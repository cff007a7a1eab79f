"""Reads the pickles of `pickled_calls.py`, in workers and in the submitter."""

import io
from collections.abc import Sequence
from typing import IO, Any

from zlb.store.buffers import BUFFER_BYTES_MIN

IS_MAP = 1
"""A bit in a function's key: its pickle serves a whole `map`, so checking it for each batch could dominate the time."""
IS_MODULE = "__zlb_module__"
"""A key in the pickled globals of a function: these are its module's variables, not a namespace made by `exec`."""


class _PartsReader(io.RawIOBase):
    def __init__(self, parts: Sequence[bytes | memoryview]) -> None:
        self._parts = [memoryview(part) for part in reversed(parts) if part]

    def readable(self) -> bool:
        return True

    def readinto(self, target: Any) -> int:
        if not self._parts:
            return 0
        part = self._parts.pop()
        size = min(len(part), len(target))
        target[:size] = part[:size]
        if size < len(part):
            self._parts.append(part[size:])
        return size


def open_pickle(*parts: bytes | memoryview) -> IO[bytes]:
    """Return a file that reads the parts in turn, without copying large ones first."""
    if sum(map(len, parts)) < BUFFER_BYTES_MIN:
        return io.BytesIO(b"".join(parts))
    return io.BufferedReader(_PartsReader(parts))
