"""Chooses the name under which a certificate lists searched integers.

A hub's subworkers get short, interleaved ranges, so naming each takes a row per subjob, where one row would cover the
hub's whole lease. Trackers keep only so many rows, and a job with more has no certificate at all. So subworkers are
named up to a budget. After that, all that hubs report goes into common rows.
"""

from collections.abc import Sequence

from zlb.core.ids import NodeId, Span
from zlb.core.limits import SUBWORKER_ROWS_MAX, TRACKED_SUBWORKER_ROWS_MAX
from zlb.protocols.search.verification.credit import OTHERS


class RowNames:
    """The budget of one coordinator. `epoch` is 0 without trackers, and grows with each change of coordinator."""

    def __init__(self, epoch: int, names_subworkers: bool) -> None:
        # Each successor gets half as much, so that all of them together stay within the bound.
        self._rows_left = TRACKED_SUBWORKER_ROWS_MAX >> epoch if epoch else SUBWORKER_ROWS_MAX
        self._names_subworkers = names_subworkers
        self._hubs: set[NodeId] = set()
        self._stops: dict[NodeId, int] = {}
        """Where each subworker's last row ends. A span that begins there only lengthens it."""

    def choose(self, sender: NodeId, author: NodeId, spans: Sequence[Span]) -> NodeId:
        """Return the name for these new spans, which `sender` has reported."""
        if author != sender:
            if not self._names_subworkers:
                return sender
            self._hubs.add(sender)
        if self._rows_left <= 0:
            return OTHERS if sender in self._hubs else author
        if author != sender:
            for start, stop in spans:
                if self._stops.get(author) != start:
                    self._rows_left -= 1
                self._stops[author] = stop
        return author
