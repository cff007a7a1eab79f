"""The submitter's copy of a detached job: its items, and what has been collected for each. It is `collected.db`.

Results stay as the workers have packed them, because whoever collects may lack the program's classes. Large ones are in
files `collected-N` beside it. Deliveries are numbered as they arrive here, and an item points to the one that counts.
"""

import logging
import os
import sqlite3
from collections.abc import Iterable, Iterator, Sequence
from contextlib import closing, suppress
from pathlib import Path
from typing import NamedTuple

from zlb.core import humanize
from zlb.core.errors import ExitCode, ZlbError
from zlb.core.formats import COLLECTED_RESULTS
from zlb.drivers.system.fresh_status import fresh_stat
from zlb.drivers.system.private_files import create_file
from zlb.jobs.folder import COLLECTED, JobFolder, list_jobs_of
from zlb.jobs.stored.file_versions import FileVersion
from zlb.jobs.stored.formats import (
    DeliveredFiles,
    KeptResults,
    SubmissionNote,
    SubmittedItem,
    decode,
    encode,
)
from zlb.maps.checkpoint.journal_tables import make_durable
from zlb.protocols.jobs.collecting import Holdings, ItemEnd
from zlb.workspace.moved_in.remains import SpareTrail
from zlb.workspace.sharing_stamps import erase_stamp, restore_stamp
from zlb.workspace.sharing_tokens import remove_token

BUSY_S = 60.0
PAGE_ITEMS = 500
FORMAT = COLLECTED_RESULTS
"""Of this file alone, which format 3 of the folder has not changed."""
SCHEMA = (
    f"PRAGMA user_version = {FORMAT.version}",
    "CREATE TABLE job (note BLOB NOT NULL)",
    # `stored_key` is that of the item's row in the checkpoint.
    """CREATE TABLE items (
        number INTEGER PRIMARY KEY, note BLOB NOT NULL,
        delivery INTEGER, offset INTEGER, round INTEGER, has_failed INTEGER, stored_key BLOB)""",
    "CREATE INDEX by_delivery ON items (delivery, offset) WHERE delivery NOT NULL",
    """CREATE TABLE deliveries (
        arrival INTEGER PRIMARY KEY, record BLOB NOT NULL, files BLOB NOT NULL,
        is_resumed INTEGER, is_exported INTEGER)""",
    # The files that the job has delivered, and those that its outputs matched at the submission.
    "CREATE TABLE written (path BLOB PRIMARY KEY, signature TEXT NOT NULL, digest TEXT NOT NULL)",
    "CREATE TABLE replaceable (path BLOB PRIMARY KEY, signature TEXT NOT NULL, digest TEXT NOT NULL)",
    # Its inputs: those that it has a copy of, and the scripts that its commands read in place.
    "CREATE TABLE sent (path BLOB PRIMARY KEY, signature TEXT NOT NULL, is_copied INTEGER)",
    """CREATE TABLE appends (
        number INTEGER, round INTEGER, path BLOB, size INTEGER NOT NULL, PRIMARY KEY (number, round, path))""",
    # The retried attempts whose files were delivered. Jobs of earlier releases have neither them nor this table.
    "CREATE TABLE retried (files TEXT PRIMARY KEY)",
)

log = logging.getLogger("zlb")


class CollectedItem(NamedTuple):
    """An item, and where its result is."""

    number: int
    item: SubmittedItem
    delivery: int | None
    """None until the item has ended."""
    offset: int
    round: int
    has_failed: bool


class CollectedDelivery(NamedTuple):
    """A row of the table of deliveries."""

    kept: KeptResults
    files: DeliveredFiles
    is_resumed: bool
    """Whether its result was in the checkpoint at the submission."""


