"""Makes writes survive a crash of the server: what is not on stable storage yet is kept here, and written again."""

from collections.abc import Iterable, Iterator

from zlb.core import files
from zlb.core.files import Handle
from zlb.core.limits import FILE_PIECE_BYTES
from zlb.files.connection import FileConnection
from zlb.files.unsynced_writes import UnsyncedWrites

SYNC_BYTES = 32 << 20
"""Kept at most. A disk takes some 0.1 s for so much, and a copy that broke off goes on at a multiple of it."""


class StableWriter:
    """Writes to one file. A server that was restarted may have lost what was not synced, as in NFS 3.

    The writers of one connection to one file share what they keep, so that none resends what another has replaced.
    """

    def __init__(self, connection: FileConnection, handle: Handle, name: str | bytes | None) -> None:
        self.handle = handle
        self._connection, self._name = connection, name
        self._kept = connection.unsynced.setdefault(_identify(handle), UnsyncedWrites())

    @property
    def has_unsynced_data(self) -> bool:
        return self._kept.size > 0

    def write(self, offset: int, data: bytes | memoryview) -> None:
        """Write `data` at `offset`. It is stable after the next `sync`."""
        self.write_all([(offset, data)])

    def write_all(self, parts: Iterable[tuple[int, bytes | memoryview]]) -> None:
        """Write several parts, which must not overlap, at the same time."""
        pieces, is_full = _cut(self.handle, parts), True
        with self._kept.lock:
            while is_full:
                for _ in self._connection.ask_all(self._keep(pieces), self._name):
                    pass
                is_full = self._kept.size >= SYNC_BYTES
                if is_full:
                    self.sync()

    def resize(self, size: int) -> None:
        """Truncate the file, or extend it with zeros."""
        with self._kept.lock:
            self._connection.ask(files.ResizeFile(self.handle, size), self._name)
            self._kept.cut(size)

    def sync(self) -> None:
        """Return when everything written is on stable storage."""
        with self._kept.lock:
            self._connection.ask(files.SyncFile(self.handle), self._name)
            while self.restore():
                self._connection.ask(files.SyncFile(self.handle), self._name)
            self._kept.clear()

    def restore(self) -> bool:
        """Resend what a restart may have lost. Return whether that was necessary."""
        kept = self._kept
        has_resent = False
        with kept.lock:
            while kept.size and kept.restarts != (restarts := self._connection.restarts):
                for _ in self._connection.ask_all(_cut(self.handle, kept.list_surviving()), self._name):
                    pass
                kept.restarts = restarts  # only now, so that the next call starts over after an error
                has_resent = True
        return has_resent

    def _keep(self, pieces: Iterator[files.WriteFile]) -> Iterator[files.WriteFile]:
        """Yield pieces until as much is kept as may be."""
        kept = self._kept
        if not kept.size:
            kept.restarts = self._connection.restarts
        while kept.size < SYNC_BYTES and (piece := next(pieces, None)) is not None:
            kept.add(piece)
            yield piece


def restore_writes(connection: FileConnection, handle: Handle, name: str | bytes | None) -> bool:
    """Like `StableWriter.restore`, for a reader that must see what its own connection has written."""
    if not connection.restarts:
        return False
    return StableWriter(connection, handle, name).restore()


def _identify(handle: Handle) -> tuple[int, int, int]:
    return handle.server, handle.number, handle.generation


def _cut(handle: Handle, parts: Iterable[tuple[int, bytes | memoryview]]) -> Iterator[files.WriteFile]:
    for offset, data in parts:
        view = memoryview(data)
        for at in range(0, len(view), FILE_PIECE_BYTES):
            yield files.WriteFile(handle, offset + at, bytes(view[at : at + FILE_PIECE_BYTES]))
