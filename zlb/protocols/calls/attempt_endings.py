"""What becomes of an attempt when it leaves its peer.

A peer's `BatchEnded` is not always the end of the attempt, and a failure is not always the fault of the call:

    its calls have returned                  it ends
    no call has started                      it is placed again, unless the program wants it back
    its machine has left, or was upgraded    it is *lost*: it ends as `Died`, which uses up no retry
    its calls have failed or crashed         `Quarantine` ends it, now or after comparing the peer with others

A lost call may have started, so with `retries=0` it is not repeated. `attempts.py` limits the repeats of other calls.
"""

from zlb.core.disk_room import NO_ROOM
from zlb.core.ids import NodeId
from zlb.core.node import Core, Subcore
from zlb.core.timers import NEVER
from zlb.protocols.calls.attempts import list_failed_peers
from zlb.protocols.calls.call_attempt import POSTPONED, RUNNING, WITHDRAWN, CallAttempt
from zlb.protocols.calls.events import AttemptEnded, AttemptMoved, CallsNotice, ResultsDropped
from zlb.protocols.calls.program_peers import ProgramPeers
from zlb.protocols.calls.session import PeerSession, find_results_blob
from zlb.protocols.calls.unplaced_batches import UnplacedBatches
from zlb.wire.call_batches import PEER_LEFT, REPLACED, BatchOutcome, Died, Finished, NotRun, Recalled
from zlb.wire.call_messages import BatchEnded

PEER_LOST = Died(PEER_LEFT)
NOWHERE = NodeId("")


