"""Stores what a replica of a log keeps through crashes in one SQLite file: the records of `zlb.core.replica`."""

from __future__ import annotations

import fcntl
import json
import os
import secrets
import sqlite3
import struct
from collections.abc import Iterator, Sequence
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple, NoReturn
from zlib import crc32

from zlb.core.errors import ExitCode, ZlbError
from zlb.core.formats import StoredFormat
from zlb.core.ids import NodeId
from zlb.core.limits import SNAPSHOT_BYTES_MAX
from zlb.core.replica import (
    Append,
    Configuration,
    Entry,
    EntryKind,
    Index,
    ReplicaRecord,
    Saved,
    Snapshot,
    Vote,
)
from zlb.drivers.durable_files import sync_folder
from zlb.tracker.file_identity import FileIdentity, identify_file
from zlb.tracker.write_ahead_log import PAGE_BYTES, check_wal

WAL_PAGES = 4096
"""16 MiB between checkpoints: each costs two fsyncs more, a longer WAL a longer start after a crash."""
WAL_BYTES_KEPT = 64 << 20
"""A WAL that a snapshot made larger is cut down to this."""
LOG = "log.sqlite3"
APPLICATION_ID = 0x7A6C_626C  # "zlbl": tells our file from any other of SQLite's
FORMAT = StoredFormat("tracker directory", 1)
"""SQLite's `user_version`. It covers the tables, the commands and snapshot in them, and the files beside the log."""
_SQLITE_HEADER = struct.Struct(">60xi4xi")
"""`user_version` and `application_id` at the start of a database file."""

# `state` is one row, rewritten with each group: with it a lost tail, or a lost snapshot, is noticed.
SCHEMA = """
CREATE TABLE owner (cluster TEXT, node TEXT, directory TEXT, device TEXT, filesystem TEXT, inode TEXT);
CREATE TABLE state (term INTEGER, voted_for TEXT, first INTEGER, last INTEGER, snapshot INTEGER, sum INTEGER);
CREATE TABLE snapshot (idx INTEGER, term INTEGER, time_ns INTEGER, configuration TEXT, data BLOB, trimmed INTEGER,
                       replaces_log INTEGER, sum INTEGER);
CREATE TABLE entry (idx INTEGER PRIMARY KEY, term INTEGER, kind INTEGER, time_ns INTEGER, data BLOB, sum INTEGER);
"""
# Not a column of `owner`, which zlb 0.1 could then no longer read. A row counts while `directory` is the owner's.
CREATE_BIRTH = "CREATE TABLE IF NOT EXISTS birth (directory TEXT, time_ns INTEGER)"
INSERT_ENTRY = "INSERT INTO entry VALUES (?, ?, ?, ?, ?, ?)"
INSERT_SNAPSHOT = "INSERT INTO snapshot VALUES (?, ?, ?, ?, ?, ?, ?, ?)"
INSERT_OWNER = "INSERT INTO owner (cluster, node) VALUES (?, ?)"
INSERT_STATE = "INSERT INTO state VALUES (?, ?, ?, ?, ?, ?)"
UPDATE_STATE = "UPDATE state SET term = ?, voted_for = ?, first = ?, last = ?, snapshot = ?, sum = ?"

REMEDY = "keep it, and join as a new member with another --data"
REMEDY_OF_LOST = (
    f"if the other trackers still have a majority, {REMEDY}; if it was the only tracker, restore a backup"
)
KINDS = {int(kind): kind for kind in EntryKind}
Row = tuple[Index, int, int, int, bytes, int]
_entry_head = struct.Struct("<qqBq").pack


class StoreFailed(ZlbError):
    """A save may not have reached the disk, or the store is closed. Start again from what `load` then returns."""

    def __init__(self, text: str) -> None:
        super().__init__(text, ExitCode.FAILED)


class _StoredState(NamedTuple):
    """The row that describes the others: the log has entries `first` to `last`; `snapshot` is that row's checksum."""

    term: int = 0
    voted_for: NodeId | None = None
    first: Index = 1
    last: Index = 0
    snapshot: int | None = None


