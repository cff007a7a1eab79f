"""Remembers which subworker searched which integers until they are reported, so that the coordinator can credit it."""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Iterable
from operator import itemgetter

from msgspec.structs import replace

from zlb.core.ids import Span
from zlb.core.interval_set import IntervalSet
from zlb.core.limits import SUBWORKER_SPANS_MAX
from zlb.wire.messages import LeaseReport, SubworkerInterval

_get_start, _get_stop = itemgetter(0), itemgetter(1)


class SubworkerSpans:
    """Holds as many intervals as one report can name. Beyond that, the lowest count as our own work."""

    def __init__(self) -> None:
        self._spans: list[tuple[int, int, str]] = []
        """Start, stop and subworker; sorted and disjoint, so that no step takes a pass over all subworkers."""

    def add(self, node: str, span: Span) -> None:
        start, stop = span
        spans = self._spans
        at = bisect_right(spans, start, key=_get_stop)
        if at < len(spans) and spans[at][0] < stop:  # searched again, after a lease was cancelled
            self._take(start, stop)
            at = bisect_right(spans, start, key=_get_stop)
        if at and spans[at - 1][1:] == (start, node):
            spans[at - 1] = spans[at - 1][0], stop, node
        else:
            spans.insert(at, (start, stop, node))
        del spans[:-SUBWORKER_SPANS_MAX]

    def add_report(self, sender: str, part: LeaseReport, accepted: Iterable[Span]) -> None:
        """Attribute the accepted spans of a report to the subworkers that it names, and the rest to its sender."""
        if part.subworkers:
            accepted = rest = IntervalSet(accepted)
            for interval in part.subworkers:
                for span in rest.remove(*interval.span):
                    self.add(interval.node, span)
        for span in accepted:
            self.add(sender, span)

    def annotate(self, parts: list[LeaseReport]) -> tuple[LeaseReport, ...]:
        """Name the subworkers in the parts of an outgoing report, and forget those spans."""
        if not self._spans:
            return tuple(parts)
        annotated, room = [], SUBWORKER_SPANS_MAX
        for part in parts:
            intervals = [interval for done in part.done for interval in self._take(*done.span)][:room]
            room -= len(intervals)
            annotated.append(replace(part, subworkers=tuple(intervals)) if intervals else part)
        return tuple(annotated)

    def _take(self, start: int, stop: int) -> list[SubworkerInterval]:
        """Remove and return what lies between `start` and `stop`."""
        first = bisect_right(self._spans, start, key=_get_stop)
        last = bisect_left(self._spans, stop, first, key=_get_start)
        taken, kept = [], []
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
