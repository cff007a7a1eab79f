"""Which trackers the catalog asks, and what their silence means.

Most machines have no tracker, so a closed port is normally no news. It is news if this machine has a note of an open
search at that address. That note goes when the search is seen to have ended, or on `zlb forget`.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from functools import cached_property
from pathlib import Path
from typing import TYPE_CHECKING

from zlb.api.catalog.handles import TrackedHandle, describe_note, is_outage
from zlb.api.catalog.listing import CatalogEntry, JobListing, Silence
from zlb.core.errors import NobodyAnswers, ZlbError
from zlb.core.ids import Endpoint
from zlb.protocols.tracker.commands import OPEN
from zlb.search.search_notes import SearchNote, SearchNotes

if TYPE_CHECKING:
    from zlb.tracker.tracker_client import Trackers

Endpoints = tuple[Endpoint, ...]
KNOCK_S = 1.0

log = logging.getLogger("zlb")


class TrackerSource:
    """The trackers that the user has `named`, or else the `local` one, those of the grid, and those in the notes."""

    def __init__(
        self, state_dir: Path, named: Endpoints, local: Endpoints, on_delay: Callable[[str], None] | None
    ) -> None:
        self._state_dir = state_dir
        self._named = named
        self._local = local
        self._on_delay = on_delay
        self._notes = SearchNotes(state_dir)
        self._clients: dict[Endpoints, Trackers] = {}
        self._stack = ExitStack()
        self.is_outage = False
        """Whether waiting may end every silence of the last listing."""

    def close(self) -> None:
        self._stack.close()

    @property
    def is_asked(self) -> bool:
        return bool(self._clients)

    @cached_property
    def usual(self) -> Endpoints:
        """The trackers that are asked about a search of which this machine has no note."""
        if self._named or not self._local:
            return self._named
        return find_default_trackers(self._local, self._state_dir)

    def find_running(self) -> Endpoints:
        """Return the usual trackers, if they were named or listen."""
        return self.usual if self._named or _listens(self.usual) else ()

    def connect(self, endpoints: Endpoints) -> Trackers:
        from zlb.tracker.tracker_client import Trackers

        if endpoints not in self._clients:
            trackers = self._stack.enter_context(Trackers(endpoints, state_dir=self._state_dir))
            if self._on_delay is not None:
                trackers.on_delay = self._on_delay
            self._clients[endpoints] = trackers
        return self._clients[endpoints]

    def find(self, job: str, note: SearchNote | None) -> TrackedHandle:
        endpoints = self._locate(note) if note else self.usual
        is_expected = note is not None or endpoints != self._local or bool(self.find_running())
        return TrackedHandle(job, lambda: self.connect(endpoints), self._notes, is_expected)

    def list_jobs(self, notes: Sequence[SearchNote]) -> JobListing:
        """`notes` are those of open searches at trackers. They must be read before the trackers are asked."""
        clusters: dict[Endpoints, list[SearchNote]] = {self.usual: []} if self.usual else {}
        for note in notes:
            if not self._named or set(self._named).intersection(note.trackers):
                clusters.setdefault(self._locate(note), []).append(note)
        own = {note.job for note in notes} | self._notes.list_ended()
        entries: dict[str, CatalogEntry] = {}
        silences = []
        self.is_outage = True
        for endpoints, expected in clusters.items():
            jobs = tuple(note.job for note in expected)
            if not (jobs or self._named or _listens(endpoints)):
                if endpoints != self._local:
                    silences.append(
                        Silence("trackers", NobodyAnswers("tracker", endpoints), may_hide_own=False)
                    )
                continue
            try:
                entries |= {entry.job: entry for entry in self._ask(endpoints, expected, own)}
            except ZlbError as error:
                silences.append(Silence("trackers", error, may_hide_own=True, jobs=jobs))
                entries = {note.job: describe_note(note) for note in expected} | entries
                self.is_outage &= is_outage(self.connect(endpoints), error)
        return JobListing(list(entries.values()), silences)

    def list_usual(self) -> JobListing:
        """Ask the usual trackers although they do not seem to listen. The error then says who was tried."""
        try:
            return JobListing(self._ask(self.usual, (), set()))
        except ZlbError as error:
            self.is_outage = False  # there is no sign that they exist
            return JobListing((), [Silence("trackers", error, may_hide_own=True)])

    def _ask(self, endpoints: Endpoints, expected: Sequence[SearchNote], own: set[str]) -> list[CatalogEntry]:
        from zlb.membership.grid_membership import find_grid

        lines = self.connect(endpoints).list_jobs()
        is_open = {line.job: line.status in OPEN for line in lines}
        for note in expected:
            if note.job not in is_open:
                log.warning("the trackers no longer have %s, which this machine has submitted", note.job)
            if not is_open.get(note.job):
                self._notes.mark_ended(note.job)
        has_members = find_grid(self._state_dir) is not None
        return [
            CatalogEntry(line, is_own=line.job in own or not has_members, is_tracked=True) for line in lines
        ]

    def _locate(self, note: SearchNote) -> Endpoints:
        if self._named or set(self.usual) == set(note.trackers):
            return self.usual
        return tuple(map(Endpoint, note.trackers))


def find_default_trackers(local: Endpoints, state_dir: Path) -> Endpoints:
    """Return the trackers that this member's peer has registered with, unless one runs at the `local` endpoint."""
    from zlb.drivers.state_dir import State
    from zlb.membership.grid_membership import find_grid

    known = State(state_dir).find_trackers() if find_grid(state_dir) else ()
    return known if known and not _listens(local) else local


def _listens(endpoints: Endpoints) -> bool:
    from zlb.membership.open_ports import find_listening

    return bool(find_listening(endpoints, KNOCK_S))
