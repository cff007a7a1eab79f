"""Stores what comes of a stored map's calls, as it comes, for its submitter to collect.

Deliveries are gathered into *pages*. A page is a file, and so are large results and outputs. The submitter deletes
them once it has them, which frees the room at once and needs none itself. `journal.db` has the journal and two more
tables: the items that have ended, and the pages. A file is durable before the commit that lists it, and no reader
knows of it before. So an item is either ended and collectable, or runs again.
"""

import os
import pickle
import secrets
import sqlite3
import threading
import time
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import NamedTuple

from zlb.calls.client.lifecycle import DiskFull
from zlb.calls.client.map_delivery import MapDelivery, Unpacked
from zlb.calls.packing.inert_pickles import peek_results
from zlb.calls.packing.pickled_calls import relay_notices
from zlb.core.errors import ExitCode, ZlbError
from zlb.core.job_summary import FailureGroup, JobSummary
from zlb.core.limits import JOB_PIECE_BYTES, JOURNAL_TEXT_BYTES_MAX
from zlb.drivers.system.batched_flushes import sync_outputs
from zlb.drivers.system.errors import FULL_DISK_ERRORS
from zlb.jobs.stored.commit_log import COMMITS_SCHEMA, CommitLog, ResultCommit
from zlb.jobs.stored.file_names import JOURNAL, RESULT_PREFIX
from zlb.jobs.stored.formats import Delivery, KeptBan, KeptNotice, KeptPin, KeptResults, encode_frame
from zlb.jobs.stored.pinned_results import KeptContainer, ResultFiles
from zlb.maps.checkpoint.journal_tables import (
    FAILED,
    find_last_position,
    open_journal_file,
    open_to_read,
    read_summary,
)
from zlb.maps.journal import Journal, count_failure
from zlb.maps.result_writer import FinishedCalls, ResultWriter
from zlb.maps.work_kind import WorkKind
from zlb.protocols.jobs.collecting import ItemEnd
from zlb.store.blobs import Blob
from zlb.store.buffers import BUFFER_BYTES_MIN
from zlb.workspace.outputs.output_files import split_outputs
from zlb.workspace.outputs.spool import SPOOLED_NAME
from zlb.workspace.outputs.written_files import Written
from zlb.workspace.warned import warn_once

SCHEMA = (
    "CREATE TABLE IF NOT EXISTS items (number INTEGER PRIMARY KEY, round INTEGER, has_failed INTEGER)",
    "CREATE TABLE IF NOT EXISTS pages (position INTEGER PRIMARY KEY, name TEXT NOT NULL)",
)
FAILED_MARK = "_failed"
TAILS_MAX = 1_000
PAGES_PER_QUERY = 1_000
HELD_PAGES_MAX = 100
MEASURE_S = 60.0
"""How often the room is measured again, which other jobs use too."""
MEASURE_FULL_S = 1.0
"""The same while there is none."""


class Page(NamedTuple):
    """A file of deliveries. Positions ascend in the order of their commits."""

    position: int
    name: str
    data: bytes


def read_pages(folder: Path, after: int) -> list[Page]:
    """Return the next pages that have not been deleted, up to about one piece. Raise `OSError` or `ZlbError`."""
    pages: list[Page] = []
    size = 0
    while not pages and (rows := _list_pages(folder, after)):
        after = rows[-1][0]
        for position, name in rows:
            try:
                data = (folder / name).read_bytes()
            except FileNotFoundError:  # it was collected
                continue
            pages.append(Page(position, name, data))
            size += len(data)
            if size >= JOB_PIECE_BYTES:
                break
    return pages


def list_held_pages(folder: Path, deleted_until: int) -> tuple[int, list[str]]:
    """Return a position up to which all pages were deleted, and the names of the oldest ones that were not."""
    held: list[str] = []
    while not held and (rows := _list_pages(folder, deleted_until)):
        for position, name in rows[:HELD_PAGES_MAX]:
            if (folder / name).exists():
                held.append(name)
            elif not held:
                deleted_until = position
    return deleted_until, held


def _list_pages(folder: Path, after: int) -> list[tuple[int, str]]:
    if not (folder / JOURNAL).exists():
        return []
    with open_to_read(folder / JOURNAL) as db:
        if db is None or not db.execute("SELECT 1 FROM sqlite_master WHERE name = 'pages'").fetchall():
            return []
        query = (
            f"SELECT position, name FROM pages WHERE position > ? ORDER BY position LIMIT {PAGES_PER_QUERY}"
        )
        return db.execute(query, [after]).fetchall()


