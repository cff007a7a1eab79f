"""The journal's two tables, in a checkpoint or in a file of their own. Other processes read them during the run.

`jobs` has one row for each run that has used the file, with its latest summary. A file has one writer at a time, so the
attempts of a job are consecutive. A failed attempt stays in the table when its item is run again, by `zlb retry` or by
a later run, and then gets the position of the attempt that supersedes it.
"""

import os
import sqlite3
import time
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager
from pathlib import Path
from typing import NamedTuple

import msgspec
from msgspec.structs import astuple

from zlb.core.errors import ExitCode, ZlbError
from zlb.core.formats import MAP_CHECKPOINT
from zlb.core.job_summary import WHOLE_PAGE, Attempt, JobSummary, PageQuery
from zlb.core.limits import JOURNAL_PAGE_BYTES_MAX, JOURNAL_SEARCH_SPAN
from zlb.drivers.system.private_files import create_file
from zlb.workspace.inputs.checkpoint_files import APPLICATION_ID

FORMAT = MAP_CHECKPOINT
JOURNAL_VERSION = 2
"""That of a journal without results. Format 3 has changed only those."""
BUSY_S = 30.0
"""How long a reader waits for a commit, and the reverse."""
RELOCK_S = 0.15
"""A writer that has found its lock taken after a commit tries again within this time."""
COLUMNS = ", ".join(Attempt.__struct_fields__[:-1])
FAILED = "is_last AND cause != ''"
HAS_TEXT = " OR ".join(
    f"instr(lower({name}), lower(:text))" for name in ("item", "cause", "message", "output", "error")
)
JOURNAL_SCHEMA = (
    "CREATE TABLE jobs (job TEXT PRIMARY KEY, first INTEGER NOT NULL, summary BLOB NOT NULL)",
    f"CREATE TABLE attempts (position INTEGER PRIMARY KEY, {COLUMNS}, key BLOB, arguments BLOB, superseded_at INTEGER)",
    f"CREATE INDEX failures ON attempts (position) WHERE {FAILED}",
)


class NewAttempt(NamedTuple):
    """An attempt that has yet to be written to the journal."""

    attempt: Attempt
    key: bytes
    """Of its result in the checkpoint, if it has one."""
    arguments: bytes | None
    identity: bytes = b""
    """`ResultKey.values`, by which a later run knows the item whatever its text. A failure stores it as `key`."""


class _Failure(NamedTuple):
    """A last attempt that has failed, and that no later one has superseded."""

    number: int
    position: int
    names: tuple[str, bytes | None]
    """The text and the identity of its item."""


class JournalWriter:
    """The writer of one job's part. It works in the transactions of whoever has the file open."""

    def __init__(self, job: str) -> None:
        self._job = job
        self.position = 0
        """Of the latest attempt."""
        self._first = 0
        """The position of the job's first attempt; 0 until the file has been looked at."""
        self._failed: dict[str | bytes | None, dict[int, _Failure]] = {}
        """The failures from before this process, by each of their names and then by position."""

    def _begin(self, db: sqlite3.Connection) -> None:
        self.position = find_last_position(db)
        known = db.execute("SELECT first FROM jobs WHERE job = ?", [self._job]).fetchone()
        self._first = known[0] if known else self.position + 1
        query = f"SELECT item, key, number, position FROM attempts WHERE {FAILED} AND superseded_at IS NULL"
        for item, identity, number, position in db.execute(query):
            failure = _Failure(number, position, (item, identity))
            for name in failure.names:
                self._failed.setdefault(name, {})[position] = failure

    def add(self, db: sqlite3.Connection, attempts: Sequence[NewAttempt]) -> None:
        if not self._first:
            self._begin(db)
        rows = []
        for attempt, key, arguments, identity in attempts:
            self.position += 1
            stored_key = identity if attempt.cause else key
            rows.append((self.position, *astuple(attempt)[:-1], stored_key or None, arguments, None))
            if self._failed and attempt.is_last:
                self._supersede(db, attempt, identity)
        if rows:
            db.executemany(f"INSERT INTO attempts VALUES ({', '.join('?' * len(rows[0]))})", rows)

    def _supersede(self, db: sqlite3.Connection, attempt: Attempt, identity: bytes) -> None:
        """Another run may have numbered its items differently. Within one job, equal items stay separate."""
        failures = self._failed.get(identity) or self._failed.get(attempt.item, {})
        for number, position, names in failures.values():
            if position < self._first or number == attempt.number:
                db.execute(
                    "UPDATE attempts SET superseded_at = ? WHERE position = ?", (self.position, position)
                )
                for name in names:
                    del self._failed[name][position]
                return

    def save_summary(self, db: sqlite3.Connection, summary: JobSummary) -> None:
        row = self._job, self._first, msgspec.msgpack.encode(summary)
        db.execute(
            "INSERT INTO jobs VALUES (?, ?, ?) ON CONFLICT (job) DO UPDATE SET summary = excluded.summary",
            row,
        )


def find_last_position(db: sqlite3.Connection) -> int:
    return int(db.execute("SELECT coalesce(max(position), 0) FROM attempts").fetchone()[0])


