"""Copies files and directory trees to and from a server.

The source is listed completely before anything is written, one level at a time with pipelined requests. Files whose
size and modification time match the target's are skipped. Small files travel in batches; large ones, and any that a
batch could not carry, are copied one by one, which also yields their exact error.
"""

import errno
import logging
import posixpath
from abc import ABC, abstractmethod
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import suppress
from hashlib import blake2b
from pathlib import Path

from zlb.core.errors import ExitCode, ZlbError
from zlb.core.files import FileKind, SmallFile, is_partial
from zlb.core.limits import COPY_TARGETS_MAX, FILE_BATCH_MAX, FILE_PATH_BYTES_MAX, FILE_PIECE_BYTES
from zlb.drivers.file_names import check_name, decode_name, encode_name, partial_name
from zlb.drivers.system.directories import cache_directory
from zlb.drivers.system.errors import os_error
from zlb.drivers.system.raw_files import FILE_TIME_STEP_NS
from zlb.files.client import FileClient
from zlb.files.permissions import Unreplaceable, is_mode_lost, refuse_link
from zlb.files.transfers import OnProgress, download, has_same_content, upload
from zlb.files.trees import Batch, LocalTree, RemoteTree, TreeEntry

__all__ = ["get", "put"]

OnSkip = Callable[[Path, OSError | None], None]
"""Called with the local path of an entry that is not copied, and the error; None if it is no file or directory."""
Level = dict[bytes, dict[bytes, TreeEntry]]
"""The directories of one depth and their entries. A relative path is empty or begins with a slash."""
MODES_LOST = (
    "the server does not store permissions, so new files may be readable by other users and are not executable: "
    "zlb files serve stores them, but serve-names never does"
)
log = logging.getLogger(__name__)


def get(
    client: FileClient,
    path: bytes,
    target: Path,
    on_progress: OnProgress,
    on_skip: OnSkip,
    into: bool = False,
) -> None:
    """Copy a remote file or directory to `target`, or into it if it is a directory.

    `path` is bytes, and `target` a `Path`. It calls `on_progress(done, size)`, and `on_skip(path, error)` for each
    entry that is not copied. The error is None for a pipe, a device, or a link that leads to no readable file.

    A directory that the same copy created earlier is updated instead, unless `into`. Raises `OSError`, or `ZlbError`
    (USAGE) if the target lies inside the source, or is a device or pipe.
    """
    path = posixpath.normpath(b"/" + path.lstrip(b"/")).lstrip(b"/")
    if (name := posixpath.basename(path)) and target.is_dir():
        check_name(name)
    found = client.stat(path, follow_links=True)
    if found.kind is FileKind.DIRECTORY:
        resolved = found.handle.path or path  # the handles of a directory server have no path
        _Download(client, resolved, encode_name(target.resolve()), on_progress, on_skip).run(name, into)
    else:
        file = target / decode_name(name) if target.is_dir() else target
        download(client, path, find_replaceable(file), on_progress)


def is_special(target: Path) -> bool:
    """Return whether `target` is a device, pipe or socket."""
    return target.exists() and not target.is_file() and not target.is_dir()


def find_replaceable(target: Path) -> Path:
    """Return the file that `cp` would write to. A download ends with a rename, which would destroy a link or device."""
    if target.is_file():
        return target.resolve() if target.is_symlink() else target
    if target.is_dir():
        raise os_error(errno.EISDIR, str(target))
    if is_special(target):
        raise ZlbError(f"{target} is a device, pipe or socket: use zlb files cat", ExitCode.USAGE)
    return target


def put(
    client: FileClient,
    source: Path,
    path: bytes,
    on_progress: OnProgress,
    on_skip: OnSkip,
    into: bool = False,
) -> None:
    """Copy a local file or directory to a server, like `get`. A trailing slash implies `into`."""
    named = source.resolve() if source.name in ("", "..") else source  # a link keeps its own name
    name = encode_name(named.name)
    into = into or path.endswith(b"/")
    path = path.rstrip(b"/")
    if source.is_dir():
        _Upload(client, encode_name(source.resolve()), path, on_progress, on_skip).run(name, into)
    else:
        into = into or RemoteTree(client).identify(path) is not None
        if not upload(client, source, path + b"/" + name if into else path, on_progress):
            log.warning(MODES_LOST)


