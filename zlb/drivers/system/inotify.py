"""Watches files and directories for changes. Only Linux can; elsewhere the watches give the cautious answer."""

import os
import struct
import sys
import threading
import weakref
from collections.abc import Iterator, Mapping
from contextlib import suppress

from zlb.green_threads import close_descriptor

IN_MODIFY = 0x2
IN_CLOSE_WRITE = 0x8
IN_ONESHOT = 0x8000_0000
IN_OPEN = 0x20
IN_Q_OVERFLOW = 0x4000
IN_MOVED_FROM = 0x40
IN_DELETE = 0x200
IN_ISDIR = 0x40000000
REPLACING = 0x2C0
"""An entry was deleted or moved, or another one was moved to its name."""
GONE = 0xC00
"""The watched directory itself was deleted or moved."""
CHANGES = 0xFCE
"""All inotify events except reading and opening: writes, attributes, and entries that come, go or move."""
_EVENT = struct.Struct("iIII")


class _Inotify:
    """An inotify instance. `_descriptor` is negative if the system gives none."""

    def __init__(self) -> None:
        self._descriptor = -1
        if sys.platform == "linux":
            with suppress(ImportError):  # a Python without ctypes
                import ctypes

                self._libc = ctypes.CDLL(None)
                self._descriptor = self._libc.inotify_init1(os.O_NONBLOCK | os.O_CLOEXEC)
        if self._descriptor >= 0:
            self._close = weakref.finalize(self, close_descriptor, self._descriptor)

    def _take_events(self) -> bytes:
        try:
            return os.read(self._descriptor, 1 << 16)
        except BlockingIOError:
            return b""

    def _list_events(self) -> Iterator[tuple[int, int, str]]:
        """Yield the watch descriptor, the mask and the name of each waiting event."""
        while events := self._take_events():
            position = 0
            while position < len(events):
                watch, mask, _, size = _EVENT.unpack_from(events, position)
                position += _EVENT.size + size
                yield watch, mask, os.fsdecode(events[position - size : position].rstrip(b"\0"))


class DirectoryWatch(_Inotify):
    """Names the entries of some directories that may have changed. If none has, that takes about a microsecond.

    It does not see writes through a memory map, or through a hard link in another directory.
    """

    def __init__(self) -> None:
        super().__init__()
        self._prefixes: dict[int, str] = {}
        """By watch descriptor."""
        self._watches: dict[str, int] = {}

    @property
    def is_working(self) -> bool:
        return self._descriptor >= 0

    def add(self, directory: str, prefix: str, sees_reads: bool = False) -> None:
        """Watch a directory, but not its subdirectories. The names of its entries get `prefix`."""
        if sys.platform == "linux" and self._descriptor >= 0:
            events = CHANGES | IN_OPEN * sees_reads
            watch = self._libc.inotify_add_watch(self._descriptor, os.fsencode(directory), events)
            if watch < 0:  # usually the account's limit is reached, and other programs need watches too
                self._close()
                self._descriptor = -1
            self.forget(prefix)
            self._prefixes[watch] = prefix
            self._watches[prefix] = watch

    def forget(self, prefix: str) -> None:
        """Ignore a directory that is about to be deleted."""
        watch = self._watches.pop(prefix, -1)
        if self._prefixes.get(watch) == prefix:  # else it was renamed, and is watched under its new name
            del self._prefixes[watch]

    def forget_all(self) -> None:
        """Drop the events so far, and ignore each directory until it is added again, perhaps under another name."""
        self._prefixes.clear()
        self._watches.clear()
        self.take_names()

    def take_names(self) -> set[str] | None:
        """Return the names since the last call. Return None if they are unknown, or a watched directory has gone."""
        if self._descriptor < 0:
            return None
        names = set()
        is_complete = True
        for watch, mask, child in self._list_events():
            if watch not in self._prefixes:
                is_complete &= not mask & IN_Q_OVERFLOW
            elif child and mask != IN_OPEN | IN_ISDIR:
                name = self._prefixes[watch] + child
                names.add(name)
                is_complete &= not (mask & REPLACING and f"{name}/" in self._watches)
            elif mask & GONE:
                is_complete = False
        return names if is_complete else None


