"""Compares a project with the one for which a checkpoint's results were computed.

zlb cannot know which files an item reads. So there are two rules:

* A result records the files that its arguments name. It is computed again when one of them has changed.
* A version of the code has a *baseline*, with the digest of each file at its first run. Any other difference from that
  is named. The job's own deliveries update the baseline.

A baseline may have 200,000 rows and changes with each delivery, so it has a table, which older releases ignore.
"""

from __future__ import annotations

import json
import logging
import os
import sqlite3
import threading
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress

from zlb.core import humanize
from zlb.maps.checkpoint.code_versions import BASELINE, NAMED_MAX, RESTARTED, CodeVersion
from zlb.maps.checkpoint.store import CheckpointDatabase, StoredRow
from zlb.maps.checkpoint.stored_outputs import StoredOutput, describe_output
from zlb.workspace.outputs.written_files import Written
from zlb.workspace.parts import ProjectParts, name_from, show_name
from zlb.workspace.project.definition import ProjectError, find_name
from zlb.workspace.project.snapshot import STORED_DIGEST_BYTES, ProjectSnapshot, hash_link

ABSENT = ""
MIXED = "differs among the results"
"""These two take the place of a digest."""
OWN = "job:"
"""Begins the row of a file as the job has left it: `job:DIGEST:SIGNATURE`. Only delivered files have a signature, and
those that several calls write have nothing else, because hashing a growing log each time would take quadratic time."""
ITEM_MARK = "project"
NO_TEXT = str(1 << 31)
"""An item's record stands among those of `describe_files`, whose readers skip an index beyond their texts."""
_SCHEMA = (
    "CREATE TABLE IF NOT EXISTS project_files "
    "(baseline TEXT, name BLOB, digest TEXT NOT NULL, PRIMARY KEY (baseline, name)) WITHOUT ROWID"
)

log = logging.getLogger("zlb")


class ProjectState:
    """The project as a map has sent it. Paths are relative to `directory`. Raises `ProjectError`."""

    def __init__(self, snapshot: ProjectSnapshot, directory: str, is_vouched: bool) -> None:
        self._uncompared = (".py",) if is_vouched else ()
        """With `version=`, the user vouches for the code."""
        self.root = snapshot.rules.root
        self._parts = ProjectParts(self.root, snapshot.rules.parts)
        self.directory = directory
        try:
            self.digests = snapshot.digests
        except OSError as error:
            raise ProjectError(f"the project cannot be compared with the checkpoint: {error}") from error

    def list_changes(self, known: Mapping[str, str]) -> set[str]:
        """Return the names that differ from the rows of a baseline, except by the job's own doing."""
        names = (name for name in known.keys() | self.digests.keys() if not name.endswith(self._uncompared))
        return {name for name in names if not self._matches(name, known.get(name, ABSENT))}

    def _matches(self, name: str, row: str) -> bool:
        digest, signature = _split_row(row)
        if digest == self.digests.get(name, ABSENT):
            return True
        if row.startswith(OWN) and name not in self.digests:
            # It is ignored, or it is a missing output, which `check_output` reports.
            return bool(signature) or os.path.lexists(os.path.join(self.root, name))
        return bool(signature) and signature == describe_output(self.root, name, is_shared=True).signature

    def has_other_contents(self, name: str, row: str) -> bool:
        """Return False unless both the row and the project have a digest."""
        digest, _ = _split_row(row)
        return bool(digest) and self.digests.get(name, digest) != digest

    def select_unchanged(self, store: CheckpointDatabase) -> list[CodeVersion]:
        """Return the versions that a restart may continue: at most the files of their stored items have changed."""
        changes = [self._list_common_changes(store, version) for version in store.versions]
        unchanged = [version for version, names in zip(store.versions, changes, strict=True) if not names]
        if changes and not unchanged:
            names = humanize.text(humanize.list_some(sorted(changes[0]), NAMED_MAX))
            log.warning(RESTARTED, store.name, names, f"{store.counts[store.versions[0].number]:,}")
        return unchanged

    def _list_common_changes(self, store: CheckpointDatabase, version: CodeVersion) -> set[str]:
        with store.reading() as db:
            if db is None or not (known := _read_rows(db, version)):
                return set()
            changed = self.list_changes(known)
            query = "SELECT inputs FROM results WHERE version = ? AND inputs NOT NULL"
            for (inputs,) in db.execute(query, [version.number]):
                if record := _find_item_record(json.loads(inputs)):
                    changed.difference_update(json.loads(record[1]))
        return changed

    def list_names(self, texts: Iterable[str]) -> set[str]:
        """Return the names that these texts have if they are paths: those of a link and of its target."""
        paths = [os.path.join(self.directory, text) for text in texts if "\0" not in text]
        names = {self._parts.find_name(path) for path in paths}
        names |= {self._parts.name_of(os.path.realpath(path)) for path in paths if os.path.exists(path)}
        return set(filter(None, names))

    def has_file(self, text: str) -> bool:
        """Return whether a text leads to a file whose contents are compared here."""
        path = os.path.join(self.directory, text)
        return os.path.isfile(path) and self._parts.name_of(os.path.realpath(path)) in self.digests

    def hide_compared(self, stored: StoredRow, texts: Sequence[str]) -> Sequence[str]:
        """Blank the texts for which `ProjectBaseline.is_outdated` decides."""
        if not _find_item_record(stored.inputs):
            return texts
        return ["" if self.has_file(text) else text for text in texts]

    def describe_item(self, texts: Sequence[str]) -> list[str]:
        """Return the record to store with the result of a call that has these strings among its arguments."""
        digests = {name: self.digests[name] for name in self.list_names(texts) if name in self.digests}
        return [ITEM_MARK, json.dumps(digests, sort_keys=True), NO_TEXT]


