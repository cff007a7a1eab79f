"""Tells in about a microsecond that nothing in some directories has changed. Only Linux can, with inotify."""

from __future__ import annotations

import os
import sys
from collections.abc import Iterable
from contextlib import suppress

CHANGES = 0xFCE
"""All inotify events except reading and opening: writes, attributes, and entries that come, go or move."""


class DirectoryWatch:
    """It lasts as long as the process."""

    def __init__(self) -> None:
        self._descriptor = -1
        self._is_complete = False
        if sys.platform == "linux":
            with suppress(ImportError):  # a Python without ctypes
                import ctypes

                self._libc = ctypes.CDLL(None)
                self._descriptor = self._libc.inotify_init1(os.O_NONBLOCK | os.O_CLOEXEC)

    def restart(self, directories: Iterable[str]) -> None:
        """Watch these too, but not their subdirectories, and forget all changes so far."""
        if sys.platform == "linux" and self._descriptor >= 0:
            add = self._libc.inotify_add_watch
            self._is_complete = all(
                add(self._descriptor, os.fsencode(path), CHANGES) >= 0 for path in directories
            )
            while self._is_complete and self.has_changed():
                pass

    def has_changed(self) -> bool:
        """Return True also if the system cannot tell, or its limit of watches is reached."""
        if not self._is_complete:
            return True
        try:
            return bool(os.read(self._descriptor, 1 << 16))
        except BlockingIOError:
            return False
