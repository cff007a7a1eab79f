"""Fetches what a detached job has produced, puts its files in place, and yields its items as an attached map would.

Each step is committed to `collected.db`, so collecting can begin while the job runs, and goes on where it was
interrupted. Items are always yielded from that copy, and a later reader gets them all again.
"""

from __future__ import annotations

import filecmp
import json
import logging
import os
import pickle
import sqlite3
import time
from collections import deque
from collections.abc import Generator, Iterator
from concurrent.futures import Future, wait
from contextlib import closing, suppress
from pathlib import Path
from typing import TypeVar

from zlb.calls.map.checkpoint.stored_outputs import describe_output, sign_output
from zlb.calls.map.result_iterator import CallOutcome
from zlb.calls.packing.blobs import Blob
from zlb.calls.packing.file_blobs import FileBlob
from zlb.calls.packing.output_files import Written, sync_outputs, write_outputs
from zlb.calls.packing.spool import Spool
from zlb.core import humanize
from zlb.core.errors import ExitCode, ZlbError
from zlb.core.grid_errors import JobFailed, Unreachable, WorkerLost
from zlb.core.ids import Endpoint
from zlb.core.job_phase import Waiting
from zlb.core.limits import JOB_PIECE_BYTES, RUNNER_CRASHES_MAX
from zlb.core.timers import NEVER, Backoff
from zlb.drivers.system.locks import lock_file
from zlb.jobs import keeper_disk
from zlb.jobs.control import describe_lost_keeper, explain_revocation, start_runner
from zlb.jobs.folder import JobFolder
from zlb.jobs.job_peers import KeeperCalls, RemoteKeeperCalls
from zlb.jobs.keeper_disk import KeptDelivery
from zlb.jobs.submitter.checkpoint_export import export_results
from zlb.jobs.submitter.collected import Collected, CollectedItem, SubmittedItem
from zlb.membership.bans import save_ban
from zlb.membership.grid_target import find_grid_peers

POLL_S_MIN, POLL_S_MAX = 0.05, 1.0
RECONNECT_S = 5.0
PAGE_S_MIN = 15.0
"""How long a keeper has for a page even if a deadline is nearer."""
RUNNER_START_S = 10.0
FILES_IN_FLIGHT = 4
CHANGES_NAMED = 5

T = TypeVar("T")
log = logging.getLogger("zlb")


