"""Runs batches of calls on peers: the driver of `CallSubmitter`. Only its own thread touches the node."""

from __future__ import annotations

import logging
import os
import random
import sys
import threading
import time
import weakref
from collections import deque
from collections.abc import Callable
from functools import cached_property, partial
from itertools import count
from operator import attrgetter
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple

import zmq

from zlb.calls.client.call_queue import Runner
from zlb.calls.host.function_owners import PYTHON
from zlb.calls.packing.call_batch import (
    INTERRUPTED_END,
    NONE_ELIGIBLE,
    Batch,
    NextBatch,
    OnOutput,
    Returned,
)
from zlb.calls.packing.volunteer_results import DataResults
from zlb.calls.packing.volunteer_setup import ask_for_data
from zlb.calls.pool.submitter_environment import EnvironmentFile
from zlb.calls.runners.farewell import has_peer_ended
from zlb.calls.runners.fetched_files import FetchedFiles
from zlb.calls.runners.file_naming import FileNamer
from zlb.calls.runners.local_runner import SpareRunner
from zlb.calls.runners.run_records import RunRecord, list_dead_runs
from zlb.calls.runners.software_answers import FindSoftware, SoftwareAnswers
from zlb.calls.runners.watchdog import start_watchdog
from zlb.core import endpoints as endpoint_syntax
from zlb.core import humanize, limits
from zlb.core.call_progress import ProgramProgress
from zlb.core.capacity import Needs
from zlb.core.effects import Effect
from zlb.core.errors import NobodyAnswers
from zlb.core.events import (
    ENDED_FOR_GOOD,
    REMOVED,
    SILENT,
    Event,
    FunctionsAnswered,
    NeighbourLost,
    NeighbourRefused,
    Notice,
)
from zlb.core.grid_errors import Refused, Unreachable
from zlb.core.ids import Endpoint, NodeId, find_machine
from zlb.core.timers import NEVER
from zlb.drivers.bus import Bus
from zlb.drivers.link_guard import Keys
from zlb.drivers.random_names import draw_node_id
from zlb.drivers.reactor import Reactor
from zlb.drivers.system.errors import FULL_DISK_ERRORS
from zlb.drivers.system.memory import allocate
from zlb.drivers.system.this_process import expect_large_messages
from zlb.membership.bans import read_bans
from zlb.membership.connections import open_bus
from zlb.membership.host_routes import list_down_hosts, warn_of_down_hosts
from zlb.membership.signing_key import own_key
from zlb.nodes.call_submitter import IDLE_IN_PROJECT, IDLE_VOLUNTEER, CallSubmitter
from zlb.protocols.calls.attempts import choose_slots_percent
from zlb.protocols.calls.events import (
    AttemptEnded,
    AttemptMoved,
    AttemptStarted,
    CallsNotice,
    CallsWait,
    DataReceived,
    FetchFailed,
    OrderReceived,
    ResultsDropped,
    SegmentFetched,
    SoftwareRequested,
)
from zlb.protocols.calls.session import CallAttempt
from zlb.protocols.calls.submitter import NO_ELIGIBLE_PEER, RunSigner
from zlb.protocols.calls.volunteer import FinishedWithData
from zlb.protocols.membership.permissions import GridRole
from zlb.store.blobs import Blob, create_file_blob
from zlb.store.buffers import OUTPUTS_MARK
from zlb.store.result_origins import RemoteResult
from zlb.store.scratch import identify_store
from zlb.wire.call_batches import PEER_LEFT, Died, Finished, NotRun, RunSetup
from zlb.wire.call_messages import (
    FETCHING_PYTHON,
    JOB_MOVED,
    BlobNearby,
    BlobPiece,
    CallBatch,
    CallOutput,
    RunOrder,
    SoftwareSupplied,
)
from zlb.wire.job_grant import JobGrant

if TYPE_CHECKING:
    from zlb.calls.client.referee import Referee

CONNECT_S = 5.0
"""How long the first call waits for a peer that runs functions."""
UNNAMED_S = 1.0
"""The same if the user has not named the grid, in which case local processes are the fallback."""
DISTANT_S = 3.0
"""The least wait for another machine: a link with keys takes five round trips."""
LINK_S_MIN = 0.1
"""The least wait for further peers when slots are counted."""
REFUSED_S = 0.5
"""How long other peers may still accept after a refusal."""
FETCH_S = 120.0
"""How long the first peer may take to install our version of Python."""
RELAYED_S = 10.0
"""How much longer to wait while peers behind a relay are being dialled."""

