"""Studies rules for the size of subjobs, with a simple model of one job, its workers and their round trips.

100 workers have lognormal speeds and round trips, and the first estimates of their rates are wrong. In half of the runs
they are slowed down now and then. The overhead of a rule is how much longer the job takes than its work over the sum of
all rates.

The reference values are from an independent model with the same rules and parameters, as means of 3 seeds.
"""

import heapq
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from itertools import product
from math import exp, sqrt
from statistics import mean
from typing import Annotated, Any, NamedTuple

from zlb.core.config import CoordinatorConfig
from zlb.core.limits import MS, SECOND
from zlb.protocols.search.coordinator.chunk_size import SMOOTHING, ChunkSizer
from zlb.protocols.search.coordinator.lease_scheduler import SPLIT_RTTS
from zlb.sim.engine.cpu_speed import SIGMA, CpuSpeed, DisturbedSpeed, SteadySpeed, draw_lognormal
from zlb.sim.engine.faults import stream
from zlb.sim.studies.plots import label_log_bars, mark_bars
from zlb.sim.studies.rows import Column, Say, Study

WORKERS = 100
RATE = 1e6
"""The median speed in integers a second: large enough that rounding sizes makes no difference."""
RTT_NS, RTT_SIGMA = 50 * MS, 0.5
"""The median and the sigma of round trips."""
ESTIMATE_SIGMA = 0.2
"""The sigma of the first estimates of rates, which are lognormal around the true ones."""
FLOOR_RTTS = 2
"""The smallest subjob of rules with shrinking sizes, in round trips."""
ASK_RTTS = 1.5
"""Workers that prefetch ask for the next subjob when this many round trips of work are left."""
ASK_AGAIN_NS = 200 * MS
"""The time after which a worker that got nothing asks again."""
ANY = -1
"""The version of events that do not depend on the worker's current subjob."""
SEEDS = (1, 2, 3)
IDEAL_S = (60.0, 343.0)
"""T0, the work over the sum of the rates: a minute, and 2^32 integers at 12.5 million a second."""


@dataclass(slots=True)
class ModelWorker:
    """A worker with one slot: its speed, its round trip, the estimate of its rate, and its subjobs."""

    number: int
    speed: CpuSpeed
    rtt_ns: int
    estimate: float
    sizer: ChunkSizer
    size: int = 0
    began_at: int = 0
    ends_at: int = 0
    version: int = 0
    """A number for the event at which its subjob ends. It changes when another worker takes over a part."""
    next_size: int = 0
    next_at: int = 0
    """When its next subjob arrives."""
    asking: bool = False
    chunks: int = 0

    def left(self, now: int) -> int:
        """Return how many integers it has and has not searched by `now`."""
        return (
            max(0, self.size - self.speed.count_tests(self.began_at, max(now, self.began_at)))
            + self.next_size
        )


class TotalWork(NamedTuple):
    """The job: `total` integers, which take `ideal_s` if all workers are always busy."""

    total: int
    ideal_s: float


@dataclass(frozen=True, slots=True)
class SizingRule:
    """A rule for the size of subjobs: `size(worker, left, power, work)`, where `power` is the sum of all estimates."""

    name: str
    size: Callable[[ModelWorker, int, float, TotalWork], float]
    prefetches: bool = False
    """Whether workers ask for the next subjob when little is left of the current one; if not, when nothing is."""
    ahead: bool = False
    """Whether they ask as soon as they begin one, as in production."""
    steals: bool = False
    """Whether a worker takes over a part of the busiest one's subjob when no work is left."""


def round_trips(m: int, prefetches: bool = False) -> SizingRule:
    """Return the rule that each subjob takes m round trips. Without prefetching, its efficiency is m / (m + 1).

    zlb's workers always prefetch, also under `--scheme round-trip`.
    """
    return SizingRule(
        f"m = {m}{' + prefetch' * prefetches}",
        lambda one, _left, _power, _work: one.estimate * m * one.rtt_ns / SECOND,
        ahead=prefetches,
    )


def static() -> SizingRule:
    """Return the rule that distributes all work at the start, by the first estimates."""
    return SizingRule("one share each", lambda one, _left, power, work: work.total * one.estimate / power + 1)


def fixed() -> SizingRule:
    """Return the rule with the best fixed duration of subjobs: sqrt(2 h T0), where h is the mean round trip."""
    rtt_s = RTT_NS / SECOND * exp(RTT_SIGMA**2 / 2)
    return SizingRule(
        "fixed tau*", lambda one, _left, _power, work: one.estimate * sqrt(2 * rtt_s * work.ideal_s)
    )


def factoring(x: float, prefetches: bool = True, steals: bool = False, name: str = "") -> SizingRule:
    """Return the rule of weighted adaptive factoring: a worker's share of the rest, over x (Hummel et al. 1992)."""

    def size(one: ModelWorker, left: int, power: float, _work: TotalWork) -> float:
        floor = one.estimate * FLOOR_RTTS * one.rtt_ns / SECOND
        return max(left * one.estimate / power / x, floor)

    name = name or f"factoring x = {x:g}{' + prefetch' * prefetches}{' + steal' * steals}"
    return SizingRule(name, size, prefetches=prefetches, steals=steals)


