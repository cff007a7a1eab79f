"""What the running call does with files. A command uses `spool`, `list_discarded` and `note_opened`.

A call does not see the submitter's version of an output file, so the file that it leaves says nothing about whether it
meant to replace that version or add to it. For Python code the interpreter's audit events tell.
"""

from __future__ import annotations

import io
import os
import sys
import time
from collections.abc import Callable, Sequence
from enum import IntEnum
from typing import IO, TYPE_CHECKING, Any, BinaryIO, NamedTuple

from zlb.drivers.system.peak_memory import PeakMeter
from zlb.drivers.system.raw_files import copy_range
from zlb.store.buffers import (
    ALIGNMENT,
    BUFFER_BYTES_MIN,
    OUTPUTS_MARK,
    SEPARATE_BYTES,
    join_parts,
    name_separate,
)
from zlb.store.digests import SHA256, hash_pieces
from zlb.workspace.notices import result_format

if TYPE_CHECKING:
    from zlb.workspace.project_paths import Data, ProjectPaths

SPOOL = ".zlb-spool"
"""Among output files, the directory of spooled data. Each file is named by its SHA-256."""
SPOOLED_BYTES_MIN = 1 << 20
_EVENTS = frozenset(("open", "os.rename"))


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


class Opened(NamedTuple):
    """The way in which a call has opened a file."""

    writing: Writing
    is_written: bool


_NOT_OPENED = Opened(Writing.UNKNOWN, False)


class RunningCall:
    """The files and measurements of the call that this worker is running."""

    def __init__(self) -> None:
        self.work_path = ""
        """Is removed with the worker."""
        self.kept_paths: list[str] = []
        """This machine's directories that a project's copy must not hide."""
        self.project_links: dict[str, str] = {}
        """The links that a project's copy has in place of left-out directories: their targets, by name."""
        self.spooled: list[OutputFile] = []
        self.list_discarded: Callable[[], list[str]] = list
        self.opened: dict[str, Opened] | None = None
        """By absolute path; None unless files are being followed."""
        self.item_script = ""
        """The shell code of the running command."""
        self.item_values: Sequence[str] = ()
        """In a project: the values of a command's placeholders."""
        self.meter: PeakMeter | None = None
        """Set if the memory of the batch is measured."""
        self.send_tail: Callable[[int, bytes], None] | None = None
        """Takes 1 or 2, and the end of what a command has written to that stream. Set if the batch has a journal."""
        self.project: ProjectPaths | None = None
        self.explain_failure: Callable[[str], str] | None = None
        """Set in a project. Returns advice for an error message, or nothing."""
        self.find_original: Callable[[str], str] = str
        """See `ProjectCopy.find_original`."""
        self.may_lose_output = False
        """Whether a script of the command names an outside path that this machine lacks. It then deletes nothing."""
        self.unshare: Callable[[str, bool], None] | None = None
        """Set if a project has shared files: see `ProjectCopy.unshare`."""
        self.note_outside: Callable[[str], None] | None = None
        """Set if outside paths are observed: see `PathObserver.note_created`."""
        self.note_mentioned: Callable[[Sequence[object]], None] | None = None
        """Likewise: see `PathObserver.note_mentioned`."""
        self.announce_commands: Callable[[], None] = lambda: None
        """See `commands/worker/process.py`."""
        self._has_hook = False

    def find_opened(self, path: str) -> Opened:
        return (self.opened or {}).get(path, _NOT_OPENED)

    def localize(self, pickled: Data) -> Data | bytes:
        """Return a pickle in which the project's paths lead to its copy."""
        return self.project.to_copy.in_pickle(pickled) if self.project else pickled

    def follow_opened(self) -> None:
        self.opened = {}
        self.item_values = ()
        self.item_script = ""
        self.may_lose_output = False
        if not self._has_hook:  # it cannot be removed, so workers without such calls never get it
            self._has_hook = True
            sys.addaudithook(_audit)

    def note(self, path: Any, writing: Writing, is_written: bool = True) -> None:
        if (opened := self.opened) is None or isinstance(path, int):
            return
        try:
            path = os.path.abspath(os.fsdecode(path))
        except (OSError, TypeError, ValueError):  # the call's own attempt fails too
            return
        if (earlier := opened.get(path)) is not None:
            is_written |= earlier.is_written
            if earlier.writing is Writing.REPLACED:
                writing = Writing.REPLACED
            elif writing is Writing.UNKNOWN:
                writing = earlier.writing
            elif writing is Writing.REPLACED and earlier.writing is Writing.UNKNOWN:
                # It has looked for earlier contents, which it may have meant to keep.
                writing = Writing.UNKNOWN
        opened[path] = Opened(writing, is_written)

    def drop_spooled(self) -> None:
        while self.spooled:
            os.close(int(self.spooled.pop().file))


running = RunningCall()


def _audit(event: str, arguments: tuple[Any, ...]) -> None:
    if event not in _EVENTS or running.opened is None:
        return
    if running.unshare and event == "open" and _may_change_existing(arguments[0], arguments[2]):
        running.unshare(os.fsdecode(arguments[0]), True)
    if event == "os.rename":
        running.note(arguments[1], Writing.REPLACED)
    elif (flags := arguments[2]) & (os.O_TRUNC | os.O_EXCL):
        running.note(arguments[0], Writing.REPLACED)
    else:
        writing = Writing.APPENDED if flags & os.O_APPEND else Writing.UNKNOWN
        running.note(arguments[0], writing, bool(flags & (os.O_WRONLY | os.O_RDWR)))


def _may_change_existing(path: object, flags: int) -> bool:
    is_named = isinstance(path, str | bytes | os.PathLike)
    return is_named and bool(flags & (os.O_WRONLY | os.O_RDWR)) and not flags & os.O_EXCL


def note_opened(path: str, appends: bool) -> None:
    """Say that another process, such as a shell, appends to a file or overwrites it."""
    if running.unshare:
        running.unshare(path, True)
    running.note(path, Writing.APPENDED if appends else Writing.REPLACED)


def list_discarded() -> list[str]:
    """Return the files that the call has written in its private directory so far, and that will not be returned."""
    return running.list_discarded()


def make_directory() -> str:
    """Return a new, empty directory for a call that has no files."""
    import tempfile

    os.makedirs(running.work_path, exist_ok=True)
    return tempfile.mkdtemp(prefix="e", dir=running.work_path)


def spool(file: IO[bytes]) -> bytes | str:
    """Return what stands for a file's contents in a result: these, if they are small. See `outputs/spool.py`.

    Raise `OSError`.
    """
    file.flush()
    size = file.seek(0, os.SEEK_END)
    file.seek(0)
    if size <= SPOOLED_BYTES_MIN:
        return file.read(size)
    check_data_size(size)
    starts = range(0, size, SPOOLED_BYTES_MIN)  # a background process may still be adding to it
    digest = hash_pieces((file.read(min(SPOOLED_BYTES_MIN, size - start)) for start in starts), SHA256)
    name = f"{SPOOL}/{digest.hex()}"
    running.spooled.append(OutputFile(os.dup(file.fileno()), size, (name, 0o600, time.time_ns())))
    return name


def check_data_size(size: int) -> None:
    """Raise `OSError` if the submitter would refuse this many more bytes of files."""
    from zlb.core.limits import DATA_RESULT_BYTES_MAX

    size += sum(map(len, running.spooled))
    if result_format.is_data and size > DATA_RESULT_BYTES_MAX:
        raise OSError(
            f"with volunteers or verify, output files may have {DATA_RESULT_BYTES_MAX:,} bytes, not {size:,}"
        )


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
