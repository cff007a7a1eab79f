"""A submitter's side of Python calls: it opens a run on each peer, and places batches there.

A call may have side effects, so only the program may decide to repeat it. That rules out the task balancer, where peers
pass work on and repeat it when in doubt. Here the submitter places every batch itself: each `CallAttempt` gets one
`AttemptEnded` and starts at most once. It moves to another peer only after the first has said that it did not start.
Without such an answer it ends as `Died`, and the program decides whether to try again. `absences.py` says how
long it waits for a peer that is silent, paused or gone, and `quarantine.py` which peers are broken.

Sending a batch only when a slot is free would idle that slot for a round trip per call, and sending all at once would
bind work to peers that turn out to be slow or busy. So batches are taken from the program as late as possible:

```
 feed ──► a peer with a free slot, or behind enough short batches to cover its round trip ──► AttemptEnded
   │           ▲                      │ returned: the peer is busy, rests, or cannot load it
   └──► unplaced: no peer that suits it has room (see placement.py) ◄──┘
```
"""

from __future__ import annotations

import random
from collections.abc import Callable, Collection, Sequence
from operator import attrgetter
from typing import Any, NamedTuple

from msgspec.structs import replace

from zlb.core import limits
from zlb.core.capacity import SLOTS_TAKEN, Needs
from zlb.core.devices import GPUS_TAKEN
from zlb.core.disk_room import NO_ROOM
from zlb.core.effects import Effect
from zlb.core.events import FunctionsAnswered
from zlb.core.ids import NodeId, find_machine
from zlb.core.labels import has_alternatives
from zlb.core.limits import MS, SECOND
from zlb.core.message import Message
from zlb.core.node import Core
from zlb.core.timers import NEVER
from zlb.protocols.calls.absences import SILENT_NS_MIN, Absences, list_movable
from zlb.protocols.calls.alternatives import skip_busy
from zlb.protocols.calls.attempts import list_failed_peers
from zlb.protocols.calls.channel import BlobData
from zlb.protocols.calls.events import (
    AttemptEnded,
    AttemptMoved,
    AttemptStarted,
    CallsNotice,
    CallsWait,
    DataReceived,
    OrderReceived,
    ResultsDropped,
    SoftwareRequested,
)
from zlb.protocols.calls.placement import is_straggler, list_suitable, list_with_devices, rank
from zlb.protocols.calls.python_offers import PythonOffers
from zlb.protocols.calls.quarantine import Quarantine
from zlb.protocols.calls.session import CallAttempt, PeerSession
from zlb.protocols.calls.session_blobs import BlobSources, OfferBlob
from zlb.protocols.calls.software_notices import SoftwareNotices
from zlb.protocols.calls.volunteer import VolunteerViolation, clean_text
from zlb.wire.call_batches import (
    INSTALLING,
    PEER_LEFT,
    PEER_PAUSED,
    REPLACED,
    REPLACED_IN_WORKER,
    BatchOutcome,
    Died,
    Finished,
    NotRun,
    Recalled,
    RunSetup,
)
from zlb.wire.call_messages import (
    FETCHING_PYTHON,
    TEMPORARY_REFUSALS,
    TOKEN_BYTES,
    BatchEnded,
    BatchesStarted,
    BlobNearby,
    BlobPiece,
    BlobStored,
    BlobWanted,
    CallOutput,
    ChannelMessage,
    FrameItem,
    RunOpen,
    RunOpened,
    RunOrder,
    RunStatus,
    SoftwareReport,
    SoftwareSupplied,
    SoftwareWanted,
    derive_token,
    describe_opening,
)
from zlb.wire.job_grant import JobGrant

TICK_NS = 500 * MS
PROBE_NS = 5 * SECOND
"""How often a peer with batches is asked whether it still knows the run."""
DISCOVERY_NS = 2 * SECOND
"""After the first peer has answered, a batch that suits no known peer waits this long for others to be found."""
DISCOVERY_MORE_NS = 6 * SECOND
"""It waits this much longer for peers that are known to exist."""
EXPLAIN_TICKS = 7
"""A reason for waiting is reported once it has lasted this long."""
ANNOUNCEMENT_TICKS = 60
"""The same for an installation that a peer is about to announce, which says more."""
MISFITS_NAMED = 3
PEER_LOST = Died(PEER_LEFT)
NO_ELIGIBLE_PEER = NotRun("no peer is eligible")
NOWHERE = NodeId("")
_get_slots, _get_has_room = attrgetter("slots"), attrgetter("has_room")

NextAttempt = Callable[[int], CallAttempt | None]
"""Returns the program's next batch: any for 0, else one that may be prefetched and takes at most so many ns."""


class RunSigner(NamedTuple):
    """The identity and the Python version with which a submitter opens runs."""

    key: bytes
    sign: Callable[[bytes], bytes]
    python: str
    read_grant: Callable[[], JobGrant | None] = lambda: None
    """For a keeper. Its submitter may renew the grant during the run."""
    takes_any_python: bool = False
    environment: str = ""
    replaces: tuple[str, ...] = ()
    machine: bytes = b""
    """See `RunOpen` for these four."""


