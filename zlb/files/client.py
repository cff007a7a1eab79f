"""Accesses the files of one server in the way of Python programs."""

import errno
import io
import os
import pathlib
import posixpath
import time
from collections.abc import Iterator
from contextlib import suppress
from functools import partial
from typing import IO, Any
from weakref import ref

from msgspec.structs import replace

from zlb.core import files
from zlb.core.files import Attributes, Content, FileKind, FileResult, Follow, Handle, Listing, NamedFile
from zlb.core.limits import (
    FILE_PATH_BYTES_MAX,
    FILE_PIECE_BYTES,
    FILE_READ_BYTES_MAX,
    LISTING_ENTRIES_MAX,
    SECOND,
)
from zlb.drivers.file_names import check_name, encode_name
from zlb.drivers.system.directories import default_state_dir
from zlb.drivers.system.errors import os_error
from zlb.files.address import parse_address
from zlb.files.connection import LINK_ERRORS, PATIENCE_NS, FileConnection, MaybeDone, ThreadConnections
from zlb.files.permissions import DEFAULT_FILE_MODE
from zlb.files.replacement import Replacement
from zlb.files.stable_writer import StableWriter, restore_writes
from zlb.files.staged_file import StagedBuffer, StagedFile, StagedRandomBuffer, StagedText

Path = str | bytes
CREATION = {
    "r": 0,
    "a": os.O_CREAT | os.O_APPEND,
}
"""Modes of the built-in `open` that work in place, and their flags."""
READ_AHEAD_FRESH_NS = SECOND
"""Read-ahead data is dropped after a pause this long, because the file may have changed."""


