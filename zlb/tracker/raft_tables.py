"""The tables of a stored Raft log: maps the records of `zlb.core.replica` to checksummed rows and back.

Readers raise `ValueError` on damage. Writers run inside the caller's transaction.
"""

import json
import sqlite3
import struct
from collections.abc import Iterator, Sequence
from typing import NamedTuple
from zlib import crc32

from zlb.core.ids import NodeId
from zlb.core.limits import SNAPSHOT_BYTES_MAX
from zlb.core.replica import (
    Append,
    Configuration,
    Entry,
    EntryKind,
    FoundingRefused,
    Index,
    ReplicaRecord,
    Saved,
    Snapshot,
    Vote,
)
from zlb.tracker.file_identity import FileIdentity

# `state` is one row, rewritten with each group: with it a lost tail, or a lost snapshot, is noticed.
SCHEMA = """
CREATE TABLE owner (cluster TEXT, node TEXT, directory TEXT, device TEXT, filesystem TEXT, inode TEXT);
CREATE TABLE state (term INTEGER, voted_for TEXT, first INTEGER, last INTEGER, snapshot INTEGER, sum INTEGER);
CREATE TABLE snapshot (idx INTEGER, term INTEGER, time_ns INTEGER, configuration TEXT, data BLOB, trimmed INTEGER,
                       replaces_log INTEGER, sum INTEGER);
CREATE TABLE entry (idx INTEGER PRIMARY KEY, term INTEGER, kind INTEGER, time_ns INTEGER, data BLOB, sum INTEGER);
"""
# A row counts while `directory` is the owner's.
CREATE_BIRTH = "CREATE TABLE IF NOT EXISTS birth (directory TEXT, time_ns INTEGER)"
CREATE_REFUSED = "CREATE TABLE IF NOT EXISTS refused (founders TEXT, why TEXT, sum INTEGER)"
INSERT_ENTRY = "INSERT INTO entry VALUES (?, ?, ?, ?, ?, ?)"
INSERT_SNAPSHOT = "INSERT INTO snapshot VALUES (?, ?, ?, ?, ?, ?, ?, ?)"
INSERT_OWNER = "INSERT INTO owner (cluster, node) VALUES (?, ?)"
INSERT_STATE = "INSERT INTO state VALUES (?, ?, ?, ?, ?, ?)"
UPDATE_STATE = "UPDATE state SET term = ?, voted_for = ?, first = ?, last = ?, snapshot = ?, sum = ?"

KINDS = {int(kind): kind for kind in EntryKind}
Row = tuple[Index, int, int, int, bytes, int]
_entry_head = struct.Struct("<qqBq").pack


class StoredState(NamedTuple):
    """The row that describes the others: the log has entries `first` to `last`; `snapshot` is that row's checksum."""

    term: int = 0
    voted_for: NodeId | None = None
    first: Index = 1
    last: Index = 0
    snapshot: int | None = None


def create(db: sqlite3.Connection, cluster: str, node: NodeId) -> None:
    """Create the tables of an empty log."""
    for statement in SCHEMA.split(";"):
        db.execute(statement)
    db.execute(INSERT_OWNER, (cluster, node))
    db.execute(INSERT_STATE, (*StoredState(), _sum(StoredState())))


def read_saved(db: sqlite3.Connection) -> Saved:
    if (found := query_value(db, "PRAGMA quick_check(1)")) != "ok":
        raise ValueError(found)
    state = read_state(db)
    snapshot = _read_snapshot(db, state)
    entries = tuple(_read_entries(db, state))
    return Saved(Vote(state.term, state.voted_for), snapshot, state.first, entries, _read_refused(db))


def read_state(db: sqlite3.Connection) -> StoredState:
    rows = db.execute("SELECT * FROM state").fetchall()
    if len(rows) != 1 or _sum(state := StoredState(*rows[0][:-1])) != rows[0][-1]:
        raise ValueError("its state fails its checksum")
    return state


def _read_snapshot(db: sqlite3.Connection, state: StoredState) -> Snapshot | None:
    rows = db.execute("SELECT * FROM snapshot").fetchall()
    if not rows and state.snapshot is None:
        return None
    if len(rows) != 1:
        raise ValueError(f"{len(rows)} snapshots")
    index, term, time_ns, text, data, trimmed, replaces_log, kept = rows[0]
    found = _sum((index, term, time_ns, text, trimmed, replaces_log), data if type(data) is bytes else b"")
    if type(data) is not bytes or not found == kept == state.snapshot:
        raise ValueError("its snapshot fails its checksum")
    voters, learners = json.loads(text)
    configuration = Configuration(tuple(voters), tuple(learners))
    return Snapshot(index, term, time_ns, configuration, data, trimmed, bool(replaces_log))


def _read_refused(db: sqlite3.Connection) -> FoundingRefused | None:
    if not _has_table(db, "refused"):
        return None
    rows = db.execute("SELECT * FROM refused").fetchall()
    if len(rows) != 1 or _sum(rows[0][:-1]) != rows[0][-1]:
        raise ValueError("its refusal fails its checksum")
    founders, why, _ = rows[0]
    return FoundingRefused(tuple(map(tuple, json.loads(founders))), why)


