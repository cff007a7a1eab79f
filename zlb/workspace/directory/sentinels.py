"""Notices a cleaner of old files in a private directory, so that its work does not pass for an item's deletions.

Copies keep the user's times, so `find -mtime +30 -delete` removes files that were placed a second ago. A *sentinel* is
an empty file beside the tree that a cleaner removes first:

* It has the modification and access time of the oldest file, and was created before any copy. So whatever age selects
  one of those selects the sentinel, and a cleaner that leaves them all leaves it too.
* It precedes the tree in their directory's listing, so it is gone even while the cleaner is still inside the tree.

A hard link has the birth time of its original, which may be older. `FilePlacer.has_lost_original` covers those.
"""

import os
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path

from zlb.workspace.directory.sent_entries import SentEntry

PREFIX = ".sentinel-"
TRIES_MAX = 32
CLEANED = "a cleaner of old files has removed some of the item's files"


class Sentinel:
    """The sentinel of the tree in the directory `top`. Its methods raise `OSError`.

    Its name is random, so that a successor which another worker has planted does not pass for it.
    """

    def __init__(self, top: Path) -> None:
        self._top = top
        self._path: Path | None = None
        self._age_ns: int | None = None

    def adopt(self) -> bool:
        """Take over the one that an earlier worker has planted. Return False if there is none."""
        self._path = next(self._top.parent.glob(f"{PREFIX}{self._top.name}-*"), None)
        self._age_ns = None
        return self._path is not None

    def plant(self) -> None:
        """Call this before files are placed. File systems list entries by age, in either order, or by a hash."""
        self._top.parent.mkdir(0o700, parents=True, exist_ok=True)
        while self.adopt() and self._path:
            self._path.unlink(missing_ok=True)
        self._path = self._create()
        self._age_ns = None
        self._top.mkdir(exist_ok=True)
        for _ in range(TRIES_MAX):
            names = os.listdir(self._top.parent)
            if self._path.name not in names or names.index(self._path.name) < names.index(self._top.name):
                return
            self._path.unlink(missing_ok=True)
            self._path = self._create()

    def _create(self) -> Path:
        path = self._top.with_name(f"{PREFIX}{self._top.name}-{os.urandom(6).hex()}")
        path.touch()
        return path

    def set_age(self, oldest_ns: int | None) -> None:
        """Give it the time from `find_oldest`, and plant it unless that was done."""
        if oldest_ns is None or oldest_ns == self._age_ns:
            return
        if self._path is None:
            self.plant()
        assert self._path is not None
        self._age_ns = oldest_ns
        with suppress(FileNotFoundError):  # `is_gone` tells
            os.utime(self._path, ns=(oldest_ns, oldest_ns))

    def is_gone(self) -> bool:
        return self._path is not None and not os.path.exists(self._path)


def find_oldest(entries: Iterable[SentEntry], other_ns: int | None = None) -> int | None:
    """Return the earliest of these times; None if there is none. Links and implied directories have none."""
    times = [sent.entry.mtime_ns for sent in entries if sent.entry.blob or sent.entry.mode]
    return min(times if other_ns is None else [other_ns, *times], default=None)
