"""The file of a map's checkpoint: an SQLite database, which one process at a time writes.

It has a rollback journal instead of a write-ahead log, so that it works on network file systems, and is complete
without a second file when it is copied after a crash.

Each result belongs to a version of the code, and only those of one version are in use. Results are only appended. Keys
are random, so an index in the file would make each commit rewrite a page or two for every result. The index is built
when a version is chosen instead, and takes 20 bytes of memory for each stored result.

A run begins its next transaction right after each commit, so it always holds the write lock and keeps a second writer
out. Others can read meanwhile: see `journal_tables.py`.

Format 1 had a single version, in the tables `code` and `shared_outputs`. Format 2 digested code by its instructions.
The first commit migrates either.
"""

import json
import logging
import os
import sqlite3
import threading
import time
from array import array
from bisect import bisect_left
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, contextmanager, suppress
from pathlib import Path
from typing import NamedTuple

from zlb.core.errors import ExitCode, ZlbError
from zlb.drivers.system.fresh_status import fresh_exists, fresh_stat
from zlb.drivers.system.private_files import create_file, is_own_temporary
from zlb.maps.checkpoint.code_versions import CodeVersion, KeyForm
from zlb.maps.checkpoint.journal_tables import (
    FORMAT,
    JOURNAL_SCHEMA,
    RELOCK_S,
    has_open_job,
    make_durable,
)
from zlb.maps.checkpoint.stored_outputs import StoredOutput
from zlb.maps.older import checkpoint_1
from zlb.store.versions import sign_copy
from zlb.workspace.inputs.checkpoint_files import APPLICATION_ID, HEADER

PIECE_BYTES = 64 << 20
"""A result is stored in pieces, because an SQLite value holds less than 1 GB."""
ROWS_PER_QUERY = 512
"""A query for each row would take a third of the time of resuming. SQLite before 3.32 allows 999 parameters."""
BUSY_S = 2.0
"""How long to wait for a writer that may be about to close the file."""
LAST_COMMIT_S = 60.0
"""How long the last commit waits for readers."""
HAND_OVER_S = 60.0
"""How long an earlier map of this process may take to write its last results."""
FORMAT_1_SCHEMA = (
    f"PRAGMA application_id = {APPLICATION_ID}",
    "CREATE TABLE code (part TEXT PRIMARY KEY, digest BLOB NOT NULL)",
    "CREATE TABLE shared_outputs (name BLOB PRIMARY KEY)",
    """CREATE TABLE results (
        id INTEGER PRIMARY KEY,
        tag INTEGER,     -- the first 8 bytes of the key; NULL in the further pieces of a result, which follow it
        number INTEGER,  -- of the call in its map, which orders the results of equal arguments
        key BLOB,        -- followed by a digest of the order of dicts, if the arguments are not all scalars
        pieces INTEGER, outputs TEXT, pickle BLOB NOT NULL)""",
)
TO_FORMAT_2 = (
    "PRAGMA user_version = 2",
    "ALTER TABLE results ADD COLUMN version INTEGER DEFAULT 1",
    "ALTER TABLE results ADD COLUMN inputs TEXT",  # see `NewRow.inputs`
    "CREATE TABLE versions (id INTEGER PRIMARY KEY, record TEXT NOT NULL)",  # a `CodeVersion` as JSON
    *JOURNAL_SCHEMA,
    "DROP TABLE code",
    "DROP TABLE shared_outputs",
)
TO_FORMAT_3 = (
    "PRAGMA user_version = 3",
    "ALTER TABLE results ADD COLUMN python TEXT",  # which has computed the key from syntax trees
    "ALTER TABLE results ADD COLUMN alias BLOB",  # replaces the key for lookups: see `foreign_results.py`
    "CREATE TABLE reads (version INTEGER, name BLOB, record TEXT, PRIMARY KEY (version, name)) WITHOUT ROWID",
)
"""New files take the same way from format 1, so that there is only one layout."""

log = logging.getLogger("zlb")


class StoredRow(NamedTuple):
    """A result that was read from a checkpoint."""

    row: int
    data: bytes
    outputs: Sequence[StoredOutput]
    order: bytes
    inputs: Sequence[Sequence[str]]
    python: str | None


class NewRow(NamedTuple):
    """A result that has yet to be written to a checkpoint."""

    number: int
    key: bytes
    data: bytes
    inputs: Sequence[Sequence[str]]
    """The files that plain paths among the arguments named, as `watched_inputs.describe_files` returns them."""


_open_stores: dict[Path, CheckpointDatabase] = {}
"""SQLite's locks belong to the process, and are lost when any descriptor of the file is closed. So a file that this
process has open must be closed before its header is read."""
_closed = threading.Condition()


