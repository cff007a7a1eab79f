"""What the code in a worker process can find out about the call that it is part of.

A command, an unpickled object or an audit hook gets no argument from the worker's loop. So there is one global,
`running`, with a record for each lifetime:

    running          WorkerContext   the process. The worker's parts register here once, each behind an interface.
    running.batch    RunningBatch    from the arrival of a batch to its reply. `WorkerLoop` replaces it.
    running.call     RunningCall     one call in a private directory. `WorkDirectory` begins and ends it.

A record is replaced as a whole, so a new field needs no code that resets it. Calls are followed only if they have a
project, declared outputs or linked inputs. Those of one batch share a `RunningCall` until their directory is restored.

A call does not see the submitter's version of an output file. If it leaves `log.txt` with one line, should that replace
the user's file, or be added to it? Only the way in which the call has opened the file tells. `RunningCall` learns that
from the interpreter's audit events, which arrive in any thread of the call, and from a command's redirections.
"""

import os
import sys
import time
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager
from functools import cache
from typing import IO, TYPE_CHECKING, Any, NamedTuple, Protocol

from zlb.store.digests import SHA256, hash_pieces
from zlb.workspace.directory.call_files import SPOOL, OutputFile, Writing
from zlb.workspace.notices import restore_text, result_format

if TYPE_CHECKING:
    from zlb.drivers.system.peak_memory import PeakMeter
    from zlb.workspace.manifest import ManifestRules
    from zlb.workspace.moved_in.watch import MoveWatch
    from zlb.workspace.project_paths import ProjectPaths

SPOOLED_BYTES_MIN = 1 << 20
_EVENTS = frozenset(("open", "os.rename"))


class PoolLink(Protocol):
    """What a command tells the worker's parent before the reply. `WorkerLoop` implements it."""

    def announce_commands(self) -> None:
        """Ask that an interrupt reach only the worker, which then lets its command clean up."""

    def send_tail(self, stream: int, tail: bytes) -> None:
        """Pass on the end of what a command has written so far to stdout (1) or stderr (2)."""


class ProjectView(Protocol):
    """The worker's copy of a project. `ProjectCopy` implements it."""

    paths: ProjectPaths
    rules: ManifestRules

    def unshare(self, path: str, is_written: bool) -> None:
        """Give the call a file of its own, if `path` leads to a hard link that other workers use too."""

    def find_original(self, path: str) -> str:
        """Return the submitter's path for one among the private parents of the copy."""

    def explain_failure(self, text: str) -> str:
        """Return advice for an error message that the kind of copy may have caused, or nothing."""


class OutsideObserver(Protocol):
    """Collects the paths outside the project that Python calls use. `PathObserver` implements it."""

    def note_created(self, path: str) -> None:
        """Take a path at which the call has left a file."""

    def note_mentioned(self, values: Iterable[object]) -> None:
        """Take values that may be paths, such as the call's arguments."""


class DirectoryView(Protocol):
    """The private directory of a batch. `WorkDirectory` implements it."""

    moves: MoveWatch
    """Takes the outside paths that the call may move into the directory."""

    def list_discarded(self) -> list[str]:
        """Return the files that the call has written so far, and that will not be returned."""

    def note_import(self) -> None:
        """One of the program's modules has just been imported, and may have written files."""


class Opened(NamedTuple):
    """The way in which a call has opened a file."""

    writing: Writing
    is_written: bool
    is_consulted: bool = False
    """Whether it has first read the file, or asked if that exists."""
    is_truncated: bool = False


_NOT_OPENED = Opened(Writing.UNKNOWN, False)


class RunningCall:
    """What is known about one call's use of files. Between calls, an empty record stands in that is not followed.

    For a command, `commands/worker/` fills some fields before it starts: `preparation.py` sets those of the item, and
    `requirement_checks.py` sets `shared_paths`.
    """

    def __init__(self, is_followed: bool = False) -> None:
        self.is_followed = is_followed
        """Whether the files that this process opens now count as the call's."""
        self.opened: dict[str, Opened] = {}
        """By absolute path. Copy it before iterating, because a thread of the call may still add to it."""
        self.item_script = ""
        """For a command in a project: its shell code."""
        self.item_paths: Sequence[str] = ()
        """For a command: the values of its placeholders, as absolute paths."""
        self.imported_files: dict[str, tuple[int, int]] = {}
        """Without a project: the size and time of the files that imports have left, by name. The program has these."""
        self.shared_paths: list[str] = []
        """The command's outside paths that are the user's own, so that what it writes there has arrived."""

    def find_opened(self, path: str) -> Opened:
        return self.opened.get(path, _NOT_OPENED)

    def list_written(self) -> list[str]:
        return [path for path, opened in list(self.opened.items()) if opened.is_written]

    def note(self, path: Any, writing: Writing, is_written: bool = True) -> None:
        """Record that the call opens a file. `path` is whatever it has passed to `open`."""
        if not self.is_followed:
            return
        try:
            path = os.path.abspath(os.fsdecode(path))
        except OSError, TypeError, ValueError:  # it is a descriptor, or the call's own attempt fails too
            return
        opened = Opened(writing, is_written, not is_written, writing is Writing.REPLACED)
        if earlier := self.opened.get(path):
            opened = _combine(earlier, opened)
        self.opened[path] = opened

    @contextmanager
    def unfollowed(self) -> Iterator[None]:
        """Surround zlb's own work on files in the middle of the call."""
        was_followed = self.is_followed
        self.is_followed = False
        try:
            yield
        finally:
            self.is_followed = was_followed


