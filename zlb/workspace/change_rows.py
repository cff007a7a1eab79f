"""The rows in which a worker reports what an item has changed in its copy of a project.

They are rows of the manifest of outputs, in any order. Names are relative to the project's root, and never lead through
a link. A rename is a deletion and a new entry. An entry that has changed its type, or a link that has another target,
has both rows under one name. A deleted directory has a row for itself, and one for each entry that was sent in it.
"""

import io
import os
from collections.abc import Iterable, Mapping, Sequence
from enum import IntEnum

from zlb.store.buffers import Source
from zlb.store.digests import SHA256, hash_pieces, read_through
from zlb.workspace.directory.call_files import OutputFile, Writing
from zlb.workspace.manifest import FileEntry
from zlb.workspace.moved_in import MovedIn

DIGEST_BYTES = 16
_DEFAULTS = "", 0, 0, Writing.UNKNOWN, None, 0, "", False, None, (), False, False
"""Of the fields of `OutputRow`."""
_MOVED_IN_FIELD = 8
_CONSULTED_FIELD = 11


class Change(IntEnum):
    """The kind of a row. Only `FILE` has contents, and only it occurs without a project. The numbers travel."""

    FILE = 0
    DIRECTORY = 1
    LINK = 2
    FILE_MODE = 3
    DIRECTORY_MODE = 4
    DELETED_FILE = 5
    DELETED_DIRECTORY = 6
    DELETED_LINK = 7


DATA_DELETIONS = Change.DELETED_FILE, Change.DELETED_DIRECTORY
"""These do not happen if any of the item's output is dropped."""


def digest_version(source: Source, offset: int, size: int) -> str:
    """Return what identifies the contents of a file that was sent. Raise `OSError`."""
    with io.BytesIO(source) if isinstance(source, bytes) else open(source, "rb") as file:
        file.seek(offset)
        return hash_pieces(read_through(file, size), SHA256)[:DIGEST_BYTES].hex()


def describe_file(
    name: str,
    path: str,
    status: os.stat_result,
    writing: Writing,
    sent: FileEntry | None = None,
    sent_digest: str = "",
    is_log: bool = False,
) -> OutputFile:
    """Describe a new file, or one that was `sent` as a file. An append needs no digest."""
    version = sent.signature if sent else None
    row = name, status.st_mode & 0o777, status.st_mtime_ns, writing, version, Change.FILE, sent_digest, is_log
    return OutputFile(path, status.st_size, row, is_disposable=True)


def describe_directory(name: str, status: os.stat_result) -> OutputFile:
    """Describe a new directory, whether it is empty or not."""
    return _describe(Change.DIRECTORY, name, status)


def describe_link(name: str, target: str) -> OutputFile:
    """An absolute `target` must name the submitter's project, not the copy."""
    return _describe(Change.LINK, name, detail=target)


def describe_mode(sent: FileEntry, status: os.stat_result) -> OutputFile:
    """Describe a directory with a new mode, or a file with its old contents and a new mode or time."""
    if not sent.blob:
        return _describe(Change.DIRECTORY_MODE, sent.name, status, detail=f"{sent.mode:o}")
    return _describe(Change.FILE_MODE, sent.name, status, sent, f"{sent.mode:o}")


def describe_deletion(sent: FileEntry, sent_digest: str = "") -> OutputFile:
    """Only a file needs a digest."""
    if sent.link:
        return _describe(Change.DELETED_LINK, sent.name, detail=sent.link)
    if not sent.blob:
        return _describe(Change.DELETED_DIRECTORY, sent.name)
    return _describe(Change.DELETED_FILE, sent.name, sent=sent, detail=sent_digest)


def mark_moved_in(
    files: Iterable[OutputFile],
    marks: Mapping[str, MovedIn],
    second_spares: Sequence[str] = (),
    is_from_scratch: bool = False,
) -> None:
    """Set these three fields of `OutputRow` in the rows with these names."""
    for file in files:
        if mark := marks.get(str(file.row[0])):
            _set_fields(file, _MOVED_IN_FIELD, mark, second_spares, is_from_scratch)


def mark_consulted(file: OutputFile) -> None:
    _set_fields(file, _CONSULTED_FIELD, True)


def _set_fields(file: OutputFile, first: int, *values: object) -> None:
    before = *file.row[:first], *_DEFAULTS[len(file.row) : first]
    file.row = *before, *values, *file.row[first + len(values) :]


def is_deletion_of_data(file: OutputFile) -> bool:
    return file.row[5] in DATA_DELETIONS


def _describe(
    change: Change,
    name: str,
    status: os.stat_result | None = None,
    sent: FileEntry | None = None,
    detail: str = "",
) -> OutputFile:
    mode = status.st_mode & 0o777 if status else 0
    mtime_ns = status.st_mtime_ns if status else 0
    version = sent.signature if sent else None
    return OutputFile("", 0, (name, mode, mtime_ns, Writing.UNKNOWN, version, change, detail))