log = logging.getLogger("zlb")
log_of_events = logging.LoggerAdapter(log, {"is_event": True})
"""For warnings that may no longer hold later. A detached job shows these only in its status, with their time."""
_get_id = attrgetter("id")


class _Dropped(NamedTuple):
    """Results that this process could not receive."""

    size: int
    disk_error: OSError | None


class Delegation(NamedTuple):
    """What a keeper has from the submitter whose job it runs."""

    read_grant: Callable[[], JobGrant | None]
    banned: frozenset[str]
    is_resumed: bool
    """Whether an earlier runner was cut off. The peers that suited the job then may still be booting."""
    python: str
    """The version that has made the job's pickles."""
    environment: str
    """See `RunOpen.environment`."""
    splits_files: bool
    """False if the job's format has the output files of a call as one file."""
    on_moved: Callable[[], None]
    """Is called if a peer that is no volunteer knows of a later keeper."""


class PeerRunner(Runner):
    """A runner that uses the peers at `endpoints` and those that they know, with the key in `state_dir`.

    Raise `Unreachable` if none answers within `patience_s` or `wait_s`, `Refused` if none runs our functions.
    """

    is_remote = True
    _software: SoftwareAnswers | None = None

    def __init__(
        self,
        endpoints: tuple[Endpoint, ...],
        state_dir: Path,
        feed: NextBatch,
        on_output: OnOutput,
        patience_s: float = CONNECT_S,
        batches_max: int | None = None,
        read_progress: Callable[[], ProgramProgress | None] = lambda: None,
        uses_volunteers: bool = False,
        only_machine: str = "",
        delegation: Delegation | None = None,
        wait_s: float = 0,
        follow_order: Callable[[RunOrder], None] = lambda order: None,
        takes_any_python: bool = False,
        has_project: bool = False,
        has_parts: bool = False,
        find_software: FindSoftware | None = None,
        has_own_python: bool = False,
        add_pins: Callable[[RunSetup], RunSetup] | None = None,
    ) -> None:
        self._prepare(feed, on_output)
        self._key, self._state_dir = own_key(state_dir), state_dir
        self._spare = SpareRunner(find_software if delegation else None)
        self._follow_order = follow_order
        self._expect_answers()
        banned = frozenset(read_bans(state_dir))
        expect_large_messages()
        name = draw_node_id("g")
        self._context = zmq.Context()
        bus = self._open_bus(name, endpoints)
        self._me = bus.me
        self._record = RunRecord(state_dir, name, bus.me, endpoints)
        self._environment = None if delegation or only_machine else _store_environment(state_dir)
        signer = self._make_signer(delegation, takes_any_python)
        self._on_moved = delegation.on_moved if delegation else None
        if delegation:
            banned |= delegation.banned
            self._awaits_peers = delegation.is_resumed
            self._splits_files = delegation.splits_files
        self.grid_name = find_machine(bus.me) if bus.keys and find_machine(bus.me) != bus.me else ""
        self._node = CallSubmitter(
            bus.me, time.time_ns(), endpoints, signer, self._take, random.SystemRandom()
        )
        self._calls, self._node.progress.read = self._node.calls, read_progress
        self._calls.batches_max = batches_max or NEVER
        self._calls.has_project, self._calls.has_parts = has_project, has_parts
        if find_software:
            self._offer_software(find_software, has_own_python, add_pins)
        self._calls.name_by_sha256 = self._namer.name_by_sha256
        self._calls.link_results = self._link_results
        self._node.uses_volunteers = uses_volunteers
        self._node.banned = banned | self.referee.banned if uses_volunteers else banned
        self._node.only_machine, self._node.has_grant = only_machine, signer.read_grant() is not None
        self._reactor = Reactor(self._node, bus, self._on_event)
        self.fetched = FetchedFiles(self._node, self._reactor.call)
        self._dismiss_watchdog = start_watchdog(name, str(state_dir), endpoints)
        self._thread = threading.Thread(target=self._run, name="zlb-grid", daemon=True)
        self._thread.start()
        self._connect(endpoints, patience_s, wait_s)

    def _offer_software(
        self, find: FindSoftware, has_own_python: bool, add_pins: Callable[[RunSetup], RunSetup] | None
    ) -> None:
        if add_pins:
            self._calls.add_pins = add_pins
        self._calls.supplies_software = True
        self._calls.has_own_python = has_own_python
        self._software = SoftwareAnswers(find, self._supply)

    def _expect_answers(self) -> None:
        """Set up what tracks which peers accept the run."""
        self._answered = threading.Condition()
        self._answered_at = 0.0
        self._accepted: dict[NodeId, str] = {}
        """Where we reached each peer that runs our functions. What it advertises may be another machine here."""
        self._shown_waits: set[str] = set()
        self._refusals: dict[bool, str] = {}
        """The latest one, by whether it is about an idle volunteer. The user is told of one of each kind."""
        self._warned: set[bool] = set()

    def _connect(self, endpoints: tuple[Endpoint, ...], patience_s: float, wait_s: float) -> None:
        """Wait for a first peer, and name the added hosts that are missing."""
        began = time.monotonic()
        try:
            self._wait_for_peer(endpoints, patience_s, wait_s)
        except BaseException:
            self.close()
            warn_of_down_hosts(self._state_dir)
            raise
        self._link_s = min(max(2 * (time.monotonic() - began), LINK_S_MIN), DISTANT_S)
        """How long a peer may take to answer once another has named it."""
        self._discover_until = time.monotonic() + RELAYED_S
        if list_down_hosts(self._state_dir):
            self.discover()  # a relay may reach them
            warn_of_down_hosts(self._state_dir, self.list_peers())

    def _prepare(self, feed: NextBatch, on_output: OnOutput) -> None:
        """Set up what tracks batches and their data. The simulator uses this too, without sockets."""
        self._feed = feed
        self._on_output = on_output
        self._failure = ""
        self._is_kicked = False
        self._awaits_peers = False
        """Whether any call that fits no peer waits for one."""
        self._splits_files = True
        """See `Delegation`."""
        self._batches: dict[int, Batch] = {}
        self._numbers = count(1)
        self._results: dict[NodeId, dict[int, memoryview | Blob | _Dropped]] = {}
        """By peer and blob."""
        self._watched: dict[int, weakref.ref[Blob]] = {}
        self._watched_setup: RunSetup | None = None
        """The latest one, whose blobs are watched and named. A directory may have thousands."""
        self._namer = FileNamer(self.kick)
        self._released: deque[int] = deque()
        self._remote: dict[tuple[NodeId, int], weakref.ref[RemoteResult]] = {}
        """The results that peers keep for us, by peer and blob."""

    def _make_signer(self, delegation: Delegation | None, takes_any_python: bool) -> RunSigner:
        dead = tuple(run.node for run in list_dead_runs(self._state_dir))
        signer = RunSigner(
            self._key.public, self._key.sign, PYTHON, takes_any_python=takes_any_python, replaces=dead
        )
        if delegation:
            return signer._replace(
                read_grant=delegation.read_grant,
                python=delegation.python,
                environment=delegation.environment,
                machine=identify_store() if delegation.splits_files else b"",
            )
        if self._environment:
            return signer._replace(environment=self._environment.name)
        return signer

    def _open_bus(self, name: NodeId, endpoints: tuple[Endpoint, ...]) -> Bus:
        bus = open_bus(name, self._state_dir, endpoints, context=self._context)
        bus.guard.checks_accounts = True  # because we unpickle what peers return
        if bus.keys is not None:
            bus.keys = bus.keys._replace(refresh=partial(self._refresh_keys, bus.keys))
        return bus

    @property
    def slots(self) -> int:
        return self._calls.count_slots()

    def list_peers(self, needs: Needs | None = None) -> list[NodeId]:
        """Return the peers that have a run of ours, and could run a call with these `needs`. For any thread."""
        sessions = list(self._calls.sessions.items())
        return [node for node, session in sessions if needs is None or not session.explain_misfit(needs)]

    @cached_property
    def referee(self) -> Referee:
        from zlb.calls.client.referee import Referee
        from zlb.drivers.state_dir import State

        return Referee(State(self._state_dir), self._me, self._calls.volunteers.__contains__, self._expel)

    def _expel(self, machine: str, why: str = "it is banned") -> None:
        def step(now: int) -> list[Effect]:
            self._calls.expel(now, machine, why)
            return self._node.dispatch(now)

        self._reactor.call(step)

    def discover(self) -> None:
        """Wait until no further peer has answered for as long as a link takes."""
        while time.monotonic() < self._discover_until and threading.current_thread() is not self._thread:
            left_s = self._answered_at + self._link_s - time.monotonic()
            if left_s > 0:
                time.sleep(left_s)
            elif self._calls.is_discovering():
                time.sleep(self._link_s)
            else:
                self._discover_until = 0

    def add_subject(self, subject: str) -> None:
        self._record.add_subject(subject)

    def holds_back(self, needs: Needs) -> bool:
        return not self._failure and self._calls.holds_back(needs)

    def fit_memory(self, needs: Needs) -> int:
        self.discover()
        return min(needs.memory, self._calls.find_memory_max(needs)) or needs.memory

    def explain_misfit(self, needs: Needs) -> str:
        if self._awaits_peers or self._calls.may_fit_later(time.monotonic_ns(), needs):
            return ""
        return self._calls.explain_misfit(needs)

    def explain_wait(self) -> str:
        return self._calls.explain_wait()

    def is_hindered(self) -> bool:
        return self._calls.is_hindered()

    def kick(self) -> None:
        if self._failure:
            while batch := self._feed(0):
                batch.end(NotRun(self._failure))
        elif not self._is_kicked:
            self._is_kicked = True
            self._reactor.call(self._dispatch)

    def stop(self, batch: Batch, running: bool = True) -> None:
        def step(now: int) -> list[Effect]:
            if batch.is_postponed and not running:
                self._calls.postpone(batch.number)
            else:
                self._calls.withdraw(batch.number, running)
            self._spare.stop(batch, running)
            self.kick()
            return []

        self._reactor.call(step)

    def close(self) -> None:
        self._reactor.stop()
        if threading.current_thread() is not self._thread:
            self._thread.join()
        self._spare.close()
        if "referee" in vars(self):
            self.referee.close()

    def _run(self) -> None:
        try:
            self._reactor.run()
            self._failure = "the grid was shut down"
        except BaseException as error:
            self._failure = f"the connection to the grid has failed: {error!r}"
            raise
        finally:
            self._namer.close()
            if self._software:
                self._software.close()
                self._software = None  # which deletes its archives
            self.fetched.close()
            self._context.term()  # delivers the goodbyes
            silent = self._calls.list_silent()
            self._record.close(silent)
            self._dismiss_watchdog(bool(silent))
            if self._environment:
                self._environment.close()
            while self._batches:
                self._batches.popitem()[1].end(Died(f"{PEER_LEFT} ({self._failure})"))
            if self._accepted:
                self.kick()

    def _wait_for_peer(self, endpoints: tuple[Endpoint, ...], patience_s: float, wait_s: float) -> None:
        if not all(map(endpoint_syntax.is_local, endpoints)):
            patience_s = max(patience_s, DISTANT_S)
        with self._answered:
            has_answer = self._answered.wait_for(lambda: self._accepted or self._refusals, patience_s)
            if not has_answer and wait_s > patience_s:
                log.warning("calls are waiting for a first peer: %s", NobodyAnswers("peer", endpoints))
                until = time.monotonic() + wait_s - patience_s
                while not has_answer and (left_s := until - time.monotonic()) > 0:
                    has_answer = self._answered.wait_for(
                        lambda: self._accepted or self._refusals, min(left_s, 1)
                    )
            if has_answer:
                self._answered.wait_for(lambda: self._accepted, REFUSED_S)
            deadline = time.monotonic() + RELAYED_S
            while not self._accepted and self._node.calls.is_discovering() and time.monotonic() < deadline:
                self._answered.wait(REFUSED_S)
            if self._is_python_awaited():
                log.warning("calls are waiting for %s", humanize.shorten(self._refusals[False]))
                self._answered.wait_for(lambda: not self._is_python_awaited(), FETCH_S)
            if self._accepted:
                return
        if self._refusals:
            raise Refused(humanize.shorten(self._refusals.get(True) or self._refusals[False]))
        if self._node.only_machine and self._node.neighbours.linked:
            raise Unreachable("only the peers of other machines answer")
        raise Unreachable(str(NobodyAnswers("peer", endpoints)))

    def _is_python_awaited(self) -> bool:
        return not self._accepted and self._refusals.get(False, "").endswith(FETCHING_PYTHON)

    # -- sending

    def _dispatch(self, now: int) -> list[Effect]:
        self._is_kicked = False
        if self._released:
            self._node.release([self._released.popleft() for _ in range(len(self._released))])
        return self._node.dispatch(now)

    def _take(self, ahead_ns: int) -> CallAttempt | None:
        batch = self._feed(ahead_ns)
        if batch is None:
            return None
        number = batch.number = next(self._numbers)
        self._batches[number] = batch
        if batch.measures_memory:
            batch.is_queued = True
        key, code = batch.function
        head, tail, buffers = batch.arguments
        if self._node.uses_volunteers:
            batch.program = ask_for_data(batch.program, for_volunteers=True)
        program = batch.program
        blobs = code + head + buffers + batch.files
        setup_blobs = program.blobs.values()
        self._watch_blobs(batch, blobs)
        is_last = not batch.retries_left
        percent = choose_slots_percent(batch.history, is_last) if batch.history else 0
        sent = CallBatch(
            number,
            key,
            _list_ids(code),
            _list_ids(head) if head else (),
            tail,
            _list_ids(buffers) if buffers else (),
            batch.memory,
            batch.timeout_ns,
            batch.cost_ns,
            batch.cores,
            percent,
            _list_ids(batch.files) if batch.files else (),
            batch.gpus,
            batch.labels,
            batch.measures_memory,
        )
        attempt = CallAttempt(
            sent, blobs, program.setup, setup_blobs, is_last, batch.calls, batch.backlog, batch.history
        )
        if batch.gpus or batch.labels:
            attempt.awaits_newcomer = batch.wait_s is not None
        attempt.awaits_newcomer |= self._awaits_peers
        attempt.name = batch.name
        attempt.may_move = batch.may_move
        attempt.may_hold = batch.may_hold
        attempt.wait_ns = (
            limits.NO_PEER_NS_MAX if batch.wait_s is None else int(min(batch.wait_s * limits.SECOND, NEVER))
        )
        attempt.eligibility = batch.eligibility
        if buffers:
            attempt.reused = [blob for blob in buffers if blob.origin]
        return attempt

    def _supply(self, answer: SoftwareSupplied, blob: Blob | None) -> None:
        def step(now: int) -> list[Effect]:
            self._calls.supply(now, answer, blob)
            return self._node.dispatch(now)

        if not self._failure:
            self._reactor.call(step)

    def _watch_blobs(self, batch: Batch, blobs: tuple[Blob, ...]) -> None:
        """Have its files named, and each blob released when it is garbage collected."""
        program = batch.program
        unwatched = blobs
        if program.setup is not self._watched_setup:
            self._watched_setup = program.setup
            self._namer.name([program.blobs[blob] for blob in program.setup.files], are_common=True)
            unwatched += tuple(program.blobs.values())
        if batch.files:
            self._namer.name(batch.files)
        for blob in unwatched:
            if blob.id not in self._watched:
                self._watched[blob.id] = weakref.ref(blob, partial(self._release, blob.id))

    def _release(self, blob: int, _reference: object) -> None:
        """Tell the peers about a blob that was garbage collected, in whichever thread."""
        del self._watched[blob]
        if not self._failure:
            self._released.append(blob)
            self.kick()

    def _note_result(self, node: NodeId, number: int, results: Blob) -> None:
        """Let later arguments come from the peer's copy of a result."""
        session = self._calls.sessions.get(node)
        if session and session.blobs.keeps_results and results.read(0, len(OUTPUTS_MARK)) != OUTPUTS_MARK:
            results.remote = RemoteResult(node, number, results.view())
            self._remote[node, number] = weakref.ref(
                results.remote, partial(self._release_result, node, number)
            )

    def _release_result(self, node: NodeId, number: int, _reference: object = None) -> None:
        def step(now: int) -> list[Effect]:
            self._remote.pop((node, number), None)
            if session := self._calls.sessions.get(node):
                session.blobs.release_result(number)
            return self._node.dispatch(now)

        if not self._failure:
            self._reactor.call(step)

    # -- receiving

    def _on_event(self, event: Event) -> None:
        match event:
            case AttemptEnded():
                self._on_ended(event)
            case AttemptStarted(number, node):
                self._batches[number].where = node
                self._batches[number].started = True
            case AttemptMoved(number, node):
                batch = self._batches[number]
                batch.where = node
                batch.started = bool(node)
                batch.is_queued = not node
            case DataReceived(node, BlobPiece() as piece):
                _store_piece(self._results.setdefault(node, {}), piece, self._splits_files)
            case DataReceived(_, CallOutput(number, stream, b"", tail)):
                if printer := self._batches.get(number):
                    printer.keep_tail(stream, tail)
            case DataReceived(_, CallOutput(number, stream, data)):
                if printer := self._batches.get(number):
                    printer.keep_output(data)
                if not (printer and printer.is_silent):
                    self._on_output(stream, data)
            case ResultsDropped(node, 0):
                self._results.pop(node, None)
            case ResultsDropped(node, blob):
                del self._results[node][blob]
                if (node, blob) not in self._remote:
                    self._release_result(node, blob)
            case SegmentFetched() | FetchFailed():
                self.fetched.on_event(event)
            case SoftwareRequested(wanted) if self._software:
                self._software.request(wanted)
            case Notice(text):
                log.warning("%s", humanize.shorten(text))
            case OrderReceived(order):
                report = self._node.progress.read()
                is_ours = report and any(progress.job == order.job for progress in report.jobs)
                if is_ours:
                    self._follow_order(order)
            case CallsWait(reason):
                self._report_wait(reason)
            case CallsNotice(text, is_passing=True):
                self._shown_waits.clear()  # a machine has left or returned, so a further wait is news
                log_of_events.warning("%s", humanize.shorten(text))
            case CallsNotice(text):
                log.warning("%s", humanize.shorten(text))
            case FunctionsAnswered(node, _, why):
                if why == JOB_MOVED and self._on_moved and node not in self._calls.volunteers:
                    self._on_moved()
                self._on_answer(node, why and f"{node}: {why}")
            case NeighbourRefused(where, _, detail):
                self._on_answer(NodeId(where), f"{where}: it refused: {detail}")
            case NeighbourLost(node, reason) if reason == SILENT and node in self._accepted:
                threading.Thread(target=self._check_if_dead, args=(node,), daemon=True).start()
            case NeighbourLost(node, reason) if reason in ENDED_FOR_GOOD and node in self._accepted:
                self._record.set_route(node, "")

    def _link_results(self, node: NodeId, results: BlobNearby) -> bool:
        from zlb.workspace.outputs.split_container import link_container

        try:
            self._results.setdefault(node, {})[results.blob] = link_container(results.location)
        except OSError:  # a file system without links, or another account: the peer sends them
            return False
        return True

    def _refresh_keys(self, keys: Keys) -> None:
        """Once this machine is revoked, there is no use in waiting for the peers of others to return."""
        keys.refresh()
        if keys.rules.is_revoked(keys.own.public):
            for machine in set(map(find_machine, self._accepted)) - {find_machine(self._me)}:
                self._expel(machine, f"this machine {REMOVED}")

    def _report_wait(self, reason: str) -> None:
        """A cause that recurs, or that several machines share, is shown once. `zlb status` has the present one."""
        cause = reason.partition(": ")[2]
        if cause not in self._shown_waits:
            self._shown_waits.add(cause)
            log_of_events.warning("calls are waiting for %s", humanize.shorten(reason))

    def _on_answer(self, node: NodeId, refusal: str) -> None:
        if (
            self._node.uses_volunteers
            and not refusal
            and self._node.neighbours.role_of(node) is GridRole.GUEST
        ):
            self.referee.note_guest(node, self._node.neighbours.route_of(node))
        with self._answered:
            if refusal:
                self._refusals[refusal.endswith((IDLE_VOLUNTEER, IDLE_IN_PROJECT))] = refusal
            else:
                self._accepted[node] = self._node.neighbours.route_of(node)
                self._record.set_route(node, self._accepted[node])
                self._refusals = {
                    kind: text for kind, text in self._refusals.items() if not text.startswith(f"{node}: ")
                }
            if self._accepted:
                for kind in self._refusals.keys() - self._warned:
                    if self._refusals[kind].endswith(FETCHING_PYTHON):  # an acceptance or its cause follows
                        continue
                    self._warned.add(kind)
                    log.warning("no functions run on %s", humanize.shorten(self._refusals[kind]))
            self._answered_at = time.monotonic()
            self._answered.notify_all()

    def _check_if_dead(self, node: NodeId) -> None:
        """Skip the grace period of a silent peer whose machine says that nothing listens there any more."""

        def give_up(now: int) -> list[Effect]:
            if not self._node.neighbours.is_linked(node):
                self._calls.on_gone(now, node)
            return self._node.dispatch(now)

        if has_peer_ended(self._state_dir, self._accepted[node]):
            self._reactor.call(give_up)

    def _on_ended(self, event: AttemptEnded) -> None:
        node = event.node
        ended = event.ended
        batch = self._batches.pop(ended.number)
        outcome = ended.outcome
        batch.where = node
        if batch.is_queued:
            batch.started = isinstance(outcome, Finished | Died)
            batch.is_queued = False
        batch.expired = ended.expired
        batch.started_at = event.started_at
        batch.ran_ns = event.ran_ns
        batch.devices = ended.devices
        batch.blames_peer = event.blames_peer
        if (session := self._calls.sessions.get(node)) and session.has_advanced and session.attempts:
            session.has_advanced = False  # once for all the ends in a message
            for attempt in session.list_running():
                self._batches[attempt.batch.number].where = node
                self._batches[attempt.batch.number].started = True
        if isinstance(outcome, Finished):
            if batch.files:
                self._namer.note_holder(batch.files, node)
            packed = outcome.results
            data = packed if isinstance(packed, bytes) else self._results[node][packed]
            if isinstance(data, _Dropped):
                batch.dropped_bytes, batch.disk_error = data
                batch.end(INTERRUPTED_END)
            else:
                results = Blob(data) if isinstance(data, memoryview) else data
                # With volunteers all peers return data, so that no result depends on its peer.
                if type(outcome) is FinishedWithData or self._node.uses_volunteers:
                    batch.data = DataResults(results)
                    results = b""
                elif isinstance(packed, int) and isinstance(results, Blob) and not batch.eligibility:
                    self._note_result(node, packed, results)
                batch.end(Returned.from_message(outcome, results))
        elif outcome is NO_ELIGIBLE_PEER:
            if batch.eligibility and batch.eligibility.needs_trust:
                self._spare.run(batch)
            else:
                batch.end(NONE_ELIGIBLE)
        elif node and isinstance(outcome, NotRun):
            batch.where = self._calls.software_notices.find_first(node, outcome.why)
            batch.end(NotRun(f"{batch.where}: {outcome.why}"))
        else:
            batch.end(outcome)


