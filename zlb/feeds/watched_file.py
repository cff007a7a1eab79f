"""Reads a file whenever its content has changed, but not while it is half written.

`generate > file` empties the file, and fills it later in several writes. Nothing marks the end portably, so a change
counts once the file has been unchanged for a while. On Linux the kernel also says whether a writer has the file open,
and that writer is waited for.

Some writers never close their file. They differ from `generate` in what they do to it:

    a sensor    replaces the content again and again; `generate` replaces it once, and then only adds to it
    a log       adds to the content without replacing it first

Once a writer is known to be one of these, it is no longer waited for. That knowledge ends when the file is closed, or
`generate` in a loop would pass for a sensor. Contents are compared, not modification times, which do not change under
/proc and /sys, or reliably with a writer that has mapped the file.
"""

import os
import stat
from pathlib import Path
from typing import NamedTuple

from zlb.core.limits import FEED_VALUE_BYTES_MAX, MS, SECOND
from zlb.drivers.system.inotify import CloseWatch
from zlb.drivers.system.locks import is_open_for_writing
from zlb.store.versions import sign_file

QUIET_NS = 500 * MS
"""A file is complete when it has not changed for this long."""
EMPTY_NS = 3 * SECOND
"""The same for an empty file. Also the longest wait for a file that changes again and again, between two writers."""
WRITER_NS = 10 * SECOND
"""The same for a file that a writer keeps open, or may keep open. Also how long it takes to recognise a log."""


class _Snapshot(NamedTuple):
    content: bytes
    modified_ns: int
    inode: int
    has_writer: bool | None
    """None if the system does not tell, or was not asked."""
    is_generated: bool
    """Whether the content is made for each reader, as under /proc. It is then always complete."""


class WatchedFile:
    """Reads at most one byte more than `bytes_max`, so that the caller can refuse a longer file."""

    def __init__(self, path: Path, bytes_max: int = FEED_VALUE_BYTES_MAX) -> None:
        self._path, self._bytes_max = path, bytes_max
        self._closes = CloseWatch(path)
        self._seen: _Snapshot | None = None
        self._returned: _Snapshot | None = None
        self._changed_at = 0
        self._restless_since = 0
        """Since when changes have followed each other within `QUIET_NS`."""
        self._pending_since: int | None = None
        """Since when the content has differed from the one that was returned."""
        self._replacements = 0
        """How often the present writer has replaced the content, instead of adding to it."""
        self._is_kept_open = False
        """Whether the present writer is a sensor or a log."""

    def is_overdue(self, now: int) -> bool:
        """Return whether a change has been held back for so long that the user should be told."""
        return self._pending_since is not None and now - self._pending_since > 2 * WRITER_NS

    def look(self, now: int, wall_ns: int) -> tuple[bytes, int] | None:
        """Return the content and modification time if the file has changed and is complete. Raise `OSError`."""
        found = self._read(wall_ns)
        if found is None:
            return None
        if self._closes.was_closed() and found.has_writer:
            self._forget_writer()
            self._changed_at = now  # the next writer may have come just as far as the last one had
        self._note_change(found, now, wall_ns)
        if found.has_writer is False:
            self._forget_writer()
        if self._is_returned(found.content):
            self._returned, self._pending_since = found, None
            return None
        if self._pending_since is None:
            self._pending_since = now
        pending_ns = now - self._pending_since
        has_only_grown = not self._replacements and found.content.startswith(self._get_returned_content())
        if self._replacements > 1 or (has_only_grown and pending_ns >= WRITER_NS):
            self._is_kept_open = True
        if not self._is_complete(found, now, pending_ns):
            return None
        is_time_stale = self._returned is not None and self._returned.modified_ns == found.modified_ns
        self._returned, self._pending_since = found, None
        return found.content, wall_ns if is_time_stale else found.modified_ns

    def _read(self, wall_ns: int) -> _Snapshot | None:
        """Return None if the file was changed meanwhile."""
        with self._path.open("rb") as file:
            before = os.fstat(file.fileno())
            content = file.read(self._bytes_max + 1)
            # Asking delays writers for a moment, so a file at rest is left alone.
            is_at_rest = self._is_returned(content) and not self._replacements and not self._is_kept_open
            has_writer = None if is_at_rest else is_open_for_writing(file.fileno())
            after = os.fstat(file.fileno())
        is_regular = stat.S_ISREG(before.st_mode)
        if is_regular and sign_file(before) != sign_file(after):
            return None
        if not is_regular or len(content) != min(before.st_size, self._bytes_max + 1):
            return _Snapshot(content, wall_ns, before.st_ino, has_writer, is_generated=True)
        return _Snapshot(content, before.st_mtime_ns, before.st_ino, has_writer, is_generated=False)

    def _forget_writer(self) -> None:
        self._replacements = 0
        self._is_kept_open = False

    def _is_returned(self, content: bytes) -> bool:
        return self._returned is not None and content == self._returned.content

    def _get_returned_content(self) -> bytes:
        return b"" if self._returned is None else self._returned.content

    def _note_change(self, found: _Snapshot, now: int, wall_ns: int) -> None:
        if self._seen is None:
            self._changed_at = now - max(0, wall_ns - found.modified_ns)
            self._restless_since = now
        elif found.content != self._seen.content:
            if now - self._changed_at > QUIET_NS:
                self._restless_since = now
            self._changed_at = now
            if not found.content.startswith(self._seen.content):
                self._replacements += 1
        self._seen = found

    def _is_complete(self, found: _Snapshot, now: int, pending_ns: int) -> bool:
        if found.is_generated:
            return True
        quiet_ns = now - self._changed_at
        patience_ns = WRITER_NS if found.has_writer is None else EMPTY_NS
        if not found.content:
            return not found.has_writer and quiet_ns >= patience_ns
        if found.has_writer and not self._is_kept_open:
            return quiet_ns >= WRITER_NS
        if quiet_ns >= QUIET_NS or pending_ns >= patience_ns:
            return True
        if self._returned is None:
            return False
        was_renamed_into_place = found.inode != self._returned.inode and found.has_writer is False
        # A file that never rests has to be read as it is. A shorter content is most likely only a beginning.
        never_rests = now - self._restless_since >= patience_ns
        return was_renamed_into_place or (never_rests and len(found.content) >= len(self._returned.content))
