"""Stores on the keeper what comes of a detached job's calls, as it comes, for its submitter to collect."""

from __future__ import annotations

import errno
import os
import pickle
import secrets
import sqlite3
import threading
import time
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager

import msgspec
from msgspec.structs import replace

from zlb.calls.client.map_delivery import MapDelivery, Unpacked
from zlb.calls.map.checkpoint.journal_tables import open_journal_file, read_summary
from zlb.calls.map.journal import Journal
from zlb.calls.map.result_writer import FinishedCalls, ResultWriter
from zlb.calls.packing.blobs import Blob
from zlb.calls.packing.output_files import Written, split_outputs, sync_outputs
from zlb.calls.packing.spool import SPOOLED_NAME
from zlb.calls.worker.buffers import BUFFER_BYTES_MIN
from zlb.core.errors import ExitCode, ZlbError
from zlb.core.job_summary import JobSummary
from zlb.core.limits import JOB_PIECE_BYTES, JOURNAL_TEXT_BYTES_MAX
from zlb.drivers.system.private_files import create_file
from zlb.jobs.folder import JobFolder
from zlb.jobs.keeper.inert_pickles import peek_errors
from zlb.jobs.keeper_disk import SCHEMA, KeptDelivery, explain_full, measure_room
from zlb.membership.bans import Ban, save_ban

FAILED_MARK = "_failed"
TAILS_MAX = 1_000
MEASURE_S = 60.0
"""How often the room is measured again, which other jobs use too."""


