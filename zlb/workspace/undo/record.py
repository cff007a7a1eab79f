"""The record of what one job has changed: the private folder `undo/JOB/` in the state directory.

It has the former versions, and the file `changes`, which is only appended to. Each line there is a JSON value: first
the `Header`, and then arrays that begin with their type. A line is written in one piece *with its line break first*, so
one that a crash has torn is skipped, and does not spoil the next. A step is known by its position in the file.

Whoever writes holds a lock on that file. It is flushed in batches: by `flusher.py`, and before results are committed.
"""

import json
import os
import shutil
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from zlb.core.errors import ZlbError
from zlb.core.formats import CHANGE_RECORD
from zlb.drivers.system.fresh_status import fresh_exists, fresh_stat
from zlb.drivers.system.locks import lock_descriptor, unlock_descriptor
from zlb.drivers.system.raw_files import O_BINARY
from zlb.protocols.undo.steps import Kind, UndoStep
from zlb.workspace import UNDO_FOLDER, UNDO_PREFIX

FORMAT = CHANGE_RECORD
CHANGES = "changes"


class Header(Struct, frozen=True):
    """Whose changes these are."""

    format: int = FORMAT.version
    title: str = ""
    name: str = ""
    """The user's name for the job."""
    checkpoint: str = ""
    """A real path."""
    is_reversal: bool = False
    """Whether the changes have undone those of another record."""
    is_temporary: bool = False
    """Whether the user wants nothing kept, so that the record only serves to resume the checkpoint."""
    undone_job: str = ""
    """Of a reversal: the job whose changes it has undone."""


class RecordLine(Struct, frozen=True, array_like=True):
    """Base of the lines other than the header and the steps. Fields are only appended."""


class DeliveryLine(RecordLine, frozen=True, tag="delivery"):
    """The following steps bring the files of one attempt."""

    place: str
    """The project, or else the working directory."""
    is_project: bool = False
    item: int = 0
    label: str = ""
    """The item as text, if a checkpoint may have to do without its result."""
    wall_ns: int = 0
    is_redone: bool = False
    """Whether it has taken back an undo. A checkpoint has no result for it then."""
    parts: tuple[str, ...] = ()
    """The paths that the project includes outside `place`."""


class Delivered(RecordLine, frozen=True, tag="delivered"):
    """The latest delivery is complete."""


class LastCopy(RecordLine, frozen=True, tag="last copy"):
    """What the latest delivery has left at `path` may be all that remains of the outside file `origin`."""

    path: str
    origin: str
    is_from_scratch: bool = False
    """See `OutputRow`."""


class Closed(RecordLine, frozen=True, tag="closed"):
    """The open step at `position` has ended, and has left its file with this time."""

    position: int
    mtime_ns: int


class FolderLine(RecordLine, frozen=True, tag="folder"):
    """A directory before the first change in it."""

    path: str
    mtime_ns: int
    listing: str
    """A digest of the names in it."""


class Annex(RecordLine, frozen=True, tag="annex"):
    """A hidden directory on another disk, which has some of the versions."""

    path: str


class Reopened(RecordLine, frozen=True, tag="reopened"):
    """The step at `position` is about to be reversed in place."""

    position: int


class Reversed(RecordLine, frozen=True, tag="reversed"):
    """Nothing is left of the step at `position`."""

    position: int


class Undoing(RecordLine, frozen=True, tag="undoing"):
    """`zlb undo` has begun, or has come to its end."""

    has_ended: bool


class Moved(RecordLine, frozen=True, tag="moved"):
    """A project was renamed, with the checkpoint in it. Readers correct the paths that precede this line."""

    old: str
    new: str

    def rebase(self, path: str) -> str:
        is_inside = path == self.old or path.startswith(self.old + os.sep)
        return self.new + path.removeprefix(self.old) if is_inside else path

    def correct(self, line: AnyLine) -> AnyLine:
        match line:
            case UndoStep():
                return replace(line, path=self.rebase(line.path), version=self.rebase(line.version))
            case DeliveryLine():
                return replace(line, place=self.rebase(line.place))
            case FolderLine() | Annex() | LastCopy():
                return replace(line, path=self.rebase(line.path))
        return line


