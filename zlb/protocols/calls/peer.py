"""A peer's side of Python calls. It starts each batch at most once, and reports how it ended.

```
 RUN_OPEN ──► attached ◄──link──► detached ──grace period──► forgotten ◄── GOODBYE, or a RUN_OPEN that replaces it
```

A batch waits for room on the disk, for its blobs and its run's software, and for the rest of the peer's `Capacity`.
Then it goes to the driver, which has the workers and stores the blobs: see `HostEvent`.

A detached run goes on, and its results and output are kept. But its submitter may never return, so its calls are
suspended while calls of other programs need their slots.

A peer starts no batches while it pauses, drains or stops. Those that have started are then frozen, run to their end, or
are interrupted.
"""

from __future__ import annotations

import itertools
import random
from collections import deque
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from functools import partial
from typing import NamedTuple

from msgspec.structs import replace

from zlb.core import limits
from zlb.core.call_progress import summarize_traceback
from zlb.core.capacity import SLOTS_TAKEN, Capacity
from zlb.core.devices import GPUS_TAKEN
from zlb.core.disk_room import ROOM_RETRY_NS, ROOM_TAKEN
from zlb.core.effects import Effect
from zlb.core.events import CallEvent
from zlb.core.ids import NodeId
from zlb.core.message import Message
from zlb.core.node import Core
from zlb.core.software import Platform
from zlb.core.timers import NEVER
from zlb.protocols.calls.admission import STALL_NS, RunAdmission
from zlb.protocols.calls.channel import ID_BYTES, BlobData, CallChannel
from zlb.protocols.calls.kept_results import ResultCache
from zlb.protocols.calls.latest_grants import LatestGrants
from zlb.protocols.calls.progress import ProgressTable
from zlb.protocols.calls.run_room import RunRoom
from zlb.protocols.calls.run_software import HostedSoftware
from zlb.protocols.calls.start_reports import StartReports
from zlb.protocols.transfer.file_fetches import FileFetches, FileMissing, FileSegment
from zlb.protocols.transfer.task_data import TaskData
from zlb.wire.call_batches import INSTALLING, PEER_LEFT, Died, Finished, NotRun, Recalled, RunSetup
from zlb.wire.call_messages import (
    JOB_MOVED,
    OTHER_PYTHON,
    TOKEN_BYTES,
    TOO_MANY_RUNS,
    BatchEnded,
    BatchesStarted,
    BlobCached,
    BlobInResult,
    BlobNearby,
    BlobOffered,
    BlobPiece,
    BlobStored,
    BlobWanted,
    CallBatch,
    CallOutput,
    ChannelMessage,
    FileSizes,
    RecallBatches,
    ReleaseBlobs,
    ReleaseResult,
    RunClosed,
    RunOpen,
    RunOpened,
    RunOrder,
    RunProgress,
    RunStatus,
    SmallBlob,
    SoftwareReport,
    SoftwareSupplied,
    SoftwareWanted,
    derive_token,
    describe_opening,
)
from zlb.wire.status_messages import CallsStatus, ProgramLink, ProgramStatus

CheckOpening = Callable[[RunOpen, bytes], str | None]
"""Given a request and the bytes that it must have signed, returns why it is refused; empty if it is not.
None leaves the request unanswered, so that it is repeated."""


class FilesDeleted:
    """A report that a run's directory is gone. The run is closed, and its submitter starts over as after a restart."""


Reported = (
    BatchEnded
    | CallOutput
    | BlobStored
    | BlobWanted
    | BlobCached
    | FileMissing
    | FilesDeleted
    | SoftwareWanted
    | SoftwareReport
    | str
)
"""A text says why batches wait. `BlobCached` says that the driver has lost that blob, and must look it up again."""
Report = tuple[int, Reported, BlobData | None]
"""From the driver: a run, what has happened, and the blob with the results."""
BlobChange = SmallBlob | BlobPiece | BlobNearby | BlobCached | FileSegment | ReleaseBlobs
NO_SETUP = RunSetup()
DRAINING = "it is finishing its calls, and will then exit"
SHUTDOWN_NS = limits.SECOND
"""A machine that shuts down sends SIGTERM to all processes. So a worker that dies of it has crashed only if the peer
has not begun to stop this much later."""


class OutputRules(NamedTuple):
    """How the driver keeps a run's output files in the store."""

    knows_blake3: bool = False
    are_pinned: bool = False
    """Whether a keeper on this machine adds the large ones, so that the peer need not hash them too."""


class HostEvent(CallEvent, frozen=True):
    """Base of the instructions for the driver."""

    run: int


class StartBatches(HostEvent, frozen=True):
    """An order to run these batches, at most one per slot at a time, and to report one `BatchEnded` for each."""

    batches: list[tuple[RunSetup, CallBatch]]
    python: str
    """The submitter's minor version."""
    devices: dict[int, tuple[str, ...]]
    """By number, for the batches that have GPUs."""


