"""The evidence by which a worker recognises an equal replica of one of the submitter's paths.

The functions raise `OSError`.
"""

import glob
import hashlib
import os
import stat
from collections.abc import Iterator
from contextlib import suppress
from typing import NamedTuple

from zlb.core import limits
from zlb.drivers.system.fresh_status import fresh_stat
from zlb.workspace.moved_in import SPARE_MARK
from zlb.workspace.sharing import TOKEN_PREFIX

SAMPLE_PIECES = 8
_INCIDENTAL = "__pycache__", ".git", ".zlb-"
"""Entries whose names begin like this differ between equal replicas."""


class ListedEntry(NamedTuple):
    """A file or directory that is compared. Only a regular file has a size and a time."""

    path: str
    size: int = 0
    changed_ns: int = 0


def list_entries(pattern: str) -> tuple[ListedEntry, ...]:
    """Return the first matches of a pattern and what lies below them, breadth first."""
    matches = (path for path in glob.glob(pattern) if TOKEN_PREFIX not in path)
    paths = sorted(matches)[: limits.COMPARED_ENTRIES_MAX]
    entries = []
    for path in paths:
        entry = ListedEntry(path)
        with suppress(OSError):  # of a broken link or a closed directory, only the name counts
            status = fresh_stat(path, is_listed=True)
            room = limits.COMPARED_ENTRIES_MAX - len(paths)
            if stat.S_ISREG(status.st_mode):
                entry = ListedEntry(path, status.st_size, status.st_ctime_ns)
            elif stat.S_ISDIR(status.st_mode) and room:
                names = sorted(filter(_is_compared, os.listdir(path)))
                paths += (os.path.join(path, name) for name in names[:room])
        entries.append(entry)
    return tuple(entries)


def _is_compared(name: str) -> bool:
    """`find` and `tar` would take a kept file for data."""
    return name.startswith(SPARE_MARK) or not name.startswith(_INCIDENTAL)


def digest_entries(entries: tuple[ListedEntry, ...], read_bytes: int) -> bytes:
    """Hash their names and sizes, and up to `read_bytes` of each file, spread from its start to its end."""
    digest = hashlib.sha256()
    for path, size, _ in entries:
        digest.update(b"%s\0%d\0" % (os.fsencode(os.path.basename(path)), size))
        if not (size and read_bytes):
            continue
        for piece in _read_pieces(path, size, read_bytes):
            digest.update(piece)
    return digest.digest()


def _read_pieces(path: str, size: int, read_bytes: int) -> Iterator[bytes]:
    piece_bytes = -(-min(size, read_bytes) // SAMPLE_PIECES)
    starts = [(size - piece_bytes) * number // (SAMPLE_PIECES - 1) for number in range(SAMPLE_PIECES)]
    descriptor = os.open(path, os.O_RDONLY | getattr(os, "O_BINARY", 0))
    try:
        if size <= min(read_bytes, limits.COMPARED_SAMPLE_BYTES):  # one system call serves all pieces
            whole = os.read(descriptor, size)
            yield b"".join([whole[start : start + piece_bytes] for start in starts])
            return
        with open(descriptor, "rb", closefd=False) as file:
            for start in starts:
                file.seek(start)
                yield file.read(piece_bytes)
    finally:
        os.close(descriptor)
