"""Collects what a coordinator has learned since its last checkpoint, in parts that fit the tracker's log."""

from bisect import bisect_left
from collections.abc import Iterable, Sequence
from itertools import groupby, islice
from typing import NamedTuple

from zlb.core.ids import NodeId, Span
from zlb.core.interval_set import IntervalSet
from zlb.core.limits import HIT_BYTES, HITS_PER_CHECKPOINT_MAX, ROWS_BYTES_MAX, SPANS_PER_CHECKPOINT_MAX
from zlb.core.work import Hit, Row, count_room
from zlb.protocols.search.verification.authorship import Authored, Authorship
from zlb.protocols.search.verification.coverage_rows import ROW_BYTES_MAX, CoverageRows

SPANS_PER_AUTHORED = 5
"""A range with the name of its author takes the room of so many plain ones."""


class ResumedState(NamedTuple):
    """The state of a job after the checkpoints of earlier coordinators."""

    done: tuple[Span, ...] = ()
    hits: int = 0
    lowest: Hit | None = None
    """The lowest hit so far."""
    tested: int = 0
    recomputed: int = 0
    loose: tuple[int, ...] = ()
    """Hits that may be found again: those whose integers are not done, and those within `authored`."""
    authors: tuple[str, ...] | None = None
    """All who may have searched any of `done` outside of `authored`; None: anybody."""
    authored: tuple[Authored, ...] = ()
    ranked: tuple[Hit, ...] = ()
    """Under a ranked rule: the hits, or the latest of them."""


class ReportId(NamedTuple):
    """Identifies a report of a worker."""

    worker: NodeId
    incarnation: int
    sequence: int


class CheckpointDelta(NamedTuple):
    """What one checkpoint adds. Once it is in the log, `reports` are kept."""

    done: tuple[Span, ...]
    hits: tuple[Hit, ...]
    reports: tuple[ReportId, ...]
    undone: tuple[Span, ...] = ()
    """Integers that an earlier checkpoint calls done, and that are searched again."""
    rows: tuple[Row, ...] = ()
    """The rows of what is done, if there is to be a certificate."""
    cut: bool = False
    """Whether something had no room and follows in the next one."""
    finders: tuple[tuple[NodeId, int], ...] = ()
    """See `Checkpoint.finders`."""
    authored: tuple[Authored, ...] = ()
    """The authors of ranges that this checkpoint or an earlier one calls done."""


class CheckpointBuffer:
    """The progress that is not in the tracker's log yet.

    A coordinator may die between any two checkpoints. So a hit is never saved later than its integer, which nobody
    would search again, and a report counts as kept only with the last of its integers.
    """

    def __init__(self) -> None:
        self._done = IntervalSet()
        self._undone = IntervalSet()
        self._hits: list[tuple[NodeId, Hit]] = []
        """Each with its finder. `_take_hits` leaves them sorted."""
        self._reports: dict[ReportId, None] = {}
        self._authorship = Authorship()

    def __bool__(self) -> bool:
        return bool(self._done or self._undone or self._hits or self._reports or self._authorship)

    def add(self, spans: Iterable[Span], hits: Iterable[Hit], finder: NodeId) -> None:
        """Add integers that are done, and the hits that `finder` has reported among them."""
        for start, stop in spans:
            self._done.add(start, stop)
            self._undone.remove(start, stop)
        self._hits += ((finder, hit) for hit in hits)

    def drop_hits(self) -> None:
        """Drop the unsaved hits, because a better one follows. The log then has improvements in their order."""
        self._hits.clear()

    def add_author(self, author: NodeId, spans: Sequence[Span]) -> None:
        self._authorship.extend((author, start, stop) for start, stop in spans)

    def undo(self, spans: Iterable[Span]) -> None:
        """Note that integers are not done after all."""
        spans = list(spans)
        self._authorship.remove(spans)
        for start, stop in spans:
            self._undone.add(start, stop)
            self._done.remove(start, stop)

    def wait(self, report: ReportId) -> None:
        """Let a report wait until everything added so far is in the log."""
        self._reports[report] = None

    def take(self, coverage: CoverageRows | None = None) -> CheckpointDelta:
        """Take out what fits the next checkpoint. Rows of `coverage` travel with their integers.

        Authors get the room that is left. They never precede their integers, which another peer might then search.
        """
        delta = self._take_results(coverage)
        room = (SPANS_PER_CHECKPOINT_MAX - len(delta.done) - len(delta.undone)) // SPANS_PER_AUTHORED
        unsaved = Authorship(
            (author, *span)
            for author, start, stop in self._authorship
            for span in self._done.overlap(start, stop)
        )
        self._authorship.remove(self._done)
        ready = list(self._authorship)
        self._authorship = Authorship([*ready[room:], *unsaved])
        return delta._replace(authored=tuple(ready[:room]), cut=delta.cut or bool(self._authorship))

    def _take_results(self, coverage: CoverageRows | None) -> CheckpointDelta:
        hits, finders, left = self._take_hits()
        room = min(ROWS_BYTES_MAX, HIT_BYTES * left)
        lacks_room_for_row = coverage is not None and room < ROW_BYTES_MAX
        if self._hits or lacks_room_for_row:
            complete = self._take_complete() if coverage is None else ()
            return CheckpointDelta(complete, hits, (), cut=True, finders=finders)
        done = list(self._done)[:SPANS_PER_CHECKPOINT_MAX]
        rows: tuple[Row, ...] = ()
        if coverage is not None:
            done, rows = coverage.take(done, room)
        for start, stop in done:
            self._done.remove(start, stop)
        reports: tuple[ReportId, ...] = ()
        if not self._done:
            reports = tuple(self._reports)
            self._reports.clear()
        undone = tuple(self._undone)[: SPANS_PER_CHECKPOINT_MAX - len(done)]
        for start, stop in undone:
            self._undone.remove(start, stop)
        is_cut = bool(self._done or self._undone)
        return CheckpointDelta(tuple(done), hits, reports, undone, rows, is_cut, finders)

    def _take_complete(self) -> tuple[Span, ...]:
        """Take each span up to its first hit that still waits. If hits keep coming, progress is saved all the same."""
        waiting = [hit.n for _, hit in self._hits]
        complete = []
        for start, stop in islice(self._done, SPANS_PER_CHECKPOINT_MAX):
            following = bisect_left(waiting, start)
            end = min(stop, waiting[following]) if following < len(waiting) else stop
            if start < end:
                complete.append((start, end))
        for span in complete:
            self._done.remove(*span)
        return tuple(complete)

    def _take_hits(self) -> tuple[tuple[Hit, ...], tuple[tuple[NodeId, int], ...], int]:
        """Return the lowest hits, their finders, and for how many ordinary hits there is still room.

        A span is saved only up to its first hit that waits, so higher hits would be saved without their integers.
        Each change of the finder takes the room of one hit.
        """
        self._hits.sort(key=lambda found: found[1].n)
        left = HITS_PER_CHECKPOINT_MAX
        hits: list[Hit] = []
        names: list[NodeId] = []
        for finder, hit in self._hits:
            is_another = bool(names) and names[-1] != finder
            needed = count_room(hit.digest) + is_another
            if needed > left:
                break
            left -= needed
            hits.append(hit)
            names.append(finder)
        del self._hits[: len(hits)]
        finders = tuple((finder, len(list(run))) for finder, run in groupby(names))
        return tuple(hits), finders, left
