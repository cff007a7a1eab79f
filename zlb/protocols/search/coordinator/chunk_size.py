"""Chooses the size of a worker's next subjob: its share of what is left, in time. The first ones are small.

Weighted factoring (Hummel, Schonberg and Flynn 1992; adaptive, as AWF-C): a slot gets `left * rate / power / x`, where
`power` is the rate of all slots together. Work is compared in time, never in integers: machines differ, and a start-up
measurement is only a first guess (turbo, heat, other tenants), so the rate is re-estimated from every report.

A worker's first lease lasts 50 ms, or is one integer if its rate is unknown. Sizes then double, up to 10 s and to a
third of its share of the remainder (*factoring*), so unequal machines finish together.
"""

from msgspec import Struct

from zlb.core.config import CoordinatorConfig, Scheme
from zlb.core.limits import MS, SECOND

SMOOTHING = 0.3
"""Weight of the newest measurement in the moving average: follows a change within a few subjobs, rides out noise."""
FLOOR_RTTS = 2
"""A subjob lasts no less than this many round trips: with one prefetched, a slot then never waits."""
COUNT_MAX = 1 << 41
"""The most integers of a subjob. Sample patterns have 32 bits, so more would have too many samples for a report."""
FIRST_COUNT_MAX = 1 << 28
"""Integers of the first subjob, whatever rate is claimed: a device that does 10^10 a second has it done at once."""
FIRST_RTTS = 4
"""The first subjob of an unknown worker lasts no less than this many round trips."""
SHORT_NS = 20 * MS
"""A shorter run is mostly overhead: if it is the fastest so far, its rate is still no overestimate."""
COLLAPSE = 4
"""A claimed rate that falls by this factor at once is no noise."""
RATE_MIN = 1e-6
"""Integers a second. A lower claim counts as unknown: the expected time would overflow."""


class ChunkSizer(Struct):
    """Subjob sizes for one worker. `rate` is integers a second of one of its slots, 0 while unknown."""

    config: CoordinatorConfig
    rate: float = 0.0
    _count_max: int = 0
    _claimed: float = 0.0

    def next_count(self, left: int, power: float, rtt_ns: int) -> int:
        """Return the integers of the next subjob, at least 1, if `left` are unleased. `power`: integers a second of all
        workers together."""
        config = self.config
        if config.chunk_count is not None:
            return min(config.chunk_count, COUNT_MAX)
        if config.scheme is Scheme.ROUND_TRIP:
            return self._capacity(rtt_ns)
        if not self._count_max:
            self._count_max = max(1, self._first_count(rtt_ns)) if self.rate else config.first_count
        if not self.rate:
            return self._count_max
        floor = self.rate * max(FLOOR_RTTS * rtt_ns, config.tail_ns) / SECOND
        share = left * self.rate / max(power, self.rate) / config.batches
        longest = self.rate * config.chunk_ns / SECOND
        ceiling = min(longest, self._count_max, COUNT_MAX)
        count = min(max(share, floor), ceiling)
        return max(1, int(count))

    def claim(self, rate: float) -> None:
        """Take the rate that the worker claims, until a run of this job shows its own.

        A claim that collapses is believed too: the worker has lost a GPU, and the average would take long to follow.
        """
        if rate < RATE_MIN:
            return
        if not self.rate:
            self.rate = rate
        elif COLLAPSE * rate < self._claimed:
            self.rate = min(self.rate, rate)
        self._claimed = rate

    def add_run(self, count: int, busy_ns: int) -> None:
        """Learn the rate from a run: `count` integers took one slot `busy_ns`."""
        if count > 0 and busy_ns > 0:
            self.rate = update_rate(self.rate, count, busy_ns)

    def allow_double(self, count: int) -> None:
        """Let the next subjob have twice the `count` integers of a finished one, or last `first_ns` if that is more."""
        self._count_max = max(self._count_max, 2 * count, self._first_count(0))

    def _first_count(self, rtt_ns: int) -> int:
        """Return the integers of a first subjob, by the rate as far as it is known."""
        first_ns = min(max(self.config.first_ns, FIRST_RTTS * rtt_ns), self.config.chunk_ns)
        return min(int(self.rate * first_ns / SECOND), FIRST_COUNT_MAX)

    def _capacity(self, rtt_ns: int) -> int:
        """Return a fixed number of round trips' work, whatever is left: a scheme to compare with."""
        capacity = int(self.rate * rtt_ns * self.config.seed_factor / SECOND)
        return capacity or self.config.first_count


def update_rate(rate: float, count: int, busy_ns: int) -> float:
    """Move `rate`, integers a second, towards that of a run of `count` integers; 0 if nothing was known."""
    newest = count * SECOND / busy_ns
    was_underestimated = newest > rate and busy_ns < SHORT_NS
    if not rate or was_underestimated:
        return newest
    return (1 - SMOOTHING) * rate + SMOOTHING * newest
