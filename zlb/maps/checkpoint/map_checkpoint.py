"""Stores the results of a `map` as they arrive, and finds them again in a later run.

The thread that reads the input looks each row up. `result_writer.py` has the thread that stores results, and the
journal is committed with them.
"""

import logging
import os
import time
from collections.abc import Iterable, Mapping, Sequence
from functools import cached_property
from pathlib import Path
from typing import TYPE_CHECKING

from zlb.calls.program.submitter.digests import RowDigest
from zlb.core.errors import ExitCode, ZlbError
from zlb.core.humanize import escape_controls
from zlb.core.job_summary import JobSummary
from zlb.drivers.system.batched_flushes import sync_outputs
from zlb.maps.checkpoint.baseline_format import decode_item_files, encode_item_files
from zlb.maps.checkpoint.code_versions import CodeChanged, CurrentCode
from zlb.maps.checkpoint.foreign_results import ForeignResults
from zlb.maps.checkpoint.journal_tables import JournalWriter
from zlb.maps.checkpoint.map_keys import COMMON_FILES, MapCode, MapKeys, Row
from zlb.maps.checkpoint.own_outputs import omit_own_outputs, select_patterns
from zlb.maps.checkpoint.read_files import LINK, ReadFiles, list_changed_reads, read_table
from zlb.maps.checkpoint.result_keys import make_rows
from zlb.maps.checkpoint.saved_deliveries import add_delivery, add_job
from zlb.maps.checkpoint.store import CheckpointDatabase, StoredRow
from zlb.maps.checkpoint.stored_outputs import check_output, describe_output
from zlb.maps.checkpoint.stored_values import load_result
from zlb.maps.checkpoint.watched_inputs import FILE, describe_files, find_changed_file, is_written_by_calls
from zlb.maps.checkpoint.watched_sources import list_sources
from zlb.maps.input_reader import StoredResult
from zlb.maps.result_writer import FinishedCalls, ResultWriter
from zlb.workspace.file_patterns import matches
from zlb.workspace.inputs.checkpoint_files import note_closed, note_opened
from zlb.workspace.parts import show_name
from zlb.workspace.places import place_path

if TYPE_CHECKING:
    from zlb.maps.checkpoint.project_baseline import ProjectBaseline
    from zlb.workspace.undo.recorder import Recorder

SMALL_RESULT_BYTES = 64 << 10
"""Such results fit the reserve that former versions leave on a disk."""

log = logging.getLogger("zlb")


