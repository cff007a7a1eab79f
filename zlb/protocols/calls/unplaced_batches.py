"""The batches that the scheduler has taken from the program, and that are on no peer.

Suppose that a program submits 1,000 calls that need a GPU, and then one that needs none. If the scheduler stopped at
the first batch that has to wait, the CPUs would stay idle. If it took them all, it would match 1,000 batches at every
step. So it keeps a bounded number, and tells the program which needs are *blocked*. The program then skips such calls.
"""

from zlb.core import limits
from zlb.core.capacity import Needs
from zlb.core.labels import has_alternatives
from zlb.core.timers import NEVER
from zlb.protocols.calls.call_attempt import CallAttempt, NextAttempt
from zlb.protocols.calls.session import PeerSession


class UnplacedBatches:
    """The attempts in the stage `UNPLACED`, and what is known of the program's queue behind them."""

    def __init__(self) -> None:
        self.attempts: dict[int, CallAttempt] = {}
        """By number, the oldest first."""
        self.limit = limits.UNPLACED_BATCHES_MAX
        """With this many, no more are taken from the program. Batches that peers return may exceed it."""
        self.drained_at = 0
        """When the program last had no batch for a free slot."""
        self.has_seen_alternatives = False
        """Whether any batch so far has had alternative labels."""
        self._backlog = 0
        """About how many calls the program still has queued."""
        self._waiting_since = NEVER
        """Since when `attempts` has not been empty after any dispatch."""
        self._blocked: set[Needs] = set()
        self._matches: dict[int, list[PeerSession]] = {}
        """By number: the peers that suit a batch with alternative labels. Hundreds of those may wait, so they are
        matched again only at each tick, and when a peer joins."""

    def take(self, now: int, feed: NextAttempt, ahead_ns: int) -> CallAttempt | None:
        """Return the program's next batch. The caller sends it, ends it, or passes it to `add`."""
        attempt = feed(ahead_ns)
        if attempt is None:
            if not ahead_ns:
                self._backlog = 0
                self.drained_at = now
            return None
        attempt.taken_at = now
        self._backlog = attempt.backlog
        labels = attempt.batch.labels
        if labels and has_alternatives(labels):
            attempt.has_alternatives = True
            self.has_seen_alternatives = True
        return attempt

    def add(self, attempt: CallAttempt) -> None:
        self.attempts[attempt.batch.number] = attempt
        self._block(attempt)

    def pop(self, number: int) -> CallAttempt | None:
        self._matches.pop(number, None)
        return self.attempts.pop(number, None)

    def get_newest(self) -> CallAttempt:
        return next(reversed(self.attempts.values()))

    # -- blocked needs

    def is_blocked(self, needs: Needs) -> bool:
        """Return whether a batch with these needs waits for a reason that would hold for the next one too.

        Only the feed may ask, because the answer is brought up to date just before batches are taken.
        """
        return needs in self._blocked

    def update_blocked(self) -> None:
        self._blocked.clear()
        self.limit = limits.UNPLACED_BATCHES_MAX
        for attempt in self.attempts.values():
            self._block(attempt)

    def _block(self, attempt: CallAttempt) -> None:
        avoids_peers = attempt.history or attempt.failures or attempt.options.eligibility
        if avoids_peers:  # the next batch with its needs may go to one of them
            return
        if attempt.needs is None:
            attempt.needs = attempt.batch.needs
        if attempt.needs in self._blocked:
            return
        self._blocked.add(attempt.needs)
        # Alternative labels have many combinations, which must not hide a later batch for a free peer.
        if attempt.has_alternatives and self.limit < limits.UNPLACED_CHOICES_MAX:
            self.limit += 1

    # -- the peers that suit a batch with alternative labels

    def remember_match(self, attempt: CallAttempt, suitable: list[PeerSession]) -> None:
        if attempt.has_alternatives:
            self._matches[attempt.batch.number] = suitable

    def forget_matches(self) -> None:
        self._matches.clear()

    def may_suit(self, number: int, sessions: set[PeerSession]) -> bool:
        """Return False if a batch is known to wait for other peers than these."""
        suitable = self._matches.get(number)
        if not suitable:
            return True
        return not sessions.isdisjoint(suitable)

    # -- for `placement.is_straggler`

    def on_dispatched(self, now: int) -> None:
        if self.attempts:
            self._waiting_since = min(self._waiting_since, now)
        else:
            self._waiting_since = NEVER

    def measure_wait(self, now: int) -> int:
        return max(0, now - self._waiting_since)

    def count_calls_left(self, attempt: CallAttempt) -> int:
        """Return about how many calls are on no peer yet, counting those of `attempt` once."""
        others = sum(other.calls for other in self.attempts.values() if other is not attempt)
        return self._backlog + others + attempt.calls