def production() -> SizingRule:
    """Return the rule of zlb's coordinators, see `protocols.search.coordinator.chunk_size` and `lease_scheduler`."""

    def size(one: ModelWorker, left: int, power: float, _work: TotalWork) -> float:
        return one.sizer.next_count(left, power, one.rtt_ns)

    return SizingRule("zlb", size, ahead=True, steals=True)


RULES = (
    *map(round_trips, (1, 2, 3, 4)),
    round_trips(1, prefetches=True),
    static(),
    fixed(),
    factoring(1, prefetches=False, name="GSS"),
    factoring(2, prefetches=False),
    factoring(2),
    factoring(3),
    factoring(4),
    factoring(3, steals=True),
    production(),
)
REFERENCE: dict[str, tuple[float | None, ...]] = {
    "m = 1": (100, 108, 100, 108),
    "m = 2": (50.6, 56.4, 50.1, 55.9),
    "m = 3": (33.3, None, 33.3, None),
    "m = 4": (25.6, 30.7, 25.1, 29.7),
    "one share each": (59, 64, 59, 68),
    "fixed tau*": (4.4, 13.1, 1.8, 7.7),
    "GSS": (30, 34, 30, 40),
    "factoring x = 2": (1.8, 8.7, 0.34, 5.2),
    "factoring x = 2 + prefetch": (0.61, 8.7, 0.12, 5.9),
    "factoring x = 3 + prefetch": (0.67, 4.8, 0.12, 4.2),
    "factoring x = 4 + prefetch": (0.64, 4.3, 0.12, 4.0),
    "factoring x = 3 + prefetch + steal": (0.67, 4.2, 0.12, 3.9),
}
"""The overhead of each rule in %: for 60 s, 60 s volatile, 343 s, 343 s volatile."""


@dataclass(frozen=True, slots=True)
class ChunkRow:
    """The results of a rule. Overheads are in % of `ideal_s`."""

    rule: Annotated[str, Column("rule")]
    ideal_s: Annotated[float, Column("T0", "{:g} s")]
    volatile: Annotated[bool, Column("volatile")]
    overhead: Annotated[float, Column("overhead", "{:.2f} %")]
    reference: Annotated[float | None, Column("reference", "{:g} %")]
    chunks: Annotated[float, Column("subjobs a worker", "{:.0f}")]
    """The mean number of subjobs of a worker."""
    seeds: int


