"""Reads a file whenever it has changed, but not while it is half written.

`generate > file` empties the file, and fills it later in several writes. Nothing marks the end portably, so a change
counts once the file has been unchanged for a while. On Linux the kernel also says whether a writer has the file open.
"""

from __future__ import annotations

import os
from pathlib import Path
from typing import NamedTuple

from zlb.core.limits import FEED_VALUE_BYTES_MAX, MS, SECOND
from zlb.drivers.system.locks import is_open_for_writing

QUIET_NS = 500 * MS
"""A file is complete when it has not changed for this long."""
EMPTY_NS = 3 * SECOND
"""The same for an empty file. Also the longest wait for a file that changes again and again, between two writers."""
WRITER_NS = 10 * SECOND
"""The same for a file that a writer keeps open, or may keep open."""


class _Stamp(NamedTuple):
    modified_ns: int
    changed_ns: int
    size: int
    inode: int


class WatchedFile:
    """Reads at most one byte more than `bytes_max`, so that the caller can refuse a longer file."""

    def __init__(self, path: Path, bytes_max: int = FEED_VALUE_BYTES_MAX) -> None:
        self._path, self._bytes_max = path, bytes_max
        self._seen: _Stamp | None = None
        self._seen_at = 0
        self._read: _Stamp | None = None
        self._pending_since: int | None = None

    def is_overdue(self, now: int) -> bool:
        """Return whether a change has been held back for so long that the user should be told."""
        return self._pending_since is not None and now - self._pending_since > 2 * WRITER_NS

    def look(self, now: int, wall_ns: int) -> tuple[bytes, int] | None:
        """Return the content and modification time if the file has changed and is complete. Raise `OSError`."""
        with self._path.open("rb") as file:
            stamp = _read_stamp(file.fileno())
            if stamp == self._read:
                self._pending_since = None
                return None
            if stamp != self._seen:
                age_ns = max(0, wall_ns - stamp.modified_ns) if self._seen is None else 0
                self._seen, self._seen_at = stamp, now - age_ns
            if self._pending_since is None:
                self._pending_since = now
            has_writer = is_open_for_writing(file.fileno())
            if not self._is_complete(stamp, has_writer, now - self._seen_at, now - self._pending_since):
                return None
            content = file.read(self._bytes_max + 1)
            if _read_stamp(file.fileno()) != stamp:
                return None
        self._read, self._pending_since = stamp, None
        return content, stamp.modified_ns

    def _is_complete(self, stamp: _Stamp, has_writer: bool | None, quiet_ns: int, pending_ns: int) -> bool:
        if has_writer:
            return stamp.size > 0 and quiet_ns >= WRITER_NS
        patience_ns = WRITER_NS if has_writer is None else EMPTY_NS
        if not stamp.size:
            return quiet_ns >= patience_ns
        was_renamed_into_place = self._read is not None and self._read.inode != stamp.inode
        return (
            quiet_ns >= QUIET_NS
            or pending_ns >= patience_ns
            or (was_renamed_into_place and has_writer is False)
        )


def _read_stamp(descriptor: int) -> _Stamp:
    status = os.fstat(descriptor)
    return _Stamp(status.st_mtime_ns, status.st_ctime_ns, status.st_size, status.st_ino)
