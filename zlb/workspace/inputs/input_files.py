"""`zlb.File`, and the snapshots in which files travel to calls.

In a pickle a `File` is only the path at which the call will find it. The contents go beside the pickle as blobs, so
they are sent once per machine like any other data, and `directory/work_directory.py` puts them in place. Small files
are read at `submit`. Large ones are read from where they are, piece by piece, and so must stay unchanged for a while.
"""

import errno
import os
import stat
import threading
import time
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from functools import cached_property
from hashlib import sha256
from pathlib import Path, PurePath
from typing import TYPE_CHECKING, Any, NamedTuple
from weakref import WeakValueDictionary

from zlb.core.limits import CALL_FILE_BLOBS_MAX, READ_FILE_BYTES_MAX, SHARED_FILE_BYTES_MIN
from zlb.drivers.system.fresh_status import fresh_stat, tree_renewals
from zlb.pickled_names import keep_name
from zlb.store import place
from zlb.store.blobs import Blob, intern
from zlb.store.digests import SHA256, hash_pieces
from zlb.store.file_memory import recall_signed, remember_signed
from zlb.store.signature_trust import SignatureTrust
from zlb.store.versions import is_settled, sign_file
from zlb.workspace import UNDO_PREFIX
from zlb.workspace.file_patterns import OUTSIDE, ROOT, split_anchor
from zlb.workspace.inputs.checkpoint_files import is_open_checkpoint
from zlb.workspace.inputs.file_blobs import open_with_trust
from zlb.workspace.manifest import FileEntry, ManifestRules, pack_manifest
from zlb.workspace.parts import ProjectParts
from zlb.workspace.places import (
    check_destination,
    is_plain,
    list_fixed_names,
    normalize,
    place_path,
    to_local,
)
from zlb.workspace.warned import warn_once

if TYPE_CHECKING:
    from zlb.workspace.inputs.file_batches import InputBatch

REMEMBERED_BYTES_MIN = 16 * 1024
"""Less is read as fast as its digest is looked up."""

_snapshots: WeakValueDictionary[object, FileSnapshot] = WeakValueDictionary()
_pickling = threading.local()
"""While `collect_files` runs, `found` takes the markers that are pickled."""


@keep_name
class File(os.PathLike[str]):
    """A file or directory for calls. Wherever it is among the arguments, the call gets a `pathlib.Path` to a copy.

    A path below the working directory arrives relative to it. Calls share one copy of a large file, and must not change
    it unless it is `writable`. Raises `OSError` if there is no such file.
    """

    _omitted: frozenset[str] = frozenset()

    def __init__(self, path: str | os.PathLike[str], *, writable: bool = False) -> None:
        self.path = os.fsdecode(path)
        self.writable = writable
        self._absolute = os.path.abspath(normalize(self.path))
        os.stat(self.path)
        relative = to_relative(self.path)
        if relative is None and PurePath(self._absolute).is_relative_to(here := os.getcwd()):
            relative = to_relative(os.path.relpath(self._absolute, here))
        if relative is None:
            folder, name = os.path.split(self._absolute)
            relative = f"{OUTSIDE}/{sha256(os.fsencode(folder)).hexdigest()[:16]}/{name}"
        self.name = relative
        """Its path in a call's working directory."""

    def snapshot(self) -> FileSnapshot:
        """Return its contents as they are now. They are read on first use. Raise `OSError`."""
        found = [row for row in _list_tree(self._absolute, self.name) if row[1] not in self._omitted]
        signature = [(name, sign_file(status)) for _, name, status in found]
        known = _snapshots.get(key := (self._absolute, self.name, self.writable, self._omitted))
        if known is None or known.trust < SignatureTrust.THIS_PROGRAM or known.signature != signature:
            known = _snapshots[key] = FileSnapshot(found, signature, self.writable)
        return known

    def includes(self, name: str) -> bool:
        """Return whether an output, as `write_outputs` names it, is this file or is in this directory."""
        name = place_path(name)
        return self.name in (name, *_list_parents(name)) or not (self.name or split_anchor(name)[0])

    def renew(self, old: FileSnapshot, written: Collection[str]) -> FileSnapshot:
        """Return a new snapshot if it differs from `old` only in the files `written`; otherwise `old`."""
        return find_renewed(self, old.sign_others(()), written) or old

    def __fspath__(self) -> str:
        return self.path

    def __str__(self) -> str:
        return self.path

    def __repr__(self) -> str:
        return f"zlb.File({self.path!r})"

    def __eq__(self, other: object) -> bool:
        return isinstance(other, File) and (self._absolute, self.name) == (other._absolute, other.name)

    def __hash__(self) -> int:
        return hash(self._absolute)

    def __reduce__(self) -> tuple[object, ...]:
        if (found := getattr(_pickling, "found", None)) is None:
            # Journals store this and other releases load it, so the keys are a format.
            state = {
                "path": self.path,
                "writable": self.writable,
                "_absolute": self._absolute,
                "name": self.name,
            }
            return object.__new__, (File,), state
        found.append(self)
        return Path, (self.name,)

    def __setstate__(self, state: dict[str, Any]) -> None:
        self.path = state["path"]
        self.writable = state["writable"]
        self._absolute = state["_absolute"]
        self.name = state["name"]