class _TreeCopy(ABC):
    """One copy of a file or tree. Subclasses choose the direction."""

    _reads_remote = False

    def __init__(
        self, client: FileClient, source: bytes, target: bytes, on_progress: OnProgress, on_skip: OnSkip
    ) -> None:
        self._client = client
        self._source = source
        self._target = target
        self._on_progress = on_progress
        self._on_skip = on_skip
        self._remote = RemoteTree(client, follows_links=self._reads_remote)
        self._reader, self._writer = self._trees()
        self._pending: dict[bytes, TreeEntry] = {}
        """The files that remain to be copied, by relative path."""
        self._done_bytes = self._total_bytes = 0

    @abstractmethod
    def _trees(self) -> tuple[LocalTree | RemoteTree, LocalTree | RemoteTree]:
        """Return the trees of the source and the target."""

    @abstractmethod
    def _local_path(self, relative: bytes) -> Path: ...

    @abstractmethod
    def _copy_file(self, relative: bytes) -> None:
        """Copy one file. An unreadable source or an `Unreplaceable` target is skipped; other errors end the copy."""

    def run(self, name: bytes, into: bool) -> None:
        record = TargetRecord(repr((self._client.endpoint, self._source, self._target)))
        existing = self._writer.identify(self._target)
        into = into or (existing is not None and not record.matches(existing))
        if into:
            self._target = posixpath.join(self._target, name)
            existing = self._writer.identify(self._target)
        levels = self._scan(self._target if existing else posixpath.dirname(self._target))
        if not existing and into:
            self._make_target()
        elif not existing:
            self._create_target(record)
        self._plan(levels)
        self._total_bytes = sum(entry.size for entry in self._pending.values())
        if self._remote.has_batches:
            self._copy_batches()
        for relative, entry in self._pending.items():
            self._copy_file(relative)
            self._done_bytes += entry.size

    def _make_target(self) -> None:
        self._writer.make_directories({self._target: self._reader.read_mode(self._source)})

    def _create_target(self, record: TargetRecord) -> None:
        record.save(None)
        try:
            self._make_target()
        except OSError:
            record.forget()
            raise
        record.save(self._writer.identify(self._target))

    def _scan(self, destination: bytes) -> list[Level]:
        """List the source. Refuse it if it contains `destination`, the first directory that will be written to."""
        root = self._reader.identify(self._source)
        forbidden = self._writer.identify(destination)
        if root is None or forbidden is None:
            raise os_error(errno.ENOENT, self._source if root is None else self._target)
        levels: list[Level] = []
        inodes = {b"": root[0]}
        while inodes:
            level: Level = {}
            listings = self._reader.list_all([self._source + relative for relative in inodes])
            for (relative, inode), listing in zip(inodes.items(), listings, strict=True):
                if inode == forbidden[0]:
                    self._refuse_same(self._source + relative, destination)
                if not isinstance(listing, OSError):
                    level[relative] = dict(self._select(relative, listing))
                elif relative:
                    self._on_skip(self._local_path(relative), listing)
                else:
                    raise listing
            levels.append(level)
            inodes = {
                parent + b"/" + name: entry.inode
                for parent, entries in level.items()
                for name, entry in entries.items()
                if entry.kind is FileKind.DIRECTORY
            }
        return levels

    def _refuse_same(self, source: bytes, destination: bytes) -> None:
        """Equal inodes prove nothing between machines, so create a file on one side and look on the other."""
        name = b"/" + partial_name()
        with self._writer.probe(destination + name):
            if self._reader.exists(source + name):
                raise ZlbError(
                    f"cannot copy the directory {decode_name(self._source or b'/')!r} into itself",
                    ExitCode.USAGE,
                )

    def _select(self, parent: bytes, listing: dict[bytes, TreeEntry]) -> Iterator[tuple[bytes, TreeEntry]]:
        room = FILE_PATH_BYTES_MAX - max(len(self._source), len(self._target)) - len(parent)
        for name, entry in listing.items():
            if entry.kind not in (FileKind.FILE, FileKind.DIRECTORY):
                self._on_skip(self._local_path(parent + b"/" + name), None)
            elif len(name) >= room:
                self._on_skip(self._local_path(parent + b"/" + name), os_error(errno.ENAMETOOLONG))
            elif not is_partial(name):
                yield name, entry

    def _plan(self, levels: list[Level]) -> None:
        """Create the missing directories, and find the files to copy."""
        probe = partial_name(repr(self._target))
        with self._writer.probe(self._target + b"/" + probe):
            ignores_case = self._writer.exists(self._target + b"/" + probe.upper())
        existing = [b""]
        created: dict[bytes, int] = {}
        for level in levels:
            listings = self._writer.list_all([self._target + relative for relative in existing])
            targets = dict(zip(existing, listings, strict=True))
            targets.update((relative, {}) for relative in created)
            existing = []
            created = {}
            for parent, present in targets.items():
                if isinstance(present, OSError):
                    raise present
                for relative, entry, old in self._pair(parent, level.get(parent, {}), present, ignores_case):
                    if entry.kind is FileKind.DIRECTORY and old:
                        existing.append(relative)
                    elif entry.kind is FileKind.DIRECTORY:
                        created[relative] = entry.mode
                    elif old is None or not self._is_current(relative, entry, old):
                        self._pending[relative] = entry
            self._writer.make_directories({self._target + path: mode for path, mode in created.items()})

    def _pair(
        self,
        parent: bytes,
        entries: dict[bytes, TreeEntry],
        present: dict[bytes, TreeEntry],
        ignores_case: bool,
    ) -> Iterator[tuple[bytes, TreeEntry, TreeEntry | None]]:
        """Yield each entry that the target directory can safely take, and what has its name there."""
        siblings = set[str]() if ignores_case else None
        for name, entry in entries.items():
            relative = parent + b"/" + name
            old = present.get(name)
            try:
                check_name(name, siblings)
            except OSError as error:
                self._on_skip(self._local_path(relative), error)
                continue
            if old and (old.kind is FileKind.DIRECTORY) != (entry.kind is FileKind.DIRECTORY):
                # This includes a link to a directory, which could lead out of the target.
                number = errno.EISDIR if old.kind is FileKind.DIRECTORY else errno.ENOTDIR
                self._on_skip(self._local_path(relative), os_error(number))
            elif old and old.kind is FileKind.OTHER:  # a device, pipe or socket
                self._on_skip(self._local_path(relative), os_error(errno.EEXIST))
            elif old and old.kind is FileKind.SYMLINK:
                self._on_skip(self._local_path(relative), refuse_link(None))
            else:
                yield relative, entry, old

    def _is_current(self, relative: bytes, entry: TreeEntry, old: TreeEntry) -> bool:
        is_same_time = abs(old.modified_ns - entry.modified_ns) < FILE_TIME_STEP_NS
        return is_same_time and (old.kind, old.size) == (entry.kind, entry.size)

    def _make_batches(self) -> list[Batch]:
        batches: list[Batch] = []
        room = 0
        prefix = max(len(self._source), len(self._target))
        for relative, entry in self._pending.items():
            cost = entry.size + prefix + len(relative)
            if cost <= FILE_PIECE_BYTES:
                if cost > room or len(batches[-1]) == FILE_BATCH_MAX:
                    batches.append([])
                    room = FILE_PIECE_BYTES
                batches[-1].append((self._source + relative, entry.size))
                room -= cost
        return batches

    def _copy_batches(self) -> None:
        in_flight: deque[list[bytes]] = deque()

        def read() -> Iterator[list[SmallFile]]:
            for batch in self._reader.read_batches(self._make_batches()):
                # Only validated paths are pending, whatever a server returns.
                wanted = {
                    relative: file
                    for file in batch
                    if (relative := file.path.removeprefix(self._source)) in self._pending
                }
                in_flight.append(list(wanted))
                yield [
                    SmallFile(self._target + path, file.data, file.modified_ns, self._pending[path].mode)
                    for path, file in wanted.items()
                ]

        for is_written in self._writer.write_batches(read()):
            paths = in_flight.popleft()
            if is_written:
                self._done_bytes += sum(self._pending.pop(path).size for path in paths)
                self._report(0, 0)

    def _report(self, file_done: int, _file_size: int) -> None:
        if done := self._done_bytes + file_done:
            self._on_progress(done, max(done, self._total_bytes))


