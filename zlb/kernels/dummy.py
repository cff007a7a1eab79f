"""The kernels `spin` and `sleep`, to test a grid: each integer takes a given time, and hits or fails as parameters say.

    {"seconds": 0.001, "every": 1000, "fail": [17]}

So all results are known before the search. `spin` keeps a core busy during that time, `sleep` only waits.

`seconds` is 1e-12 to 86400, and 1e-6 by default. These parameters simulate faults; lists hold up to 10,000 integers:

    slow    {"from": N, "factor": F}: integers from N on take F times as long
    fail    these integers raise an error, which loses the earlier integers of their slice
    hang    these integers block until they are stopped
    crash   these integers kill the peer (exit code 70) if it has ZLB_MAY_CRASH=1, and otherwise fail

Multiples of `every`, or the integers in `hits`, are hits.
"""

import hashlib
import math
import os
import sys
import time
from bisect import bisect_left
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import cache
from itertools import pairwise
from typing import Any

from zlb.kernels.host import cpu_clock
from zlb.kernels.interface import Found, Hit, KernelError, Pattern
from zlb.kernels.stop_flags import PlainFlagSearch, StopFlag
from zlb.kernels.validation import PATTERNS_MAX, check_names, check_range, check_request, is_between

CAPACITY = 1 << 64
"""One more than the largest integer that can be searched."""
SECONDS_DEFAULT = 1e-6
"""The time that an integer takes by default: about that of a hash on a slow machine."""
SECONDS_MIN, SECONDS_MAX = 1e-12, 86_400.0
"""The shortest and the longest time for one integer. Both are beyond any use; within them no float overflows."""
FACTOR_MIN, FACTOR_MAX = 1e-6, 1e6
"""The limits of the factor by which slow integers take longer."""
LISTED_MAX = 10_000
"""The most integers in a list. They take 9 bytes each, and all parameters of a job at most 160 KiB."""
NUMBER_CHARACTERS_MAX = 40
"""The most characters of a number written as text: twice as many as a float needs."""

WORD_MAX = (1 << 32) - 1
BLOCK = 1 << 14
"""After this many integers, their hits and samples are collected. That takes at most 30 ms, if all are hits."""
WAIT_S = 0.02
"""The time between two reads of the stop flag while waiting. 50 ms are allowed, but busy machines wake threads late."""
SPIN_S = 0.005
"""The same while spinning, in CPU time: enough even if the thread gets only a tenth of a core."""
CALIBRATION_ROUNDS = 10_000
"""Rounds of hashing that are timed. They take 2 ms, and give the rate within a few percent."""

MAY_CRASH_VARIABLE = "ZLB_MAY_CRASH"
"""Environment variable that must be 1 for a peer to crash as parameters ask, as these may come from strangers."""
CRASH_EXIT = 70
"""The exit code of a process that crashes as asked. zlb uses it for nothing else."""

_FAULTS = ("crash", "fail", "hang")
_KEYS = frozenset({"seconds", "slow", "hits", "every", *_FAULTS})


@dataclass(frozen=True, slots=True)
class DummyKernel:
    """The kernel `spin` or `sleep`; implements `SamplingKernel`."""

    name: str
    spins: bool

    def validate(self, params: Mapping[str, object], ranges: Sequence[tuple[int, int]]) -> None:
        read_behaviour(params)
        for start, stop in ranges:
            _require_fit(start, stop)

    def tests_per_hit(self, params: Mapping[str, object]) -> float:
        """See `Kernel.tests_per_hit`. It is infinite if hits are listed, not regular."""
        every = read_behaviour(params).every
        return float(every) if every else math.inf

    def slot_per_s(self, params: Mapping[str, object]) -> float:
        """Return how many integers a slot tests in a second, without the slow ones. So nobody has to measure it."""
        return 1 / read_behaviour(params).seconds

    def checker(self, params: Mapping[str, object]) -> Callable[[int], bytes | None]:
        behaviour = read_behaviour(params)
        return lambda n: digest(n) if behaviour.is_hit(n) else None

    def sampler(self, params: Mapping[str, object]) -> Callable[[int], int]:
        read_behaviour(params)
        return sampled_word

    def prepare(self, params: Mapping[str, object]) -> DummySearch:
        """The first call for `spin` in a process measures the speed of the core for 10 ms."""
        behaviour = read_behaviour(params)
        if self.spins:
            measure_hash_rate()
        return DummySearch(behaviour, self.spins)


