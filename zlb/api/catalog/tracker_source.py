"""Which trackers the catalog asks, and what their silence means.

Most machines have no tracker, so a closed port is normally no news. It is news if this machine has a note of an open
search at that address. That note goes when the search is seen to have ended, or on `zlb forget`.
"""

import logging
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from functools import cached_property
from pathlib import Path
from typing import TYPE_CHECKING

from zlb.api.catalog.handles import describe_note
from zlb.api.catalog.listing import CatalogEntry, JobListing, Silence
from zlb.api.catalog.tracked_handles import TrackedHandle, is_outage
from zlb.core.errors import ExitCode, NobodyAnswers, ZlbError
from zlb.core.ids import Endpoint
from zlb.membership.own_nodes import identify_grid
from zlb.protocols.tracker.commands import OPEN
from zlb.search.search_notes import SearchNote, SearchNotes
from zlb.sent.held.keeper import SearchKeeper
from zlb.tracker.lookup import Endpoints, FoundTrackers, find_trackers, locate_cluster

if TYPE_CHECKING:
    from zlb.tracker.tracker_client import Trackers

log = logging.getLogger("zlb")


class TrackerSource:
    """The trackers that the user has `named`. Else those in the notes, and if it `finds_trackers`, of `lookup`."""

    def __init__(
        self, state_dir: Path, named: Endpoints, finds_trackers: bool, on_delay: Callable[[str], None] | None
    ) -> None:
        self._state_dir = state_dir
        self._named = named
        self._finds_trackers = finds_trackers
        self._on_delay = on_delay
        self._notes = SearchNotes(state_dir)
        self._clients: dict[Endpoints, Trackers] = {}
        self._members: dict[str, Endpoints] = {}
        """The results of `locate_cluster`."""
        self._stack = ExitStack()
        self.is_outage = False
        """Whether waiting may end every silence of the last listing."""

    def close(self) -> None:
        self._stack.close()

    @property
    def is_asked(self) -> bool:
        return bool(self._clients)

    @cached_property
    def found(self) -> FoundTrackers:
        if self._named or self._finds_trackers:
            return find_trackers(self._state_dir, self._named)
        return FoundTrackers((), "default")

    @property
    def usual(self) -> Endpoints:
        """The trackers that are asked about a search of which this machine has no note."""
        return self.found.endpoints

    def find_running(self) -> Endpoints:
        return self.found.find_running(self._state_dir)

    def connect(self, endpoints: Endpoints) -> Trackers:
        from zlb.tracker.tracker_client import Trackers

        if not endpoints:
            raise ZlbError("this machine knows no tracker: name one with --tracker", ExitCode.UNREACHABLE)
        if endpoints not in self._clients:
            trackers = Trackers(endpoints, state_dir=self._state_dir, on_delay=self._on_delay)
            self._clients[endpoints] = self._stack.enter_context(trackers)
        return self._clients[endpoints]

    def list_linked(self) -> list[Trackers]:
        """Return the clusters that have answered this command."""
        return [trackers for trackers in self._clients.values() if trackers.cluster_id]

    def find(self, job: str, note: SearchNote | None, keeper: SearchKeeper) -> TrackedHandle:
        endpoints = self._locate(note) if note else self.usual
        is_expected = note is not None or bool(self.found.own or self.find_running())
        handle = TrackedHandle(job, endpoints, self.connect, self._notes, is_expected, keeper)
        return handle.identify(note.kernel) if note else handle

    def list_jobs(self, notes: Sequence[SearchNote]) -> JobListing:
        """`notes` are those of open searches at trackers. They must be read before the trackers are asked."""
        clusters: dict[Endpoints, list[SearchNote]] = {self.usual: []} if self.usual else {}
        for note in self._drop_dissolved(notes):
            if not self._named or set(self._named).intersection(note.trackers):
                clusters.setdefault(self._locate(note), []).append(note)
        entries: dict[str, CatalogEntry] = {}
        silences = []
        self.is_outage = True
        for endpoints, expected in clusters.items():
            jobs = tuple(note.job for note in expected)
            if not (jobs or self.find_running()):
                if self.found.own:
                    silences.append(
                        Silence("trackers", NobodyAnswers("tracker", endpoints), may_hide_own=False)
                    )
                continue
            try:
                entries |= {entry.job: entry for entry in self._ask(endpoints, expected)}
            except ZlbError as error:
                silences.append(Silence("trackers", error, may_hide_own=True, jobs=jobs))
                entries = {note.job: describe_note(note) for note in expected} | entries
                self.is_outage &= is_outage(self.connect(endpoints), error)
        return JobListing(list(entries.values()), silences)

    def _drop_dissolved(self, notes: Sequence[SearchNote]) -> list[SearchNote]:
        """Revoked trackers never answer again, so nobody should wait for them."""
        from zlb.membership.grid_membership import find_grid
        from zlb.tracker.known_clusters import list_dissolved

        grid = find_grid(self._state_dir) if notes else None
        dissolved = [] if grid is None else list_dissolved(grid)
        for note in notes:
            if note.cluster in dissolved:
                log.warning("the trackers of %s were removed from the grid", note.job)
                self._notes.mark_ended(note.job)
        return [note for note in notes if note.cluster not in dissolved]

    def list_usual(self) -> JobListing:
        """Ask the usual trackers although they do not seem to listen. The error then says who was tried."""
        try:
            return JobListing(self._ask(self.usual, ()))
        except ZlbError as error:
            self.is_outage = False  # there is no sign that they exist
            return JobListing((), [Silence("trackers", error, may_hide_own=True)])

    def _ask(self, endpoints: Endpoints, expected: Sequence[SearchNote]) -> list[CatalogEntry]:
        from zlb.search.wait_reasons import ask_coordinators

        lines = self.connect(endpoints).list_jobs()
        is_open = {line.job: line.status in OPEN for line in lines}
        ended = [note.job for note in expected if not is_open.get(note.job)]
        for job in ended:
            if job not in is_open:
                log.warning("the trackers no longer have %s, which this machine has submitted", job)
            self._notes.mark_ended(job)
        # Other members use a grid's trackers, and other accounts may use those that we have merely found.
        is_shared = not self._named or bool(identify_grid(self._state_dir))
        unread = self._notes.list_unread()
        reasons = ask_coordinators(self.connect(endpoints), lines)
        return [
            CatalogEntry(
                line,
                is_own=self._notes.is_own(line.job) or not is_shared,
                is_tracked=True,
                has_just_ended=line.job in ended,
                is_unread=not is_open[line.job] and line.job in unread,
                wait_reason=reasons.get(line.job, ""),
                others=lines,
            )
            for line in lines
        ]

    def _locate(self, note: SearchNote) -> Endpoints:
        """Return the trackers of a search. Their members may have changed since it was submitted."""
        if self._named:
            return self.usual
        if note.cluster not in self._members:
            self._members[note.cluster] = locate_cluster(self._state_dir, note.cluster)
        members = self._members[note.cluster] or tuple(map(Endpoint, note.trackers))
        return self.usual if set(members) <= set(self.usual) else members
