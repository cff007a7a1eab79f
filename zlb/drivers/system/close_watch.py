"""Tells that a writer has closed a file, even if the next one has opened it at once. Only Linux can, with inotify."""

from __future__ import annotations

import os
import sys
import weakref
from contextlib import suppress
from pathlib import Path

IN_CLOSE_WRITE = 0x8


class CloseWatch:
    """Watches the file that `path` names, also after it was replaced."""

    def __init__(self, path: Path) -> None:
        self._path = os.fsencode(path)
        self._descriptor = -1
        self._watch = -1
        if sys.platform == "linux":
            with suppress(ImportError):  # a Python without ctypes
                import ctypes

                self._libc = ctypes.CDLL(None)
                self._descriptor = self._libc.inotify_init1(os.O_NONBLOCK | os.O_CLOEXEC)
        if self._descriptor >= 0:
            weakref.finalize(self, os.close, self._descriptor)

    def was_closed(self) -> bool:
        """Return whether a writer has closed or replaced the file since the last call; False if that is unknown."""
        if sys.platform == "linux" and self._descriptor >= 0:
            watch = self._libc.inotify_add_watch(self._descriptor, self._path, IN_CLOSE_WRITE)
            if self._watch not in (watch, -1):
                self._libc.inotify_rm_watch(self._descriptor, self._watch)  # this is an event too
            self._watch = watch
            with suppress(BlockingIOError):
                return bool(os.read(self._descriptor, 1 << 16))
        return False
