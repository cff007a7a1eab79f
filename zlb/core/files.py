"""Requests to file servers, and their results. Paths are bytes as in UNIX: names need not be UTF-8.

The structs travel between releases in `wire/file_messages.py`, encoded by position. So fields may only be appended,
with defaults, and tags must not change.
"""

import errno
import re
from enum import IntEnum
from typing import Annotated, NamedTuple

from msgspec import Meta, Struct

from zlb.core import limits
from zlb.core.message import Count

FilePath = Annotated[bytes, Meta(max_length=limits.FILE_PATH_BYTES_MAX)]
"""Names between slashes, from the shared directory on; empty is that directory itself."""
Piece = Annotated[bytes, Meta(max_length=limits.FILE_PIECE_BYTES)]
Mode = Annotated[int, Meta(ge=0, le=0o777)]
"""Permission bits, before the server's umask. Name servers ignore them."""


class Handle(Struct, array_like=True, frozen=True, gc=False):
    """Identifies a file as long as it exists. `generation` tells it from earlier files of that number.

    `path` says where the server may find the file again after a restart; it is only a hint.
    """

    server: Count
    number: Count
    generation: Count
    path: FilePath = b""


class FileKind(IntEnum):
    """What a name in a directory stands for."""

    FILE = 1
    DIRECTORY = 2
    SYMLINK = 3
    OTHER = 4


class Follow(IntEnum):
    """Which symbolic links of a path the server resolves."""

    NONE = 0
    PARENTS = 1
    """All but the last name, like `lstat`."""
    ALL = 2


class Attributes(Struct, array_like=True, frozen=True, gc=False, tag=1):
    """What is known of a file without reading it. `version` changes with its content; times in ns."""

    handle: Handle
    kind: FileKind
    size: Count
    modified_ns: int
    created_ns: int
    mode: Count
    links: Count
    version: Count


class NamedFile(Struct, array_like=True, frozen=True, gc=False):
    """An entry of a directory."""

    name: FilePath
    attributes: Attributes


class Listing(Struct, array_like=True, frozen=True, tag=2):
    """Entries of a directory, sorted by name. With `more`, others follow."""

    entries: Annotated[tuple[NamedFile, ...], Meta(max_length=limits.LISTING_ENTRIES_MAX)]
    more: bool
    batches: bool = False
    """Announces that the server supports `ReadFiles`, `WriteFiles` and `SetModified`."""


class Content(Struct, array_like=True, frozen=True, gc=False, tag=3):
    """Bytes of a file, fewer than requested only at its end, and its version and size at that time.

    `data` is a part of the message that it came in, as copies cost most of the time that a read takes.
    """

    data: Annotated[memoryview, Meta(max_length=limits.FILE_READ_BYTES_MAX)]
    version: Count
    size: Count


class SmallFile(Struct, array_like=True, frozen=True, gc=False):
    """A whole file in a batch."""

    path: FilePath
    data: Piece
    modified_ns: int
    mode: Mode = 0o666
    """In `WriteFiles`, for a file that does not exist yet."""


class FileBatch(Struct, array_like=True, frozen=True, tag=4):
    """The result of `ReadFiles`."""

    files: Annotated[tuple[SmallFile, ...], Meta(max_length=limits.FILE_BATCH_MAX)]


FileResult = Attributes | Listing | Content | FileBatch


class FileOperation(Struct, array_like=True, frozen=True, gc=False):
    """Base of all requests. Each stands by itself: servers need not remember earlier ones."""


class Lookup(FileOperation, frozen=True, tag=1):
    """Return the attributes of the file of that name."""

    path: FilePath
    follow: Follow = Follow.NONE


class ListDirectory(FileOperation, frozen=True, tag=2):
    """Return at most `count` entries of a directory whose names come after `after`."""

    path: FilePath
    after: FilePath
    count: Annotated[int, Meta(ge=1, le=limits.LISTING_ENTRIES_MAX)]
    follow: Follow = Follow.NONE


class ReadFile(FileOperation, frozen=True, tag=3):
    """Return up to `count` bytes from `offset` on."""

    handle: Handle
    offset: Count
    count: Annotated[int, Meta(ge=0, le=limits.FILE_READ_BYTES_MAX)]


class GetAttributes(FileOperation, frozen=True, tag=4):
    """Return the attributes of a file."""

    handle: Handle