class AttemptEndings(Subcore):
    """The part of the scheduler that emits `AttemptEnded`, and learns about peers from the outcomes."""

    def __init__(self, owner: Core, peers: ProgramPeers, unplaced: UnplacedBatches) -> None:
        super().__init__(owner)
        self._peers = peers
        self._unplaced = unplaced
        self.lost_at = NEVER
        """When a batch was last lost with its machine."""

    # -- decided by the scheduler. The caller removes the attempt from its container.

    def end(self, attempt: CallAttempt, outcome: BatchOutcome, node: NodeId = NOWHERE) -> None:
        self.report(attempt, AttemptEnded(node, BatchEnded(attempt.batch.number, outcome)))

    def lose(self, now: int, session: PeerSession, attempt: CallAttempt, died: Died) -> None:
        """End a batch whose machine has left."""
        self.lost_at = now
        ended = BatchEnded(attempt.batch.number, died)
        ran_ns = session.measure_run(now, attempt)
        self.report(attempt, AttemptEnded(session.node, ended, attempt.assignment.sent_at, ran_ns))

    def report(self, attempt: CallAttempt, event: AttemptEnded) -> None:
        attempt.advance("end")
        self._emit(event)

    def take_back(self, attempt: CallAttempt) -> None:
        """Let a batch wait for another peer."""
        if attempt.stage is RUNNING:
            self._emit(AttemptMoved(attempt.batch.number))
        attempt.advance("take back")
        self._unplaced.add(attempt)

    # -- reported by a peer. Large results travel as a blob, which may arrive before or after the `BatchEnded`.

    def on_results(self, now: int, session: PeerSession, blob: int) -> None:
        ended = session.results.get(blob)
        session.results[blob] = None
        if ended is not None:
            self.on_ended(now, session, ended)

    def on_ended(self, now: int, session: PeerSession, ended: BatchEnded) -> None:
        blob = find_results_blob(ended)
        if blob:
            if blob not in session.results:
                session.results[blob] = ended
                return
            del session.results[blob]
        outcome = ended.outcome
        if attempt := session.attempts.get(ended.number):  # else it was given up meanwhile
            session.remove(attempt)
            session.ended_at = now
            if isinstance(outcome, Finished):
                self._on_finished(now, session, attempt, ended)
            elif isinstance(outcome, Died):
                self._on_died(now, session, attempt, ended)
            else:
                self._on_unstarted(now, session, attempt, ended)
        if blob:
            if not self._peers.quarantine.holds(ended):  # else it drops them later
                self._emit(ResultsDropped(session.node, blob))
        elif isinstance(outcome, Recalled):
            session.suspend_unneeded_blobs()

    def _on_finished(self, now: int, session: PeerSession, attempt: CallAttempt, ended: BatchEnded) -> None:
        outcome = ended.outcome
        assert isinstance(outcome, Finished)
        assignment = attempt.assignment
        key = attempt.batch.function_key
        if not assignment.is_prefetched:
            session.measure_rtt(now - assignment.sent_at - outcome.busy_ns)
        if outcome.done and len(self._peers.sessions) > 1:  # the times serve only to compare peers
            calls = outcome.done + outcome.failed
            session.functions.measure_calls(now, key, calls, outcome.busy_ns, session.slots)
        if outcome.import_failed and not outcome.is_declined:
            session.functions.unloadable.add(key)
        else:
            session.functions.unloadable.discard(key)

        # `attempt.failures` can keep an error for later only if the message itself holds it.
        if outcome.load_failed and not find_results_blob(ended):
            self._on_unstarted(now, session, attempt, ended)
        elif ended.expired or _has_failed(outcome):
            self._on_failed(now, session, attempt, ended)
        else:
            if outcome.done:
                session.functions.is_succeeding[attempt.name] = True
                if self._peers.quarantine.streaks:
                    self._peers.quarantine.on_success(session.node, attempt)
            self.report(attempt, AttemptEnded(session.node, ended, assignment.sent_at))

    def _on_died(self, now: int, session: PeerSession, attempt: CallAttempt, ended: BatchEnded) -> None:
        died = ended.outcome
        assert isinstance(died, Died)
        if died.how.startswith(PEER_LEFT):
            self.lose(now, session, attempt, died)
        elif attempt.has_met_upgrade:
            self._on_outdated(now, session)
            self.lose(now, session, attempt, Died(f"{PEER_LEFT} ({REPLACED})"))
        else:
            self._on_failed(now, session, attempt, ended)

    def _on_unstarted(self, now: int, session: PeerSession, attempt: CallAttempt, ended: BatchEnded) -> None:
        if isinstance(ended.outcome, NotRun) and ended.outcome.why.endswith(REPLACED):
            self._on_outdated(now, session)
            ended = BatchEnded(ended.number, Recalled())  # it may run there after a restart
        if attempt.wish is WITHDRAWN:
            self.report(attempt, AttemptEnded(session.node, ended))
            return
        if attempt.wish is POSTPONED:
            self.end(attempt, Recalled())
            return
        if not isinstance(ended.outcome, Recalled):
            attempt.failures += ((session.node, ended),)
            if not _concerns_one_batch(ended.outcome):
                session.functions.unloadable.add(attempt.batch.function_key)
        self.take_back(attempt)

    def _on_outdated(self, now: int, session: PeerSession) -> None:
        if session.status.slots:
            self._emit(CallsNotice(f"{session.node} gets no more calls: {REPLACED}", is_passing=True))
        session.mark_outdated(now)

    def _on_failed(self, now: int, session: PeerSession, attempt: CallAttempt, ended: BatchEnded) -> None:
        if not attempt.history:  # a repeat is expected to fail
            session.functions.is_succeeding[attempt.name] = False
        blames_peer = self._is_fault_of_peer(session, attempt, ended.outcome)
        ran_ns = session.measure_run(now, attempt)
        event = AttemptEnded(session.node, ended, attempt.assignment.sent_at, ran_ns, blames_peer)
        may_hold = attempt.options.may_hold
        if session.is_volunteer and find_results_blob(ended):
            may_hold = False  # the memory that its large results take is bounded only until they end
        self._peers.quarantine.on_failure(now, attempt, event, may_hold)

    def _is_fault_of_peer(self, session: PeerSession, attempt: CallAttempt, outcome: BatchOutcome) -> bool:
        """Return whether a peer lacks a module or disk space, and the call can be repeated on another one."""
        if attempt.options.is_last or not isinstance(outcome, Finished):
            return False
        sessions = self._peers.sessions
        if outcome.import_failed:
            key = attempt.batch.function_key
            has_other = any(key not in other.functions.unloadable for other in sessions.values())
        elif outcome.store_failed:
            tried = session.node, *list_failed_peers(attempt.history)
            has_other = any(node not in tried for node in sessions)
        else:
            return False
        return has_other or bool(self._peers.opener.pending)


def _has_failed(outcome: Finished) -> bool:
    """Return whether a batch has failed in a way that its peer could have caused."""
    if outcome.import_failed or outcome.store_failed:
        return True
    return outcome.failed > 0 and outcome.done == 0


def _concerns_one_batch(refusal: BatchOutcome) -> bool:
    """Return whether other batches of the same function may still start on the peer that has answered so."""
    if isinstance(refusal, NotRun):
        return refusal.why.startswith(NO_ROOM)
    return isinstance(refusal, Finished) and refusal.is_declined
