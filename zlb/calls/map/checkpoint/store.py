"""The file of a map's checkpoint: an SQLite database, which one process at a time has open.

It has a rollback journal instead of a write-ahead log, so that it works on network file systems, and is complete
without a second file when it is copied after a crash.

Results are only appended. Keys are random, so an index in the file would make each commit rewrite a page or two for
every result. The index is built when the file is opened instead, and takes 20 bytes of memory for each stored result.
"""

from __future__ import annotations

import json
import os
import sqlite3
import struct
import threading
from array import array
from bisect import bisect_left
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import NamedTuple

from zlb.calls.map.checkpoint.stored_outputs import StoredOutput
from zlb.core.errors import ExitCode, ZlbError
from zlb.core.formats import StoredFormat
from zlb.drivers.system.private_files import is_own_temporary

FORMAT = StoredFormat("map checkpoint", 1)
APPLICATION_ID = int.from_bytes(b"zlbm")
HEADER = struct.Struct(">16s44xI4xI")
"""SQLite's mark, `user_version` and `application_id`."""
PIECE_BYTES = 64 << 20
"""A result is stored in pieces, because an SQLite value holds less than 1 GB."""
ROWS_PER_QUERY = 512
"""A query for each row would take a third of the time of resuming. SQLite before 3.32 allows 999 parameters."""
BUSY_S = 2.0
"""How long to wait for a writer that may be about to close the file."""
SCHEMA = (
    f"PRAGMA application_id = {APPLICATION_ID}",
    f"PRAGMA user_version = {FORMAT.version}",
    "CREATE TABLE IF NOT EXISTS code (part TEXT PRIMARY KEY, digest BLOB NOT NULL)",
    "CREATE TABLE IF NOT EXISTS shared_outputs (name BLOB PRIMARY KEY)",
    """CREATE TABLE IF NOT EXISTS results (
        id INTEGER PRIMARY KEY,
        tag INTEGER,     -- the first 8 bytes of the key; NULL in the further pieces of a result, which follow it
        number INTEGER,  -- of the call in its map, which orders the results of equal arguments
        key BLOB,        -- followed by a digest of the order of dicts, if the arguments are not all scalars
        pieces INTEGER, outputs TEXT, pickle BLOB NOT NULL)""",
)


class StoredRow(NamedTuple):
    row: int
    data: bytes
    outputs: Sequence[StoredOutput]
    order: bytes


_open_paths: set[Path] = set()
"""SQLite's locks belong to the process, and are lost when any descriptor of the file is closed. So a file that this
process has open is refused before its header is read."""
_closed = threading.Condition()