class DescribeFiles(FileOperation, frozen=True, tag=5):
    """Return the attributes of many files in the same order, without names. Files that are gone are left out."""

    handles: Annotated[tuple[Handle, ...], Meta(max_length=limits.LISTING_ENTRIES_MAX)]


class ReadFiles(FileOperation, frozen=True, tag=6):
    """Return whole files, given as path and size. Those that are unreadable or have another size are omitted."""

    files: Annotated[tuple[tuple[FilePath, Count], ...], Meta(max_length=limits.FILE_BATCH_MAX)]


class Mutation(FileOperation, frozen=True):
    """Base of requests that change something. A server performs each once, however often it is repeated."""


class CreateFile(Mutation, frozen=True, tag=16):
    """Create a file. If there is one of that name, use it, unless `exclusive`."""

    path: FilePath
    exclusive: bool
    mode: Mode = 0o666


class MakeDirectory(Mutation, frozen=True, tag=17):
    """Create an empty directory."""

    path: FilePath
    mode: Mode = 0o777


class RemoveName(Mutation, frozen=True, tag=18):
    """Remove the name of a file, or with `directory` an empty directory. With a `handle`, only if it is that file."""

    path: FilePath
    directory: bool
    handle: Handle | None = None


class RenameFile(Mutation, frozen=True, tag=19):
    """Rename the file, which is `handle`. It replaces a file of the new name atomically.

    A temporary file gets the permissions of the file that it replaces. If there is none, it loses those not in `mode`.
    """

    path: FilePath
    to: FilePath
    handle: Handle
    mode: Mode = 0o777


class LinkFile(Mutation, frozen=True, tag=20):
    """Give a file a second name."""

    path: FilePath
    to: FilePath


class WriteFile(Mutation, frozen=True, tag=21):
    """Write `data` at `offset`; with `at_end`, only if the file ends there.

    It is on stable storage when a later `SyncFile` is answered, with `stable` when this is.
    """

    handle: Handle
    offset: Count
    data: Piece
    at_end: bool = False
    stable: bool = False


class ResizeFile(Mutation, frozen=True, tag=22):
    """Truncate a file, or extend it with zeros."""

    handle: Handle
    size: Count


class SyncFile(Mutation, frozen=True, tag=23):
    """Answered when everything written to the file is on stable storage."""

    handle: Handle


class CreateNumber(Mutation, frozen=True, tag=24):
    """Create a file that has a number and no name. It exists until `RemoveNumber`."""


class RemoveNumber(Mutation, frozen=True, tag=25):
    """Remove a file that has a number and no name."""

    handle: Handle


class WriteFiles(Mutation, frozen=True, tag=26):
    """Create or replace whole files, each atomically and durably. The random `nonce` names their temporary files."""

    files: Annotated[tuple[SmallFile, ...], Meta(max_length=limits.FILE_BATCH_MAX)]
    nonce: Count


class SetModified(Mutation, frozen=True, tag=27):
    """Set a file's modification time."""

    handle: Handle
    modified_ns: int


Operation = (
    Lookup
    | ListDirectory
    | ReadFile
    | GetAttributes
    | DescribeFiles
    | ReadFiles
    | CreateFile
    | MakeDirectory
    | RemoveName
    | RenameFile
    | LinkFile
    | WriteFile
    | ResizeFile
    | SyncFile
    | CreateNumber
    | RemoveNumber
    | WriteFiles
    | SetModified
)


class FileOutcome(NamedTuple):
    """The result of an operation, or the name of an errno (`ENOENT`)."""

    error: str
    result: FileResult | None = None


def split_names(path: bytes) -> list[bytes]:
    """Return the names of a path, which may include `..`. Raises `OSError` for invalid ones."""
    names = [name for name in path.split(b"/") if name not in (b"", b".")]
    if b"\0" in path:
        raise OSError(errno.EINVAL, "a name contains a zero byte")
    if any(len(name) > limits.FILE_NAME_BYTES_MAX for name in names):
        raise OSError(errno.ENAMETOOLONG, "a name is too long")
    return names


def is_partial(name: bytes) -> bool:
    """Return whether this is the name of a temporary file, from `zlb.drivers.file_names.partial_name`."""
    return name.startswith(b".zlb-") and re.fullmatch(rb"\.zlb-[0-9a-f]{16}\.part", name) is not None