class CheckpointDatabase:
    """An open checkpoint file.

    All methods raise `ZlbError`. Changes take effect at `commit`. Several threads may use it.

    A read-only store neither creates nor changes a file, and only its reading methods may be called.

    `hand_over` makes the owner close this store soon, because a newer map of this process wants the file. Without it,
    that map waits for a while, and then fails.
    """

    def __init__(
        self,
        path: str | os.PathLike[str],
        is_read_only: bool = False,
        hand_over: Callable[[], None] | None = None,
    ) -> None:
        self.name = f"the checkpoint {os.fspath(path)}"
        self.path = Path(path).resolve()
        self.is_read_only = is_read_only
        self._hand_over = hand_over
        self.versions: list[CodeVersion] = []
        """Those that have results, the most recently used one first."""
        self.counts: dict[int, int] = {}
        """The number of results of each."""
        self.has_changes = False
        """Since the latest commit."""
        self._has_warned_of_reader = False
        self._version = 0
        self._python: str | None = None
        self._lock = threading.RLock()
        self._tags, self._rows = array("q"), array("q")
        """The index: the tags of earlier runs' results in ascending order, and the row of each."""
        self._taken = array("I")
        """At the first place of each tag, how many of its results this run has used."""
        self._status: os.stat_result | None = None
        """Of the file after the latest commit. None if it is no longer watched."""
        self._claim_path()
        try:
            with self._using("opened"):
                self._open()
        except BaseException:
            self.close()
            raise

    def _claim_path(self) -> None:
        """An earlier map may be about to end. Otherwise it is a leftover, such as that of a notebook cell."""
        with _closed:
            _closed.wait_for(lambda: self.path not in _open_stores, BUSY_S)
            if (earlier := _open_stores.get(self.path)) and not self.is_read_only:
                if earlier._hand_over:
                    earlier._hand_over()
                _closed.wait_for(lambda: self.path not in _open_stores, HAND_OVER_S)
            if self.path in _open_stores:
                raise self._refuse(
                    "is in use by another map of this program: close() its results, or choose another file"
                )
            _open_stores[self.path] = self

    def _check_header(self) -> None:
        with open(self.path, "rb") as file:
            header = file.read(HEADER.size)
        if header:
            mark, version, application = HEADER.unpack(header.ljust(HEADER.size))
            if (mark, application) != (b"SQLite format 3\0", APPLICATION_ID):
                raise self._refuse(
                    "is not a checkpoint of a map, and was left unchanged: choose another file"
                )
            FORMAT.check(version, self.name)
        if not is_own_temporary(self.path):
            raise self._refuse("belongs to another user, and contains pickles: copy it if you trust them")

    def _connect(self) -> None:
        self._db = sqlite3.connect(self.path, timeout=BUSY_S, check_same_thread=False)
        if not self.is_read_only:
            make_durable(self._db)
            self._db.execute("BEGIN IMMEDIATE")
            if has_open_job(self._db):  # if that is alive, we have slipped in between two of its transactions
                self._db.rollback()
                time.sleep(RELOCK_S)
                self._db.execute("BEGIN IMMEDIATE")
            self._status = self.path.stat()

    def _open(self) -> None:
        if not fresh_exists(self.path):
            if self.is_read_only:
                return
            with suppress(FileExistsError):
                os.close(create_file(self.path, 0o600))
        self._check_header()
        self._connect()
        db = self._db
        (found,) = db.execute("PRAGMA user_version").fetchone()
        if not found and self.is_read_only:
            return
        if not found:
            for statement in FORMAT_1_SCHEMA:
                db.execute(statement)
        if found > 1:
            versions = [CodeVersion.decode(*row) for row in db.execute("SELECT id, record FROM versions")]
        else:
            versions = [checkpoint_1.read_version(db)]
        if found < FORMAT.version:
            self._migrate(found)
        if found <= 1 and not self.is_read_only:
            self.write_version(versions[0])
        self.counts = dict(
            db.execute("SELECT version, count(*) FROM results WHERE tag NOT NULL GROUP BY version")
        )
        self.versions = [version for version in versions if version.number in self.counts]
        self.versions.sort(key=lambda version: -version.last_run)

    def _migrate(self, found: int) -> None:
        self.has_changes = True
        statements = TO_FORMAT_3 if found == 2 else TO_FORMAT_2 + TO_FORMAT_3
        for statement in checkpoint_1.list_views(found) if self.is_read_only else statements:
            self._db.execute(statement)

    def use_version(self, number: int, form: KeyForm) -> None:
        """Find and add results of this version from now on. New ones have keys of this form."""
        self._version = number
        self._python = form.python if form.is_of_syntax else None
        query = "SELECT tag, id FROM results WHERE tag NOT NULL AND version = ? ORDER BY tag, number, id"
        with self._using("read"):
            if number in self.counts:
                for tag, row in self._db.execute(query, [number]):
                    self._tags.append(tag)
                    self._rows.append(row)
        self._taken = array("I", [0]) * len(self._tags)

    def write_version(self, version: CodeVersion) -> None:
        with self.writing():
            self._db.execute(
                "INSERT OR REPLACE INTO versions VALUES (?, ?)", (version.number, version.encode())
            )

    def take(self, keys: Sequence[bytes | None]) -> list[StoredRow | None]:
        """Return a result of an earlier run for each key. Each is returned once, so repeated items stay separate."""
        with self._using("read"):
            if not self._tags:
                return [None] * len(keys)
            rows = [self._claim_row(key) if key else 0 for key in keys]
            records = {record[0]: record for record in self._select(list(filter(None, rows)))}
            return [
                self._to_stored(key, *records[row]) if key and row else None
                for key, row in zip(keys, rows, strict=True)
            ]

    def claim(self, key: bytes) -> int:
        """Like `take` for one key, but return only the id of the row; 0 if there is none."""
        with self._using("read"):
            return self._claim_row(key)

    def _claim_row(self, key: bytes) -> int:
        """Return the id of the next unused row with the tag of `key`; 0 if there is none."""
        tags = self._tags
        tag = _tag(key)
        if (first := bisect_left(tags, tag)) == len(tags):
            return 0
        if (index := first + self._taken[first]) == len(tags) or tags[index] != tag:
            return 0
        self._taken[first] += 1
        return self._rows[index]

    def read_row(self, row: int, key: bytes) -> StoredRow | None:
        with self._using("read"):
            return self._to_stored(key, *next(self._select([row])))

    def adopt(self, row: int, alias: bytes | None) -> None:
        """Note that this Python can compute a result's key, or else find it by `alias` from the next run on."""
        query = (
            "UPDATE results SET python = ?, alias = coalesce(?, alias), tag = coalesce(?, tag) WHERE id = ?"
        )
        with self.writing():
            if self._tags:
                self._db.execute(query, (self._python, alias, alias and _tag(alias), row))

    def _select(
        self, rows: list[int]
    ) -> Iterator[tuple[int, bytes, int, str | None, str | None, bytes, str | None]]:
        columns = "id, coalesce(alias, key), pieces, outputs, inputs, pickle, python"
        for start in range(0, len(rows), ROWS_PER_QUERY):
            some = rows[start : start + ROWS_PER_QUERY]
            marks = ",".join("?" * len(some))
            query = f"SELECT {columns} FROM results WHERE id IN ({marks})"
            yield from self._db.execute(query, some).fetchall()

    def _to_stored(
        self,
        key: bytes,
        row: int,
        whole_key: bytes,
        pieces: int,
        outputs: str | None,
        inputs: str | None,
        data: bytes,
        python: str | None,
    ) -> StoredRow | None:
        if pieces > 1:
            query = "SELECT pickle FROM results WHERE id >= ? ORDER BY id LIMIT ?"
            data = b"".join(piece for (piece,) in self._db.execute(query, (row, pieces)))
        files = [StoredOutput(*output) for output in json.loads(outputs)] if outputs else ()
        if not whole_key.startswith(key):
            return None
        return StoredRow(
            row, data, files, whole_key[len(key) :], json.loads(inputs) if inputs else (), python
        )

    def list_outputs(self) -> list[StoredOutput]:
        """Return the files of the results of all versions."""
        with self.reading() as db:
            rows = db.execute("SELECT outputs FROM results WHERE outputs NOT NULL") if db else ()
            return [StoredOutput(*output) for (outputs,) in rows for output in json.loads(outputs)]

    def remove(self, row: int) -> None:
        with self.writing():
            if self._tags:
                query = (
                    "DELETE FROM results WHERE id >= ? AND id < ? + (SELECT pieces FROM results WHERE id = ?)"
                )
                self._db.execute(query, (row, row, row))

    def replace_inputs(self, row: int, inputs: Sequence[Sequence[str]]) -> None:
        with self.writing():
            if self._tags:
                self._db.execute("UPDATE results SET inputs = ? WHERE id = ?", (json.dumps(inputs), row))

    def add(self, results: Sequence[NewRow], outputs: Sequence[StoredOutput]) -> None:
        names = json.dumps(outputs) if outputs else None
        rows: list[tuple[object, ...]] = []
        for number, key, data, inputs in results:
            starts = range(0, len(data), PIECE_BYTES)
            described = json.dumps(inputs) if inputs else None
            first = data[:PIECE_BYTES]
            rows.append(
                (_tag(key), number, key, len(starts), names, first, self._version, described, self._python)
            )
            pieces = (memoryview(data)[start : start + PIECE_BYTES] for start in starts[1:])
            rows += ((*[None] * 5, piece, self._version, None, None) for piece in pieces)
        with self.writing():
            self._db.executemany("INSERT INTO results VALUES (NULL, ?, ?, ?, ?, ?, ?, ?, ?, ?, NULL)", rows)

    def commit(self, is_last: bool = True) -> bool:
        """Return False if a reader that holds the file for long has postponed a commit that is not the last."""
        with self._using("written"):
            self._db.execute(f"PRAGMA busy_timeout = {int((LAST_COMMIT_S if is_last else BUSY_S) * 1000)}")
            try:
                self._db.commit()
            except sqlite3.OperationalError as error:
                if is_last or error.sqlite_errorcode & 0xFF != sqlite3.SQLITE_BUSY:
                    raise
                if not self._has_warned_of_reader:
                    self._has_warned_of_reader = True
                    log.warning("new results are not saved while another program keeps %s locked", self.name)
                return False
            self.has_changes = False
            self._check_in_place()
            if not self._db.in_transaction:
                self._db.execute("BEGIN IMMEDIATE")
        return True

    def _check_in_place(self) -> None:
        if self._status is None:
            return
        if fresh_exists(self.path) and os.path.samestat(self.path.stat(), self._status):
            self._status = self.path.stat()
        elif self.path.parent.is_dir():
            self._write_again()
        else:
            self._status = None
            self._db.rollback()
            self._db.execute("PRAGMA journal_mode = MEMORY")  # SQLite would refuse to create its journal
            log.warning("the folder of %s was moved or removed: later runs will not find it there", self.name)

    def _write_again(self) -> None:
        """Put the open database back under its name. What has taken its place is kept beside it."""
        what = "was removed during this run"
        with suppress(FileNotFoundError):
            os.rename(self.path, kept := self.path.with_name(f"{self.path.name}.replaced-{time.time_ns()}"))
            what = f"was replaced during this run by what is now {kept.name}"
        os.close(create_file(self.path, 0o600))
        self._db.rollback()  # it has no changes, and a source that is being written cannot be copied
        with closing(sqlite3.connect(self.path)) as copy:
            copy.execute("PRAGMA journal_mode = MEMORY")  # the journal's name still belongs to the old file
            self._db.backup(copy)
        self._db.close()
        self._connect()
        log.warning("%s %s, and has been written again with all results", self.name, what)

    def close(self) -> None:
        """Discard what was not committed."""
        # After an error the next reader rolls back. There is no connection if the file was never opened.
        with self._lock, suppress(sqlite3.Error, AttributeError):
            del self._tags[:]  # the input may still be being read
            self._db.close()
        with _closed:
            if _open_stores.get(self.path) is self:
                del _open_stores[self.path]
            _closed.notify_all()

    @contextmanager
    def reading(self) -> Iterator[sqlite3.Connection | None]:
        """Yield the connection; None if there are no results, in which case the file need not exist."""
        with self._using("read"):
            yield self._db if self.counts else None

    @contextmanager
    def writing(self) -> Iterator[sqlite3.Connection]:
        """Yield the connection, for changes that the next commit makes durable."""
        with self._using("written"):
            if self._status and not self.has_changes:
                self._check_untouched(self._status)
                self._check_in_place()
            self.has_changes = True
            yield self._db

    def _check_untouched(self, known: os.stat_result) -> None:
        """Notice a copy that was written over the file, for which SQLite's lock is no obstacle."""
        with suppress(FileNotFoundError):
            now = fresh_stat(self.path)
            has_changed = sign_copy(now) != sign_copy(known)
            if has_changed and os.path.samestat(now, known):
                log.warning(
                    "%s was modified by another program during this run, and may be damaged", self.name
                )

    @contextmanager
    def _using(self, action: str) -> Iterator[None]:
        try:
            with self._lock:
                yield
        except (sqlite3.Error, OSError) as error:
            code = getattr(error, "sqlite_errorcode", 0) & 0xFF
            if code == sqlite3.SQLITE_BUSY:
                raise self._refuse(
                    "is in use by another program: stop that, or choose another file"
                ) from None
            text = f"{self.name} cannot be {action}: {getattr(error, 'strerror', None) or error}"
            if action == "written":
                text += ". Earlier results are intact: free some space and run again"
            raise ZlbError(text, ExitCode.USAGE if action == "opened" else ExitCode.FAILED) from None

    def _refuse(self, why: str) -> ZlbError:
        return ZlbError(f"{self.name} {why}", ExitCode.USAGE)


def _tag(key: bytes) -> int:
    return int.from_bytes(key[:8], signed=True)