def open_results(folder: Path, has_standby: bool) -> sqlite3.Connection:
    """Open or create the journal for writing. Raise `OSError` or `sqlite3.Error`."""
    db = open_journal_file(folder / JOURNAL, is_durable=True)
    for statement in SCHEMA:
        db.execute(statement)
    if has_standby:
        for statement in COMMITS_SCHEMA:
            db.execute(statement)
        db.commit()
    return db


def add_page(db: sqlite3.Connection, name: str) -> None:
    db.execute("INSERT INTO pages VALUES (NULL, ?)", [name])


def add_ends(db: sqlite3.Connection, round_number: int, ends: list[tuple[int, bool]]) -> None:
    """Each end is an item's number, and whether it has failed."""
    rows = [(number, round_number, has_failed) for number, has_failed in ends]
    db.executemany("INSERT OR REPLACE INTO items VALUES (?, ?, ?)", rows)


def find_end(db: sqlite3.Connection, number: int) -> ItemEnd | None:
    row = db.execute("SELECT round, has_failed FROM items WHERE number = ?", [number]).fetchone()
    return ItemEnd(*row) if row else None


def group_failures(db: sqlite3.Connection, round_number: int) -> tuple[FailureGroup, ...]:
    """Describe the items that have failed in a round."""
    failed = "SELECT number FROM items WHERE round = ? AND has_failed"
    latest = f"SELECT max(position) FROM attempts WHERE {FAILED} AND number IN ({failed}) GROUP BY number"
    query = f"SELECT cause, item, message FROM attempts WHERE position IN ({latest}) ORDER BY position"
    groups: dict[str, FailureGroup] = {}
    for cause, item, message in db.execute(query, [round_number]):
        count_failure(groups, cause, item, message)
    return tuple(groups.values())


class RoundHooks(NamedTuple):
    """What a `PageWriter` asks of its round, and tells it. The writing thread and the map's threads call these."""

    measure_room: Callable[[], int]
    """Returns how many more bytes may be stored."""
    on_full: Callable[[], None]
    """Has to keep further calls from starting. The results of those that have started are stored anyway."""
    release_inputs: Callable[[list[int]], int]
    """Is told the items whose success has been committed, and returns how many bytes that frees."""
    on_committed: Callable[[], None]