class Collected:
    """An open `collected.db`. Changes take effect at `commit`. Methods raise `OSError` and `sqlite3.Error`."""

    def __init__(self, folder: JobFolder, is_new: bool = False) -> None:
        """Raise `ZlbError` if the file is damaged or too new."""
        self.folder = folder
        path = folder.path / COLLECTED
        if is_new:
            os.close(create_file(path, 0o600))
        self._db = sqlite3.connect(
            f"{path.as_uri()}?mode=rw", timeout=BUSY_S, uri=True, check_same_thread=False
        )
        try:
            make_durable(self._db)
            if is_new:
                self._db.execute("BEGIN")
                for statement in SCHEMA:
                    self._db.execute(statement)
            elif self._read_version() < FORMAT.version:
                self._migrate()
        except BaseException as error:
            self._db.close()
            # Its subclasses are for busy or full disks, and the like.
            if type(error) is sqlite3.DatabaseError:
                remedy = f"restore it, or give the job up with zlb forget {folder.job}"
                raise ZlbError(f"{path} is damaged ({error}): {remedy}", ExitCode.USAGE) from None
            raise

    def _read_version(self) -> int:
        version: int = self._db.execute("PRAGMA user_version").fetchone()[0]
        FORMAT.check(version, self.folder.path)
        return version

    def _migrate(self) -> None:
        from zlb.jobs.older.format_1 import migrate_collected

        self._db.execute("BEGIN IMMEDIATE")
        if self._read_version() < FORMAT.version:  # else another process has been faster
            migrate_collected(self._db, SCHEMA)
            summary = self.folder.read_summary()
            note = self.read_note()
            if (
                not summary.is_open
                and self.count_holdings().ended >= summary.progress.done
                and not summary.retries
            ):
                note.collected_round = 0
                self.write_note(note)
        self._db.commit()

    def close(self) -> None:
        self._db.close()

    def commit(self) -> None:
        self._db.commit()

    def rollback(self) -> None:
        self._db.rollback()

    def read_note(self) -> SubmissionNote:
        (note,) = self._db.execute("SELECT note FROM job").fetchone()
        return decode(note, SubmissionNote)

    def write_note(self, note: SubmissionNote) -> None:
        self._db.execute("REPLACE INTO job (rowid, note) VALUES (1, ?)", [encode(note)])

    def restore_token(self) -> None:
        """Commands know a shared directory by a token, which `git clean -d` removes, or by a stamp."""
        note = self.read_note()
        if note.is_complete:
            return
        for token in note.list_tokens():
            # If it cannot be made, the job's items say what is wrong.
            with suppress(FileExistsError, FileNotFoundError, PermissionError):
                os.mkdir(token)
        for directory, seconds in (*note.stamps, *note.borrowed_stamps):
            restore_stamp(os.fsdecode(directory), seconds)

    def remove_tokens(self) -> None:
        """The job has ended for good, so its directories also lose their stamps."""
        note = self.read_note()
        for token in note.list_tokens():
            remove_token(token)
        for directory, seconds in note.stamps:
            erase_stamp(os.fsdecode(directory), seconds)
        for directory, seconds in note.borrowed_stamps:
            erase_stamp(os.fsdecode(directory), seconds, is_borrowed=True)

    def report_spares(self) -> None:
        note = self.read_note()
        is_unseen = note.display is not None and note.collected_round < 0  # its keeper may be cut off
        SpareTrail(note.spare_tag, map(os.fsdecode, note.spare_folders)).report(may_still_run=is_unseen)

    # -- items and deliveries

    def add_item(self, number: int, item: SubmittedItem) -> None:
        self._db.execute("INSERT INTO items (number, note) VALUES (?, ?)", (number, encode(item)))

    def add_resumed(self, item: SubmittedItem, kept: KeptResults, stored_key: bytes) -> None:
        self.add_item(kept.numbers[0], item)
        self.add_delivery(kept, DeliveredFiles(), [0], is_resumed=True)
        self._db.execute("UPDATE items SET stored_key = ? WHERE number = ?", (stored_key, kept.numbers[0]))

    def add_delivery(
        self, kept: KeptResults, files: DeliveredFiles, offsets: Sequence[int], is_resumed: bool = False
    ) -> None:
        """The delivery counts for the items at these `offsets` in it."""
        row = encode(kept), encode(files), is_resumed, is_resumed
        arrival = self._db.execute("INSERT INTO deliveries VALUES (NULL, ?, ?, ?, ?)", row).lastrowid
        failed = set(kept.failed)
        self._db.executemany(
            "UPDATE items SET delivery = ?, offset = ?, round = ?, has_failed = ? WHERE number = ?",
            [(arrival, offset, kept.round, offset in failed, kept.numbers[offset]) for offset in offsets],
        )

    def add_retried(self, kept: KeptResults) -> None:
        """Note that the files of a retried attempt are in place. The item's next attempt appends behind them."""
        self._db.execute("INSERT INTO retried VALUES (?)", [kept.files])
        self._db.execute("DELETE FROM appends WHERE number = ? AND round = ?", (kept.numbers[0], kept.round))

    def has_retried(self, kept: KeptResults) -> bool:
        return bool(self._db.execute("SELECT 1 FROM retried WHERE files = ?", [kept.files]).fetchall())

    def find_ends(self, numbers: Sequence[int]) -> dict[int, ItemEnd]:
        """Return how those of the items have ended that have."""
        ends: dict[int, ItemEnd] = {}
        for start in range(0, len(numbers), PAGE_ITEMS):
            some = numbers[start : start + PAGE_ITEMS]
            marks = ",".join("?" * len(some))
            query = (
                f"SELECT number, round, has_failed FROM items WHERE delivery NOT NULL AND number IN ({marks})"
            )
            ends |= {number: ItemEnd(*end) for number, *end in self._db.execute(query, some)}
        return ends

    def find_item(self, number: int) -> SubmittedItem:
        (note,) = self._db.execute("SELECT note FROM items WHERE number = ?", [number]).fetchone()
        return decode(note, SubmittedItem)

    def find_delivery(self, arrival: int) -> CollectedDelivery:
        query = "SELECT record, files, is_resumed FROM deliveries WHERE arrival = ?"
        record, files, is_resumed = self._db.execute(query, [arrival]).fetchone()
        return CollectedDelivery(decode(record, KeptResults), decode(files, DeliveredFiles), bool(is_resumed))

    def list_with_files(self, after: int) -> list[int]:
        """Return the later deliveries that have brought files."""
        query = "SELECT arrival FROM deliveries WHERE arrival > ? AND files != ? ORDER BY arrival"
        return [arrival for (arrival,) in self._db.execute(query, (after, encode(DeliveredFiles())))]

    def find_last_arrival(self) -> int:
        return int(self._db.execute("SELECT coalesce(max(arrival), 0) FROM deliveries").fetchone()[0])

    def count_holdings(self) -> Holdings:
        query = "SELECT count(delivery), coalesce(sum(NOT has_failed), 0) FROM items"
        return Holdings(*self._db.execute(query).fetchone())

    def list_succeeded(self) -> set[int]:
        return {number for (number,) in self._db.execute("SELECT number FROM items WHERE NOT has_failed")}

    def change_keeper(self, state_dir: str, round_number: int) -> None:
        """Note that the items without a success come from another keeper, in this round."""
        note = self.read_note()
        note.keeper_state_dir = state_dir
        note.position = 0
        self.write_note(note)
        # An interrupted delivery may have appended. The item's next result has to find that.
        unended = "SELECT number FROM items WHERE delivery IS NULL"
        self._db.execute(
            f"UPDATE OR REPLACE appends SET round = ? WHERE number IN ({unended})", [round_number]
        )

    def list_by_number(self, start: int) -> list[CollectedItem]:
        """Return one page: at most `PAGE_ITEMS` items."""
        return self._select(f"number >= ? ORDER BY number LIMIT {PAGE_ITEMS}", [start])

    def list_by_arrival(self, after: tuple[int, int]) -> list[CollectedItem]:
        """`after` is a delivery and an offset in it."""
        condition = "delivery NOT NULL AND (delivery, offset) > (?, ?)"
        return self._select(f"{condition} ORDER BY delivery, offset LIMIT {PAGE_ITEMS}", after)

    def list_unstored(self) -> list[CollectedItem]:
        """Return the items for which the job has no row in its checkpoint."""
        return self._select("stored_key IS NULL ORDER BY number", [])

    def list_of_delivery(self, arrival: int) -> list[CollectedItem]:
        return self._select("delivery = ?", [arrival])

    def _select(self, condition: str, values: Sequence[int]) -> list[CollectedItem]:
        query = f"SELECT number, note, delivery, offset, round, has_failed FROM items WHERE {condition}"
        rows = self._db.execute(query, values).fetchall()
        return [CollectedItem(number, decode(note, SubmittedItem), *rest) for number, note, *rest in rows]

    # -- the checkpoint

    def list_unexported(self, after: int) -> list[int]:
        """Return the next deliveries that the checkpoint lacks."""
        query = f"SELECT arrival FROM deliveries WHERE arrival > ? AND NOT is_exported LIMIT {PAGE_ITEMS}"
        return [arrival for (arrival,) in self._db.execute(query, [after])]

    def list_stored_keys(self) -> Iterator[bytes]:
        return (key for (key,) in self._db.execute("SELECT stored_key FROM items WHERE stored_key NOT NULL"))

    def mark_exported(self, arrival: int, keys: Iterable[tuple[int, bytes]]) -> None:
        """`keys` are those of the rows that the checkpoint has got, by the number of their item."""
        self._db.execute("UPDATE deliveries SET is_exported = 1 WHERE arrival = ?", [arrival])
        self._db.executemany(
            "UPDATE items SET stored_key = ? WHERE number = ?", [(key, n) for n, key in keys]
        )

    # -- files

    def find_written(self, path: str) -> FileVersion | None:
        """Return the version of a file that this job has last delivered."""
        return self._find_version("written", path)

    def find_replaceable(self, path: str) -> FileVersion | None:
        """Return the version that an output had at the submission."""
        return self._find_version("replaceable", path)

    def _find_version(self, table: str, path: str) -> FileVersion | None:
        query = f"SELECT signature, digest FROM {table} WHERE path = ?"
        row = self._db.execute(query, [os.fsencode(path)]).fetchone()
        return FileVersion(*row) if row else None

    def add_written(self, path: str, version: FileVersion) -> None:
        self._db.execute("REPLACE INTO written VALUES (?, ?, ?)", (os.fsencode(path), *version))

    def add_replaceable(self, path: str, version: FileVersion) -> None:
        self._db.execute("REPLACE INTO replaceable VALUES (?, ?, ?)", (os.fsencode(path), *version))

    def add_sent(self, files: Iterable[tuple[str, os.stat_result]], is_copied: bool = True) -> None:
        rows = [
            (os.fsencode(os.path.realpath(path)), FileVersion.from_status(status).signature, is_copied)
            for path, status in files
        ]
        self._db.executemany("INSERT OR IGNORE INTO sent VALUES (?, ?, ?)", rows)

    def has_sent(self, path: str) -> bool:
        """Return False for an input that the job has deleted."""
        return bool(self._db.execute("SELECT 1 FROM sent WHERE path = ?", [os.fsencode(path)]).fetchall())

    def recognises(self, old: str, new: str) -> bool | None:
        """Return whether the directory `new` has one of the files that the job has sent from or written to `old`.

        That file must be untouched, so a copy does not count. Return None if there were no such files.
        """
        prefix = os.fsencode(os.path.join(old, ""))
        known = "SELECT path, signature FROM sent UNION ALL SELECT path, signature FROM written"
        rows = self._db.execute(
            f"SELECT * FROM ({known}) WHERE substr(path, 1, ?) = ?", (len(prefix), prefix)
        ).fetchall()
        for path, signature in rows:
            with suppress(OSError):
                if FileVersion(signature).matches(
                    os.lstat(os.path.join(os.fsencode(new), path[len(prefix) :]))
                ):
                    return True
        return False if rows else None

    def rename_directory(self, old: str, new: str) -> None:
        before, after = (os.fsencode(os.path.join(path, "")) for path in (old, new))
        for table in "written", "replaceable", "sent", "appends":
            query = f"SELECT rowid, path FROM {table} WHERE substr(path, 1, ?) = ?"
            rows = self._db.execute(query, (len(before), before)).fetchall()
            renamed = [(after + path[len(before) :], row) for row, path in rows]
            self._db.executemany(f"UPDATE OR REPLACE {table} SET path = ? WHERE rowid = ?", renamed)

    def forget_sent(self, path: str) -> None:
        self._db.execute("DELETE FROM sent WHERE path = ?", [os.fsencode(path)])

    def warn_of_changed_inputs(self) -> None:
        """Files that were deleted, or that the job itself has written, do not count."""
        job = self.folder.job
        if changed := self._name_changed(is_copied=True):
            text = "%s uses %s as submitted, without your later changes: submit the job again to use those"
            log.warning(text, job, changed)
        if changed := self._name_changed(is_copied=False):
            log.warning(
                "%s has changed since %s was submitted: items that start later run the new version",
                changed,
                job,
            )

    def _name_changed(self, is_copied: bool) -> str:
        changed = []
        query = (
            "SELECT path, signature FROM sent WHERE is_copied = ? AND path NOT IN (SELECT path FROM written)"
        )
        for path, signature in self._db.execute(query, [is_copied]).fetchall():
            with suppress(OSError):
                if not FileVersion(signature).matches(fresh_stat(path)):
                    changed.append(humanize.escape_controls(os.fsdecode(path)))
        if len(changed) > 1:
            return f"{changed[0]} and {humanize.count(len(changed) - 1, 'other file')}"
        return "".join(changed)

    def begin_append(self, number: int, round_number: int, path: Path, size: int) -> int:
        """Commit the size of a file before an item appends to it. Return what the first try has committed."""
        key = number, round_number, os.fsencode(path)
        # An append that was migrated from format 1 has no item yet.
        self._db.execute("UPDATE appends SET number = ?, round = ? WHERE number = -1 AND path = ?", key)
        self._db.execute("INSERT OR IGNORE INTO appends VALUES (?, ?, ?, ?)", (*key, size))
        # `zlb undo` may have cut the file since.
        lower = "UPDATE appends SET size = min(size, ?) WHERE number = ? AND round = ? AND path = ?"
        self._db.execute(lower, (size, *key))
        self._db.commit()
        query = "SELECT size FROM appends WHERE number = ? AND round = ? AND path = ?"
        return int(self._db.execute(query, key).fetchone()[0])

    def restart_append(self, number: int, round_number: int, path: Path, size: int) -> None:
        """Commit another size for `begin_append` to return."""
        row = number, round_number, os.fsencode(path), size
        self._db.execute("REPLACE INTO appends VALUES (?, ?, ?, ?)", row)
        self._db.commit()


def find_uncollected(state_dir: Path, checkpoint: Path) -> JobFolder | None:
    """Return the latest job of this checkpoint if it is detached, and may have results that are not here yet."""
    jobs = list_jobs_of(state_dir, checkpoint)
    if jobs and is_uncollected(jobs[-1]):
        return jobs[-1]
    return None


def is_uncollected(folder: JobFolder) -> bool:
    """Return whether this is a detached job of this machine that may have results which are not here yet."""
    if not folder.is_collected_here() or folder.read_control().is_released:
        return False
    if folder.read_record().keeper_state == "dismissed":
        return False
    summary = folder.read_summary()
    if summary.is_open:
        return True
    with closing(Collected(folder)) as collected:
        return collected.read_note().collected_round != summary.retries
