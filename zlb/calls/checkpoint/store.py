"""The file of a map's checkpoint: an SQLite database, which one process at a time has open.

It has a rollback journal instead of a write-ahead log, so that it works on network file systems, and is complete
without a second file when it is copied after a crash.
"""

from __future__ import annotations

import json
import os
import sqlite3
import struct
import threading
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path

from zlb.core.errors import ExitCode, ZlbError
from zlb.core.formats import StoredFormat
from zlb.drivers.system.private_files import is_own_temporary

FORMAT = StoredFormat("map checkpoint", 1)
APPLICATION_ID = int.from_bytes(b"zlbm")
HEADER = struct.Struct(">16s44xI4xI")
"""SQLite's mark, `user_version` and `application_id`."""
PIECE_BYTES = 64 << 20
"""A result is stored in pieces, because an SQLite value holds less than 1 GB."""
BUSY_S = 2.0
"""How long to wait for a writer that may be about to close the file."""
SCHEMA = (
    f"PRAGMA application_id = {APPLICATION_ID}",
    f"PRAGMA user_version = {FORMAT.version}",
    "CREATE TABLE IF NOT EXISTS code (part TEXT PRIMARY KEY, digest BLOB NOT NULL)",
    """CREATE TABLE IF NOT EXISTS results (
        key BLOB NOT NULL, occurrence INTEGER NOT NULL, piece INTEGER NOT NULL, outputs TEXT, pickle BLOB NOT NULL,
        PRIMARY KEY (key, occurrence, piece))""",
)

CallKey = tuple[bytes, int]
"""The digest of a call's arguments, and how many earlier calls of the map have the same."""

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
        self._connections: list[sqlite3.Connection] = []
        with _closed:
            if not _closed.wait_for(lambda: self._path not in _open_paths, BUSY_S):
                raise self._refuse(
                    "is in use by another map of this program: give each map a file of its own"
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
        db = self._db = self._connect(str(self._path))
        db.execute("PRAGMA locking_mode = EXCLUSIVE")
        db.execute("PRAGMA fullfsync = ON")
        db.execute("BEGIN EXCLUSIVE")
        for statement in SCHEMA if not db.execute("PRAGMA user_version").fetchone()[0] else ():
            db.execute(statement)
        self.is_empty = db.execute("SELECT 1 FROM results LIMIT 1").fetchone() is None
        """Whether it had no results when it was opened or cleared."""
        # A temporary database counts the keys of this run, which would fill the memory in a dict.
        self._seen = self._connect("")
        self._seen.execute("PRAGMA journal_mode = OFF")
        self._seen.execute("CREATE TABLE seen (key BLOB PRIMARY KEY, repeats INTEGER) WITHOUT ROWID")

    def _connect(self, path: str) -> sqlite3.Connection:
        self._connections.append(sqlite3.connect(path, BUSY_S, check_same_thread=False))
        return self._connections[-1]

    def read_code(self) -> dict[str, bytes]:
        with self._using("read"):
            return dict(self._db.execute("SELECT part, digest FROM code"))

    def write_code(self, parts: dict[str, bytes], keeps_results: bool) -> None:
        with self._using("written"):
            if not keeps_results:
                self._db.execute("DELETE FROM results")
                self.is_empty = True
            self._db.execute("DELETE FROM code")
            self._db.executemany("INSERT INTO code VALUES (?, ?)", parts.items())
            self._db.commit()

    def find(self, digests: Sequence[bytes]) -> list[tuple[CallKey, bytes | None, list[str]]]:
        """Return for the next calls of this run their keys, and any stored result with its output files."""
        found: list[tuple[CallKey, bytes | None, list[str]]] = []
        with self._using("read"):
            if not self._connections:  # the map was cancelled while its input was being read
                return [((digest, 0), None, []) for digest in digests]
            for digest in digests:
                key = digest, self._count(digest)
                query = "SELECT outputs, pickle FROM results WHERE key = ? AND occurrence = ? ORDER BY piece"
                if rows := () if self.is_empty else self._db.execute(query, key).fetchall():
                    outputs, data = rows[0]
                    data = b"".join(piece for _, piece in rows) if len(rows) > 1 else data
                    found.append((key, data, json.loads(outputs) if outputs else []))
                else:
                    found.append((key, None, []))
        return found

    def _count(self, digest: bytes) -> int:
        if self._seen.execute("INSERT OR IGNORE INTO seen VALUES (?, 0)", (digest,)).rowcount:
            return 0
        self._seen.execute("UPDATE seen SET repeats = repeats + 1 WHERE key = ?", (digest,))
        return int(self._seen.execute("SELECT repeats FROM seen WHERE key = ?", (digest,)).fetchone()[0])

    def add(self, results: Sequence[tuple[CallKey, bytes]], outputs: Sequence[str]) -> None:
        names = json.dumps(outputs) if outputs else None
        pieces = (
            (*key, start // PIECE_BYTES, names, data[start : start + PIECE_BYTES])
            for key, data in results
            for start in range(0, len(data), PIECE_BYTES)
        )
        with self._using("written"):
            if not self.is_empty:  # a result whose files were lost is replaced
                query = "DELETE FROM results WHERE key = ? AND occurrence = ?"
                self._db.executemany(query, (key for key, _ in results))
            self._db.executemany("INSERT INTO results VALUES (?, ?, ?, ?, ?)", pieces)

    def commit(self) -> None:
        with self._using("written"):
            self._db.commit()

    def close(self) -> None:
        """Discard what was not committed."""
        with self._lock:
            while self._connections:
                with suppress(sqlite3.Error):  # then the next reader rolls back
                    self._connections.pop().close()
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
