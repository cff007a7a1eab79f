"""What a checkpoint stores about a project, as types, and their conversion from and to the released forms.

A baseline may have 200,000 files and changes with each delivery, so it has a table. Each
`BaselineEntry` is a text in its column `digest`:

    DIGEST                       ORIGINAL; the text is empty if there was no such file
    job:DIGEST:SIGNATURE         DELIVERED; a link has no signature, and a deleted file has neither part

A further row with an empty name shows that the baseline exists, even if its project is empty.

`ItemFiles` is stored with each result, among the records of `watched_inputs.describe_files`. The third field of those
is an index into the call's texts, and all releases skip a record whose index lies beyond them.
"""

import json
import os
import sqlite3
from collections.abc import Iterable, Iterator, Mapping, Sequence
from enum import Enum, auto
from typing import NamedTuple

from msgspec import Struct

from zlb.maps.checkpoint.code_versions import BASELINE, CodeVersion
from zlb.maps.checkpoint.store import CheckpointDatabase

_DELIVERED_PREFIX = "job:"
_ROOT_NAME = ""
_ITEM_MARK = "project"
_SKIPPED_INDEX = str(1 << 31)
_SCHEMA = (
    "CREATE TABLE IF NOT EXISTS project_files "
    "(baseline TEXT, name BLOB, digest TEXT NOT NULL, PRIMARY KEY (baseline, name)) WITHOUT ROWID"
)


class BaselineKind(Enum):
    """Where the state in a `BaselineEntry` comes from."""

    ORIGINAL = auto()
    """The user has left the file so, and the stored results were computed with that."""
    DELIVERED = auto()
    """The job itself has written or deleted the file."""


class BaselineEntry(Struct, frozen=True, gc=False):
    """The state in which a checkpoint expects to find one file or link of the project."""

    kind: BaselineKind
    digest: str | None = None
    """None if there is no such file. A delivered file that several calls write has none either, because hashing a
    growing log each time would take quadratic time."""
    signature: str | None = None
    """Only for a delivered regular file: its size and times, as in `StoredOutput`."""


class ItemFiles(NamedTuple):
    """The files of the project that one call's arguments named when its result was computed."""

    digests: Mapping[str, str | None]
    """By their names in the project. A command's directory ends in a slash, and adds the files that it has opened."""


def encode_entry(entry: BaselineEntry) -> str:
    digest = entry.digest or ""
    if entry.kind is BaselineKind.ORIGINAL:
        return digest
    if entry.signature is None:
        return f"{_DELIVERED_PREFIX}{digest}"
    return f"{_DELIVERED_PREFIX}{digest}:{entry.signature}"


def decode_entry(text: str) -> BaselineEntry:
    if not text.startswith(_DELIVERED_PREFIX):
        return BaselineEntry(BaselineKind.ORIGINAL, text or None)
    digest, _, signature = text.removeprefix(_DELIVERED_PREFIX).partition(":")
    return BaselineEntry(BaselineKind.DELIVERED, digest or None, signature or None)


def encode_item_files(files: ItemFiles) -> list[str]:
    return [_ITEM_MARK, json.dumps(files.digests, sort_keys=True), _SKIPPED_INDEX]


def decode_item_files(records: Iterable[Sequence[str]]) -> ItemFiles | None:
    """Take all records of a result. Return None if it was computed without a project."""
    for record in records:
        if record[0] == _ITEM_MARK:
            return ItemFiles(json.loads(record[1]))
    return None


def replace_item_files(records: Iterable[Sequence[str]], files: ItemFiles) -> list[Sequence[str]]:
    return [encode_item_files(files) if record[0] == _ITEM_MARK else record for record in records]


class BaselineTable:
    """The stored baseline of one version of the code. Its id is in that version's `inputs`.

    Writes join the checkpoint's open transaction. They do nothing if it is read-only, or if there is no baseline.
    """

    def __init__(self, store: CheckpointDatabase, version: CodeVersion) -> None:
        self._store = store
        self._version = version

    def read(self, db: sqlite3.Connection | None) -> dict[str, BaselineEntry] | None:
        """Return the entries by name, or None if there is no baseline. Only the writer's `db` has uncommitted ones."""
        baseline = _find_id(self._version)
        if db is None or baseline is None:
            return None
        if not db.execute("SELECT 1 FROM sqlite_master WHERE name = 'project_files'").fetchone():
            return None
        rows = db.execute("SELECT name, digest FROM project_files WHERE baseline = ?", [baseline])
        entries = {os.fsdecode(name): decode_entry(text) for name, text in rows}
        if entries.pop(_ROOT_NAME, None) is None:
            return None
        return entries

    def read_item_files(self, db: sqlite3.Connection) -> Iterator[ItemFiles]:
        """Yield those of each stored result."""
        query = "SELECT inputs FROM results WHERE version = ? AND inputs NOT NULL"
        for (inputs,) in db.execute(query, [self._version.number]):
            files = decode_item_files(json.loads(inputs))
            if files is not None:
                yield files

    def find(self, name: str) -> BaselineEntry | None:
        """Return one entry, even if it is not committed yet."""
        baseline = _find_id(self._version)
        if baseline is None:
            return None
        query = "SELECT digest FROM project_files WHERE baseline = ? AND name = ?"
        with self._store.writing() as db:
            db.execute(_SCHEMA)
            row = db.execute(query, [baseline, os.fsencode(name)]).fetchone()
        if row is None:
            return None
        return decode_entry(row[0])

    def replace(self, entries: Mapping[str, BaselineEntry]) -> None:
        """Begin a baseline with a new id, and delete those that no version uses any more."""
        if self._store.is_read_only:
            return
        self._version.inputs[BASELINE] = [os.urandom(6).hex()]
        used = list(filter(None, map(_find_id, self._store.versions)))
        with self._store.writing() as db:
            db.execute(_SCHEMA)
            db.execute(f"DELETE FROM project_files WHERE baseline NOT IN ({','.join('?' * len(used))})", used)
        self.update({_ROOT_NAME: BaselineEntry(BaselineKind.ORIGINAL), **entries})

    def update(self, entries: Mapping[str, BaselineEntry]) -> None:
        baseline = _find_id(self._version)
        if self._store.is_read_only or baseline is None:
            return
        if not entries:  # no transaction begins for nothing
            return
        rows = ((baseline, os.fsencode(name), encode_entry(entry)) for name, entry in entries.items())
        with self._store.writing() as db:
            db.execute(_SCHEMA)
            db.executemany("INSERT OR REPLACE INTO project_files VALUES (?, ?, ?)", rows)


def _find_id(version: CodeVersion) -> str | None:
    if BASELINE not in version.inputs:
        return None
    return version.inputs[BASELINE][0]
