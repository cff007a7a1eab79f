"""Collects what the trackers know of a job, page by page, for the coordinator that continues it."""

from zlb.core.ids import NodeId
from zlb.core.interval_set import count_integers
from zlb.core.work import Hit
from zlb.protocols.search.coordinator.checkpoints import ResumedState
from zlb.protocols.search.verification.authorship import Authorship
from zlb.protocols.search.verification.credit import list_authors
from zlb.protocols.tracker.commands import read_authored, read_spans
from zlb.protocols.tracker.queries import HISTORY_PAGE, HistoryPage, Resumption


class JobHistory:
    """The work of a job's earlier coordinators: its `resumption`, and the pages that follow that."""

    def __init__(self, resumption: Resumption) -> None:
        self.resumption = resumption
        self.credit = {NodeId(node): count for node, count in (*resumption.credit, *resumption.searchers)}
        self.position: int | None = 0 if resumption.has_history else None
        """Where the next page begins; None once there is no other."""
        self._hits: list[int] | None = [] if resumption.has_history else None
        self._authorship = Authorship()

    def add(self, page: HistoryPage | None) -> None:
        """None stands for a new leader whose release has no pages. Without all hits, authors are of no use."""
        assert self.position is not None and self._hits is not None
        if page is None:
            self.position = self._hits = None
            self._authorship = Authorship()
            return
        self._hits += page.hits
        self._authorship.extend(read_authored(page.authored))
        is_full = HISTORY_PAGE in (len(page.hits), len(page.authored))
        self.position = self.position + HISTORY_PAGE if is_full else None

    def resume(self) -> ResumedState:
        told = self.resumption
        return ResumedState(
            done=read_spans(told.done),
            hits=told.hits if self._hits is None else len(self._hits),
            lowest=None if told.lowest is None else Hit(*told.lowest),
            tested=told.tested,
            recomputed=told.recomputed,
            loose=told.loose if self._hits is None else tuple(self._hits),
            authors=self._list_other_authors(),
            authored=tuple(self._authorship),
            ranked=tuple(Hit(*pair) for pair in told.ranked),
        )

    def find_unattributed_cheat(self) -> NodeId | None:
        """Return an accused worker that has credit for more than its known ranges."""
        accused = (NodeId(accusation.node) for accusation in self.resumption.accused)
        return next((node for node in accused if self._count_unattributed(node) > 0), None)

    def _count_unattributed(self, node: NodeId) -> int:
        return self.credit.get(node, 0) - self._authorship.measure(node)

    def _list_other_authors(self) -> tuple[str, ...] | None:
        """Return who may have searched the ranges whose authors are not known; None: anybody."""
        known = sorted({author for author, _, _ in self._authorship})
        done = count_integers(read_spans(self.resumption.done))
        rest = {node: self._count_unattributed(node) for node in (*self.credit, *known)}
        if min(rest.values(), default=0) >= 0:
            return list_authors(rest, done - sum(map(self._authorship.measure, known)))
        # Some credit is late, or was passed on to subworkers, so it does not tell whose ranges are all known.
        credited = list_authors(self.credit, done)
        return None if credited is None else tuple(sorted({*credited, *known}))
