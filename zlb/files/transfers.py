"""Copies whole files to and from a server. An interrupted copy continues where it was when it is started again."""

import errno
import itertools
import os
import stat
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import IO, NamedTuple

from zlb.core import files
from zlb.core.files import Attributes, Content
from zlb.core.limits import FILE_PIECE_BYTES, FILE_READ_ATTEMPTS_MAX, FILE_READ_BYTES_MAX
from zlb.drivers.file_names import partial_name
from zlb.drivers.system.durable_files import move_into_place, sync_file, sync_path
from zlb.drivers.system.errors import os_error
from zlb.files.client import FileClient
from zlb.files.connection import NoFileServer
from zlb.files.file_contents import write_whole
from zlb.files.permissions import (
    ALL_BITS,
    DEFAULT_FILE_MODE,
    is_mode_lost,
    narrow_mode,
    partial_mode,
    settle_mode,
)
from zlb.files.replacement import narrow_remote_mode, remove_leftover
from zlb.files.stable_writer import SYNC_BYTES, StableWriter
from zlb.store.versions import format_copy

OnProgress = Callable[[int, int], None]
"""Called with the bytes that are there, and their number in the end."""
ZEROS = bytes(FILE_READ_BYTES_MAX)


class CopySource(NamedTuple):
    """An open file that is to be copied to a server."""

    file: IO[bytes]
    size: int
    mode: int
    identity: str = ""
    """Changes whenever the content does. A copy can be resumed only if there is one."""
    modified_ns: int | None = None
    """The time to give the copy, if any. It requires a server that has announced `SetModified`."""


class StagedCopy(NamedTuple):
    """A complete copy under a temporary name. fsspec's transactions call its methods too."""

    client: FileClient
    rename: files.RenameFile
    keeps_mode: bool
    """False if the server has ignored permissions that matter."""

    def commit(self) -> None:
        """Give the copy its name."""
        try:
            self.client.connection.ask(self.rename, self.rename.to)
        except NoFileServer:
            raise
        except OSError:
            self.discard()
            raise

    def discard(self) -> None:
        """Remove the copy."""
        remove_leftover(self.client.connection, self.rename.path, self.rename.handle)


@contextmanager
def open_local(path: Path, keep_time: bool = False) -> Iterator[CopySource]:
    """Open a local file, pipe or device as the source of a copy."""
    with path.open("rb") as file:
        found = os.fstat(file.fileno())
        mode = found.st_mode & ALL_BITS if stat.S_ISREG(found.st_mode) else DEFAULT_FILE_MODE
        identity = f"{path.resolve()} {format_copy(found)}"
        yield CopySource(file, found.st_size, mode, identity, found.st_mtime_ns if keep_time else None)


def upload(
    client: FileClient, source: Path, path: bytes, on_progress: OnProgress, keep_time: bool = False
) -> bool:
    """Copy a local file to `path`, which keeps its old content until the new one is complete. Raises `OSError`.

    `keep_time` copies the modification time. Return false if the server has ignored permissions that matter.
    """
    with open_local(source, keep_time) as opened:
        staged = stage(client, opened, path, on_progress)
    staged.commit()
    return staged.keeps_mode


def stage(client: FileClient, source: CopySource, path: bytes, on_progress: OnProgress) -> StagedCopy:
    """Copy `source` to a temporary file beside `path`. Raises `OSError`."""
    mode = narrow_remote_mode(client.connection, source.mode, path, path)
    name = partial_name(f"{path!r} {source.identity} {mode}") if source.identity else partial_name()
    partial = os.path.dirname(path) + b"/" + name
    there = client.create(partial, shown=path, mode=partial_mode(mode))
    # The file grows beyond a multiple of `SYNC_BYTES` only after all before that multiple was synced.
    last_byte = max(min(there.size, source.size) - 1, 0)
    start = last_byte // SYNC_BYTES * SYNC_BYTES
    writer = StableWriter(client.connection, there.handle, path)
    offset = start

    def read_pieces(end: int) -> Iterator[tuple[int, bytes]]:
        nonlocal offset
        while offset < end and (data := source.file.read(min(FILE_PIECE_BYTES, end - offset))):
            if not is_hole(data):
                yield offset, data
            offset += len(data)
            on_progress(offset, max(offset, source.size))  # a pipe has no size

    try:
        if there.size > start:
            client.resize(there.handle, start, path)
        if start:
            source.file.seek(start)
        for end in itertools.count(start + SYNC_BYTES, SYNC_BYTES):
            writer.write_all(read_pieces(end))
            if offset < end:
                break
            if writer.has_unsynced_data:  # holes do not count towards the writer's own limit
                writer.sync()
        restarts = None
        while restarts != client.connection.restarts:  # after a restart, size and time may be wrong
            restarts = client.connection.restarts
            writer.restore()
            writer.resize(offset)
            if source.modified_ns is not None:
                client.connection.ask(files.SetModified(there.handle, source.modified_ns), path)
            writer.sync()
    except NoFileServer:
        raise
    except BaseException as error:
        # An interrupted copy is kept only if the next attempt can use a part of it.
        if isinstance(error, OSError) or not source.identity or min(offset, source.size) < SYNC_BYTES:
            remove_leftover(client.connection, partial, there.handle)
        raise
    rename = files.RenameFile(partial, path, there.handle, mode)
    return StagedCopy(client, rename, not is_mode_lost(mode, there.mode))