def find_renewed(
    file: File, signatures: Sequence[tuple[str, tuple[int, ...]]], written: Collection[str]
) -> FileSnapshot | None:
    """Return a new snapshot if the file had these `signatures`, and has since changed only in the outputs `written`."""
    if not any(map(file.includes, written)):
        return None
    try:
        snapshot = file.snapshot()
    except OSError:  # then it has changed in other ways too
        return None
    names = set(map(place_path, written))
    others = [pair for pair in signatures if pair[0] not in names]
    return snapshot if snapshot.sign_others(names) == others else None


def locate_file(file: File) -> str:
    """Return the absolute path that it had when it was made."""
    return file._absolute


def restore_file(absolute: str, name: str, writable: bool) -> File:
    """Return a file that another process has described. It need not exist any more."""
    file = File.__new__(File)
    file.path = file._absolute = absolute
    file.name = name
    file.writable = writable
    return file


def omit_entries(directory: File, names: Iterable[str]) -> File:
    """Return the directory without these entries, for a checkpoint to compare."""
    file = restore_file(directory._absolute, directory.name, directory.writable)
    file.path = directory.path
    file._omitted = frozenset(names)
    return file


def open_placed(path: str, writable: bool = False) -> File:
    """Return a `File` that calls find at `place_path(path)`. Raise `OSError` or `ValueError`."""
    file = File(path, writable=writable)
    file.name = place_path(path)
    return file


class OutputPatterns(NamedTuple):
    """An argument that declares the output files of that one call, which receives the patterns."""

    patterns: tuple[str, ...]

    def __reduce__(self) -> tuple[object, ...]:
        if (found := getattr(_pickling, "found", None)) is not None:
            found.append(self)
        return tuple, (self.patterns,)


class CallFiles(NamedTuple):
    """The input files of calls, and the patterns of their outputs."""

    inputs: tuple[FileSnapshot, ...] = ()
    outputs: tuple[str, ...] = ()

    def merge(self, other: CallFiles | None) -> CallFiles:
        return self if other is None else CallFiles(self.inputs + other.inputs, self.outputs + other.outputs)

    def for_volunteers(self) -> CallFiles:
        """Raise `OSError` or `ZlbError`."""
        return self._replace(inputs=tuple(snapshot.for_volunteers().load() for snapshot in self.inputs))

    @property
    def size(self) -> int:
        """The bytes that are held in memory or in temporary files."""
        return sum(blob.size for blob in self.blobs if type(blob) is Blob)

    @property
    def blobs(self) -> list[Blob]:
        return [blob for snapshot in self.inputs for blob in snapshot.blobs]

    def pack(
        self, directory: str, keeps_failed: bool = False, project: ProjectParts | None = None
    ) -> tuple[Blob, ...]:
        """Return the manifest and the blobs. Raise `ValueError`.

        The directories that outputs go to exist for the call if they do here.
        """
        if len(self.inputs) > 1:
            _check_apart(self.inputs)
        entries: dict[str, FileEntry] = {}
        blobs: dict[Blob, int] = {}
        for snapshot in self.inputs:
            numbers = [0, *(blobs.setdefault(blob, len(blobs) + 1) for blob in snapshot.blobs)]
            entries |= {entry.name: entry._replace(blob=numbers[entry.blob]) for entry in snapshot.entries}
        if len(blobs) > CALL_FILE_BLOBS_MAX:
            raise ValueError(f"cannot send more than {CALL_FILE_BLOBS_MAX:,} large files with one call")
        folders = {parent for name in entries for parent in _list_parents(name)}
        for pattern in self.outputs:
            check_destination(pattern, directory)
            names = list_fixed_names(pattern)
            folders.update(name for name in names if os.path.isdir(os.path.join(directory, to_local(name))))
        rows = ({name: FileEntry(name) for name in folders} | entries).values()
        inode = os.stat(directory).st_ino if self.outputs and os.path.isdir(directory) else 0
        rules = ManifestRules(directory, keeps_failed, inode)
        if project and OUTSIDE in folders:
            from zlb.workspace.project.added_files import move_into_project

            tops = (next(snapshot.list_origins()) for snapshot in self.inputs)
            outside = {name: origin.path for name, origin in tops if name.startswith(f"{OUTSIDE}/")}
            if moved := move_into_project(rows, outside, project, directory):
                return intern(pack_manifest(moved, self.outputs, rules._replace(root=project.root))), *blobs
        return intern(pack_manifest(rows, self.outputs, rules)), *blobs


