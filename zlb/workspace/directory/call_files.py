"""The files that travel with a call's result, and the container into which its worker writes them."""

import io
from collections.abc import Sequence
from enum import IntEnum
from typing import BinaryIO

from zlb.drivers.system.raw_files import copy_range
from zlb.store.buffers import (
    ALIGNMENT,
    BUFFER_BYTES_MIN,
    OUTPUTS_MARK,
    SEPARATE_BYTES,
    join_parts,
    name_separate,
)
from zlb.workspace.notices import result_format

SPOOL = ".zlb-spool"
"""Among output files, the directory of spooled data. Each file is named by its SHA-256."""


class Writing(IntEnum):
    """How a call has written a file. The numbers travel."""

    UNKNOWN = 0
    """By another program, by C code, or after it has tried to read the file."""
    REPLACED = 1
    APPENDED = 2


class OutputFile:
    """A file that travels with a call's result.

    `file` is a path, or a descriptor. `row` describes it to the submitter. In a project, it may be a change without
    contents: see `change_rows.py`.
    """

    def __init__(
        self, file: str | int, size: int, row: tuple[object, ...], is_disposable: bool = False
    ) -> None:
        self.file = file
        self._size = size
        self.row = row
        self.is_disposable = is_disposable
        """Whether its path is in a private directory, and is unlinked before the next call."""

    def __len__(self) -> int:
        return self._size


def write_container(
    target: BinaryIO,
    results: Sequence[bytes | memoryview],
    files: Sequence[OutputFile],
    is_split: bool = False,
) -> int:
    """Write the results, the files and their manifest, for `outputs/container.py`. Return their size.

    If it `is_split`, large parts go beside `target`, for `outputs/split_container.py`.
    """
    import json

    manifest = json.dumps([file.row for file in files]).encode()
    parts: list[bytes | memoryview | OutputFile] = [*results, *files, manifest]
    table, *pieces = join_parts(parts, OUTPUTS_MARK)
    _write_part(table, target)
    separated = 0
    for piece in pieces:
        if is_split and len(piece) > SEPARATE_BYTES:
            _store_separately(piece, name_separate(target.name, separated))
            separated += 1
        else:
            _write_part(piece, target)
    return len(table) + sum(map(len, pieces))


def pack_small_container(results: bytes, files: Sequence[OutputFile]) -> bytes | None:
    """Return a container that fits into the reply, and so needs no file and no message of its own; else None."""
    if (
        result_format.is_data
        or len(results) + sum(len(file) + ALIGNMENT for file in files) >= BUFFER_BYTES_MIN
    ):
        return None
    container = io.BytesIO()
    try:
        size = write_container(container, [results], files)
    except OSError:  # storing it reports that
        return None
    return container.getvalue() if size < BUFFER_BYTES_MIN else None


def _store_separately(part: bytes | memoryview | OutputFile, path: str) -> None:
    from zlb.drivers.system.moved_files import link_finished

    if isinstance(part, OutputFile) and part.is_disposable and link_finished(str(part.file), len(part), path):
        return
    with open(path, "xb") as target:
        _write_part(part, target)


def _write_part(part: bytes | memoryview | OutputFile, target: BinaryIO) -> None:
    if not isinstance(part, OutputFile):
        target.write(part)
    elif len(part):
        with open(part.file, "rb", closefd=isinstance(part.file, str)) as source:
            copy_range(source, 0, len(part), target)
