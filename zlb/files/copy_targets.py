"""Remembers which directories a copy has created.

Like `cp -r`, copying `data` to `backup` creates `backup`, or `backup/data` if it exists. Without a record, repeating
an interrupted copy would start a second tree inside the first.
"""

from __future__ import annotations

import logging
from contextlib import suppress
from hashlib import blake2b

from zlb.core.limits import COPY_TARGETS_MAX
from zlb.files.local_copies import cache_directory

log = logging.getLogger(__name__)


class TargetRecord:
    """A file named after `key`. It holds the directory's inode and birth time, or nothing until these are known."""

    def __init__(self, key: str) -> None:
        self._path = cache_directory() / "copy-targets-v1" / blake2b(key.encode(), digest_size=16).hexdigest()

    def matches(self, identity: tuple[int, int]) -> bool:
        """Return whether the same copy has created this directory."""
        try:
            return self._path.read_bytes() in (b"", b"%d %d" % identity)
        except OSError:  # there is no record, or `save` has warned
            return False

    def save(self, identity: tuple[int, int] | None) -> None:
        """Record the directory; None just before it is created."""
        try:
            self._path.parent.mkdir(parents=True, exist_ok=True)
            self._path.write_bytes(b"%d %d" % identity if identity else b"")
            records = list(self._path.parent.iterdir())
            if len(records) > COPY_TARGETS_MAX:
                with suppress(FileNotFoundError):  # another process prunes, too
                    min(records, key=lambda record: record.stat().st_mtime_ns).unlink()
        except OSError as error:
            if identity:
                log.warning("this copy cannot be resumed: %s: %s", self._path.parent, error.strerror)

    def forget(self) -> None:
        """Remove the record, if there is one."""
        with suppress(OSError):
            self._path.unlink()
