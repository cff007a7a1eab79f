"""When a batch is sent, and to which of the peers that suit it.

Sending a batch only when a slot is free would idle that slot for a round trip per call, and sending all at once would
bind work to peers that turn out to be slow or busy. So batches are taken from the program as late as possible:

1. `place_waiting` offers the free slots to the batches that were taken earlier.
2. `fill_slots` takes new batches while any peer has a free slot.
3. `prefetch` queues short batches on each busy peer, enough to cover its round trip.

`placement.py` has the rules that need no state: which peers suit a batch, and how they rank.
"""

from collections.abc import Callable, Collection
from operator import attrgetter

from zlb.core.limits import SECOND
from zlb.core.node import Core, Subcore
from zlb.core.timers import NEVER
from zlb.protocols.calls.attempt_endings import AttemptEndings
from zlb.protocols.calls.call_attempt import UNPLACED, CallAttempt, NextAttempt
from zlb.protocols.calls.events import AttemptEnded, AttemptStarted
from zlb.protocols.calls.placement import is_straggler, list_suitable, list_with_devices, rank, skip_busy
from zlb.protocols.calls.program_peers import ProgramPeers
from zlb.protocols.calls.session import PeerSession
from zlb.protocols.calls.unplaced_batches import UnplacedBatches
from zlb.wire.call_batches import NotRun

NO_ELIGIBLE_PEER = NotRun("no peer is eligible")
_get_has_room = attrgetter("has_room")