def _store_environment(state_dir: Path) -> EnvironmentFile | None:
    """Return None if no peer could use it: a packaged program is no interpreter, and a peer writes its directory."""
    if getattr(sys, "frozen", False) or not os.access(state_dir, os.W_OK):
        return None
    try:
        return EnvironmentFile(state_dir)
    except OSError as error:
        log.warning(
            "a peer on this machine will use its own Python and variables instead of yours: %s", error
        )
        return None


def _store_piece(
    results: dict[int, memoryview | Blob | _Dropped], piece: BlobPiece, splits_files: bool
) -> None:
    """Results go to memory. With output files, which may be larger than that, they go to a temporary file."""
    try:
        if not piece.offset and not piece.is_last and piece.data[:8] == OUTPUTS_MARK:
            results[piece.blob] = blob = create_file_blob(piece.size)
            blob.is_streamed = True
            if splits_files:
                from zlb.workspace.outputs.split_container import split_temporary

                results[piece.blob] = split_temporary(blob, piece.data)
        elif not piece.offset:
            results[piece.blob] = allocate(piece.size)
        if isinstance(target := results[piece.blob], Blob):
            target.write(piece.offset, piece.data)
        elif isinstance(target, memoryview):
            target[piece.offset : piece.offset + len(piece.data)] = piece.data
    except (MemoryError, OSError, OverflowError) as error:
        disk_error = error if isinstance(error, OSError) and error.errno in FULL_DISK_ERRORS else None
        results[piece.blob] = _Dropped(piece.size, disk_error)


def _list_ids(blobs: tuple[Blob, ...]) -> tuple[int, ...]:
    return tuple(map(_get_id, blobs))
