"""Records the files that a map's calls have opened, so that its checkpoint watches them. See `read_reports.py`.

They count for all results, because a worker may keep what one call has read for later ones. A file that a call's
arguments name is left out: it is recorded with that result, so that a change repeats only that call.

The table `reads` has the names of a project, which its baseline describes. Other files are records of
`WatchedInputs`. Those are rewritten at each commit, so beyond a limit the table gets their signatures.
"""

import os
from collections.abc import Iterable, Mapping

from zlb.calls.client.map_delivery import Unpacked
from zlb.calls.program.common.read_reports import find_opened, list_reads
from zlb.core.limits import WATCHED_READS_MAX
from zlb.maps.checkpoint.baseline_format import (
    BaselineKind,
    BaselineTable,
    ItemFiles,
    decode_item_files,
    replace_item_files,
)
from zlb.maps.checkpoint.code_versions import CodeVersion
from zlb.maps.checkpoint.result_keys import ResultKey
from zlb.maps.checkpoint.store import CheckpointDatabase
from zlb.maps.checkpoint.watched_inputs import FILE, READ, describe_read, find_file
from zlb.store.versions import format_copy
from zlb.workspace.outside_paths import is_users_path, lies_in_hidden_directory, names_a_host
from zlb.workspace.project_paths import is_within

OPENS = "the opened files"
"""A version has this record as long as the table has all of the project that its results have opened."""
OPENED, LINK = "opened", "link"
"""The records of a project's names. Nothing shows that a link was followed, so each one is listed."""


def read_table(store: CheckpointDatabase, version: CodeVersion) -> dict[str, str]:
    with store.reading() as db:
        rows = db.execute("SELECT name, record FROM reads WHERE version = ?", [version.number]) if db else ()
        return {os.fsdecode(name): record for name, record in rows}


def list_changed_reads(store: CheckpointDatabase, version: CodeVersion) -> dict[str, str]:
    """Return today's signature of each file beyond the limit that has changed. A deleted one has not."""
    changed = {}
    for name, record in read_table(store, version).items():
        status = None if record in (OPENED, LINK) else find_file(name)
        if status and format_copy(status) != record:
            changed[name] = format_copy(status)
    return changed


class ReadFiles:
    """The reads of one run in `directory`. `root` is the project's. Only the thread that stores results notes any."""

    def __init__(
        self, store: CheckpointDatabase, version: CodeVersion, directory: str, root: str, began_wall_ns: int
    ) -> None:
        self._store = store
        self._version = version
        self._directory = directory
        self._root = root
        self._began_wall_ns = began_wall_ns
        self._pending: set[str] = set()
        self._opened: set[str] = set()
        """The names that this run has added to the table."""
        self._has_missed_opens = False
        if version.number not in store.counts and not store.is_read_only:
            version.inputs[OPENS] = []
            with store.writing() as db:  # the number of a version without results is used again
                db.execute("DELETE FROM reads WHERE version = ? AND record != ?", [version.number, LINK])

    def note(self, unpacked: Unpacked, keys: Iterable[ResultKey | None]) -> None:
        """Take a delivery, and the keys of its calls, which this may extend."""
        paths = set(list_reads(unpacked.notices))
        names = find_opened(unpacked.notices)
        if names is None:
            self._has_missed_opens |= len(unpacked.errors) < len(unpacked.values)
        if not (paths or names):
            return
        known = list(filter(None, keys))
        named = {os.path.abspath(os.path.join(self._directory, text)) for key in known for text in key.texts}
        sent = {file.path for key in known for file in key.files}
        self._pending.update(path for path in paths - named if not _lies_in(path, sent))
        own = {name for key in known for name in self._take_own(key, names or ())}
        new = set(names or ()) - own - self._opened
        places = {name: os.path.normpath(os.path.join(self._root, name)) for name in new}
        missed = {name for name, path in places.items() if path in named and not os.path.lexists(path)}
        new = {name for name in new - missed if not _lies_in(places[name], sent)}
        self._opened |= new
        self.store_records(dict.fromkeys(new, OPENED))

    def _take_own(self, key: ResultKey, opened: Iterable[str]) -> Iterable[str]:
        """Return the names that count for one result alone, after adding those that lie in its directories."""
        files = decode_item_files(key.named_files)
        digests = dict(files.digests) if files else {}
        if folders := tuple(name for name in digests if name.endswith("/")):
            baseline = BaselineTable(self._store, self._version)
            for name in opened:
                entry = baseline.find(name) if name.startswith(folders) else None
                if entry and entry.kind is BaselineKind.ORIGINAL:
                    digests[name] = entry.digest
            key.named_files = replace_item_files(key.named_files, ItemFiles(digests))
        return digests.keys() - folders

    def store_records(self, records: Mapping[str, str], replaces: bool = False) -> None:
        if records and not self._store.is_read_only:
            rows = ((self._version.number, os.fsencode(name), record) for name, record in records.items())
            with self._store.writing() as db:
                db.executemany(
                    f"INSERT OR {'REPLACE' if replaces else 'IGNORE'} INTO reads VALUES (?, ?, ?)", rows
                )

    def update_version(self) -> bool:
        """Record what was noted since the last time. Return whether the version has changed."""
        records = self._version.inputs
        count = len(records)
        excess = {}
        while self._pending:
            path = self._pending.pop()
            name = path.removeprefix(os.path.join(self._directory, ""))
            if FILE + name in records or not (status := self._find_input(path)):
                continue
            if len(records) < WATCHED_READS_MAX:
                records[FILE + name] = describe_read(path)
            else:
                excess[name if os.path.isabs(name) else f"./{name}"] = format_copy(status)
        self.store_records(excess)
        is_longer = len(records) > count
        return (self._has_missed_opens and records.pop(OPENS, None) is not None) or is_longer

    def exempt_written(self) -> bool:
        """At the end of the run, stop watching the files that it has changed. Return whether there were any."""
        records = self._version.inputs
        watched = [name for name, record in records.items() if name.startswith(FILE) and READ in record]
        written = [name for name in watched if self._is_new(os.path.join(self._directory, name[len(FILE) :]))]
        records |= {name: [] for name in written}
        return bool(written)

    def _find_input(self, path: str) -> os.stat_result | None:
        if not os.path.isabs(path) or names_a_host(path):
            return None
        if lies_in_hidden_directory(os.path.dirname(path), self._directory):
            return None
        return find_file(path) if is_users_path(path) and not self._is_new(path) else None

    def _is_new(self, path: str) -> bool:
        status = find_file(path)
        return status is not None and status.st_mtime_ns >= self._began_wall_ns


def _lies_in(path: str, tops: Iterable[str]) -> bool:
    return any(is_within(path, top) for top in tops)