class Collection:
    """For the folder of a detached job that this machine has submitted. Raises `ZlbError`."""

    def __init__(self, folder: JobFolder) -> None:
        self._folder, self._record = folder, folder.read_record()
        self._collected = Collected(folder)
        self.note = self._collected.read_note()[0]
        self.spool = Spool(self.note.spool, keeps_all=True)
        self.summary = folder.read_summary()
        """As of the latest contact with the keeper."""
        self._round = NEVER
        """How often the job has been retried. Until the keeper has told, any failure here may be outdated."""
        self._calls: KeeperCalls | None = None
        self._placement = _Placement(self._collected, self.note.began_wall_ns)
        self._outputs: set[str] = set()
        self._runner_starts = 0
        self._start_runner_at = time.monotonic() + POLL_S_MAX
        self._has_said_unreachable = False
        self._has_room = True

    def close(self) -> None:
        self._disconnect()
        self._collected.close()

    def collect(self, waits: bool, deadline: float | None) -> None:
        """Like `follow`, but loads no results, whose classes this process may lack."""
        for _ in self._poll(waits, deadline):
            pass

    def follow(
        self, is_ordered: bool, waits: bool = True, deadline: float | None = None
    ) -> Generator[tuple[SubmittedItem, CallOutcome]]:
        """Yield each item that has ended, once. With `waits` go on until the job has ended, or raise `TimeoutError`."""
        cursor = _Cursor(self._collected, is_ordered)
        with closing(self._poll(waits, deadline)) as polls:
            for is_last in polls:
                is_over = is_last and not self.summary.is_open
                yield from map(self._read_outcome, cursor.take(None if is_over else self._round, is_last))

    def _poll(self, waits: bool, deadline: float | None) -> Generator[bool]:
        """Collect page by page. After each, yield whether it is the last."""
        pauses = Backoff(POLL_S_MIN, POLL_S_MAX)
        was_complete = self.note.is_complete
        try:
            while True:
                try:
                    has_more = self._collect_page(deadline)
                except (Unreachable, WorkerLost) as error:
                    yield not waits  # what is here already
                    self._on_unreachable(error, waits)
                    pause_s = RECONNECT_S
                else:
                    is_last = not has_more and not (waits and self.summary.is_open)
                    if is_last and not was_complete:
                        with lock_file(self._folder.path / "collecting"):
                            self._collected.warn_of_changed_inputs()
                    yield is_last
                    if is_last:
                        return
                    if has_more:
                        pauses.reset()
                    pause_s = 0.0 if has_more else pauses.take()
                if deadline is not None and time.monotonic() >= deadline:
                    raise TimeoutError(f"{self._folder.job} has not ended yet")
                time.sleep(pause_s if deadline is None else max(0, min(pause_s, deadline - time.monotonic())))
        except (OSError, sqlite3.Error) as error:
            if isinstance(error, ZlbError | TimeoutError):
                raise
            raise JobFailed(
                f"{self._folder.job} cannot be collected, and stays on its keeper: {error}"
            ) from None
        finally:
            self._export()

    def _read_outcome(self, item: CollectedItem) -> tuple[SubmittedItem, CallOutcome]:
        assert item.delivery is not None
        kept, (values, errors, _) = self._collected.unpack(item.delivery)
        outcome = CallOutcome(
            item.number, values[item.offset], errors.get(item.offset), kept.peer, item.delivery < 0
        )
        return item.item, outcome

    def _on_unreachable(self, error: ZlbError, waits: bool) -> None:
        self._disconnect()
        text = describe_lost_keeper(self._folder)
        if not waits or explain_revocation(self._folder):
            raise Unreachable(text) from None
        if not self._has_said_unreachable:
            self._has_said_unreachable = True
            log.warning("%s. Waiting for it (%s)", text, error)

    def _connect(self) -> KeeperCalls:
        if self._calls is None:
            place, state_dir = (self.note.keeper_state_dir, self._folder.job), self._folder.state_dir
            if keeper := self._record.keeper:
                endpoints = dict.fromkeys(
                    [*map(Endpoint, self._record.endpoints), *find_grid_peers(state_dir)]
                )
                self._calls = RemoteKeeperCalls(*place, keeper, list(endpoints), state_dir)
            else:
                self._calls = KeeperCalls(os.fspath(state_dir), self._folder.job)
        return self._calls

    def _disconnect(self) -> None:
        if self._calls:
            self._calls.close()
        self._calls = None

    def _collect_page(self, deadline: float | None) -> bool:
        """Return whether it has brought anything."""
        with lock_file(self._folder.path / "collecting"):
            self.note, position = self._collected.read_note()
            if self.note.is_complete:
                self.summary = self._folder.read_summary()
                return False
            request = self._connect().submit(keeper_disk.read_deliveries, position)
            # A keeper that pauses takes the request only afterwards.
            if (
                deadline is not None
                and not wait([request], max(deadline - time.monotonic(), PAGE_S_MIN)).done
            ):
                raise TimeoutError(f"the keeper of {self._folder.job} has not answered yet")
            page = _await(request)
            if page is None:
                raise JobFailed(f"{self.summary.keeper} no longer has {self._folder.job}: submit it again")
            self._has_said_unreachable = False
            self._store_deliveries(
                [(number, keeper_disk.decode_delivery(data)) for number, data in page.deliveries]
            )
            has_room = page.summary.phase != Waiting("room")
            if self._has_room and not has_room:
                log.warning("%s waits, because %s", self._folder.job, page.summary.detail)
            self._has_room = has_room
            self.summary = page.summary
            self._round = page.summary.retries
            if self._record.keeper:
                self._folder.write_summary(page.summary)
            if page.summary.state == "complete" and not page.deliveries:
                self._release(position)
        self._keep_runner_alive()
        return bool(page.deliveries)

    def _store_deliveries(self, deliveries: list[tuple[int, KeptDelivery]]) -> None:
        """Each delivery with files is committed by itself, so that an interruption repeats at most one."""
        names = [name for _, kept in deliveries for name in (kept.results_file, kept.files) if name]
        files = self._fetch_files(names)
        for position, kept in deliveries:
            if kept.ban:
                save_ban(self._folder.state_dir, kept.ban)
            elif kept.notice:
                log.warning("%s", humanize.escape_controls(kept.notice))
            else:
                if kept.results_file:
                    kept.results_file = next(files).name
                    sync_outputs(os.fspath(self._folder.path), [kept.results_file])
                self._placement.position = position
                written = self._write_outputs(kept, next(files)) if kept.files else Written()
                self._add_delivery(position, kept, written)
            self._collected.write_note(self.note, position)
            if kept.files or kept.results_file:
                self._collected.commit()
        self._collected.commit()

    def _add_delivery(self, position: int, kept: KeptDelivery, written: Written) -> None:
        directory = self.note.directory
        replaced = [name for name in written.names if name in self._outputs and name not in written.extended]
        if replaced and not (kept.round or kept.has_failed_files):
            log.warning("several items have written %r, and only the last version is kept", replaced[0])
        self._outputs.update(written.names)
        kept.shared_outputs = [*replaced, *written.extended]
        names = [*written.names, *written.spooled]
        sync_outputs(directory, names)
        outputs = [describe_output(directory, name, name in kept.shared_outputs) for name in names]
        for output in outputs:
            self._collected.add_written(Path(directory, output.name).resolve(), output.signature)
        self._collected.add_delivery(position, kept, json.dumps(outputs))

    def _fetch_files(self, names: list[str]) -> Iterator[Path]:
        """Yield a copy of each file in turn. Small ones share a call, and a large one has several under way."""
        waiting, calls = deque(names), self._connect()
        while waiting:
            pieces = _await(calls.submit(keeper_disk.read_pieces, list(waiting), 0))
            for data, is_whole in pieces:
                name = waiting.popleft()
                path = self._folder.path / f"collected-{name}"
                with path.open("wb") as file:
                    file.write(data)
                    for rest in () if is_whole else self._fetch_rest(name, len(data)):
                        file.write(rest)
                yield path

    def _fetch_rest(self, name: str, offset: int) -> Iterator[bytes]:
        requests: deque[Future[list[tuple[bytes, bool]]]] = deque()
        is_whole = False
        while not is_whole:
            while len(requests) < FILES_IN_FLIGHT:
                requests.append(self._connect().submit(keeper_disk.read_pieces, [name], offset))
                offset += JOB_PIECE_BYTES
            ((data, is_whole),) = _await(requests.popleft())
            yield data

    def _write_outputs(self, kept: KeptDelivery, container: Path) -> Written:
        note, has_failed = self.note, kept.has_failed_files
        patterns = self._collected.find_item(kept.numbers[0]).outputs
        try:
            if not os.path.isdir(note.directory):
                raise OSError(f"its files belong in {note.directory}, so create that directory again")
            blob: Blob = FileBlob(os.fspath(container), container.stat())
            return write_outputs(
                blob,
                note.directory,
                patterns if note.keeps_failed_outputs or not has_failed else (),
                lambda: True,
                has_failed,
                self.spool if note.spool else None,
                note.is_verified,
                self._placement,
            )[1]
        except ValueError as error:
            # The item's own fault, unlike a full disk: it fails, as it would when attached.
            failure = JobFailed(f"its output files cannot be stored: {error}")
            count = len(kept.numbers)
            kept.failed, kept.is_packed, kept.results_file = list(range(count)), False, ""
            kept.results = pickle.dumps(([None] * count, dict.fromkeys(kept.failed, failure), {}))
            return Written()
        finally:
            container.unlink()

    def _release(self, position: int) -> None:
        """The keeper may drop its copy only when every result is here."""
        if self._collected.count_succeeded() != self.summary.progress.total:
            return
        self.note.is_complete = True
        self._collected.write_note(self.note, position)
        self._collected.commit()
        if self.note.token:
            with suppress(OSError):  # the user has removed it
                os.rmdir(self.note.token)
        try:
            _await(self._connect().submit(keeper_disk.release_job))
        except (OSError, ZlbError) as error:
            text = "%s is collected, but its keeper still has a copy (%s): zlb forget %s deletes it"
            log.warning(text, self._folder.job, error, self._folder.job)
        keeper_disk.release_job(os.fspath(self._folder.state_dir), self._folder.job)

    def _keep_runner_alive(self) -> None:
        """A job that this machine keeps has no runner after a reboot, unless a peer runs here."""
        if self._record.keeper or not self.summary.is_open or time.monotonic() < self._start_runner_at:
            return
        if self._folder.has_runner():
            return
        if self._runner_starts >= RUNNER_CRASHES_MAX:
            raise ZlbError(
                f"the runner of {self._folder.job} keeps crashing: see {self._folder.path}/log",
                ExitCode.FAILED,
            )
        self._runner_starts += 1
        self._start_runner_at = time.monotonic() + RUNNER_START_S
        start_runner(self._folder)

    def _export(self) -> None:
        if not (self._record.checkpoint and self._collected.list_unexported(0)):
            return
        try:
            with lock_file(self._folder.path / "collecting"):
                self._collected.mark_exported(
                    export_results(self._collected, self._record.checkpoint, self.summary)
                )
                self._collected.commit()
        except ZlbError as error:
            log.warning("%s. The results are added to it when %s is collected again", error, self._folder.job)