class _Origin(NamedTuple):
    """The file or directory on this machine that a name in a call stands for."""

    path: str
    status: os.stat_result


def _check_apart(snapshots: Iterable[FileSnapshot]) -> None:
    """Raise `ValueError` if two different files have one name."""
    origins: dict[str, _Origin] = {}
    for snapshot in snapshots:
        for name, origin in snapshot.list_origins():
            first = origins.setdefault(name, origin)
            if first.path != origin.path and not os.path.samestat(first.status, origin.status):
                raise ValueError(
                    f"{first.path} and {origin.path} would both arrive as {name or os.curdir!r}: "
                    "name them from the same working directory"
                )


class FileSnapshot:
    """The contents of one `File`. Small files share blobs, which `file_batches.py` makes.

    `entries` and `blobs` are empty until `load`, which a checkpoint that knows the digest never needs.
    """

    def __init__(
        self,
        found: Sequence[tuple[str, str, os.stat_result]],
        signature: Sequence[tuple[str, tuple[int, ...]]],
        writable: bool,
    ) -> None:
        self._found = found
        self.signature = signature
        self._writable = writable
        self.is_settled = all(is_settled(status) for *_, status in found)
        """Else a change in the same tick of the file system's clock would leave the signature as it is."""
        self.trust = SignatureTrust.LASTING if self.is_settled else SignatureTrust.UNSETTLED
        """How long `signature` vouches for the contents. Reading them may lower it."""
        self.entries: list[FileEntry] = []
        """This, `blobs` and `own_paths` are empty until `load`, which several threads may call."""
        self.blobs: list[Blob] = []
        self.own_paths: dict[int, str] = {}
        """Its large files, by the ids of their blobs, which equal files elsewhere share."""
        self._batches: list[InputBatch] = []
        self._is_loaded = False
        self._lock = threading.Lock()
        self._public: FileSnapshot | None = None
        """The result of `for_volunteers`."""

    def for_volunteers(self) -> FileSnapshot:
        """Return it without what a project would leave out. Raise `ZlbError`."""
        if len(self._found) <= 1:
            return self
        if self._public is None:
            from zlb.workspace.inputs.withheld_entries import list_withheld

            (top, _, _), *below = self._found
            withheld = list_withheld(top, ((path, stat.S_ISDIR(status.st_mode)) for path, _, status in below))
            found = [row for row in self._found if row[0] not in withheld]
            signature = [(name, sign_file(status)) for _, name, status in found]
            self._public = FileSnapshot(found, signature, self._writable)
        return self._public

    def load(self) -> FileSnapshot:
        """Read the small files, open the large ones, and return this snapshot. Raise `OSError`."""
        with self._lock:
            if not self._is_loaded:
                self.entries = []
                self.blobs = []
                self._read()
                self._is_loaded = True
        return self

    def _read(self) -> None:
        from zlb.workspace.inputs.file_batches import make_batches  # most programs send no files

        small = []
        for row in self._found:
            path, name, status = row
            if stat.S_ISDIR(status.st_mode):
                self.entries += [FileEntry(name)] if name else []
            elif status.st_size > READ_FILE_BYTES_MAX:
                blob, trust = open_with_trust(path)
                self.trust = min(self.trust, trust)
                self.blobs.append(blob)
                self.own_paths[blob.id] = path
                is_shared = blob.size >= SHARED_FILE_BYTES_MIN and not self._writable
                self._add_entry(name, status, 0, blob.size, is_shared)
            else:
                small.append(row)
        self._batches = make_batches(small)
        statuses = (status for *_, status in small)
        for batch in self._batches:
            self.trust = min(self.trust, *batch.trust)
            self.blobs.append(batch.blob)
            offset = 0
            for name, size in zip(batch.names, batch.sizes, strict=True):
                self._add_entry(name, next(statuses), offset, size)
                offset += size

    def _add_entry(
        self, name: str, status: os.stat_result, offset: int, size: int, is_shared: bool = False
    ) -> None:
        """Its contents are in the latest blob."""
        mode = status.st_mode & 0o777
        self.entries.append(
            FileEntry(name, mode, status.st_mtime_ns, len(self.blobs), offset, size, is_shared)
        )

    def _find_large(self) -> dict[str, Blob]:
        """Return the files that are blobs of their own, by name."""
        count = len(self.blobs) - len(self._batches)
        return {entry.name: self.blobs[entry.blob - 1] for entry in self.entries if 0 < entry.blob <= count}

    def list_files(self) -> list[tuple[str, os.stat_result]]:
        """Return the path of each regular file on this machine, with the status that it had."""
        return [(path, status) for path, _, status in self._found if stat.S_ISREG(status.st_mode)]

    def list_origins(self) -> Iterator[tuple[str, _Origin]]:
        """Yield the name of each file and directory in a call, and what it is on this machine."""
        return ((name, _Origin(path, status)) for path, name, status in self._found)

    def sign_others(self, names: Collection[str]) -> list[tuple[str, tuple[int, ...]]]:
        """Return the signature without these files, and without directories, which change with their entries."""
        others = {name for _, name, status in self._found if stat.S_ISREG(status.st_mode)}.difference(names)
        return [pair for pair in self.signature if pair[0] in others]

    @cached_property
    def digest(self) -> bytes:
        """Of names and contents, but not of times. Unchanged files are not read again, even in a later run."""
        if sum(status.st_size for *_, status in self._found) < REMEMBERED_BYTES_MIN:
            return self._compute_digest()
        key = self._found[0][0], self.signature
        if (digest := recall_signed(key)) is None:
            digest = self._compute_digest()
            remember_signed(key, digest, self.trust)
        return digest

    def _compute_digest(self) -> bytes:
        """Checkpoints store this, so it is a format: small files count in groups, each at the place where it ends."""
        self.load()
        large = self._find_large()
        small = (data for batch in self._batches for data in batch.split())
        rows: list[tuple[str, int]] = []
        digests = []
        group: dict[str, memoryview] = {}

        def end_group() -> None:
            rows.extend((name, len(data)) for name, data in group.items())
            digests.append(hash_pieces(group.values(), SHA256))
            group.clear()

        size = 0
        for _, name, status in self._found:
            if stat.S_ISDIR(status.st_mode):
                rows += [(name, 0)] if name else []
            elif name in large:
                rows.append((name, large[name].size))
                digests.append(large[name].find_digest(SHA256))
            else:
                group[name] = next(small)
                size += len(group[name])
                if size > READ_FILE_BYTES_MAX:
                    end_group()
                    size = 0
        if group:
            end_group()
        return sha256(ascii(rows).encode() + b"".join(digests)).digest()


