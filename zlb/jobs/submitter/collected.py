"""The submitter's copy of a detached job: its items, and what has been collected for each. It is `collected.db`.

Results stay as the workers have packed them, because whoever collects may lack the program's classes. Large ones are in
files `collected-N` beside it. An item points to its latest delivery, which a retry replaces.
"""

from __future__ import annotations

import logging
import os
import pickle
import sqlite3
from collections.abc import Iterable, Sequence
from contextlib import closing, suppress
from functools import cached_property
from pathlib import Path
from typing import Any, NamedTuple

import msgspec
from msgspec import Struct

from zlb.calls.client.map_delivery import MapDelivery, Unpacked
from zlb.calls.map.checkpoint.stored_outputs import sign_output
from zlb.calls.packing.blobs import Blob
from zlb.calls.program.worker_reports import Expectations, LateReports
from zlb.calls.worker.buffers import open_source
from zlb.calls.worker.pickling import dump_by_value
from zlb.core import humanize
from zlb.core.errors import ZlbError
from zlb.drivers.system.private_files import create_file
from zlb.jobs.folder import JobFolder, list_folders
from zlb.jobs.keeper_disk import KeptDelivery, decode_delivery

FILE = "collected.db"
BUSY_S = 60.0
PAGE_ITEMS = 1_000
SCHEMA = """
    CREATE TABLE job (note BLOB NOT NULL, position INTEGER NOT NULL);  -- of the keeper's last delivery that is here
    CREATE TABLE items (
        number INTEGER PRIMARY KEY, note BLOB NOT NULL,
        delivery INTEGER, offset INTEGER, round INTEGER, has_failed INTEGER);
    CREATE INDEX by_delivery ON items (delivery, offset) WHERE delivery NOT NULL;
    CREATE TABLE deliveries (position INTEGER PRIMARY KEY, record BLOB NOT NULL, outputs TEXT, is_exported INTEGER);
    CREATE TABLE written (path BLOB PRIMARY KEY, signature TEXT NOT NULL);
    CREATE TABLE sent (path BLOB PRIMARY KEY, signature TEXT NOT NULL);
    CREATE TABLE appends (position INTEGER, path BLOB, size INTEGER NOT NULL, PRIMARY KEY (position, path));
"""

log = logging.getLogger("zlb")


class SubmissionNote(Struct):
    """What collecting needs to know of the program that has submitted."""

    directory: str
    keeper_state_dir: str
    began_wall_ns: int
    version: str
    """The `CodeVersion` to which the keys of the items belong."""
    spool: str = ""
    """The directory for the large output of commands."""
    is_verified: bool = False
    keeps_failed_outputs: bool = False
    return_exceptions: bool = False
    report: bytes = b""
    """What `zlb wait` needs to print as `zlb run` would have."""
    token: str = ""
    """The directory by which peers prove that they share the submitter's."""
    is_complete: bool = False
    """Whether every item has succeeded and is here."""
    expected: Expectations | None = None
    """What the reports of the workers are compared with."""


class SubmittedItem(NamedTuple):
    arguments: bytes | None = None
    """As the journal has them. For a command this is its item."""
    outputs: tuple[str, ...] = ()
    """The patterns that its files must match."""
    key: Any = None
    """A `checkpoint_export.LaterKey`, unless its arguments cannot be compared."""


class CollectedItem(NamedTuple):
    number: int
    item: SubmittedItem
    delivery: int | None
    """Negative for a result from the checkpoint, and None until the item has ended."""
    offset: int
    round: int
    has_failed: bool