class _Download(_TreeCopy):
    """A copy from the server to this machine."""

    _reads_remote = True

    def _trees(self) -> tuple[RemoteTree, LocalTree]:
        return self._remote, LocalTree()

    def _local_path(self, relative: bytes) -> Path:
        return Path(decode_name(self._target + relative))

    def _copy_file(self, relative: bytes) -> None:
        try:
            download(self._client, self._source + relative, self._local_path(relative), self._report)
        except OSError as error:
            if not (isinstance(error.filename, bytes) or isinstance(error, Unreplaceable)):
                raise
            self._on_skip(self._local_path(relative), error)


class _Upload(_TreeCopy):
    """A copy from this machine to the server."""

    def _trees(self) -> tuple[LocalTree, RemoteTree]:
        return LocalTree(), self._remote

    def _local_path(self, relative: bytes) -> Path:
        return Path(decode_name(self._source + relative))

    def _plan(self, levels: list[Level]) -> None:
        super()._plan(levels)
        if self._remote.ignores_modes and any(
            is_mode_lost(new.mode, 0o644) for new in self._pending.values()
        ):
            log.warning(MODES_LOST)

    def _is_current(self, relative: bytes, entry: TreeEntry, old: TreeEntry) -> bool:
        if self._remote.has_batches or (old.kind, old.size) != (entry.kind, entry.size):
            return super()._is_current(relative, entry, old)
        # This server cannot set modification times.
        return has_same_content(self._client, self._local_path(relative), self._target + relative)

    def _copy_file(self, relative: bytes) -> None:
        source = self._local_path(relative)
        try:
            upload(self._client, source, self._target + relative, self._report, self._remote.has_batches)
        except OSError as error:
            if not (isinstance(error.filename, str) or isinstance(error, Unreplaceable)):
                raise
            self._on_skip(source, error)


