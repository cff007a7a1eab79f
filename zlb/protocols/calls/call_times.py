"""How long the calls of one function have taken on one peer."""

from collections import deque

from zlb.core.limits import MS

SAMPLES = 8
NOTICEABLE_NS = 20 * MS
"""Less work than this does not delay the program, however slow its peer is."""
SLOWER = 2
"""Smaller differences between peers cost little, and are often those of the arguments."""
STALE_CALLS = 50
"""A measurement expires after this many of its own durations, so a peer that was slow only once gets work again."""


class CallTimes:
    def __init__(self, first_ns: int, slots: int) -> None:
        self._first_ns = first_ns
        self._cold_left = slots + 1
        """Until it is 0, each sample may be a worker's first call, which imports and compiles."""
        self._samples_ns: deque[int] = deque(maxlen=SAMPLES)
        self.expires_at = 0

    @property
    def median_ns(self) -> int:
        return sorted(self._samples_ns)[(len(self._samples_ns) - 1) // 2]

    def add(self, now: int, call_ns: int, batch_ns: int) -> None:
        self._samples_ns.append(call_ns)
        self._cold_left -= self._cold_left > 0
        self.expires_at = now + STALE_CALLS * batch_ns

    def is_negligible(self, calls: int) -> bool:
        return self._samples_ns[-1] * calls < NOTICEABLE_NS

    def is_slower_than(self, other: CallTimes) -> bool:
        """Compare our best case with their usual one, so that a few long calls do not make a peer slow."""
        theirs_ns = max(other.median_ns, other._first_ns if self._cold_left else 0)
        return min(self._samples_ns) > SLOWER * theirs_ns