class KeeperStore(ResultWriter):
    """For one round of a job: its first run, or a retry. Set `journal` before it starts."""

    journal: Journal

    def __init__(self, folder: JobFolder, round_number: int, holds_commands: bool) -> None:
        super().__init__(f"the keeper's folder of {folder.job}")
        self._folder, self._round, self._holds_commands = folder, round_number, holds_commands
        self._db = open_journal_file(folder.path / "journal.db", SCHEMA)
        self._db_lock = threading.Lock()
        """The thread that reads the input looks items up."""
        self.on_committed: Callable[[], None] = lambda: None
        self.notices: deque[str] = deque()
        self._bans: deque[Ban] = deque()
        self._tails: dict[str, bytes] = {}
        """The end of each large output of a command, by its name, until its attempt is recorded."""
        self._unsynced: list[str] = []
        self._room = 0
        self._measure_at = 0.0

    def read_last_summary(self) -> JobSummary | None:
        with self._using():
            return read_summary(self._db)

    def count_ended(self) -> tuple[int, int]:
        """Return how many items need no run in this round, and how many of them have failed."""
        query = "SELECT count(*), coalesce(sum(has_failed), 0) FROM items WHERE round = ? OR NOT has_failed"
        with self._using():
            ended, failed = self._db.execute(query, [self._round]).fetchone()
        return ended, failed

    def find_ended(self, numbers: Sequence[int]) -> set[int]:
        marks = ",".join("?" * len(numbers))
        query = f"SELECT number FROM items WHERE number IN ({marks}) AND (round = ? OR NOT has_failed)"
        with self._using():
            return {number for (number,) in self._db.execute(query, [*numbers, self._round])}

    def hold_files(self, container: Blob, has_failed: bool) -> tuple[Blob, Written]:
        """See `Options.hold_files`. Only the submitter can check the names, and put the files in place."""
        results, files = split_outputs(container)
        for name, content in files.items():
            if self._holds_commands and len(self._tails) < TAILS_MAX and SPOOLED_NAME.fullmatch(name):
                start = max(content.start, content.stop - JOURNAL_TEXT_BYTES_MAX - 1)
                self._tails[name] = bytes(container.read(start, content.stop - start))
        name = self._write_file(container, FAILED_MARK * has_failed)
        return results, Written(spooled=[name])

    def add_ban(self, ban: Ban) -> None:
        """Keep a ban in the job's folder for its later runners, and pass it on to the submitter."""
        self._bans.append(ban)
        save_ban(self._folder.path, ban)

    def read_tail(self, spooled: str) -> bytes:
        return self._tails.pop(spooled, b"(large output, which zlb wait prints)")

    def _write_file(self, blob: Blob, suffix: str = "") -> str:
        self._take_room(blob.size)
        name = f"result-{secrets.token_hex(8)}{suffix}"
        try:
            with open(create_file(self._folder.path / name, 0o600), "wb") as file:
                offsets = range(0, blob.size, JOB_PIECE_BYTES)
                file.writelines(blob.read(at, min(JOB_PIECE_BYTES, blob.size - at)) for at in offsets)
        except OSError:
            (self._folder.path / name).unlink(missing_ok=True)
            raise
        return name

    def _take_room(self, size: int) -> None:
        if size > self._room or time.monotonic() > self._measure_at:
            self._room = measure_room(self._folder.state_dir)
            self._measure_at = time.monotonic() + MEASURE_S
        if size > self._room:
            raise OSError(errno.ENOSPC, f"{explain_full(self._room)}, and then use zlb retry")
        self._room -= size

    def _store_arrival(self, arrival: FinishedCalls) -> None:
        first, delivery, outputs, _ = arrival
        seen = Unpacked([None] * delivery.calls, {})
        try:
            seen = self._peek(delivery)
            kept = KeptDelivery([], self._round, sorted(seen.errors), delivery.where)
            if outputs:
                kept.files, kept.has_failed_files = outputs[0], outputs[0].endswith(FAILED_MARK)
            with self._using():
                self._add_results(kept, delivery, seen)
                attempts = self.journal.add_delivery(first, delivery, seen)
                kept.numbers = [attempt.number for attempt in attempts]
                kept.attempts = [one if one.cause else replace(one, output="", error="") for one in attempts]
                self._insert(kept)
                rows = [
                    (number, self._round, index in seen.errors) for index, number in enumerate(kept.numbers)
                ]
                self._db.executemany("INSERT OR REPLACE INTO items VALUES (?, ?, ?)", rows)
        finally:
            self._deliver(
                first,
                delivery._replace(results=Unpacked([None] * delivery.calls, {}), failed=len(seen.errors)),
            )

    def _peek(self, delivery: MapDelivery) -> Unpacked:
        """Return what the journal needs, without loading any of the program's classes."""
        if self._holds_commands or not isinstance(delivery.results, bytes | Blob):
            return delivery.unpack()
        errors = peek_errors(delivery.results) if delivery.failed else {}
        if -1 in errors:
            errors = dict.fromkeys(range(delivery.calls), errors[-1])
        return Unpacked([None] * delivery.calls, errors)

    def _add_results(self, kept: KeptDelivery, delivery: MapDelivery, seen: Unpacked) -> None:
        results = delivery.results
        if not isinstance(results, bytes | Blob):
            kept.is_packed = False
            causes = {index: error.__cause__ for index, error in seen.errors.items()}  # pickle drops them
            results = pickle.dumps((seen.values, seen.errors, causes), 5)
        kept.has_buffers = isinstance(results, Blob)
        blob = Blob(results) if isinstance(results, bytes) else results
        if blob.size < BUFFER_BYTES_MIN or isinstance(delivery.results, bytes):
            self._take_room(blob.size)
            kept.results = blob.to_bytes()
        else:
            kept.results_file = self._write_file(blob)
            self._unsynced.append(kept.results_file)

    def _insert(self, kept: KeptDelivery) -> None:
        self._db.execute("INSERT INTO deliveries VALUES (NULL, ?)", [msgspec.msgpack.encode(kept)])

    def _commit(self, outputs: Sequence[str], has_results: bool, is_last: bool) -> None:
        with self._using():
            sync_outputs(os.fspath(self._folder.path), [*outputs, *self._unsynced])
            self._unsynced.clear()
            while self._bans:
                self._insert(KeptDelivery([], ban=self._bans.popleft()))
            while self.notices:
                self._insert(KeptDelivery([], notice=self.notices.popleft()))
            if self.journal.has_news:
                self.journal.write(self._db)
            self._db.commit()
        self.on_committed()

    def discard(self) -> None:
        with self._db_lock:
            self._db.close()

    @contextmanager
    def _using(self) -> Iterator[None]:
        try:
            with self._db_lock:
                yield
        except (OSError, sqlite3.Error) as error:
            why = getattr(error, "strerror", None) or error
            raise ZlbError(f"{self.name} cannot be written: {why}", ExitCode.FAILED) from None
