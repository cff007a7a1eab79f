"""The speed of a simulated CPU over time: constant, or lower while the owner uses the machine, with pauses."""

import random
from bisect import bisect_right
from dataclasses import dataclass
from typing import Protocol

from zlb.core.limits import SECOND

SIGMA = 0.8
"""The speeds of volunteers' machines are lognormal with this sigma."""
SLOWED = 0.25
"""The part of its speed that a machine has while its owner uses it."""
SLOW_NS_MEAN = 10 * SECOND
FAST_NS_MEAN = 200 * SECOND
"""The mean times for which a machine is in use, and is not. Both are exponential."""
DISTURBED_LOSS = (1 - SLOWED) * SLOW_NS_MEAN / (SLOW_NS_MEAN + FAST_NS_MEAN)
"""The share of all capacity that is lost while machines are in use: 3.6 %."""


class CpuSpeed(Protocol):
    """The speed of a core as a function of time. It does not depend on how often methods are called."""

    @property
    def rate(self) -> float:
        """Integers a second while the machine is not slowed down."""

    def count_tests(self, start: int, stop: int) -> int:
        """Return how many integers a slot tests between two times."""

    def find_end(self, start: int, count: int) -> int:
        """Return when a slot that begins at `start` has tested `count` integers."""


@dataclass(frozen=True, slots=True)
class SteadySpeed:
    """A constant speed."""

    rate: float

    def count_tests(self, start: int, stop: int) -> int:
        """See `CpuSpeed`."""
        return int((stop - start) * self.rate / SECOND)

    def find_end(self, start: int, count: int) -> int:
        """See `CpuSpeed`."""
        return start + int(count * SECOND / self.rate)


@dataclass(frozen=True, slots=True)
class DutyCycle:
    """Lets a machine compute only for `on_ns` of every `period_ns`. If both are equal, it never pauses."""

    on_ns: int = 1
    period_ns: int = 1
    phase_ns: int = 0

    def count_active_ns(self, at: int) -> int:
        """Return for how many ns the machine could compute by `at`."""
        periods, rest = divmod(at + self.phase_ns, self.period_ns)
        return periods * self.on_ns + min(rest, self.on_ns)

    def find_time(self, active_ns: int) -> int:
        """Return the first time at which the machine could compute for `active_ns`."""
        periods, rest = divmod(active_ns, self.on_ns)
        if not rest and periods:
            periods, rest = periods - 1, self.on_ns
        return periods * self.period_ns + rest - self.phase_ns


ALWAYS = DutyCycle()


class DisturbedSpeed:
    """The speed of a machine that its owner uses now and then, and which pauses as `duty` says.

    It is slowed to `SLOWED` for an exponential time of mean `SLOW_NS_MEAN`, after each of mean `FAST_NS_MEAN`. These
    changes, some 36 an hour, are drawn when a later time is needed, and kept, as runs may have begun long ago.
    """

    def __init__(self, rate: float, rng: random.Random | None, duty: DutyCycle = ALWAYS) -> None:
        self.rate = rate
        self._rng, self._duty = rng, duty
        self._changes = [0]
        """The times at which the speed changes: to fast at even indices, to slow at odd ones."""
        self._work_ns = [0.0]
        """The work that is done by each change, as ns at full speed."""

    def count_tests(self, start: int, stop: int) -> int:
        """See `CpuSpeed`."""
        return int((self._measure_work(stop) - self._measure_work(start)) * self.rate / SECOND)

    def find_end(self, start: int, count: int) -> int:
        """See `CpuSpeed`."""
        goal = self._measure_work(start) + count * SECOND / self.rate
        while self._rng is not None and self._work_ns[-1] <= goal:
            self._draw_change()
        at = bisect_right(self._work_ns, goal) - 1
        active_ns = (goal - self._work_ns[at]) / self._factor(at)
        return max(
            start, self._duty.find_time(self._duty.count_active_ns(self._changes[at]) + int(active_ns))
        )

    def _measure_work(self, at: int) -> float:
        """Return the work that is done by `at`, as ns at full speed."""
        while self._rng is not None and self._changes[-1] <= at:
            self._draw_change()
        last = bisect_right(self._changes, at) - 1
        active_ns = self._duty.count_active_ns(at) - self._duty.count_active_ns(self._changes[last])
        return self._work_ns[last] + active_ns * self._factor(last)

    def _factor(self, change: int) -> float:
        return SLOWED if change % 2 else 1.0

    def _draw_change(self) -> None:
        assert self._rng is not None
        last = len(self._changes) - 1
        mean_ns = SLOW_NS_MEAN if last % 2 else FAST_NS_MEAN
        at = self._changes[last] + 1 + int(self._rng.expovariate(1 / mean_ns))
        active_ns = self._duty.count_active_ns(at) - self._duty.count_active_ns(self._changes[last])
        self._work_ns.append(self._work_ns[last] + active_ns * self._factor(last))
        self._changes.append(at)


def draw_lognormal(rng: random.Random, median: float, sigma: float) -> float:
    """Draw the speed or the delay of one of many machines."""
    return median * rng.lognormvariate(0.0, sigma)
