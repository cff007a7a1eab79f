"""A peer's side of Python calls. It starts each batch of calls at most once, and reports how it has ended.

Several programs send batches to one peer. They compete for its slots and its disk, their links come and go, and the
peer's owner may want the machine back at any moment. The peer never repeats a batch or passes it on, because only the
submitter can count attempts. What it cannot run, it returns.

```
 CallHost                           takes events, and decides between sessions
 ├── HostContext       shared.py    the peer's mode, capacity, timers and counts
 │   └── HostDriver    driver.py    workers, files and keys: all that is not pure
 └── SessionTable      session_table.py
     └── HostedSession     session.py   one for each program: attached or detached
         ├── SessionTerms  terms.py     what was agreed when it opened
         ├── HostedBlobs   blobs.py     absent, fetching, linking or present
         └── HostedBatches batches.py   waiting, ready or started
```

A step has two halves. An `on_…` method passes its event to the part that owns the state. Then `_finish_step` lets each
session reserve room, start batches and send, because what one has freed may be what another waits for.
"""

import random
from collections import deque
from collections.abc import Iterable
from typing import NamedTuple

from zlb.core import limits
from zlb.core.capacity import Capacity
from zlb.core.disk_room import ROOM_RETRY_NS
from zlb.core.effects import Effect
from zlb.core.ids import NodeId
from zlb.core.message import Message
from zlb.core.node import Core
from zlb.core.timers import NEVER
from zlb.protocols.calls.host.driver import FilesDeleted, HostDriver, Report
from zlb.protocols.calls.host.kept_results import ResultCache
from zlb.protocols.calls.host.room import SessionRoom
from zlb.protocols.calls.host.session import ATTACHED, DETACHED, HostedSession, HostedSessionEvent
from zlb.protocols.calls.host.session_table import NO_NONCE, SessionTable
from zlb.protocols.calls.host.shared import (
    HostAvailability,
    HostContext,
    HostMode,
    HostTallies,
    HostTimers,
    OfferedCopies,
)
from zlb.protocols.calls.host.terms import SessionTerms
from zlb.protocols.calls.progress import ProgressTable
from zlb.protocols.transfer.bulk_data import BulkData
from zlb.wire.call_batches import Died
from zlb.wire.call_messages import (
    BatchEnded,
    ChannelMessage,
    RunClosed,
    RunOpen,
    RunOpened,
    RunOrder,
    derive_token,
)
from zlb.wire.status_messages import CallsStatus, ProgramLink, ProgramStatus

SHUTDOWN_NS = limits.SECOND
"""A machine that shuts down sends SIGTERM to all processes. So a worker that dies of it has crashed only if the peer
has not begun to stop this much later."""


class _TerminatedBatch(NamedTuple):
    """A batch whose worker has died of SIGTERM. Its end is held back for `SHUTDOWN_NS`."""

    due_at: int
    session: int
    ended: BatchEnded