class MapCheckpoint(MapKeys, ResultWriter):
    """A checkpoint that one map has open. A read-only one serves only `find` and `discard`. Raise `ZlbError`."""

    def __init__(
        self, path: str | os.PathLike[str], if_changed: str, code: MapCode, is_read_only: bool = False
    ) -> None:
        self._is_set_up = False
        """Until then, another thread cannot take the file away."""
        note_opened(self, path, has_spool=code.hooks is not None)
        try:
            MapKeys.__init__(self, code, path)
            store = self._store = CheckpointDatabase(path, is_read_only, self._hand_over)
        except BaseException:
            note_closed(self)
            raise
        self._common_files = [file for file, _ in self._current.walk.files]
        self._output_patterns = code.hooks.output_patterns if code.hooks else ()
        self._if_changed = if_changed
        self._looked_up = self._matched = 0
        self._may_repeat = False
        """Whether an item runs that may have run before under another key."""
        self._is_handed_over = False
        self._warned: set[str] = set()
        began_wall_ns = time.time_ns()
        if code.program:
            code.observe_reads(code.program)
        self._recorder: Recorder | None = None
        self._uncommitted: list[int] = []
        """The positions in its record of the deliveries that the open transaction has."""
        ResultWriter.__init__(self, store.name)
        try:
            self._omit_own_outputs(code, path)
            self._choose_stored_version(if_changed)
            self._shared_outputs = set(self.version.shared_outputs)
            self._shared_names = set(map(place_path, self._shared_outputs))
            """The same, as calls name their inputs."""
            shared = {name for version in store.versions for name in version.shared_outputs}
            self._former_logs = {name for name in shared if Path(self._directory, name).exists()}
            self._expects_matches = self.version.number in store.counts and not self._current.has_other_files
            store.use_version(self.version.number, self._current.form)
            self._foreign = ForeignResults(store, self.version, code.key, if_changed)
            root = self._project.root if self._project else ""
            self._reads = ReadFiles(store, self.version, self._directory, root, began_wall_ns)
            if if_changed == "reuse":
                self._reads.store_records(self._list_changed_reads(), replaces=True)
            self._baseline = self._open_baseline()
            if not is_read_only:
                store.write_version(self.version)
                store.commit()
        except BaseException:
            self.discard()
            raise
        self._is_set_up = True

    def _omit_own_outputs(self, code: MapCode, path: str | os.PathLike[str]) -> None:
        """A run that began with these outputs in place, or has not listed them, has compared all entries."""
        if not (self._output_patterns and self._common_files):
            return
        continued = filter(self._current.continues, self._store.versions)
        if not any(map(self._current.has_files_of, continued)):
            inputs = omit_own_outputs(self._common_files, self._output_patterns, self._store)
            self._current = CurrentCode(code.parts | {COMMON_FILES: inputs}, code.version, path)

    def _choose_stored_version(self, if_changed: str) -> None:
        store = self._store
        versions = store.versions
        last_run = versions[0].last_run if versions else 0
        if self._project and if_changed == "restart":
            versions = self._project.select_unchanged(store)
        self.choose_version(versions, store.counts, if_changed, store.name)
        self.version.last_run = last_run + 1
        if (
            self._project
            and if_changed == "error"
            and (edited := self._project.list_edits(store, self.version))
        ):
            raise CodeChanged(store.name, [escape_controls(FILE + name) for name in edited])

    def _list_changed_reads(self) -> Mapping[str, str]:
        return list_changed_reads(self._store, self.version)

    def _list_opened(self) -> Iterable[str]:
        """Workers report the variables that the modules of a map read."""
        if self._project is None:
            return ()
        modules = self._project.list_names(list_sources(self.version.sources))
        names = read_table(self._store, self.version).keys() - modules
        return [os.path.join(self._project.root, name) for name in names]

    def _open_baseline(self) -> ProjectBaseline | None:
        if self._project is None:
            return None
        from zlb.maps.checkpoint.project_baseline import ProjectBaseline

        self._reads.store_records(dict.fromkeys(self._project.links, LINK))
        return ProjectBaseline(self._project, self._store, self.version, self._if_changed == "reuse")

    def hand_to_job(self, summary: JobSummary) -> None:
        """Record that a detached job computes the other results, and commit what the lookups have changed."""
        journal = JournalWriter(summary.job)
        with self._store.writing() as db:
            journal.add(db, ())
            journal.save_summary(db, summary)
        self._store.commit()

    def expect_deliveries(self, job: str) -> None:
        """Call this before an attached job can change the user's files."""
        add_job(self._store, job)
        self._store.commit()

    def _hand_over(self) -> None:
        if self._is_set_up:
            self._is_handed_over = True
            self.finish()

    def _check_outside_inputs(self, written: Sequence[str]) -> None:
        """Warn at once if this run changes its own common files, rather than after it has crashed."""
        for name in written:
            changed = [file for file in self._common_files if file.includes(name)]
            if not all(
                matches(place_path(name), select_patterns(file, self._output_patterns)) for file in changed
            ):
                self._warn(
                    "this run will not resume, because it writes among the files that all calls get", name
                )

    def discard(self) -> None:
        self._store.close()
        note_closed(self)

    # -- reading

    def find(self, first: int, rows: Sequence[Row]) -> list[StoredResult | None]:
        if not rows:
            self._report_lookups()
            self._check_unused_results()
            if self._baseline:
                self._baseline.end_lookups()
        choices = [self._list_choices(number, row) for number, row in enumerate(rows, first)]
        digests = [self._digest(number, choice[0]) for number, choice in enumerate(choices, first)]
        taken = self._store.take([digest.key if digest else None for digest in digests])
        has_other_keys = self.version.number in self._store.counts and (
            self._list_keys or self._keys.has_others
        )
        found: list[StoredResult | None] = []
        for index, digest in enumerate(digests):
            stored = taken[index]
            matched = digest
            if digest and not stored and has_other_keys:
                stored, matched = self._take_under_other_keys(choices[index])
            if digest and stored:
                self._foreign.note_found(stored, digest, matched is digest)
            elif digest:
                stored, matched = self._foreign.take(first + index, rows[index], digest), digest
            result = self._load(stored, digest) if stored and digest else None
            if self._baseline and digest and not result:
                self._baseline.note_repeated([*digest.texts, *(file.path for file, _ in digest.files)])
            found.append(result)
            self._matched += stored is not None
            if digest and not result:
                self._digests[first + index] = digest
                self._check_shared_inputs(digest)
                if self._inputs:
                    self._inputs.note_item(digest.texts)
                self._may_repeat |= self._may_have_had_other_key(digest)
            elif digest and matched and stored:
                self._check_match(first + index, stored, matched)
        self._looked_up += len(rows)
        return found

    def _take_under_other_keys(self, rows: Sequence[Row]) -> tuple[StoredRow | None, RowDigest | None]:
        for digest in self._keys.list_others(rows):
            if stored := self._store.take([digest.key])[0]:
                return stored, digest
        return None, None

    def _check_shared_inputs(self, digest: RowDigest) -> None:
        """A result is stored under the input as its call has left it, so only the last call to change it is found."""
        for file, _ in digest.files:
            if file.name in self._shared_names:
                if self._if_changed == "error" and file.name in self._left_by_calls:
                    raise CodeChanged(self._store.name, [f"{FILE}{file.path}, which several items change"])
                text = "calls may repeat their change to an input that several calls have changed"
                self._warn(text, file.path)

    @cached_property
    def _left_by_calls(self) -> set[str]:
        """The shared outputs that are still as stored calls have left them. The user may have reset any other."""
        outputs = (output for output in self._store.list_outputs() if output.name in self._shared_outputs)
        names = {(output.name, output.signature) for output in outputs}
        now = (describe_output(self._directory, name, is_shared=True) for name in self._shared_outputs)
        return {place_path(output.name) for output in now if (output.name, output.signature) in names}

    def _check_match(self, number: int, stored: StoredRow, matched: RowDigest) -> None:
        if stored.order != matched.order:
            self._warn(
                "reusing results although a dict among the arguments has another order", f"call {number}"
            )
        if matched.opaque:
            text = "reusing results from format 1, which could not record all of their arguments"
            self._warn(text, f"call {number} has a {matched.opaque[0]}")

    def _has_other_inputs(self, stored: StoredRow, texts: Sequence[str]) -> bool:
        """Return whether a call must run again because a file that it names has changed. Raise `CodeChanged`.

        That takes `restart`: the call may append to this file, or to others, and would do so twice.
        """
        if not stored.inputs:
            return False
        watched = self._project.hide_compared(stored, texts) if self._project else texts
        watched = ["" if is_written_by_calls(self.version.inputs, text) else text for text in watched]
        name = find_changed_file(self._directory, stored.inputs, watched)
        if name and self._if_changed == "error":
            raise CodeChanged(self._store.name, [escape_controls(FILE + name)])
        if name and self._if_changed == "reuse" and not self._store.is_read_only:
            records = describe_files(self._directory, texts)
            if self._project:
                files = decode_item_files(stored.inputs)  # which `is_outdated` has found unchanged
                records.append(
                    encode_item_files(files) if files else self._project.describe_item(texts, False)
                )
            self._store.replace_inputs(stored.row, records)
        return bool(name) and self._if_changed == "restart"

    def _report_lookups(self) -> None:
        if self._expects_matches and self._looked_up and not self._matched:
            count = self._store.counts[self.version.number]
            text = "no stored result matches the arguments of this map, so all calls run"
            self._warn(text, f"it has {count:,}{self._key_advice}")

    def _may_have_had_other_key(self, digest: RowDigest) -> bool:
        """A key changes with the code, with the contents of input files, and with the other members of a group."""
        is_grouped = self._hooks is not None and self._hooks.is_grouped
        return not self._expects_matches or bool(digest.files) or is_grouped

    def _check_unused_results(self) -> None:
        """Call this at the end of the input. An item whose key has changed leaves its former result unused."""
        counts = self._store.counts
        stored = counts.get(self.version.number, sum(counts.values()))
        if self._may_repeat and self._matched < stored:
            self._warn_of_former_lines(self._former_logs)

    def _warn_of_former_lines(self, logs: set[str]) -> None:
        if logs:
            name = min(logs)
            text = "if an item runs again, what it has appended before stays, so lines may appear twice"
            self._warn(text, show_name(name, Path(self._directory, name)))

    def _load(self, stored: StoredRow, digest: RowDigest) -> StoredResult | None:
        if self._baseline and self._baseline.is_outdated(stored, digest.texts):
            self._drop(stored)
            return None
        try:
            for output in stored.outputs:
                check_output(self._directory, output, output.name in self._shared_outputs)
            value = load_result(stored.data, self.local_classes)
        except Exception as error:  # noqa: BLE001 - a class was renamed, for example
            self._warn(
                "calls run again if their output files are missing or changed, or their results cannot be loaded",
                str(error),
            )
            self._drop(stored)
            return None
        if self._has_other_inputs(stored, digest.texts):
            self._drop(stored)
            return None
        return StoredResult(value, len(stored.data), digest.key)

    def _drop(self, stored: StoredRow) -> None:
        self._warn_of_former_lines(self._former_logs.intersection(output.name for output in stored.outputs))
        if not self._store.is_read_only:
            self._store.remove(stored.row)

    def _warn(self, text: str, example: str) -> None:
        if text not in self._warned:
            self._warned.add(text)
            log.warning("%s: %s (%s)", self._store.name, text, escape_controls(example))

    # -- writing

    def _commit(self, outputs: Sequence[str], has_results: bool, is_last: bool) -> None:
        if self._recorder and self._uncommitted:
            self._recorder.flush()
        sync_outputs(self._directory, outputs)
        if has_results or is_last:
            has_changed = self._inputs is not None and self._inputs.update(self.version.inputs, has_results)
            has_changed |= self._reads.update_version()
            has_changed |= is_last and self._reads.exempt_written()
            if has_changed:
                self._store.write_version(self.version)
        has_news = self.journal is not None and self.journal.has_news
        if self.journal and has_news:
            with self._store.writing() as db:
                self.journal.write(db)
        is_due = has_results or has_news or is_last or self._store.has_changes
        if is_due and self._store.commit(is_last) and self._recorder:
            self._recorder.note_saved(self._uncommitted)
            self._uncommitted.clear()
            if is_last:
                self._recorder.finish()
        if is_last:
            self._report_lookups()
        if is_last and self._is_handed_over:
            raise ZlbError(f"a newer map of this program has taken over {self.name}", ExitCode.USAGE)

    def _store_arrival(self, arrival: FinishedCalls) -> None:
        first, delivery, outputs, shared, written = arrival
        unpacked = delivery.unpack()
        try:
            self._check_outside_inputs(outputs)
            described = [describe_output(self._directory, name, name in shared) for name in outputs]
            if self._baseline:
                self._baseline.note_delivery(written, described)
            keys = {number: self.take_key(number) for number in range(first, first + delivery.calls)}
            self._reads.note(unpacked, keys.values())
            results = list(make_rows(keys, unpacked, self.local_classes, outputs).values())
            size = sum(len(row.data) for row in results)
            if written.receipt and size > SMALL_RESULT_BYTES:
                written.receipt.recorder.make_room(self._store.path.parent, size)
            self._store.add(results, described)
            if written.receipt:
                self._recorder, position, item = written.receipt
                add_delivery(
                    self._store, self._recorder.record.job, position, item, self.version.number, results
                )
                self._uncommitted.append(position)
            if self.journal:
                stored = {row.number: row.key for row in results}
                identities = {number: key.values for number, key in keys.items() if key}
                self.journal.add_delivery(first, delivery, unpacked, stored, identities)
            if self.version.note_shared(shared):
                self._store.write_version(self.version)
        finally:
            self._deliver(first, delivery._replace(results=unpacked))
