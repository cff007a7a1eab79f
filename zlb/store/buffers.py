"""Large buffers pass between processes as files, which the reader maps into memory."""

import itertools
import mmap
import os
import struct
from collections.abc import Iterator, Sequence, Sized
from contextlib import suppress
from weakref import WeakSet

from zlb.drivers.system.memory import allocate
from zlb.drivers.system.private_files import belongs_to_another

BUFFER_BYTES_MIN = 64 * 1024
"""Smaller data stays inside its pickle or message."""
MAPPED_FILES_MAX = 96
"""Each mapping holds a file descriptor, and macOS allows 256 by default. Further files are read instead."""
ALIGNMENT = 64
SHARED_MARK = b"zlb-put\0"
"""The first bytes of an object from `Grid.put`."""
OUTPUTS_MARK = b"zlb-out\0"
"""The first bytes of results that are followed by output files."""
SEPARATE_BYTES = 1 << 20
"""Larger parts of such results are stored in files of their own: see `workspace/outputs/split_container.py`."""

Source = bytes | str
"""Data, or the path of a file that holds it."""


class MappedFile(mmap.mmap):
    path: str


_mapped: WeakSet[MappedFile] = WeakSet()


def open_source(source: Source) -> memoryview:
    """Return a private, writable view. Pages of a file are shared with other processes until they are written."""
    if isinstance(source, bytes):
        return memoryview(bytearray(source))
    with open(source, "rb") as file:
        if belongs_to_another(file.fileno()):  # It is about to be unpickled. See `scratch.py`.
            raise PermissionError(
                f"{source} belongs to another account: set ZLB_STORE_DIR to a private directory"
            )
        if len(_mapped) >= MAPPED_FILES_MAX:
            view = allocate(os.fstat(file.fileno()).st_size)
            file.readinto(view)
            return view
        mapped = MappedFile(file.fileno(), 0, access=mmap.ACCESS_COPY)
    mapped.path = source
    _mapped.add(mapped)
    return memoryview(mapped)


def join_parts[Part: Sized](parts: Sequence[Part], mark: bytes = bytes(8)) -> Iterator[Part | bytes]:
    """Yield the pieces of a container: the mark, a table of sizes, and each part at an aligned offset."""
    head: list[Part | bytes] = [mark + struct.pack(f"<{len(parts) + 1}Q", len(parts), *map(len, parts))]
    for part in (*head, *parts):
        yield part
        yield bytes(-len(part) % ALIGNMENT)


def name_separate(container: str, number: int) -> str:
    return f"{container}.{number}"


def remove_container(path: str) -> None:
    """Remove what exists of a container that may be incomplete."""
    with suppress(OSError):
        os.unlink(path)
        for number in itertools.count():
            os.unlink(name_separate(path, number))


def locate_parts(container: memoryview) -> Iterator[slice]:
    """Yield where `join_parts` has put each part."""
    (count,) = struct.unpack_from("<Q", container, 8)
    end = 16 + 8 * count
    for size in struct.unpack_from(f"<{count}Q", container, 16):
        start = end + -end % ALIGNMENT
        end = start + size
        yield slice(start, end)