class Store:
    """The log in `path`/log.sqlite3 of `node` in `cluster`, made if need be and ours alone until `close`.

    Belongs to the thread that made it. Raises `ZlbError` when the directory cannot be used: another process has it, it
    is another cluster's or node's, it is damaged, or it is a copy: two members that share a past also share a vote,
    and a term then has two leaders. After a move to another disk, or after restoring the latest state, and only if
    no other copy will ever run, `adopt` takes the directory as it is. Without a `node` it is only to be read, whoever's
    it is.
    """

    def __init__(self, path: Path, cluster: str, node: NodeId | None, *, adopt: bool = False) -> None:
        self.path = path
        self._file = path / LOG
        self._why_closed = ""
        self._db: sqlite3.Connection | None = None
        self.adopted = False
        """Whether `adopt` was needed, so that later records may be missing."""
        try:
            _make_directory(path)
            self._lock = os.open(path / "lock", os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o666)
        except OSError as error:
            raise ZlbError(f"data directory {path}: {error.strerror}", ExitCode.USAGE) from None
        try:
            # A file of its own: closing any descriptor of SQLite's file would drop SQLite's locks on it.
            fcntl.flock(self._lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
            self._check_header()
            check_wal(path / "log.sqlite3-wal")  # before SQLite drops what it takes for a torn end
            self._open(cluster, node, adopt)
        except BlockingIOError:
            self._refuse("is used by another process")
        except OSError as error:
            self._refuse(f"cannot be used: {error.strerror}")
        except (sqlite3.Error, ValueError) as error:
            self._raise_damaged(error)
        except BaseException:
            self.close()
            raise

    @staticmethod
    def is_at(path: Path) -> bool:
        """Return whether there is a store in that directory."""
        return (path / LOG).exists()

    def load(self) -> Saved:
        """Return all that was saved, with every checksum verified.

        Raises `ZlbError` and closes if anything is damaged or missing; nothing is mended or left out.
        """
        db = self._usable()
        try:
            return self._read(db)
        except (sqlite3.Error, ValueError) as error:
            self._raise_damaged(error)

    def save(self, records: Sequence[ReplicaRecord]) -> None:
        """Save records in order, in one transaction; they are durable on return.

        Raises `StoreFailed` if that may not be so, and closes: after a failed fsync nobody knows what is on the disk,
        so there is no second try. What was saved before is safe; these records are found again all or not at all.
        """
        db = self._usable()
        if not records:
            return
        try:
            db.execute("BEGIN IMMEDIATE")
            state = self._apply(db, records)
            db.execute(UPDATE_STATE, (*state, _sum(state)))
            db.execute("COMMIT")
        except (sqlite3.Error, OverflowError) as error:
            full = getattr(error, "sqlite_errorcode", None) == sqlite3.SQLITE_FULL
            reason = "the disk is full" if full else _line(error)
            self.close(f"a save failed: {reason}")
            raise StoreFailed(f"cannot save to {self._file}: {reason}") from None
        except BaseException:
            self.close("a save was broken off")
            raise
        self._state = state

    def close(self, why: str = "it was closed") -> None:
        """Release the directory. May be called again."""
        if self._lock < 0:
            return
        self._why_closed = why
        if self._db is not None:
            with suppress(sqlite3.Error):  # a transaction left open is rolled back
                self._db.close()
            self._db = None
        os.close(self._lock)
        self._lock = -1

    # ---- opening

    def _check_header(self) -> None:
        """Refuse a newer format before SQLite opens the file, which would checkpoint its WAL."""
        with suppress(FileNotFoundError), self._file.open("rb") as file:
            header = file.read(_SQLITE_HEADER.size).ljust(_SQLITE_HEADER.size, b"\0")
            version, application = _SQLITE_HEADER.unpack(header)
            if application == APPLICATION_ID:
                FORMAT.check(version, f"data directory {self.path}")

    def _open(self, cluster: str, node: NodeId | None, adopt: bool) -> None:
        # The transactions are ours to begin and end; nobody else is to be waited for.
        db = self._db = sqlite3.connect(self._file, timeout=0, isolation_level=None)
        # Exclusive: no tool writes next to us, and the WAL's index lives in our memory instead of a shared file.
        db.execute("PRAGMA locking_mode = EXCLUSIVE")
        db.execute("PRAGMA cell_size_check = ON")
        known = os.pread(self._lock, 64, 0).decode(errors="replace").strip()
        new = _one(db, "SELECT count(*) FROM sqlite_master") == 0
        if new and (known or node is None):
            self._refuse(f"has lost its log: {REMEDY_OF_LOST}", ExitCode.FAILED)
        if new:
            db.execute(f"PRAGMA page_size = {PAGE_BYTES}")
        else:
            (version,) = db.execute("PRAGMA user_version").fetchone()  # the WAL may be ahead of the header
            if _one(db, "PRAGMA application_id") != APPLICATION_ID or version < 1:
                self._refuse("was not written by this version of zlb")
            FORMAT.check(version, f"data directory {self.path}")
        if _one(db, "PRAGMA journal_mode = WAL") != "wal":
            self._refuse("cannot be used: SQLite keeps no write-ahead log there")
        db.execute("PRAGMA synchronous = FULL")  # the WAL is synced at each commit
        db.execute("PRAGMA fullfsync = ON")  # macOS: without it the drive's own cache is not written out
        db.execute("PRAGMA checkpoint_fullfsync = ON")
        # on in some builds: it would write zeros over what is trimmed
        db.execute("PRAGMA secure_delete = OFF")
        db.execute(f"PRAGMA wal_autocheckpoint = {WAL_PAGES}")
        db.execute(f"PRAGMA journal_size_limit = {WAL_BYTES_KEPT}")
        if node is None:
            self._check_cluster(db, cluster)
        elif new:
            self._create(db, cluster, node)
        else:
            self._check_cluster(db, cluster)
            self._check_owner(db, node, adopt, known)
        # What a crashed process left in the WAL may be readable and yet not on the disk, if its last fsync failed:
        # written once more, to the main file, it is before anyone acts on it.
        if _one(db, "PRAGMA wal_checkpoint(TRUNCATE)") != 0:
            self._refuse("is used by another process")
        self._state = self._read_state(db)

    def _create(self, db: sqlite3.Connection, cluster: str, node: NodeId) -> None:
        directory = secrets.token_hex(16)
        db.execute("BEGIN IMMEDIATE")
        for statement in SCHEMA.split(";"):
            db.execute(statement)
        db.execute(INSERT_OWNER, (cluster, node))
        _record_identity(db, directory, identify_file(self._file))
        db.execute(INSERT_STATE, (*_StoredState(), _sum(_StoredState())))
        db.execute(f"PRAGMA application_id = {APPLICATION_ID}")
        db.execute(f"PRAGMA user_version = {FORMAT.version}")
        db.execute("COMMIT")
        # After the log itself: from now on a directory without one has lost it.
        self._remember(directory)

    def _remember(self, directory: str) -> None:
        os.pwrite(self._lock, directory.encode() + b"\n", 0)
        os.fsync(self._lock)
        sync_folder(self.path)

    def _check_cluster(self, db: sqlite3.Connection, cluster: str) -> None:
        ((found,),) = db.execute("SELECT cluster FROM owner").fetchall()
        if found != cluster:
            self._refuse(f"belongs to cluster {found!r}, not to {cluster!r}")

    def _check_owner(self, db: sqlite3.Connection, node: NodeId, adopt: bool, known: str) -> None:
        ((_, its_node, directory, device, filesystem, inode),) = db.execute("SELECT * FROM owner").fetchall()
        if its_node != node:
            self._refuse(f"belongs to node {its_node!r}, not to {node!r}")
        here = identify_file(self._file)
        there = FileIdentity(device, filesystem, inode, _read_birth_ns(db, directory))
        # The lock file is written after the log is created. It is empty if the first start ended between the two.
        same = here.matches(there, os.fstat(self._lock).st_mtime_ns) and known in ("", directory)
        if not same and not adopt:
            self._refuse(
                "is a copy, or was moved or restored: start with --adopt if this is the tracker's latest state and no "
                f"other copy will ever run; otherwise {REMEDY}"
            )
        if not same:
            self.adopted, directory = True, secrets.token_hex(16)
        if not same or here != there:
            db.execute("BEGIN IMMEDIATE")
            _record_identity(db, directory, here)
            db.execute("COMMIT")
        if known != directory:
            self._remember(directory)

    # ---- reading

    def _read(self, db: sqlite3.Connection) -> Saved:
        if (found := _one(db, "PRAGMA quick_check(1)")) != "ok":
            raise ValueError(found)
        state = self._state = self._read_state(db)
        snapshot = self._read_snapshot(db, state)
        entries = tuple(self._read_entries(db, state))
        return Saved(Vote(state.term, state.voted_for), snapshot, state.first, entries)

    def _read_state(self, db: sqlite3.Connection) -> _StoredState:
        rows = db.execute("SELECT * FROM state").fetchall()
        if len(rows) != 1 or _sum(state := _StoredState(*rows[0][:-1])) != rows[0][-1]:
            raise ValueError("its state fails its checksum")
        return state

    def _read_snapshot(self, db: sqlite3.Connection, state: _StoredState) -> Snapshot | None:
        rows = db.execute("SELECT * FROM snapshot").fetchall()
        if not rows and state.snapshot is None:
            return None
        if len(rows) != 1:
            raise ValueError(f"{len(rows)} snapshots")
        index, term, time_ns, text, data, trimmed, replaces_log, kept = rows[0]
        found = _sum(
            (index, term, time_ns, text, trimmed, replaces_log), data if type(data) is bytes else b""
        )
        if type(data) is not bytes or not found == kept == state.snapshot:
            raise ValueError("its snapshot fails its checksum")
        voters, learners = json.loads(text)
        configuration = Configuration(tuple(voters), tuple(learners))
        return Snapshot(index, term, time_ns, configuration, data, trimmed, bool(replaces_log))

    def _read_entries(self, db: sqlite3.Connection, state: _StoredState) -> Iterator[Entry]:
        expected = state.first
        for index, term, kind, time_ns, data, kept in db.execute("SELECT * FROM entry ORDER BY idx"):
            if index != expected:
                raise ValueError(f"entry {expected} is missing or entry {index} should not be there")
            try:
                sound = (
                    type(data) is bytes
                    and crc32(data, crc32(_entry_head(index, term, kind, time_ns))) == kept
                )
            except struct.error:  # not even numbers
                sound = False
            if not sound:
                raise ValueError(f"entry {index} fails its checksum")
            yield Entry(term, KINDS[kind], time_ns, data)
            expected += 1
        if expected != state.last + 1:
            raise ValueError(f"entries {expected} to {state.last} are missing")

    # ---- writing

    def _apply(self, db: sqlite3.Connection, records: Sequence[ReplicaRecord]) -> _StoredState:
        """Write `records` to the tables. Return the state after them."""
        state = self._state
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
                    state = self._put_snapshot(db, state, record)
        _flush(db, rows)
        return state

    def _put_snapshot(self, db: sqlite3.Connection, state: _StoredState, snapshot: Snapshot) -> _StoredState:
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

    # ---- giving up

    def _usable(self) -> sqlite3.Connection:
        if self._db is None:
            raise StoreFailed(f"the store in {self.path} is closed: {self._why_closed}")
        return self._db

    def _refuse(self, why: str, exit_code: ExitCode = ExitCode.USAGE) -> NoReturn:
        self.close(f"it {why}")
        raise ZlbError(f"data directory {self.path} {why}", exit_code) from None

    def _raise_damaged(self, error: Exception) -> NoReturn:
        code = getattr(error, "sqlite_errorcode", None)
        if code == sqlite3.SQLITE_BUSY:
            self._refuse("is used by another process")
        if code == sqlite3.SQLITE_FULL:
            self._refuse("cannot be used: the disk is full", ExitCode.FAILED)
        self._refuse(f"is damaged ({_line(error)}) and was left as it is: {REMEDY_OF_LOST}", ExitCode.FAILED)


def _one(db: sqlite3.Connection, query: str) -> object:
    """Return the first column of the first row."""
    row: tuple[object, ...] = db.execute(query).fetchone()
    return row[0]


def _line(error: Exception) -> str:
    """Return an error in one line, with SQLite's name for it if there is one."""
    name = getattr(error, "sqlite_errorname", None)
    return " ".join(str(error).split()) + (f", {name}" if name else "")


# CRC-32, here and for entries: it is against accidents, not against people, who could mend any sum; all bursts up to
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


def _read_birth_ns(db: sqlite3.Connection, directory: str) -> int:
    if not _one(db, "SELECT count(*) FROM sqlite_master WHERE name = 'birth'"):
        return 0
    row = db.execute("SELECT time_ns FROM birth WHERE directory = ?", (directory,)).fetchone()
    return row[0] if row else 0


def _record_identity(db: sqlite3.Connection, directory: str, log: FileIdentity) -> None:
    """Record which file holds the log, within the caller's transaction."""
    update = "UPDATE owner SET directory = ?, device = ?, filesystem = ?, inode = ?"
    db.execute(update, (directory, log.device, log.filesystem, log.inode))
    db.execute(CREATE_BIRTH)
    db.execute("DELETE FROM birth")
    db.execute("INSERT INTO birth VALUES (?, ?)", (directory, log.birth_ns))


def _make_directory(path: Path) -> None:
    """Create a directory and its parents durably."""
    missing = [level for level in (path, *path.parents) if not level.exists()]
    path.mkdir(parents=True, exist_ok=True)
    for level in missing:
        sync_folder(level.parent)
