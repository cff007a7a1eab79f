"""Limits the total size of the files in a shared directory, as a UNIX quota does."""

import errno
import os
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager

from zlb.drivers.system.errors import os_error
from zlb.drivers.system.raw_files import walk_below

COUNTING_SHARE = 10
"""The pause between two counts of all files, over the time that the last one took."""


class Quota:
    """Limits the total size, holes included, of the files below the open directory `root` to `bytes_max`.

    Names are free. Others may change the files meanwhile: they are counted again before a write is refused.
    """

    def __init__(self, root: int, bytes_max: int) -> None:
        self._root, self._bytes_max = root, bytes_max
        self._used, self._count_at = bytes_max, 0.0
        self._lock = threading.Lock()
        """It is held throughout a write that grows a file, so that two threads cannot both take the last free bytes."""

    @contextmanager
    def grow(self, fd: int, size: int) -> Iterator[None]:
        """While entered, a file may grow to `size`. Raise `OSError` (EDQUOT) if that is too much."""
        if size <= os.fstat(fd).st_size:
            yield
            return
        with self._lock:
            growth = max(0, size - os.fstat(fd).st_size)  # what comes behind it may have been written first
            if self._used + growth > self._bytes_max and time.monotonic() >= self._count_at:
                self._count()
            if self._used + growth > self._bytes_max:
                raise os_error(errno.EDQUOT)
            yield
            self._used += growth

    def count_soon(self) -> None:
        """Count again before the next refusal: there may be more room."""
        self._count_at = 0.0

    def _count(self) -> None:
        began = time.monotonic()
        sizes: dict[tuple[int, int], int] = {}
        """By file, so that one with two names counts once."""
        for _, _, names, directory in walk_below(self._root):
            for name in names:
                try:
                    found = os.stat(name, dir_fd=directory, follow_symlinks=False)
                except FileNotFoundError:  # removed since
                    continue
                sizes[found.st_dev, found.st_ino] = found.st_size
        self._used = sum(sizes.values())
        ended = time.monotonic()
        self._count_at = ended + COUNTING_SHARE * (ended - began)
