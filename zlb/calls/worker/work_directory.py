"""The private working directory in which a worker runs calls that have input or output files.

Calls of one program run side by side, so in a shared directory nobody could tell which call has written a file, or
whether an attempt that was given up has. Here each batch finds exactly its inputs and the grid's common files, and what
differs afterwards is what it wrote. The same holds on the submitter's own machine, so a script gives the same files
everywhere.

A list of files is a manifest followed by the blobs that it points into; `calls/input_files.py` makes it.
"""

from __future__ import annotations

import errno
import json
import os
import pickle
import stat
import sys
import time
from collections.abc import Sequence
from contextlib import suppress
from typing import BinaryIO, NamedTuple

from zlb.calls.worker.buffers import OUTPUTS_MARK, Source, join_parts, open_source
from zlb.calls.worker.file_patterns import matches
from zlb.calls.worker.results import report_discarded, result_format
from zlb.core.limits import DATA_RESULT_BYTES_MAX
from zlb.drivers.file_names import check_name, encode_name
from zlb.drivers.system.raw_files import FILE_TIME_STEP_NS, copy_range, file_type

RECENT_NS = 2_000_000_000
"""File systems round times by less than this."""


class FileEntry(NamedTuple):
    """An input file, or a directory if `blob` is 0. `name` is relative, with slashes."""

    name: str
    mode: int = 0
    mtime_ns: int = 0
    blob: int = 0
    offset: int = 0
    size: int = 0
    is_shared: bool = False
    """Calls may get a hard link instead of a copy, and must not change it."""


class OutputFile:
    def __init__(self, path: str, size: int) -> None:
        self.path, self._size = path, size

    def __len__(self) -> int:
        return self._size


class Outputs(NamedTuple):
    files: list[OutputFile]
    manifest: bytes
    """JSON: the name, mode and time of each."""

    def write(self, target: BinaryIO, results: Sequence[bytes | memoryview]) -> None:
        """Write a container with the results, the files and the manifest, for `calls/packing/output_files.py`."""
        parts: list[bytes | memoryview | OutputFile] = [*results, *self.files, self.manifest]
        for part in join_parts(parts, OUTPUTS_MARK):
            if isinstance(part, OutputFile):
                with open(part.path, "rb") as source:
                    copy_range(source, 0, len(part), target)
            else:
                target.write(part)


