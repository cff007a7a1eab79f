"""Simulates a kernel: the hits of a job are known beforehand, and a function decides which integers are samples."""

from bisect import bisect_left

import numpy as np
from numpy.typing import NDArray

from zlb.core.work import Oracle, Pattern

WORD_MASK = 0xFFFF_FFFF
CHUNK = 1 << 16
"""The number of words that are computed at a time. They fit the CPU's cache."""
AHEAD = 2048
"""So many more words cost about as much as the calls of NumPy for a single one."""
_ALL = (1 << 64) - 1
_STEP, _FIRST, _SECOND = 0x9E3779B97F4A7C15, 0xBF58476D1CE4E5B9, 0x94D049BB133111EB


def digest(n: int) -> bytes:
    """Return the simulated digest of `n`."""
    return n.to_bytes(9, "big")


def score(simulated: bytes) -> int:
    """Scores rise with their integers, and are positive."""
    return int.from_bytes(simulated) + 1


def splitmix64(n: int) -> int:
    """Return the output of SplitMix64 for the state `n`, 64 bits (Steele, Lea and Flood 2014)."""
    n = (n + _STEP) & _ALL
    n = ((n ^ (n >> 30)) * _FIRST) & _ALL
    n = ((n ^ (n >> 27)) * _SECOND) & _ALL
    return n ^ (n >> 31)


def word(n: int) -> int:
    """Return the simulated word of `n` that patterns are compared with, 32 bits."""
    return splitmix64(n) & WORD_MASK


def samples(patterns: tuple[Pattern, ...], start: int, stop: int) -> tuple[tuple[int, ...], ...]:
    """Return for each pattern all integers of `[start, stop)` whose word matches it, ascending."""
    found: list[list[int]] = [[] for _ in patterns]
    while patterns and start < stop:
        count = min(CHUNK, stop - start)
        words = _words(start, count)
        for pattern, mine in zip(patterns, found, strict=True):
            (at,) = (words & np.uint64(pattern.mask) == np.uint64(pattern.value)).nonzero()
            mine += [start + offset for offset in at.tolist()]
        start += count
    return tuple(tuple(mine) for mine in found)


class SampleFinder:
    """Finds the samples of one machine's runs. It looks `AHEAD`, as the next run usually continues the same lease."""

    def __init__(self) -> None:
        self._patterns: tuple[Pattern, ...] = ()
        self._start = self._stop = 0
        self._found: tuple[tuple[int, ...], ...] = ()

    def find(self, patterns: tuple[Pattern, ...], start: int, stop: int) -> list[tuple[int, ...]]:
        """Return the `samples` of `[start, stop)`."""
        if not (self._start <= start and stop <= self._stop and patterns == self._patterns):
            self._patterns, self._start, self._stop = patterns, start, stop + AHEAD
            self._found = samples(patterns, start, self._stop)
        return [some[bisect_left(some, start) : bisect_left(some, stop)] for some in self._found]


def _words(start: int, count: int) -> NDArray[np.uint64]:
    """Return the `word` of each of `count` integers from `start` on."""
    n = np.arange(count, dtype=np.uint64) + np.uint64((start + _STEP) & _ALL)  # wraps as it should
    n = (n ^ (n >> np.uint64(30))) * np.uint64(_FIRST)
    n = (n ^ (n >> np.uint64(27))) * np.uint64(_SECOND)
    n ^= n >> np.uint64(31)
    masked: NDArray[np.uint64] = n & np.uint64(WORD_MASK)
    return masked


class KnownHits:
    """The hits of a simulated job."""

    def __init__(self, hits: list[int]) -> None:
        self.hits = sorted(hits)

    def list_between(self, start: int, stop: int) -> list[int]:
        """Return the hits in `[start, stop)`, ascending."""
        return self.hits[bisect_left(self.hits, start) : bisect_left(self.hits, stop)]

    def check(self, n: int) -> bytes | None:
        """Return the digest of `n` if it is a hit, else None: see `Kernel.checker`."""
        return digest(n) if self.list_between(n, n + 1) else None

    def word(self, n: int) -> int:
        """Return the word of `n` that patterns are compared with: see `SamplingKernel.sampler`."""
        return word(n)

    @property
    def oracle(self) -> Oracle:
        """The functions that a coordinator verifies hits and samples with."""
        return Oracle(self.check, self.word, score=score)


class SparseSamples(KnownHits):
    """For jobs of trillions of integers, whose samples cannot be found by trying each integer.

    Within each block of 2^32 integers, words count up from a random one. So the samples of a mask of low bits are
    evenly spaced there, and take no time to list.
    """

    def word(self, n: int) -> int:
        return (n + splitmix64(n >> 32)) & WORD_MASK

    def find(self, patterns: tuple[Pattern, ...], start: int, stop: int) -> list[tuple[int, ...]]:
        """See `SampleFinder.find`."""
        found: list[tuple[int, ...]] = [() for _ in patterns]
        while start < stop:
            end = min(stop, (start | WORD_MASK) + 1)
            for index, (mask, value) in enumerate(patterns):
                first = start + ((value - self.word(start)) & mask)
                found[index] += tuple(range(first, end, mask + 1))
            start = end
        return found
