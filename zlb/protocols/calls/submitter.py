"""A submitter's side of Python calls: it opens a run on each peer, and places batches there.

Each `CallAttempt` gets one `AttemptEnded` and starts at most once. It moves to another peer only after the first has
said that it did not start. Without such an answer it ends as `Died`, and the program decides whether to try again.
"""

from __future__ import annotations

import random
from collections.abc import Callable
from operator import attrgetter
from typing import NamedTuple

from zlb.core import limits
from zlb.core.effects import Effect
from zlb.core.events import CallEvent, FunctionsAnswered
from zlb.core.ids import NodeId
from zlb.core.limits import MS, SECOND
from zlb.core.message import Message
from zlb.core.node import Core
from zlb.core.timers import NEVER
from zlb.protocols.calls.session import CallAttempt, OfferBlob, PeerSession
from zlb.wire.call_messages import (
    TOKEN_BYTES,
    TOO_MANY_RUNS,
    BatchEnded,
    BatchOutcome,
    BlobPiece,
    BlobStored,
    BlobWanted,
    CallOutput,
    ChannelMessage,
    Died,
    Finished,
    NotRun,
    Recalled,
    RunOpen,
    RunOpened,
    RunStatus,
    derive_token,
    describe_opening,
)

TICK_NS = 500 * MS
PROBE_NS = 5 * SECOND
"""How often a peer with batches is asked whether it still knows the run."""
DISCOVERY_NS = 2 * SECOND
"""After the first peer has answered, a batch that suits no known peer waits this long for others to be found."""
DISCOVERY_MORE_NS = 6 * SECOND
"""It waits this much longer for peers that are known to exist."""
REATTACH_NS = 5 * SECOND
"""After a link is lost, batches that may be retried wait this long before they move. It covers one redial."""
EXPLAIN_TICKS = 7
"""A reason for waiting is reported once it has lasted this long."""
PEER_LOST = Died("the loss of its peer")
NOWHERE = NodeId("")
_get_slots = attrgetter("slots")

NextAttempt = Callable[[int], CallAttempt | None]
"""Returns the program's next batch: any for 0, else one that may be prefetched and takes at most so many ns."""


class AttemptEnded(CallEvent, frozen=True):
    node: NodeId
    ended: BatchEnded


class DataReceived(CallEvent, frozen=True):
    """Output, or a piece of the results that a later `AttemptEnded` or `ResultsDropped` names."""

    node: NodeId
    data: CallOutput | BlobPiece


class ResultsDropped(CallEvent, frozen=True):
    """Forget a blob of that peer, or all of them if `blob` is 0."""

    node: NodeId
    blob: int


class SendToLegacy(CallEvent, frozen=True):
    """Run this batch on a legacy peer. The submitter core is done with it."""

    number: int


class CallsWait(CallEvent, frozen=True):
    reason: str


class RunSigner(NamedTuple):
    key: bytes
    sign: Callable[[bytes], bytes]
    python: str