def collect_files[T](pack: Callable[..., T], *arguments: object) -> tuple[T, CallFiles | None]:
    """Call a function that pickles. Also return snapshots of the files in what it has pickled. Raise `OSError`."""
    found: list[File | OutputPatterns] = []
    outer, _pickling.found = getattr(_pickling, "found", None), found
    try:
        packed = pack(*arguments)
    finally:
        _pickling.found = outer
    if not found:
        return packed, None
    files = dict.fromkeys(marker for marker in found if isinstance(marker, File))
    patterns = (pattern for marker in found if not isinstance(marker, File) for pattern in marker.patterns)
    return packed, CallFiles(tuple(file.snapshot().load() for file in files), tuple(dict.fromkeys(patterns)))


class CommonFiles:
    """The `files` of a grid. Like the rest of a program, they are as they were when a call was submitted."""

    is_project = False
    """Whether these are `ProjectFiles`, which most programs never import."""

    def __init__(
        self, paths: Iterable[str | os.PathLike[str]] | str | os.PathLike[str], has_volunteers: bool = False
    ) -> None:
        self._has_volunteers = has_volunteers
        paths = [paths] if isinstance(paths, str | os.PathLike) else paths
        self.files = list(map(_open_common, paths))
        self._snapshots: list[FileSnapshot] = []
        self._blobs: tuple[Blob, ...] = ()

    def pack(self) -> tuple[Blob, ...]:
        """Return equal blobs for as long as nothing changes."""
        snapshots = [file.snapshot() for file in self.files]
        if self._has_volunteers:
            snapshots = [snapshot.for_volunteers() for snapshot in snapshots]
        snapshots = [snapshot.load() for snapshot in snapshots]
        if snapshots != self._snapshots:
            _check_apart(snapshots)
            self._blobs, self._snapshots = CallFiles(tuple(snapshots)).pack(""), snapshots
        return self._blobs

    def list_sent(self) -> Iterable[tuple[str, os.stat_result]]:
        """Return the path and the status of each regular file in the latest `pack`."""
        return (file for snapshot in self._snapshots for file in snapshot.list_files())


