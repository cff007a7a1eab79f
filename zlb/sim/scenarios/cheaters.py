"""Simulates machines that cheat: they skip work, invent or withhold results, or exaggerate their speed.

Which integers they cheat about depends only on the integers and on the name of the machine or its group. So it does not
matter how a coordinator divides a job, and machines that collude report the same false results.
"""

from collections.abc import Mapping
from dataclasses import dataclass

from zlb.core.ids import Span
from zlb.core.limits import RATE_MAX
from zlb.core.work import Hit, Pattern, Searched, SearchRange
from zlb.sim.engine.cpu import ActiveRun, Cpu
from zlb.sim.engine.cpu_speed import CpuSpeed
from zlb.sim.engine.faults import stream
from zlb.sim.engine.known_hits import KnownHits, digest, splitmix64, word

STRIPS = 16
"""The number of pieces that are skipped in a cell: few, to be fast, but enough that every block has some."""
UNIT = 1 << 64


@dataclass(frozen=True, slots=True)
class SimulatedCheat:
    """How a machine cheats; without arguments it is honest. It decides for each cell of integers whether to cheat."""

    cell: int = 1 << 16
    """The number of integers in a cell."""
    rate: float = 1.0
    """The share of cells in which it cheats. Machines that rarely cheat are detected late (Sarmenta 2001)."""
    skips: float = 0.0
    """The share of such a cell that is reported as searched, and was not."""
    stretch: bool = False
    """Whether one piece at the end of the cell is skipped; if not, `STRIPS` pieces, evenly distributed."""
    idles: bool = False
    """Whether it waits for as long as the skipped work would take, so that its speed does not look suspicious."""
    forges_hits: float = 0.0
    """Probability of a false hit in such a cell."""
    forges_samples: float = 0.0
    """The number of false samples, as a share of the true ones."""
    withholds: float = 0.0
    """The share of hits in such a cell that is not reported."""
    boasts: float = 1.0
    """The factor by which it exaggerates its speed: in measurements, and in the times that it reports for runs."""
    stalls_at: int | None = None
    """From this time in ns on it starts no run, but still answers, like a peer whose slots are taken by long calls."""
    group: str = ""
    """Machines of the same group report the same false results. Empty: it has no group."""


class CheatingCpu(Cpu):
    """The CPU of the machine `name`, which cheats as `cheat` says."""

    def __init__(
        self,
        slots: int,
        speed: float | CpuSpeed,
        known_hits: Mapping[bytes, KnownHits],
        cheat: SimulatedCheat,
        seed: int,
        name: str,
    ) -> None:
        super().__init__(slots, speed, known_hits)
        self.cheat = cheat
        self._salt = stream(seed, f"cheat/{cheat.group or name}").randrange(UNIT)

    def cheats_about(self, n: int) -> bool:
        """Return whether it cheats in the cell of `n`."""
        return self._draw(n // self.cheat.cell, 0) < self.cheat.rate

    def _start_waiting(self, now: int) -> None:
        if self.cheat.stalls_at is None or now < self.cheat.stalls_at:
            super()._start_waiting(now)

    def _report_rate(self) -> float:
        return min(self.speed.rate * self.cheat.boasts, RATE_MAX)

    def _find_hashed(self, start: int, stop: int) -> list[Span]:
        cheat = self.cheat
        if not cheat.skips or not cheat.rate:
            return [(start, stop)]
        spans: list[Span] = []
        for first in range(start - start % cheat.cell, stop, cheat.cell):
            for low, high in self._list_hashed_in_cell(first):
                low = max(low, start)
                high = min(high, stop)
                if low < high and spans and spans[-1][1] == low:
                    spans[-1] = spans[-1][0], high
                elif low < high:
                    spans.append((low, high))
        return spans

    def _list_hashed_in_cell(self, first: int) -> list[Span]:
        cell = self.cheat.cell
        after = first + self.cheat.cell
        if not self.cheats_about(first):
            return [(first, after)]
        strips = 1 if self.cheat.stretch else min(STRIPS, cell)
        size = cell // strips
        kept = round(size * (1 - self.cheat.skips))
        return [(first + i * size, first + i * size + kept) for i in range(strips)]

    def _count_busy(self, count: int, reported: int) -> int:
        return reported if self.cheat.idles else count

    def _find_reached(self, going: ActiveRun, count: int) -> int:
        return going.search.start + count if self.cheat.idles else super()._find_reached(going, count)

    def _report(self, search: SearchRange, outcome: Searched) -> Searched:
        cheat = self.cheat
        start = search.start
        stop = outcome.stopped_at
        hits = [hit for hit in outcome.hits if not self._is_withheld(hit.n)]
        if cheat.forges_hits:
            for cell in range(start // cheat.cell, -(-stop // cheat.cell)):
                n = cell * cheat.cell + cheat.cell // 2
                known = any(hit.n == n for hit in outcome.hits)
                if (
                    start <= n < stop
                    and not known
                    and self.cheats_about(n)
                    and self._draw(n, 1) < cheat.forges_hits
                ):
                    hits.append(Hit(n, digest(n)))
        told = tuple(
            self._add_forged(pattern, mine, start, stop)
            for pattern, mine in zip(search.patterns, outcome.samples, strict=True)
        )
        busy_ns = max(1, int(outcome.busy_ns / cheat.boasts))
        return Searched(stop, tuple(sorted(hits)[: search.hits_max]), busy_ns, told)

    def _is_withheld(self, n: int) -> bool:
        return bool(self.cheat.withholds) and self.cheats_about(n) and self._draw(n, 2) < self.cheat.withholds

    def _add_forged(self, pattern: Pattern, told: tuple[int, ...], start: int, stop: int) -> tuple[int, ...]:
        """Return the true samples and false ones, which are integers next to some of them."""
        forged = {
            n + 1
            for n in told
            if self.cheats_about(n)
            and n + 1 < stop
            and self._draw(n, 3) < self.cheat.forges_samples
            and word(n + 1) & pattern.mask != pattern.value
        }
        if self.cheat.forges_samples and not told and start < stop and self.cheats_about(start):
            forged.add(start)  # as there is no true one
        return tuple(sorted(forged | set(told)))

    def _draw(self, about: int, what: int) -> float:
        """Return a random number in `[0, 1)`, always the same for the same arguments and group."""
        return splitmix64(self._salt ^ splitmix64(about * 4 + what)) / UNIT