class CallHost(Core):
    """The core that accepts sessions on a peer, and decides when their batches start."""

    def __init__(
        self, me: NodeId, capacity: Capacity, data: BulkData, rng: random.Random, driver: HostDriver
    ) -> None:
        super().__init__()
        self.results = ResultCache(capacity)
        self._host = HostContext(
            core=self,
            driver=driver,
            capacity=capacity,
            data=data,
            availability=HostAvailability(capacity),
            timers=HostTimers(),
            copies=OfferedCopies(data),
            results=self.results,
            tallies=HostTallies(),
            progress=ProgressTable(),
        )
        self._sessions = SessionTable(me, self._host, rng)
        self._terminated: deque[_TerminatedBatch] = deque()
        self._was_active = False
        """Whether a batch has ended since `check_activity`."""

    def validate_state(self) -> None:
        """Assert the invariants that hold between steps. Only tests and the simulator call this."""
        self._sessions.validate_state()
        if self._terminated:
            assert self._host.availability.mode is not HostMode.STOPPING, "a stopping peer holds back an end"

    # -- questions

    @property
    def unfinished(self) -> int:
        return sum(session.batches.count for session in self._sessions.all)

    @property
    def drained(self) -> bool:
        """Whether all submitters know how their batches have ended."""
        return all(session.is_drained for session in self._sessions.all)

    @property
    def totals(self) -> tuple[int, int]:
        """Calls done and failed, for all submitters."""
        return self._host.tallies.done, self._host.tallies.failed

    def check_activity(self) -> bool:
        """Return whether a batch has ended since the last check, or results are still undelivered."""
        was_active = self._was_active
        self._was_active = False
        return was_active or not self.drained

    def find_terms(self, number: int) -> SessionTerms | None:
        """Return the terms of a session; None if it has been discarded."""
        if session := self._sessions.by_number.get(number):
            return session.terms
        return None

    def estimate_left_ns(self) -> int:
        """Estimate how long the slots will be busy with the batches that are here."""
        left_ns = sum(session.batches.admission.estimate_left_ns() for session in self._sessions.all)
        return min(left_ns // self._host.capacity.slots, limits.LOAD_NS_MAX)

    def list_status(self) -> tuple[CallsStatus, ...]:
        sessions = self._sessions.all
        running = {session.terms.submitter: session.batches.admission.running for session in sessions}
        return self._host.tallies.list_status(running)

    def list_programs(self, now: int) -> tuple[ProgramStatus, ...]:
        links: dict[NodeId, ProgramLink] = {}
        for session in self._sessions.all:
            links[session.terms.submitter] = "linked" if session.state is ATTACHED else "silent"
        programs = self._host.progress.list_status(now, links)
        return tuple(programs[: limits.STATUS_ROWS_MAX])

    def find_program(self, job: str) -> NodeId | None:
        """Return the linked program that reports this job as running."""
        for session in self._sessions.all:
            program = session.terms.submitter
            if session.state is ATTACHED and self._host.progress.is_running(program, job):
                return program
        return None

    # -- time

    def deadline(self) -> int:
        timers = self._host.timers
        at = min(timers.check_stalls_at, timers.poll_at)
        if self.results.size:
            at = min(at, self.results.deadline())
        if self._terminated:
            at = min(at, self._terminated[0].due_at)
        for session in self._sessions.all:
            if session.state is ATTACHED:
                at = min(at, session.channel.deadline())
            else:
                at = min(at, session.expires_at)
        return at

    def on_tick(self, now: int) -> list[Effect]:
        for session in list(self._sessions.all):
            if now >= session.expires_at:
                self._sessions.discard(now, session, HostedSessionEvent.EXPIRED)
        self._end_terminated(now, due_by=now)
        timers = self._host.timers
        if now >= timers.poll_at:
            timers.poll_at = NEVER
            self._free_room(now)
        if now >= timers.check_stalls_at:
            timers.check_stalls_at = NEVER
            for session in self._sessions.all:
                session.batches.admission.check_stall(now)
        return self._finish_step(now)

    # -- from submitters

    def on_message(self, now: int, src: NodeId, message: Message) -> list[Effect]:
        if isinstance(message, ChannelMessage):
            session = self._sessions.by_token.get(message.token)
            if session is not None and session.terms.submitter == src:
                session.receive(now, message)
            else:
                self._send(src, RunClosed(derive_token(message.token)))
        elif isinstance(message, RunOpen):
            answer = self._sessions.open(now, src, message)
            if answer is not None:
                self._send(src, answer)
        return self._finish_step(now)

    def refuse(self, src: NodeId, request: RunOpen, why: str) -> list[Effect]:
        """Answer a request without looking at it."""
        status = self._host.availability.describe("")
        self._send(src, RunOpened(derive_token(request.secret), NO_NONCE, status, why))
        return self.flush()

    def on_link(self, now: int, node: NodeId, is_up: bool) -> list[Effect]:
        if session := self._sessions.find_by_submitter(node):
            session.on_link(now, is_up)
        return self._finish_step(now)

    def on_gone(self, now: int, node: NodeId) -> list[Effect]:
        """Discard the session of a submitter that has exited."""
        if session := self._sessions.find_by_submitter(node):
            self._sessions.discard(now, session, HostedSessionEvent.ENDED)
        return self.flush()

    # -- from the peer's other parts

    def on_order(self, now: int, program: NodeId, order: RunOrder) -> list[Effect]:
        """Pass a user's order, such as to cancel a job, on to the program that runs the job."""
        if session := self._sessions.find_by_submitter(program):
            session.channel.put(order, len(order.job))
        return self._finish_step(now)

    def on_capacity(self, now: int) -> list[Effect]:
        """Start the batches whose turn has come."""
        return self._finish_step(now)

    def on_fetched(self, now: int, name: bytes) -> list[Effect]:
        """Handle the end of a fetch, whether it has succeeded or not."""
        for session in self._sessions.all:
            session.on_fetched(now, name)
        self._host.copies.on_fetched(name)
        return self._finish_step(now)

    def on_pause(self, now: int, reason: str) -> list[Effect]:
        """Freeze started batches and return the others, until this is called with an empty reason."""
        self._host.availability.pause(reason)
        self._announce_mode(now)
        return self._finish_step(now)

    def on_drain(self, now: int) -> list[Effect]:
        """Let started batches finish, and return the others."""
        self._host.availability.drain()
        self._announce_mode(now)
        return self._finish_step(now)

    def on_stop(self, now: int) -> list[Effect]:
        """Interrupt started batches, and return the others."""
        self._host.availability.stop()
        self._announce_mode(now)
        self._end_terminated(now, due_by=NEVER)  # they now count as interrupted, and not as crashed
        return self._finish_step(now)

    def _announce_mode(self, now: int) -> None:
        for session in self._sessions.all:
            session.follow_mode(now)

    # -- from the driver

    def on_reports(self, now: int, reports: Iterable[Report]) -> list[Effect]:
        for number, report, results in reports:
            session = self._sessions.by_number.get(number)
            if session is None:  # it was discarded meanwhile
                continue
            if isinstance(report, BatchEnded):
                if type(report.outcome) is Died and self._may_precede_stop(report.outcome):
                    self._terminated.append(_TerminatedBatch(now + SHUTDOWN_NS, number, report))
                else:
                    self._was_active = True
                    session.on_ended(now, report, results)
            elif isinstance(report, FilesDeleted):
                self._sessions.discard(now, session, HostedSessionEvent.ENDED)
                self._send(session.terms.submitter, RunClosed(derive_token(session.terms.token)))
            else:
                session.on_report(now, report)
        return self._finish_step(now)

    def _may_precede_stop(self, death: Died) -> bool:
        return death.how == "SIGTERM" and self._host.availability.mode is not HostMode.STOPPING

    def _end_terminated(self, now: int, due_by: int) -> None:
        while self._terminated and self._terminated[0].due_at <= due_by:
            batch = self._terminated.popleft()
            if session := self._sessions.by_number.get(batch.session):
                self._was_active = True
                session.on_ended(now, batch.ended, None)

    # -- between sessions

    def _finish_step(self, now: int) -> list[Effect]:
        for session in self._sessions.all:
            room = session.batches.room
            if room and (room.waiting or room.postponed):
                self._find_room(now, session, room)
            must_yield = session.state is DETACHED and self._has_attached_rival(session)
            session.batches.admit(now, must_yield)
            session.transmit(now)
        if self.results.size:
            self.results.trim(now)
        return self.flush()

    def _has_attached_rival(self, session: HostedSession) -> bool:
        """Return whether an attached session waits for the same slots. Each level of nested calls has its own."""
        level = session.batches.admission.level
        for other in self._sessions.all:
            if other.state is not ATTACHED:
                continue
            admission = other.batches.admission
            if admission.ready and admission.level == level:
                return True
        return False

    def _find_room(self, now: int, session: HostedSession, room: SessionRoom) -> None:
        """Let a session's batches reserve room on the disk. If that is short, free some and try again later."""
        disk = self._host.capacity.disk
        if disk and any(other.channel.is_sending_files for other in self._sessions.all):
            disk.prolong_leaving(now)  # their room is worth waiting for, however slow the link is
        session.reserve_room(now, room)
        if room.waiting_since == now:  # it has just begun to wait. From now on, `on_tick` frees room.
            self._free_room(now)
        if room.waiting:
            self._host.timers.poll_by(now + ROOM_RETRY_NS)
        session.report_postponed(room)

    def _free_room(self, now: int) -> None:
        """If batches wait for room, let go of the files that are only kept for later ones."""
        disk = self._host.capacity.disk
        if disk and disk.waiting:
            self.results.clear()
            for session in self._sessions.all:
                session.release_idle_files(now)