class CallScheduler(Core):
    """The core that places one program's batches on peers.

    At most `batches_max` batches are on peers at once. Call `dispatch` after any number of other steps.
    """

    def __init__(self, me: NodeId, signer: RunSigner, offer: OfferBlob, rng: random.Random) -> None:
        super().__init__()
        self.sessions: dict[NodeId, PeerSession] = {}
        self.awaits_links: Callable[[], bool] = bool
        self.share_file: Callable[[BlobData], bytes] = lambda blob: b""
        self.name_by_sha256: Callable[[Any], None] = lambda blob: None
        """See `BlobSources` for these two."""
        self.link_results: Callable[[NodeId, BlobNearby], bool] = lambda node, results: False
        """Takes the files of results that a peer of this machine hands over. Returns False if it cannot."""
        self.note_stored: Callable[[int, BlobStored], None] = lambda now, stored: None
        """For `ResultFetches`."""
        self.unplaced: dict[int, CallAttempt] = {}
        self.has_project = False
        self.has_parts = False
        self.supplies_software = False
        self.has_own_python = False
        self.add_pins: Callable[[RunSetup], RunSetup] = lambda setup: setup
        """Completes a set-up for a peer that can only install by name."""
        self._python_offers = PythonOffers()
        self.software_notices = SoftwareNotices()
        self.batches_max = NEVER
        self.volunteers: set[NodeId] = set()
        """The peers whose results are only data. Change it with `set_volunteer`."""
        self._expelled: dict[str, str] = {}
        """Machines that get no further run, and why."""
        self._me = me
        self._signer = signer
        self._offer = offer
        self._rng = rng
        self._opening: dict[NodeId, tuple[RunOpen, int]] = {}
        self._peer_tokens: dict[NodeId, bytes] = {}
        self._tick_at = self._probe_at = self._alone_ns = 0
        self._discovered_at = NEVER
        self._wait_ticks: dict[str, int] = {}
        self._backlog = 0
        self._drained_at = 0
        """When the program last had no batch for a free slot."""
        self._lost_at = NEVER
        """When a batch was last lost with its machine."""
        self._held_since = NEVER
        """Since when there have always been unplaced batches."""
        self._held_needs: set[Needs] = set()
        """During `_fill`: the answers of `holds_back`."""
        self._unplaced_max = limits.UNPLACED_BATCHES_MAX
        """During `_fill`: how many batches may be unplaced."""
        self._has_alternatives = False
        """Whether any batch so far has had alternative labels."""
        self._awaited_peers: dict[int, list[PeerSession]] = {}
        """By number: the peers that suit an unplaced batch with alternative labels. Hundreds of those may wait, so
        they are matched again only at each tick, and when a peer joins."""
        self._absences = Absences(self)
        self._quarantine = Quarantine(self, self.sessions)
        self._stalled: list[PeerSession] = []
        """The sessions that had silent or frozen batches at the last tick."""

    def deadline(self) -> int:
        at = self._tick_at
        for session in self.sessions.values():
            if session.detached_at == NEVER and (due_at := session.channel.deadline()) < at:
                at = due_at
        return at

    # -- peers

    def is_discovering(self) -> bool:
        """Return whether more peers are about to answer."""
        return self.awaits_links() or bool(self._opening or self._python_offers.waiting)

    def list_silent(self) -> set[NodeId]:
        """Return the peers that have a run of ours, and no link."""
        return {node for node, session in self.sessions.items() if session.detached_at != NEVER}

    def expects_peers(self, now: int) -> bool:
        """Return whether it is too early to conclude that no peer suits a batch."""
        return now < self._discovered_at + DISCOVERY_MORE_NS * self.is_discovering()

    def _expects_others(self, now: int) -> bool:
        return self.is_discovering() and self.expects_peers(now)

    def on_tick(self, now: int) -> None:
        if now < self._tick_at:
            return
        was_suspended = now - self._tick_at > limits.PAUSE_NS
        self._tick_at = now + TICK_NS
        self._awaited_peers.clear()
        self._alone_ns = 0 if self.sessions else self._alone_ns + TICK_NS
        for node, (request, _) in self._opening.items():
            self._send(node, request)
        if was_suspended:
            self._restart_grace(now)
        for session in list(self.sessions.values()):
            if now - session.detached_at >= limits.RUN_GRACE_NS:
                self.on_gone(now, session.node)
            elif now - session.detached_at >= SILENT_NS_MIN:
                self._absences.on_silent(session)
            elif session.slots != session.status.slots or (session.attempts and now >= self._probe_at):
                session.channel.probe(now)
            if session.attempts and not session.reports_starts:
                self._on_started(session, session.presume_starts(now))
        self._stalled = [one for one in self.sessions.values() if one.attempts and one.stalled_at != NEVER]
        self._absences.report_returns(self.sessions)
        if now >= self._probe_at:
            self._probe_at = now + PROBE_NS
        self._wait_ticks = {
            reason: self._wait_ticks.get(reason, 0) + 1 for reason in self._explain_waits(now)
        }
        for reason, ticks in self._wait_ticks.items():
            is_known = reason.endswith(INSTALLING) and self.software_notices.has_announced
            is_expected = reason.endswith(INSTALLING) and self.software_notices.expects_announcement
            if ticks == (ANNOUNCEMENT_TICKS if is_expected else EXPLAIN_TICKS) and not is_known:
                self._emit(CallsWait(reason))

    def set_volunteer(self, now: int, node: NodeId, is_volunteer: bool) -> None:
        """Called before `on_linked`. A run does not outlive the trust with which it was opened."""
        if is_volunteer != (node in self.volunteers):
            self._close_session(now, node)
            self.volunteers ^= {node}

    def expel(self, now: int, machine: str, why: str) -> None:
        """End the runs on a machine for good. Its verified batches, which may run twice anyway, lose no attempt."""
        self._expelled[machine] = why
        for node in [node for node in (*self.sessions, *self._opening) if find_machine(node) == machine]:
            session = self.sessions.get(node)
            if session and session.attempts:
                attempts = list(session.attempts.values())
                session.recall(attempts, running=True)
                for message in session.channel.poll(now):
                    self._send(node, message)
                for attempt in attempts:
                    session.remove(attempt)
                    if attempt.eligibility and not attempt.is_withdrawn:
                        self.unplaced[attempt.batch.number] = attempt
                    else:
                        self._lose(now, session, attempt, Died(f"{PEER_LEFT} ({why})"))
            self._close_session(now, node)

    def on_linked(self, now: int, node: NodeId) -> None:
        if find_machine(node) in self._expelled:
            return
        session = self.sessions.get(node)
        if session is None:
            secret = self._rng.randbytes(TOKEN_BYTES)
            signature = self._signer.sign(describe_opening(secret, self._me, node))
            is_trusted = node not in self.volunteers
            request = RunOpen(
                secret,
                self._signer.key,
                self._signer.python,
                signature,
                is_trusted,
                moves_frozen=True,
                grant=self._signer.read_grant(),
                takes_any_python=self._signer.takes_any_python,
                environment=self._signer.environment if is_trusted else "",
                replaces=self._signer.replaces,
                wants_starts=True,
                knows_blake3=True,
                machine=self._signer.machine if is_trusted else b"",
                wants_software_reports=True,
                supplies_software=self.supplies_software,
                supplies_python=self.has_own_python and is_trusted,
            )
            self._send(node, self._opening.setdefault(node, (request, now))[0])
            return
        if all(other.detached_at != NEVER for other in self.sessions.values()):
            self._restart_grace(now)  # the outage was probably ours
        session.channel.probe(now)
        session.detached_at = NEVER  # its slots count again once it has shown that it knows the run

    def on_silent(self, now: int, node: NodeId) -> None:
        self._opening.pop(node, None)
        self._python_offers.waiting.pop(node, None)
        if session := self.sessions.get(node):
            session.detached_at = now
            session.slots = 0

    def on_gone(self, now: int, node: NodeId) -> None:
        """Give up the run on a peer that has exited, or has forgotten it."""
        if session := self.sessions.get(node):
            has_work = bool(self.unplaced) or any(other.attempts for other in self.sessions.values())
            self._absences.on_gone(now, session, has_work)
        self._close_session(now, node)

    def _close_session(self, now: int, node: NodeId) -> None:
        self._opening.pop(node, None)
        self._python_offers.waiting.pop(node, None)
        if session := self.sessions.pop(node, None):
            del self._peer_tokens[node]
            self._quarantine.on_closing(node)
            self._emit(ResultsDropped(node, 0))
            for attempt in session.attempts.values():
                self._lose(now, session, attempt, PEER_LOST)
            session.close()

    def on_message(self, now: int, src: NodeId, message: Message) -> None:
        if isinstance(message, RunOpened):
            self._on_opened(now, src, message)
        elif getattr(message, "token", b"") != self._peer_tokens.get(src):
            return
        elif isinstance(message, ChannelMessage):
            session = self.sessions[src]
            items = session.channel.receive(now, message)
            accepted = self._filter(now, session, items) if session.filter else items
            for item in accepted:
                if isinstance(item, BatchEnded):
                    if not session.status.slots:
                        session.note_interruption(item.number)
                    self._on_ended(now, session, item)
                elif isinstance(item, BatchesStarted):
                    self._on_started(session, item.numbers)
                elif isinstance(item, BlobStored):
                    session.blobs.on_stored(item)
                    self.note_stored(now, item)
                elif isinstance(item, BlobNearby) and src not in self.volunteers:
                    self._on_handed_over(now, session, item)
                elif isinstance(item, BlobWanted):
                    session.resend_blob(now, item.blob)
                elif isinstance(item, RunStatus):
                    session.update_status(now, item)
                elif isinstance(item, CallOutput | BlobPiece):
                    self._on_data(now, session, item)
                elif isinstance(item, RunOrder) and src not in self.volunteers:
                    self._emit(OrderReceived(item))
                elif isinstance(item, SoftwareWanted | SoftwareReport):
                    self._on_software(now, session, item)
            session.slots = session.status.slots
        else:
            self.on_gone(now, src)
            self.on_linked(now, src)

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

    def _on_opened(self, now: int, src: NodeId, reply: RunOpened) -> None:
        if src not in self._opening or derive_token(self._opening[src][0].secret) != reply.request:
            return
        request, sent_at = self._opening[src]
        if reply.refusal not in TEMPORARY_REFUSALS:
            del self._opening[src]
        refusal = reply.refusal
        if self.has_parts and not (refusal or reply.runs_parts):
            refusal = "a project with included paths needs zlb 0.7.0 or newer there"
        if self.has_project and not (refusal or reply.runs_projects):
            refusal = "a project needs zlb 0.6.0 or newer there"
        if refusal and src in self.volunteers:
            refusal = clean_text(refusal) or "?"
        elif reply.refusal and (wanted := self._python_offers.on_refused(src, request, reply)):
            self._emit(SoftwareRequested(wanted))
            refusal = FETCHING_PYTHON
        if not refusal:
            token = derive_token(request.secret + reply.nonce)
            sources = BlobSources(
                self.sessions, self._offer, self.share_file, self._expects_others, self.name_by_sha256
            )
            session = PeerSession(src, token, reply, min(now - sent_at, TICK_NS), sources)
            if src in self.volunteers:
                session.distrust()
            for other in self.sessions.values():
                session.blobs.meet(other.blobs)
            self.sessions[src] = session
            self._awaited_peers.clear()
            self._absences.on_opened(src)
            self._peer_tokens[src] = derive_token(token)
        self._emit(FunctionsAnswered(src, 0 if refusal else reply.status.slots, refusal))

    def _restart_grace(self, now: int) -> None:
        for session in self.sessions.values():
            if session.detached_at != NEVER:
                session.detached_at = now

    def _move_stalled(self, now: int, overtakes: bool) -> bool:
        """Give up silent or frozen batches whose repeats can start at once. Return whether there were any.

        With `overtakes`, the free slots have not been offered to the program's other calls yet.
        """
        free = {session: session.slots - session.used_slots for session in self.sessions.values()}
        thieves = {session for session in free if session.has_room and not session.status.reason}
        if not thieves:
            return False
        has_moved = False
        for session in self._stalled:
            for attempt in list_movable(now, session, overtakes):
                thief = self._find_thief(now, attempt, thieves)
                if thief is None:
                    continue
                free[thief] -= attempt.share.slots
                if free[thief] <= 0 or attempt.share.gpus:
                    thieves.remove(thief)
                session.recall([attempt], running=True)
                session.remove(attempt)
                is_paused = session.detached_at == NEVER
                self._lose(now, session, attempt, Died(f"{PEER_PAUSED})") if is_paused else PEER_LOST)
                has_moved = True
        return has_moved

    # -- software

    def _on_software(self, now: int, session: PeerSession, item: SoftwareWanted | SoftwareReport) -> None:
        self.software_notices.expects_announcement |= isinstance(item, SoftwareWanted)
        if isinstance(item, SoftwareReport):
            if item.state in ("ready", "failed"):
                session.preparation = item.state
            for notice in self.software_notices.on_report(session.node, item):
                self._emit(notice)
        elif refusal := session.software.admit(item.wanted, session.node in self.volunteers):
            session.supply(now, refusal)
        else:
            self._emit(SoftwareRequested(item.wanted))

    def supply(self, now: int, answer: SoftwareSupplied, blob: BlobData | None) -> None:
        """Answer all peers that wait for this file."""
        for node, refused in self._python_offers.take_answered(answer.wanted).items():
            if blob is None:
                why = f"{refused.refusal}, and this machine cannot send it: {answer.reason}"
                self._emit(FunctionsAnswered(node, 0, why))
            elif node not in self.sessions:
                request = replace(refused.request, supplies_python=True)
                self._opening[node] = request, now
                self._send(node, request)
        for session in self.sessions.values():
            if answer.wanted in session.software.unanswered:
                session.supply(now, answer, blob)

    def _send_attempt(self, now: int, session: PeerSession, attempt: CallAttempt) -> None:
        if session.platform is None and self.add_pins(attempt.setup).has_own_packages:
            for notice in self.software_notices.on_old_peer(session.node):
                self._emit(notice)
        session.send(now, attempt, self.add_pins if session.platform is None else None)

    # -- results

    def _on_started(self, session: PeerSession, numbers: Collection[int]) -> None:
        for attempt in filter(None, map(session.attempts.get, numbers)):
            if attempt.batch.measures_memory and not attempt.is_running:
                attempt.is_running = True
                self._emit(AttemptMoved(attempt.batch.number, session.node))

    def _on_data(self, now: int, session: PeerSession, data: CallOutput | BlobPiece) -> None:
        self._emit(DataReceived(session.node, data))
        if isinstance(data, CallOutput) and (attempt := session.attempts.get(data.number)):
            attempt.has_met_upgrade |= REPLACED_IN_WORKER in data.data
        if isinstance(data, BlobPiece) and data.is_last:
            self._on_results(now, session, data.blob)

    def _on_handed_over(self, now: int, session: PeerSession, results: BlobNearby) -> None:
        if self.link_results(session.node, results):
            session.blobs.release_result(results.blob)
            self._on_results(now, session, results.blob)
        else:
            session.channel.put(BlobWanted(results.blob))

    def _on_results(self, now: int, session: PeerSession, blob: int) -> None:
        ended = session.results.get(blob)
        session.results[blob] = None
        if ended is not None:
            self._on_ended(now, session, ended)

    def _on_ended(self, now: int, session: PeerSession, ended: BatchEnded) -> None:
        outcome = ended.outcome
        blob = outcome.results if isinstance(outcome, Finished) and isinstance(outcome.results, int) else 0
        if blob:
            if blob not in session.results:
                session.results[blob] = ended
                return
            del session.results[blob]
        if attempt := session.attempts.get(ended.number):
            session.remove(attempt)
            session.ended_at = now
            self._conclude(now, session, attempt, ended, is_inline=not blob)
        if blob:
            if not self._quarantine.holds(ended):  # else it drops them later
                self._emit(ResultsDropped(session.node, blob))
        elif isinstance(outcome, Recalled):
            session.suspend_unneeded_blobs()

    def _conclude(
        self, now: int, session: PeerSession, attempt: CallAttempt, ended: BatchEnded, is_inline: bool
    ) -> None:
        outcome = ended.outcome
        key = attempt.batch.function_key
        if not isinstance(outcome, Finished):
            if isinstance(outcome, NotRun) and outcome.why.endswith(REPLACED):
                self._on_outdated(now, session)
                self._place_again(session, attempt, BatchEnded(ended.number, Recalled()))
            elif not isinstance(outcome, Died):
                self._place_again(session, attempt, ended)
            elif outcome.how.startswith(PEER_LEFT):
                self._lose(now, session, attempt, outcome)
            elif attempt.has_met_upgrade:
                self._on_outdated(now, session)
                self._lose(now, session, attempt, Died(f"{PEER_LEFT} ({REPLACED})"))
            else:
                self._on_failed(now, session, attempt, ended, is_inline)
            return
        if attempt.is_interrupted:  # peers before 0.4.0 pass on partial results
            self._lose(now, session, attempt, Died(f"{PEER_LEFT} ({session.status.reason})"))
            return
        if attempt.sent_at:
            session.measure_rtt(now - attempt.sent_at - outcome.busy_ns)
        if outcome.done and len(self.sessions) > 1:
            session.measure_calls(now, key, outcome.done + outcome.failed, outcome.busy_ns)
        if outcome.import_failed and not outcome.is_declined:
            session.unloadable.add(key)
        elif session.unloadable:
            session.unloadable.discard(key)
        if outcome.load_failed and is_inline:
            self._place_again(session, attempt, ended)
        elif (
            ended.expired
            or outcome.import_failed
            or outcome.store_failed
            or (outcome.failed and not outcome.done)
        ):
            self._on_failed(now, session, attempt, ended, is_inline)
        else:
            if outcome.done:
                session.is_succeeding[attempt.name] = True
                if self._quarantine.streaks:
                    self._quarantine.on_success(session.node, attempt)
            self._emit(AttemptEnded(session.node, ended, attempt.started_at))

    def _on_outdated(self, now: int, session: PeerSession) -> None:
        if session.status.slots:
            self._emit(CallsNotice(f"{session.node} gets no more calls: {REPLACED}", is_passing=True))
        session.mark_outdated(now)

    def _place_again(self, session: PeerSession, attempt: CallAttempt, ended: BatchEnded) -> None:
        """Handle a batch that has not started."""
        if attempt.is_withdrawn:
            self._emit(AttemptEnded(session.node, ended))
            return
        if attempt.is_postponed:
            self._end(attempt, Recalled())
            return
        if attempt.is_running:
            attempt.is_running = False
            self._emit(AttemptMoved(ended.number))
        outcome = ended.outcome
        if not isinstance(outcome, Recalled):
            is_too_large = isinstance(outcome, NotRun) and outcome.why.startswith(NO_ROOM)
            is_declined = isinstance(outcome, Finished) and outcome.is_declined
            if not (is_too_large or is_declined):  # then other batches may still run there
                session.unloadable.add(attempt.batch.function_key)
            attempt.failures += ((session.node, ended),)
        self.unplaced[ended.number] = attempt

    def _on_failed(
        self, now: int, session: PeerSession, attempt: CallAttempt, ended: BatchEnded, is_inline: bool
    ) -> None:
        if not attempt.history:  # a repeat is expected to fail
            session.is_succeeding[attempt.name] = False
        blames_peer = self._is_fault_of_peer(session, attempt, ended.outcome)
        ran_ns = session.measure_run(now, attempt)
        event = AttemptEnded(session.node, ended, attempt.started_at, ran_ns, blames_peer)
        # The memory that a volunteer's large results may take is bounded only until they end.
        may_hold = attempt.may_hold and (is_inline or session.filter is None)
        self._quarantine.on_failure(now, attempt, event, may_hold)

    def _is_fault_of_peer(self, session: PeerSession, attempt: CallAttempt, outcome: BatchOutcome) -> bool:
        """Return whether a peer lacks a module or disk space, and the call can be repeated on another one."""
        if attempt.is_last or not isinstance(outcome, Finished):
            return False
        if outcome.import_failed:
            others = [attempt.batch.function_key not in other.unloadable for other in self.sessions.values()]
        elif outcome.store_failed:
            tried = session.node, *list_failed_peers(attempt.history)
            others = [node not in tried for node in self.sessions]
        else:
            return False
        return bool(self._opening) or any(others)

    def _lose(self, now: int, session: PeerSession, attempt: CallAttempt, died: Died) -> None:
        """End a batch whose machine has left."""
        self._lost_at = now
        ended = BatchEnded(attempt.batch.number, died)
        self._emit(AttemptEnded(session.node, ended, attempt.started_at, session.measure_run(now, attempt)))

    def _end(self, attempt: CallAttempt, outcome: BatchOutcome, node: NodeId = NOWHERE) -> None:
        self._emit(AttemptEnded(node, BatchEnded(attempt.batch.number, outcome)))

    # -- the program

    def withdraw(self, number: int, running: bool) -> None:
        """End a batch as `Recalled` if it has not started. With `running`, interrupt it otherwise."""
        if attempt := self.unplaced.pop(number, None):
            self._end(attempt, Recalled())
        self._quarantine.withdraw(number)
        for session in self.sessions.values():
            if attempt := session.attempts.get(number):
                attempt.is_withdrawn = True
                session.recall([attempt], running, may_clean_up=session.detached_at == NEVER)
                if running:  # the program must not wait for a peer that may be unreachable
                    session.remove(attempt)
                    self._end(attempt, Finished(b"", 0, interrupted=True), session.node)

    def postpone(self, number: int) -> None:
        """End a batch as `Recalled` if it has not started. Otherwise this has no effect."""
        if attempt := self.unplaced.pop(number, None):
            self._end(attempt, Recalled())
        for session in self.sessions.values():
            if attempt := session.attempts.get(number):
                attempt.is_postponed = True
                session.recall([attempt], running=False)

    def dispatch(self, now: int, feed: NextAttempt) -> list[Effect]:
        """Fill free slots, prefetch, and return all effects since the last call."""
        if self._discovered_at == NEVER and self.sessions:
            self._discovered_at = now + DISCOVERY_NS
        # The repeats of moved batches are queued only after this returns, so their slots stay free until then.
        if not (self._stalled and self._move_stalled(now, overtakes=True)):
            if self._has_alternatives:
                self._steal(now, only_alternatives=True)
            if self.unplaced:
                self._place_waiting(now)
            self._fill(now, feed)
            if self._stalled:
                self._move_stalled(now, overtakes=False)
        if self._quarantine.holding:
            self._quarantine.review(now, self.unplaced.values(), self._drained_at)
        self._held_since = min(self._held_since, now) if self.unplaced else NEVER
        for session in self.sessions.values():
            if session.blobs.unnamed:
                session.blobs.send_named(now)
            if session.blobs.awaited:
                session.blobs.resolve_awaited(now)
            if session.detached_at == NEVER:
                for message in session.channel.poll(now):
                    self._send(session.node, message)
        return self.flush()

    def _place_waiting(self, now: int) -> None:
        with_room = set(filter(_get_has_room, self.sessions.values()))
        for number, attempt in list(self.unplaced.items()):
            awaited = self._awaited_peers.get(number)
            if awaited and with_room.isdisjoint(awaited):
                continue
            if self._place(now, attempt):
                del self.unplaced[number]
                self._awaited_peers.pop(number, None)
                with_room = set(filter(_get_has_room, with_room))

    def _fill(self, now: int, feed: NextAttempt) -> None:
        sessions: Collection[PeerSession] = self.sessions.values()
        is_limited = self.batches_max != NEVER
        if is_limited and now == self._lost_at:
            return  # its repeat is queued after this step, and with `-j1` the next item must not overtake it
        self._held_needs.clear()
        self._unplaced_max = limits.UNPLACED_BATCHES_MAX
        for waiting in self.unplaced.values():
            self._note_held(waiting)
        # With no slots at all, one batch is taken so that the wait can be explained, and ended.
        while len(self.unplaced) < self._unplaced_max and not (is_limited and self._is_capped()):
            usable = sessions
            if self.unplaced and self._quarantine.suspects:
                # Their free slots would draw in ever more batches that they do not get.
                usable = self._quarantine.list_admitted(now, next(reversed(self.unplaced.values())))
            has_room = any(map(_get_has_room, usable))
            if not has_room and (self.unplaced or self.has_slots()):
                break
            if (attempt := self._take(now, feed, 0)) is None:
                self._steal(now)
                return
            self._place_or_hold(now, attempt)
        hungry = [] if self.unplaced or is_limited else list(sessions)
        while hungry:
            session = hungry.pop(0)
            ahead_ns = session.prefetch_ns
            if not ahead_ns:
                continue
            if attempt := self._take(now, feed, ahead_ns):
                if (
                    attempt.batch.function_key not in session.unloadable
                    and not attempt.reused
                    and not (attempt.batch.labels and session.explain_misfit(attempt.batch.needs))
                    and (session.node, attempt.name) not in self._quarantine.suspects
                    and (attempt.eligibility is None or attempt.eligibility.admits(session))
                    and not (session.times and self._is_straggler(now, session, sessions, attempt))
                ):
                    self._send_attempt(now, session, attempt)
                    hungry.append(session)
                else:
                    self._place_or_hold(now, attempt)

    def _place_or_hold(self, now: int, attempt: CallAttempt) -> None:
        if not self._place(now, attempt):
            self.unplaced[attempt.batch.number] = attempt
            self._note_held(attempt)

    def _note_held(self, attempt: CallAttempt) -> None:
        if attempt.history or attempt.failures or attempt.eligibility:
            return
        if attempt.needs is None:
            attempt.needs = attempt.batch.needs
        is_new_choice = attempt.has_alternatives and attempt.needs not in self._held_needs
        if is_new_choice and self._unplaced_max < limits.UNPLACED_CHOICES_MAX:
            self._unplaced_max += 1
        self._held_needs.add(attempt.needs)

    def _take(self, now: int, feed: NextAttempt, ahead_ns: int) -> CallAttempt | None:
        attempt = feed(ahead_ns)
        if attempt is not None:
            attempt.taken_at = now
            if attempt.batch.labels and has_alternatives(attempt.batch.labels):
                attempt.has_alternatives = self._has_alternatives = True
            self._backlog = attempt.backlog
        elif not ahead_ns:
            self._backlog = 0
            self._drained_at = now
        return attempt

    def may_fit_later(self, now: int, needs: Needs) -> bool:
        """Return whether a peer that suits these options may still be found, or return. For any thread."""
        return self.expects_peers(now) or self._absences.has_fitting(needs)

    def holds_back(self, needs: Needs) -> bool:
        """Return whether a batch with these needs waits here for a reason that would hold for the next one too."""
        return needs in self._held_needs

    def find_memory_max(self, needs: Needs) -> int:
        """Return the memory of the largest peer that suits the other needs, even an absent one. For any thread."""
        others = needs._replace(memory=0)
        sessions = [*self.sessions.values(), *self._absences.list_sessions()]
        sizes = [session.status.memory for session in sessions if not session.explain_misfit(others)]
        return max(sizes, default=0)

    def explain_misfit(self, needs: Needs) -> str:
        """Return why no known peer can ever run a call with these options; empty if one can. For any thread."""
        reasons = {node: session.explain_misfit(needs) for node, session in list(self.sessions.items())}
        if not (reasons and all(reasons.values())):
            return ""
        named = [f"{node}: {why}" for node, why in reasons.items()]
        more = f"; and {len(named) - MISFITS_NAMED} more" if len(named) > MISFITS_NAMED else ""
        return f"it fits no peer: {'; '.join(named[:MISFITS_NAMED])}{more}"

    def has_slots(self) -> bool:
        return any(map(_get_slots, self.sessions.values()))

    def count_slots(self) -> int:
        """Other threads may call this."""
        slots = sum([session.slots for session in list(self.sessions.values())])
        return min(slots, self.batches_max)

    def _is_capped(self) -> bool:
        return sum(len(session.attempts) for session in self.sessions.values()) >= self.batches_max

    def _is_straggler(
        self, now: int, session: PeerSession, others: Collection[PeerSession], attempt: CallAttempt
    ) -> bool:
        times = session.times.get(attempt.batch.function_key)
        if attempt.has_alternatives:
            return False  # its peers may do different work, and it is for the first that is free
        if times is None or times.is_negligible(session.calls + attempt.calls):
            return False
        waiting = sum(other.calls for other in self.unplaced.values() if other is not attempt)
        backlog = self._backlog + waiting + attempt.calls
        return is_straggler(now, session, others, attempt, backlog, max(0, now - self._held_since))

    def _choose(
        self, now: int, candidates: list[PeerSession], suitable: list[PeerSession], attempt: CallAttempt
    ) -> PeerSession | None:
        if len(candidates) > 1:
            candidates.sort(key=lambda session: rank(session, attempt))
        for session in candidates:
            if not (session.times and self._is_straggler(now, session, suitable, attempt)):
                return session
        return None

    def _place(self, now: int, attempt: CallAttempt) -> bool:
        """Send a batch to the least loaded peer that suits it, or fail it. Return False if it has to wait."""
        if self.batches_max != NEVER and self._is_capped():
            return False
        batch = attempt.batch
        if self._quarantine.suspects:
            suitable = self._quarantine.list_suitable(now, attempt)
        else:
            suitable = list_suitable(now, self.sessions.values(), attempt)
        ready = list_with_devices(suitable, attempt, self.unplaced.values()) if batch.gpus else suitable
        if attempt.visited:
            ready = skip_busy(ready, suitable)
        if session := self._choose(now, list(filter(_get_has_room, ready)), suitable, attempt):
            if session.can_start(attempt):
                self._emit(AttemptStarted(batch.number, session.node))
            self._send_attempt(now, session, attempt)
        elif session := self._choose(
            now, [busy for busy in ready if 0 < batch.cost_ns <= busy.prefetch_ns], suitable, attempt
        ):
            self._send_attempt(now, session, attempt)
        elif suitable or self.expects_peers(now) or self._absences.list_awaited(now, attempt):
            if attempt.has_alternatives:
                self._awaited_peers[batch.number] = suitable
            return False
        elif self._quarantine.readmit(now, attempt):
            return self._place(now, attempt)
        elif attempt.failures:
            self._emit(AttemptEnded(*attempt.failures[-1]))
        elif why := self.explain_misfit(batch.needs):
            if self._absences.expects_newcomer(now, attempt):
                return False
            self._end(attempt, NotRun(why))
        elif attempt.eligibility and (self.sessions or self._expelled or attempt.eligibility.needs_trust):
            self._end(attempt, NO_ELIGIBLE_PEER)
        elif self._expelled and not self.sessions:
            self._end(attempt, NotRun(f"no peer is left: {next(reversed(self._expelled.values()))}"))
        elif self._alone_ns >= attempt.wait_ns:
            self._end(attempt, NotRun(f"all peers have been gone for {attempt.wait_ns / SECOND:g} s"))
        else:
            return False
        if session and self._quarantine.suspects:
            self._quarantine.on_sent(now, session.node, attempt)
        return True

    def _steal(self, now: int, only_alternatives: bool = False) -> None:
        """Recall half of each queue, or its batches with alternative labels, for the peers that have a free slot."""
        thieves = None
        for session in self.sessions.values():
            if not session.attempts:
                continue
            fits = session.used_slots <= session.slots and session.used_memory <= session.status.memory
            if not session.slots or (fits and not session.status.reason):
                continue
            thieves = thieves or {
                other for other in self.sessions.values() if other.has_room and not other.status.reason
            }
            if not thieves:
                return
            queued = session.list_queued()
            if only_alternatives:
                queued = [attempt for attempt in queued if attempt.has_alternatives]
            elif not session.status.reason:
                queued = queued[len(queued) // 2 :]
            wanted = [
                attempt
                for attempt in queued
                if not attempt.is_recalled and self._find_thief(now, attempt, thieves)
            ]
            if wanted:
                session.recall(wanted, running=False)

    def _find_thief(self, now: int, attempt: CallAttempt, thieves: set[PeerSession]) -> PeerSession | None:
        """Return one of these peers that would start a batch at once."""
        suitable = self._quarantine.list_suitable(now, attempt, may_probe=False) if thieves else []
        able = [session for session in suitable if session in thieves and session.can_start(attempt)]
        return self._choose(now, able, suitable, attempt)

    def explain_wait(self) -> str:
        """Return what calls have been waiting for, if anything. For any thread."""
        return next((reason for reason, ticks in self._wait_ticks.items() if ticks >= EXPLAIN_TICKS), "")

    def is_hindered(self) -> bool:
        """Return whether calls have been waiting, and a peer could not start one in a free slot. For any thread."""
        return bool(self.explain_wait()) and any(
            session.unloadable
            or session.channel.is_sending_blobs
            or session.blobs.awaited
            or (session.slots and session.status.reason not in ("", SLOTS_TAKEN, GPUS_TAKEN))
            for session in list(self.sessions.values())
        )

    def _explain_waits(self, now: int) -> list[str]:
        """Return why batches are not running, other than that this program's own calls fill the slots."""
        reasons = []
        for node, session in self.sessions.items():
            if not (session.attempts or self.unplaced):
                continue
            if session.detached_at != NEVER:
                reasons.append(
                    f"{node}: it does not answer, and has {limits.RUN_GRACE_NS // SECOND} s to return"
                )
            elif session.status.reason:
                reasons.append(f"{node}: {session.status.reason}")
            elif (session.blobs.is_incomplete or session.results) and session.ended_at < now - TICK_NS:
                reasons.append(f"{node}: data is still being transferred")
        for attempt in self.unplaced.values():
            limit = "without limit" if attempt.wait_ns == NEVER else f"up to {attempt.wait_ns / SECOND:g} s"
            if not self.sessions:
                reasons.append(f"a peer: none is connected, and they wait {limit}")
            elif (
                awaited := self._absences.list_awaited(now, attempt)
            ) and not self._quarantine.list_suitable(now, attempt, may_probe=False):
                reasons.append(f"{', '.join(awaited)}: no other peer suits them, and they wait {limit}")
            elif attempt.awaits_newcomer and (why := self.explain_misfit(attempt.batch.needs)):
                reasons.append(f"another peer, {limit}, because of what a call asks for: {why}")
        return reasons