class WorkDirectory:
    """For each batch, call `enter`, then `collect` if its calls have succeeded, and `leave` in any case."""

    def __init__(self, path: str) -> None:
        self._root = path
        self._common: dict[str, tuple[FileEntry, Source]] = {}
        self._placed: dict[str, tuple[object, ...]] = {}
        """What each file looked like when it was put here."""
        self._own: set[str] = set()
        """The names that only this batch has."""
        self._shared: set[str] = set()
        self._initial: set[str] = set()
        """What the initializer has written. It stays."""
        self._patterns: Sequence[str] = ()
        self._found: dict[str, os.stat_result] | None = None
        self._home: str | None = None
        """The working directory to return to."""

    def set_common(self, sources: Sequence[Source]) -> None:
        self._common = {entry.name: (entry, source) for entry, source in _read_manifest(sources)[0]}

    def enter(self, sources: Sequence[Source]) -> None:
        """Put the files in place and change into the directory. Raise `OSError`."""
        self._found = None
        self._home = os.getcwd()
        if "" in sys.path and self._home not in sys.path:
            # as in a notebook, whose modules must still be found
            sys.path.insert(sys.path.index(""), self._home)
        os.makedirs(self._root, exist_ok=True)
        os.chdir(self._root)
        own, self._patterns = _read_manifest(sources)
        self._own = {entry.name for entry, _ in own if entry.blob or entry.name not in self._common}
        missing = [pair for name, pair in self._common.items() if name not in self._placed]
        for entry, source in (*missing, *own):
            try:
                self._place(entry, source)
            except OSError as error:
                if error.errno not in (errno.ENOSPC, errno.EDQUOT):
                    raise
                raise OSError(
                    error.errno, f"{entry.name} does not fit into TMPDIR: {error.strerror}"
                ) from None

    def keep_written(self) -> None:
        """Let all later calls find what has been written since `enter`."""
        self._initial = self._scan().keys() - self._placed.keys()

    def collect(self) -> Outputs | None:
        """Return the declared files that were written. Raise `OSError`."""
        files, manifest, discarded = [], [], []
        for name, status in self._scan().items():
            kind = file_type(status)
            if kind == stat.S_IFDIR or name in self._initial or self._placed.get(name) == _sign(status):
                continue
            if name in self._shared and self._placed[name][0] == status.st_ino:
                raise PermissionError(
                    f"the call has changed {name}, which calls share: pass zlb.File(..., writable=True)"
                )
            if not matches(name, self._patterns):
                discarded += [] if "__pycache__" in name else [name]
            elif kind == stat.S_IFREG:
                files.append(OutputFile(os.path.join(self._root, name), status.st_size))
                manifest.append((name, status.st_mode & 0o777, status.st_mtime_ns))
            else:
                raise PermissionError(f"the output {name} is a link or a device, and only files are returned")
        if result_format.is_data and (size := sum(map(len, files))) > DATA_RESULT_BYTES_MAX:
            raise OSError(
                f"with volunteers or verify, output files may have {DATA_RESULT_BYTES_MAX:,} bytes, not {size:,}"
            )
        if discarded and not files:
            report_discarded(discarded[0])
        return Outputs(files, json.dumps(manifest).encode()) if files else None

    def leave(self) -> None:
        """Remove all but the unchanged common files."""
        if self._home is None:
            return
        home, self._home = self._home, None
        with suppress(OSError):  # it was deleted meanwhile; then the next call fails, as it would have anyway
            os.chdir(home)
        try:
            self._clean()
        except OSError:
            # a call has made something undeletable, which must not pass for the next call's output
            self._root += "+"
            self._placed.clear()

    def _clean(self) -> None:
        found, kept = self._scan(), {}
        for name in reversed(found):  # the contents of a directory come first
            status = found[name]
            if name in self._common and name not in self._own and self._placed.get(name) == _sign(status):
                kept[name] = self._placed[name]
            elif name not in self._initial:
                _remove(os.path.join(self._root, name), status)
        self._placed = kept
        self._shared.intersection_update(kept)

    def _scan(self) -> dict[str, os.stat_result]:
        """Return all entries, each directory before its contents. Links are not followed."""
        if self._found is None:
            found, folders = {}, [""]
            for folder in folders:
                for name in os.listdir(os.path.join(self._root, folder)):
                    status = found[folder + name] = os.lstat(os.path.join(self._root, folder + name))
                    if file_type(status) == stat.S_IFDIR:
                        folders.append(f"{folder}{name}/")
            self._found = found
        return self._found

    def _place(self, entry: FileEntry, source: Source) -> None:
        for part in encode_name(entry.name).split(b"/"):
            check_name(part)
        path = os.path.join(self._root, entry.name)
        os.makedirs(os.path.dirname(path) if entry.blob else path, exist_ok=True)
        if entry.name in self._placed and entry.blob:
            _remove(path, os.lstat(path))
        if entry.is_shared and _link(source, path, entry):
            self._shared.add(entry.name)
        elif entry.blob:
            _copy(source, path, entry)
        self._placed[entry.name] = _sign(os.lstat(path))


def _read_manifest(sources: Sequence[Source]) -> tuple[list[tuple[FileEntry, Source]], Sequence[str]]:
    if not sources:
        return [], ()
    rows, patterns = pickle.loads(open_source(sources[0]))
    return [(entry := FileEntry(*row), sources[entry.blob]) for row in rows], patterns


def _sign(status: os.stat_result) -> tuple[object, ...]:
    """Return what changes when a file is written or replaced."""
    if file_type(status) == stat.S_IFDIR:
        return (stat.S_IFDIR,)
    return status.st_ino, status.st_size, status.st_mtime_ns


def _link(source: Source, path: str, entry: FileEntry) -> bool:
    if isinstance(source, bytes) or os.name == "nt":  # on Windows, a read-only link cannot be removed
        return False
    try:
        os.link(source, path)
    except OSError:  # another file system
        return False
    status = os.stat(path)
    if status.st_mtime_ns != entry.mtime_ns:  # a peer's blob, and not the submitter's original
        os.chmod(path, 0o400 | (entry.mode | status.st_mode) & 0o100)
    return True


def _copy(source: Source, path: str, entry: FileEntry) -> None:
    with open(path, "xb") as target:
        if isinstance(source, bytes):
            target.write(memoryview(source)[entry.offset : entry.offset + entry.size])
        else:
            with open(source, "rb") as file:
                before = _sign(os.fstat(file.fileno()))
                copy_range(file, entry.offset, entry.size, target)
                if _sign(os.fstat(file.fileno())) != before:
                    raise OSError(f"{entry.name} has changed while it was being copied for a call")
    os.chmod(path, entry.mode | stat.S_IRUSR)
    # A write in the same tick of the clock as the original's would not show, so a recent time is moved off the tick.
    mtime_ns = entry.mtime_ns + FILE_TIME_STEP_NS * (abs(time.time_ns() - entry.mtime_ns) < RECENT_NS)
    os.utime(path, ns=(mtime_ns, mtime_ns))


def _remove(path: str, status: os.stat_result) -> None:
    if stat.S_ISDIR(status.st_mode):
        os.rmdir(path)
        return
    if sys.platform == "win32" and file_type(status) == stat.S_IFREG:
        os.chmod(path, stat.S_IWRITE)
    os.unlink(path)
