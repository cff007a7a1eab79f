"""Holds a container as several files, so that a large output is never copied into it or out of it.

Each part above `SEPARATE_BYTES` is a file of its own, and one more file has all other bytes. The table of sizes at the
container's start tells which is where. A worker links its outputs to those names, and a submitter renames them into the
user's directory. In between, the container is one stream of bytes.
"""

import os
import struct
from bisect import bisect_right
from collections.abc import Iterator
from operator import attrgetter
from typing import NamedTuple

from zlb.core.limits import OUTPUT_MANIFEST_BYTES_MAX
from zlb.drivers.system.raw_files import O_BINARY, write_reserved
from zlb.drivers.system.writeback import note_written
from zlb.store.blobs import Blob, create_file_blob, find_location, remove_with
from zlb.store.buffers import SEPARATE_BYTES, locate_parts, name_separate


class StoredRange(NamedTuple):
    """The bytes of a container from `start` to `stop` are in the file `path`, from `offset` on."""

    start: int
    stop: int
    path: str
    offset: int


class SplitContainer(Blob):
    """A container in the file `path` and its numbered siblings. `parts` are from `locate_parts`.

    Without `parts`, all is in one file. `size` may be an upper bound while it is being written.
    """

    first_file: Blob | None = None
    """What removes the file `path`, if that is temporary."""

    def __init__(self, path: str, size: int, parts: list[slice]) -> None:
        super().__init__(b"")
        self.size = size
        self.is_streamed = True
        self.separate: dict[int, str] = {}
        """The files of the large parts, by where these start."""
        self._segments: list[StoredRange] = []
        start = offset = 0
        for part in parts:
            if part.stop - part.start > SEPARATE_BYTES:
                own_path = self.separate[part.start] = name_separate(path, len(self.separate))
                self._segments.append(StoredRange(start, part.start, path, offset))
                self._segments.append(StoredRange(part.start, part.stop, own_path, 0))
                offset += part.start - start
                start = part.stop
        self._segments.append(StoredRange(start, size, path, offset))
        self.paths = [path, *self.separate.values()]

    @property
    def location(self) -> str:
        return self.first_file.location if self.first_file else ""

    def find_separate(self, part: slice) -> str | None:
        """An empty part starts where the next one does."""
        return self.separate.get(part.start) if part.stop > part.start else None

    def list_segments(self, start: int, stop: int) -> Iterator[StoredRange]:
        """Yield the pieces of a range."""
        index = bisect_right(self._segments, start, key=attrgetter("stop"))
        while start < min(stop, self.size):
            segment = self._segments[index]
            end = min(stop, segment.stop)
            yield StoredRange(start, end, segment.path, segment.offset + start - segment.start)
            start = end
            index += 1

    def read(self, offset: int, size: int) -> memoryview:
        pieces = []
        for segment in self.list_segments(offset, offset + size):
            with open(segment.path, "rb") as file:
                file.seek(segment.offset)
                pieces.append(file.read(segment.stop - segment.start))
        return memoryview(b"".join(pieces))

    def write(self, offset: int, data: memoryview) -> None:
        for segment in self.list_segments(offset, offset + len(data)):
            with open(os.open(segment.path, os.O_WRONLY | os.O_CREAT | O_BINARY, 0o600), "wb") as file:
                file.seek(segment.offset)
                write_reserved(file, data[segment.start - offset : segment.stop - offset])
            note_written(segment.path, segment.offset, segment.offset + segment.stop - segment.start)

    def view(self) -> memoryview:
        return self.read(0, self.size)

    def to_bytes(self) -> bytes:
        return bytes(self.view())


def read_table(head: memoryview) -> list[slice]:
    """Return the parts of a container; none if its table is longer than `head`."""
    try:
        return list(locate_parts(head))
    except struct.error, OverflowError:
        return []


def split_stored(blob: Blob) -> Blob:
    """Return the container that a worker has left, of which `blob` owns the first file."""
    try:
        head = blob.read(0, 16 + 8 * int.from_bytes(blob.read(8, 8), "little"))
    except OSError:  # whoever reads the results reports that
        return blob
    return split_temporary(blob, head)


def open_split(path: str) -> SplitContainer:
    """Return the container that begins in a file, whether it is split or not. Raise `OSError`."""
    parts = []
    if os.path.exists(name_separate(path, 0)):
        with open(path, "rb") as file:
            head = file.read(16)
            head += file.read(min(8 * int.from_bytes(head[8:], "little"), OUTPUT_MANIFEST_BYTES_MAX))
        parts = read_table(memoryview(head))
    size = sum(map(os.path.getsize, SplitContainer(path, 0, parts).paths))
    return SplitContainer(path, size, parts)


def link_container(location: str) -> Blob:
    """Return a temporary container that shares the files of another process's. Raise `OSError`."""
    source = open_split(find_location(location))
    blob = create_file_blob(source.size)
    blob.is_streamed = True
    os.link(source.paths[0], blob.path)
    container = split_stored(blob) if source.separate else blob
    for number, path in enumerate(source.separate.values()):
        os.link(path, name_separate(blob.path, number))
    return container


def split_temporary(blob: Blob, head: memoryview) -> Blob:
    """Return a container that begins with `head` in the file of `blob`, and removes its files when it is freed."""
    container = SplitContainer(blob.path, blob.size, read_table(head))
    if not container.separate:
        return blob
    container.first_file = blob
    remove_with(container, container.separate.values())
    return container
