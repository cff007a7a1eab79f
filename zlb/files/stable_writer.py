"""Makes writes survive a crash of the server: what is not on stable storage yet is kept here, and written again."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from zlb.core import files
from zlb.core.files import Handle
from zlb.core.limits import FILE_PIECE_BYTES
from zlb.files.connection import FileConnection

SYNC_BYTES = 32 << 20
"""Kept at most. A disk takes some 0.1 s for so much, and a copy that broke off goes on at a multiple of it."""

SMALL_BYTES = 256
"""How much a tiny write counts at least towards the kept data."""


class StableWriter:
    """Writes to one file. A server that was restarted may have lost what was not synced, as in NFS 3."""

    def __init__(self, connection: FileConnection, handle: Handle, name: str | bytes) -> None:
        self._connection, self._handle, self._name = connection, handle, name
        self._kept: list[files.WriteFile] = []
        self._kept_bytes = 0
        self._restarts = connection.restarts

    @property
    def has_unsynced_data(self) -> bool:
        return bool(self._kept)

    def write(self, offset: int, data: bytes | memoryview) -> None:
        """Write `data` at `offset`. It is stable after the next `sync`."""
        self.write_all([(offset, data)])

    def write_all(self, parts: Iterable[tuple[int, bytes | memoryview]]) -> None:
        """Write several parts at the same time."""
        pieces, is_full = _cut(self._handle, parts), True
        while is_full:
            for _ in self._connection.ask_all(self._keep(pieces), self._name):
                pass
            is_full = self._kept_bytes >= SYNC_BYTES
            if is_full:
                self.sync()

    def sync(self) -> None:
        """Return when everything written is on stable storage."""
        while True:
            self._connection.ask(files.SyncFile(self._handle), self._name)
            if self._restarts == self._connection.restarts:
                break
            self._restarts = self._connection.restarts
            for _ in self._connection.ask_all(self._kept, self._name):
                pass
        self._kept.clear()
        self._kept_bytes = 0

    def _keep(self, pieces: Iterator[files.WriteFile]) -> Iterator[files.WriteFile]:
        """Yield pieces until as much is kept as may be."""
        while self._kept_bytes < SYNC_BYTES and (piece := next(pieces, None)) is not None:
            self._kept.append(piece)
            self._kept_bytes += max(len(piece.data), SMALL_BYTES)
            yield piece


def _cut(handle: Handle, parts: Iterable[tuple[int, bytes | memoryview]]) -> Iterator[files.WriteFile]:
    for offset, data in parts:
        view = memoryview(data)
        for at in range(0, len(view), FILE_PIECE_BYTES):
            yield files.WriteFile(handle, offset + at, bytes(view[at : at + FILE_PIECE_BYTES]))