class FileClient:
    """A client and context manager for the server at `zlb://HOST[:PORT]`. Paths are relative to its directory.

    May be used from any thread, and after a fork. Raises `OSError` as the functions of `os` do, `NoFileServer` when no
    server answers for `patience_ns`. `state_dir` holds this machine's keys.
    """

    def __init__(
        self, address: str, patience_ns: int = PATIENCE_NS, state_dir: str | pathlib.Path | None = None
    ) -> None:
        self.state_dir = pathlib.Path(state_dir or default_state_dir())
        self.endpoint, _ = parse_address(address)
        self._patience_ns = patience_ns
        self._connections = ThreadConnections(self.endpoint, self.state_dir, patience_ns, {})
        self._open_files: dict[int, ref[RemoteFile]] = {}
        """By `id`. A restarted server has forgotten all renames, so their handles must have the present paths."""

    @property
    def connection(self) -> FileConnection:
        """The connection of this thread."""
        if self._connections.process != os.getpid():
            servers = self._connections.servers
            self._connections = ThreadConnections(self.endpoint, self.state_dir, self._patience_ns, servers)
        return self._connections.get()

    def close(self) -> None:
        """Close the connection of this thread. It opens again when it is needed."""
        if self._connections.process == os.getpid():
            self._connections.close()

    def __enter__(self) -> FileClient:
        return self

    def __exit__(self, *error: object) -> None:
        self.close()

    def stat(self, path: Path, *, follow_links: bool = False) -> Attributes:
        """Return the attributes of a path. If it names a link, `follow_links` returns those of its target.

        They are `size`, `modified_ns`, `created_ns`, `mode`, `links`, a `version` that changes with the content, and
        `kind`, whose `name` is `FILE`, `DIRECTORY`, `SYMLINK` or `OTHER`.
        """
        follow = Follow.ALL if follow_links else Follow.PARENTS
        try:
            found = self._look_up(path, follow)
        except NotADirectoryError:
            self._refuse_unresolved(posixpath.dirname(_encode(path)), path)
            raise
        if follow_links and found.kind is FileKind.SYMLINK:
            raise link_error(path)
        return found

    def _look_up(self, path: Path, follow: Follow) -> Attributes:
        return _attributes(self._ask(files.Lookup(_encode(path), follow), path))

    def _refuse_unresolved(self, directory: bytes, shown: Path) -> None:
        """Raise ELOOP if a link has caused ENOTDIR, as on a server too old to resolve it. That would look absent."""
        while directory:
            with suppress(NotADirectoryError):
                if self._look_up(directory, Follow.ALL).kind is FileKind.SYMLINK:
                    raise link_error(shown)
                return
            directory = posixpath.dirname(directory)

    def list(self, path: Path, after: bytes = b"", *, follow_links: bool = True) -> Iterator[NamedFile]:
        """Return the entries of a directory whose names come after `after`, sorted by name, without temporary files.

        Each has a `name` and `attributes`. `follow_links` concerns `path` itself: entries describe links as links.
        """
        try:
            for entry in self._list_all(path, after, Follow.ALL if follow_links else Follow.PARENTS):
                if not files.is_partial(entry.name):
                    yield entry
        except NotADirectoryError:
            if follow_links:
                self._refuse_unresolved(_encode(path), path)
            raise

    def _list_all(self, path: Path, after: bytes = b"", follow: Follow = Follow.NONE) -> Iterator[NamedFile]:
        more = True
        while more:
            listing = self._ask(files.ListDirectory(_encode(path), after, LISTING_ENTRIES_MAX, follow), path)
            assert isinstance(listing, Listing)
            try:
                for entry in listing.entries:
                    check_name(entry.name, windows=False)  # nothing is stored under it yet
            except OSError:
                raise OSError(errno.EPROTO, "the server listed invalid file names", path) from None
            yield from listing.entries
            more = listing.more and bool(listing.entries)
            after = listing.entries[-1].name if listing.entries else b""

    def make_directory(self, path: Path) -> None:
        """Create a directory."""
        self._ask(files.MakeDirectory(_encode(path)), path)

    def remove(self, path: Path) -> None:
        """Remove a file."""
        self._ask(files.RemoveName(_encode(path), False, self.stat(path).handle), path)

    def remove_directory(self, path: Path) -> None:
        """Remove a directory that is empty except for temporary files."""
        removal = files.RemoveName(_encode(path), True, self.stat(path).handle)
        try:
            self._ask(removal, path)
        except OSError as error:
            if error.errno != errno.ENOTEMPTY or any(self.list(path)):
                raise
            for entry in list(self._list_all(path)):
                if files.is_partial(entry.name):
                    self.remove(_encode(path) + b"/" + entry.name)
            self._ask(removal, path)

    def remove_tree(self, path: Path) -> None:
        """Remove a directory with all that is in it."""
        removals = []
        for entry in list(self._list_all(path)):
            below = _encode(path) + b"/" + entry.name
            if entry.attributes.kind is FileKind.DIRECTORY:
                self.remove_tree(below)
            else:
                removals.append(files.RemoveName(below, False, entry.attributes.handle))
        for _ in self.connection.ask_all(removals, path):
            pass
        self.remove_directory(path)

    def rename(self, path: Path, to: Path) -> None:
        """Rename a file or directory. It replaces a file of the new name atomically."""
        old = self.stat(path).handle
        new = _attributes(self._ask(files.RenameFile(_encode(path), _encode(to), old), path)).handle
        for reference in self._open_files.copy().values():  # a copy, because other threads may open files
            if file := reference():
                file._follow_rename(old.path, new.path)

    def link(self, path: Path, to: Path) -> None:
        """Give a file a second name."""
        self._ask(files.LinkFile(_encode(path), _encode(to)), path)

    def create(
        self, path: Path, exclusive: bool = False, shown: Path | None = None, mode: int = DEFAULT_FILE_MODE
    ) -> Attributes:
        """Create a file, or return the one that is there. `shown` replaces its name in errors."""
        return _attributes(self._ask(files.CreateFile(_encode(path), exclusive, mode), shown or path))

    def open(self, path: Path, mode: str = "r", **text: Any) -> IO[Any]:
        """Open a file as the built-in `open` does, with the same modes; `text` is for `io.TextIOWrapper`.

        With `w` and `x`, the old content stays until the first `flush` or `close`. If an exception leaves the `with`
        block before that, old content is kept beside the new, and `OSError` is raised.

        A file with hard links or in a read-only directory is staged on the client and then copied in place, so a
        failure during that copy can leave mixed content. Modes `a` and `r+`, `open_raw` and
        `zlb.files.posix.ProcessFiles` always write in place.
        """
        kind, updating = mode.replace("b", "").replace("t", "").replace("+", ""), "+" in mode
        if kind not in ("r", "w", "a", "x") or len(mode) != len(set(mode)):
            raise ValueError(f"invalid mode: {mode!r}")
        access = os.O_RDWR if updating else os.O_RDONLY if kind == "r" else os.O_WRONLY
        if kind in ("w", "x"):
            return self._open_staged(path, mode, text)
        raw = self.open_raw(path, access | CREATION[kind])
        buffered: Any
        if updating:
            buffered = io.BufferedRandom(raw, FILE_PIECE_BYTES)
        elif kind == "r":
            buffered = io.BufferedReader(raw, FILE_PIECE_BYTES)
        else:
            raw.seek(0, os.SEEK_END)  # at offset 0, a text would get another byte order mark
            buffered = io.BufferedWriter(raw, FILE_PIECE_BYTES)
        return buffered if "b" in mode else io.TextIOWrapper(buffered, **text)

    def prepare_replacement(self, path: Path) -> Replacement:
        """Return a replacement for the file at `path`. Nothing is created yet."""
        return Replacement(_encode(path), path)

    def open_raw(self, path: Path, flags: int) -> RemoteFile:
        """Open a file without a buffer. `flags` are those of `os.open`."""
        access = flags & (os.O_RDONLY | os.O_WRONLY | os.O_RDWR)
        if flags & os.O_CREAT:
            found = self.create(path, bool(flags & os.O_EXCL))
        elif access == os.O_RDONLY and not flags & os.O_TRUNC:
            found = self.stat(path, follow_links=True)
        else:
            found = self._look_up(path, Follow.NONE)
        if found.kind is FileKind.DIRECTORY:
            raise os_error(errno.EISDIR, path)
        is_readable, is_writable = access != os.O_WRONLY, access != os.O_RDONLY
        raw = RemoteFile(self, found.handle, path, is_readable, is_writable, bool(flags & os.O_APPEND))
        if flags & os.O_TRUNC:
            raw.truncate(0)
        return raw

    def read(self, handle: Handle, offset: int, count: int, name: Path | None = None) -> bytes:
        """Return up to `count` bytes from `offset` on. Large reads are split into parallel requests."""
        return b"".join(self.read_pieces(handle, offset, count, name))

    def read_pieces(
        self, handle: Handle, offset: int, count: int, name: Path | None = None
    ) -> Iterator[memoryview]:
        """Read several pieces at a time. Yield them in order, up to the end of the file or of the range."""
        pieces = (
            files.ReadFile(handle, at, min(FILE_READ_BYTES_MAX, offset + count - at))
            for at in range(offset, offset + count, FILE_READ_BYTES_MAX)
        )
        connection = self.connection
        restore_writes(connection, handle, name)
        restarts = connection.restarts
        done = 0
        for content in connection.ask_all(pieces, name):
            assert isinstance(content, Content)
            if connection.restarts != restarts:  # the remaining pieces may lack our own writes
                yield from self.read_pieces(handle, offset + done, count - done, name)
                break
            yield content.data
            done += len(content.data)
            if len(content.data) < FILE_READ_BYTES_MAX:
                break

    def append(self, handle: Handle, data: bytes, name: Path | None = None) -> None:
        """Write `data`, at most 512 KiB, at the end of the file, as one piece. On return it is stable."""
        while True:
            offset = self.get_attributes(handle, name).size
            try:
                self._ask(files.WriteFile(handle, offset, data, at_end=True, stable=True), name)
                return
            except MaybeDone:
                if self.read(handle, offset, len(data)) == data:
                    return
            except BlockingIOError:  # others have written meanwhile
                continue

    def resize(self, handle: Handle, size: int, name: Path | None = None) -> None:
        """Truncate a file, or extend it with zeros."""
        connection = self.connection
        if connection.unsynced:
            StableWriter(connection, handle, name).resize(size)
        else:
            connection.ask(files.ResizeFile(handle, size), name)

    def get_attributes(self, handle: Handle, name: Path | None = None) -> Attributes:
        """Return the attributes of an open file."""
        connection = self.connection
        while True:
            found = connection.ask(files.GetAttributes(handle), name)
            if not restore_writes(connection, handle, name):
                return _attributes(found)

    def _open_staged(self, path: Path, mode: str, text: dict[str, Any]) -> IO[Any]:
        replacement, existing = self.prepare_replacement(path), None
        if "x" in mode:
            replacement.reserve(self.connection)
        else:
            with suppress(FileNotFoundError):
                if self.stat(path).kind is FileKind.DIRECTORY:
                    raise os_error(errno.EISDIR, path)
                existing = self.create(path)  # fails like `open` for a write-protected file
        open_handle = partial(RemoteFile, self, name=path, readable=True, writable=True, appends=False)
        raw = StagedFile(path, "+" in mode, replacement, lambda: self.connection, open_handle)
        try:
            raw.begin(existing.handle if existing else None, existing is not None and existing.links > 1)
            buffered = (StagedRandomBuffer if "+" in mode else StagedBuffer)(raw, FILE_PIECE_BYTES)
            return buffered if "b" in mode else StagedText(buffered, **text)
        except BaseException as error:  # such as an unknown encoding
            raw.abort(error)
            raise

    def _ask(self, operation: files.Operation, name: Path | None) -> FileResult | None:
        return self.connection.ask(operation, name)


