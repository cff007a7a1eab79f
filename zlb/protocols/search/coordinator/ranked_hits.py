"""The hits of a search for the best or for records, and the floors that they give to its leases.

Workers report *candidates*: hits that beat their lease's floor and the earlier hits of their run. Which those are
depends on when and how an integer was searched, so they are never compared between workers. Each is confirmed before it
gets here, so a false one raises no floor.

An improvement of the best is announced at once. A record waits until all lower integers are done. Meanwhile its own
integer is saved as not done, so that a later coordinator finds it again, and checkpoints hold nothing but results.
"""

from bisect import bisect_left
from collections.abc import Collection, Sequence
from heapq import heappop, heappush
from operator import attrgetter

from zlb.core.ids import NodeId
from zlb.core.interval_set import IntervalSet
from zlb.core.limits import SECOND
from zlb.core.work import WRONG_RECORDS, Hit, Score

HOLD_NS = 2 * SECOND
"""Samples catch a cheat only after some reports, and a record cannot be taken back. So it waits at least this long."""


def rank(score: Score, hit: Hit) -> tuple[int, int]:
    """Return a key that is higher for the better hit. The lower integer wins a tie."""
    return score(hit.digest), -hit.n


class Records:
    """The hits that beat all those of lower integers."""

    def __init__(self, score: Score, earlier: Sequence[Hit]) -> None:
        self.failure = ""
        """Set if a candidate shows that the announced records are wrong."""
        self._score = score
        self._records = sorted(earlier)
        self._candidates: dict[int, tuple[bytes, NodeId]] = {}
        """Those that wait, each with its digest and its finder."""
        self._heap: list[int] = []
        """The keys of `_candidates`, without one that has caused the `failure`."""
        self._aged = self._aging = 0
        """All below these was done `HOLD_NS` before `_aging_since`, and at that time. Both fall if work is undone."""
        self._aging_since = 0

    @property
    def waiting(self) -> Collection[int]:
        return self._candidates.keys()

    def find_floor(self, start: int) -> int:
        """Return the score of the last record below `start`."""
        at = bisect_left(self._records, start, key=attrgetter("n"))
        return self._score(self._records[at - 1].digest) if at else 0

    def add(self, finder: NodeId, candidates: Sequence[Hit]) -> None:
        for n, digest in candidates:
            if n in self._candidates or self._score(digest) <= self.find_floor(n + 1):
                continue
            self._candidates[n] = digest, finder
            if self._records and n < self._records[-1].n:
                self.failure = f"a machine has withheld the record {n}, {WRONG_RECORDS}"
            else:
                heappush(self._heap, n)

    def hold_back(self, now: int, frontier: int) -> int:
        """Return the part of `frontier` that has been done for `HOLD_NS`."""
        self._aged, self._aging = min(self._aged, frontier), min(self._aging, frontier)
        if now >= self._aging_since + HOLD_NS:
            self._aged, self._aging, self._aging_since = self._aging, frontier, now
        return self._aged

    def release(self, frontier: int) -> list[tuple[int, Hit | None, NodeId]]:
        """Judge each candidate below `frontier`. Return its integer, the record if it is one, and its finder."""
        judged: list[tuple[int, Hit | None, NodeId]] = []
        while self._heap and self._heap[0] < frontier and not self.failure:
            n = heappop(self._heap)
            digest, finder = self._candidates.pop(n)
            record = Hit(n, digest) if self._score(digest) > self.find_floor(n) else None
            if record is not None:
                self._records.append(record)
            judged.append((n, record, finder))
        return judged


def find_frontier(wanted: IntervalSet, done: IntervalSet) -> int:
    """Return the lowest wanted integer that is not done, or else the end of the range."""
    finished = iter(done)
    for start, stop in wanted:
        done_start, done_stop = next(finished, (stop, stop))
        if done_start != start:
            return start
        if done_stop != stop:
            return done_stop
    return wanted.stop
