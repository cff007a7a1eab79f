"""The handles of searches that trackers keep."""

from __future__ import annotations

import time
from collections.abc import Callable
from dataclasses import replace as replace_entry
from functools import partial
from typing import TYPE_CHECKING

from msgspec.structs import replace

from zlb.api.catalog.handles import POLL_S, JobDetails, JobHandle, has_passed
from zlb.api.catalog.listing import CatalogEntry, Kind, find_search_kind
from zlb.core.errors import ExitCode, NobodyAnswers, ZlbError
from zlb.core.job_summary import JobAction
from zlb.core.limits import HITS_PER_JOB_MAX, NO_PROGRESS_NS, SECOND
from zlb.protocols.tracker import commands, queries
from zlb.protocols.tracker.commands import OPEN, Status
from zlb.search.search_notes import SearchNotes
from zlb.sent.held.keeper import SILENT_KEEPER, Obstacle, SearchKeeper, find_obstacle
from zlb.tracker.lookup import Endpoints

if TYPE_CHECKING:
    from zlb.search.request import SearchRequest
    from zlb.search.tracked_search import TrackedSearch
    from zlb.tracker.tracker_client import Trackers

FROM_BACKUP = "run the command in the field continue of your latest backup of zlb status --json"
TRACKER_DOWN = (
    "If its tracker has stopped or hangs, start it again, and the search goes on. "
    "If that machine is lost, revoke it, start a tracker on another, and"
)


class TrackedHandle(JobHandle):
    """A search at the trackers whose kernel the peers have. `is_expected`: there is a sign that those trackers exist.

    Another machine's search gets this class until `identify` has asked the trackers.
    """

    def __init__(
        self,
        job: str,
        trackers: Endpoints,
        connect: Callable[[Endpoints], Trackers],
        notes: SearchNotes,
        is_expected: bool,
        keeper: SearchKeeper,
    ) -> None:
        super().__init__(job)
        self.trackers = trackers
        self.is_expected = is_expected
        self._connect = connect
        self._notes = notes
        self._keeper = keeper

    def connect(self) -> Trackers:
        return self._connect(self.trackers)

    def identify(self, kernel: str = "") -> TrackedHandle:
        """Return the handle for a search with this kernel. Without one, ask the trackers."""
        kernel = kernel or self.connect().ask(queries.DescribeJob(self.job)).kernel
        if find_search_kind(kernel) is not Kind.HELD_SEARCH:
            return self
        return HeldHandle(self.job, self.trackers, self._connect, self._notes, self.is_expected, self._keeper)

    def read_entry(self) -> CatalogEntry:
        return self._describe(self._watch().line)

    def _watch(self) -> queries.JobView:
        return self.connect().ask(queries.WatchJob(self.job, HITS_PER_JOB_MAX))

    def _describe(self, line: queries.JobLine) -> CatalogEntry:
        if line.status not in OPEN:
            self._notes.mark_ended(self.job)
        return CatalogEntry(line, is_own=self._notes.is_own(self.job), is_tracked=True)

    def read_details(self) -> JobDetails:
        from zlb.search.tracked_search import count_unrepeated_at, fetch_progress

        try:
            request = self.fetch_request()
            view = self._watch()
        except ZlbError as error:
            raise self._add_remedy(error) from None
        details = JobDetails(self._describe(view.line), request, warnings=view.warnings)
        details = self.identify(request.job.kernel)._add_wait_reason(details)
        if view.accused:
            details = details._replace(unrepeated=count_unrepeated_at(self.connect(), request, view.accused))
        if view.line.status in (Status.FOUND, Status.COMPLETE, Status.EXHAUSTED):
            return details
        return details._replace(progress=fetch_progress(self.connect(), request))

    def _add_remedy(self, error: ZlbError) -> ZlbError:
        """Say how a search goes on whose trackers do not answer for it."""
        if error.exit_code is ExitCode.UNREACHABLE and self.is_expected:
            remedy = TRACKER_DOWN
        elif self._notes.has_open(self.job):
            remedy = "If its tracker's data is lost,"
        else:
            return error
        return ZlbError(f"{error}. {remedy} {FROM_BACKUP}", error.exit_code)

    def _add_wait_reason(self, details: JobDetails) -> JobDetails:
        """Add why the search makes no progress. That takes a further connection."""
        from zlb.search.wait_reasons import NO_COORDINATOR, ask_coordinator, explain_priority

        line = details.entry.line
        if line.status is not Status.RUNNING or line.elapsed_ns < NO_PROGRESS_NS:
            return details
        trackers = self.connect()
        why = ask_coordinator(trackers, line) if line.coordinator else NO_COORDINATOR
        if not why:
            return details
        why = explain_priority(trackers, line) or why
        return details._replace(entry=replace_entry(details.entry, line=replace(line, detail=why)))

    def fetch_request(self) -> SearchRequest:
        """Return the search as it was submitted."""
        from zlb.search.tracked_search import fetch_request

        return fetch_request(self.connect(), self.job)

    def await_request(self, deadline: float | None, say: Callable[[str], None]) -> SearchRequest:
        """The same, but wait for trackers that are down. Raise `ZlbError` (TIMEOUT) at the deadline."""
        trackers = self.connect()
        said = ""
        is_too_late = None
        while True:
            try:
                with trackers.giving_up_when(is_too_late):
                    return self.fetch_request()
            except ZlbError as error:
                if not (self.is_expected and is_outage(trackers, error)):
                    raise
                if has_passed(deadline):
                    raise ZlbError(f"{error}; the time is up", ExitCode.TIMEOUT) from None
                if str(error) != said:
                    said = str(error)
                    way_out = ""
                    if self._notes.has_open(self.job):
                        way_out = f" If it is gone for good: zlb forget {self.job}"
                    say(f"{error}. Waiting for it.{way_out}")
            # Not for the first request: a short timeout must not make healthy trackers look silent.
            is_too_late = partial(has_passed, deadline)
            time.sleep(POLL_S)

    def open_search(self, request: SearchRequest) -> TrackedSearch:
        """Return what reads its hits, and follows it."""
        from zlb.search.tracked_search import TrackedSearch

        return TrackedSearch(request, self.connect())

    def control(self, action: JobAction) -> None:
        match action:
            case "cancel":
                self.connect().cancel(self.job)
                self._notes.mark_ended(self.job)
            case "pause":
                self.connect().tell(commands.Steer(self.job, Status.PAUSED), once=True)
            case "resume":
                self.connect().tell(commands.Steer(self.job, Status.RUNNING), once=True)
            case "retry":
                remedy = f"If it has ended early, zlb status {self.job} prints the command that continues it"
                why = f"{self.job} is a search, which repeats failed work by itself. {remedy}"
                raise ZlbError(why, ExitCode.USAGE)
            case "forget":
                self._forget()

    def prioritise(self, priority: int) -> None:
        self.connect().tell(commands.Prioritise(self.job, priority), once=True)

    def _forget(self) -> None:
        """Stop expecting a search whose trackers are gone. While they answer, it is theirs to drop."""
        if not self._notes.has_open(self.job):
            why = "which drop the oldest jobs by themselves"
            raise ZlbError(f"{self.job} is a job at the trackers, {why}", ExitCode.USAGE)
        try:
            is_open = self.read_entry().is_open
        except ZlbError:  # they are gone, or no longer have it
            is_open = False
        if is_open:
            raise ZlbError(f"{self.job} is open: end it with zlb cancel {self.job}", ExitCode.USAGE)
        self._keeper.give_up()  # a damaged note does not tell the kind
        self._notes.remove(self.job)