class RemoteFile(io.RawIOBase):
    """An open file. The server keeps no state of it: handle and offset are kept here."""

    def __init__(
        self, client: FileClient, handle: Handle, name: Path, readable: bool, writable: bool, appends: bool
    ) -> None:
        self.name = name
        self._client, self._handle, self._offset = client, handle, 0
        self._ahead = ReadAhead(client, handle, name)
        self._readable, self._writable, self._appends = readable, writable, appends
        self._writer: StableWriter | None = None
        client._open_files[id(self)] = ref(self)  # `close` removes it, also during garbage collection

    def readable(self) -> bool:
        """Return whether it was opened for reading."""
        return self._readable

    def writable(self) -> bool:
        """Return whether it was opened for writing."""
        return self._writable

    def seekable(self) -> bool:
        """Return true."""
        return True

    def readinto(self, buffer: Any) -> int:
        """Read into `buffer` as much as there is. Return how many bytes."""
        view = memoryview(buffer).cast("B")
        filled = 0
        for part in self._ahead.read(self._offset, len(view)):
            view[filled : filled + len(part)] = part
            filled += len(part)
        self._offset += filled
        return filled

    def readall(self) -> bytes:
        """Return the rest of the file."""
        size = self._client.get_attributes(self._handle, self.name).size
        data = self._client.read(self._handle, self._offset, max(size - self._offset, 0), self.name)
        self._offset += len(data)
        return data

    def write(self, data: Any) -> int:
        """Write all of `data`; at the end of the file if it was opened for appending."""
        data = bytes(data)
        self._ahead.stop()
        if self._appends:
            data = data[:FILE_PIECE_BYTES]
            self._client.append(self._handle, data, self.name)
            self._offset = self._client.get_attributes(self._handle, self.name).size
        else:
            if self._writer is None:
                self._writer = StableWriter(self._client.connection, self._handle, self.name)
            self._writer.write(self._offset, data)
            self._offset += len(data)
        return len(data)

    def sync(self) -> None:
        """Return when everything written is on stable storage."""
        if self._writer is not None:
            self._writer.sync()

    def close(self) -> None:
        """Return when everything written is on stable storage. Nothing is to be closed at the server."""
        if not self.closed:
            self._ahead.stop()
            self._client._open_files.pop(id(self), None)
            try:
                self.sync()
            finally:
                super().close()

    def seek(self, offset: int, whence: int = os.SEEK_SET) -> int:
        """Move to an offset, and return it."""
        start = {os.SEEK_SET: 0, os.SEEK_CUR: self._offset}.get(whence)
        if start is None:
            start = self._client.get_attributes(self._handle, self.name).size
        if start + offset < 0:
            raise os_error(errno.EINVAL, self.name)
        self._offset = start + offset
        return self._offset

    def tell(self) -> int:
        """Return the offset of the next read or write."""
        return self._offset

    def truncate(self, size: int | None = None) -> int:
        """Truncate the file, or extend it with zeros."""
        size = self._offset if size is None else size
        self._ahead.stop()
        if self._writer is None:
            self._client.resize(self._handle, size, self.name)
        else:
            self._writer.resize(size)  # it may have the connection of another thread
        return size

    def _follow_rename(self, old: bytes, new: bytes) -> None:
        """Update the handle, if the file or a directory above it was called `old`."""
        path = self._handle.path
        if not path:  # `serve-blocks` finds files without one
            return
        if path != old and not path.startswith(old + b"/"):
            return
        path = new + path.removeprefix(old)
        if len(path) > FILE_PATH_BYTES_MAX:  # it would not fit in a handle
            return
        self._handle = replace(self._handle, path=path)
        self._ahead = ReadAhead(self._client, self._handle, self.name)
        if self._writer is not None:
            self._writer.handle = self._handle


