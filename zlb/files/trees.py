"""Local and remote directory trees behind one interface, so that one algorithm copies in both directions."""

import os
import secrets
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from typing import NamedTuple

from zlb.core import files
from zlb.core.files import Attributes, FileBatch, FileKind, Listing, SmallFile
from zlb.core.limits import FILE_PATH_BYTES_MAX, LISTING_ENTRIES_MAX
from zlb.drivers.file_names import partial_name
from zlb.drivers.system.birth_times import birth_time_ns
from zlb.drivers.system.fresh_status import fresh_lexists, fresh_stat
from zlb.drivers.system.raw_files import (
    O_NOFOLLOW,
    file_type,
)
from zlb.files.client import FileClient
from zlb.files.file_batches import read_small_file, write_partial
from zlb.files.file_contents import KINDS
from zlb.files.permissions import ALL_BITS, Unreplaceable, directory_mode, settle_mode
from zlb.files.replacement import remove_leftover

Batch = list[tuple[bytes, int]]
"""Paths and sizes of small files that fit in one message."""


class TreeEntry(NamedTuple):
    """What a copy needs to know about a file or directory."""

    kind: FileKind
    size: int
    modified_ns: int
    inode: int
    mode: int


class LocalTree:
    """This machine's files. Errors name paths as `str`; those of a server name them as `bytes`."""

    def identify(self, path: bytes) -> tuple[int, int] | None:
        """Return the inode and birth time of a directory, or None if `path` is not one."""
        if not os.path.isdir(path):
            return None
        return os.stat(path).st_ino, birth_time_ns(None, os.path.realpath(path))

    def exists(self, path: bytes) -> bool:
        """Return whether anything has that name."""
        return fresh_lexists(path)

    def read_mode(self, path: bytes) -> int:
        return os.stat(path).st_mode

    @contextmanager
    def probe(self, path: bytes) -> Iterator[None]:
        """Keep an empty file at `path` while entered."""
        os.close(os.open(os.fsdecode(path), os.O_WRONLY | os.O_CREAT | O_NOFOLLOW, 0o600))
        try:
            yield
        finally:
            with suppress(FileNotFoundError):  # a concurrent copy has removed it
                os.unlink(path)

    def list_all(self, paths: list[bytes]) -> Iterator[dict[bytes, TreeEntry] | OSError]:
        """Yield each directory's entries. Only links to files are followed: others could form a cycle."""
        for path in paths:
            entries = {}
            try:
                with os.scandir(path) as listing:
                    for item in listing:
                        with suppress(FileNotFoundError):  # removed since
                            is_followed = item.is_symlink() and os.path.isfile(item)
                            found = fresh_stat(item, follow_symlinks=is_followed, is_listed=True)
                            kind = KINDS.get(file_type(found), FileKind.OTHER)
                            inode = found.st_ino or item.inode()  # listings on Windows lack it
                            entries[item.name] = TreeEntry(
                                kind, found.st_size, found.st_mtime_ns, inode, found.st_mode & ALL_BITS
                            )
            except OSError as error:
                yield OSError(error.errno, error.strerror, os.fsdecode(path))
            else:
                yield dict(sorted(entries.items()))

    def make_directories(self, modes: dict[bytes, int]) -> None:
        """Create directories whose parents exist, given the modes of their sources by path."""
        for path, mode in modes.items():
            os.mkdir(os.fsdecode(path), directory_mode(mode))

    def read_batches(self, batches: Iterable[Batch]) -> Iterator[Iterable[SmallFile]]:
        """Yield the files of each batch, without those that have changed or cannot be read."""
        for batch in batches:
            yield [
                SmallFile(path, *content) for path, size in batch if (content := read_small_file(path, size))
            ]

    def write_batches(self, batches: Iterable[list[SmallFile]]) -> Iterator[bool]:
        """Replace each file atomically. Yield whether each batch was written."""
        for batch in batches:
            is_written = True
            for file in batch:
                parent, slash, name = file.path.rpartition(b"/")
                key = f"{name!r} {len(file.data)} {file.modified_ns} {file.mode}"
                partial = parent + slash + partial_name(key)
                try:
                    write_partial(partial, file.path, file)
                    settle_mode(partial, file.path, file.mode)
                    os.replace(partial, file.path)
                except Unreplaceable:  # the caller copies each on its own, which reports the cause
                    is_written = False
                except BaseException as error:
                    with suppress(OSError):  # it may not have been created
                        os.unlink(partial)
                    if isinstance(error, OSError):
                        error.filename = os.fsdecode(file.path)
                    raise
            yield is_written