class HeldHandle(TrackedHandle):
    """A search at the trackers whose kernel only its keeper has."""

    def identify(self, kernel: str = "") -> TrackedHandle:
        return self

    def open_search(self, request: SearchRequest) -> TrackedSearch:
        from zlb.search.tracked_search import TrackedSearch

        return TrackedSearch(request, self.connect(), self._keeper.explain_wait)

    def _add_wait_reason(self, details: JobDetails) -> JobDetails:
        line = details.entry.line
        if line.status not in OPEN:
            return details
        summary = self._keeper.read_summary()
        if line.status is Status.PAUSED:
            obstacle = Obstacle(self._explain_old_trackers() or line.detail)
        elif summary is None and not self._does_advance(line):
            obstacle = SILENT_KEEPER
        else:
            obstacle = find_obstacle(line, summary)
        return details._replace(
            entry=details.entry.with_obstacle(obstacle),
            may_retry=obstacle.needs_retry and self._keeper.find_folder() is not None,
            grant_ends_wall_ns=self._keeper.find_grant_end(summary),
        )

    def _does_advance(self, line: queries.JobLine) -> bool:
        """A keeper that this machine cannot reach may work all the same, and a runner may outlast its hung peer."""
        deadline = time.monotonic() + NO_PROGRESS_NS / SECOND
        while line.coordinator and not has_passed(deadline):
            latest = self._watch().line
            if (latest.done, latest.status) != (line.done, line.status):
                return True
            time.sleep(POLL_S)
        return False

    def _explain_old_trackers(self) -> str:
        from zlb.search.wait_reasons import explain_old_trackers

        why = explain_old_trackers(self.connect())
        return why and f"it {why}"

    def control(self, action: JobAction) -> None:
        if action == "retry" and self._may_be_open():
            self._keeper.retry()
            return
        if action == "resume" and self.read_entry().is_open and (why := self._explain_old_trackers()):
            raise ZlbError(f"{self.job} stays paused, because {why}", ExitCode.FAILED)
        super().control(action)
        if action == "cancel":
            self._keeper.release()

    def _may_be_open(self) -> bool:
        """A grant can be renewed without the trackers."""
        try:
            return self.read_entry().is_open
        except ZlbError:
            if self._keeper.find_folder() is None:
                raise
            return True

    def prioritise(self, priority: int) -> None:
        why = "peers share their slots equally among calls. To let others go first, use zlb pause"
        raise ZlbError(f"{self.job} has no priority, because its slices are calls, and {why}", ExitCode.USAGE)


def is_outage(trackers: Trackers, error: ZlbError) -> bool:
    """Return whether waiting may help: the trackers are down or lack a majority, and have not refused us."""
    if error.exit_code is not ExitCode.UNREACHABLE or trackers.is_denied:
        return False
    return isinstance(error, NobodyAnswers) or trackers.linked


def require_tracked(handle: JobHandle) -> TrackedHandle:
    """Return the handle if trackers have its job's hits."""
    if not isinstance(handle, TrackedHandle):
        raise handle.explain_untracked()
    return handle
