"""Simulates the slots of a machine, which search ranges in virtual time. It stands for `drivers.kernel_threads`."""

from collections import deque
from collections.abc import Mapping
from dataclasses import dataclass
from operator import add

from zlb.core.ids import RunId, Span
from zlb.core.interval_set import count_integers
from zlb.core.work import Hit, Measure, Measured, Outcome, Searched, SearchRange, Work, WorkFailed
from zlb.sim.engine.cpu_speed import CpuSpeed, SteadySpeed
from zlb.sim.engine.known_hits import KnownHits, SampleFinder, SparseSamples, digest

START_NS = 20_000
"""The time that a run takes in addition to its hashing."""


@dataclass(slots=True)
class ActiveRun:
    """A run that occupies a slot. Only the integers in `spans` are hashed, in that order."""

    search: SearchRange
    started_at: int
    stops_at: int
    spans: list[Span]
    ends_at: int


class Cpu:
    """A simulated processor with `slots` slots of the same speed, a `CpuSpeed` or simply integers a second.

    Runs begin in the order they came.

    The world calls `next_at`, and then `finish` at that time. Runs that end at the same time are ordered by their ids.
    Subclasses may hash less than they report, or report other results (`scenarios.cheaters`).
    """

    start_ns = START_NS

    def __init__(self, slots: int, speed: float | CpuSpeed, known_hits: Mapping[bytes, KnownHits]) -> None:
        self.slots = slots
        self.speed: CpuSpeed = SteadySpeed(speed) if isinstance(speed, int | float) else speed
        self._known_hits = known_hits
        """The hits of each job, by its packed kernel parameters."""
        self._active: dict[RunId, ActiveRun] = {}
        self._waiting: deque[tuple[RunId, SearchRange]] = deque()
        self._stopped: dict[RunId, Outcome] = {}
        self._measuring: dict[RunId, int] = {}
        self._hashed_by_ended = 0
        self._samples = SampleFinder()

    def count_hashed(self, now: int) -> int:
        """Return the integers that were hashed by `now`, whether they are reported or not."""
        active = [
            min(self.speed.count_tests(run.started_at, now), count_integers(run.spans))
            for run in self._active.values()
            if run.started_at <= now
        ]
        return self._hashed_by_ended + sum(active)

    def run(self, now: int, run_id: RunId, work: Work) -> None:
        """Start or queue a run. A measurement takes its time without a slot."""
        match work:
            case SearchRange():
                self._waiting.append((run_id, work))
                self._start_waiting(now)
            case Measure(aim_ns=aim_ns):
                self._measuring[run_id] = now + aim_ns

    def stop(self, now: int, run_id: RunId) -> None:
        """End a run early. Its outcome is what it has done until now."""
        if self._measuring.pop(run_id, None) is not None:
            self._stopped[run_id] = WorkFailed("stopped")
        active = self._active.pop(run_id, None)
        if active is not None:
            now = max(now, active.started_at)  # a device may still be compiling
            count = self.speed.count_tests(active.started_at, now)
            stopped_at = min(self._find_reached(active, count), active.stops_at)
            self._stopped[run_id] = self._make_outcome(active, stopped_at, now - active.started_at)
            self._start_waiting(now)
            return
        for item in self._waiting:
            if item[0] == run_id:
                self._waiting.remove(item)
                self._stopped[run_id] = Searched(item[1].start, (), 0)
                return

    def next_at(self) -> int | None:
        """Return when the next run ends; None if there is none."""
        if self._stopped:
            return 0
        at = min(self._measuring.values()) if self._measuring else None
        for active in self._active.values():
            if at is None or active.ends_at < at:
                at = active.ends_at
        return at

    def finish(self, now: int) -> tuple[RunId, Outcome]:
        """Remove the run that ended first. Return its id and outcome."""
        for run_id in self._stopped:
            return run_id, self._stopped.pop(run_id)
        ends = [(active.ends_at, run_id) for run_id, active in self._active.items()]
        _, run_id = min(ends + [(at, run_id) for run_id, at in self._measuring.items()])
        if self._measuring.pop(run_id, None) is not None:
            return run_id, Measured(self._report_rate())
        active = self._active.pop(run_id)
        self._start_waiting(now)
        return run_id, self._make_outcome(active, active.stops_at, active.ends_at - active.started_at)

    # -- what subclasses may override

    def _report_rate(self) -> float:
        """Return the result of a measurement, in integers a second."""
        return self.speed.rate

    def _find_hashed(self, start: int, stop: int) -> list[Span]:
        """Return the spans of a run that are hashed, ascending: all of it."""
        return [(start, stop)]

    def _count_busy(self, count: int, _reported: int) -> int:
        """Return for how many integers' time a run keeps a slot busy that hashes `count` of them."""
        return count

    def _report(self, search: SearchRange, outcome: Searched) -> Searched:
        """Return the outcome that a node is given: the true one."""
        return outcome

    # -- helpers

    def _start_waiting(self, now: int) -> None:
        while self._waiting and len(self._active) < self.slots:
            run_id, search = self._waiting.popleft()
            stops_at = search.stop
            spans = self._find_hashed(search.start, search.stop)
            hits = self._list_hits(search, spans)
            if len(hits) >= search.hits_max:
                stops_at = hits[search.hits_max - 1] + 1
            count = sum(min(stop, stops_at) - start for start, stop in spans if start < stops_at)
            ends_at = self.speed.find_end(
                now + self.start_ns, self._count_busy(count, stops_at - search.start)
            )
            self._active[run_id] = ActiveRun(search, now, stops_at, spans, ends_at)

    def _find_reached(self, active: ActiveRun, count: int) -> int:
        """Return the first integer that a run has not passed when it has hashed `count` of them."""
        for start, stop in active.spans:
            if count < stop - start:
                return start + count
            count -= stop - start
        return active.search.stop

    def _list_hits(self, search: SearchRange, spans: list[Span]) -> list[int]:
        known_hits = self._known_hits.get(search.params)
        return [n for span in spans for n in known_hits.list_between(*span)] if known_hits is not None else []

    def _make_outcome(self, active: ActiveRun, stopped_at: int, busy_ns: int) -> Searched:
        search = active.search
        spans = [(low, min(high, stopped_at)) for low, high in active.spans if low < stopped_at]
        self._hashed_by_ended += count_integers(spans)
        found_samples: tuple[tuple[int, ...], ...] = ()
        if search.patterns:
            found_samples = ((),) * len(search.patterns)
            known_hits = self._known_hits.get(search.params)
            finder = known_hits if isinstance(known_hits, SparseSamples) else self._samples
            for start, stop in spans:
                found = finder.find(search.patterns, start, stop)
                found_samples = tuple(map(add, found_samples, found, strict=False))
        hits = tuple(Hit(n, digest(n)) for n in self._list_hits(search, spans))
        return self._report(search, Searched(stopped_at, hits, busy_ns, found_samples))