def _open_common(path: str | os.PathLike[str]) -> File:
    """Calls open it by the same path, so that must be relative, unless the caller has chosen a place for it."""
    file = path if isinstance(path, File) else File(path)
    if split_anchor(file.name)[0] or _check_reachable(file.path, "an entry of files") == file.name:
        return file
    return open_placed(file.path, file.writable)


def _check_reachable(path: str, what: str) -> str:
    if split_anchor(name := place_path(path))[0] == [ROOT]:
        raise ValueError(f"{what} must be a relative path, which calls can use on any machine, not {path!r}")
    return name


def to_relative(path: str) -> str | None:
    """Return a path below the working directory in its shortest form with slashes; None for any other."""
    short = normalize(path)
    if is_plain(short):
        return short
    parts = PurePath(short)
    return None if parts.anchor or ".." in parts.parts else "/".join(parts.parts)


def read_patterns(outputs: Iterable[str | os.PathLike[str]] | str | os.PathLike[str]) -> tuple[str, ...]:
    """Return the patterns of `options(outputs=...)`. Raise `ValueError`."""
    try:
        texts = list(map(os.fsdecode, [outputs] if isinstance(outputs, str | os.PathLike) else outputs))
    except TypeError:
        texts = [""]
    if not all(texts):
        raise ValueError(f"outputs must be a glob pattern or a list of them, not {outputs!r}")
    patterns = tuple(_check_reachable(text, "an output pattern") or "**" for text in texts)
    for pattern in patterns:
        check_destination(pattern)
    return patterns


def _list_parents(name: str) -> Iterator[str]:
    return (name[:end] for end, character in enumerate(name) if character == "/")


def _is_store(path: str) -> bool:
    """A directory that contains the store would grow each time that it is sent."""
    return os.path.realpath(path) in map(os.path.realpath, place.list_stores())


def _is_own_entry(folder: str, name: str) -> bool:
    """Return whether zlb itself keeps this in a user's directory."""
    if is_open_checkpoint(folder, name) or name.startswith(UNDO_PREFIX):
        return True
    return name.startswith(place.PREFIX) and _is_store(os.path.join(folder, name))


def _list_tree(path: str, name: str) -> list[tuple[str, str, os.stat_result]]:
    if not tree_renewals.is_due(path):
        return list(_walk(path, name, (), renews=False))
    began = time.monotonic()
    found = list(_walk(path, name, (), renews=True))
    tree_renewals.note(path, len(found), time.monotonic() - began)
    return found


def _walk(
    path: str, name: str, above: tuple[object, ...], renews: bool
) -> Iterator[tuple[str, str, os.stat_result]]:
    """Yield the path, the name for calls and the status of a file, or of a directory and all in it. Follow links."""
    status = fresh_stat(path, is_listed=bool(above)) if renews else os.stat(path)
    if stat.S_ISDIR(status.st_mode):
        if (identity := (status.st_dev, status.st_ino)) in above:
            raise OSError(errno.ELOOP, "this link leads to a directory that contains it", path)
        yield path, name, status
        for child in sorted(os.listdir(path)):
            if os.path.islink(inner := os.path.join(path, child)) and not os.path.exists(inner):
                warn_once(
                    "dangling links", f"links that lead nowhere, such as {inner}, are not sent to calls"
                )
            elif not _is_own_entry(path, child):
                yield from _walk(inner, f"{name}/{child}".lstrip("/"), (*above, identity), renews)
    elif stat.S_ISREG(status.st_mode):
        yield path, name, status
    else:
        raise OSError(errno.EINVAL, "only regular files and directories can be sent to calls", path)
