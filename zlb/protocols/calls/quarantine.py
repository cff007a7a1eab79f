"""Keeps work away from a peer that fails calls which succeed elsewhere, as one with a missing mount does.

Such a peer fails fast, so it always has a free slot and would get most of the work. But a failure alone does not say
whether the peer or the item is at fault, and repeating every failed call would repeat its side effects. So failures are
counted for each peer and function, and only a comparison decides:

```
 healthy ──3 failures in a row──► suspect ──a call that failed here succeeds elsewhere──► out
    ▲                                │ a success here, or two repeats that fail too        │ a success here
    └────────────────────────────────┴─────────────────────────────────────────────────────┘
```

While that is open, the failures are *held*: the program has not seen them yet, so they can still be repeated. One of
them, the *trial*, is repeated while another peer succeeds with the function. So a function that fails everywhere
is never repeated. Suspects and peers that are out get only a *probe* now and then, which is an ordinary call.
"""

from collections.abc import Collection, Mapping
from itertools import chain

from msgspec import Struct, field
from msgspec.structs import replace

from zlb.core.ids import NodeId
from zlb.core.limits import SECOND
from zlb.core.node import Core, Subcore
from zlb.core.timers import NEVER
from zlb.protocols.calls.attempts import MACHINE_LEFT, list_failed_peers
from zlb.protocols.calls.call_attempt import WITHDRAWN, CallAttempt
from zlb.protocols.calls.events import AttemptEnded, CallsNotice, ResultsDropped
from zlb.protocols.calls.placement import list_suitable
from zlb.protocols.calls.session import PeerSession, find_results_blob
from zlb.protocols.calls.volunteer import clean_text
from zlb.wire.call_batches import Died
from zlb.wire.call_messages import BatchEnded

SUSPECT_FAILURES = 3
"""It doubles each time that the items turn out to be at fault, so a run with many bad items repeats few of them."""
TRIALS = 2
"""One is not enough to clear a peer, because a broken peer also gets the items that fail everywhere."""
HOLD_NS, HOLD_NS_MAX = 2 * SECOND, 60 * SECOND
"""Bounds of the delay of a failure on a peer that is not a suspect. It covers a few more calls that fail as quickly."""
PROBE_NS, PROBE_NS_MAX = 5 * SECOND, 600 * SECOND
"""The time between probes doubles from the first to the second."""

Key = tuple[str, str]
"""A peer and the name of a function."""


class _HeldFailure(Struct, eq=False):
    """An attempt in the stage `HELD`, and the end that the program has not seen yet."""

    attempt: CallAttempt
    event: AttemptEnded


class _Streak(Struct, eq=False):
    """The failures of one function on one peer since its last success there."""

    started_at: int
    """When the first of them was sent. A call from before that says nothing about the peer's present state."""
    failures: int = 0
    held: list[_HeldFailure] = field(default_factory=list)
    release_at: int = 0
    trial_at: int = NEVER
    """When the open trial was handed to the program; NEVER if there is none."""
    failed_trials: int = 0
    is_out: bool = False
    probe_at: int = 0
    probe_ns: int = PROBE_NS


