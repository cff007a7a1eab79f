"""Reads the hits of a job from the trackers, each of them once, also if the trackers are restored meanwhile.

Trackers list hits in the order in which they were found, and a reader asks for those from a position on. A restored
cluster finds the hits since its backup again, in another order, so the position is then worthless. The reader starts
again at the first hit, and leaves out those that it has delivered.

A restore changes the cluster's id. A lone tracker whose whole disk was rolled back keeps its id. The reader notices
that by a list that has become shorter, or by a hit that comes twice. If neither happens, nothing was skipped, unless
the job stops after a number of hits: then it has that many true hits, though perhaps other ones than the trackers.
"""

from collections.abc import Mapping
from typing import NamedTuple

from zlb.protocols.tracker.commands import Accusation
from zlb.protocols.tracker.queries import JobLine, WatchJob
from zlb.tracker.tracker_client import Trackers


class HitPage(NamedTuple):
    """One answer of the trackers. `is_last`: they have no further hits at present."""

    line: JobLine
    new_hits: list[tuple[int, bytes]]
    is_last: bool
    is_after_restore: bool
    accused: tuple[Accusation, ...] = ()
    """All accusations of the job so far."""
    finders: Mapping[int, str] = {}
    """The workers that reported the new hits, as far as the trackers know them."""
    warnings: tuple[str, ...] = ()
    """All warnings of the job so far."""
    has_new_kernel: bool = False


class HitReader:
    def __init__(self, job: str) -> None:
        self._job = job
        self.cluster_id = ""
        """The cluster that gave the last answer."""
        self._delivered: set[int] = set()
        self._listed: set[int] = set()
        """The hits before our position in the trackers' present list."""

    @property
    def surplus(self) -> int:
        """After a last page: how many hits were delivered that the trackers no longer have."""
        return len(self._delivered) - len(self._listed)

    def read(self, trackers: Trackers) -> HitPage:
        """Ask once. Raise what `Trackers.ask` raises; the next call then continues."""
        before = self.cluster_id or trackers.cluster_id
        view = trackers.ask(WatchJob(self._job, len(self._listed)))
        # The id is read after the answer, so a change may also have come between the two. Reading anew covers both.
        self.cluster_id = trackers.cluster_id
        has_new_id = bool(before) and before != self.cluster_id
        has_lost_hits = view.line.hits < len(self._listed)
        repeats_hits = any(n in self._listed for n, _ in view.hits)
        if has_new_id or has_lost_hits or repeats_hits:
            self._listed.clear()
            return HitPage(view.line, [], is_last=False, is_after_restore=True)
        new_hits = [(n, digest) for n, digest in view.hits if n not in self._delivered]
        self._listed.update(n for n, _ in view.hits)
        self._delivered.update(n for n, _ in new_hits)
        is_last = not view.hits or len(self._listed) >= view.line.hits
        finders = {n: finder for (n, _), finder in zip(view.hits, view.finders, strict=False)}
        return HitPage(
            view.line,
            new_hits,
            is_last,
            is_after_restore=False,
            accused=view.accused,
            finders=finders,
            warnings=view.warnings,
            has_new_kernel=view.has_new_kernel,
        )
