"""Takes batches away from peers on which they wait, when another peer, the *thief*, could start them at once.

A placement is a guess: the call ahead may be long, another program may take the slots, or the peer may fall silent.

* A *queued* batch is recalled. If its peer answers that it has not started, the same attempt is placed again.
* A *stalled* batch is on a silent or paused peer, and may have started. Its attempt ends as lost, and the program
  repeats it. `absences.py` says how long it waits first.

Nothing is sent to the thief here. It only shows that the move is worth it.

Stealing also gives a batch with alternative labels, such as `a|b`, to the first suitable peer that is free.
The submitter knows which slots its own calls take, and keeps the batch until one is free. It does not know of other
programs. Asking first would cost each call a round trip, and a batch that is in no peer's line would never get a turn
on a busy grid. So it sends the batch, and a peer that has no room says so at once:

```
 submitter ──batch──► A: "slots taken" ──recall, batch──► B: "slots taken", and the batch waits in B's line
                      A: "free again"  ──recall from B, batch──► A
```

A slot also looks free between two calls of another program. A batch that chased such gaps would always come too late,
and lose its place in the line each time. So a peer reports only a vacancy that has lasted, and a batch asks for a
longer one each time that it returns there (`bind_batch` in `session.py`).
"""

from collections.abc import Collection

from zlb.core.timers import NEVER
from zlb.protocols.calls.absences import list_movable
from zlb.protocols.calls.attempt_endings import PEER_LOST, AttemptEndings
from zlb.protocols.calls.batch_placer import BatchPlacer
from zlb.protocols.calls.call_attempt import CallAttempt
from zlb.protocols.calls.program_peers import ProgramPeers
from zlb.protocols.calls.session import PeerSession
from zlb.wire.call_batches import PEER_PAUSED, Died


class WorkStealer:
    """The part of the scheduler that revises placements."""

    def __init__(self, peers: ProgramPeers, placer: BatchPlacer, endings: AttemptEndings) -> None:
        self._peers = peers
        self._placer = placer
        self._endings = endings
        self.stalled: list[PeerSession] = []
        """The sessions that had silent or frozen batches at the last tick."""

    def on_tick(self) -> None:
        sessions = self._peers.sessions.values()
        self.stalled = [
            session for session in sessions if session.attempts and session.presence.stalled_at != NEVER
        ]

    def recall_queued(self, now: int, only_alternatives: bool = False) -> None:
        """Recall the later half of each queue, or all of it if its peer reports that batches are held up.

        With `only_alternatives`, recall the batches with alternative labels instead. A batch without a thief stays.
        """
        victims = list(filter(PeerSession.has_queue, self._peers.sessions.values()))
        if not victims:
            return
        thieves = self._list_thieves()
        if not thieves:
            return
        for session in victims:
            queued = session.list_queued()
            is_advancing = not session.status.reason
            if only_alternatives:
                queued = [attempt for attempt in queued if attempt.has_alternatives]
            elif is_advancing:
                queued = queued[len(queued) // 2 :]
            unrecalled = [attempt for attempt in queued if not attempt.assignment.is_recalled]
            wanted = [attempt for attempt in unrecalled if self._find_thief(now, attempt, thieves)]
            if wanted:
                session.recall(wanted, running=False)

    def move_stalled(self, now: int, overtakes: bool) -> bool:
        """Give up the stalled batches whose repeats can start at once. Return whether there were any.

        With `overtakes`, the free slots have not been offered to the program's other calls yet.
        """
        free_slots = self._list_thieves()
        has_moved = False
        for session in self.stalled:
            if not free_slots:
                break
            for attempt in list_movable(now, session, overtakes):
                thief = self._find_thief(now, attempt, free_slots)
                if thief is None:
                    continue
                share = attempt.assignment.share
                free_slots[thief] -= share.slots
                if free_slots[thief] <= 0 or share.gpus:  # its remaining GPUs are not counted here
                    del free_slots[thief]
                self._give_up(now, session, attempt)
                has_moved = True
        return has_moved

    def _give_up(self, now: int, session: PeerSession, attempt: CallAttempt) -> None:
        session.recall([attempt], running=True)
        session.remove(attempt)
        if not session.is_detached:
            self._endings.lose(now, session, attempt, Died(f"{PEER_PAUSED})"))
        else:
            self._endings.lose(now, session, attempt, PEER_LOST)

    def _list_thieves(self) -> dict[PeerSession, int]:
        """Return the peers that could start a batch, each with its free slots."""
        return {
            session: session.slots - session.load.slots
            for session in self._peers.sessions.values()
            if session.has_room and not session.status.reason
        }

    def _find_thief(
        self, now: int, attempt: CallAttempt, thieves: Collection[PeerSession]
    ) -> PeerSession | None:
        """Return one of these peers that would start a batch at once."""
        if not thieves:
            return None
        suitable = self._peers.quarantine.list_suitable(now, attempt, may_probe=False)
        able = [session for session in suitable if session in thieves and session.can_start(attempt)]
        return self._placer.choose(now, able, suitable, attempt)
