"""Runs the items of a stored map that are left, as an ordinary map whose rows are packed already."""

from __future__ import annotations

import logging
import math
import time
from collections.abc import Callable, Iterator
from concurrent.futures import CancelledError
from contextlib import closing, suppress
from functools import partial
from itertools import islice
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple

from msgspec.structs import replace

from zlb.calls.client.call_queue import CallQueue, Runner
from zlb.calls.client.lifecycle import DiskFull
from zlb.calls.client.options import Options
from zlb.calls.packing.call_batch import NextBatch, OnOutput
from zlb.calls.packing.resources import cores_here
from zlb.calls.program.submitter.worker_reports import KeeperReports
from zlb.calls.runners.local_runner import LocalRunner
from zlb.calls.runners.run_records import end_earlier_runs
from zlb.commands.endings import COMMANDS
from zlb.core.errors import ZlbError
from zlb.core.grid_errors import Refused, Unreachable
from zlb.core.humanize import clip
from zlb.core.ids import Endpoint
from zlb.core.job_phase import Waiting
from zlb.core.job_summary import JobSummary
from zlb.core.timers import Backoff
from zlb.jobs.stored.file_names import BLAKE3_FORMAT
from zlb.jobs.stored.formats import KeptBan, KeptNotice, StoredItem
from zlb.jobs.stored.map_files import MapReader
from zlb.jobs.stored.result_store import PageWriter, RoundHooks
from zlb.maps.entry import MapSink, open_map
from zlb.maps.input_reader import PackedInput, Row
from zlb.maps.journal import ItemNote, Journal, read_exception
from zlb.maps.map_calls import MapCalls
from zlb.maps.work_kind import FUNCTIONS
from zlb.membership.bans import Ban, read_bans, save_ban
from zlb.membership.grid_target import find_grid_peers
from zlb.wire.call_messages import RunOrder
from zlb.wire.capabilities import CURRENT
from zlb.wire.job_grant import JobGrant
from zlb.workspace.notices import CHANGED_ON_PEER

if TYPE_CHECKING:
    from zlb.calls.pool.worker_launch import EarlyWorker
    from zlb.calls.runners.software_answers import FindSoftware

RECONNECT_S_MIN = 2.0
RECONNECT_S_MAX = 16.0
LOOKUP_ROWS = 500
KINDS = {kind.name: kind for kind in (FUNCTIONS, COMMANDS)}

log = logging.getLogger("zlb")


class Supervisor(NamedTuple):
    """What a replay needs of the job that it belongs to. Any thread may call these."""

    state_dir: Path
    environment: str
    """See `RunOpen.environment`."""
    measure_room: Callable[[], int]
    read_grant: Callable[[], JobGrant | None]
    is_cancelled: Callable[[], bool]
    follow_order: Callable[[RunOrder], None]
    write_summary: Callable[[JobSummary], None]
    """For the time before there is a map."""
    watch: Callable[[Journal, MapCalls, Callable[[], bool]], None]
    """Is given the map before it starts, and a function that says whether there is room for results."""
    on_committed: Callable[[], None]
    on_replaced: Callable[[], None]
    """See `WorkerGroup.on_replaced`."""
    on_moved: Callable[[], None]
    """See `Delegation`."""
    has_standby: bool = False
    early_worker: EarlyWorker | None = None


class _Cancelled(Exception):
    """The job was cancelled while it waited for its first peer."""


class _KeeperJournal(Journal):
    """The journal of a replay. A full disk does not end its job."""

    def fail(self, error: BaseException) -> None:
        if isinstance(error, DiskFull):
            self.phase = Waiting("room")
        else:
            super().fail(error)