def _split_row(row: str) -> tuple[str, str]:
    """Return the digest and the signature in a row of a baseline. Either may be empty."""
    digest, _, signature = row.removeprefix(OWN).partition(":")
    return digest, signature


def _find_item_record(records: Iterable[Sequence[str]]) -> Sequence[str]:
    """Return nothing if the result was computed without a project."""
    return next((record for record in records if record[0] == ITEM_MARK), ())


class ProjectBaseline:
    """The comparison for one run. Both the reading and the writing thread of its checkpoint use it.

    With `accepts`, the present state becomes the baseline.
    """

    def __init__(
        self,
        state: ProjectState,
        store: CheckpointDatabase,
        version: CodeVersion,
        accepts: bool,
    ) -> None:
        self._state = state
        self._store = store
        self._version = version
        self._lock = threading.Lock()
        self._has_reused = False
        self._is_over = False
        """The store may then be closed, while a cancelled map still reads its input."""
        self._has_mixed = False
        with store.reading() as db:
            known = _read_rows(db, version) if db else {}
        self._own = {name for name, digest in known.items() if digest.startswith(OWN)}
        self._is_unknown = version.number in store.counts and not (known or accepts)
        self._changed: set[str] = set()
        """The differences from the baseline that no item has accounted for so far."""
        self._edited = {name for name in self._own if state.has_other_contents(name, known[name])}
        """The job's own files that have certainly changed since."""
        if known and not accepts:
            self._changed = state.list_changes(known)
        elif not store.is_read_only:
            self._begin(known)

    def _begin(self, known: Mapping[str, str]) -> None:
        self._version.inputs[BASELINE] = [os.urandom(6).hex()]
        used = [version.inputs[BASELINE][0] for version in self._store.versions if BASELINE in version.inputs]
        with self._store.writing() as db:
            db.execute(_SCHEMA)
            db.execute(f"DELETE FROM project_files WHERE baseline NOT IN ({','.join('?' * len(used))})", used)
        digests = self._state.digests
        own = {}
        for name in self._own:
            _, signature = _split_row(known[name])  # it marks an output
            own[name] = f"{OWN}{digests.get(name, ABSENT)}:{signature}"
        # The root's row shows that even an empty project has a baseline.
        _write_rows(self._store, self._version, {"": ABSENT} | digests | own)

    def is_outdated(self, stored: StoredRow, texts: Sequence[str]) -> bool:
        """Return whether a file that a call's arguments name has changed since its result was computed."""
        record = _find_item_record(stored.inputs)
        if not record:
            return False
        recorded = json.loads(record[1])
        state = self._state
        names = state.list_names(texts) | recorded.keys()
        changed = {name for name in names if recorded.get(name) != state.digests.get(name)}
        # What the job has created or deleted is no change, and the call's outputs have a check of their own.
        changed -= {name for name in changed & self._own if name not in recorded or name not in state.digests}
        edited = self._edited.intersection(recorded)
        if not (changed or edited):
            return False
        # If the call has appended to a file, that check only asks whether it exists.
        own_outputs = state.list_names(output.name for output in stored.outputs)
        return bool(changed - own_outputs or edited & own_outputs)

    def note_item(self, texts: Sequence[str], is_reused: bool) -> None:
        """A file that has made its item run needs no warning, now or later."""
        with self._lock:
            self._has_reused |= is_reused
            if is_reused or self._is_over or not self._changed:
                return
            names = self._state.list_names(texts) & self._changed
            self._changed -= names
            _write_rows(
                self._store, self._version, {name: self._state.digests.get(name, ABSENT) for name in names}
            )

    def note_delivery(self, written: Written, outputs: Sequence[StoredOutput]) -> None:
        """Results for another state of a file remain doubtful, even if that file is restored."""
        state = self._state
        with self._lock:
            if not self._has_mixed:
                self._has_mixed = True
                _write_rows(self._store, self._version, dict.fromkeys(self._changed, MIXED))
            note_own_changes(self._store, self._version, state.root, state.directory, written, outputs)

    def report(self, option: str) -> None:
        """Warn once, when all items have been looked up or the run ends. `option` formats `if_changed`."""
        with self._lock:
            is_due = self._has_reused and not self._is_over
            self._is_over = True
            changed = sorted(self._changed)
        if not is_due:
            return
        if self._is_unknown:
            log.warning(
                "reusing %s, although it has no record of the project's files to compare", self._store.name
            )
        elif changed:
            changed = [show_name(name, os.path.join(self._state.root, name)) for name in changed]
            text = "reusing %s, although the project has changed in %s. %s"
            remedy = f"Pass {option % 'reuse'} to accept that, or {option % 'restart'} to start afresh."
            log.warning(text, self._store.name, humanize.text(humanize.list_some(changed, NAMED_MAX)), remedy)


