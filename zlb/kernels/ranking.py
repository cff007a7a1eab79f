"""Searches that want only the hits that beat earlier ones: the best, or the records.

Each hit has a positive *score*, and higher is better. A run gets a *floor*, the score of a confirmed hit, and raises it
with each hit that it finds. The floor only saves work: a search that ignores it has the same result.
"""

from collections.abc import Sequence
from typing import Any

from zlb.kernels.interface import Bar, Found, Hit, Hits, Pattern, Score

CALL_HITS_MIN = 16
CALL_HITS_MAX = 4096
"""A call of the search ends after so many hits, to go on with a higher floor."""


class Improvements:
    """The hits of one run that pass its bar."""

    def __init__(self, bar: Bar, score: Score) -> None:
        self.floor = bar.floor
        self.hits = Hits()
        self._keeps_all = bar.keeps_all
        self._score = score

    def add(self, hits: Sequence[Hit]) -> int:
        """Take the next ascending hits, and return how many of them have raised the floor."""
        columns = Hits.of(hits)
        passed = []
        for at, score in enumerate(map(self._score, columns.digests)):
            if score > self.floor:
                self.floor = score
                passed.append(at)
        if passed and not self._keeps_all:
            self.hits = Hits.of([columns[passed[-1]]])
        else:
            self.hits.extend(map(columns.__getitem__, passed))
        return len(passed)


def run_search(
    search: Any,
    start: int,
    stop: int,
    stop_flag: Any,
    hits_max: int,
    patterns: Sequence[Pattern],
    bar: Bar | None,
) -> Found:
    """Call any `Search`. With a `bar`, it must have a `score`, and take a `floor`."""
    sampling = [patterns] if patterns else []
    if bar is None:
        found: Found = search.search(start, stop, stop_flag, hits_max, *sampling)
        return found
    improvements = Improvements(bar, search.score)
    samples: list[list[int]] = [[] for _ in patterns]
    wanted = CALL_HITS_MIN
    while start < stop and len(improvements.hits) < hits_max:
        wanted = min(wanted, hits_max - len(improvements.hits))
        found = search.search(start, stop, stop_flag, wanted, *sampling, floor=improvements.floor)
        start = found.stopped_at
        passed = improvements.add(found.hits)
        for some, more in zip(samples, found.samples, strict=True):
            some += more
        if stop_flag[0]:
            break
        wanted = min(CALL_HITS_MIN + 2 * passed, CALL_HITS_MAX)
    return Found(start, improvements.hits, tuple(map(tuple, samples)))