class PageWriter(ResultWriter):
    """The writer of one round of a job: its first run, or a retry. Set `journal` before it starts.

    `ResultFiles` explains `key`, and `RunRules` explains `embeds_files` and `keeps_retried`. `lists_pins` says whether
    the submitter reads `KeptResults.pins`.
    """

    journal: Journal

    def __init__(
        self,
        folder: Path,
        round_number: int,
        kind: WorkKind,
        hooks: RoundHooks,
        key: bytes = b"",
        has_standby: bool = False,
        *,
        embeds_files: bool = False,
        keeps_retried: bool = False,
        lists_pins: bool = False,
    ) -> None:
        super().__init__(f"the keeper's folder of {folder.name}")
        self._hooks = hooks
        self._embeds_files = embeds_files
        self._keeps_retried = keeps_retried
        self._lists_pins = lists_pins
        self._folder = folder
        self._files = ResultFiles(folder, key)
        self._round = round_number
        self._kind = kind
        self._has_failed = False
        """Whether a write has failed since the last commit. SQLite may have rolled back some of `_uncommitted`."""
        self._db_lock = threading.Lock()
        """The thread that reads the input looks items up."""
        with self._using():
            self._db = open_results(folder, has_standby)
        self._has_standby = has_standby
        self._uncommitted = self._begin_commit()
        self._messages: deque[KeptNotice | KeptBan] = deque()
        """Any thread adds these. They go into the next commit."""
        self._page = bytearray()
        self._tails: dict[str, bytes] = {}
        """The end of each large output of a command, by its name, until its attempt is recorded."""
        self._held: dict[str, KeptContainer] = {}
        """Containers of output files by name, until their results are stored."""
        self._unsynced: list[str] = []
        self._room = 0
        self._measured_at = -MEASURE_S

    def read_last_summary(self) -> JobSummary | None:
        with self._using():
            return read_summary(self._db)

    def count_ended(self) -> tuple[int, int]:
        """Return how many items need no run in this round, and how many of them have failed."""
        query = "SELECT count(*), coalesce(sum(has_failed), 0) FROM items WHERE round = ? OR NOT has_failed"
        with self._using():
            ended, failed = self._db.execute(query, [self._round]).fetchone()
        return ended, failed

    def group_failures(self) -> tuple[FailureGroup, ...]:
        with self._using():
            return group_failures(self._db, self._round)

    def find_ended(self, numbers: Sequence[int]) -> dict[int, bool]:
        """Return those that need no run in this round, each with whether it has failed."""
        marks = ",".join("?" * len(numbers))
        query = f"SELECT number, has_failed FROM items WHERE number IN ({marks}) AND (round = ? OR NOT has_failed)"
        with self._using():
            return {
                number: bool(has_failed)
                for number, has_failed in self._db.execute(query, [*numbers, self._round])
            }

    def add_message(self, message: KeptNotice | KeptBan) -> None:
        self._messages.append(message)

    def hold_files(self, container: Blob, has_failed: bool) -> tuple[Blob, Written]:
        """See `Options.hold_files`. Only the submitter can check the names, and put the files in place."""
        results, files = split_outputs(container)
        for name, content in files.items():
            if self._kind.read_ending and len(self._tails) < TAILS_MAX and SPOOLED_NAME.fullmatch(name):
                start = max(content.start, content.stop - JOURNAL_TEXT_BYTES_MAX - 1)
                self._tails[name] = bytes(container.read(start, content.stop - start))
        name = _name_file(FAILED_MARK if has_failed else "")
        held = self._held[name] = self._files.add_container(
            name, container, self._embeds_files, self._lists_pins
        )
        if held.pins:
            self._take_room(sum(pin.size for pin in held.pins))
        return results, Written(spooled=[name])

    def read_tail(self, spooled: str) -> bytes:
        return self._tails.pop(spooled, b"(large output, which zlb wait prints)")

    def has_room(self) -> bool:
        """Return whether further calls may start. Raise `OSError`."""
        age_s = time.monotonic() - self._measured_at
        if age_s > (MEASURE_S if self._room > 0 else MEASURE_FULL_S):
            self._room = self._hooks.measure_room()
            self._measured_at = time.monotonic()
        return self._room > 0

    def _take_room(self, size: int) -> None:
        self._room -= size
        if not self.has_room():
            self._hooks.on_full()

    def _add_pins(self, kept: KeptResults, pins: list[KeptPin]) -> None:
        self._unsynced += [pin.name for pin in pins]
        self._uncommitted.size += sum(pin.size for pin in pins)
        if self._lists_pins:
            kept.pins = kept.pins + pins

    def _add_files(self, kept: KeptResults, name: str) -> None:
        held = self._held.pop(name)
        kept.files = name
        kept.has_failed_files = name.endswith(FAILED_MARK)
        kept.embedded = held.embedded
        self._add_pins(kept, held.pins)

    def _store_arrival(self, arrival: FinishedCalls) -> None:
        first, delivery, outputs, *_ = arrival
        if not delivery.calls:
            self._store_retried(self.journal.find_number(first), outputs[0])
            return
        seen = Unpacked([None] * delivery.calls, {})
        try:
            seen = self._peek(delivery)
            kept = KeptResults([], self._round, sorted(seen.errors), delivery.where)
            if outputs:
                self._add_files(kept, outputs[0])
            with self._using():
                self._add_results(kept, delivery, seen)
                kept.attempts = self.journal.add_delivery(first, delivery, seen)
                kept.numbers = [attempt.number for attempt in kept.attempts]
                self._add_delivery(kept)
                ends = [(number, index in seen.errors) for index, number in enumerate(kept.numbers)]
                add_ends(self._db, self._round, ends)
                self._uncommitted.ends += ends
        finally:
            emptied = Unpacked([None] * delivery.calls, {})
            self._deliver(first, delivery._replace(results=emptied, failed=len(seen.errors)))

    def _store_retried(self, number: int, files: str) -> None:
        if not self._keeps_retried:
            text = "a job in this old format returns only the files of an item's last attempt"
            warn_once("earlier attempts", text)
            del self._held[files]
            return
        kept = KeptResults([number], self._round, [0], form="values", is_retried=True)
        self._add_files(kept, files)
        with self._using():
            self._add_delivery(kept)

    def _peek(self, delivery: MapDelivery) -> Unpacked:
        """Return what the journal needs, and log the workers' warnings, without loading the program's classes."""
        if not (self._kind.has_user_objects and isinstance(delivery.results, bytes | Blob)):
            return delivery.unpack()
        errors, notices = peek_results(delivery.results, has_failed=delivery.failed > 0)
        relay_notices(notices, delivery.where, warns=True)
        if -1 in errors:
            errors = dict.fromkeys(range(delivery.calls), errors[-1])
        return Unpacked([None] * delivery.calls, errors)

    def _add_results(self, kept: KeptResults, delivery: MapDelivery, seen: Unpacked) -> None:
        results = delivery.results
        if isinstance(results, bytes):
            kept.results = results
            return
        if isinstance(results, Blob):
            kept.form = "buffers"
        else:
            kept.form = "values"
            kept.missed_reports = [text for _, text in seen.notices]
            causes = {index: error.__cause__ for index, error in seen.errors.items()}  # pickle drops them
            results = Blob(pickle.dumps((seen.values, seen.errors, causes), 5))
        if results.size < BUFFER_BYTES_MIN:
            kept.results = results.to_bytes()
        else:
            kept.results_file = _name_file("")
            self._add_pins(kept, [self._files.add_blob(kept.results_file, results)])
            self._take_room(results.size)

    def _add_delivery(self, delivery: Delivery) -> None:
        self._page += encode_frame(delivery)
        if len(self._page) >= JOB_PIECE_BYTES:
            self._write_page()

    def _write_page(self) -> None:
        name = _name_file("")
        self._files.write(name, Blob(bytes(self._page)))
        self._take_room(len(self._page))
        self._page.clear()
        self._unsynced.append(name)
        self._uncommitted.pages.append(name)
        add_page(self._db, name)

    def _commit(self, outputs: Sequence[str], has_results: bool, is_last: bool) -> None:
        with self._using():
            while self._messages:
                self._add_delivery(self._messages.popleft())
            if self._page:
                self._write_page()
            sync_outputs(os.fspath(self._folder), self._unsynced)
            self._unsynced.clear()
            commit = self._take_uncommitted()
            if self._has_standby:
                self._log_commit(commit)
            elif self.journal.has_news:
                self.journal.write(self._db)
            self._db.commit()
            self._uncommitted = self._begin_commit()
            succeeded = [number for number, has_failed in commit.ends if not has_failed]
            freed = self._hooks.release_inputs(succeeded)
            self._room += freed
        self._hooks.on_committed()

    def _begin_commit(self) -> ResultCommit:
        return ResultCommit(secrets.token_hex(8), self._round, [], [])

    def _take_uncommitted(self) -> ResultCommit:
        commit = self._uncommitted
        if self._has_failed:
            self._has_failed = False
            commit.ends = [
                (number, has_failed)
                for number, has_failed in commit.ends
                if find_end(self._db, number) == ItemEnd(self._round, has_failed)
            ]
        return commit

    def _log_commit(self, commit: ResultCommit) -> None:
        """Write the journal, and tell the other copy what this transaction has added."""
        commit.attempts_after = find_last_position(self._db)
        if self.journal.has_news:
            self.journal.write(self._db)
        commit.attempts_until = find_last_position(self._db)
        if commit.pages or commit.attempts_until > commit.attempts_after:
            CommitLog(self._db).add_own(commit)

    def discard(self) -> None:
        with self._db_lock:
            self._db.close()

    @contextmanager
    def _using(self) -> Iterator[None]:
        try:
            with self._db_lock:
                yield
        except (OSError, sqlite3.Error) as error:
            self._has_failed = True
            text = f"{self.name} cannot be written: {getattr(error, 'strerror', None) or error}"
            if _is_disk_full(error):
                raise DiskFull(text) from None
            raise ZlbError(text, ExitCode.FAILED) from None


def _name_file(suffix: str) -> str:
    return f"{RESULT_PREFIX}{secrets.token_hex(8)}{suffix}"


def _is_disk_full(error: OSError | sqlite3.Error) -> bool:
    if isinstance(error, OSError):
        return error.errno in FULL_DISK_ERRORS
    return getattr(error, "sqlite_errorcode", 0) == sqlite3.SQLITE_FULL