def note_own_changes(
    store: CheckpointDatabase,
    version: CodeVersion,
    root: str,
    directory: str,
    written: Written,
    outputs: Sequence[StoredOutput],
) -> None:
    """Record what a delivery has left. A new mode or time does not count. `outputs` need not be read again."""
    rows = dict.fromkeys(written.deleted, ABSENT)
    for name in written.others:
        with suppress(OSError):  # it is no link
            rows[name] = hash_link(os.readlink(os.path.join(directory, name)))[:STORED_DIGEST_BYTES].hex()
    described = {output.name: output for output in outputs}
    for name in written.names:
        output = described.get(name) or describe_output(directory, name, name in written.extended)
        path = os.path.join(directory, name)
        if not output.digest and _is_first_change(store, version, _name_delivered(root, path)):
            hashed = describe_output(directory, name)
            if hashed.signature == output.signature:
                output = hashed
        rows[name] = f"{output.digest[: 2 * STORED_DIGEST_BYTES]}:{output.signature}"
    placed = {_name_delivered(root, os.path.join(directory, name)): row for name, row in rows.items()}
    _write_rows(store, version, {name: OWN + row for name, row in placed.items() if name})


def _name_delivered(root: str, path: str) -> str:
    """It may lie in any part of the project."""
    return find_name(root, path) or name_from(root, os.path.abspath(path))


def note_restored(store: CheckpointDatabase, root: str, paths: Iterable[str]) -> None:
    """Record what undoing has left of the files that the job had changed. The other rows are right again."""
    names = {name for path in paths if (name := name_from(root, path))}
    for version in store.versions:
        with store.writing() as db:
            known = _read_rows(db, version)
        files, deleted, others = [], [], []
        for name in names:
            path = os.path.join(root, name)
            if not known.get(name, ABSENT).startswith(OWN):
                continue
            if os.path.islink(path):
                others.append(name)
            elif os.path.isfile(path):
                files.append(name)
            else:
                deleted.append(name)
        note_own_changes(store, version, root, root, Written(files, deleted=deleted, others=others), ())


def _is_first_change(store: CheckpointDatabase, version: CodeVersion, name: str | None) -> bool:
    """Return whether the baseline still has a file as the user left it. It may be one item's own, and not a log."""
    if not (name and BASELINE in version.inputs):
        return False
    query = "SELECT digest FROM project_files WHERE baseline = ? AND name = ?"
    with store.writing() as db:
        db.execute(_SCHEMA)
        row = db.execute(query, [*version.inputs[BASELINE], os.fsencode(name)]).fetchone()
    return row is not None and not row[0].startswith(OWN)


def _read_rows(db: sqlite3.Connection, version: CodeVersion) -> dict[str, str]:
    has_table = db.execute("SELECT 1 FROM sqlite_master WHERE name = 'project_files'").fetchone()
    if not (has_table and BASELINE in version.inputs):
        return {}
    rows = db.execute("SELECT name, digest FROM project_files WHERE baseline = ?", version.inputs[BASELINE])
    known = {os.fsdecode(name): digest for name, digest in rows}
    return known if "" in known else {}


def _write_rows(store: CheckpointDatabase, version: CodeVersion, digests: Mapping[str, str]) -> None:
    if store.is_read_only or not (digests and BASELINE in version.inputs):
        return
    (baseline,) = version.inputs[BASELINE]
    with store.writing() as db:
        db.execute(_SCHEMA)
        rows = ((baseline, os.fsencode(name), digest) for name, digest in digests.items())
        db.executemany("INSERT OR REPLACE INTO project_files VALUES (?, ?, ?)", rows)