class Replay:
    """One round of a stored map: at first all its items, and after `zlb retry` those that have not succeeded.

    `first` is the summary of the submission.
    """

    def __init__(
        self, folder: Path, store_format: int, first: JobSummary, round_number: int, supervisor: Supervisor
    ) -> None:
        self._folder = folder
        self._supervisor = supervisor
        self._kind = KINDS[first.kind]
        self._reader = MapReader(folder, store_format)
        self._rules = self._reader.plan.rules
        self._splits_files = store_format >= BLAKE3_FORMAT
        grant = supervisor.read_grant()
        key = grant.submitter if grant and self._splits_files else b""
        self._calls: MapCalls | None = None
        """Set just before the map starts."""
        hooks = RoundHooks(
            supervisor.measure_room, self._pause, self._reader.release_opened, supervisor.on_committed
        )
        self._store = PageWriter(
            folder,
            round_number,
            self._kind,
            hooks,
            key,
            supervisor.has_standby,
            embeds_files=self._rules.embeds_files,
            keeps_retried=self._rules.keeps_retried,
            lists_pins=self._splits_files,
        )
        self._rows: dict[int, StoredItem] = {}
        """Those that the map is reading, by the number of their call."""
        last = self._store.read_last_summary()
        self._is_resumed = last is not None and last.retries == round_number
        self._summary = self._resume_summary(replace(first, retries=round_number), last)
        read_ending = read_exception
        if self._kind.read_ending:
            read_ending = partial(self._kind.read_ending, self._store.read_tail)
        self._journal = _KeeperJournal(self._summary, self._note_item, read_ending)
        self._store.journal = self._journal
        self._queue = CallQueue(self._start_runner, None)
        self._queue.tallies.script = first.script
        if self._rules.early_settings:
            self._queue.reports = KeeperReports(self._rules.report_address, self._rules.early_settings)

    def _resume_summary(self, first: JobSummary, last: JobSummary | None) -> JobSummary:
        ended, failed = self._store.count_ended()
        progress = replace(first.progress, done=first.progress.done + ended, failed=failed)
        if last is None:
            return replace(first, progress=progress)
        failures = last.failures if self._is_resumed else ()
        if self._supervisor.has_standby:  # the last summary may be that of the other copy
            failures = self._store.group_failures()
        return replace(
            first,
            progress=replace(progress, elapsed_ns=last.progress.elapsed_ns),
            failures=failures,
            repeated=last.repeated,
            lost_ns=last.lost_ns,
            warnings=last.warnings,
        )

    def run(self) -> bool:
        """Return False if the disk was full, so that the round has to be continued."""
        handler = _NoticeHandler(self._store)
        log.addHandler(handler)
        try:
            end_earlier_runs(self._supervisor.state_dir, self._summary.job)
            self._queue.add_subject(self._summary.job)  # which connects
            self._run_map()
        except _Cancelled:
            self._store.discard()
        finally:
            self._queue.shutdown(wait=True, cancel_waiting=True, cancel_running=True)
            log.removeHandler(handler)
        return self._journal.phase != Waiting("room")

    def _run_map(self) -> None:
        before = self._summary.progress
        assert before.total is not None
        spec = self._reader.read_spec()
        spec = spec._replace(options=self._complete_options(spec.options))
        source = PackedInput(self._list_rows(), before.total - before.done)
        sink = MapSink(self._store, self._journal, self._watch)
        results = open_map(self._queue, self._rules.make_plan(self._kind), spec, source, sink)
        # The journal has why the map has ended early, for `zlb status`.
        with closing(results), suppress(ZlbError, CancelledError):
            for _ in results:
                pass

    def _watch(self, calls: MapCalls) -> None:
        self._calls = calls
        self._supervisor.watch(self._journal, calls, self._store.has_room)

    def _pause(self) -> None:
        assert self._calls is not None  # only its results take room
        self._calls.set_paused(True)

    def _complete_options(self, options: Options) -> Options:
        self._queue.open_output_writer()
        check = self._rules.check_rule.open_check(self._queue)
        if check and self._supervisor.read_grant():
            check.referee.save_ban = self._pass_on_ban
        wait = math.inf if options.wait is None else options.wait
        return options._replace(hold_files=self._store.hold_files, check=check, wait=wait)

    def _pass_on_ban(self, ban: Ban) -> None:
        """The ban is the submitter's, not the keeper's. The job's folder has it for later runners."""
        self._store.add_message(KeptBan(ban))
        save_ban(self._folder, ban)

    def _note_item(self, number: int, row: object) -> ItemNote:
        stored = self._rows.pop(number)
        return ItemNote(stored.number, stored.text, None)

    def _list_rows(self) -> Iterator[Row]:
        stored_rows = self._reader.list_rows()
        count = 0
        while chunk := list(islice(stored_rows, LOOKUP_ROWS)):
            ended = self._store.find_ended([stored.number for stored in chunk])
            for stored in chunk:
                if stored.number not in ended:
                    self._rows[count] = stored
                    count += 1
                    yield self._reader.open_row(stored)
                elif not ended[stored.number]:
                    self._reader.release_skipped(stored)

    def _start_runner(self, feed: NextBatch, _on_output: OnOutput) -> Runner:
        """Wait for a first peer. What calls print is in the journal."""
        if self._rules.endpoints == ():
            return LocalRunner(
                self._rules.workers_max or cores_here(),
                feed,
                _keep_warnings,
                shares_cores=True,
                early_worker=self._supervisor.early_worker,
                needed_python=self._reader.plan.python if self._kind.has_user_objects else "",
                on_replaced=self._supervisor.on_replaced,
                find_software=self._open_software(),
            )
        pauses = Backoff(RECONNECT_S_MIN, RECONNECT_S_MAX)
        while not self._supervisor.is_cancelled():
            try:
                return self._connect(feed)
            except (Refused, Unreachable) as error:
                waiting = Waiting("machine", clip(f"it is waiting for peers: {error}"))
                self._supervisor.write_summary(self._summary.in_phase(waiting))
                time.sleep(pauses.take())
        raise _Cancelled

    def _open_software(self) -> FindSoftware | None:
        if not self._reader.plan.carries_software:
            return None
        from zlb.jobs.stored.carried_software import CarriedSoftware

        return CarriedSoftware(self._reader.plan, self._reader.open_blob).find

    def _connect(self, feed: NextBatch) -> Runner:
        from zlb.calls.runners.peer_options import Delegation, PeerRunOptions
        from zlb.calls.runners.peer_runner import PeerRunner

        rules = self._rules
        supervisor = self._supervisor
        endpoints = tuple(map(Endpoint, rules.endpoints or ())) or find_grid_peers(supervisor.state_dir)
        banned = frozenset([*rules.banned, *read_bans(self._folder)])
        python = self._reader.plan.python or CURRENT.python
        options = PeerRunOptions(
            batches_max=rules.workers_max,
            read_progress=self._queue.tallies.report,
            uses_volunteers=rules.uses_volunteers,
            delegation=Delegation(
                supervisor.read_grant,
                banned,
                self._is_resumed,
                python,
                supervisor.environment,
                self._splits_files,
                supervisor.on_moved,
            ),
            follow_order=supervisor.follow_order,
            has_project=bool(self._reader.plan.options.project_root),
            has_parts=bool(self._reader.plan.options.project_parts),
            takes_any_python=not self._kind.has_user_objects,
            find_software=self._open_software(),
            has_own_python=self._reader.plan.setup.has_own_python,
        )
        return PeerRunner(endpoints, supervisor.state_dir, feed, _keep_warnings, options)


class _NoticeHandler(logging.Handler):
    """A handler that keeps the warnings which an attached run would have printed, for whoever collects the job."""

    def __init__(self, store: PageWriter) -> None:
        super().__init__(logging.WARNING)
        self._store = store
        self._first_times: dict[str, str] = {}
        """An event that recurs keeps its first time, so that its copies do not crowd out other warnings."""

    def emit(self, record: logging.LogRecord) -> None:
        text = record.getMessage()
        if vars(record).get("is_event"):  # see `log_of_events`
            now = time.strftime("%Y-%m-%d %H:%M:%S", time.localtime(record.created))
            text = f"{self._first_times.setdefault(text, now)}: {text}"
        else:
            self._store.add_message(KeptNotice(clip(text)))
        self._store.journal.add_warning(clip(text))


def _keep_warnings(stream: int, data: bytes) -> None:
    """Nobody watches a detached job's output, so the rest of it is dropped."""
    for line in data.decode(errors="replace").splitlines():
        if CHANGED_ON_PEER in line:
            log.warning("%s", line.removeprefix("zlb: "))