class Collected:
    """Changes take effect at `commit`. Methods raise `OSError` and `sqlite3.Error`."""

    def __init__(self, folder: JobFolder, is_new: bool = False) -> None:
        self.folder, path = folder, folder.path / FILE
        if is_new:
            os.close(create_file(path, 0o600))
        uri = f"{path.as_uri()}?mode=rw"
        self._db = sqlite3.connect(uri, timeout=BUSY_S, uri=True, check_same_thread=False)
        if is_new:
            self._db.executescript(SCHEMA)
        self._resumed = 0
        self._unpacked: tuple[int, KeptDelivery, Unpacked] | None = None

    def close(self) -> None:
        self._db.close()

    def commit(self) -> None:
        self._db.commit()

    def read_note(self) -> tuple[SubmissionNote, int]:
        """Also return the position of the keeper's last delivery that has been collected."""
        note, position = self._db.execute("SELECT note, position FROM job").fetchone()
        return msgspec.msgpack.decode(note, type=SubmissionNote), position

    def write_note(self, note: SubmissionNote, position: int) -> None:
        self._db.execute(
            "REPLACE INTO job (rowid, note, position) VALUES (1, ?, ?)",
            (msgspec.msgpack.encode(note), position),
        )

    def add_item(self, number: int, item: SubmittedItem) -> None:
        self._db.execute(
            "INSERT INTO items (number, note) VALUES (?, ?)", (number, pickle.dumps(tuple(item), 5))
        )

    def add_resumed(self, number: int, item: SubmittedItem, value: object) -> None:
        self.add_item(number, item)
        self._resumed += 1
        kept = KeptDelivery([number], is_packed=False, results=dump_by_value(([value], {}, {})))
        self.add_delivery(self._resumed - (1 << 62), kept, "[]", is_exported=True)

    def add_delivery(
        self, position: int, kept: KeptDelivery, outputs: str, is_exported: bool = False
    ) -> None:
        """`outputs` describes the files that it has brought, as a checkpoint does."""
        row = position, msgspec.msgpack.encode(kept), outputs, is_exported
        self._db.execute("INSERT INTO deliveries VALUES (?, ?, ?, ?)", row)
        failed = set(kept.failed)
        self._db.executemany(
            "UPDATE items SET delivery = ?, offset = ?, round = ?, has_failed = ? WHERE number = ?",
            [
                (position, index, kept.round, index in failed, number)
                for index, number in enumerate(kept.numbers)
            ],
        )

    def find_item(self, number: int) -> SubmittedItem:
        (note,) = self._db.execute("SELECT note FROM items WHERE number = ?", [number]).fetchone()
        return SubmittedItem(*pickle.loads(note))

    def count_succeeded(self) -> int:
        return int(self._db.execute("SELECT count(*) FROM items WHERE NOT has_failed").fetchone()[0])

    def count_ended(self) -> int:
        return int(self._db.execute("SELECT count(delivery) FROM items").fetchone()[0])

    def list_by_number(self, start: int) -> list[CollectedItem]:
        return self._select(f"number >= ? ORDER BY number LIMIT {PAGE_ITEMS}", [start])

    def list_by_arrival(self, after: tuple[int, int]) -> list[CollectedItem]:
        """`after` is a delivery and an offset in it."""
        condition = "delivery NOT NULL AND (delivery, offset) > (?, ?)"
        return self._select(f"{condition} ORDER BY delivery, offset LIMIT {PAGE_ITEMS}", after)

    def _select(self, condition: str, values: Sequence[int]) -> list[CollectedItem]:
        rows = self._db.execute(f"SELECT * FROM items WHERE {condition}", values).fetchall()
        return [
            CollectedItem(number, SubmittedItem(*pickle.loads(note)), *rest) for number, note, *rest in rows
        ]

    def list_unexported(self, after: int) -> list[tuple[int, str]]:
        """Return the next deliveries that the checkpoint lacks, with their outputs."""
        query = f"SELECT position, outputs FROM deliveries WHERE position > ? AND NOT is_exported LIMIT {PAGE_ITEMS}"
        return self._db.execute(query, [after]).fetchall()

    def mark_exported(self, positions: Iterable[int]) -> None:
        self._db.executemany(
            "UPDATE deliveries SET is_exported = 1 WHERE position = ?", zip(positions, strict=True)
        )

    @cached_property
    def reports(self) -> LateReports | None:
        expected = self.read_note()[0].expected
        return expected and LateReports(expected)

    @cached_property
    def _holds_commands(self) -> bool:
        return self.folder.read_record().first_summary.kind == "commands"

    def unpack(self, position: int) -> tuple[KeptDelivery, Unpacked]:
        """This loads pickles, and so may import the program's modules."""
        if self._unpacked is None or self._unpacked[0] != position:
            (record,) = self._db.execute(
                "SELECT record FROM deliveries WHERE position = ?", [position]
            ).fetchone()
            kept = decode_delivery(record)
            self._unpacked = position, kept, self._unpack(kept)
        return self._unpacked[1:]

    def _unpack(self, kept: KeptDelivery) -> Unpacked:
        data = open_source(
            os.fspath(self.folder.path / kept.results_file) if kept.results_file else kept.results
        )
        if kept.is_packed:
            if self.reports:  # another reader of the job in this process may have registered its own
                self.reports.listen()
            results = Blob(data) if kept.has_buffers else bytes(data)
            # A keeper unpacks the results of commands, and so has stored their warnings as notices already.
            return MapDelivery(len(kept.numbers), results, kept.peer).unpack(warns=not self._holds_commands)
        values, errors, causes = pickle.loads(data)
        for index, cause in causes.items():
            errors[index].__cause__ = cause
        return Unpacked(values, errors)

    def find_written(self, path: os.PathLike[str]) -> str:
        """Return the signature that a file had when it was collected; empty if it was not."""
        row = self._db.execute("SELECT signature FROM written WHERE path = ?", [os.fsencode(path)]).fetchone()
        return row[0] if row else ""

    def add_written(self, path: os.PathLike[str], signature: str) -> None:
        self._db.execute("REPLACE INTO written VALUES (?, ?)", (os.fsencode(path), signature))

    def add_sent(self, files: Iterable[tuple[str, os.stat_result]]) -> None:
        rows = [(os.fsencode(os.path.realpath(path)), sign_output(status)) for path, status in files]
        self._db.executemany("INSERT OR IGNORE INTO sent VALUES (?, ?)", rows)

    def warn_of_changed_inputs(self) -> None:
        """Files that were deleted, or that the job itself has written, do not count."""
        changed = []
        for path, signature in self._db.execute(
            "SELECT path, signature FROM sent WHERE path NOT IN (SELECT path FROM written)"
        ).fetchall():
            with suppress(OSError):
                if sign_output(os.stat(path)) != signature:
                    changed.append(os.fsdecode(path))
        if changed:
            others = f" and {humanize.count(len(changed) - 1, 'other file')}" if changed[1:] else ""
            text = "%s uses %s%s as submitted, without your later changes: submit the job again to use those"
            log.warning(text, self.folder.job, humanize.escape_controls(changed[0]), others)

    def begin_append(self, position: int, path: os.PathLike[str], size: int) -> int:
        """Commit the size of a file before a delivery appends to it. Return what the first try has committed."""
        key = position, os.fsencode(path)
        self._db.execute("INSERT OR IGNORE INTO appends VALUES (?, ?, ?)", (*key, size))
        self._db.commit()
        return int(
            self._db.execute("SELECT size FROM appends WHERE position = ? AND path = ?", key).fetchone()[0]
        )


def find_uncollected(state_dir: Path, checkpoint: Path) -> JobFolder | None:
    """Return the latest job of this checkpoint if it is detached, and may have results that are not here yet."""
    jobs = {}
    for folder in list_folders(state_dir):
        with suppress(OSError, ZlbError):  # it is being stored or deleted
            record = folder.read_record()
            if record.checkpoint and os.path.realpath(record.checkpoint) == os.path.realpath(checkpoint):
                jobs[record.first_summary.progress.began_wall_ns] = folder
    latest = jobs[max(jobs)] if jobs else None
    return latest if latest and is_uncollected(latest) else None


def is_uncollected(folder: JobFolder) -> bool:
    """Return whether this is a detached job of this machine that may have results which are not here yet."""
    if not folder.is_collected_here():
        return False
    summary = folder.read_summary()
    with closing(Collected(folder)) as collected:
        return summary.is_open or collected.count_ended() < summary.progress.done