class PrepareSoftware(HostEvent, frozen=True):
    """An order to find or install a run's software. A `SoftwareReport` must say when it is ready, or has failed."""

    setup: RunSetup
    python: str
    is_supplied: bool
    """Whether the driver may report `SoftwareWanted`."""


class SoftwareArrived(HostEvent, frozen=True):
    """The answer to a `SoftwareWanted`. The driver has been given its blob."""

    answer: SoftwareSupplied


class StopBatches(HostEvent, frozen=True):
    """An order to stop the batches that `recall` names."""

    recall: RecallBatches


class UpdateBlobs(HostEvent, frozen=True):
    """An order to change a run's blobs.

    Report `BlobStored` after a last piece or segment, `BlobNearby` and `BlobCached`. If the last has a secret,
    `FileMissing` may come first.
    """

    change: BlobChange


class ThrottleRun(HostEvent, frozen=True):
    """An order to hold a run back, or to let it continue."""

    is_suspended: bool
    """Freeze its workers."""
    is_congested: bool
    """Report no more output for now."""


class DiscardRun(HostEvent, frozen=True):
    """An order to kill the run's workers and delete its data."""


@dataclass(eq=False)
class _HostedRun:
    """The state of one program's run on this peer."""

    number: int
    submitter: NodeId
    secret: bytes
    nonce: bytes
    token: bytes
    channel: CallChannel
    admission: RunAdmission
    python: str
    key: bytes
    keeps_results: bool
    moves_frozen: bool
    environment: str
    opener_key: bytes
    """Differs from `key` if a keeper has opened it."""
    job: str
    """That of its keeper's grant; empty without one."""
    knows_blake3: bool
    is_nearby: bool
    """Whether its submitter is a keeper on this machine, which links output files instead of receiving them."""
    software: HostedSoftware
    handed: dict[int, BlobData] = field(default_factory=dict)
    """The results whose files such a keeper has yet to link."""
    expires_at: int = NEVER
    """NEVER while it is attached."""
    setup: RunSetup = NO_SETUP
    blobs: set[int] = field(default_factory=set)
    """Those that have arrived completely."""
    fetching: dict[int, bytes] = field(default_factory=dict)
    """The names of offered blobs that have not arrived."""
    offered: dict[int, bytes] = field(default_factory=dict)
    """The names of all offered blobs. `TaskData` has a copy of each for other peers."""
    linking: set[int] = field(default_factory=set)
    """Blobs that the driver is taking from another peer on this machine, or from the store."""
    files: FileFetches = field(init=False)
    room: RunRoom | None = None
    """None if it is confined, and has a quota instead."""
    starts: StartReports | None = None
    """None for an older submitter."""
    lacking: dict[int, list[int]] = field(default_factory=dict)
    """For each waiting batch that has been examined: the blobs that it lacked, but for some that have arrived."""
    waiting: dict[int, tuple[RunSetup, CallBatch]] = field(default_factory=dict)
    """Batches that lack room or a blob."""
    started: dict[int, str] = field(default_factory=dict)
    """Batches that the driver has. The text says why this peer has interrupted one."""
    throttle: tuple[bool, bool] = (False, False)
    wait_reason: str = ""
    """From the driver."""
    told_reason: str = ""
    is_unqueueing: bool = False
    """Whether the batches that are queued in the driver have been recalled."""

    def is_replaced_by(self, request: RunOpen) -> bool:
        """A job has one runner. That cannot name an earlier one of another keeper, or from before a restore."""
        grant = request.grant
        is_same_job = grant is not None and grant.submitter == self.key and grant.job == self.job
        return is_same_job or (self.opener_key == request.key and self.submitter in request.replaces)

    def still_lacks(self, number: int) -> bool:
        """Return whether a batch is known to be incomplete. That takes constant time for each blob that arrives."""
        lacking = self.lacking.get(number)
        while lacking and lacking[-1] in self.blobs:
            lacking.pop()
        if not lacking:
            self.lacking.pop(number, None)
        return bool(lacking)