def link_error(path: Path) -> OSError:
    """Return the error for a path with a link that the server does not follow."""
    return OSError(errno.ELOOP, LINK_ERRORS[errno.ELOOP], path)


def _attributes(result: FileResult | None) -> Attributes:
    assert isinstance(result, Attributes)
    return result


def _encode(path: Path) -> bytes:
    encoded = encode_name(path).strip(b"/")
    if len(encoded) > FILE_PATH_BYTES_MAX:
        raise os_error(errno.ENAMETOOLONG, path)
    return encoded


class ReadAhead:
    """Prefetches for a sequential reader, at most as much as it has already read, so at most half is wasted."""

    def __init__(self, client: FileClient, handle: Handle, name: str | bytes) -> None:
        self._client, self._handle, self._name = client, handle, name
        self._pieces: Iterator[memoryview] = iter(())
        self._rest = memoryview(b"")
        """The rest of the last piece."""
        self._offset = self._in_a_row = 0
        """The offset at which the last read ended, and how much was read without a gap before it."""
        self._requested = 0
        """The end of what was requested."""
        self._read_at = 0
        self._connection: object = None

    def read(self, offset: int, count: int) -> Iterator[memoryview]:
        """Yield up to `count` bytes from `offset` on."""
        connection = self._client.connection  # links belong to one thread
        is_next = offset == self._offset and connection is self._connection
        if not is_next or time.monotonic_ns() - self._read_at > READ_AHEAD_FRESH_NS:
            self.stop()
        self._offset, self._connection, is_end = offset, connection, False
        while count and (self._rest or not is_end):
            if not self._rest:
                is_end = self._take_piece(count)
            part, self._rest = self._rest[:count], self._rest[count:]
            count -= len(part)
            self._offset += len(part)
            self._in_a_row += len(part)
            yield part
        self._read_at = time.monotonic_ns()

    def stop(self) -> None:
        """Drop all pieces, also those that are still to come."""
        self._pieces, self._rest, self._in_a_row = iter(()), memoryview(b""), 0

    def _take_piece(self, wanted: int) -> bool:
        """Put the next piece into `_rest`. Return whether the file ends with it."""
        piece = next(self._pieces, None)
        if piece is None:
            count = max(wanted, self._in_a_row)
            self._requested = self._offset + count
            self._pieces = self._client.read_pieces(self._handle, self._offset, count, self._name)
            piece = next(self._pieces)
        self._rest = piece
        return len(piece) < min(FILE_READ_BYTES_MAX, self._requested - self._offset)
