"""Tells which of a job's deliveries of files a checkpoint has the results of.

Files are delivered at once, and results are committed up to a second later. A commit before each delivery would cost a
flush per call. So the checkpoint lists the deliveries with their results, in a table of their own, and
whatever else the job's record of changes has is undone before the checkpoint is resumed: see `resumption.py`.

A *marker* in the state directory names each job for which that may be needed. Without any, resuming opens nothing.
"""

import logging
import os
import sqlite3
from collections import Counter
from collections.abc import Callable, Collection, Container, Sequence
from hashlib import sha256
from pathlib import Path

from zlb.core import humanize
from zlb.maps.checkpoint.store import CheckpointDatabase, NewRow
from zlb.workspace import UNDO_FOLDER

AFTER_UNDO = ".undone"
"""Ends the name of a marker that `zlb undo` has left, rather than a killed run."""
MARKERS_PREFIX = "unsaved-"
NAMED_MAX = 200
"""The user has to check each of them."""
_SCHEMA = "CREATE TABLE IF NOT EXISTS deliveries (job TEXT, position INTEGER, item INTEGER, version INTEGER, key BLOB)"

ListLabels = Callable[[], Container[str] | None]
"""Returns the items of a run as its journal names them; None if they are not known before it."""

log = logging.getLogger("zlb")


def locate_markers(state_dir: Path, checkpoint: str | os.PathLike[str]) -> Path:
    """Return the directory with an empty file for each job."""
    return state_dir.absolute() / UNDO_FOLDER / f"{MARKERS_PREFIX}{name_checkpoint(checkpoint)}"


def name_checkpoint(checkpoint: str | os.PathLike[str]) -> str:
    return sha256(os.fsencode(os.path.realpath(checkpoint))).hexdigest()[:32]


def warn_of_repetition(checkpoint: Path, names: Sequence[str]) -> None:
    text = "the last run with %s was stopped just after it had changed %s, which cannot be undone. %s"
    listed = humanize.text(humanize.list_some(names, NAMED_MAX))
    log.warning(text, checkpoint, listed, "Their items run again, so check these files.")


def add_delivery(
    store: CheckpointDatabase, job: str, position: int, item: int, version: int, results: Sequence[NewRow]
) -> None:
    """A failed attempt has no results. Only an attached job needs the `position` in its record."""
    keys: list[bytes | None] = [result.key for result in results]
    with store.writing() as db:
        db.execute(_SCHEMA)
        rows = [(job, position, item, version, key) for key in keys or [None]]
        db.executemany("INSERT INTO deliveries VALUES (?, ?, ?, ?, ?)", rows)


def add_job(store: CheckpointDatabase, job: str) -> None:
    """Let the checkpoint name a job before its first delivery, so that its marker is found wherever the file goes."""
    add_delivery(store, job, position=0, item=-1, version=0, results=())


def forget_job(store: CheckpointDatabase, job: str) -> None:
    with store.writing() as db:
        db.execute("DELETE FROM deliveries WHERE job = ?", [job])


def list_done(store: CheckpointDatabase, job: str) -> set[int]:
    """Return the items of a job that have delivered files, and have a result."""
    with store.writing() as db:
        db.execute(_SCHEMA)
        return {
            item
            for (item,) in db.execute("SELECT item FROM deliveries WHERE job = ? AND key NOT NULL", [job])
        }


def list_saved(store: CheckpointDatabase, job: str) -> set[int]:
    """Return the positions of a job's deliveries."""
    with store.writing() as db:
        db.execute(_SCHEMA)
        return {
            position for (position,) in db.execute("SELECT position FROM deliveries WHERE job = ?", [job])
        }


def remove_results(store: CheckpointDatabase, job: str, items: Collection[int]) -> None:
    """Make these items of a job run again."""
    with store.writing() as db:
        db.execute(_SCHEMA)
        query = "SELECT rowid, item, version, key FROM deliveries WHERE job = ? AND key NOT NULL"
        rows = [row for row in db.execute(query, [job]) if row[1] in items]
        db.executemany("UPDATE deliveries SET key = NULL WHERE rowid = ?", [row[:1] for row in rows])
        _remove_latest(db, Counter(row[2:] for row in rows))


def _remove_latest(db: sqlite3.Connection, counts: Counter[tuple[int, bytes]]) -> None:
    """Equal items have equal keys, and an earlier job may have computed some of them."""
    spans = []
    query = "SELECT id, pieces, version, key FROM results WHERE tag NOT NULL ORDER BY id DESC"
    for row, pieces, version, key in db.execute(query):
        if counts[version, key] > 0:
            counts[version, key] -= 1
            spans.append((row, row + pieces))
    db.executemany("DELETE FROM results WHERE id >= ? AND id < ?", spans)
