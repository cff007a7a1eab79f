"""Remembers which subworker searched which integers until they are reported, so that the coordinator can credit it."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from itertools import islice

from msgspec.structs import replace

from zlb.core.ids import Span
from zlb.core.interval_set import IntervalSet
from zlb.core.limits import SUBWORKER_SPANS_MAX
from zlb.wire.messages import LeaseReport, SubworkerInterval


class SubworkerSpans:
    """Holds as many intervals as one report can name. Beyond that, the oldest count as our own work."""

    def __init__(self) -> None:
        self._spans: dict[str, IntervalSet] = {}

    def add(self, node: str, span: Span) -> None:
        self._spans.setdefault(node, IntervalSet()).add(*span)

    def add_report(self, sender: str, part: LeaseReport, accepted: Iterable[Span]) -> None:
        """Attribute the accepted spans of a report to the subworkers that it names, and the rest to its sender."""
        rest = IntervalSet(accepted)
        for interval in part.subworkers:
            for span in rest.remove(*interval.span):
                self.add(interval.node, span)
        for span in rest:
            self.add(sender, span)
        excess = sum(map(len, self._spans.values())) - SUBWORKER_SPANS_MAX
        while excess > 0:
            excess -= len(self._spans.pop(next(iter(self._spans))))

    def annotate(self, parts: list[LeaseReport]) -> tuple[LeaseReport, ...]:
        """Name the subworkers in the parts of an outgoing report, and forget those spans."""
        if not self._spans:
            return tuple(parts)
        annotated, room = [], SUBWORKER_SPANS_MAX
        for part in parts:
            intervals = tuple(islice(self._take(part), room))
            room -= len(intervals)
            annotated.append(replace(part, subworkers=intervals))
        self._spans = {node: spans for node, spans in self._spans.items() if spans}
        return tuple(annotated)

    def _take(self, part: LeaseReport) -> Iterator[SubworkerInterval]:
        for done in part.done:
            for node, spans in self._spans.items():
                for start, stop in spans.remove(*done.span):
                    yield SubworkerInterval(start, stop - start, node)
