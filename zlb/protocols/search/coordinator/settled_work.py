"""Remembers who has searched the integers that are done, so that all work of a cheat can be repeated.

That is not known of integers that the `Authorship` of earlier coordinators lacks, nor once the record is full. Only the
names of their authors are kept then. If one of those is caught, none of these integers can be believed.
"""

from array import array
from collections.abc import Callable, Iterable, Sequence

from zlb.core.ids import NodeId, Span
from zlb.core.interval_set import IntervalSet
from zlb.core.limits import SETTLED_ENTRIES_MAX, WORKERS_PER_JOB_MAX
from zlb.protocols.search.verification.authorship import Authored


class SettledWork:
    """The merged ranges and the hits of each author. `earlier` integers are by `earlier_authors`; None: by anybody."""

    def __init__(self, earlier: Iterable[Span], earlier_authors: Iterable[str] | None) -> None:
        self.spans: dict[NodeId, IntervalSet] = {}
        """By author, to be read only."""
        self._hits: dict[NodeId, array[int]] = {}
        self._entries = 0
        """The number of ranges and hits in these two."""
        self.inherited: dict[NodeId, IntervalSet] = {}
        """By author, to be read only: what was searched under earlier coordinators."""
        self._unattributed = IntervalSet(earlier)
        self._unattributed_authors = None if earlier_authors is None else set(earlier_authors)
        """Who may have searched `_unattributed`; None: anybody."""
        if not self._unattributed:
            self._unattributed_authors = set()

    def inherit(self, authored: Iterable[Authored]) -> None:
        """Learn the authors of some of the `earlier` integers."""
        for author, start, stop in authored:
            for span in self._unattributed.remove(start, stop):
                self.inherited.setdefault(author, IntervalSet()).add(*span)
        if not self._unattributed:
            self._unattributed_authors = set()

    @property
    def has_unattributed(self) -> bool:
        return bool(self._unattributed)

    def add(self, author: NodeId, spans: Iterable[Span], hits: Sequence[int]) -> None:
        if self._entries >= SETTLED_ENTRIES_MAX:
            self._add_unattributed(author, spans)
            return
        own = self.spans.setdefault(author, IntervalSet())
        self._entries -= len(own)
        for start, stop in spans:
            own.add(start, stop)
        self._entries += len(own) + len(hits)
        self._hits.setdefault(author, array("Q")).extend(hits)

    def take(self, author: NodeId) -> tuple[IntervalSet, list[int]]:
        """Remove and return the ranges and the hits of an author."""
        spans = self.spans.pop(author, IntervalSet())
        hits = list(self._hits.pop(author, ()))
        self._entries -= len(spans) + len(hits)
        return spans, hits

    def may_hide(self, is_caught: Callable[[NodeId], bool]) -> bool:
        """Return whether a caught author may have searched integers that are not attributed to it."""
        if not self._unattributed:
            return False
        if self._unattributed_authors is None:
            return True
        return any(is_caught(NodeId(name)) for name in self._unattributed_authors)

    def take_inherited(self, is_caught: Callable[[NodeId], bool]) -> IntervalSet:
        """Remove and return what caught authors have searched under earlier coordinators."""
        caught = list(filter(is_caught, self.inherited))
        return IntervalSet(span for author in caught for span in self.inherited.pop(author))

    def take_unattributed(self) -> IntervalSet:
        taken = self._unattributed
        self._unattributed, self._unattributed_authors = IntervalSet(), set()
        return taken

    def list_authors(self) -> set[str] | None:
        """Return all who may have searched any of these integers; None: anybody."""
        if self._unattributed_authors is None:
            return None
        return {*self._unattributed_authors, *self.spans, *self.inherited}

    def remove(self, start: int, stop: int) -> None:
        """Forget integers that the job no longer wants."""
        for spans in (self._unattributed, *self.inherited.values()):
            spans.remove(start, stop)
        for spans in self.spans.values():
            self._entries -= len(spans)
            spans.remove(start, stop)
            self._entries += len(spans)

    def _add_unattributed(self, author: NodeId, spans: Iterable[Span]) -> None:
        for start, stop in spans:
            self._unattributed.add(start, stop)
        if self._unattributed_authors is not None:
            self._unattributed_authors.add(author)
            if len(self._unattributed_authors) > WORKERS_PER_JOB_MAX:
                self._unattributed_authors = None
