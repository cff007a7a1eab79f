"""Keeps a job's folder up to date while its map runs, and passes on what the commands want of it."""

import logging
import os
import sqlite3
import threading
import time
from collections.abc import Callable
from pathlib import Path
from typing import IO, TYPE_CHECKING

from msgspec.structs import replace

from zlb.core.call_progress import CallProgress, JobKind
from zlb.core.errors import ZlbError
from zlb.core.grid_errors import JobFailed
from zlb.core.humanize import clip
from zlb.core.job_phase import Paused, Running, Waiting
from zlb.core.job_summary import JobSummary
from zlb.core.limits import JOB_RECORDS_BYTES_MAX, JOB_RECORDS_MAX, JOURNAL_BYTES_MAX
from zlb.core.timers import Backoff
from zlb.drivers.random_names import RUN_PREFIX, draw_job_id
from zlb.drivers.system.host_name import read_host_name
from zlb.drivers.system.this_process import name_script
from zlb.jobs.folder import JobFolder, JobRecord, encode_path, prune_records
from zlb.jobs.stored.file_names import JOURNAL
from zlb.maps.checkpoint.journal_tables import FAILED, open_journal_file
from zlb.maps.journal import Journal
from zlb.protocols.jobs.life import JobControl, find_ending
from zlb.workspace.undo import JobDirectories

if TYPE_CHECKING:
    from zlb.maps.map_calls import MapCalls

FIRST_TICK_S = 0.03
TICK_S = 0.5
PRUNE_EVERY = 16

log = logging.getLogger("zlb")


def describe_new_job(
    kind: JobKind, name: str, keeper: str = "", given_name: str = "", job: str = ""
) -> JobSummary:
    job = job or draw_job_id(RUN_PREFIX)
    progress = CallProgress(
        clip(name), "running", None, 0, 0, 0, 0.0, 0, 0, began_wall_ns=time.time_ns(), job=job
    )
    progress = replace(progress, is_detached=bool(keeper), kind=kind)
    return JobSummary(
        job,
        kind,
        progress,
        script=clip(name_script()),
        submitter=read_host_name(),
        keeper=keeper,
        name=clip(given_name),
    )


class JobRecorder:
    """A thread beside the map `calls`, from `start` until the map has ended.

    It writes the journal itself if no checkpoint does. A folder that cannot be written causes one warning: the run
    is worth more than its record. The journal then ends, but status and control return once there is room.
    """

    def __init__(
        self,
        folder: JobFolder,
        journal: Journal,
        calls: MapCalls,
        writes_journal: bool,
        has_room: Callable[[], bool] | None = None,
    ) -> None:
        self._has_room = has_room
        """For a keeper. While there is no room for results, no call starts."""
        self._folder = folder
        self._journal = journal
        self._calls = calls
        self._writes_journal = writes_journal
        self._db: sqlite3.Connection | None = None
        self._claimed: IO[str] | None = None
        self._control = JobControl()
        self._is_yielding = False
        self._has_warned = False
        self._has_lost_journal = False
        self._record: JobRecord | None = None

    def start(self, record: JobRecord | None) -> None:
        """With a `record`, the folder is new and this process claims it."""
        self._record = record
        if record is None:
            self._follow_control()  # no call of a paused job may start
        self._calls.start_observer(self._run)

    def _run(self, has_ended: threading.Event) -> None:
        try:
            if self._record:
                self._has_lost_journal = not self._attempt(self._create)
            # The submitter of a detached job is waiting to see it start.
            ticks = Backoff(TICK_S if self._record else FIRST_TICK_S, TICK_S)
            while not has_ended.wait(ticks.take()):
                self._save(is_stored=False)
                self._attempt(self._follow_control)
            self._save(is_stored=True)
            if self._record:
                self._attempt(self._prune)
        finally:
            if self._db:
                self._db.close()
            if self._claimed:
                self._claimed.close()

    def _attempt(self, step: Callable[[], None]) -> bool:
        """Return whether it has succeeded."""
        try:
            step()
        except (OSError, sqlite3.Error, ZlbError) as error:
            if not self._has_warned:
                self._has_warned = True
                text = "zlb status may not know this run, because %s cannot be written: %s"
                log.warning(text, self._folder.path, getattr(error, "strerror", None) or error)
            return False
        return True

    def _create(self) -> None:
        assert self._record is not None
        self._folder.make()
        self._claimed = self._folder.claim()
        self._folder.write_record(self._record)

    def _prune(self) -> None:
        """Looking at all records takes longer than a short run, which adds little. So most of those skip it."""
        is_large = self._folder.measure() > JOB_RECORDS_BYTES_MAX // JOB_RECORDS_MAX
        if is_large or len(os.listdir(self._folder.path.parent)) % PRUNE_EVERY == 0:
            prune_records(self._folder.state_dir)

    def _save(self, is_stored: bool) -> None:
        if self._writes_journal and self._has_lost_journal:
            self._journal.drop_pending()
        elif self._writes_journal and self._journal.has_news:
            self._has_lost_journal = not self._attempt(self._write_journal)
        summary = self._journal.summarize()
        if isinstance(summary.phase, Running) and self._is_yielding:
            summary = summary.in_phase(Running("its started items end before its two copies merge"))
        elif isinstance(summary.phase, Running) and self._calls.is_paused:
            summary = summary.in_phase(Waiting("room"))
        elif isinstance(summary.phase, Running) and (reason := self._calls.queue.explain_wait()):
            summary = summary.in_phase(Waiting("machine", clip(f"calls are waiting for {reason}")))
        if summary.is_open or is_stored:  # whoever sees the end expects all results to be committed
            self._attempt(lambda: self._folder.write_summary(summary))

    def _write_journal(self) -> None:
        self._db = self._db or open_journal_file(self._folder.path / JOURNAL)
        self._journal.write(self._db)
        _drop_oldest(self._db)
        self._db.commit()

    def _follow_control(self) -> None:
        control = self._folder.read_control()
        earlier = self._control
        self._control = control
        if control.wanted != earlier.wanted:
            apply_wish(self._calls, self._journal, control)
        self._is_yielding = control.pair is not None and self._folder.must_yield()
        must_pause = control.wanted == "paused" or self._is_yielding or self._lacks_room()
        if must_pause != self._calls.is_paused and not self._journal.has_ended:
            self._calls.set_paused(must_pause)

    def _lacks_room(self) -> bool:
        """`has_room` counts what jobs store. It is slow to notice that something else has filled the disk."""
        if self._has_room is None:
            return False
        return self._folder.is_disk_full() or not self._has_room()