class CallScheduler(Core):
    """At most `batches_max` batches are on peers at once. Call `dispatch` after any number of other steps."""

    def __init__(self, me: NodeId, signer: RunSigner, offer: OfferBlob, rng: random.Random) -> None:
        super().__init__()
        self.sessions: dict[NodeId, PeerSession] = {}
        self.legacy_slots: dict[NodeId, int] = {}
        self.legacy_batches = 0
        """The number of batches on legacy peers. Whoever handles `SendToLegacy` counts down."""
        self.awaits_links: Callable[[], bool] = bool
        self.unplaced: dict[int, CallAttempt] = {}
        self.batches_max = NEVER
        self._me, self._signer, self._offer, self._rng = me, signer, offer, rng
        self._opening: dict[NodeId, tuple[RunOpen, int]] = {}
        self._peer_tokens: dict[NodeId, bytes] = {}
        self._tick_at = self._probe_at = self._alone_ns = 0
        self._discovered_at = NEVER
        self._wait_ticks: dict[str, int] = {}

    def deadline(self) -> int:
        at = self._tick_at
        for session in self.sessions.values():
            if session.detached_at == NEVER and (due_at := session.channel.deadline()) < at:
                at = due_at
        return at

    # -- peers

    def is_discovering(self) -> bool:
        """Return whether more peers are about to answer."""
        return self.awaits_links() or bool(self._opening)

    def on_tick(self, now: int) -> None:
        if now < self._tick_at:
            return
        was_suspended, self._tick_at = now - self._tick_at > limits.PAUSE_NS, now + TICK_NS
        self._alone_ns = 0 if self.sessions or self.legacy_slots else self._alone_ns + TICK_NS
        for node, (request, _) in self._opening.items():
            self._send(node, request)
        if was_suspended:
            self._restart_grace(now)
        for session in list(self.sessions.values()):
            if now - session.detached_at >= limits.PEER_GRACE_NS:
                self.on_gone(session.node)
            elif now - session.detached_at >= REATTACH_NS:
                self._abandon_repeatable(session)
            elif session.slots != session.status.slots or (session.attempts and now >= self._probe_at):
                session.channel.probe(now)
        if now >= self._probe_at:
            self._probe_at = now + PROBE_NS
        self._wait_ticks = {
            reason: self._wait_ticks.get(reason, 0) + 1 for reason in self._explain_waits(now)
        }
        for reason, ticks in self._wait_ticks.items():
            if ticks == EXPLAIN_TICKS:
                self._emit(CallsWait(reason))

    def on_linked(self, now: int, node: NodeId) -> None:
        session = self.sessions.get(node)
        if session is None:
            secret = self._rng.randbytes(TOKEN_BYTES)
            signature = self._signer.sign(describe_opening(secret, self._me, node))
            request = RunOpen(secret, self._signer.key, self._signer.python, signature)
            self._send(node, self._opening.setdefault(node, (request, now))[0])
            return
        if all(other.detached_at != NEVER for other in self.sessions.values()):
            self._restart_grace(now)  # the outage was probably ours
        session.channel.probe(now)
        session.detached_at = NEVER  # its slots count again once it has shown that it knows the run

    def on_silent(self, now: int, node: NodeId) -> None:
        self._opening.pop(node, None)
        if session := self.sessions.get(node):
            session.detached_at, session.slots = now, 0

    def on_gone(self, node: NodeId) -> None:
        """Give up the run on a peer that has exited, or has forgotten it."""
        self._opening.pop(node, None)
        if session := self.sessions.pop(node, None):
            del self._peer_tokens[node]
            for sibling in session.siblings:
                sibling.siblings.remove(session)
            self._emit(ResultsDropped(node, 0))
            for attempt in session.attempts.values():
                self._end(attempt, PEER_LOST, node)

    def on_message(self, now: int, src: NodeId, message: Message) -> None:
        if isinstance(message, RunOpened):
            self._on_opened(now, src, message)
        elif getattr(message, "token", b"") != self._peer_tokens.get(src):
            return
        elif isinstance(message, ChannelMessage):
            session = self.sessions[src]
            for item in session.channel.receive(now, message):
                if isinstance(item, BatchEnded):
                    self._on_ended(now, session, item)
                elif isinstance(item, BlobStored):
                    session.on_stored(item)
                elif isinstance(item, BlobWanted):
                    session.resend_blob(now, item.blob)
                elif isinstance(item, RunStatus):
                    session.status = item
                elif isinstance(item, CallOutput | BlobPiece):
                    self._on_data(now, session, item)
            session.slots = session.status.slots
        else:
            self.on_gone(src)
            self.on_linked(now, src)

    def _on_opened(self, now: int, src: NodeId, reply: RunOpened) -> None:
        if src not in self._opening or derive_token(self._opening[src][0].secret) != reply.request:
            return
        request, sent_at = self._opening[src]
        if reply.refusal != TOO_MANY_RUNS:
            del self._opening[src]
        if not reply.refusal:
            token = derive_token(request.secret + reply.nonce)
            session = PeerSession(src, token, reply, min(now - sent_at, TICK_NS), self._offer)
            for other in self.sessions.values():
                if session.machine and other.machine == session.machine:
                    session.siblings.append(other)
                    other.siblings.append(session)
            self.sessions[src] = session
            self._peer_tokens[src] = derive_token(token)
        self._emit(FunctionsAnswered(src, 0 if reply.refusal else reply.status.slots, reply.refusal))

    def _restart_grace(self, now: int) -> None:
        for session in self.sessions.values():
            if session.detached_at != NEVER:
                session.detached_at = now

    def _abandon_repeatable(self, session: PeerSession) -> None:
        """Stop waiting for a silent peer's batches if another peer could retry them."""
        has_others = self.legacy_slots or any(other.slots for other in self.sessions.values())
        attempts = session.attempts.values()
        if lost := [attempt for attempt in attempts if has_others and not attempt.is_last]:
            session.recall(lost, running=True)
            for attempt in lost:
                session.remove(attempt)
                self._end(attempt, PEER_LOST, session.node)

    # -- results

    def _on_data(self, now: int, session: PeerSession, data: CallOutput | BlobPiece) -> None:
        self._emit(DataReceived(session.node, data))
        if isinstance(data, BlobPiece) and data.is_last:
            ended, session.results[data.blob] = session.results.get(data.blob), None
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
            self._emit(ResultsDropped(session.node, blob))
        elif isinstance(outcome, Recalled):
            session.suspend_unneeded_blobs()

    def _conclude(
        self, now: int, session: PeerSession, attempt: CallAttempt, ended: BatchEnded, is_inline: bool
    ) -> None:
        outcome, key = ended.outcome, attempt.batch.function_key
        is_unstarted = not isinstance(outcome, Died)
        if isinstance(outcome, Finished):
            is_unstarted = outcome.load_failed and is_inline
            if attempt.sent_at:
                session.measure_rtt(now - attempt.sent_at - outcome.busy_ns)
            if outcome.import_failed:
                session.unloadable.add(key)
                has_others = self._opening or any(
                    key not in other.unloadable for other in self.sessions.values()
                )
                if has_others and not attempt.is_last:
                    ended = BatchEnded(ended.number, Died("an ImportError"))
            else:
                session.unloadable.discard(key)
        if not is_unstarted or attempt.is_withdrawn:
            self._emit(AttemptEnded(session.node, ended))
            return
        if not isinstance(outcome, Recalled):
            session.unloadable.add(key)
            attempt.failures += ((session.node, ended),)
        self.unplaced[ended.number] = attempt

    def _end(self, attempt: CallAttempt, outcome: BatchOutcome, node: NodeId = NOWHERE) -> None:
        self._emit(AttemptEnded(node, BatchEnded(attempt.batch.number, outcome)))

    # -- the program

    def withdraw(self, number: int, running: bool) -> None:
        """End a batch as `Recalled` if it has not started. With `running`, interrupt it otherwise."""
        if attempt := self.unplaced.pop(number, None):
            self._end(attempt, Recalled())
        for session in self.sessions.values():
            if attempt := session.attempts.get(number):
                attempt.is_withdrawn = True
                session.recall([attempt], running)
                if running:  # the program must not wait for a peer that may be unreachable
                    session.remove(attempt)
                    self._end(attempt, Finished(b"", 0, interrupted=True), session.node)

    def dispatch(self, now: int, feed: NextAttempt) -> list[Effect]:
        """Fill free slots, prefetch, and return all effects since the last call."""
        if self._discovered_at == NEVER and (self.sessions or self.legacy_slots):
            self._discovered_at = now + DISCOVERY_NS
        for number, attempt in list(self.unplaced.items()) if self.unplaced else ():
            if self._place(now, attempt):
                del self.unplaced[number]
        self._fill(now, feed)
        for session in self.sessions.values():
            if session.awaited:
                session.resolve_awaited(now)
            for message in session.channel.poll(now) if session.detached_at == NEVER else ():
                self._send(session.node, message)
        return self.flush()

    def _fill(self, now: int, feed: NextAttempt) -> None:
        sessions = self.sessions.values()
        # With no slots at all, one batch is taken so that the wait can be explained, and ended.
        while len(self.unplaced) < limits.UNPLACED_BATCHES_MAX and not self._is_capped():
            free = [session for session in sessions if len(session.attempts) < session.slots]
            if not (free or self._has_legacy_room() or (not self.unplaced and not self.has_slots())):
                break
            if (attempt := feed(0)) is None:
                self._steal(free)
                return
            if not self._place(now, attempt):
                self.unplaced[attempt.batch.number] = attempt
        hungry = [] if self.unplaced or self.batches_max != NEVER else list(sessions)
        while hungry:
            session = hungry.pop(0)
            if (ahead_ns := session.prefetch_ns) and (attempt := feed(ahead_ns)):
                if attempt.batch.function_key not in session.unloadable:
                    session.send(now, attempt)
                    hungry.append(session)
                elif not self._place(now, attempt):
                    self.unplaced[attempt.batch.number] = attempt

    def has_slots(self) -> bool:
        return any(map(_get_slots, self.sessions.values())) or any(self.legacy_slots.values())

    def count_slots(self) -> int:
        """Other threads may call this."""
        slots = sum([session.slots for session in list(self.sessions.values())]) + sum(
            self.legacy_slots.values()
        )
        return min(slots, self.batches_max)

    def _is_capped(self) -> bool:
        if self.batches_max == NEVER:
            return False
        return (
            self.legacy_batches + sum(len(session.attempts) for session in self.sessions.values())
            >= self.batches_max
        )

    def _has_legacy_room(self) -> bool:
        return self.legacy_batches < sum(self.legacy_slots.values())

    def _list_suitable(self, attempt: CallAttempt) -> list[PeerSession]:
        failed = dict(attempt.failures)
        untried = [session for session in self.sessions.values() if session.node not in failed]
        return [
            session for session in untried if attempt.batch.function_key not in session.unloadable
        ] or untried

    def _place(self, now: int, attempt: CallAttempt) -> bool:
        """Send a batch to the least loaded peer that suits it, or fail it. Return False if it has to wait."""
        if self._is_capped():
            return False
        suitable = self._list_suitable(attempt)
        suits_legacy = bool(self.legacy_slots) and not attempt.needs
        roomy = [session for session in suitable if len(session.attempts) < session.slots]
        if not roomy and suits_legacy and self._has_legacy_room():
            self.legacy_batches += 1
            self._emit(SendToLegacy(attempt.batch.number))
        elif roomy := roomy or [
            session for session in suitable if 0 < attempt.batch.cost_ns <= session.prefetch_ns
        ]:
            min(roomy, key=_measure_load).send(now, attempt)
        elif (
            suitable or suits_legacy or now < self._discovered_at + DISCOVERY_MORE_NS * self.is_discovering()
        ):
            return False
        elif attempt.failures:
            self._emit(AttemptEnded(*attempt.failures[-1]))
        elif self.legacy_slots:
            peers = ", ".join(self.legacy_slots)
            self._end(attempt, NotRun(f"{attempt.needs} needs a newer peer: upgrade zlb on {peers}"))
        elif self._alone_ns >= limits.NO_PEER_NS_MAX:
            self._end(attempt, NotRun(f"all peers have been gone for {limits.NO_PEER_NS_MAX / SECOND:g} s"))
        else:
            return False
        return True

    def _steal(self, free: list[PeerSession]) -> None:
        """Recall half of each queue for the peers that have run out of work."""
        for session in self.sessions.values():
            if not session.slots or (len(session.attempts) <= session.slots and not session.status.reason):
                continue
            thieves = {other for other in free if not other.status.reason}
            queued = session.list_queued()
            if not session.status.reason:
                queued = queued[len(queued) // 2 :]
            wanted = [
                attempt
                for attempt in queued
                if not (attempt.is_recalled or thieves.isdisjoint(self._list_suitable(attempt)))
            ]
            if wanted:
                session.recall(wanted, running=False)

    def _explain_waits(self, now: int) -> list[str]:
        """Return why batches are not running, other than that this program's own calls fill the slots."""
        reasons = []
        for node, session in self.sessions.items():
            if not (session.attempts or self.unplaced):
                continue
            if session.detached_at != NEVER:
                reasons.append(
                    f"{node}: it does not answer, and has {limits.PEER_GRACE_NS // SECOND} s to return"
                )
            elif session.status.reason:
                reasons.append(f"{node}: {session.status.reason}")
            elif (
                session.channel.is_sending_blobs or session.awaited or session.results
            ) and session.ended_at < now - TICK_NS:
                reasons.append(f"{node}: data is still being transferred")
        if self.unplaced and not (self.sessions or self.legacy_slots):
            reasons.append("a peer: none is connected")
        return reasons


def _measure_load(session: PeerSession) -> tuple[bool, float, int]:
    return bool(session.status.reason), len(session.attempts) / session.slots, session.rtt_ns // (5 * MS)