AnyLine = (
    UndoStep
    | DeliveryLine
    | Delivered
    | Closed
    | FolderLine
    | Annex
    | Reopened
    | Reversed
    | Undoing
    | Moved
    | LastCopy
)


class RecordedDelivery:
    """A delivery, with those of its steps that have not been reversed, by their positions."""

    def __init__(self, position: int, line: DeliveryLine) -> None:
        self.position = position
        self.line = line
        self.steps: dict[int, UndoStep] = {}
        """While the delivery is in progress, `FileChanges` adds each step that it records."""
        self.last_copies: dict[str, LastCopy] = {}
        """By their paths."""
        self.is_complete = False
        self.precedes_undo = False
        """Whether `zlb undo` has tried to reverse it."""


class History(NamedTuple):
    """The contents of a record."""

    header: Header
    deliveries: list[RecordedDelivery]
    folders: list[FolderLine]
    undoing: Undoing | None
    """The latest such line."""

    @property
    def is_undo_interrupted(self) -> bool:
        return self.undoing == Undoing(has_ended=False)

    @property
    def is_undone(self) -> bool:
        has_steps = any(delivery.steps for delivery in self.deliveries)
        return self.undoing == Undoing(has_ended=True) and not has_steps

    def count_existing(self) -> tuple[int, int]:
        """Return how many of the user's files and links have changed, and how many of those are gone."""
        first: dict[str, UndoStep] = {}
        last: dict[str, UndoStep] = {}
        for delivery in self.deliveries:
            for step in delivery.steps.values():
                first.setdefault(step.path, step)
                last[step.path] = step
        changed = [last[path] for path, step in first.items() if step.before.kind in (Kind.FILE, Kind.LINK)]
        return len(changed), sum(step.after.kind is Kind.ABSENT for step in changed)


class UndoRecord:
    """The folder of one record, which need not exist. Methods raise `OSError`, and `ZlbError` if it is too new."""

    def __init__(self, state_dir: Path, job: str) -> None:
        self.state_dir = state_dir.absolute()
        self.job = job
        self.path = self.state_dir / UNDO_FOLDER / job
        self.changes_path = self.path / CHANGES

    def exists(self) -> bool:
        return fresh_exists(self.changes_path)

    def locate(self, version: str) -> str:
        return os.path.join(self.path, version)

    def locate_spare(self, version: str) -> str:
        """Return the path for a copy of a version that has other hard links."""
        return self.locate(f"{os.path.basename(version)}-spare")

    def read_header(self) -> Header:
        with self.changes_path.open("rb") as file:
            for text in file:
                if text.startswith(b"{"):
                    FORMAT.check(_read_version(text), self.path)
                    with suppress(ValueError, msgspec.MsgspecError):  # it is torn
                        return msgspec.convert(json.loads(text), Header)
        return Header()

    def read_lines(self, start: int = 0) -> tuple[list[tuple[int, AnyLine]], int]:
        """Return the lines from a position on, each with its own, and the position of the next."""
        self.read_header()
        with self.changes_path.open("rb") as file:
            file.seek(start)
            data = file.read()
        lines: list[tuple[int, AnyLine]] = []
        position = start
        for text in data.split(b"\n"):
            with suppress(ValueError, msgspec.MsgspecError):  # it is torn, or the header
                line = msgspec.convert(json.loads(text), AnyLine)
                if isinstance(line, Moved):
                    lines = [(at, line.correct(earlier)) for at, earlier in lines]
                lines.append((position, line))
            position += len(text) + 1
        return lines, start + len(data)

    def read_history(self) -> History:
        deliveries: list[RecordedDelivery] = []
        owners: dict[int, dict[int, UndoStep]] = {}
        folders = []
        undoing = None
        header = self.read_header()
        for position, line in self.read_lines()[0]:
            match line:
                case DeliveryLine():
                    deliveries.append(RecordedDelivery(position, line))
                case UndoStep() if deliveries:
                    owners[position] = deliveries[-1].steps
                    owners[position][position] = line
                case Delivered() if deliveries:
                    deliveries[-1].is_complete = True
                case LastCopy(path) if deliveries:
                    deliveries[-1].last_copies[path] = line
                case Closed(at, mtime_ns) if at in owners:
                    owners[at][at] = close_step(owners[at][at], mtime_ns)
                case Reopened(at) if at in owners:
                    owners[at][at] = replace(owners[at][at], is_open=True)
                case Reversed(at) if at in owners:
                    del owners.pop(at)[at]
                case FolderLine():
                    folders.append(line)
                case Undoing():
                    undoing = line
                    for delivery in deliveries:
                        delivery.precedes_undo = True
                case Moved():
                    header = replace(header, checkpoint=line.rebase(header.checkpoint))
        return History(header, deliveries, folders, undoing)

    def list_annexes(self) -> list[Path]:
        """Return those that exist."""
        paths = {Path(line.path) for _, line in self.read_lines()[0] if isinstance(line, Annex)}
        return [path for path in paths if path.name == UNDO_PREFIX + self.job and path.is_dir()]

    def remove(self) -> None:
        with OpenRecord(self):
            for annex in self.list_annexes():
                shutil.rmtree(annex)
        with suppress(FileNotFoundError):  # another process is doing the same
            shutil.rmtree(self.path)


