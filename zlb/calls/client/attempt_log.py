"""The one place that every ended attempt of a grid passes. It keeps what the repeated ones have cost."""

import threading
from collections import Counter

from zlb.calls.packing.call_batch import Batch
from zlb.core import humanize
from zlb.core.limits import SECOND
from zlb.protocols.calls.attempts import CRASHED, MACHINE_LEFT, RAISED, TIMED_OUT, AttemptRecord, Outcome

REASONS = {
    MACHINE_LEFT: "after a machine left",
    CRASHED: "after a crash",
    RAISED: "after an error",
    TIMED_OUT: "after a timeout",
}


class AttemptLog:
    """Any thread may use it. The copies that `verify` asks for are not repeats."""

    def __init__(self) -> None:
        self.lost_ns = 0
        """How long the attempts ran that were repeated."""
        self.has_unseen_endings = False
        """Whether an attempt was interrupted, or its machine has left. It may have ended, but delivers nothing."""
        self._repeats: Counter[Outcome] = Counter()
        self._lock = threading.Lock()

    @property
    def repeated(self) -> int:
        """How many times a call was run again."""
        with self._lock:
            return self._repeats.total()

    def add(self, batch: Batch, attempt: AttemptRecord, is_repeated: bool) -> None:
        if attempt.outcome == MACHINE_LEFT:
            self.has_unseen_endings = True
        if is_repeated:
            with self._lock:
                self._repeats[attempt.outcome] += batch.calls
                self.lost_ns += attempt.duration_ns

    def describe(self) -> str:
        """Return one line about the repeats; empty if there were none."""
        with self._lock:
            repeats = self._repeats.copy()
        if not repeats:
            return ""
        reasons = ", ".join(f"{count:,} {REASONS[outcome]}" for outcome, count in repeats.most_common())
        lost = humanize.seconds(self.lost_ns / SECOND)
        return f"repeated {humanize.count(repeats.total(), 'call')} ({reasons}), and lost {lost} of computing"
