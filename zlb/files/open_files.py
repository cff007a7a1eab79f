"""Keeps files open between requests. That only saves time: each can be closed whenever it is not in use."""

from __future__ import annotations

import os
from collections import OrderedDict
from threading import Lock

Key = tuple[int, int, bool]
"""Number, generation, and whether it is open for writing."""


class OpenFiles:
    """Keeps at most `most` descriptors, for any thread. Each is taken out while in use, so that nobody closes it."""

    def __init__(self, most: int) -> None:
        self._most = most
        self._files: OrderedDict[Key, int] = OrderedDict()
        self._lock = Lock()

    def take(self, key: Key) -> int | None:
        """Take out the descriptor of an open file; None if it is not open."""
        with self._lock:
            return self._files.pop(key, None)

    def put_back(self, key: Key, fd: int) -> None:
        """Keep a descriptor for the next request. Close the least recently used one if there are too many.

        A file that was removed meanwhile is closed, as `close` could not do it.
        """
        with self._lock:
            surplus = [self._files.pop(key)] if key in self._files else []
            if os.fstat(fd).st_nlink:
                self._files[key] = fd
            else:
                surplus.append(fd)
            if len(self._files) > self._most:
                surplus.append(self._files.popitem(last=False)[1])
        for one in surplus:
            os.close(one)

    def close(self, number: int | None = None) -> None:
        """Close the file of that number, or all files. The space of a removed file is not free before."""
        with self._lock:
            keys = [key for key in self._files if number in (None, key[0])]
            closed = [self._files.pop(key) for key in keys]
        for fd in closed:
            os.close(fd)