def _has_table(db: sqlite3.Connection, name: str) -> bool:
    return db.execute("SELECT 1 FROM sqlite_master WHERE name = ?", (name,)).fetchone() is not None


def _read_entries(db: sqlite3.Connection, state: StoredState) -> Iterator[Entry]:
    expected = state.first
    for index, term, kind, time_ns, data, kept in db.execute("SELECT * FROM entry ORDER BY idx"):
        if index != expected:
            raise ValueError(f"entry {expected} is missing or entry {index} should not be there")
        try:
            sound = (
                type(data) is bytes and crc32(data, crc32(_entry_head(index, term, kind, time_ns))) == kept
            )
        except struct.error:  # not even numbers
            sound = False
        if not sound:
            raise ValueError(f"entry {index} fails its checksum")
        yield Entry(term, KINDS[kind], time_ns, data)
        expected += 1
    if expected != state.last + 1:
        raise ValueError(f"entries {expected} to {state.last} are missing")


def write_records(
    db: sqlite3.Connection, state: StoredState, records: Sequence[ReplicaRecord]
) -> StoredState:
    """Write `records` to the tables. Return the state after them."""
    rows: list[Row] = []  # entries not yet inserted: one executemany for as many records as possible
    for record in records:
        match record:
            case Vote(term, voted_for):
                state = state._replace(term=term, voted_for=voted_for)
            case Append(first, entries):
                assert state.first <= first <= state.last + 1, "a gap in the log"
                if first <= state.last:
                    _flush(db, rows)
                    db.execute("DELETE FROM entry WHERE idx >= ?", (first,))
                rows += _rows(first, entries)
                state = state._replace(last=first + len(entries) - 1)
            case Snapshot():
                _flush(db, rows)
                state = _put_snapshot(db, state, record)
            case FoundingRefused(founders, why):
                row = json.dumps(founders), why
                db.execute(CREATE_REFUSED)
                db.execute("DELETE FROM refused")
                db.execute("INSERT INTO refused VALUES (?, ?, ?)", (*row, _sum(row)))
    _flush(db, rows)
    db.execute(UPDATE_STATE, (*state, _sum(state)))
    return state


def _put_snapshot(db: sqlite3.Connection, state: StoredState, snapshot: Snapshot) -> StoredState:
    index, term, time_ns, configuration, data, trimmed, replaces_log = snapshot
    if len(data) > SNAPSHOT_BYTES_MAX:
        raise OverflowError(f"a snapshot of {len(data)} bytes, {SNAPSHOT_BYTES_MAX} allowed")
    if replaces_log:
        trimmed = index
        db.execute("DELETE FROM entry")
    else:
        empty = state.last < state.first
        assert empty or state.first <= trimmed + 1, "a snapshot brings back what was trimmed"
        db.execute("DELETE FROM entry WHERE idx <= ?", (trimmed,))
    last = trimmed if replaces_log or state.last < state.first else max(state.last, trimmed)
    head = (index, term, time_ns, json.dumps(configuration), snapshot.trimmed, int(replaces_log))
    kept = _sum(head, data)
    db.execute("DELETE FROM snapshot")  # first, so that its pages are used again
    db.execute(INSERT_SNAPSHOT, (*head[:4], data, *head[4:], kept))
    return state._replace(first=trimmed + 1, last=last, snapshot=kept)


def query_value(db: sqlite3.Connection, query: str) -> object:
    """Return the first column of the first row."""
    row: tuple[object, ...] = db.execute(query).fetchone()
    return row[0]


# CRC-32, here and for entries: it detects accidents, not attackers, who could recompute any sum; all bursts up to
# 32 bits and all but one in 2**32 other changes are found, at a fifth of the cost of a short BLAKE2b.
def _sum(fields: tuple[object, ...], data: bytes = b"") -> int:
    """Return the checksum of a row. It covers the types of values, too, since SQLite's columns take any type."""
    return crc32(data, crc32(repr(tuple(fields)).encode()))


def _rows(first: Index, entries: Sequence[Entry]) -> Iterator[Row]:
    for index, entry in enumerate(entries, first):
        term, time_ns, data = entry.term, entry.time_ns, entry.data
        number = int(entry.kind)  # SQLite's binding is slow with anything but plain types
        yield (
            index,
            term,
            number,
            time_ns,
            data,
            crc32(data, crc32(_entry_head(index, term, number, time_ns))),
        )


def _flush(db: sqlite3.Connection, rows: list[Row]) -> None:
    if rows:
        db.executemany(INSERT_ENTRY, rows)
        rows.clear()


def read_birth_ns(db: sqlite3.Connection, directory: str) -> int:
    if not _has_table(db, "birth"):
        return 0
    row = db.execute("SELECT time_ns FROM birth WHERE directory = ?", (directory,)).fetchone()
    return row[0] if row else 0


def record_identity(db: sqlite3.Connection, directory: str, log: FileIdentity) -> None:
    """Record which file holds the log, within the caller's transaction."""
    update = "UPDATE owner SET directory = ?, device = ?, filesystem = ?, inode = ?"
    db.execute(update, (directory, log.device, log.filesystem, log.inode))
    db.execute(CREATE_BIRTH)
    db.execute("DELETE FROM birth")
    db.execute("INSERT INTO birth VALUES (?, ?)", (directory, log.birth_ns))