class ChunkModel:
    """Simulates a job with one rule. Times are in ns. The coordinator answers immediately, half a round trip away."""

    def __init__(
        self, rule: SizingRule, ideal_s: float, volatile: bool, seed: int, workers: int = WORKERS
    ) -> None:
        rng, config = stream(seed, "chunks"), CoordinatorConfig()
        self.rule, self.workers = rule, []
        for number in range(workers):
            rate = draw_lognormal(rng, RATE, SIGMA)
            estimate = draw_lognormal(rng, rate, ESTIMATE_SIGMA)
            rtt_ns = int(draw_lognormal(rng, RTT_NS, RTT_SIGMA))
            speed: CpuSpeed = (
                DisturbedSpeed(rate, stream(seed, f"pace/{number}")) if volatile else SteadySpeed(rate)
            )
            self.workers.append(ModelWorker(number, speed, rtt_ns, estimate, ChunkSizer(config, estimate)))
        total = int(ideal_s * sum(one.speed.rate for one in self.workers))
        self.work = TotalWork(total, ideal_s)
        self.left = total
        self.power = sum(one.estimate for one in self.workers)
        self.ended_at = 0
        self._tail_ns = config.tail_ns
        self._heap: list[tuple[int, int, Callable[[int, ModelWorker], None], ModelWorker, int]] = []
        self._count = 0

    def overhead(self) -> float:
        """Simulate the job. Return how much longer than `ideal_s` it took, in %."""
        for one in self.workers:
            self._ask(0, one)
        while self._heap:
            now, _, act, one, version = heapq.heappop(self._heap)
            if version in (one.version, ANY):
                act(now, one)
        assert not self.left and not any(one.left(self.ended_at) for one in self.workers), (
            "work was left over"
        )
        return 100 * (self.ended_at / (self.work.ideal_s * SECOND) - 1)

    def _schedule(
        self, at: int, act: Callable[[int, ModelWorker], None], one: ModelWorker, version: int = ANY
    ) -> None:
        self._count += 1
        heapq.heappush(self._heap, (at, self._count, act, one, version))

    def _ask(self, now: int, one: ModelWorker) -> None:
        if not one.asking and not one.next_size:
            one.asking = True
            self._schedule(now + one.rtt_ns // 2, self._answer, one)

    def _answer(self, now: int, one: ModelWorker) -> None:
        """Handle a request at the coordinator."""
        one.asking = False
        size = min(self.left, max(1, int(self.rule.size(one, self.left, self.power, self.work))))
        self.left -= size
        here_at = now + one.rtt_ns // 2
        if not size and self.rule.steals:
            size, here_at = self._steal(now, one)
        if size:
            one.next_size, one.next_at = size, here_at
            one.chunks += 1
            if not one.size:
                self._begin(now, one)
        elif self.rule.steals and any(other.size for other in self.workers):
            one.asking = True
            self._schedule(now + ASK_AGAIN_NS, self._answer, one)

    def _begin(self, now: int, one: ModelWorker) -> None:
        one.size, one.next_size = one.next_size, 0
        one.began_at = max(now, one.next_at)
        self._update_end(one)
        if self.rule.ahead:
            self._schedule(one.began_at, self._ask, one)
        elif self.rule.prefetches:
            self._schedule(max(one.ends_at - int(ASK_RTTS * one.rtt_ns), one.began_at), self._ask, one)

    def _update_end(self, one: ModelWorker) -> None:
        one.version += 1
        one.ends_at = one.speed.find_end(one.began_at, one.size)
        self._schedule(one.ends_at, self._end, one, one.version)

    def _end(self, now: int, one: ModelWorker) -> None:
        self.ended_at = max(self.ended_at, now)
        busy_ns = max(1, now - one.began_at)
        if one.size:
            before, measured = one.estimate, one.size * SECOND / busy_ns
            one.estimate = (1 - SMOOTHING) * before + SMOOTHING * measured
            self.power += one.estimate - before
            one.sizer.add_run(one.size, busy_ns)
            one.sizer.allow_double(one.size)
        one.size = 0
        if one.next_size:
            self._begin(now, one)
        else:
            self._ask(now, one)

    def _steal(self, now: int, thief: ModelWorker) -> tuple[int, int]:
        """Return how much `thief` gets from the busiest worker, and when; 0 if it is not worth the messages."""
        left = {one.number: one.left(now) for one in self.workers if one.size and one is not thief}
        if not left:
            return 0, 0
        eta_ns = {number: left[number] * SECOND / self.workers[number].estimate for number in left}
        busiest = max(eta_ns, key=lambda number: (eta_ns[number], -number))
        victim = self.workers[busiest]
        mine_ns = thief.left(now) * SECOND / thief.estimate
        together = thief.estimate + victim.estimate
        gap_ns, worth_ns = eta_ns[busiest] - mine_ns, SPLIT_RTTS * (thief.rtt_ns + victim.rtt_ns)
        if self.rule.ahead:
            worth_ns += 2 * self._tail_ns
        if gap_ns <= worth_ns:
            return 0, 0
        told_at = now + victim.rtt_ns // 2  # the victim continues until then
        size = int(gap_ns / SECOND * thief.estimate * victim.estimate / together)
        size = min(size, victim.left(told_at))
        here_at = now + victim.rtt_ns + thief.rtt_ns // 2
        from_next = min(size, victim.next_size)
        victim.next_size -= from_next
        if size > from_next:
            victim.size -= size - from_next
            self._update_end(victim)
        return size, here_at


def run(
    say: Say,
    rules: Sequence[SizingRule] = RULES,
    ideal_s: Sequence[float] = IDEAL_S,
    seeds: Sequence[int] = SEEDS,
    workers: int = WORKERS,
) -> list[ChunkRow]:
    """Return a row for each rule, `ideal_s`, and with and without slow-downs."""
    rows = []
    for rule, ideal, volatile in product(rules, ideal_s, (False, True)):
        models = [ChunkModel(rule, ideal, volatile, seed, workers) for seed in seeds]
        overhead = mean(model.overhead() for model in models)
        known = REFERENCE.get(rule.name)
        reference = (
            None if known is None or ideal not in IDEAL_S else known[2 * IDEAL_S.index(ideal) + volatile]
        )
        chunks = mean(one.chunks for model in models for one in model.workers)
        rows.append(ChunkRow(rule.name, ideal, volatile, overhead, reference, chunks, len(models)))
        say(f"{rule.name}, {ideal:g} s{', volatile' * volatile}: {overhead:.2f} %")
    return rows


def draw(rows: Sequence[ChunkRow], axes: Any) -> None:
    """Plot the overheads as bars, and the references as marks."""
    rules = list(dict.fromkeys(row.rule for row in rows))
    settings = list(dict.fromkeys((row.ideal_s, row.volatile) for row in rows))
    height = 0.8 / len(settings)
    for i, (ideal, volatile) in enumerate(settings):
        mine = [row for row in rows if (row.ideal_s, row.volatile) == (ideal, volatile)]
        at = [rules.index(row.rule) + i * height for row in mine]
        label = f"job of {ideal:g} s{', slowdowns' * volatile}"
        axes.barh(at, [max(row.overhead, 0.01) for row in mine], height, label=label)
        mark_bars(axes, at, [row.reference for row in mine], "k|", label=None if i else "independent model")
    axes.set_yticks([n + 0.4 - height / 2 for n in range(len(rules))], rules)
    label_log_bars(axes, 0.05, "time above the ideal, %")
    axes.legend(fontsize=9)


STUDY = Study(ChunkRow, run, draw, "a model with zlb's sizing rule")
