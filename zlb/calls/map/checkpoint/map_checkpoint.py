"""Stores the results of a `map` as they arrive, and finds them again in a later run.

The thread that reads the input looks each row up. `result_writer.py` has the thread that stores results, and the
journal is committed with them.
"""

from __future__ import annotations

import io
import logging
import os
import pickle
from collections.abc import Callable, Sequence
from typing import NamedTuple

from zlb.calls.client.call_queue import Options
from zlb.calls.input_files import File
from zlb.calls.map.checkpoint.code_versions import CodeChanged, CurrentCode, RowKeys
from zlb.calls.map.checkpoint.item_keys import KEY, ItemKeys
from zlb.calls.map.checkpoint.store import NewRow, ResultStore, StoredRow
from zlb.calls.map.checkpoint.stored_outputs import check_output, describe_output
from zlb.calls.map.checkpoint.watched_inputs import WatchedInputs, describe_files, find_changed_file
from zlb.calls.map.input_reader import StoredResult
from zlb.calls.map.result_writer import FinishedCalls, ResultWriter
from zlb.calls.packing.output_files import sync_outputs
from zlb.calls.program.digests import FUNCTION, RowDigest
from zlb.calls.program.program_tracker import ProgramTracker
from zlb.calls.worker.numeric_settings import affects_results, capture_settings
from zlb.calls.worker.pickling import dump_by_name, load_value_pickler
from zlb.core.errors import ExitCode, ZlbError
from zlb.core.humanize import escape_controls
from zlb.drivers.system.this_process import DirectoryReader

__all__ = ["CodeChanged", "CommandHooks", "MapCheckpoint", "list_code"]

Row = Sequence[object]

log = logging.getLogger("zlb")


class CommandHooks(NamedTuple):
    """What `zlb run` knows about its calls."""

    list_keys: Callable[[int, Row], Sequence[Row]]
    """Given a call's number and arguments, returns the rows to look for. A new result is stored under the first."""
    list_own_inputs: Callable[[int], Sequence[str]]
    """Given a call's number, returns the paths that it may read. A change to such a file causes a warning."""
    common_inputs: Sequence[str]
    """Those that all calls may read."""


def list_code(function: object, options: Options, program: ProgramTracker) -> dict[str, object]:
    """Return all that decides a result besides the arguments, by a name for messages."""
    settings = capture_settings()
    return {
        FUNCTION: function,
        "the initializer": program.initializer,
        "the list of files": program.files.files if program.files else [],
        "env": program.env.read(),
        "the outputs": set(options.outputs),
        "the numeric settings": pickle.loads(settings) if affects_results(settings) else {},
    }


