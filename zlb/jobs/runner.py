"""The process that runs a detached job in its submitter's place: `python -m zlb.jobs.runner FOLDER [--with-parent]`.

It runs the stored map, without the items that have ended, and exits. It may be killed at any time: the next runner
goes on after the last commit. With `--with-parent` it exits when its stdin closes, so that it ends with its peer.
"""

from __future__ import annotations

import logging
import math
import os
import sys
import threading
import time
from collections.abc import Collection, Iterator
from concurrent.futures import CancelledError
from contextlib import closing, suppress
from functools import partial
from itertools import islice
from pathlib import Path

from msgspec.structs import replace

from zlb.calls.client.call_queue import CallQueue, Options, Runner
from zlb.calls.client.lifecycle import CallSpec
from zlb.calls.commands.endings import read_command_ending
from zlb.calls.commands.halting import HaltingCalls, HaltRule
from zlb.calls.map.input_reader import PackedInput, Row
from zlb.calls.map.journal import ItemNote, Journal, read_exception
from zlb.calls.map.map_calls import MapCalls
from zlb.calls.packing.call_batch import NextBatch, OnOutput, Program
from zlb.calls.packing.file_blobs import name_for_caches
from zlb.calls.packing.pickled_calls import PackedArguments
from zlb.calls.packing.resources import cores_here
from zlb.calls.program.environment import NamedVariables
from zlb.calls.program.program_tracker import ProgramTracker
from zlb.calls.runners.local_runner import LocalRunner
from zlb.core.errors import ZlbError
from zlb.core.grid_errors import Refused, Unreachable
from zlb.core.humanize import clip
from zlb.core.ids import Endpoint
from zlb.core.job_phase import Waiting
from zlb.core.job_summary import JobSummary
from zlb.core.timers import Backoff
from zlb.jobs.control import follow_order
from zlb.jobs.folder import JobFolder
from zlb.jobs.keeper.store import KeeperStore
from zlb.jobs.recorder import JobRecorder
from zlb.jobs.stored_map import MapReader, StoredItem
from zlb.membership.bans import read_bans
from zlb.membership.grid_target import find_grid_peers
from zlb.wire.job_messages import JobGrant

CLAIM_S = 5.0
"""How long to wait for an earlier runner that is about to exit."""
LAST_COMMIT_S = 3.0
RECONNECT_S_MIN, RECONNECT_S_MAX = 2.0, 16.0
LOOKUP_ROWS = 500

log = logging.getLogger("zlb")
_has_committed = threading.Event()


class _Cancelled(Exception):
    """The job was cancelled while it waited for its first peer."""


class _FixedProgram(ProgramTracker):
    """The submitter has already added what any item needs. This process's own modules are no part of it."""

    def extend(
        self, program: Program, arguments: PackedArguments | None = None, modules: Collection[str] = ()
    ) -> Program:
        return program