class RemoteTree:
    """A server's files. Requests are pipelined. Listings show a link to a file as that file if it `follows_links`."""

    def __init__(self, client: FileClient, follows_links: bool = False) -> None:
        self._follows_links = follows_links
        self._client = client
        self.has_batches = False
        """Whether a listing has announced `ReadFiles`, `WriteFiles` and `SetModified`."""
        self.ignores_modes = False
        """Whether `probe` has found that the server does not store permissions."""

    def identify(self, path: bytes) -> tuple[int, int] | None:
        """Return the inode and birth time of a directory, or None if `path` is not one."""
        found = self._find(path)
        if found is None or found.kind is not FileKind.DIRECTORY:
            return None
        return found.handle.number, found.handle.generation

    def exists(self, path: bytes) -> bool:
        """Return whether anything has that name."""
        return self._find(path) is not None

    def read_mode(self, path: bytes) -> int:
        return self._client.stat(path).mode

    @contextmanager
    def probe(self, path: bytes) -> Iterator[None]:
        """Keep an empty file at `path` while entered."""
        created = self._client.create(path, shown=path.rpartition(b"/")[0], mode=0o700)
        self.ignores_modes = created.mode != 0o700
        try:
            yield
        finally:
            remove_leftover(self._client.connection, path, created.handle)

    def list_all(self, paths: list[bytes]) -> Iterator[dict[bytes, TreeEntry] | OSError]:
        """Yield each directory's entries. The caller has to validate their names."""
        requests = (files.ListDirectory(path, b"", LISTING_ENTRIES_MAX) for path in paths)
        for path, listing in zip(paths, self._client.connection.try_all(requests), strict=True):
            if isinstance(listing, OSError):
                listing.filename = path
                yield listing
                continue
            assert isinstance(listing, Listing)
            self.has_batches = listing.batches
            items = list(listing.entries)
            if listing.more:
                items += self._client.list(path, after=items[-1].name if items else b"")
            entries = {item.name: _to_entry(item.attributes) for item in items}
            if self._follows_links:
                entries.update(self._follow_links(path, entries))
            yield entries

    def _follow_links(self, directory: bytes, entries: dict[bytes, TreeEntry]) -> dict[bytes, TreeEntry]:
        """Return the files that its links lead to. As on this machine, no link to a directory is followed."""
        room = FILE_PATH_BYTES_MAX - len(directory)
        links = [
            name for name, entry in entries.items() if entry.kind is FileKind.SYMLINK and len(name) < room
        ]
        lookups = (files.Lookup(directory + b"/" + name, files.Follow.ALL) for name in links)
        return {
            name: _to_entry(target)
            for name, target in zip(links, self._client.connection.try_all(lookups), strict=True)
            if isinstance(target, Attributes) and target.kind is FileKind.FILE
        }

    def make_directories(self, modes: dict[bytes, int]) -> None:
        """Create directories whose parents exist, given the modes of their sources by path."""
        requests = (files.MakeDirectory(path, directory_mode(mode)) for path, mode in modes.items())
        for path, result in zip(modes, self._client.connection.try_all(requests), strict=True):
            if isinstance(result, OSError) and not self.identify(path):  # a restarted server may have made it
                result.filename = path
                raise result

    def read_batches(self, batches: Iterable[Batch]) -> Iterator[Iterable[SmallFile]]:
        """Yield the files of each batch, without those that have changed or cannot be read."""
        for result in self._client.connection.try_all(files.ReadFiles(tuple(batch)) for batch in batches):
            yield result.files if isinstance(result, FileBatch) else ()

    def write_batches(self, batches: Iterable[list[SmallFile]]) -> Iterator[bool]:
        """Replace each file atomically. Yield whether each batch was written."""
        requests = (files.WriteFiles(tuple(batch), secrets.randbits(63)) for batch in batches)
        for result in self._client.connection.try_all(requests):
            yield not isinstance(result, OSError)

    def _find(self, path: bytes) -> Attributes | None:
        try:
            return self._client.stat(path)
        except FileNotFoundError:
            return None


def _to_entry(found: Attributes) -> TreeEntry:
    return TreeEntry(found.kind, found.size, found.modified_ns, found.handle.number, found.mode & ALL_BITS)