class BatchPlacer(Subcore):
    """The part of the scheduler that sends unplaced attempts, or ends them if no peer can be expected."""

    def __init__(
        self,
        owner: Core,
        peers: ProgramPeers,
        unplaced: UnplacedBatches,
        endings: AttemptEndings,
        batches_max: int,
        send_attempt: Callable[[int, PeerSession, CallAttempt], None],
    ) -> None:
        super().__init__(owner)
        self._peers = peers
        self._unplaced = unplaced
        self._endings = endings
        self._batches_max = batches_max
        self._send_attempt = send_attempt

    def place_waiting(self, now: int) -> None:
        with_room = set(filter(_get_has_room, self._peers.sessions.values()))
        for number, attempt in list(self._unplaced.attempts.items()):
            if not self._unplaced.may_suit(number, with_room):
                continue
            self._place(now, attempt)
            if attempt.stage is not UNPLACED:
                self._unplaced.pop(number)
                with_room = set(filter(_get_has_room, with_room))

    def fill_slots(self, now: int, feed: NextAttempt) -> bool:
        """Return whether the program has run out of batches while there was room for one."""
        if self._batches_max != NEVER and now == self._endings.lost_at:
            return False  # its repeat is queued after this step, and with `-j1` the next item must not overtake it
        self._unplaced.update_blocked()
        while self._wants_batch(now):
            attempt = self._unplaced.take(now, feed, 0)
            if attempt is None:
                return True
            self._place_new(now, attempt)
        return False

    def prefetch(self, now: int, feed: NextAttempt) -> None:
        """Give the peers one batch each in turn, until they have enough or the program has no short ones."""
        if self._unplaced.attempts or self._batches_max != NEVER:
            return
        turns = list(self._peers.sessions.values())
        while turns:
            session = turns.pop(0)
            ahead_ns = session.prefetch_ns
            if not ahead_ns:
                continue
            attempt = self._unplaced.take(now, feed, ahead_ns)
            if attempt is None:
                continue
            if self._may_prefetch(now, session, attempt):
                self._send_attempt(now, session, attempt)
                turns.append(session)
            else:
                self._place_new(now, attempt)

    def choose(
        self, now: int, candidates: list[PeerSession], suitable: list[PeerSession], attempt: CallAttempt
    ) -> PeerSession | None:
        """Return the best candidate, or None if it is faster to wait for another of the `suitable` peers."""
        if len(candidates) > 1:
            candidates.sort(key=lambda session: rank(session, attempt))
        for session in candidates:
            if not self._is_straggler(now, session, suitable, attempt):
                return session
        return None

    def _is_capped(self) -> bool:
        return self._batches_max != NEVER and self._peers.count_attempts() >= self._batches_max

    def _wants_batch(self, now: int) -> bool:
        if self._is_capped():
            return False
        peers = self._peers
        unplaced = self._unplaced
        usable: Collection[PeerSession] = peers.sessions.values()
        if not unplaced.attempts:
            # With no slots at all, one batch is taken so that the wait can be explained, and ended.
            return any(map(_get_has_room, usable)) or not peers.has_slots()
        if len(unplaced.attempts) >= unplaced.limit:
            return False
        if peers.quarantine.suspects:
            # Their free slots would draw in ever more batches that they do not get.
            usable = peers.quarantine.list_admitted(now, unplaced.get_newest())
        return any(map(_get_has_room, usable))

    def _may_prefetch(self, now: int, session: PeerSession, attempt: CallAttempt) -> bool:
        """Return whether a batch can go to this peer without the cost of comparing all of them."""
        batch = attempt.batch
        if batch.function_key in session.functions.unloadable:
            return False
        if attempt.reused:  # another peer may have its arguments
            return False
        if batch.labels and session.explain_misfit(batch.needs):
            return False
        if (session.node, attempt.name) in self._peers.quarantine.suspects:
            return False
        eligibility = attempt.options.eligibility
        if eligibility and not eligibility.admits(session.node, session.is_volunteer):
            return False
        return not self._is_straggler(now, session, self._peers.sessions.values(), attempt)

    def _is_straggler(
        self, now: int, session: PeerSession, others: Collection[PeerSession], attempt: CallAttempt
    ) -> bool:
        times = session.functions.times.get(attempt.batch.function_key)
        if times is None or times.is_negligible(session.load.calls + attempt.calls):
            return False
        if attempt.has_alternatives:
            return False  # its peers may do different work, and it is for the first that is free
        backlog = self._unplaced.count_calls_left(attempt)
        return is_straggler(now, session, others, attempt, backlog, self._unplaced.measure_wait(now))

    def _place_new(self, now: int, attempt: CallAttempt) -> None:
        self._place(now, attempt)
        if attempt.stage is UNPLACED:
            self._unplaced.add(attempt)

    def _place(self, now: int, attempt: CallAttempt) -> None:
        """Send a batch to the least loaded peer that suits it, or end it. It stays `UNPLACED` if it has to wait."""
        if self._is_capped():
            return
        peers = self._peers
        if peers.quarantine.suspects:
            suitable = peers.quarantine.list_suitable(now, attempt)
        else:
            suitable = list_suitable(now, peers.sessions.values(), attempt)
        if session := self._find_room(now, attempt, suitable):
            self._send_attempt(now, session, attempt)
            if peers.quarantine.suspects:
                peers.quarantine.on_sent(now, session.node, attempt)
        elif suitable or self._expects_suitable(now, attempt):
            self._unplaced.remember_match(attempt, suitable)
        elif peers.quarantine.readmit(now, attempt):
            self._place(now, attempt)
        elif attempt.failures:
            node, ended = attempt.failures[-1]
            self._endings.report(attempt, AttemptEnded(node, ended))
        elif outcome := self._explain_unplaceable(now, attempt):
            self._endings.end(attempt, outcome)

    def _find_room(self, now: int, attempt: CallAttempt, suitable: list[PeerSession]) -> PeerSession | None:
        """Return a peer with a free slot, or else one that prefetches. Tell the driver if the batch starts at once."""
        batch = attempt.batch
        ready = suitable
        if batch.gpus:
            ready = list_with_devices(suitable, attempt, self._unplaced.attempts.values())
        if attempt.visited:
            ready = skip_busy(ready, suitable)
        with_room = list(filter(_get_has_room, ready))
        if session := self.choose(now, with_room, suitable, attempt):
            if session.can_start(attempt):
                self._emit(AttemptStarted(batch.number, session.node))
            return session
        prefetching = [busy for busy in ready if 0 < batch.cost_ns <= busy.prefetch_ns]
        return self.choose(now, prefetching, suitable, attempt)

    def _expects_suitable(self, now: int, attempt: CallAttempt) -> bool:
        return self._peers.expects_peers(now) or bool(self._peers.absences.list_awaited(now, attempt))

    def _explain_unplaceable(self, now: int, attempt: CallAttempt) -> NotRun | None:
        """Return the outcome of a batch that suits no peer; None if it still waits for a new one."""
        peers = self._peers
        options = attempt.options
        if why := peers.explain_misfit(attempt.batch.needs):
            if peers.absences.expects_newcomer(now, attempt):
                return None
            return NotRun(why)
        if options.needs_trust:  # the submitter can run it itself
            return NO_ELIGIBLE_PEER
        if options.awaited:
            return None
        is_outage = not peers.sessions and not peers.expelled
        if options.eligibility and not is_outage:
            return NO_ELIGIBLE_PEER
        if peers.expelled and not peers.sessions:
            latest_reason = next(reversed(peers.expelled.values()))
            return NotRun(f"no peer is left: {latest_reason}")
        if peers.alone_ns >= options.wait_ns:
            return NotRun(f"all peers have been gone for {options.wait_ns / SECOND:g} s")
        return None
