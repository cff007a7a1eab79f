"""The table `commits` in the journal of a job with a standby, which tells the other machine what to copy.

Pages alone cannot: they are deleted once they are collected, and the other machine must still learn that their items
have ended. Commits have random names, because a folder that is restored from a backup uses its positions again.
"""

import sqlite3
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from zlb.core.job_summary import Attempt
from zlb.jobs.stored.file_names import JOURNAL
from zlb.jobs.stored.formats import Record, decode, encode
from zlb.maps.checkpoint.journal_tables import COLUMNS, open_to_read, to_attempt

COMMITS_SCHEMA = (
    """CREATE TABLE IF NOT EXISTS commits (
        position INTEGER PRIMARY KEY, name TEXT UNIQUE, is_own INTEGER, ended INTEGER, record BLOB)""",
    "CREATE INDEX IF NOT EXISTS commits_by_side ON commits (is_own, position)",
)
COMMITS_PER_QUERY = 100
_OWN_AFTER = "is_own = 1 AND position > coalesce((SELECT position FROM commits WHERE name = ?), 0)"


class ResultCommit(Record):
    """What one transaction of a runner has stored."""

    name: str
    round: int
    pages: list[str]
    ends: list[tuple[int, bool]]
    """The number of each item that has ended, and whether it has failed."""
    size: int = 0
    """The bytes of the files that its pages name."""
    attempts_after: int = 0
    attempts_until: int = 0
    """These two positions enclose its rows of the table `attempts`, on the machine that has made it."""


class CommitLog:
    """The table `commits` of a journal. Methods raise `sqlite3.Error`, and leave the transaction to the caller."""

    def __init__(self, db: sqlite3.Connection) -> None:
        self.db = db

    def add_own(self, commit: ResultCommit) -> None:
        row = commit.name, len(commit.ends), encode(commit)
        self.db.execute("INSERT INTO commits VALUES (NULL, ?, 1, ?, ?)", row)

    def add_copied(self, name: str) -> None:
        self.db.execute("INSERT INTO commits VALUES (NULL, ?, 0, 0, NULL)", [name])

    def has(self, name: str) -> bool:
        return bool(self.db.execute("SELECT 1 FROM commits WHERE name = ?", [name]).fetchall())

    def find_last(self, is_own: bool) -> str:
        """Return the name of the latest commit among our own, or among the copied ones; empty if there is none."""
        query = "SELECT name FROM commits WHERE is_own = ? ORDER BY position DESC LIMIT 1"
        for (name,) in self.db.execute(query, [is_own]).fetchall():
            return str(name)
        return ""

    def list_own(self, after: str) -> list[ResultCommit]:
        """Return our next commits after the one named `after`, or our first ones if none has that name."""
        query = f"SELECT record FROM commits WHERE {_OWN_AFTER} ORDER BY position LIMIT {COMMITS_PER_QUERY}"
        return [decode(record, ResultCommit) for (record,) in self.db.execute(query, [after]).fetchall()]

    def list_attempts(self, commit: ResultCommit) -> list[Attempt]:
        query = f"SELECT {COLUMNS} FROM attempts WHERE position > ? AND position <= ? ORDER BY position"
        rows = self.db.execute(query, (commit.attempts_after, commit.attempts_until)).fetchall()
        return list(map(to_attempt, rows))

    def count_own_items(self, after: str) -> int:
        query = f"SELECT total(ended) FROM commits WHERE {_OWN_AFTER}"
        return int(self.db.execute(query, [after]).fetchone()[0])


@contextmanager
def read_commit_log(folder: Path) -> Iterator[CommitLog]:
    """Open the commit log of the job in `folder` for reading. It exists from the job's creation on.

    Raise `FileNotFoundError` if the job has been deleted, and `ZlbError` if its journal cannot be read.
    """
    (folder / JOURNAL).stat()
    with open_to_read(folder / JOURNAL) as db:
        if db is None:
            raise sqlite3.DatabaseError("it is empty")
        yield CommitLog(db)