class _Round:
    """Runs the items that are left: at first all, and after `zlb retry` those that have failed."""

    def __init__(self, folder: JobFolder, number: int) -> None:
        self._folder, self._number = folder, number
        self._first = folder.read_record().first_summary
        self._reader = MapReader(folder.path)
        self._rules = self._reader.plan.rules
        self._store = KeeperStore(folder, number, self._first.kind == "commands")
        self._store.on_committed = _has_committed.set
        self._rows: dict[int, StoredItem] = {}
        """Those that the map is reading, by the number of their call."""
        last = self._store.read_last_summary()
        self._is_resumed = last is not None and last.retries == number
        self._summary = self._resume_summary(last)
        read_ending = (
            partial(read_command_ending, self._store.read_tail)
            if self._first.kind == "commands"
            else read_exception
        )
        self._journal = self._store.journal = Journal(self._summary, self._note_item, read_ending)

    def _resume_summary(self, last: JobSummary | None) -> JobSummary:
        first = self._first
        ended, failed = self._store.count_ended()
        elapsed_ns = last.progress.elapsed_ns if last else 0
        progress = replace(
            first.progress, done=first.progress.done + ended, failed=failed, elapsed_ns=elapsed_ns
        )
        failures = last.failures if last and self._is_resumed else ()
        losses = {"repeated": last.repeated, "lost_ns": last.lost_ns} if last else {}
        return replace(first, progress=progress, failures=failures, retries=self._number, **losses)

    def _note_item(self, number: int, row: object) -> ItemNote:
        stored = self._rows.pop(number)
        return ItemNote(stored.number, stored.text, None)

    def _list_rows(self) -> Iterator[Row]:
        stored_rows, count = self._reader.list_rows(), 0
        while chunk := list(islice(stored_rows, LOOKUP_ROWS)):
            ended = self._store.find_ended([stored.number for stored in chunk])
            for stored in chunk:
                if stored.number not in ended:
                    self._rows[count] = stored
                    count += 1
                    yield self._reader.open_row(stored)

    def run(self) -> None:
        program = self._reader.read_program()
        name_for_caches(program.blobs.values())
        queue = CallQueue(
            self._start_runner, _FixedProgram(program.setup, None, None, NamedVariables(None, False))
        )
        queue.tallies.script = self._first.script
        handler = _NoticeHandler(self._store)
        log.addHandler(handler)
        try:
            self._queue = queue
            queue.count_slots()  # which connects
            self._run_map(
                queue,
                CallSpec(
                    self._reader.plan.name,
                    self._reader.read_function(),
                    program,
                    self._make_options(queue),
                    None,
                ),
            )
        except _Cancelled:
            self._store.discard()
        finally:
            queue.shutdown(wait=True, cancel_waiting=True, cancel_running=True)
            log.removeHandler(handler)

    def _make_options(self, queue: CallQueue) -> Options:
        rules = self._rules
        options = Options(**self._reader.plan.options)._replace(hold_files=self._store.hold_files)
        if options.wait is None:
            options = options._replace(wait=math.inf)
        queue.open_output_writer()
        referee = queue.find_referee() if rules.copies > 1 or rules.spot_share else None
        if referee is not None:
            from zlb.calls.client.verification import Check

            if self._read_grant():
                referee.save_ban = self._store.add_ban
            options = options._replace(check=Check(referee, rules.copies, rules.spot_share))
        return options

    def _run_map(self, queue: CallQueue, spec: CallSpec) -> None:
        before = self._summary.progress
        assert before.total is not None
        source = PackedInput(self._list_rows(), before.total - before.done)
        arguments = queue, spec, source, None, False, self._store, self._journal
        halt = self._rules.halt
        calls = (
            HaltingCalls(HaltRule(*halt), self._rules.workers_max, *arguments)
            if halt
            else MapCalls(*arguments)
        )
        JobRecorder(self._folder, self._journal, calls, writes_journal=False).start(None)
        results = calls.start(None, self._rules.chunksize, None, return_exceptions=True)
        # The journal has why the map has ended early, for `zlb status`.
        with closing(results), suppress(ZlbError, CancelledError):
            for _ in results:
                pass

    def _start_runner(self, feed: NextBatch, _on_output: OnOutput) -> Runner:
        """Wait for a first peer. What calls print is in the journal."""
        from zlb.calls.runners.peer_runner import Delegation, PeerRunner

        rules, state_dir = self._rules, self._folder.state_dir
        if rules.endpoints == ():
            return LocalRunner(rules.workers_max or cores_here(), feed, _ignore_output, shares_cores=True)
        banned = frozenset([*rules.banned, *read_bans(self._folder.path)])
        pauses = Backoff(RECONNECT_S_MIN, RECONNECT_S_MAX)
        while self._folder.read_control().wanted != "cancelled":
            endpoints = tuple(map(Endpoint, rules.endpoints or ())) or find_grid_peers(state_dir)
            try:
                return PeerRunner(
                    endpoints,
                    state_dir,
                    feed,
                    _ignore_output,
                    batches_max=rules.workers_max,
                    read_progress=self._queue.tallies.report,
                    uses_volunteers=rules.uses_volunteers,
                    delegation=Delegation(self._read_grant, banned, self._is_resumed),
                    follow_order=partial(follow_order, state_dir),
                )
            except (Refused, Unreachable) as error:
                self._folder.write_summary(
                    self._summary.in_phase(Waiting("machine", clip(f"it is waiting for peers: {error}")))
                )
                time.sleep(pauses.take())
        raise _Cancelled

    def _read_grant(self) -> JobGrant | None:
        return self._folder.read_control().grant


class _NoticeHandler(logging.Handler):
    """Keeps the warnings that an attached run would have printed, for whoever collects the job."""

    def __init__(self, store: KeeperStore) -> None:
        super().__init__(logging.WARNING)
        self._store = store

    def emit(self, record: logging.LogRecord) -> None:
        text = clip(f"{time.strftime('%Y-%m-%d %H:%M:%S')}: {record.getMessage()}")
        self._store.notices.append(text)
        self._store.journal.add_warning(text)


def _ignore_output(stream: int, data: bytes) -> None:
    pass


def run_job(folder: JobFolder) -> None:
    claimed = folder.claim(CLAIM_S)
    if claimed is None:
        return
    with claimed:
        while (
            folder.exists()
            and folder.read_summary().is_open
            and (control := folder.read_control()).wanted != "cancelled"
        ):
            _Round(folder, control.retries).run()
            if folder.read_control().retries == control.retries:
                return


def _exit_with_parent() -> None:
    """Store the results that have arrived first: a peer that was drained exits right after its last ones."""
    os.read(0, 1)
    for _ in range(2):  # the first commit may have begun before they arrived
        _has_committed.clear()
        if not _has_committed.wait(LAST_COMMIT_S):
            break
    os._exit(0)


if __name__ == "__main__":
    if "--with-parent" in sys.argv:
        threading.Thread(target=_exit_with_parent, daemon=True).start()
    run_job(JobFolder(Path(sys.argv[1])))
