"""Adds the results of a stored map to a checkpoint, as if the map had run attached.

The program that knew the code and the arguments may be gone by then. So the submission has stored the version of the
code, and the key of each item. Other runs may have used the checkpoint meanwhile: a result that one of them has stored
for the same item is replaced, so that each item is there once.
"""

import os
from collections.abc import Iterable, Sequence

from zlb.calls.packing import script_classes
from zlb.core.job_summary import JobSummary
from zlb.jobs.stored.formats import DeliveredFiles, KeptResults, SubmittedItem
from zlb.jobs.stored.result_reader import KeptResultReader
from zlb.maps.checkpoint.code_versions import BASELINE, RESTART, CodeVersion
from zlb.maps.checkpoint.journal_tables import JournalWriter, NewAttempt
from zlb.maps.checkpoint.read_files import ReadFiles
from zlb.maps.checkpoint.result_keys import make_rows
from zlb.maps.checkpoint.saved_deliveries import add_delivery
from zlb.maps.checkpoint.store import CheckpointDatabase, NewRow
from zlb.maps.checkpoint.stored_outputs import StoredOutput
from zlb.maps.checkpoint.watched_inputs import (
    DIFFERED,
    ENVIRONMENT,
    VARIABLE,
    describe_warning,
    exempt_outputs,
    select_inputs,
)
from zlb.maps.checkpoint.watched_sources import describe_reported
from zlb.workspace.outputs.written_files import Written
from zlb.workspace.warned import warn_once


class CheckpointFeed:
    """An open checkpoint that takes deliveries. Nothing is stored before `commit`. Methods raise `ZlbError`.

    `stored_keys` are those of the rows that already belong to items of this map.
    """

    def __init__(
        self, path: str | os.PathLike[str], job: str, reader: KeptResultReader, stored_keys: Iterable[bytes]
    ) -> None:
        self._path = path
        self._job = job
        self._reader = reader
        self._journal = JournalWriter(job)
        self._written: set[str] = set()
        """The names of the outputs since the last commit."""
        destination = reader.destination
        self._store = CheckpointDatabase(path)
        try:
            submitted = CodeVersion.decode(0, destination.version)
            self._version = self._find_version(submitted)
            self._store.use_version(self._version.number, submitted.forms[-1])
            place = destination.directory, destination.project_root
            self._reads = ReadFiles(self._store, self._version, *place, destination.began_wall_ns)
            for key in stored_keys:
                self._store.claim(key)
        except BaseException:
            self._store.close()
            raise

    def close(self) -> None:
        self._store.close()

    def _find_version(self, ours: CodeVersion) -> CodeVersion:
        store = self._store
        for version in store.versions:
            is_same = all(version.parts.get(name, digest) == digest for name, digest in ours.parts.items())
            is_same &= all(version.inputs.get(name) == ours.inputs.get(name) for name in (BASELINE, RESTART))
            if is_same and ours.forms[-1][:3] in (form[:3] for form in version.forms):
                return version
        ours.number = max(store.counts, default=0) + 1
        ours.last_run = max((version.last_run for version in store.versions), default=0) + 1
        return ours

    def add(
        self, kept: KeptResults, delivered: DeliveredFiles, items: Sequence[SubmittedItem | None]
    ) -> list[NewRow] | None:
        """Return the rows of the items that have succeeded; None if this process cannot load their results.

        An item is None if another delivery counts for it.
        """
        unpacked = self._reader.load(kept)
        if len(unpacked.errors) > len(kept.failed):
            remedy = f"zlb.Grid().job({self._job!r}).result() adds them, and so does its next run"
            warn_once(
                f"export {self._path}",
                f"{self._path} lacks results that need your program's modules: {remedy}",
            )
            return None
        classes = script_classes.list_loaded(self._reader.destination.classes)
        names = [output.name for output in delivered.outputs]
        keys = {number: item.key if item else None for number, item in zip(kept.numbers, items, strict=True)}
        self._reads.note(unpacked, keys.values())
        by_number = make_rows(keys, unpacked, classes, names)
        rows = list(by_number.values())
        attempts = []
        for index, item in enumerate(items):
            if item is None:
                continue
            row = by_number.get(kept.numbers[index])
            key = row.key if row else b""
            identity = item.key.values if item.key else b""
            attempts.append(NewAttempt(kept.attempts[index], key, item.arguments, identity))
        for row in rows:
            if twin := self._store.claim(row.key):
                self._store.remove(twin)
        self._written.update(names)
        self._note_project(
            Written(names, deleted=delivered.deleted, others=delivered.others), delivered.outputs
        )
        self._version.note_shared(delivered.shared)
        self._store.add(rows, delivered.outputs)
        if rows and delivered != DeliveredFiles():
            add_delivery(self._store, self._job, 0, kept.numbers[0], self._version.number, rows)
        with self._store.writing() as db:
            self._journal.add(db, attempts)
        return rows

    def _note_project(self, written: Written, outputs: Sequence[StoredOutput]) -> None:
        destination = self._reader.destination
        if destination.project_root:
            from zlb.maps.checkpoint.baseline_format import BaselineTable
            from zlb.maps.checkpoint.project_baseline import note_own_changes

            table = BaselineTable(self._store, self._version)
            note_own_changes(table, destination.project_root, destination.directory, written, outputs)

    def commit(self, summary: JobSummary) -> None:
        version = self._version
        reports = self._reader.reports
        with self._store.writing() as db:
            self._journal.add(db, ())
            self._journal.save_summary(db, summary)
        if reports:
            version.inputs |= {
                ENVIRONMENT + name: [reports.find_submitted(name)]
                for name in select_inputs(reports.environment)
            }
            version.inputs |= {VARIABLE + name: [DIFFERED] for name in reports.differing}
            version.inputs |= describe_warning(reports)
            version.inputs |= describe_reported(reports.sources, version.inputs)
        self._reads.update_version()
        exempt_outputs(version.inputs, self._reader.destination.directory, self._written)
        self._written.clear()
        self._store.write_version(version)
        self._store.commit()