class TargetRecord:
    """A record that a copy has created a directory.

    Like `cp -r`, copying `data` to `backup` creates `backup`, or `backup/data` if it exists. With no record, repeating
    an interrupted copy would start a second tree inside the first.

    The record is a file named after `key`. It holds the inode and birth time, or nothing until these are known.
    """

    def __init__(self, key: str) -> None:
        self._path = cache_directory() / "copy-targets-v1" / blake2b(key.encode(), digest_size=16).hexdigest()

    def matches(self, identity: tuple[int, int]) -> bool:
        """Return whether the same copy has created this directory."""
        try:
            return self._path.read_bytes() in (b"", b"%d %d" % identity)
        except OSError:  # there is no record, or `save` has warned
            return False

    def save(self, identity: tuple[int, int] | None) -> None:
        """Record the directory; None just before it is created."""
        try:
            self._path.parent.mkdir(parents=True, exist_ok=True)
            self._path.write_bytes(b"%d %d" % identity if identity else b"")
            records = list(self._path.parent.iterdir())
            if len(records) > COPY_TARGETS_MAX:
                with suppress(FileNotFoundError):  # another process prunes, too
                    min(records, key=lambda record: record.stat().st_mtime_ns).unlink()
        except OSError as error:
            if identity:
                log.warning("this copy cannot be resumed: %s: %s", self._path.parent, error.strerror)

    def forget(self) -> None:
        """Remove the record, if there is one."""
        with suppress(OSError):
            self._path.unlink()
