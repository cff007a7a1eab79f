"""Remembers what a client has written to a file since its last sync, to resend it after a restart of the server.

Resending the writes as they were made would corrupt the file: the server's threads reorder those that overlap, and
truncated data would return. So only the bytes that still count are resent. They do not overlap, and can travel in any
order. They are worked out after a restart, so that an undisturbed write or truncation only appends to a list.

Truncations are never resent, because that would destroy what other clients have written since.
"""

import sys
import threading
from collections.abc import Iterator

from zlb.core.files import WriteFile
from zlb.core.interval_set import IntervalSet

SMALL_BYTES = 256
"""How much a tiny write counts at least towards the kept data."""


class UnsyncedWrites:
    """The writes of one connection to one file, through any of its handles. Its users hold `lock`."""

    def __init__(self) -> None:
        self.lock = threading.RLock()
        self.size = 0
        """The memory that they take, in bytes."""
        self.restarts = 0
        """The connection's count of restarts before the first of them was sent."""
        self._writes: list[WriteFile] = []
        self._cuts: dict[int, int] = {}
        """By the index of a write: the smallest size to which the file was truncated before the next one."""

    def add(self, write: WriteFile) -> None:
        self._writes.append(write)
        self.size += max(len(write.data), SMALL_BYTES)

    def cut(self, size: int) -> None:
        """Note a truncation."""
        latest = len(self._writes) - 1
        self._cuts[latest] = min(size, self._cuts.get(latest, size))

    def clear(self) -> None:
        self._writes.clear()
        self._cuts.clear()
        self.size = 0

    def list_surviving(self) -> Iterator[tuple[int, bytes]]:
        """Yield the offset and data of each part that was neither overwritten nor truncated."""
        overwritten = IntervalSet()
        limit = sys.maxsize
        parts = []
        for index in reversed(range(len(self._writes))):
            write = self._writes[index]
            limit = min(limit, self._cuts.get(index, limit))
            end = min(write.offset + len(write.data), limit)
            if write.offset < end:
                parts += [(start, stop, write) for start, stop in overwritten.add(write.offset, end)]
        for start, stop, write in sorted(parts):  # ascending, so that a reader of a log meets no large hole
            yield start, write.data[start - write.offset : stop - write.offset]