@dataclass(frozen=True, slots=True)
class Behaviour:
    """The validated parameters: what happens to which integers. Lists are ascending."""

    seconds: float
    slow_from: int
    """Integers from this one on take `factor` times as long."""
    factor: float
    hits: tuple[int, ...]
    every: int
    """Multiples of this are hits; 0 if only `hits` are."""
    faults: tuple[tuple[int, str], ...]
    """Integers that go wrong, and how: `crash`, `fail` or `hang`."""

    def estimate_s(self, start: int, stop: int) -> float:
        """Return how long it takes to test [start, stop), in seconds."""
        slow = max(0, stop - max(start, self.slow_from))
        return self.seconds * ((stop - start - slow) + self.factor * slow)

    def find_reached(self, start: int, spent_s: float) -> int:
        """Return the first integer that is not tested `spent_s` seconds after `start` was begun."""
        quick = max(0, self.slow_from - start)
        tested = int(spent_s / self.seconds)
        if tested >= quick:
            tested = quick + int((spent_s - quick * self.seconds) / (self.seconds * self.factor))
        return start + tested

    def is_hit(self, n: int) -> bool:
        """Return whether `n`, which may be any integer, is a hit."""
        return 0 <= n < CAPACITY and n in self.list_hits(n, n + 1)

    def list_hits(self, start: int, stop: int) -> Sequence[int]:
        """Return all hits in [start, stop), ascending."""
        if self.every:
            return range(start + -start % self.every, stop, self.every)
        return self.hits[bisect_left(self.hits, start) : bisect_left(self.hits, stop)]

    def find_fault(self, start: int, stop: int) -> tuple[int, str] | None:
        """Return the first integer in [start, stop) that goes wrong, and how; None if all go well."""
        at = bisect_left(self.faults, (start, ""))
        return self.faults[at] if at < len(self.faults) and self.faults[at][0] < stop else None


class Delay:
    """Passes time for one thread: CPU time, without the interpreter lock, if it `spins`; otherwise wall time."""

    def __init__(self, spins: bool, stop_flag: StopFlag) -> None:
        self._spins, self._stop_flag = spins, stop_flag
        self._clock = cpu_clock if spins else time.perf_counter
        self._started = self._clock()

    def spent_s(self) -> float:
        return self._clock() - self._started

    def wait_until(self, spent_s: float) -> bool:
        """Return False if the stop flag is set first."""
        while not self._stop_flag[0]:
            left_s = spent_s - self.spent_s()
            if left_s <= 0:
                return True
            if self._spins:
                hash_rounds(max(1, int(min(left_s, SPIN_S) * measure_hash_rate())))
            else:
                time.sleep(min(left_s, WAIT_S))
        return False


class DummySearch(PlainFlagSearch):
    """Searches for the hits that parameters ask for, in the time that they ask for; implements `SamplingSearch`."""

    patterns_max = PATTERNS_MAX

    def __init__(self, behaviour: Behaviour, spins: bool) -> None:
        self._behaviour = behaviour
        self._spins = spins

    def sampled_word(self, digest: bytes) -> int:
        return int.from_bytes(digest[-4:], "big")

    def search(
        self,
        start: int,
        stop: int,
        stop_flag: StopFlag,
        hits_max: int,
        patterns: Sequence[Pattern] = (),
    ) -> Found:
        """See `SamplingSearch.search`. Also raises KernelError for an integer that is to fail."""
        _require_fit(start, stop)
        check_request(hits_max, patterns)
        behaviour, delay = self._behaviour, Delay(self._spins, stop_flag)
        wanted = behaviour.list_hits(start, stop)
        with suppress(IndexError):  # there are fewer hits than that
            stop = wanted[hits_max - 1] + 1
        fault = behaviour.find_fault(start, stop)
        end = fault[0] if fault else stop
        block = BLOCK if wanted or patterns else max(end - start, 1)
        hits: list[Hit] = []
        samples: list[list[int]] = [[] for _ in patterns]
        at = start
        while at < end:
            goal = min(end, at + block)
            in_time = delay.wait_until(behaviour.estimate_s(start, goal))
            reached = goal if in_time else min(max(behaviour.find_reached(start, delay.spent_s()), at), goal)
            hits += [Hit(n, digest(n)) for n in behaviour.list_hits(at, reached)]
            for some, more in zip(samples, _matching(at, reached, patterns), strict=True):
                some += more
            at = reached
            if not in_time:
                break
        else:
            if fault:
                _perform_fault(*fault, delay)
        return Found(at, tuple(hits), tuple(tuple(some) for some in samples))


def digest(n: int) -> bytes:
    """Return the digest of `n`: 28 bytes of the SHA-256 of its decimal digits, and its sampled word."""
    return hashlib.sha256(b"%d" % n).digest()[:-4] + sampled_word(n).to_bytes(4, "big")


def sampled_word(n: int) -> int:
    _require_fit(n, n + 1)
    return _splitmix(n)


def _splitmix(n: Any) -> Any:
    """Return the low 32 bits of SplitMix64 (Steele, Lea and Flood 2014), of an integer or an array of uint64."""
    n = (n + 0x9E3779B97F4A7C15) & (CAPACITY - 1)
    n = (n ^ n >> 30) * 0xBF58476D1CE4E5B9 & (CAPACITY - 1)
    n = (n ^ n >> 27) * 0x94D049BB133111EB & (CAPACITY - 1)
    return (n ^ n >> 31) & WORD_MAX