def has_same_content(client: FileClient, source: Path, path: bytes) -> bool:
    """Return whether a local and a remote file are readable and equal."""
    try:
        remote = client.stat(path)
        with source.open("rb") as file:
            pieces = client.read_pieces(remote.handle, 0, remote.size, path)
            return all(file.read(len(piece)) == bytes(piece) for piece in pieces) and not file.read(1)
    except PermissionError, FileNotFoundError:
        return False


def retry_if_replaced[T](read: Callable[[], T]) -> T:
    """Call `read`, and start over if its file is replaced or changed meanwhile."""
    for _ in range(FILE_READ_ATTEMPTS_MAX - 1):
        try:
            return read()
        except OSError as error:
            if error.errno != errno.ESTALE:
                raise
    return read()


def download(
    client: FileClient, path: bytes, target: Path, on_progress: OnProgress, is_durable: bool = False
) -> None:
    """Copy the file at `path` to `target`, which keeps its old content until the copy is complete. Raises `OSError`."""
    retry_if_replaced(lambda: _download_once(client, path, target, on_progress, is_durable))


def _download_once(
    client: FileClient, path: bytes, target: Path, on_progress: OnProgress, is_durable: bool
) -> None:
    there = client.stat(path, follow_links=True)
    if there.kind is files.FileKind.DIRECTORY:
        raise os_error(errno.EISDIR, path)
    if there.kind is not files.FileKind.FILE:
        raise os_error(errno.ENOTSUP, path)
    mode = narrow_mode(there.mode, os.fsencode(target))
    key = f"{client.endpoint} {there.handle} {there.version} {there.size} {mode}"
    partial = target.with_name(os.fsdecode(partial_name(key)))
    try:
        os.close(os.open(partial, os.O_WRONLY | os.O_CREAT, partial_mode(mode)))
        _fill(client, path, there, partial, on_progress)
        if is_durable:
            sync_path(partial)
        os.utime(partial, ns=(there.modified_ns, there.modified_ns))
        settle_mode(os.fsencode(partial), os.fsencode(target), there.mode)
        move_into_place(partial, target)
    except NoFileServer:
        raise
    except OSError as error:
        error.filename = error.filename or str(target)
        partial.unlink(missing_ok=True)  # the next attempt begins anew
        raise


def _fill(client: FileClient, path: bytes, there: Attributes, partial: Path, on_progress: OnProgress) -> None:
    """Copy what `partial` lacks of a file."""
    with partial.open("r+b") as file:
        start = min(file.seek(0, os.SEEK_END), there.size) // FILE_READ_BYTES_MAX * FILE_READ_BYTES_MAX
        offsets = range(start, there.size, FILE_READ_BYTES_MAX)
        wanted = (files.ReadFile(there.handle, offset, FILE_READ_BYTES_MAX) for offset in offsets)
        for offset, content in zip(offsets, client.connection.ask_all(wanted, path), strict=True):
            assert isinstance(content, Content)
            if (content.version, content.size) != (there.version, there.size):
                raise OSError(errno.ESTALE, "changed while it was copied; try again", path)
            if not is_hole(content.data):
                write_whole(file.fileno(), content.data, offset)
            on_progress(offset + len(content.data), there.size)
        if file.seek(0, os.SEEK_END) != there.size:  # it ends with a hole
            # This size reaches the disk before the data. After a power failure, a copy would skip a file of zeros.
            sync_file(file.fileno())
            file.truncate(there.size)


def is_hole(data: bytes | memoryview) -> bool:
    """Return whether there are only zeros, which need no room on a disk."""
    # views are compared octet by octet
    return not data[0] and not data[-1] and bytes(data) == ZEROS[: len(data)]