class CallHost(Core):
    """The core that accepts runs on a peer, and decides when their batches start."""

    def __init__(self, me: NodeId, capacity: Capacity, data: TaskData, rng: random.Random) -> None:
        super().__init__()
        self.check_opening: CheckOpening = lambda request, signed: "it runs no functions"
        self.machine = b""
        self.platform: Platform | None = None
        """See `RunOpened` for these two."""
        self.is_confined: Callable[[bytes], bool] = lambda key: False
        """Runs of such a key share no blobs with other peers of this machine."""
        self._me = me
        self._capacity = capacity
        self._data = data
        self._rng = rng
        self._numbers = itertools.count(1)
        self._runs: dict[int, _HostedRun] = {}
        self._by_token: dict[bytes, _HostedRun] = {}
        self._grants = LatestGrants()
        self._pause_reason = self._stop_reason = ""
        self._is_draining = False
        self._closed_reason = ""
        """Why no batches start, which follows from the three above."""
        self._terminated: deque[tuple[int, int, BatchEnded]] = deque()
        """The ends that wait for `SHUTDOWN_NS`, each with the time at which it is due and its run."""
        self._was_active = False
        self._check_stalls_at = NEVER
        self._poll_at = NEVER
        """When to look again for free room, and for batches that have started."""
        self._unwanted: set[bytes] = set()
        """Names of blobs that were released while they were being fetched."""
        self._tallies: dict[NodeId, tuple[int, int, str]] = {}
        """Calls done, calls failed and the last error, for the most recent submitters."""
        self.totals = 0, 0
        """Calls done and failed, for all submitters."""
        self._progress = ProgressTable()
        self.results = ResultCache(capacity)
        self.read_file: Callable[[int, int, int, int], bytes] = lambda run, blob, offset, size: b""
        """Reads what the driver has of a blob with a secret."""
        self.list_running: Callable[[int], list[int]] | None = None
        """Returns the batches of a run that workers have begun."""
        self.has_python: Callable[[str], bool] = lambda version: True
        """Whether workers of a run with this `RunOpen.needed_python` can start without preparation."""
        self.has_disk_room: Callable[[], bool] = lambda: True
        """Whether the temporary directory can spare the room for kept results."""

    @property
    def unfinished(self) -> int:
        return sum(
            len(run.waiting) + len(run.admission.ready) + len(run.started) for run in self._runs.values()
        )

    def find_key(self, run: int) -> bytes:
        """Return the key that has opened a run; empty if the run has been discarded."""
        return self._runs[run].key if run in self._runs else b""

    def find_environment(self, run: int) -> str:
        """Return a run's `RunOpen.environment`; empty if the run has been discarded."""
        return self._runs[run].environment if run in self._runs else ""

    def find_output_rules(self, run: int) -> OutputRules:
        if hosted := self._runs.get(run):
            return OutputRules(hosted.knows_blake3, are_pinned=hosted.is_nearby and bool(hosted.job))
        return OutputRules()

    def estimate_left_ns(self) -> int:
        """Estimate how long the slots will be busy with the batches that are here."""
        left_ns = sum(run.admission.estimate_left_ns() for run in self._runs.values())
        return min(left_ns // self._capacity.slots, limits.LOAD_NS_MAX)

    @property
    def drained(self) -> bool:
        """Whether all submitters know how their batches have ended."""
        return not self.unfinished and not any(
            run.channel.backlog_bytes or run.channel.is_sending_blobs or run.handed
            for run in self._runs.values()
        )

    def list_status(self) -> tuple[CallsStatus, ...]:
        running = {run.submitter: run.admission.running for run in self._runs.values()}
        submitters = list(dict.fromkeys([*running, *reversed(self._tallies)]))[: limits.STATUS_ROWS_MAX]
        return tuple(
            CallsStatus(node, running.get(node, 0), *self._tallies.get(node, (0, 0, "")))
            for node in submitters
        )

    def list_programs(self, now: int) -> tuple[ProgramStatus, ...]:
        links: dict[NodeId, ProgramLink] = {
            run.submitter: "linked" if run.expires_at == NEVER else "silent" for run in self._runs.values()
        }
        return tuple(self._progress.list_status(now, links)[: limits.STATUS_ROWS_MAX])

    def find_program(self, job: str) -> NodeId | None:
        """Return the linked program that reports this job as running."""
        linked = (run.submitter for run in self._runs.values() if run.expires_at == NEVER)
        return next((program for program in linked if self._progress.is_running(program, job)), None)

    def on_order(self, now: int, program: NodeId, order: RunOrder) -> list[Effect]:
        for run in self._runs.values():
            if run.submitter == program:
                run.channel.put(order, len(order.job))
        return self._transmit(now)

    def check_activity(self) -> bool:
        """Return whether a batch has ended since the last check, or results are still undelivered."""
        was_active, self._was_active = self._was_active, False
        return was_active or not self.drained

    def deadline(self) -> int:
        at = min(self._check_stalls_at, self._poll_at)
        if self.results.size:
            at = min(at, self.results.deadline())
        if self._terminated:
            at = min(at, self._terminated[0][0])
        for run in self._runs.values():
            at = min(at, run.channel.deadline() if run.expires_at == NEVER else run.expires_at)
        return at

    def on_tick(self, now: int) -> list[Effect]:
        for run in [run for run in self._runs.values() if now >= run.expires_at]:
            self._discard(now, run)
        self._end_terminated(now, due_by=now)
        if now >= self._poll_at:
            self._poll_at = NEVER
            self._free_room(now)
        if now >= self._check_stalls_at:
            self._check_stalls_at = NEVER
            for run in self._runs.values():
                run.admission.check_stall(now)
        return self._transmit(now)

    def on_capacity(self, now: int) -> list[Effect]:
        """Start the batches whose turn has come."""
        return self._transmit(now)

    def on_link(self, now: int, node: NodeId, is_up: bool) -> list[Effect]:
        for run in self._runs.values():
            if run.submitter == node:
                run.expires_at = NEVER if is_up else now + limits.RUN_GRACE_NS
                run.channel.probe(now)
                if not is_up:
                    self._out += run.files.rewind(now)
        return self._transmit(now)

    def on_gone(self, now: int, node: NodeId) -> list[Effect]:
        """Discard the run of a submitter that has exited."""
        self._discard_runs_of(now, node)
        return self.flush()

    def on_pause(self, now: int, reason: str) -> list[Effect]:
        """Freeze started batches and return the others, until this is called with an empty reason."""
        self._pause_reason = reason
        return self._update_runs(now)

    def on_drain(self, now: int) -> list[Effect]:
        """Let started batches finish, and return the others."""
        self._is_draining = True
        return self._update_runs(now)

    def on_stop(self, now: int) -> list[Effect]:
        """Interrupt started batches, and return the others."""
        self._stop_reason = "it is stopping"
        return self._update_runs(now)

    def _update_runs(self, now: int) -> list[Effect]:
        self._closed_reason = (
            self._stop_reason or self._pause_reason or (DRAINING if self._is_draining else "")
        )
        for run in self._runs.values():
            self._send_status(run)
            if not self._closed_reason:
                if run.setup is not NO_SETUP:
                    self._prepare_software(now, run)
                continue
            # An older submitter would wait for frozen batches however long the pause lasts.
            interruption = self._stop_reason or ("" if run.moves_frozen else self._pause_reason)
            if interruption:
                run.started = dict.fromkeys(run.started, interruption)
            numbers = *run.waiting, *run.admission.ready, *run.started
            is_awaited = (
                run.expires_at == NEVER and not self._pause_reason
            )  # else they may have been repeated
            self._recall(now, run, RecallBatches(numbers, bool(interruption), may_clean_up=is_awaited))
        if self._stop_reason:
            self._end_terminated(now, due_by=NEVER)
        return self._transmit(now)

    def _end_terminated(self, now: int, due_by: int) -> None:
        while self._terminated and self._terminated[0][0] <= due_by:
            _, number, ended = self._terminated.popleft()
            if run := self._runs.get(number):
                self._on_ended(now, run, ended, None)

    def on_message(self, now: int, src: NodeId, message: Message) -> list[Effect]:
        if isinstance(message, ChannelMessage):
            run = self._by_token.get(message.token)
            if run is None or run.submitter != src:
                self._send(src, RunClosed(derive_token(message.token)))
            else:
                self._receive(now, run, message)
        elif isinstance(message, RunOpen):
            self._open(now, src, message)
        return self._transmit(now)

    def on_fetched(self, now: int, name: bytes) -> list[Effect]:
        """Handle the end of a fetch, whether it has succeeded or not."""
        for run in self._runs.values():
            self._write_segments(now, run, name)
            for blob in [blob for blob, wanted in run.fetching.items() if wanted == name]:
                self._store_fetched(now, run, blob)
            self._queue_complete(now, run)
        if name in self._unwanted:
            self._unwanted.remove(name)
            self._drop_copy(name)
        return self._transmit(now)

    def _write_segments(self, now: int, run: _HostedRun, name: bytes) -> None:
        fetched = run.files.on_fetched(name)
        if isinstance(fetched, int):
            self._on_stored(now, run, BlobStored(fetched, ""))
            return
        for segment in fetched:
            self._emit(UpdateBlobs(run.number, segment))

    def on_reports(self, now: int, reports: Iterable[Report]) -> list[Effect]:
        for number, report, blob in reports:
            run = self._runs.get(number)
            if run is None:
                continue
            if isinstance(report, BatchEnded):
                if type(report.outcome) is Died and report.outcome.how == "SIGTERM" and not self._stop_reason:
                    self._terminated.append((now + SHUTDOWN_NS, number, report))
                else:
                    self._on_ended(now, run, report, blob)
            elif isinstance(report, CallOutput):
                run.channel.put(report, len(report.data) + len(report.tail))
            elif isinstance(report, BlobStored):
                self._on_stored(now, run, report)
            elif isinstance(report, BlobCached):
                if report.blob in run.blobs:
                    run.blobs.remove(report.blob)
                    self._look_up(run, report)
            elif isinstance(report, FileMissing):
                run.files.on_missing(now, report)
            elif isinstance(report, BlobWanted):
                if report.blob in run.blobs:
                    run.blobs.remove(report.blob)
                    run.channel.put(report)
            elif isinstance(report, SoftwareWanted | SoftwareReport):
                self._on_software(now, run, report)
            elif isinstance(report, FilesDeleted):
                self._discard(now, run)
                self._send(run.submitter, RunClosed(derive_token(run.token)))
            else:
                run.wait_reason = report
        return self._transmit(now)

    def _prepare_software(self, now: int, run: _HostedRun) -> None:
        """Begin with the first set-up that needs it. A peer that rests installs nothing."""
        software = run.software
        if software.has_begun or self._closed_reason:
            return
        if run.setup.has_software or not self.has_python(run.python):
            software.has_begun = True
            software.preparing_since = now
            self._emit(PrepareSoftware(run.number, run.setup, run.python, software.is_supplied))

    def _on_software(self, now: int, run: _HostedRun, item: SoftwareWanted | SoftwareReport) -> None:
        if isinstance(item, SoftwareWanted) or run.software.is_reported:
            run.channel.put(item, len(ascii(item)))
        if isinstance(item, SoftwareReport) and item.state in ("ready", "failed"):
            run.software.preparing_since = NEVER
            self._queue_complete(now, run)

    def _follow_software(self, now: int, run: _HostedRun) -> bool:
        """Pass on what has arrived. Return whether the submitter should prefer other peers meanwhile."""
        for answer in run.software.take_arrived(run.blobs):
            self._emit(SoftwareArrived(run.number, answer))
        slow_at = run.software.preparing_since + STALL_NS
        if now < slow_at:
            self._poll_at = min(self._poll_at, slow_at)
        return now >= slow_at

    def refuse(self, src: NodeId, request: RunOpen, why: str) -> list[Effect]:
        """Answer a request without looking at it."""
        self._send(src, RunOpened(derive_token(request.secret), bytes(TOKEN_BYTES), self._describe(""), why))
        return self.flush()

    def _open(self, now: int, src: NodeId, request: RunOpen) -> None:
        refusal = self.check_opening(request, describe_opening(request.secret, src, self._me))
        if refusal is None:
            return
        run = next((run for run in self._runs.values() if run.secret == request.secret), None)
        if run is None and not refusal and request.grant and not self._grants.admit(request.grant):
            refusal = JOB_MOVED
        if run is None and not refusal:
            self._discard_runs_of(now, src)  # it has given up waiting for us
            for other in list(self._runs.values()):
                if other.is_replaced_by(request):
                    self._discard(now, other)
            if len(self._runs) >= limits.RUNS_MAX:
                refusal = TOO_MANY_RUNS
        if run is None and not refusal:
            nonce = self._rng.randbytes(TOKEN_BYTES)
            token = derive_token(request.secret + nonce)
            parts = (
                CallChannel(derive_token(token)),
                RunAdmission(self._capacity),
                request.needed_python,
                request.submitter_key,
                request.keeps_results and not self.is_confined(request.submitter_key),
                request.moves_frozen,
                request.environment,
                request.key,
                request.grant.job if request.grant else "",
                request.knows_blake3,
                bool(self.machine)
                and request.machine == self.machine
                and not self.is_confined(request.submitter_key),
                HostedSoftware(request.wants_software_reports, request.supplies_software),
            )
            run = _HostedRun(next(self._numbers), src, request.secret, nonce, token, *parts)
            run.files = FileFetches(self._data, src, partial(self.read_file, run.number))
            if self._capacity.disk and not self.is_confined(run.key):
                run.room = RunRoom(self._capacity.disk)
            if request.wants_starts and self.list_running:
                run.starts = StartReports(partial(self.list_running, run.number))
            self._runs[run.number] = self._by_token[token] = run
        self._answer_opening(src, request, run, refusal)

    def _answer_opening(self, src: NodeId, request: RunOpen, run: _HostedRun | None, refusal: str) -> None:
        takes_python = refusal.startswith(OTHER_PYTHON) and not self.is_confined(request.submitter_key)
        nonce = bytes(TOKEN_BYTES) if run is None or refusal else run.nonce
        machine = b"" if self.is_confined(request.submitter_key) else self.machine
        reply = derive_token(request.secret), nonce, self._describe(""), refusal, machine
        keeps_results = run is not None and run.keeps_results
        # What a confined run leaves in the store would escape its quota.
        has_store = not self.is_confined(request.submitter_key)
        self._send(
            src,
            RunOpened(
                *reply,
                keeps_results,
                caches_files=has_store,
                has_store=has_store,
                reports_starts=bool(run and run.starts),
                runs_projects=True,
                runs_parts=True,
                platform=self.platform if takes_python or not refusal else None,
                knows_blake3=True,
            ),
        )

    def _describe(self, wait_reason: str) -> RunStatus:
        slots = self._capacity.slots
        memory = self._capacity.memory
        gpus = len(self._capacity.devices.used)
        labels = self._capacity.labels
        if not self._closed_reason:
            return RunStatus(slots, wait_reason, slots, memory, gpus=gpus, labels=labels)
        is_frozen = bool(self._pause_reason) and not self._stop_reason
        is_draining = self._closed_reason == DRAINING
        return RunStatus(0, self._closed_reason, slots, memory, is_frozen, is_draining, gpus, labels)

    def _send_status(self, run: _HostedRun) -> None:
        status = self._describe(run.told_reason)
        run.channel.put(status, len(status.reason) + len(repr(status.labels)))

    def _receive(self, now: int, run: _HostedRun, message: ChannelMessage) -> None:
        for item in run.channel.receive(now, message):
            match item:
                case CallBatch():
                    self._on_batch(run, item)
                case RunSetup():
                    run.setup = item
                    self._prepare_software(now, run)
                case SoftwareSupplied() if run.software.has_begun:
                    run.software.arriving.append(item)
                case RunProgress(report):
                    self._progress.keep(now, run.submitter, report)
                case RecallBatches():
                    self._recall(now, run, item)
                case SmallBlob() | BlobPiece():
                    self._emit(UpdateBlobs(run.number, item))
                    if isinstance(item, SmallBlob) or item.is_last:
                        run.blobs.add(item.blob)
                case BlobCached():
                    if not (run.room and run.room.holds_back(item)):
                        self._look_up(run, item)
                case BlobNearby():
                    self._emit(UpdateBlobs(run.number, item))
                    run.linking.add(item.blob)
                case ReleaseBlobs():
                    self._release(now, run, item)
                    if run.room:
                        run.room.forget(item.blobs)
                case FileSizes() if run.room:
                    run.room.add_sizes(item)
                case BlobOffered():
                    self._fetch(now, run, item)
                case BlobInResult():
                    self._take_from_result(now, run, item)
                case ReleaseResult(result):
                    self.results.drop(run.number, result)
                    run.handed.pop(result, None)
                case BlobWanted(result) if result in run.handed:
                    run.channel.put_blob(run.handed.pop(result))
        if run.waiting:
            self._queue_complete(now, run)

    def _look_up(self, run: _HostedRun, question: BlobCached) -> None:
        self._emit(UpdateBlobs(run.number, question))
        run.linking.add(question.blob)
        if len(question.secret) == TOKEN_BYTES and not self.is_confined(run.key):
            run.files.add(question)

    def _release(self, now: int, run: _HostedRun, release: ReleaseBlobs) -> None:
        self._emit(UpdateBlobs(run.number, release))
        run.blobs.difference_update(release.blobs)
        run.linking.difference_update(release.blobs)
        self._release_offered(run, release.blobs)
        self._out += run.files.drop(now, release.blobs)

    def _find_room(self, now: int, run: _HostedRun, room: RunRoom) -> None:
        """Let waiting batches reserve room on the disk, and fetch their files."""
        count = len(room.waiting)
        if self._capacity.disk and any(other.channel.is_sending_files for other in self._runs.values()):
            self._capacity.disk.prolong_leaving(now)
        for number, why in room.advance(now).items():
            del run.waiting[number]
            run.channel.put(BatchEnded(number, NotRun(why)), len(why))
        for question in room.due:
            self._look_up(run, question)
        room.due.clear()
        if len(room.waiting) < count:
            self._queue_complete(now, run)
        if room.waiting_since == now:
            self._free_room(now)
        if room.waiting:
            self._poll_at = min(self._poll_at, now + ROOM_RETRY_NS)
        for blob in sorted(room.postponed):
            run.channel.put(BlobStored(blob, ""))
        room.postponed.clear()

    def _free_room(self, now: int) -> None:
        """If batches wait for room, let go of the files that are only kept for later ones."""
        disk = self._capacity.disk
        if not (disk and disk.waiting):
            return
        self.results.clear()
        for run in self._runs.values():
            if run.room and (idle := run.room.unclaim_idle(now, run.blobs)):
                self._release(now, run, ReleaseBlobs(idle))

    def _fetch(self, now: int, run: _HostedRun, offer: BlobOffered) -> None:
        run.fetching[offer.blob] = run.offered[offer.blob] = offer.name
        # A stranger must not choose the addresses that we dial.
        spares_source = offer.names_suppliers and not self.is_confined(run.key)
        self._out += self._data.fetch(now, offer.name, run.submitter, spares_source)
        if self._data.find(now, offer.name):
            self._store_fetched(now, run, offer.blob)

    def _take_from_result(self, now: int, run: _HostedRun, wanted: BlobInResult) -> None:
        if found := self.results.read(now, run.number, wanted):
            self._data.keep(now, *found)
            self._fetch(now, run, BlobOffered(wanted.blob, wanted.name))
        else:
            run.channel.put(BlobWanted(wanted.blob))

    def _on_batch(self, run: _HostedRun, batch: CallBatch) -> None:
        number = batch.number
        if number in run.started or number in run.admission.ready or number in run.waiting:
            return  # a faulty submitter: it must not acquire twice
        if self._closed_reason:
            run.channel.put(BatchEnded(number, Recalled()))
        elif (batch.cores or batch.memory or batch.gpus or batch.labels) and (
            why := self._capacity.explain_misfit(batch.needs)
        ):
            run.channel.put(BatchEnded(number, NotRun(why)), len(why))
        else:
            run.waiting[number] = run.setup, batch
            if (batch.files or run.setup.files) and run.room:
                run.room.waiting[number] = run.setup, batch
            if run.files.has_parked:
                run.files.resume(run.setup.blobs + batch.blobs)

    def _release_offered(self, run: _HostedRun, blobs: Iterable[int]) -> None:
        for blob in blobs:
            if name := run.offered.pop(blob, b""):
                if run.fetching.pop(blob, None):
                    self._unwanted.add(name)
                self._drop_copy(name)

    def _drop_copy(self, name: bytes) -> None:
        if not any(name in run.offered.values() for run in self._runs.values()):
            self._data.drop(name)

    def _store_fetched(self, now: int, run: _HostedRun, blob: int) -> None:
        if data := self._data.find(now, run.fetching.pop(blob)):
            self._emit(UpdateBlobs(run.number, BlobPiece(run.token, 0, blob, len(data), 0, memoryview(data))))
            run.blobs.add(blob)
        else:
            run.channel.put(BlobWanted(blob))

    def _on_stored(self, now: int, run: _HostedRun, stored: BlobStored) -> None:
        run.channel.put(stored, len(stored.location))
        if stored.blob not in run.linking:
            return
        run.linking.remove(stored.blob)
        if stored.location:
            run.blobs.add(stored.blob)
            run.files.on_stored(stored.blob)
            self._queue_complete(now, run)
        else:
            self._out += run.files.drop(now, [stored.blob])
            run.channel.put(BlobWanted(stored.blob))

    def _queue_complete(self, now: int, run: _HostedRun) -> None:
        """Let the batches that have all their blobs wait for capacity."""
        if run.software.preparing_since != NEVER:
            return
        complete = None  # most batches share their set-up
        lack_room = run.room.waiting if run.room else ()
        for setup, batch in list(run.waiting.values()):
            if batch.number in lack_room or (run.lacking and run.still_lacks(batch.number)):
                continue
            needed = batch.blobs if setup is complete else setup.blobs + batch.blobs
            if run.blobs.issuperset(needed):
                complete = setup
                del run.waiting[batch.number]
                run.admission.add(now, setup, batch)
                if run.room and run.room.reservations:
                    run.room.on_arrived(batch.number)
            else:
                run.lacking[batch.number] = [blob for blob in needed if blob not in run.blobs]

    def _admit(self, now: int, run: _HostedRun) -> None:
        admission = run.admission
        if run.expires_at != NEVER and any(
            other.admission.ready and other.expires_at == NEVER and other.admission.level == admission.level
            for other in self._runs.values()
        ):
            admission.suspend()
        elif batches := admission.admit(now):
            for _, batch in batches:
                run.started[batch.number] = ""
                if batch.measures_memory and run.starts:
                    run.starts.add(now, batch.number)
            self._emit(StartBatches(run.number, batches, run.python, admission.devices))
        # Queued batches were expected to be short, but need not be. The submitter places them again.
        must_unqueue = len(run.started) > 1 and self._capacity.should_unqueue(admission, admission.level)
        if must_unqueue and not run.is_unqueueing:
            self._emit(StopBatches(run.number, RecallBatches(tuple(run.started), running=False)))
        run.is_unqueueing = must_unqueue
        if admission.vacancy_ns:
            self._check_stalls_at = min(self._check_stalls_at, admission.watch_vacancy(now))
        if admission.ready or admission.is_stalled or admission.is_suspended:
            self._check_stalls_at = min(self._check_stalls_at, now + STALL_NS // 2)

    def _recall(self, now: int, run: _HostedRun, recall: RecallBatches) -> None:
        for number in recall.numbers:
            if run.waiting.pop(number, None) or run.admission.ready.pop(number, None):
                run.channel.put(BatchEnded(number, Recalled()))
                if run.room:
                    run.room.end(now, number)
            run.lacking.pop(number, None)
        if run.linking:
            needed = {blob for setup, batch in run.waiting.values() for blob in setup.blobs + batch.blobs}
            needed.update(answer.blob for answer in run.software.arriving)
            run.files.park_all_but(needed)
        if started := tuple(number for number in recall.numbers if number in run.started):
            self._emit(StopBatches(run.number, replace(recall, numbers=started)))

    def _on_ended(self, now: int, run: _HostedRun, ended: BatchEnded, blob: BlobData | None) -> None:
        self._was_active = True
        reason = run.started.pop(ended.number)
        outcome = ended.outcome
        if run.admission.devices:
            ended = replace(ended, devices=run.admission.devices.get(ended.number, ()))
        run.admission.end(ended.number, outcome.busy_ns if isinstance(outcome, Finished) else 0)
        if run.starts and run.starts.unreported:
            run.starts.on_ended(now, ended.number)
        if run.room and run.room.reservations:
            has_succeeded = isinstance(outcome, Finished) and outcome.done > 0 and not outcome.store_failed
            run.room.end(now, ended.number, blob.size if blob else 0, has_succeeded)
        if isinstance(outcome, Died) and not (reason or ended.expired):
            reason = self._pause_reason  # a frozen process cannot crash: it was killed for its memory
        # Not even a result counts after an interrupt, because a call may catch that and return early.
        if reason and isinstance(outcome, Finished | Died):
            run.channel.put(
                BatchEnded(ended.number, Died(f"{PEER_LEFT} ({reason})"), devices=ended.devices), len(reason)
            )
            return
        self._tally(run.submitter, ended)
        if blob is not None and blob.is_streamed and run.is_nearby:
            run.handed[blob.id] = blob
            run.channel.put(BlobNearby(blob.id, blob.location), len(blob.location))
        elif blob is not None:
            run.channel.put_blob(blob)
            if not self.has_disk_room():
                self.results.clear()
            elif run.keeps_results and not blob.is_streamed:
                self.results.keep(now, run.number, blob)
        if isinstance(outcome, Finished) and isinstance(outcome.results, bytes):
            run.channel.put(ended, len(outcome.results) + len(outcome.last_error.encode()))
        else:
            run.channel.put(ended, len(repr(outcome)))

    def _tally(self, submitter: NodeId, ended: BatchEnded) -> None:
        outcome = ended.outcome
        if ended.expired:
            done = 0
            failed = 1
            error = "timed out"
        elif isinstance(outcome, Finished) and not outcome.interrupted:
            done = outcome.done
            failed = outcome.failed
            error = outcome.last_error and summarize_traceback(outcome.last_error)
        elif isinstance(outcome, Died):
            done = 0
            failed = 1
            error = f"the worker died: {outcome.how}"
        elif isinstance(outcome, NotRun):
            done = 0
            failed = 1
            error = outcome.why
        else:
            done = 0
            failed = 0
            error = ""
        self.totals = self.totals[0] + done, self.totals[1] + failed
        old_done, old_failed, old_error = self._tallies.pop(submitter, (0, 0, ""))
        error = error[: limits.TEXT_BYTES_MAX] if error else old_error
        self._tallies[submitter] = old_done + done, old_failed + failed, error
        if len(self._tallies) > limits.STATUS_PROGRAMS_MAX:
            del self._tallies[next(iter(self._tallies))]

    def _discard_runs_of(self, now: int, node: NodeId) -> None:
        for run in [run for run in self._runs.values() if run.submitter == node]:
            self._discard(now, run)

    def _discard(self, now: int, run: _HostedRun) -> None:
        del self._runs[run.number], self._by_token[run.token]
        self._emit(DiscardRun(run.number))
        run.admission.close()
        if run.room:
            run.room.close(now)
        self._out += run.files.close(now)
        self.results.drop_run(run.number)
        self._progress.forget_old(other.submitter for other in self._runs.values())
        self._release_offered(run, list(run.offered))

    def _transmit(self, now: int) -> list[Effect]:
        for run in self._runs.values():
            room = run.room
            if room and (room.waiting or room.postponed):
                self._find_room(now, run, room)
            self._admit(now, run)
            if run.starts and run.starts.unreported:
                if started := run.starts.take(now):
                    run.channel.put(BatchesStarted(started), ID_BYTES * len(started))
                self._poll_at = min(self._poll_at, run.starts.look_at)
            reason = run.wait_reason or (SLOTS_TAKEN if run.admission.is_stalled else "")
            if room and now - room.waiting_since >= STALL_NS:
                reason = ROOM_TAKEN
            if run.admission.is_locked_out:  # `_check_stalls_at` makes it look again
                reason = GPUS_TAKEN
            is_preparing = run.software.preparing_since != NEVER or run.software.arriving
            if is_preparing and self._follow_software(now, run):
                reason = INSTALLING
            if reason != run.told_reason:
                run.told_reason = reason
                self._send_status(run)
            if run.expires_at == NEVER:
                if run.files.queued:
                    self._out += run.files.advance(now)
                for message in run.channel.poll(now):
                    self._send(run.submitter, message)
            is_frozen = run.admission.is_suspended or self._pause_reason != ""
            throttle = is_frozen, run.channel.backlog_bytes > limits.RUN_BACKLOG_BYTES_MAX
            if throttle != run.throttle:
                run.throttle = throttle
                self._emit(ThrottleRun(run.number, *throttle))
        if self.results.size:
            self.results.trim(now)
        return self.flush()
