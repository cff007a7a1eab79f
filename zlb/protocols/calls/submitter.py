"""A submitter's side of Python calls: it opens a session on each peer, and places batches there.

A call may have side effects, so only the program may decide to repeat it. That rules out the task balancer, where peers
pass work on and repeat it when in doubt. Here the submitter places every batch itself: each `CallAttempt` gets one
`AttemptEnded` and starts at most once. It moves to another peer only after the first has said that it did not start.
Without such an answer it ends as `Died`, and the program decides whether to try again.

`CallScheduler` receives all events, and passes each to the part that owns the state. A batch takes this way, and
`call_attempt.py` names its stages:

```
 feed ──► BatchPlacer ──► PeerSession ──► AttemptEndings ───────────────────────► AttemptEnded
           │      ▲        ▲ recalls        │         └─ failed ──► Quarantine ──►
   no room ▼      │       WorkStealer       │
        UnplacedBatches ◄─── not started ───┘
```

`ProgramPeers` has the sessions, which `SessionOpener` opens. `WaitReasons` tells the user why nothing runs.
"""

import random
from collections.abc import Collection, Mapping, Sequence

from zlb.core import limits
from zlb.core.effects import Effect
from zlb.core.ids import NodeId, find_machine
from zlb.core.limits import SECOND
from zlb.core.message import Message
from zlb.core.node import Core
from zlb.core.software import Wanted
from zlb.core.timers import NEVER
from zlb.protocols.calls.absences import SILENT_NS_MIN
from zlb.protocols.calls.attempt_endings import PEER_LOST, AttemptEndings
from zlb.protocols.calls.batch_placer import BatchPlacer
from zlb.protocols.calls.call_attempt import HELD, RUNNING, UNPLACED, WITHDRAWN, CallAttempt, NextAttempt
from zlb.protocols.calls.channel import BlobData
from zlb.protocols.calls.events import (
    AttemptMoved,
    CallsNotice,
    DataReceived,
    OrderReceived,
    ResultsDropped,
    SoftwareRequested,
)
from zlb.protocols.calls.program_peers import ProgramPeers
from zlb.protocols.calls.scheduler_config import SchedulerConfig, SchedulerDriver, SchedulerNode
from zlb.protocols.calls.session import PeerSession
from zlb.protocols.calls.session_blobs import BlobSources
from zlb.protocols.calls.session_opener import SessionOpener
from zlb.protocols.calls.software_notices import SoftwareNotices
from zlb.protocols.calls.unplaced_batches import UnplacedBatches
from zlb.protocols.calls.volunteer import VolunteerViolation
from zlb.protocols.calls.wait_reasons import TICK_NS, WaitReasons
from zlb.protocols.calls.work_stealer import WorkStealer
from zlb.wire.call_batches import PEER_LEFT, REPLACED_IN_WORKER, Died, Finished, Recalled
from zlb.wire.call_messages import (
    BatchEnded,
    BatchesStarted,
    BlobNearby,
    BlobPiece,
    BlobStored,
    BlobWanted,
    CallOutput,
    ChannelMessage,
    FrameItem,
    RunOpened,
    RunOrder,
    RunStatus,
    SoftwareReport,
    SoftwareSupplied,
    SoftwareWanted,
    derive_token,
)

PROBE_NS = 5 * SECOND
"""How often a peer with batches is asked whether it still knows the session."""


