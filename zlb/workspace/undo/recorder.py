"""One process's hold on the record of one job. Nothing is created before the first change."""

import os
import threading
import time
from collections.abc import Iterable
from contextlib import suppress
from functools import cached_property
from pathlib import Path
from typing import NamedTuple

from zlb.core import limits
from zlb.drivers.random_names import RUN_PREFIX, draw_job_id
from zlb.drivers.system.batched_flushes import sync_outputs
from zlb.drivers.system.durable_files import sync_folder
from zlb.drivers.system.this_process import name_script
from zlb.protocols.undo.retention import DAY_S
from zlb.store.place import find_existing, find_store
from zlb.workspace import is_undo_wanted
from zlb.workspace.undo.arrivals import fits_beside_reserve
from zlb.workspace.undo.record import Header, OpenRecord, UndoRecord
from zlb.workspace.undo.upkeep import Evictor, remove_expired


class Recorder:
    """The state that the deliveries of a job share. Each holds `lock`. Without a `header`, nothing is recorded.

    While the file `marker` exists, the job's checkpoint may lack deliveries that the record has.
    """

    def __init__(self, record: UndoRecord, header: Header | None, marker: Path | None = None) -> None:
        self.record = record
        self.header = header
        self.lock = threading.Lock()
        self.is_undoing = header is not None and header.is_reversal
        """Whether the changes take others back."""
        self.is_summarized = False
        """Whether a command tells the user at its end what has changed. Whoever opens the recorder sets it."""
        self.hashed_bytes_max: float = limits.UNDO_HASHED_BYTES_MAX
        self.folders: set[str] = set()
        """The directories that the record has a time for."""
        self.annexes: dict[int, Path] = {}
        """By device: the hidden directory for former versions on another disk. `FileChanges` fills this and
        `folders`."""
        self._marker = marker
        self._has_begun = False
        self._unsaved: dict[int, list[str]] = {}
        """With a marker: the versions of each delivery that the checkpoint lacks, by its position."""
        self._unflushed: list[str] = []
        self._flushing = threading.RLock()

    @property
    def keeps_versions(self) -> bool:
        """Whether they stay for the user."""
        return self.header is not None and not self.header.is_temporary

    @cached_property
    def evictor(self) -> Evictor:
        return Evictor(self.record.state_dir)

    def open(self) -> OpenRecord:
        """Raise `OSError`, and `ZlbError` if a newer release has begun the record."""
        if not self._has_begun:
            remove_expired(self.record.state_dir, spared=self.record.job)
            if self.record.exists():
                self.record.read_header()
            if self._marker:
                self.record.state_dir.mkdir(parents=True, exist_ok=True)
                self.record.path.parent.mkdir(0o700, exist_ok=True)
                write_marker(self._marker)
            self._has_begun = True
        opened = OpenRecord(self.record, self.header)
        if opened.is_new:  # also if the user has cleared it meanwhile
            self.folders.clear()
            self.annexes.clear()
        return opened

    def make_room(self, folder: Path, size: int) -> None:
        """Drop versions if a write that cannot be repeated lacks room, and then has it."""
        with suppress(OSError):  # the write reports that
            if fits_beside_reserve(folder, size):
                return
            with self.lock:
                self.evictor.make_room(folder, size)

    def make_room_for_retry(self) -> None:
        """An item on this machine has found the store's disk full."""
        with self.lock, suppress(OSError):  # the item then fails again, and says why
            self.evictor.free_for_retry(find_existing(find_store()))

    def note_delivery(self, position: int, versions: list[str]) -> None:
        """`versions` is filled while the delivery goes on."""
        if self._marker:
            self._unsaved[position] = versions

    def note_unflushed(self, path: str) -> None:
        self._unflushed.append(path)

    def flush(self) -> None:
        """Make the record and its new versions durable. Any thread may call this. Raise `OSError`."""
        folder = os.fspath(self.record.path.parent)
        with self._flushing:
            count = len(self._unflushed)  # another thread may be adding to them
            paths = [os.fspath(self.record.changes_path), *self._unflushed[:count]]
            del self._unflushed[:count]
            if self._has_begun:
                sync_outputs(folder, [path.removeprefix(folder + os.sep) for path in paths])

    def note_saved(self, positions: Iterable[int]) -> None:
        """These deliveries are in the checkpoint, or were taken back."""
        for position in positions:
            versions = self._unsaved.pop(position, ())
            for version in () if self.keeps_versions else versions:
                Path(version).unlink(missing_ok=True)

    def finish(self) -> None:
        """The checkpoint has had its last commit."""
        with self.lock, suppress(OSError):  # the next run then finds nothing to undo, and does the same
            if self._marker and not self._unsaved:
                if not self.keeps_versions:
                    self.record.remove()
                remove_marker(self._marker)
                self._has_begun = False


class Receipt(NamedTuple):
    """Names a recorded delivery."""

    recorder: Recorder
    position: int
    item: int


def write_marker(marker: Path) -> None:
    marker.parent.mkdir(0o700, exist_ok=True)
    marker.touch()
    sync_folder(marker.parent)


def remove_marker(marker: Path) -> None:
    marker.unlink(missing_ok=True)
    with suppress(OSError):  # it has others
        marker.parent.rmdir()


def record_job(state_dir: Path, job: str, header: Header, marker: Path | None = None) -> Recorder:
    """A temporary record is of use only to a run that resumes by the `marker`."""
    is_needed = marker is not None or not header.is_temporary
    return Recorder(UndoRecord(state_dir, job), header if is_needed else None, marker)


def record_reversal(state_dir: Path, job: str, keeps_versions: bool) -> Recorder:
    """Return a recorder for the changes that undo those of `job`."""
    header = Header(
        title=f"zlb undo {job}", is_reversal=True, is_temporary=not keeps_versions, undone_job=job
    )
    return record_job(state_dir, draw_job_id(RUN_PREFIX), header)


def record_undoing(record: UndoRecord, keeps_versions: bool) -> Recorder:
    """Return a recorder for `zlb undo`. Changes that take back an undo are their job's own again."""
    origin = find_origin(record)
    if origin is record or not keeps_versions:
        return record_reversal(record.state_dir, record.job, keeps_versions)
    recorder = Recorder(origin, origin.read_header())
    recorder.is_undoing = True
    return recorder


def find_origin(record: UndoRecord) -> UndoRecord:
    """Return the record that a reversal has undone, if it is still there; otherwise `record` itself."""
    job = record.read_header().undone_job
    origin = UndoRecord(record.state_dir, job)
    return origin if job and origin.exists() else record


_programs: dict[tuple[Path, int, bool], tuple[float, Recorder]] = {}
"""By the state directory, the process, and whether versions are wanted: when the record began, and its recorder."""


def record_program(state_dir: Path) -> Recorder:
    """Return the recorder of all calls of this program that belong to no job.

    A program that runs for days begins a new record each day, or its versions would never expire.
    """
    key = state_dir, os.getpid(), is_undo_wanted()
    now_s = time.time()
    if key in _programs and now_s - _programs[key][0] > DAY_S:
        _programs.pop(key, None)
    if key not in _programs:
        header = Header(title=name_script(), is_temporary=not is_undo_wanted())
        _programs.setdefault(key, (now_s, record_job(state_dir, draw_job_id(RUN_PREFIX), header)))
    return _programs[key][1]
