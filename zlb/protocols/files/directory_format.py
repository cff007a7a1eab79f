"""The format of directories in numbered files: one entry per sector, the first of them `..`.

A disk writes a sector whole or not at all, so a change of one entry is there or not, whenever power is lost.
"""

from bisect import bisect_right
from collections.abc import Iterable
from functools import cached_property
from struct import Struct
from typing import NamedTuple
from zlib import crc32

from zlb.core.files import FileKind, Handle
from zlb.core.formats import DIRECTORY_ENTRY

SECTOR_BYTES = 512
PARENT = b".."
_FIELDS = Struct(">BBBQQQ")
"""Kind, whether the file has other names, length of the name, and a handle. The name follows; a CRC-32 is before."""
_CHECKSUM = Struct(">I")
FORMAT = DIRECTORY_ENTRY
_VERSION_TAG = b"zlb-dir"
"""A used sector ends with this tag and one byte of version. Older sectors have zeros there."""


class DirectoryEntry(NamedTuple):
    """A name in a directory, and its file."""

    name: bytes
    kind: FileKind
    handle: Handle
    is_linked: bool = False
    """The file has, or had, other names: its number is not removed with this one."""


def pack_entry(entry: DirectoryEntry | None) -> bytes:
    """Return an entry as one sector; None is a free one."""
    if entry is None:
        return bytes(SECTOR_BYTES)
    handle = entry.handle
    body = (
        _FIELDS.pack(
            entry.kind, entry.is_linked, len(entry.name), handle.server, handle.number, handle.generation
        )
        + entry.name
    )
    trailer = _VERSION_TAG + bytes([FORMAT.version])
    return (_CHECKSUM.pack(crc32(body)) + body).ljust(SECTOR_BYTES - len(trailer), b"\0") + trailer


def unpack_entry(sector: bytes) -> DirectoryEntry | None:
    """Return the entry in a sector; None if it is free, or was not written completely.

    Raise `NewerFormat` for a later version. Treating that as free would overwrite the entry and orphan its file.
    """
    if sector.endswith(_VERSION_TAG, 0, -1):
        FORMAT.check(sector[-1], "a directory")
    kind, is_linked, length, server, number, generation = _FIELDS.unpack_from(sector, _CHECKSUM.size)
    start = _CHECKSUM.size + _FIELDS.size
    if not kind or _CHECKSUM.unpack_from(sector)[0] != crc32(sector[_CHECKSUM.size : start + length]):
        return None
    return DirectoryEntry(
        sector[start : start + length], FileKind(kind), Handle(server, number, generation), bool(is_linked)
    )


class Directory:
    """The entries of one directory, and their sectors. It is changed after the file."""

    def __init__(self, handle: Handle, content: Iterable[bytes]) -> None:
        self.handle = handle
        self.entries = {PARENT: DirectoryEntry(PARENT, FileKind.DIRECTORY, handle)}
        """The root is above itself, and needs no entry for it in the file."""
        self._slots = {PARENT: 0}
        self._free: list[int] = []
        self._end = 0
        for piece in content:
            for at in range(0, len(piece) // SECTOR_BYTES * SECTOR_BYTES, SECTOR_BYTES):
                entry = unpack_entry(piece[at : at + SECTOR_BYTES])
                if entry is not None:
                    self.entries[entry.name], self._slots[entry.name] = entry, self._end
                elif self._end:
                    self._free.append(self._end)
                self._end += 1
        self._end = max(self._end, 1)

    @cached_property
    def names(self) -> list[bytes]:
        """All names except `..`, sorted."""
        return sorted(self.entries.keys() - {PARENT})

    def list_after(self, name: bytes, count: int) -> list[DirectoryEntry]:
        """Return at most `count` entries whose names come after `name`."""
        first = bisect_right(self.names, name)
        return [self.entries[one] for one in self.names[first : first + count]]

    def find_offset(self, name: bytes) -> int:
        """Return the offset at which the entry of that name is, or can be written."""
        if name in self._slots:
            return self._slots[name] * SECTOR_BYTES
        return (self._free[-1] if self._free else self._end) * SECTOR_BYTES

    def change(self, name: bytes, entry: DirectoryEntry | None) -> None:
        """Note that the sector at `find_offset(name)` was overwritten by `entry`, or cleared."""
        self.entries.pop(name, None)
        slot = self._slots.pop(name, None)
        if slot is None:
            slot = self._free.pop() if self._free else self._end
            self._end = max(self._end, slot + 1)
        if entry is None:
            self._free.append(slot)
        else:
            self.entries[entry.name], self._slots[entry.name] = entry, slot
        self.__dict__.pop("names", None)