def _await(future: Future[T]) -> T:
    """A call that no peer of the keeper has taken fails as `JobFailed`."""
    try:
        return future.result()
    except JobFailed as error:
        raise Unreachable(error.reason) from None
    except OSError as error:
        if isinstance(error, ZlbError):
            raise
        raise OSError(f"the keeper reports: {error}") from None


class _Placement:
    """The `LateDelivery` of a job. It keeps the user's changes, and recognises what an interrupted try has written."""

    def __init__(self, collected: Collected, began_wall_ns: int) -> None:
        self._collected, self._began_wall_ns = collected, began_wall_ns
        self._changed_files = 0
        self.position = 0
        """Of the delivery that is being written."""

    def choose_suffix(self, draft: Path, target: Path) -> str:
        status, job = target.lstat(), self._collected.folder.job
        is_ours = self._collected.find_written(target) == sign_output(status)
        if status.st_ctime_ns < self._began_wall_ns or is_ours or _has_same_contents(draft, target):
            return ""
        self._changed_files += 1
        if self._changed_files <= CHANGES_NAMED:
            more = " Further such files are not named." if self._changed_files == CHANGES_NAMED else ""
            text = "%s has changed since the job was submitted, and is kept. The job's version is %s.%s.%s"
            log.warning(text, humanize.text(str(target)), humanize.text(target.name), job, more)
        return f".{job}"

    def begin_append(self, target: Path, size: int) -> int:
        return self._collected.begin_append(self.position, target, size)