def _read_version(header: bytes) -> int:
    try:
        return int(json.loads(header)["format"])
    except ValueError, KeyError, TypeError:
        return 1


def close_step(step: UndoStep, mtime_ns: int) -> UndoStep:
    return replace(step, after=replace(step.after, mtime_ns=mtime_ns), is_open=False)


class OpenRecord:
    """A record that this thread has locked for writing. With a `header`, it is created if needed. Raises `OSError`."""

    def __init__(self, record: UndoRecord, header: Header | None = None) -> None:
        flags = os.O_WRONLY | os.O_APPEND | O_BINARY
        try:
            self._descriptor = os.open(record.changes_path, flags)
        except FileNotFoundError:
            if header is None:
                raise
            record.state_dir.mkdir(parents=True, exist_ok=True)
            record.path.parent.mkdir(0o700, exist_ok=True)
            record.path.mkdir(0o700, exist_ok=True)
            self._descriptor = os.open(record.changes_path, flags | os.O_CREAT, 0o600)
        try:
            lock_descriptor(self._descriptor, wait=True)
            self._size = os.fstat(self._descriptor).st_size
            self.is_new = not self._size
            if header and self.is_new:
                self.write(header)
        except BaseException:
            os.close(self._descriptor)
            raise

    def __enter__(self) -> OpenRecord:
        return self

    def __exit__(self, *error: object) -> None:
        self.close()

    def close(self) -> None:
        unlock_descriptor(self._descriptor)  # or a process that was forked meanwhile would keep the lock
        os.close(self._descriptor)

    def write(self, line: AnyLine | Header) -> int:
        """Return its position."""
        # Only `json` writes the escapes that stand for bytes of a name which are not UTF-8.
        data = f"\n{json.dumps(msgspec.to_builtins(line))}".encode()
        start = self._size
        try:
            while data:
                written = os.write(self._descriptor, data)
                self._size += written
                data = data[written:]
        except OSError:
            os.ftruncate(self._descriptor, start)
            self._size = start
            raise
        return start + 1


def list_records(state_dir: Path) -> Iterator[tuple[float, UndoRecord]]:
    """Yield each record with the time of its latest line, the oldest first."""
    found = []
    with suppress(FileNotFoundError, NotADirectoryError):
        for job in os.listdir(state_dir / UNDO_FOLDER):
            record = UndoRecord(state_dir, job)
            with suppress(FileNotFoundError, NotADirectoryError):
                found.append((fresh_stat(record.changes_path, is_listed=True).st_mtime, job))
    for written_s, job in sorted(found):
        yield written_s, UndoRecord(state_dir, job)


def read_jobs(state_dir: Path) -> Iterator[tuple[str, History]]:
    """Yield the records that `zlb undo` may choose, the oldest first."""
    for _, record in list_records(state_dir):
        with suppress(OSError, ZlbError):  # it is being removed, or is a newer release's
            header = record.read_header()
            if not (header.is_reversal or header.is_temporary):
                yield record.job, record.read_history()
