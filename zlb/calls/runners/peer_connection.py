"""A program's connection to its peers: the sockets and the thread that drive its `CallSubmitter`.

The node is a pure core without locks, and must answer heartbeats while the program computes. So it has a thread of its
own, `zlb-grid`, and only that thread changes it. Other threads pass steps to `call`, or use the scheduler's methods
that are marked "for any thread".

The connection knows nothing of batches. They are its `ConnectionWork`, which a `SoftwareSurvey` leaves empty.
"""

import logging
import os
import random
import sys
import threading
import time
from collections.abc import Callable
from functools import cached_property
from pathlib import Path
from typing import TYPE_CHECKING, Protocol

import zmq
from msgspec.structs import replace

from zlb.calls.host.function_owners import PYTHON
from zlb.calls.pool.submitter_environment import EnvironmentFile
from zlb.calls.runners.farewell import has_peer_ended
from zlb.calls.runners.fetched_files import FetchedFiles
from zlb.calls.runners.peer_answers import PeerAnswers
from zlb.calls.runners.peer_options import PeerRunOptions
from zlb.calls.runners.run_records import RunRecord, list_dead_runs
from zlb.calls.runners.software_answers import SoftwareAnswers
from zlb.calls.runners.upload_progress import UploadProgress
from zlb.calls.runners.watchdog import start_watchdog
from zlb.core import humanize
from zlb.core.call_progress import ProgramProgress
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
from zlb.core.grid_errors import Unreachable
from zlb.core.ids import Endpoint, NodeId, find_machine
from zlb.core.timers import NEVER
from zlb.drivers.bus.bus import Bus
from zlb.drivers.bus.link_guard import Keys
from zlb.drivers.random_names import draw_node_id
from zlb.drivers.reactor import Reactor
from zlb.drivers.system.this_process import expect_large_messages
from zlb.membership.bans import read_bans
from zlb.membership.connections import open_bus
from zlb.membership.host_routes import list_down_hosts, warn_of_down_hosts
from zlb.membership.signing_key import own_key
from zlb.nodes.call_submitter import CallSubmitter
from zlb.protocols.calls.call_attempt import CallAttempt
from zlb.protocols.calls.events import (
    CallsNotice,
    CallsWait,
    FetchFailed,
    OrderReceived,
    SegmentFetched,
    SoftwareRequested,
    TransferAwaited,
)
from zlb.protocols.calls.scheduler_config import RunSigner, SchedulerConfig, SchedulerDriver
from zlb.protocols.membership.permissions import GridRole
from zlb.store.blobs import Blob
from zlb.store.scratch import identify_store
from zlb.wire.call_messages import JOB_MOVED, BlobNearby, RunOrder, SoftwareSupplied

if TYPE_CHECKING:
    from zlb.calls.client.referee import Referee

log = logging.getLogger("zlb")
log_of_events = logging.LoggerAdapter(log, {"is_event": True})
"""For warnings that may no longer hold later. A detached job shows these only in its status, with their time."""


class NodeAccess(Protocol):
    """What the work needs of a `PeerConnection`. The simulator provides it without sockets."""

    node: CallSubmitter
    failure: str
    """Why the node's thread has ended; empty until then."""
    grid_name: str
    """This machine's fingerprint; empty without keys."""

    def call(self, step: Callable[[int], list[Effect]]) -> None:
        """Have the node's thread perform `step(now)` soon. For any thread."""


class ConnectionWork:
    """The batches of a connection, which calls these methods in its thread. This base class has no batches."""

    def take(self, ahead_ns: int) -> CallAttempt | None:
        """See `NextAttempt`."""
        return None

    def link_results(self, node: NodeId, results: BlobNearby) -> bool:
        """See `SchedulerDriver`."""
        return False

    def on_event(self, event: Event) -> bool:
        """Return whether the event was about batches. The connection handles the others."""
        return False

    def on_disconnected(self, has_had_peers: bool) -> None:
        """End all batches with the connection's `failure`."""

    def close(self) -> None:
        """Free what is left. Unlike the others, this runs in the thread that closes the connection."""