class ResultStore:
    """All methods raise `ZlbError`. Changes take effect at `commit`. Several threads may use it."""

    def __init__(self, path: str | os.PathLike[str]) -> None:
        self.name = f"the checkpoint {os.fspath(path)}"
        self._path = Path(path).resolve()
        self._lock = threading.RLock()
        self._tags, self._rows = array("q"), array("q")
        """The index: the tags of earlier runs' results in ascending order, and the row of each."""
        self._taken = array("I")
        """At the first place of each tag, how many of its results this run has used."""
        with _closed:
            if not _closed.wait_for(lambda: self._path not in _open_paths, BUSY_S):
                raise self._refuse(
                    "is in use by another map of this program: close() its results, or choose another file"
                )
            _open_paths.add(self._path)
        try:
            with self._using("opened"):
                self._check_header()
                self._open()
        except BaseException:
            self.close()
            raise

    def _check_header(self) -> None:
        try:
            with open(self._path, "rb") as file:
                header = file.read(HEADER.size)
        except FileNotFoundError:
            self._path.touch()
            return
        if header:
            mark, version, application = HEADER.unpack(header.ljust(HEADER.size))
            if (mark, application) != (b"SQLite format 3\0", APPLICATION_ID):
                raise self._refuse(
                    "is not a checkpoint of a map, and was left unchanged: choose another file"
                )
            FORMAT.check(version, self.name)
        if not is_own_temporary(self._path):
            raise self._refuse("belongs to another user, and contains pickles: copy it if you trust them")

    def _open(self) -> None:
        db = self._db = sqlite3.connect(self._path, BUSY_S, check_same_thread=False)
        db.execute("PRAGMA locking_mode = EXCLUSIVE")
        db.execute("PRAGMA fullfsync = ON")
        db.execute("BEGIN EXCLUSIVE")
        for statement in SCHEMA if not db.execute("PRAGMA user_version").fetchone()[0] else ():
            db.execute(statement)
        for tag, row in db.execute("SELECT tag, id FROM results WHERE tag NOT NULL ORDER BY tag, number, id"):
            self._tags.append(tag)
            self._rows.append(row)
        self._taken = array("I", [0]) * len(self._tags)

    @property
    def is_empty(self) -> bool:
        """Whether it had no results when it was opened or cleared."""
        return not self._tags

    def read_code(self) -> dict[str, bytes]:
        with self._using("read"):
            return dict(self._db.execute("SELECT part, digest FROM code"))

    def write_code(self, parts: dict[str, bytes], keeps_results: bool) -> None:
        with self._using("written"):
            if not keeps_results:
                self._db.execute("DELETE FROM results")
                self._db.execute("DELETE FROM shared_outputs")
                del self._tags[:]
            self._db.execute("DELETE FROM code")
            self._db.executemany("INSERT INTO code VALUES (?, ?)", parts.items())
            self._db.commit()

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

    def _claim_row(self, key: bytes) -> int:
        """Return the id of the next unused row with the tag of `key`; 0 if there is none."""
        tags, tag = self._tags, _tag(key)
        if (first := bisect_left(tags, tag)) == len(tags):
            return 0
        if (index := first + self._taken[first]) == len(tags) or tags[index] != tag:
            return 0
        self._taken[first] += 1
        return self._rows[index]

    def _select(self, rows: list[int]) -> Iterator[tuple[int, bytes, int, str | None, bytes]]:
        for start in range(0, len(rows), ROWS_PER_QUERY):
            some = rows[start : start + ROWS_PER_QUERY]
            marks = ",".join("?" * len(some))
            query = f"SELECT id, key, pieces, outputs, pickle FROM results WHERE id IN ({marks})"
            yield from self._db.execute(query, some).fetchall()

    def _to_stored(
        self, key: bytes, row: int, whole_key: bytes, pieces: int, outputs: str | None, data: bytes
    ) -> StoredRow | None:
        if pieces > 1:
            query = "SELECT pickle FROM results WHERE id >= ? ORDER BY id LIMIT ?"
            data = b"".join(piece for (piece,) in self._db.execute(query, (row, pieces)))
        files = [StoredOutput(*output) for output in json.loads(outputs)] if outputs else ()
        return StoredRow(row, data, files, whole_key[len(key) :]) if whole_key.startswith(key) else None

    def read_shared_outputs(self) -> set[str]:
        """Return the names of the files that several calls of one map have written."""
        with self._using("read"):
            return {os.fsdecode(name) for (name,) in self._db.execute("SELECT name FROM shared_outputs")}

    def add_shared_outputs(self, names: Iterable[str]) -> None:
        with self._using("written"):
            rows = [(os.fsencode(name),) for name in names]
            self._db.executemany("INSERT OR IGNORE INTO shared_outputs VALUES (?)", rows)

    def remove(self, row: int) -> None:
        with self._using("written"):
            if self._tags:
                query = (
                    "DELETE FROM results WHERE id >= ? AND id < ? + (SELECT pieces FROM results WHERE id = ?)"
                )
                self._db.execute(query, (row, row, row))

    def add(self, results: Sequence[tuple[int, bytes, bytes]], outputs: Sequence[StoredOutput]) -> None:
        """Append results, each with the number and key of its call."""
        names = json.dumps(outputs) if outputs else None
        rows: list[tuple[object, ...]] = []
        for number, key, data in results:
            starts = range(0, len(data), PIECE_BYTES)
            rows.append((_tag(key), number, key, len(starts), names, data[:PIECE_BYTES]))
            rows += ((*[None] * 5, memoryview(data)[start : start + PIECE_BYTES]) for start in starts[1:])
        with self._using("written"):
            self._db.executemany("INSERT INTO results VALUES (NULL, ?, ?, ?, ?, ?, ?)", rows)

    def commit(self) -> None:
        with self._using("written"):
            self._db.commit()

    def close(self) -> None:
        """Discard what was not committed."""
        with (
            self._lock,
            suppress(sqlite3.Error, AttributeError),
        ):  # the next reader rolls back; it never opened
            del self._tags[:]  # the input may still be being read
            self._db.close()
        with _closed:
            _open_paths.discard(self._path)
            _closed.notify_all()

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