class Quarantine(Subcore):
    """The scheduler tests the three public tables before it calls anything, so a run without failures pays nothing."""

    def __init__(self, owner: Core, sessions: Mapping[NodeId, PeerSession]) -> None:
        super().__init__(owner)
        self.streaks: dict[Key, _Streak] = {}
        self.suspects: dict[Key, _Streak] = {}
        """Including the peers that are out."""
        self.holding: dict[Key, _Streak] = {}
        self._sessions = sessions
        self._thresholds: dict[Key, int] = {}
        self._warned: set[str] = set()
        self._has_reported_trial = False

    # -- placement

    def list_admitted(self, now: int, attempt: CallAttempt, may_probe: bool = True) -> list[PeerSession]:
        """Return the peers that are healthy or due for a probe. A probe must be able to afford a failure."""
        if attempt.history or attempt.options.is_last or attempt.options.eligibility:
            may_probe = False
        admitted = []
        for node, session in self._sessions.items():
            streak = self.suspects.get((node, attempt.name))
            if streak is None or (may_probe and now >= streak.probe_at):
                admitted.append(session)
        if self._list_references(attempt.name):
            return admitted
        return [
            session
            for session in self._sessions.values()
            if session in admitted or not self._is_out(session, attempt)
        ]

    def list_suitable(self, now: int, attempt: CallAttempt, may_probe: bool = True) -> list[PeerSession]:
        """Like `placement.list_suitable`. A suspect is used if no other peer suits, but a peer that is out is not."""
        if suitable := list_suitable(now, self.list_admitted(now, attempt, may_probe), attempt):
            return suitable
        others = [session for session in self._sessions.values() if not self._is_out(session, attempt)]
        return list_suitable(now, others, attempt)

    def on_sent(self, now: int, node: NodeId, attempt: CallAttempt) -> None:
        if streak := self.suspects.get((node, attempt.name)):
            streak.probe_ns = min(2 * streak.probe_ns, PROBE_NS_MAX)
            streak.probe_at = now + streak.probe_ns

    def readmit(self, now: int, attempt: CallAttempt) -> bool:
        """Clear the peers that are out, when a batch has no others to wait for. Return whether there were any."""
        suitable = list_suitable(now, self._sessions.values(), attempt)
        for session in suitable:
            self._clear((session.node, attempt.name))
        return bool(suitable)

    def _is_out(self, session: PeerSession, attempt: CallAttempt) -> bool:
        streak = self.suspects.get((session.node, attempt.name))
        return streak is not None and streak.is_out

    def _list_references(self, name: str) -> list[PeerSession]:
        """Return the peers with which a suspect can be compared."""
        return [
            session
            for node, session in self._sessions.items()
            if session.status.slots and (node, name) not in self.suspects
        ]

    def _succeeds_elsewhere(self, name: str) -> bool:
        return any(session.functions.is_succeeding.get(name) for session in self._list_references(name))

    # -- ends

    def on_success(self, node: NodeId, attempt: CallAttempt) -> None:
        streak = self.streaks.get((node, attempt.name))
        if streak and attempt.assignment.sent_at >= streak.started_at:
            self._clear((node, attempt.name))
        for earlier in attempt.history:
            key = earlier.peer, attempt.name
            suspect = self.suspects.get(key)
            if suspect and earlier.peer != node and earlier.outcome is not MACHINE_LEFT:
                suspect.is_out = True
                self._release(key, blames_peer=True)
                self._warn(earlier.peer, attempt.name, earlier.cause)

    def on_failure(self, now: int, attempt: CallAttempt, event: AttemptEnded, may_hold: bool) -> None:
        """Emit the end of a batch in which no call has succeeded, now or after a comparison."""
        key = event.node, attempt.name
        failed_on = list_failed_peers(attempt.history)
        for peer in dict.fromkeys(failed_on):
            self._on_trial_failed((peer, attempt.name), event.node)
        is_alone = len(self._sessions) == 1 and key not in self.streaks
        # A call that has failed before is no evidence against this peer, and `verify` makes its own comparisons.
        is_evidence = not failed_on and not attempt.options.eligibility
        may_repeat = not attempt.options.is_last and attempt.wish is not WITHDRAWN
        if is_alone or not is_evidence or not may_repeat:
            self._end(attempt, event)
            return
        streak = self.streaks.setdefault(key, _Streak(attempt.assignment.sent_at))
        streak.failures += 1
        if key not in self.suspects and streak.failures >= self._thresholds.get(key, SUSPECT_FAILURES):
            self.suspects[key] = streak
            streak.probe_at = now + streak.probe_ns
        is_crash = isinstance(event.ended.outcome, Died) and not event.ended.expired
        if streak.is_out:
            self._end(attempt, replace(event, blames_peer=True))
        elif is_crash or event.blames_peer:  # it is repeated anyway
            self._end(attempt, event)
        elif not may_hold:  # it can be a trial now or never
            is_trial = (
                key in self.suspects and streak.trial_at == NEVER and self._succeeds_elsewhere(attempt.name)
            )
            if is_trial:
                streak.trial_at = now
            self._end(attempt, replace(event, blames_peer=is_trial))
        else:
            if not streak.held:
                streak.release_at = now + min(HOLD_NS + SUSPECT_FAILURES * event.ran_ns, HOLD_NS_MAX)
            attempt.advance("hold")
            streak.held.append(_HeldFailure(attempt, event))
            self.holding[key] = streak

    def withdraw(self, number: int) -> None:
        """Emit the end of a batch at once if it is held."""
        for streak in self.holding.values():
            for held in [held for held in streak.held if held.event.ended.number == number]:
                streak.held.remove(held)
                self._emit_held(held, blames_peer=False)

    def list_held(self) -> list[CallAttempt]:
        return [held.attempt for streak in self.holding.values() for held in streak.held]

    def holds(self, ended: BatchEnded) -> bool:
        return any(held.event.ended is ended for streak in self.holding.values() for held in streak.held)

    def on_closing(self, node: NodeId) -> None:
        """Release the failures of a peer whose blobs are about to be dropped, if they have any."""
        for key, streak in list(self.holding.items()):
            if key[0] == node and any(map(_find_blob, streak.held)):
                self._release(key)

    def review(self, now: int, unplaced: Collection[CallAttempt], drained_at: int) -> None:
        """Start trials, and release the failures that nothing can be learned about.

        `drained_at` is when the program last had no batch for a free slot.
        """
        for key, streak in list(self.holding.items()):
            node, name = key
            if key not in self.suspects:
                session = self._sessions.get(NodeId(node))
                if now >= streak.release_at or not (session and _runs(session, name)):
                    self._release(key)
                continue
            if self._succeeds_elsewhere(name):
                if streak.held and not self._has_open_trial(key, unplaced, drained_at):
                    streak.trial_at = now
                    trial = streak.held.pop(-1 if streak.failed_trials else 0)  # bad items come in runs
                    self._emit_held(trial, blames_peer=True)
            elif not any(_runs(session, name) for session in self._list_references(name)):
                self._release(key)

    def _has_open_trial(self, key: Key, unplaced: Collection[CallAttempt], drained_at: int) -> bool:
        """The program may have cancelled the trial, which shows when it has had nothing queued since."""
        trial_at = self.streaks[key].trial_at
        if trial_at == NEVER or drained_at <= trial_at:
            return trial_at != NEVER
        sent = (session.attempts.values() for session in self._sessions.values())
        return any(
            attempt.name == key[1] and key[0] in list_failed_peers(attempt.history)
            for attempt in chain(unplaced, *sent)
        )

    def _on_trial_failed(self, key: Key, where: NodeId) -> None:
        streak = self.suspects.get(key)
        if streak is None or streak.is_out:
            return
        if streak.trial_at != NEVER and not self._has_reported_trial:
            self._has_reported_trial = True
            text = f"a call that failed on {key[0]} was repeated on {where} to compare them, and failed there too"
            self._emit(CallsNotice(text))
        streak.trial_at = NEVER
        streak.failed_trials += 1
        if streak.failed_trials >= TRIALS:
            self._thresholds[key] = 2 * self._thresholds.get(key, SUSPECT_FAILURES)
            self._clear(key)

    def _clear(self, key: Key) -> None:
        self._release(key)
        self.streaks.pop(key, None)
        self.suspects.pop(key, None)

    def _release(self, key: Key, blames_peer: bool = False) -> None:
        if streak := self.holding.pop(key, None):
            for held in streak.held:
                self._emit_held(held, blames_peer)
            streak.held = []

    def _emit_held(self, held: _HeldFailure, blames_peer: bool) -> None:
        self._end(held.attempt, replace(held.event, blames_peer=blames_peer))
        if blob := _find_blob(held):
            self._emit(ResultsDropped(held.event.node, blob))

    def _end(self, attempt: CallAttempt, event: AttemptEnded) -> None:
        attempt.advance("end")
        self._emit(event)

    def _warn(self, node: str, name: str, error: str) -> None:
        if node not in self._warned:
            self._warned.add(node)
            text = (
                f"{node} fails calls of {name} that succeed elsewhere, and gets no more until it works again"
            )
            self._emit(CallsNotice(f"{text}; its first error: {clean_text(error)}"))


def _find_blob(held: _HeldFailure) -> int:
    """Return the blob with its results, such as the log of a failed command; 0 if there is none."""
    return find_results_blob(held.event.ended)


def _runs(session: PeerSession, name: str) -> bool:
    return any(attempt.name == name for attempt in session.attempts.values())