class OpenWatch(_Inotify):
    """Names the entries of some directories that any process has opened or moved away."""

    def __init__(self) -> None:
        super().__init__()
        self._prefixes: dict[int, str] = {}
        """By watch descriptor."""
        self.is_stale = True
        """Whether a directory has gone or moved, so that `set_directories` is needed again."""

    def set_directories(self, paths: Mapping[str, bytes]) -> None:
        """Take each directory by the prefix that the names of its entries get."""
        self._prefixes = {}
        self.is_stale = False
        for prefix, path in paths.items():
            if sys.platform == "linux" and self._descriptor >= 0:
                events = IN_OPEN | IN_MOVED_FROM | IN_DELETE
                watch = self._libc.inotify_add_watch(self._descriptor, path, events)
                self._prefixes[watch] = prefix
                if watch < 0:  # see `DirectoryWatch.add`
                    self._close()
                    self._descriptor = -1

    def take_names(self) -> set[str] | None:
        """Return those since the last call, with the prefixes of opened directories; None if they are unknown."""
        if self._descriptor < 0:
            return None
        names = set()
        is_complete = True
        for watch, mask, name in self._list_events():
            if watch not in self._prefixes:
                is_complete &= not mask & IN_Q_OVERFLOW
            elif mask in (IN_OPEN, IN_MOVED_FROM) or (mask == IN_OPEN | IN_ISDIR and not name):
                names.add(self._prefixes[watch] + name)
            elif not mask & IN_OPEN and mask != IN_DELETE:
                self.is_stale = True
        self.is_stale |= not is_complete
        return names if is_complete else None


class CloseWatch(_Inotify):
    """Tells that a writer has closed a file, even if the next one has opened it at once.

    It watches the file that `path` names, also after it was replaced.
    """

    def __init__(self, path: os.PathLike[str]) -> None:
        super().__init__()
        self._path = os.fsencode(path)
        self._watch = -1

    def was_closed(self) -> bool:
        """Return whether a writer has closed or replaced the file since the last call; False if that is unknown."""
        if sys.platform == "linux" and self._descriptor >= 0:
            watch = self._libc.inotify_add_watch(self._descriptor, self._path, IN_CLOSE_WRITE)
            if self._watch not in (watch, -1):
                self._libc.inotify_rm_watch(self._descriptor, self._watch)  # this is an event too
            self._watch = watch
            return bool(self._take_events())
        return False


class WriteWatch(_Inotify):
    """Remembers a fact about each of some files until it is written, through whichever link. For any thread."""

    def __init__(self, files_max: int) -> None:
        super().__init__()
        self._files_max = files_max
        self._facts: dict[int, bytes] = {}
        """By mark, the oldest first."""
        self._lock = threading.Lock()

    def mark(self, path: str) -> int:
        """Return a number that stays the same until the file is written; a negative one if the system cannot tell.

        It is that of a watch which ends at its first event. Linux does not reuse these numbers.
        """
        if sys.platform == "linux" and self._descriptor >= 0:
            self._take_events()
            mask = IN_MODIFY | IN_CLOSE_WRITE | IN_ONESHOT
            return int(self._libc.inotify_add_watch(self._descriptor, os.fsencode(path), mask))
        return -1

    def recall(self, mark: int) -> bytes | None:
        return self._facts.get(mark)

    def remember(self, mark: int, fact: bytes) -> None:
        """The fact must have been established after `mark` was taken."""
        if sys.platform == "linux" and mark >= 0:
            with self._lock:
                self._facts[mark] = fact
                if len(self._facts) > self._files_max:
                    oldest = next(iter(self._facts))
                    del self._facts[oldest]
                    self._libc.inotify_rm_watch(self._descriptor, oldest)
