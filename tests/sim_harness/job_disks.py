"""The disks of a simulated job, which the real `PageWriter` and `Collection` write.

They are directories. Within `run_process`, each flush, rename, deletion and commit is a point at which the process may
die. Nothing is really flushed: `fail_power` takes back what a file has gained since its last flush.
"""

import json
import os
import shutil
import sqlite3
import threading
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager
from functools import partial
from pathlib import Path
from unittest import mock

from msgspec.structs import replace

from zlb.calls.client.map_delivery import MapDelivery, Unpacked
from zlb.core.job_summary import JobSummary
from zlb.drivers.system import batched_flushes
from zlb.jobs.folder import JobFolder, JobRecord
from zlb.jobs.stored.formats import Destination, KeptResults, SubmissionNote, SubmittedItem
from zlb.jobs.stored.result_store import PageWriter
from zlb.jobs.submitter.collected import Collected
from zlb.maps.result_writer import FinishedCalls
from zlb.protocols.jobs.moving import restart_summary
from zlb.store.blobs import Blob
from zlb.store.buffers import OUTPUTS_MARK, join_parts
from zlb.workspace.directory.call_files import Writing

LOG = "log"
"""Each attempt appends its name to this file."""


class Died(BaseException):
    """The end of a simulated process. Its `finally` blocks get no further than their first write."""


class JobDisks:
    """The keeper's folder of a job, the submitter's folder, and the directory that gets its files."""

    def __init__(self, root: Path, first: JobSummary) -> None:
        self.kept = JobFolder.locate(root / "keeper", first.job)
        self.own = JobFolder.locate(root / "submitter", first.job)
        self.work = root / "work"
        self._first = first
        self._flushed: dict[Path, bytes] = {}
        self._backup: dict[Path, bytes] = {}
        self._draw_death: Callable[[], bool] = bool
        self._is_dead = False
        self._thread = threading.current_thread()

    def submit(self) -> None:
        self.kept.make()
        self.own.make()
        self.work.mkdir()
        self.own.write_record(JobRecord(self._first, keeper="lab", store_format=2))
        with closing(Collected(self.own, is_new=True)) as collected:
            for number in range(self._first.progress.total or 0):
                collected.add_item(number, SubmittedItem(outputs=(LOG,)))
            destination = Destination(str(self.work), 1, keeps_failed_outputs=True)
            collected.write_note(SubmissionNote(destination, str(self.kept.state_dir)))
            collected.commit()

    @contextmanager
    def intercept_writes(self) -> Iterator[None]:
        guard = self._guard

        class Connection(sqlite3.Connection):
            commit = guard(sqlite3.Connection.commit)

            def execute(self, statement, *values):
                return super().execute(statement.replace("synchronous = EXTRA", "synchronous = OFF"), *values)

        replacements = [
            (sqlite3, "connect", partial(sqlite3.connect, factory=Connection)),
            (os, "replace", guard(os.replace)),
            (os, "unlink", guard(os.unlink)),
            (os, "fsync", guard(lambda _: None)),
            (batched_flushes, "sync_file", guard(self._note_flush)),
            (batched_flushes, "CAN_SYNC_FILE_SYSTEM", False),
        ]
        with ExitStack() as patches:
            for replacement in replacements:
                patches.enter_context(mock.patch.object(*replacement))
            patches.enter_context(mock.patch("zlb.jobs.submitter.user_files.COMMIT_S", float("inf")))
            yield

    def _guard(self, write):
        def write_unless_dead(*arguments, **options):
            if threading.current_thread() is self._thread and (self._is_dead or self._draw_death()):
                self._is_dead = True
                raise Died
            return write(*arguments, **options)

        return write_unless_dead

    @contextmanager
    def run_process(self, draw_death: Callable[[], bool]) -> Iterator[None]:
        self._draw_death = draw_death
        try:
            yield
        finally:
            self._draw_death = bool
            self._is_dead = False

    def _note_flush(self, descriptor: int) -> None:
        for path in (*self.kept.path.iterdir(), *self.work.iterdir()):
            if os.path.samestat(path.stat(), os.fstat(descriptor)):
                self._flushed[path] = path.read_bytes()

    def fail_power(self, directory: Path) -> None:
        for path in directory.iterdir():
            if path in self._flushed:
                path.write_bytes(self._flushed[path])
            elif ".db" not in path.name:  # SQLite flushes by itself
                path.unlink()

    def back_up_keeper(self) -> None:
        self._backup = {path: path.read_bytes() for path in self.kept.path.iterdir()}

    def restore_keeper(self) -> None:
        shutil.rmtree(self.kept.path)
        self.kept.make()
        for path, content in self._backup.items():
            path.write_bytes(content)

    def move(self) -> tuple[JobSummary, set[int]] | None:
        """Lose the keeper's disk, and change the submitter's as `JobMove` does.

        Return the new keeper's first summary and the items that it does not get; None if the job was collected.
        """
        record = self.own.read_record()
        with closing(Collected(self.own)) as collected:
            if collected.read_note().is_complete:
                return None
            succeeded = collected.list_succeeded()
            first = restart_summary(record.first_summary, self.own.read_summary(), "lab", len(succeeded))
            collected.change_keeper(str(self.kept.state_dir), first.retries)
            collected.commit()
        self.own.write_summary(first)
        self.own.write_record(replace(record, first_summary=first))
        self._backup = {}
        self.restore_keeper()
        return first, succeeded

    def list_collected(self) -> list[KeptResults]:
        with closing(Collected(self.own)) as collected:
            arrivals = range(1, collected.find_last_arrival() + 1)
            return [collected.find_delivery(arrival).kept for arrival in arrivals]


def store_attempt(store: PageWriter, number: int, name: str, outcome: str) -> str:
    """Do what the runner's threads do with an attempt that has "succeeded", "failed" or is "retried".

    Return the name under which the keeper holds its files.
    """
    manifest = json.dumps([(LOG, 0o644, 1, Writing.APPENDED)])
    container = b"".join(join_parts([b"", f"{name}\n".encode(), manifest.encode()], OUTPUTS_MARK))
    _, held = store.hold_files(Blob(container), has_failed=outcome != "succeeded")
    values = [] if outcome == "retried" else [name]
    errors: dict[int, BaseException] = {0: ValueError(name)} if outcome == "failed" else {}
    store.journal.note_row(number, ())
    delivery = MapDelivery(len(values), Unpacked(values, errors))
    store._deliver = lambda *_: None
    store._store_arrival(FinishedCalls(number, delivery, held.spooled, (), held))
    return held.spooled[0]