def apply_wish(calls: MapCalls, journal: Journal, control: JobControl) -> None:
    """Cancel a map, or note that it is paused or resumed."""
    if journal.has_ended:
        return
    if control.wanted == "cancelled":
        journal.phase = find_ending(control)
        calls.abort(JobFailed(control.failure or f"{journal.job} was cancelled with zlb cancel"))
    elif control.wanted == "paused":
        if not journal.summarize().keeper:  # otherwise `zlb wait` says so while it lasts
            log.warning("%s is paused: zlb resume %s continues it", journal.job, journal.job)
        journal.phase = Paused()
    else:
        journal.phase = Running()


def _drop_oldest(db: sqlite3.Connection) -> None:
    """Keep one journal within its limit. Failures go last, because they are what people look for."""
    query = """SELECT (page_count - freelist_count) * page_size
        FROM pragma_page_count, pragma_freelist_count, pragma_page_size"""
    for condition in (f"NOT ({FAILED})", "1"):
        if db.execute(query).fetchone()[0] > JOURNAL_BYTES_MAX:
            (count,) = db.execute(f"SELECT count(*) FROM attempts WHERE {condition}").fetchone()
            oldest = f"SELECT position FROM attempts WHERE {condition} ORDER BY position LIMIT ?"
            db.execute(f"DELETE FROM attempts WHERE position IN ({oldest})", [count // 4 + 1])


def record_detached(
    folder: JobFolder, journal: Journal, calls: MapCalls, has_room: Callable[[], bool]
) -> None:
    """Follow the map of a keeper's runner, which has claimed the folder and writes the journal."""
    JobRecorder(folder, journal, calls, writes_journal=False, has_room=has_room).start(None)


def record_attached(
    state_dir: Path,
    journal: Journal,
    calls: MapCalls,
    checkpoint: Path | None,
    submitter: str,
    directories: JobDirectories,
) -> None:
    """Make a map of this process a job. `submitter` is empty unless it runs on this machine's grid."""
    summary = journal.summarize()
    record = JobRecord(
        summary,
        submitter,
        bool(submitter),
        encode_path(str(checkpoint or "")),
    ).with_directories(directories)
    folder = JobFolder.locate(state_dir, summary.job)
    JobRecorder(folder, journal, calls, writes_journal=checkpoint is None).start(record)