def make_durable(db: sqlite3.Connection) -> None:
    """Let each commit survive a power failure. With a rollback journal, that takes syncing its directory too."""
    db.execute("PRAGMA synchronous = EXTRA")
    db.execute("PRAGMA fullfsync = ON")


def open_journal_file(path: Path, is_durable: bool = False) -> sqlite3.Connection:
    """Open or create a journal that is no checkpoint. Raise `OSError` or `sqlite3.Error`."""
    if not path.exists():
        os.close(create_file(path, 0o600))
    db = sqlite3.connect(path, timeout=BUSY_S, check_same_thread=False)
    try:
        if is_durable:
            make_durable(db)
        (version,) = db.execute("PRAGMA user_version").fetchone()
        FORMAT.check(version, path)
        if not version:
            marks = f"PRAGMA application_id = {APPLICATION_ID}", f"PRAGMA user_version = {JOURNAL_VERSION}"
            for statement in ("BEGIN", *marks, *JOURNAL_SCHEMA):
                db.execute(statement)
    except BaseException:
        db.close()
        raise
    return db


def read_summary(db: sqlite3.Connection, job: str = "") -> JobSummary | None:
    """Return that of a job, or of the latest one."""
    row = db.execute(
        "SELECT summary FROM jobs WHERE ? IN (job, '') ORDER BY rowid DESC LIMIT 1", [job]
    ).fetchone()
    return msgspec.msgpack.decode(row[0], type=JobSummary) if row else None


def read_attempts(
    db: sqlite3.Connection, job: str, after: int, only: str, query: PageQuery = WHOLE_PAGE
) -> list[Attempt]:
    """Return the next page of a job's attempts, or without `job` of all. `only` is an `AttemptFilter`."""
    first = 1
    last = 1 << 62
    if job:
        found = db.execute("SELECT first FROM jobs WHERE job = ?", [job]).fetchone()
        summary = read_summary(db, job)
        first, last = (found[0], summary.attempts) if found and summary else (1, 0)
    condition = {
        "all": "1",
        "failed": f"{FAILED} AND coalesce(superseded_at > :last, 1)",
        "succeeded": "is_last AND cause = ''",
    }[only]
    until = last
    if query.text:
        until = min(last, after + JOURNAL_SEARCH_SPAN)
        condition += f" AND ({HAS_TEXT})"
    select = f"""SELECT {COLUMNS}, position FROM attempts WHERE position > :after AND position <= :until AND {condition}
        ORDER BY position LIMIT {query.size}"""
    after = min(after, last)  # a peer may be asked for a position that SQLite cannot hold
    values = {"after": max(after, first - 1), "until": until, "last": last, "text": query.text}
    page: list[Attempt] = []
    size = 0
    for row in db.execute(select, values).fetchall():
        page.append(attempt := to_attempt(row))
        size += len(msgspec.msgpack.encode(attempt))
        if size > JOURNAL_PAGE_BYTES_MAX:
            break
    return page


def to_attempt(row: Sequence[object]) -> Attempt:
    return msgspec.convert(row, Attempt, strict=False)


@contextmanager
def open_to_read(path: Path) -> Iterator[sqlite3.Connection | None]:
    """Yield None if nothing has been committed to the file yet. Raise `ZlbError`.

    Read in short queries, because each one holds up the writer's next commit. The file is opened only through SQLite:
    closing any other descriptor would release the locks of a map in this process.
    """
    try:
        path.stat()
        # Not read-only, because it may have to roll back what a killed writer has left.
        db = sqlite3.connect(f"{path.resolve().as_uri()}?mode=rw", timeout=BUSY_S, uri=True)
        try:
            # In this order, because a writer's first commit may fall between the two.
            has_tables = bool(db.execute("SELECT 1 FROM sqlite_master LIMIT 1").fetchall())
            (application,) = db.execute("PRAGMA application_id").fetchone()
            if application != APPLICATION_ID and has_tables:
                raise sqlite3.DatabaseError("it is not a checkpoint of a map or of zlb run")
            FORMAT.check(db.execute("PRAGMA user_version").fetchone()[0], path)
            yield db if application else None
        finally:
            db.close()
    except (OSError, sqlite3.Error, msgspec.MsgspecError) as error:
        why = getattr(error, "strerror", None) or error
        raise ZlbError(f"{path} cannot be read: {why}", ExitCode.USAGE) from None


def has_journal(db: sqlite3.Connection) -> bool:
    """A checkpoint of format 1 has none, until a run migrates it."""
    return bool(db.execute("PRAGMA user_version").fetchone()[0] > 1)


def has_open_job(db: sqlite3.Connection) -> bool:
    """Return whether the latest run has not recorded its end: it is still going on, or was killed."""
    summary = read_summary(db) if has_journal(db) else None
    return summary is not None and summary.is_open and not summary.keeper


def is_being_written(path: Path) -> bool:
    """A run holds the write lock of its checkpoint all the time, except for a moment at each commit."""
    with closing(sqlite3.connect(path, timeout=0)) as db:
        try:
            for _ in range(2):
                db.execute("BEGIN IMMEDIATE")
                db.rollback()
                time.sleep(RELOCK_S)
        except sqlite3.OperationalError as error:
            return error.sqlite_errorcode & 0xFF == sqlite3.SQLITE_BUSY
    return False