def _combine(earlier: Opened, later: Opened) -> Opened:
    """Return how a file that was opened twice counts as written."""
    is_written = earlier.is_written or later.is_written
    if earlier.is_truncated or later.writing is Writing.UNKNOWN:  # the former contents are gone, or stay
        return earlier._replace(is_written=is_written)
    writing: Writing = later.writing
    if earlier.writing is Writing.UNKNOWN and later.is_truncated:
        writing = Writing.UNKNOWN  # it has looked for contents, which it may have meant to keep
    return Opened(writing, is_written, earlier.is_consulted, later.is_truncated)


class RunningBatch:
    """What the calls of one batch share, because they have one reply."""

    def __init__(self, meter: PeakMeter | None = None) -> None:
        self.meter = meter
        """Set if the batch's job has a journal, which shows each item's peak memory and latest output."""
        self.objection = ""
        """Why its calls fail even if they have returned: their effect is known to differ from a local run's."""
        self.spooled: list[OutputFile] = []
        """Large outputs of commands, as open descriptors. They travel with the reply."""
        self.directory: DirectoryView | None = None
        """Set while the batch is in a private directory."""

    @property
    def has_journal(self) -> bool:
        return self.meter is not None

    def drop_spooled(self) -> None:
        while self.spooled:
            os.close(int(self.spooled.pop().file))


class WorkerContext:
    """The parts of this worker process, and what it is running. In any other process, all fields stay empty."""

    def __init__(self) -> None:
        self.work_path = ""
        """The worker's own directory, which is removed with it. `WorkerLoop` sets it at its start."""
        self.kept_paths: list[str] = []
        """This machine's directories that a project's copy must not hide. `WorkerProgram.read` sets these and
        `project_links`."""
        self.project_links: dict[str, str] = {}
        """The links that a project's copy has in place of left-out directories: their targets, by name."""
        self.pool: PoolLink | None = None
        """Set when the worker starts."""
        self.copy: ProjectView | None = None
        """Set before the first call, if the program has a project."""
        self.observer: OutsideObserver | None = None
        """Set after `copy`, if the submitter wants to know the outside paths of its Python calls."""
        self.batch = RunningBatch()
        self.call = RunningCall()

    @property
    def project(self) -> ProjectPaths | None:
        """The translation between the submitter's paths and those of the copy."""
        if self.copy is None:
            return None
        return self.copy.paths

    def localize[Data: bytes | memoryview](self, pickled: Data) -> Data | bytes:
        """Return a pickle in which the project's paths lead to its copy."""
        if self.copy is None:
            return pickled
        return self.copy.paths.to_copy.in_pickle(pickled)

    def begin_call(self) -> None:
        """Start to follow the files that this process opens."""
        _install_audit_hook()
        self.call = RunningCall(is_followed=True)

    def end_call(self) -> None:
        """Stop following. This also runs without a `begin_call`, before a directory is prepared."""
        self.call = RunningCall()


running = WorkerContext()


@cache
def _install_audit_hook() -> None:
    """A hook cannot be removed, and slows every call. So workers whose calls have no files never get it."""
    sys.addaudithook(_audit)


def _audit(event: str, arguments: tuple[Any, ...]) -> None:
    if event not in _EVENTS:
        return
    call = running.call
    if not call.is_followed:
        return
    if event == "os.rename":
        call.note(arguments[1], Writing.REPLACED)
        return
    path, _, flags = arguments
    is_written = bool(flags & (os.O_WRONLY | os.O_RDWR))
    if is_written and not flags & os.O_EXCL:  # it may change a file that exists
        _unshare(path)
    if flags & (os.O_TRUNC | os.O_EXCL):
        call.note(path, Writing.REPLACED)
    elif flags & os.O_APPEND:
        call.note(path, Writing.APPENDED, is_written)
    else:
        call.note(path, Writing.UNKNOWN, is_written)


def _unshare(path: object) -> None:
    if running.copy and isinstance(path, str | bytes | os.PathLike):
        running.copy.unshare(os.fsdecode(path), is_written=True)


def note_opened(path: str, appends: bool) -> None:
    """Say that another process, such as a shell, appends to a file or overwrites it."""
    _unshare(path)
    running.call.note(path, Writing.APPENDED if appends else Writing.REPLACED)


def object_to_calls(reason: str) -> None:
    """Let the calls of the running batch fail when they have ended. The first reason counts."""
    running.batch.objection = running.batch.objection or restore_text(reason)


def list_discarded() -> list[str]:
    """Return the files that the call has written in its private directory so far, and that will not be returned."""
    directory = running.batch.directory
    if directory is None:
        return []
    return directory.list_discarded()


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
    running.batch.spooled.append(OutputFile(os.dup(file.fileno()), size, (name, 0o600, time.time_ns())))
    return name


def check_data_size(size: int) -> None:
    """Raise `OSError` if the submitter would refuse this many more bytes of files."""
    from zlb.core.limits import DATA_RESULT_BYTES_MAX

    size += sum(map(len, running.batch.spooled))
    if result_format.is_data and size > DATA_RESULT_BYTES_MAX:
        raise OSError(
            f"with volunteers or verify, output files may have {DATA_RESULT_BYTES_MAX:,} bytes, not {size:,}"
        )