class PeerConnection(SchedulerDriver):
    """A connection to the peers at `endpoints` and those that they know, with the key in `state_dir`.

    Call `open` next. It is a step of its own because the work needs the connection first.
    """

    def __init__(self, endpoints: tuple[Endpoint, ...], state_dir: Path, options: PeerRunOptions) -> None:
        self._endpoints = endpoints
        self._state_dir = state_dir
        self._options = replace(options, find_software=None)
        self._software: SoftwareAnswers | None = None
        """Only this refers to `find_software`, whose archives are deleted when it is dropped."""
        if options.find_software:
            self._software = SoftwareAnswers(options.find_software, self._supply, self._find_all_peers)
        self._work = ConnectionWork()
        self.failure = ""
        """Why the thread has ended; empty until then."""
        self._shown_waits: set[str] = set()

        key = own_key(state_dir)
        banned = frozenset(read_bans(state_dir))
        expect_large_messages()
        name = draw_node_id("g")
        self._context = zmq.Context()
        bus = self._open_bus(name)
        self.me = bus.me
        self._guard = bus.guard
        self.count_uploaded = bus.count_uploaded
        self._upload: UploadProgress | None = None
        self.grid_name = _name_in_grid(bus)
        self.record = RunRecord(state_dir, name, bus.me, endpoints)
        """With this and the watchdog, the sessions are ended even if this process is killed."""
        self._environment: EnvironmentFile | None = None
        if not options.delegation and not options.only_machine:  # else the calls are not this process's own
            self._environment = _store_environment(state_dir)
        self.home_folder = self._environment.folder if self._environment else ""

        config = self._make_config(RunSigner(key.public, key.sign, PYTHON), banned)
        self.node = CallSubmitter(
            bus.me, time.time_ns(), endpoints, config, self._take, random.SystemRandom(), self
        )
        self._answers = PeerAnswers(self._expects_answers, options.is_quiet)
        self._reactor = Reactor(self.node, bus, self._on_event)
        self.fetched = FetchedFiles(self.node, self._reactor.call)
        self._dismiss_watchdog = start_watchdog(name, str(state_dir), endpoints)
        self._thread = threading.Thread(target=self._run, name="zlb-grid", daemon=True)

    def _open_bus(self, name: NodeId) -> Bus:
        return open_bus(
            name,
            self._state_dir,
            self._endpoints,
            context=self._context,
            dials_peers=True,
            admits_accounts=self._options.uses_volunteers,
            refresh_keys=self._refresh_keys,
        )

    def _make_config(self, signer: RunSigner, banned: frozenset[str]) -> SchedulerConfig:
        """Complete this machine's own identity and bans with the options."""
        options = self._options
        dead_runs = tuple(run.node for run in list_dead_runs(self._state_dir))
        signer = signer._replace(takes_any_python=options.takes_any_python, replaces=dead_runs)
        if self._environment:
            signer = signer._replace(environment=self._environment.name)
        if delegation := options.delegation:
            banned |= delegation.banned
            signer = signer._replace(
                read_grant=delegation.read_grant, python=delegation.python, environment=delegation.environment
            )
            if delegation.splits_files:
                signer = signer._replace(machine=identify_store())
        if options.uses_volunteers:
            banned |= self.referee.banned
        supplies_software = self._software is not None
        return SchedulerConfig(
            signer,
            batches_max=options.batches_max or NEVER,
            has_project=options.has_project,
            supplies_software=supplies_software,
            has_own_python=supplies_software and options.has_own_python,
            uses_volunteers=options.uses_volunteers,
            only_machine=options.only_machine,
            banned=banned,
        )

    # -- for any thread

    def open(self, work: ConnectionWork) -> None:
        """Wait for a first peer. Raise `Unreachable` if none answers, and `Refused` if none runs our functions."""
        self._work = work
        self._thread.start()
        try:
            self._wait_for_peer()
        except BaseException:
            self.close()
            warn_of_down_hosts(self._state_dir)
            raise
        if list_down_hosts(self._state_dir):
            self.discover()  # a relay may reach them
            warn_of_down_hosts(self._state_dir, list(self.node.calls.sessions))

    def _wait_for_peer(self) -> None:
        options = self._options
        if self._answers.wait_for_first(self._endpoints, options.patience_s, options.wait_s):
            return
        if options.only_machine and self.node.neighbours.linked:
            raise Unreachable("only the peers of other machines answer")
        raise Unreachable(str(NobodyAnswers("peer", self._endpoints)))

    def _expects_answers(self) -> bool:
        """A session begins before its acceptance is reported."""
        peers = self.node.calls.peers
        return peers.is_discovering() or bool(peers.sessions and not self._answers.accepted)

    def discover(self) -> None:
        """Wait for the peers that are about to answer, unless this is the thread that would receive that."""
        if threading.current_thread() is not self._thread:
            self._answers.wait_for_others()

    def call(self, step: Callable[[int], list[Effect]]) -> None:
        self._reactor.call(step)

    def close(self) -> None:
        self._reactor.stop()
        if threading.current_thread() is not self._thread:
            self._thread.join()
        self._work.close()
        if "referee" in vars(self):  # it is made on first use
            self.referee.close()

    @cached_property
    def referee(self) -> Referee:
        from zlb.calls.client.referee import Referee
        from zlb.drivers.state_dir import State

        return Referee(State(self._state_dir), self.me, self._is_volunteer, self._expel)

    def _is_volunteer(self, node: str) -> bool:
        return node in self.node.calls.peers.volunteers

    def _expel(self, machine: str, why: str = "it has failed a check") -> None:
        def step(now: int) -> list[Effect]:
            self.node.calls.expel(now, machine, why)
            return self.node.dispatch(now)

        self._reactor.call(step)

    def _find_all_peers(self) -> list[NodeId]:
        self.discover()
        return list(self.node.calls.sessions)

    def _supply(self, answer: SoftwareSupplied, blob: Blob | None) -> None:
        def step(now: int) -> list[Effect]:
            self.node.calls.supply(now, answer, blob)
            return self.node.dispatch(now)

        if not self.failure:
            self._reactor.call(step)

    def _check_if_dead(self, node: NodeId) -> None:
        """Skip the grace period of a silent peer whose machine says that nothing listens there any more."""

        def give_up(now: int) -> list[Effect]:
            if not self.node.neighbours.is_linked(node):
                self.node.calls.on_gone(now, node)
            return self.node.dispatch(now)

        if has_peer_ended(self._state_dir, self._answers.accepted[node]):
            self._reactor.call(give_up)

    # -- in the node's thread: what the scheduler asks for

    def _take(self, ahead_ns: int) -> CallAttempt | None:
        return self._work.take(ahead_ns)

    def link_results(self, node: NodeId, results: BlobNearby) -> bool:
        return self._work.link_results(node, results)

    def gets_variables(self, node: NodeId) -> bool:
        return not self._options.only_machine and self._guard.has_our_owner(node)

    def read_progress(self) -> ProgramProgress | None:
        if self._options.read_progress:
            return self._options.read_progress()
        return None

    # -- in the node's thread: its life, and its events

    def _run(self) -> None:
        try:
            self._reactor.run()
            self.failure = "the grid was shut down"
        except BaseException as error:
            self.failure = f"the connection to the grid has failed: {error!r}"
            raise
        finally:
            if self._software:
                self._software.close()
                self._software = None
            self.fetched.close()
            self._context.term()  # delivers the goodbyes
            silent = self.node.calls.peers.list_silent()
            self.record.close(silent)
            self._dismiss_watchdog(bool(silent))
            if self._environment:
                self._environment.close()
            self._work.on_disconnected(has_had_peers=bool(self._answers.accepted))

    def _on_event(self, event: Event) -> None:
        if self._work.on_event(event):
            return
        match event:
            case SegmentFetched() | FetchFailed():
                self.fetched.on_event(event)
            case SoftwareRequested(wanted) if self._software:
                self._software.request(wanted)
            case OrderReceived(order):
                self._on_order(order)
            case Notice(text):
                log.warning("%s", humanize.shorten(text))
            case CallsWait(reason):
                self._report_wait(reason)
            case TransferAwaited(is_first) if self._options.shows_uploads:
                self._show_upload(is_first)
            case CallsNotice(text, is_passing=True):
                self._shown_waits.clear()  # a machine has left or returned, so a further wait is news
                log_of_events.warning("%s", humanize.shorten(text))
            case CallsNotice(text) if not self._options.is_quiet:
                log.warning("%s", humanize.shorten(text))
            case FunctionsAnswered(node, why=""):
                self._on_accepted(node)
            case FunctionsAnswered(node, why=why):
                self._on_refused(node, why)
            case NeighbourRefused(where, _, detail):
                self._answers.on_refused(where, f"it refused: {detail}")
            case NeighbourLost(node, reason) if node in self._answers.accepted:
                if reason == SILENT:
                    threading.Thread(target=self._check_if_dead, args=(node,), daemon=True).start()
                elif reason in ENDED_FOR_GOOD:
                    self.record.set_route(node, "")

    def _on_accepted(self, node: NodeId) -> None:
        route = self.node.neighbours.route_of(node)
        if self._options.uses_volunteers and self.node.neighbours.role_of(node) is GridRole.GUEST:
            self.referee.note_guest(node, route)
        self.record.set_route(node, route)
        self._answers.on_accepted(node, route)

    def _on_refused(self, node: NodeId, why: str) -> None:
        has_moved = why == JOB_MOVED and not self._is_volunteer(node)
        if has_moved and self._options.delegation:
            self._options.delegation.on_moved()
        self._answers.on_refused(node, why)

    def _on_order(self, order: RunOrder) -> None:
        report = self.read_progress()
        if report is None or self._options.follow_order is None:
            return
        if any(progress.job == order.job for progress in report.jobs):
            self._options.follow_order(order)

    def _refresh_keys(self, keys: Keys) -> None:
        """Once this machine is revoked, there is no use in waiting for the peers of others to return."""
        keys.refresh()
        if keys.rules.is_revoked(keys.own.public):
            for machine in set(map(find_machine, self._answers.accepted)) - {find_machine(self.me)}:
                self._expel(machine, f"this machine {REMOVED}")

    def _show_upload(self, is_new: bool) -> None:
        if is_new or self._upload is None:
            earlier = self.count_uploaded()
            self._upload = UploadProgress("data and software", lambda: self.count_uploaded() - earlier)
        self._upload.show()

    def _report_wait(self, reason: str) -> None:
        """A cause that recurs, or that several machines share, is shown once. `zlb status` has the present one."""
        cause = reason.partition(": ")[2]
        if cause not in self._shown_waits:
            self._shown_waits.add(cause)
            log_of_events.warning("calls are waiting for %s", humanize.shorten(reason))


def _name_in_grid(bus: Bus) -> str:
    """Return this machine's fingerprint; empty if the bus has no keys."""
    machine = find_machine(bus.me)
    if bus.keys and machine != bus.me:
        return machine
    return ""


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