@cache
def measure_hash_rate() -> float:
    """Return how many rounds of `hash_rounds` a core does in a second. It is measured once."""
    best_s = math.inf
    for _ in range(3):
        begun = cpu_clock()
        hash_rounds(CALIBRATION_ROUNDS)
        best_s = min(best_s, cpu_clock() - begun)
    return CALIBRATION_ROUNDS / max(best_s, 1e-6)


def read_behaviour(params: object) -> Behaviour:
    """Return what `params` ask for; raise KernelError if they are wrong."""
    params = check_names(params, _KEYS)
    if "hits" in params and "every" in params:
        raise KernelError("hits and every cannot be combined; give only one of them")
    every = params.get("every", 0)
    if "every" in params and not is_between(every, 1, CAPACITY):
        raise KernelError("every must be an integer from 1 to 2**64")
    seconds = _read_number("seconds", params.get("seconds", SECONDS_DEFAULT), SECONDS_MIN, SECONDS_MAX)
    faults = sorted((n, how) for how in _FAULTS for n in _read_integers(params, how))
    for (n, how), (other, also) in pairwise(faults):
        if n == other:
            raise KernelError(f"integer {n} is listed in both {how} and {also}")
    slow_from, factor = _read_slow(params.get("slow"))
    return Behaviour(seconds, slow_from, factor, _read_integers(params, "hits"), every, tuple(faults))


def _read_number(name: str, value: object, least: float, most: float) -> float:
    """Return a number that may come as text: on a command line, fractions do."""
    wrong = KernelError(f"{name} must be a number from {least:g} to {most:g}")
    if isinstance(value, str) and len(value) <= NUMBER_CHARACTERS_MAX:
        try:
            value = float(value)
        except ValueError:
            raise wrong from None
    if isinstance(value, bool) or not isinstance(value, int | float) or not least <= value <= most:
        raise wrong
    return float(value)


def _read_integers(params: Mapping[str, object], name: str) -> tuple[int, ...]:
    """Return the integers of a parameter, which may be a list or a single one, ascending and each once."""
    value = params.get(name, ())
    numbers: Sequence[Any] = value if isinstance(value, list | tuple) else [value]
    if len(numbers) > LISTED_MAX:
        raise KernelError(f"{name} lists {len(numbers)} integers; the limit is {LISTED_MAX}")
    if not all(is_between(n, 0, CAPACITY - 1) for n in numbers):
        raise KernelError(f"{name} must be an integer from 0 to 2**64 - 1, or a list of them")
    return tuple(sorted(set(numbers)))


def _read_slow(value: object) -> tuple[int, float]:
    if value is None:
        return CAPACITY, 1.0
    if not isinstance(value, Mapping) or {*value} != {"from", "factor"}:
        raise KernelError("slow must be a map with the keys from (an integer) and factor (a number)")
    if not is_between(value["from"], 0, CAPACITY - 1):
        raise KernelError("slow: from must be an integer from 0 to 2**64 - 1")
    return value["from"], _read_number("slow: factor", value["factor"], FACTOR_MIN, FACTOR_MAX)


def _require_fit(start: int, stop: int) -> None:
    check_range(start, stop)
    if start < 0 or stop > CAPACITY:
        raise KernelError("a range must lie between 0 and 2**64")


def _perform_fault(n: int, how: str, delay: Delay) -> None:
    if how == "hang":
        delay.wait_until(math.inf)
        return
    if how == "fail":
        raise KernelError(f"integer {n} fails as asked")
    if os.environ.get(MAY_CRASH_VARIABLE) != "1":
        raise KernelError(f"integer {n} would crash this process; set {MAY_CRASH_VARIABLE}=1 to allow that")
    print(f"zlb: integer {n} crashes this process as asked", file=sys.stderr, flush=True)
    os._exit(CRASH_EXIT)


def hash_rounds(rounds: int) -> None:
    """Keep a core busy for this many rounds of hashing, without the interpreter lock."""
    hashlib.pbkdf2_hmac("sha256", b"zlb", b"", rounds)


def _matching(start: int, stop: int, patterns: Sequence[Pattern]) -> list[list[int]]:
    """All integers in [start, stop) that match, a list for each pattern; `sampled_word` of many at once."""
    if not patterns:
        return []
    import numpy as np

    words = _splitmix(np.arange(stop - start, dtype=np.uint64) + np.uint64(start))
    return [[start + at for at in np.flatnonzero(words & mask == value).tolist()] for mask, value in patterns]


SPIN = DummyKernel("spin", spins=True)
SLEEP = DummyKernel("sleep", spins=False)