def _has_same_contents(draft: Path, target: Path) -> bool:
    return not target.is_symlink() and filecmp.cmp(draft, target, shallow=False)


class _Cursor:
    """How far a reader has come. A failure counts only if no retry is going to replace it."""

    def __init__(self, collected: Collected, is_ordered: bool) -> None:
        self._collected, self._is_ordered = collected, is_ordered
        self._next_number = 0
        self._after = -(1 << 62), 0
        self._postponed: set[int] = set()
        """Items that had failed in an earlier round."""
        self._failed: set[int] = set()
        """Items whose failure was yielded, so that a retry that begins later does not yield them again."""

    def take(self, current_round: int | None, is_last: bool = True) -> Iterator[CollectedItem]:
        """`current_round` is None once the job has ended. With `is_last`, gaps do not hold up the items behind them."""
        return (
            self._take_in_order(current_round, is_last)
            if self._is_ordered
            else self._take_as_arrived(current_round)
        )

    def _take_in_order(self, current_round: int | None, is_last: bool) -> Iterator[CollectedItem]:
        while page := self._collected.list_by_number(self._next_number):
            for item in page:
                is_final = _is_final(item, current_round)
                if not (is_final or is_last):
                    return
                self._next_number = item.number + 1
                if is_final:
                    yield item

    def _take_as_arrived(self, current_round: int | None) -> Iterator[CollectedItem]:
        while page := self._collected.list_by_arrival(self._after):
            for item in page:
                assert item.delivery is not None
                self._after = item.delivery, item.offset
                if not _is_final(item, current_round):
                    self._postponed.add(item.number)
                elif item.number not in self._failed:
                    self._postponed.discard(item.number)
                    if item.has_failed:
                        self._failed.add(item.number)
                    yield item
        if current_round is None:  # the retry was cancelled before it reached these
            yield from (self._collected.list_by_number(number)[0] for number in sorted(self._postponed))


def _is_final(item: CollectedItem, current_round: int | None) -> bool:
    is_pending = item.has_failed and current_round is not None and item.round < current_round
    return item.delivery is not None and not is_pending