class MapCheckpoint(ResultWriter):
    """`code` is from `list_code`. Raise `ZlbError`.

    With `program`, changes to its libraries, files and environment cause warnings. A read-only checkpoint serves only
    `find` and `discard`.
    """

    is_quiet = False
    """Whether it only makes keys, so that its warnings would not concern the user."""

    def __init__(
        self,
        path: str | os.PathLike[str],
        if_changed: str,
        code: dict[str, object],
        hooks: CommandHooks | None = None,
        is_read_only: bool = False,
        version: str | None = None,
        program: ProgramTracker | None = None,
        key: Callable[..., object] | None = None,
    ) -> None:
        self._list_keys = hooks.list_keys if hooks else None
        if key is not None:
            self._list_keys = ItemKeys(key).list_keys
            code = code | {KEY: key}
        self._key_advice = "" if self._list_keys else "; pass key= to say what identifies an item"
        self._directory = DirectoryReader().read()
        current = CurrentCode(code, version, path)
        walk = current.walk
        self._classes = {name: kind for name, kind in walk.classes.items() if kind and "<locals>" in name}
        self._common_files = [file for file, _ in walk.files]
        self._hooks, self._accepts_changes = hooks, if_changed == "reuse"
        self._digests: dict[int, RowDigest] = {}
        """Of the calls that have to run, by their number."""
        self._looked_up = self._matched = 0
        self._is_handed_over = False
        self._warned: set[str] = set()
        self._inputs: WatchedInputs | None = None
        if program and version is None:
            self._inputs = WatchedInputs(walk, program.reports, path, program.setup.requirements)
        if hooks:
            walk.texts = dict.fromkeys(hooks.common_inputs)
            self._inputs = WatchedInputs(walk, None, path)
        store = self._store = ResultStore(path, is_read_only)
        super().__init__(store.name)
        try:
            self.version = current.choose_version(store.versions, store.counts, if_changed, store.name)
            self._keys = RowKeys(self.version, current)
            self._shared_outputs = set(self.version.shared_outputs)
            self._expects_matches = self.version.number in store.counts and not current.has_other_files
            store.use_version(self.version.number)
            if self._inputs:
                self._inputs.compare(self.version.inputs, self._accepts_changes, store.name)
            if not is_read_only:
                store.write_version(self.version)
                store.commit()
                self._check_outside_inputs([File(path).name])
        except BaseException:
            store.close()
            raise
        store.hand_over = self._hand_over

    def _hand_over(self) -> None:
        self._is_handed_over = True
        self.finish()

    def _check_outside_inputs(self, written: Sequence[str]) -> None:
        """Warn at once if this run changes its own common files, rather than after it has crashed."""
        for name in written:
            if any(file.includes(name) for file in self._common_files):
                self._warn(
                    "this run will not resume, because it writes among the files that all calls get", name
                )

    def discard(self) -> None:
        self._store.close()

    # -- reading

    def find(self, first: int, rows: Sequence[Row]) -> list[StoredResult | None]:
        """Return the stored result of each row, or None if the call has to run. No rows mean the end of the input."""
        if not rows:
            self._report_no_match()
        list_keys = self._list_keys
        choices = [list_keys(number, row) if list_keys else (row,) for number, row in enumerate(rows, first)]
        digests = [self._digest(number, choice[0]) for number, choice in enumerate(choices, first)]
        taken = self._store.take([digest.key if digest else None for digest in digests])
        has_other_keys = self.version.number in self._store.counts and (list_keys or self._keys.has_others)
        found: list[StoredResult | None] = []
        for index, digest in enumerate(digests):
            stored, matched = taken[index], digest
            if digest and not stored and has_other_keys:
                stored, matched = self._take_under_other_keys(choices[index])
            found.append(result := self._load(stored) if stored else None)
            self._matched += stored is not None
            if digest and not result:
                self._digests[first + index] = digest
            elif digest and matched and stored:
                self._check_match(first + index, stored, matched, digest.texts)
        self._looked_up += len(rows)
        return found

    def take_digest(self, number: int) -> RowDigest | None:
        """Return the digest of a call that `find` had no result for; None if its arguments cannot be compared."""
        return self._digests.pop(number, None)

    def _digest(self, number: int, row: Row) -> RowDigest | None:
        try:
            digest = self._keys.digest(row)
        except Exception as error:  # noqa: BLE001 - a missing file or a failed future also fails the call
            why = repr(error)
        else:
            if self._hooks:
                paths = dict.fromkeys([*digest.texts, *self._hooks.list_own_inputs(number)])
                digest = digest._replace(texts=list(paths))
            if not digest.opaque:
                return digest
            why = f"it has a {digest.opaque[0]}"
        text = "calls are not stored if their arguments cannot be compared"
        self._warn(text, f"call {number}: {why}{self._key_advice}")
        return None

    def _take_under_other_keys(self, rows: Sequence[Row]) -> tuple[StoredRow | None, RowDigest | None]:
        for digest in self._keys.list_others(rows):
            if stored := self._store.take([digest.key])[0]:
                return stored, digest
        return None, None

    def _check_match(self, number: int, stored: StoredRow, matched: RowDigest, texts: Sequence[str]) -> None:
        if stored.order != matched.order:
            self._warn(
                "reusing results although a dict among the arguments has another order", f"call {number}"
            )
        if matched.opaque:
            text = "reusing results of zlb 0.3.0, which could not compare all of their arguments"
            self._warn(text, f"call {number} has a {matched.opaque[0]}")
        if stored.inputs and (name := find_changed_file(self._directory, stored.inputs, texts)):
            if not self._accepts_changes:
                how = "with --send" if self._hooks else "as zlb.File(path)"
                remedy = f"to run such calls again, pass the path {how}"
                self._warn(
                    f"reusing results although a file that an argument names has changed; {remedy}", name
                )
            elif not self._store.is_read_only:
                self._store.replace_inputs(stored.row, describe_files(self._directory, texts))

    def _report_no_match(self) -> None:
        if self._expects_matches and self._looked_up and not self._matched:
            count = self._store.counts[self.version.number]
            text = "no stored result matches the arguments of this map, so all calls run"
            self._warn(text, f"it has {count:,}{self._key_advice}")

    def _load(self, stored: StoredRow) -> StoredResult | None:
        try:
            for output in stored.outputs:
                check_output(self._directory, output, output.name in self._shared_outputs)
            data = stored.data
            value = _LocalUnpickler(data, self._classes).load() if self._classes else pickle.loads(data)
        except Exception as error:  # noqa: BLE001 - a class was renamed, for example
            self._warn(
                "calls run again if their output files are missing or changed, or their results cannot be loaded",
                str(error),
            )
            if not self._store.is_read_only:
                self._store.remove(stored.row)
            return None
        return StoredResult(value, len(data))

    def _warn(self, text: str, example: str) -> None:
        if text not in self._warned and not self.is_quiet:
            self._warned.add(text)
            log.warning("%s: %s (%s)", self._store.name, text, escape_controls(example))

    # -- writing

    def _commit(self, outputs: Sequence[str], has_results: bool, is_last: bool) -> None:
        sync_outputs(self._directory, outputs)
        if self._inputs and has_results and self._inputs.update(self.version.inputs):
            self._store.write_version(self.version)
        has_news = self.journal is not None and self.journal.has_news
        if self.journal and has_news:
            with self._store.writing() as db:
                self.journal.write(db)
        if has_results or has_news or is_last or self._store.has_changes:
            self._store.commit(is_last)
        if is_last:
            self._report_no_match()
        if is_last and self._is_handed_over:
            raise ZlbError(f"a newer map of this program has taken over {self.name}", ExitCode.USAGE)

    def _store_arrival(self, arrival: FinishedCalls) -> None:
        first, delivery, outputs, shared = arrival
        unpacked = delivery.unpack()
        try:
            self._check_outside_inputs(outputs)
            digests = [self.take_digest(first + index) for index in range(delivery.calls)]
            results = [
                NewRow(
                    first + index,
                    (digest.after(outputs) if outputs else digest).key + digest.order,
                    self._dump(value),
                    describe_files(self._directory, digest.texts) if digest.texts else (),
                )
                for index, (digest, value) in enumerate(zip(digests, unpacked.values, strict=True))
                if digest and index not in unpacked.errors
            ]
            self._store.add(
                results, [describe_output(self._directory, name, name in shared) for name in outputs]
            )
            if self.journal:
                self.journal.add_delivery(first, delivery, unpacked, {row.number: row.key for row in results})
            if added := set(shared).difference(self.version.shared_outputs):
                self.version.shared_outputs += added
                self._store.write_version(self.version)
        finally:
            self._deliver(first, delivery._replace(results=unpacked))

    def _dump(self, value: object) -> bytes:
        """Name the program's classes instead of copying them, so that a stored result is an instance of today's."""
        try:
            return dump_by_name(value)
        except (pickle.PicklingError, AttributeError, TypeError):
            names = {id(kind): name for name, kind in self._classes.items()}

        class LocalPickler(load_value_pickler()):  # type: ignore[misc]
            def persistent_id(self, part: object) -> str | None:
                return names.get(id(part))

        LocalPickler(file := io.BytesIO(), 5).dump(value)
        return file.getvalue()


class _LocalUnpickler(pickle.Unpickler):
    """Finds classes that were defined inside a function, which pickle cannot look up."""

    def __init__(self, data: bytes, classes: dict[str, type]) -> None:
        super().__init__(io.BytesIO(data))
        self._classes = classes

    def persistent_load(self, name: str) -> type:
        return self._classes[name]
