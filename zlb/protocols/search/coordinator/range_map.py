"""A fixed-size picture of a job: who searched each part, and which parts had to be leased again.

The job's spans are laid end to end and cut into at most `MAP_CELLS` cells. Of a huge job only the beginning is shown,
and the cells double in size whenever work passes the last one.
"""

from bisect import bisect_right
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from itertools import accumulate

from zlb.core.ids import NodeId, Span
from zlb.core.limits import MAP_CELLS

LEASED, DONE, REDONE = 1, 2, 4
FLAG_BITS = 3
"""A drawn cell has these flags in its low bits, and above them its worker's number, or 0 if that is unknown."""
FIRST_CELL_MAX = 1 << 26
"""A few seconds of one core."""


class RangeMap:
    def __init__(self, spans: Iterable[Span]) -> None:
        spans = list(spans)
        self._starts = [start for start, _ in spans]
        *self._offsets, self._size = accumulate((stop - start for start, stop in spans), initial=0)
        self.cell_size = max(1, -(-self._size // MAP_CELLS))
        while self.cell_size > FIRST_CELL_MAX:
            self.cell_size = -(-self.cell_size // 2)
        self._owners: dict[int, tuple[NodeId, int]] = {}
        """Each cell's leader and its lead, in a Boyer-Moore majority vote weighted by integers."""
        self._redone: set[int] = set()

    def add_done(self, worker: NodeId, spans: Iterable[Span]) -> None:
        for cell, count in self._split(spans):
            self._vote(cell, worker, count)

    def add_redone(self, spans: Iterable[Span]) -> None:
        for cell, _ in self._split(spans):
            self._redone.add(cell)
            self._owners.pop(cell, None)

    def draw(
        self, done: Iterable[Span], leased: Iterable[tuple[NodeId, Span]], numbers: Mapping[str, int]
    ) -> tuple[int, ...]:
        """Return the cells. `numbers` are those of the workers, from 1."""
        done, leased = list(done), list(leased)
        for span in (*done[-1:], *(span for _, span in leased)):
            self._locate(span)  # so that the scale is final
        filled = Counter[int]()
        for cell, count in self._split(done):
            filled[cell] += count
        holders = {cell: worker for worker, span in leased for cell, _ in self._split([span])}
        cells = []
        for cell in range(min(MAP_CELLS, -(-self._size // self.cell_size))):
            value = 0
            if cell in holders and 2 * filled[cell] < self.cell_size:
                value = numbers.get(holders[cell], 0) << FLAG_BITS | LEASED
            elif cell in filled:
                value = numbers.get(self._owners.get(cell, ("", 0))[0], 0) << FLAG_BITS | DONE
            cells.append(value | REDONE * (cell in self._redone))
        return tuple(cells)

    def _split(self, spans: Iterable[Span]) -> Iterator[tuple[int, int]]:
        """Yield the cells that the spans touch, with the number of integers in each."""
        for span in spans:
            low, high = self._locate(span)
            size = self.cell_size
            for cell in range(low // size, (high - 1) // size + 1):
                yield cell, min(high, (cell + 1) * size) - max(low, cell * size)

    def _locate(self, span: Span) -> Span:
        """Return a span's position in the job, and zoom out until the map contains it."""
        index = bisect_right(self._starts, span[0]) - 1
        shift = self._offsets[index] - self._starts[index]
        while span[1] + shift > self.cell_size * MAP_CELLS:
            self.cell_size *= 2
            self._redone = {cell // 2 for cell in self._redone}
            owners, self._owners = self._owners, {}
            for cell, (worker, lead) in owners.items():
                self._vote(cell // 2, worker, lead)
        return span[0] + shift, span[1] + shift

    def _vote(self, cell: int, worker: NodeId, count: int) -> None:
        owner, lead = self._owners.get(cell, (worker, 0))
        lead += count if owner == worker else -count
        self._owners[cell] = (owner, lead) if lead > 0 else (worker, -lead)
