"""Remembers which subworker searched which orphaned results until they are reported. A `Piece` names its own author."""

from bisect import bisect_left, bisect_right
from operator import itemgetter

from zlb.core.ids import Span
from zlb.core.limits import INTEGERS_MAX
from zlb.wire.messages import SubworkerInterval

_get_start, _get_stop = itemgetter(0), itemgetter(1)


class SubworkerSpans:
    """The author of each integer, as far as that is a subworker. Of two authors the later one counts."""

    def __init__(self) -> None:
        self._spans: list[tuple[int, int, str]] = []
        """Start, stop and subworker; sorted and disjoint, so that no step takes a pass over all subworkers."""

    def __len__(self) -> int:
        return len(self._spans)

    def add(self, node: str, span: Span) -> None:
        start, stop = span
        spans = self._spans
        at = bisect_right(spans, start, key=_get_stop)
        if at < len(spans) and spans[at][0] < stop:  # searched again
            self.take(start, stop)
            at = bisect_right(spans, start, key=_get_stop)
        if at and spans[at - 1][1:] == (start, node):
            spans[at - 1] = spans[at - 1][0], stop, node
        else:
            spans.insert(at, (start, stop, node))

    def find_stop(self, count: int) -> int:
        """Return the integer below which there are at most `count` intervals."""
        if len(self._spans) <= count:
            return INTEGERS_MAX
        return self._spans[count][0]

    def take(self, start: int, stop: int) -> list[SubworkerInterval]:
        """Remove and return what lies between `start` and `stop`."""
        first = bisect_right(self._spans, start, key=_get_stop)
        last = bisect_left(self._spans, stop, first, key=_get_start)
        taken = []
        kept = []
        for low, high, node in self._spans[first:last]:
            if low < start:
                kept.append((low, start, node))
                low = start
            if high > stop:
                kept.append((stop, high, node))
                high = stop
            taken.append(SubworkerInterval(low, high - low, node))
        self._spans[first:last] = kept
        return taken