class CallScheduler(Core):
    """The core that places one program's batches on peers. Call `dispatch` after any number of other steps."""

    def __init__(
        self,
        me: NodeId,
        config: SchedulerConfig,
        node: SchedulerNode,
        driver: SchedulerDriver,
        rng: random.Random,
    ) -> None:
        super().__init__()
        self.config = config
        self._node = node
        self._driver = driver
        self.peers = ProgramPeers(self, SessionOpener(self, me, config, rng), node)
        self.sessions: Mapping[NodeId, PeerSession] = self.peers.sessions
        self.unplaced = UnplacedBatches()
        self.software_notices = SoftwareNotices()
        self.waits = WaitReasons(self, self.peers, self.unplaced, self.software_notices)
        self._endings = AttemptEndings(self, self.peers, self.unplaced)
        self._placer = BatchPlacer(
            self, self.peers, self.unplaced, self._endings, config.batches_max, self._send_attempt
        )
        self._stealer = WorkStealer(self.peers, self._placer, self._endings)
        self._tick_at = 0
        self._probe_at = 0

    def validate_state(self) -> None:
        """Assert the invariants that hold between steps. Only tests and simulations call this."""
        numbers = []
        for number, attempt in self.unplaced.attempts.items():
            assert attempt.stage is UNPLACED, f"batch {number} waits for a peer, but is {attempt.stage}"
            assert attempt.wish is not WITHDRAWN, f"batch {number} is withdrawn, but could still start"
            numbers.append(number)
        for node, session in self.sessions.items():
            assert node not in self.peers.opener.pending, f"{node} is asked for a second session"
            session.validate_state()
            numbers += session.attempts
        for attempt in self.peers.quarantine.list_held():
            assert attempt.stage is HELD, (
                f"batch {attempt.batch.number} is in quarantine, but {attempt.stage}"
            )
            numbers.append(attempt.batch.number)
        assert len(numbers) == len(set(numbers)), f"a batch is in two places: {numbers}"
        if self.config.batches_max != NEVER:
            assert self.peers.count_attempts() <= self.config.batches_max, "too many batches are on peers"
        for machine in self.peers.expelled:
            assert machine not in map(find_machine, self.sessions), (
                f"{machine} is expelled, but has a session"
            )

    # -- the program

    def dispatch(self, now: int, feed: NextAttempt) -> list[Effect]:
        """Fill free slots, prefetch, and return all effects since the last call."""
        self.peers.review_discovery()
        self._assign_slots(now, feed)
        unplaced = self.unplaced
        if self.peers.quarantine.holding:
            self.peers.quarantine.review(now, unplaced.attempts.values(), unplaced.drained_at)
        unplaced.on_dispatched(now)
        for session in self.sessions.values():
            if session.blobs.unnamed:
                session.blobs.send_named(now)
            if session.blobs.awaited:
                session.blobs.resolve_awaited(now)
            if not session.is_detached:
                for message in session.channel.poll(now):
                    self._send(session.node, message)
        return self.flush()

    def _assign_slots(self, now: int, feed: NextAttempt) -> None:
        """Offer the free slots to each kind of batch, the most urgent first."""
        stealer = self._stealer
        if stealer.stalled:
            has_moved = stealer.move_stalled(now, overtakes=True)
            if has_moved:
                return  # the program queues the repeats after this step, so their slots must stay free
        if self.unplaced.has_seen_alternatives:
            stealer.recall_queued(now, only_alternatives=True)
        if self.unplaced.attempts:
            self._placer.place_waiting(now)
        is_drained = self._placer.fill_slots(now, feed)
        if is_drained:
            stealer.recall_queued(now)
        else:
            self._placer.prefetch(now, feed)
        if stealer.stalled:
            stealer.move_stalled(now, overtakes=False)

    def withdraw(self, number: int, running: bool) -> None:
        """End a batch as `Recalled` if it has not started. With `running`, interrupt it otherwise."""
        if attempt := self.unplaced.pop(number):
            self._endings.end(attempt, Recalled())
        self.peers.quarantine.withdraw(number)
        for session in self.sessions.values():
            if attempt := session.attempts.get(number):
                attempt.change_wish("withdraw")
                session.recall([attempt], running, may_clean_up=not session.is_detached)
                if running:  # the program must not wait for a peer that may be unreachable
                    session.remove(attempt)
                    self._endings.end(attempt, Finished(b"", 0, interrupted=True), session.node)

    def postpone(self, number: int) -> None:
        """End a batch as `Recalled` if it has not started. Otherwise this has no effect."""
        if attempt := self.unplaced.pop(number):
            self._endings.end(attempt, Recalled())
        for session in self.sessions.values():
            if attempt := session.attempts.get(number):
                attempt.change_wish("postpone")
                session.recall([attempt], running=False)

    def count_slots(self) -> int:
        """Return how many batches can run at once. For any thread."""
        slots = sum([session.slots for session in list(self.sessions.values())])
        return min(slots, self.config.batches_max)

    # -- time

    def deadline(self) -> int:
        earliest = self._tick_at
        for session in self.sessions.values():
            if not session.is_detached:
                due_at = session.channel.deadline()
                if due_at < earliest:  # `min` is slower, and this runs after every step
                    earliest = due_at
        return earliest

    def on_tick(self, now: int) -> None:
        if now < self._tick_at:
            return
        was_suspended = now - self._tick_at > limits.PAUSE_NS
        self._tick_at = now + TICK_NS
        self.unplaced.forget_matches()
        self.peers.count_tick(TICK_NS)
        self.peers.opener.repeat_requests()
        if was_suspended:
            self.peers.restart_grace(now)
        for session in list(self.sessions.values()):
            self._check_session(now, session)
        if now >= self._probe_at:
            self._probe_at = now + PROBE_NS
        self._stealer.on_tick()
        self.peers.absences.report_returns(self.sessions)
        self.waits.on_tick(now)

    def _check_session(self, now: int, session: PeerSession) -> None:
        silent_ns = now - session.presence.detached_at  # negative while it has a link
        is_unconfirmed = session.slots != session.status.slots  # it has not answered since it lost its link
        is_awaited = session.attempts or not session.slots  # a resting peer may have restarted
        is_probe_due = is_awaited and now >= self._probe_at
        if silent_ns >= limits.RUN_GRACE_NS:
            self.on_gone(now, session.node)
        elif silent_ns >= SILENT_NS_MIN:
            self.peers.absences.on_silent(session)
        elif is_unconfirmed or is_probe_due:
            session.channel.probe(now)

    # -- peers come and go

    def set_volunteer(self, now: int, node: NodeId, is_volunteer: bool) -> None:
        """Called before `on_linked`. A session does not outlive the trust with which it was opened."""
        was_volunteer = node in self.peers.volunteers
        if is_volunteer == was_volunteer:
            return
        self._close_session(now, node)
        if is_volunteer:
            self.peers.volunteers.add(node)
        else:
            self.peers.volunteers.remove(node)

    def on_linked(self, now: int, node: NodeId) -> None:
        if find_machine(node) in self.peers.expelled:
            return
        session = self.sessions.get(node)
        if session is None:
            self.peers.opener.open(now, node, is_volunteer=node in self.peers.volunteers)
            return
        if all(other.is_detached for other in self.sessions.values()):
            self.peers.restart_grace(now)
        session.channel.probe(now)
        session.presence.detached_at = (
            NEVER  # its slots count again once it has shown that it knows the session
        )

    def on_silent(self, now: int, node: NodeId) -> None:
        """Called when a link is lost. The session and its batches stay for `RUN_GRACE_NS`."""
        self.peers.opener.abandon(node)
        if session := self.sessions.get(node):
            session.presence.detached_at = now
            session.slots = 0

    def on_gone(self, now: int, node: NodeId) -> None:
        """Give up the session on a peer that has exited, or has forgotten it."""
        if session := self.sessions.get(node):
            has_work = bool(self.unplaced.attempts or self.peers.count_attempts())
            self.peers.absences.on_gone(now, session, has_work)
        self._close_session(now, node)

    def expel(self, now: int, machine: str, why: str) -> None:
        """End the sessions on a machine for good."""
        self.peers.expelled[machine] = why
        for node in [*self.sessions, *self.peers.opener.pending]:
            if find_machine(node) != machine:
                continue
            session = self.sessions.get(node)
            if session and session.attempts:
                self._evacuate(now, session, why)
            self._close_session(now, node)

    def _evacuate(self, now: int, session: PeerSession, why: str) -> None:
        """Stop all batches of a session. The verified ones, which may run twice anyway, lose no attempt."""
        attempts = list(session.attempts.values())
        session.recall(attempts, running=True)
        for message in session.channel.poll(now):
            self._send(session.node, message)
        for attempt in attempts:
            session.remove(attempt)
            if attempt.options.eligibility and attempt.wish is not WITHDRAWN:
                self._endings.take_back(attempt)
            else:
                self._endings.lose(now, session, attempt, Died(f"{PEER_LEFT} ({why})"))

    def _on_opened(self, now: int, src: NodeId, reply: RunOpened) -> None:
        accepted = self.peers.opener.on_reply(src, reply, is_volunteer=src in self.peers.volunteers)
        if accepted is None:
            return
        token = derive_token(accepted.request.secret + reply.nonce)
        rtt_ns = min(now - accepted.first_sent_at, TICK_NS)  # a later answer may be to a repeated request
        sources = BlobSources(
            self.sessions,
            self._node.offer_blob,
            self._node.share_file,
            self.peers.expects_known_peers,
        )
        self.peers.add(now, PeerSession(src, token, reply, rtt_ns, sources))
        self.unplaced.forget_matches()

    def _close_session(self, now: int, node: NodeId) -> None:
        if session := self.peers.remove(node):
            self._emit(ResultsDropped(node, 0))
            for attempt in session.attempts.values():
                self._endings.lose(now, session, attempt, PEER_LOST)
            session.close()

    # -- messages

    def on_message(self, now: int, src: NodeId, message: Message) -> None:
        if isinstance(message, RunOpened):
            self._on_opened(now, src, message)
            return
        session = self.sessions.get(src)
        if session is None or getattr(message, "token", b"") != session.peer_token:
            return
        if not isinstance(message, ChannelMessage):  # `RunClosed`: the peer has forgotten the session
            self.on_gone(now, src)
            self.on_linked(now, src)
            return
        items: Sequence[FrameItem | BlobPiece] = session.channel.receive(now, message)
        if session.filter:
            items = self._filter(now, session, items)
        for item in items:
            self._on_item(now, session, item)
        session.slots = session.status.slots

    def _filter(
        self, now: int, session: PeerSession, items: Sequence[FrameItem | BlobPiece]
    ) -> list[FrameItem | BlobPiece]:
        assert session.filter is not None
        try:
            return [checked for item in items if (checked := session.filter.check(item)) is not None]
        except VolunteerViolation as violation:
            self._emit(CallsNotice(f"{session.node} gets no more calls: it has sent {violation}"))
            self.expel(now, find_machine(session.node), f"{session.node} has sent {violation}")
            return []

    def _on_item(self, now: int, session: PeerSession, item: FrameItem | BlobPiece) -> None:
        if isinstance(item, BatchEnded):
            self._endings.on_ended(now, session, item)
        elif isinstance(item, BatchesStarted):
            self._on_started(session, item.numbers)
        elif isinstance(item, BlobStored):
            session.blobs.on_stored(item)
            self._node.on_stored(now, item)
        elif isinstance(item, BlobWanted):
            session.resend_blob(now, item.blob)
        elif isinstance(item, RunStatus):
            session.update_status(now, item)
        elif isinstance(item, CallOutput):
            self._emit(DataReceived(session.node, item))
            if attempt := session.attempts.get(item.number):
                attempt.has_met_upgrade |= REPLACED_IN_WORKER in item.data
        elif isinstance(item, BlobPiece):
            self._emit(DataReceived(session.node, item))
            if item.is_last:
                self._endings.on_results(now, session, item.blob)
        elif isinstance(item, SoftwareWanted):
            self._on_software_wanted(now, session, item.wanted)
        elif isinstance(item, SoftwareReport):
            self._on_software_report(session, item)
        elif session.node not in self.peers.volunteers:  # these two act on this machine
            if isinstance(item, BlobNearby):
                self._on_handed_over(now, session, item)
            elif isinstance(item, RunOrder):
                self._emit(OrderReceived(item))

    def _on_started(self, session: PeerSession, numbers: Collection[int]) -> None:
        for number in numbers:
            attempt = session.attempts.get(number)
            if attempt is None or attempt.stage is RUNNING:
                continue
            if attempt.batch.measures_memory:  # it belongs to a journal, which shows where items run
                attempt.advance("start")
                self._emit(AttemptMoved(number, session.node))

    def _on_handed_over(self, now: int, session: PeerSession, results: BlobNearby) -> None:
        if self._driver.link_results(session.node, results):
            session.blobs.release_result(results.blob)
            self._endings.on_results(now, session, results.blob)
        else:
            session.channel.put(BlobWanted(results.blob))

    # -- software

    def supply(self, now: int, answer: SoftwareSupplied, blob: BlobData | None) -> None:
        """Pass the driver's answer to `SoftwareRequested` on to all peers that wait for it."""
        if blob is None:
            self.peers.opener.on_software_missing(answer.wanted, answer.reason)
        else:
            self.peers.opener.on_software_found(now, answer.wanted, self.sessions)
        for session in self.sessions.values():
            if answer.wanted in session.software.unanswered:
                session.supply(now, answer, blob)

    def _on_software_wanted(self, now: int, session: PeerSession, wanted: Wanted) -> None:
        self.software_notices.expects_announcement = True
        if refusal := session.software.admit(wanted, session.is_volunteer):
            session.supply(now, refusal)
        else:
            self._emit(SoftwareRequested(wanted))

    def _on_software_report(self, session: PeerSession, report: SoftwareReport) -> None:
        if report.state in ("ready", "failed"):
            session.preparation = report.state
        for notice in self.software_notices.on_report(session.node, report):
            self._emit(notice)

    def _send_attempt(self, now: int, session: PeerSession, attempt: CallAttempt) -> None:
        self.software_notices.origin = attempt.setup.package_origin
        session.send(now, attempt, self._driver.gets_variables)
