"""Counters for Prometheus that never decrease, although peers restart and leave."""

from collections import Counter
from collections.abc import Mapping

from zlb.core.ids import NodeId
from zlb.core.limits import CREDITED_TOLD_MAX
from zlb.nodes.dashboard import ReportedNode


class GridTotals:
    """Adds up by how much each peer's own counts of `done` and `failed` calls and `searched` integers have grown."""

    def __init__(self) -> None:
        self.grid = Counter[str](done=0, failed=0, searched=0)
        self.by_peer: dict[str, Counter[str]] = {}
        self._reported: dict[str, Counter[str]] = {}

    def update(self, nodes: Mapping[NodeId, ReportedNode]) -> None:
        for node, (status, _, _) in nodes.items():
            done, failed = status.call_totals or (0, 0)
            counts = Counter(done=done, failed=failed, searched=status.tested)
            before = self._reported.pop(node, Counter())
            growth = counts - before if counts >= before else counts  # it has restarted
            self._reported[node] = counts
            self.grid.update(growth)
            if status.call_totals:
                self.by_peer.setdefault(node, Counter()).update(growth)
        for oldest in list(self._reported)[:-CREDITED_TOLD_MAX]:
            del self._reported[oldest]
            self.by_peer.pop(oldest, None)
