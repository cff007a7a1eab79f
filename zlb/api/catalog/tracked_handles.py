"""The handles of searches that trackers keep."""

import logging
import time
from collections.abc import Callable
from dataclasses import replace as replace_entry
from functools import partial
from typing import TYPE_CHECKING

from msgspec.structs import replace

from zlb.api.catalog.handles import POLL_S, JobDetails, JobHandle, has_passed
from zlb.api.catalog.listing import CatalogEntry, Kind, find_search_kind
from zlb.core.errors import ExitCode, NobodyAnswers, ZlbError
from zlb.core.held_searches import find_refusing_node
from zlb.core.ids import find_machine
from zlb.core.job_summary import JobAction
from zlb.core.limits import HITS_PER_JOB_MAX
from zlb.protocols.tracker import commands, queries
from zlb.protocols.tracker.commands import ENDED_EARLY, FINISHED, OPEN, Status
from zlb.search.reopening import forget_search, reopen_search
from zlb.search.search_notes import SearchNotes
from zlb.sent.held.keeper import SearchKeeper, explain_holder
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
        from zlb.search.tracked_search import (
            claims_coverage,
            explain_kept_cheat,
            fetch_earlier_ranges,
            fetch_progress,
        )

        try:
            request = self.fetch_request()
            view = self._watch()
        except ZlbError as error:
            raise self._add_remedy(error) from None
        line = view.line
        if why := explain_kept_cheat(self.connect(), request, view.accused):
            line = replace(line, done=0)
            if claims_coverage(line.status, request.job.rule):
                line = replace(line, status=Status.FAILED, detail=why)
        warnings = self._drop_outdated(view.warnings)
        details = JobDetails(self._describe(line), request, view.line.may_reopen, warnings=warnings)
        if view.has_new_kernel:
            details = details._replace(by_earlier_kernels=fetch_earlier_ranges(self.connect(), self.job))
        details = self.identify(request.job.kernel)._add_state(details)
        if line.status in FINISHED:
            return details
        return details._replace(progress=fetch_progress(self.connect(), request))

    def _drop_outdated(self, warnings: tuple[str, ...]) -> tuple[str, ...]:
        """Leave out that a machine runs no functions if it has delivered results."""
        refusing = {text: node for text in warnings if (node := find_refusing_node(text))}
        if not refusing:
            return warnings
        credit = self.connect().ask(queries.ListCredit((self.job,)))
        delivering = {find_machine(line.node) for line in credit}
        outdated = {text for text, node in refusing.items() if find_machine(node) in delivering}
        return tuple(text for text in warnings if text not in outdated)

    def _add_remedy(self, error: ZlbError) -> ZlbError:
        """Say how a search goes on whose trackers do not answer for it."""
        if error.exit_code is ExitCode.UNREACHABLE and self.is_expected:
            remedy = TRACKER_DOWN
        elif self._notes.has_open(self.job):
            remedy = "If its tracker's data is lost,"
        else:
            return error
        return ZlbError(f"{error}. {remedy} {FROM_BACKUP}", error.exit_code)

    def _add_state(self, details: JobDetails) -> JobDetails:
        """Add what `decide_state` needs. That may take a further connection."""
        from zlb.search.wait_reasons import ask_coordinators

        line = details.entry.line
        if not line.is_stalled:
            return details
        trackers = self.connect()
        why = ask_coordinators(trackers, [line]).get(self.job, "")
        return details._replace(
            entry=replace_entry(details.entry, wait_reason=why, others=trackers.list_jobs())
        )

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
                self.retry()
            case "forget":
                self._forget()

    def retry(self) -> bool:
        """Reopen a search that has ended early. Return False if nothing has changed, as it is open or has finished."""
        line = self._watch().line
        return line.status in ENDED_EARLY and reopen_search(self.connect(), line)

    def prioritise(self, priority: int) -> None:
        self.connect().tell(commands.Prioritise(self.job, priority), once=True)

    def _forget(self) -> None:
        """Delete a search that has ended, or stop expecting one whose trackers are gone."""
        keepers = self._keeper.list_own()
        try:
            line = self._watch().line
        except ZlbError:  # they are gone, or no longer have it
            if not (keepers or self._notes.has_open(self.job)):
                raise
        else:
            if line.status in OPEN:
                raise ZlbError(f"{self.job} is open: end it with zlb cancel {self.job}", ExitCode.USAGE)
            forget_search(self.connect(), self.job)
            if find_search_kind(line.kernel) is Kind.HELD_SEARCH:
                keepers.append(self._keeper.for_folder(line.folder))
        for keeper in keepers:
            keeper.release()
        self._notes.remove(self.job)


class HeldHandle(TrackedHandle):
    """A search at the trackers whose kernel only its keeper has."""

    def identify(self, kernel: str = "") -> TrackedHandle:
        return self

    def open_search(self, request: SearchRequest) -> TrackedSearch:
        from zlb.search.tracked_search import TrackedSearch

        return TrackedSearch(request, self.connect(), self._explain_wait)

    def _explain_wait(self, line: queries.JobLine) -> str:
        return explain_holder(line, self._keeper.for_folder(line.folder).read_summary())

    def _add_state(self, details: JobDetails) -> JobDetails:
        line = details.entry.line
        if line.status not in OPEN and not line.may_reopen:
            return details
        keeper = self._keeper.for_folder(line.folder)
        summary = keeper.read_summary()
        return details._replace(
            entry=replace_entry(details.entry, holder=summary),
            need_of_kernel=keeper.explain_need_of_kernel(summary),
            grant_ends_wall_ns=keeper.find_grant_end(summary) if line.status in OPEN else 0,
        )

    def retry(self) -> bool:
        """An open search gets a new runner and a new grant."""
        try:
            line = self._watch().line
        except ZlbError:
            own = self._keeper.list_own()
            if not (own and self._notes.has_open(self.job)):
                raise
            own[-1].retry()  # the grant of an open search can be renewed without the trackers
            return True
        if line.status in FINISHED:
            return False
        keeper = self._keeper.for_folder(line.folder)
        why = keeper.explain_old_python()
        if line.may_reopen:
            why = why or keeper.explain_need_of_kernel(keeper.read_summary())
        if why:
            raise self._ask_for_kernel(ZlbError(f"{self.job} cannot be retried: {why}", ExitCode.FAILED))
        if line.status not in OPEN and not reopen_search(self.connect(), line):
            return False
        try:
            keeper.retry()
        except ZlbError as error:
            raise self._ask_for_kernel(error) from None
        if line.status is Status.PAUSED:
            logging.getLogger("zlb").warning("%s stays paused until zlb resume %s", self.job, self.job)
        return True

    def _ask_for_kernel(self, error: ZlbError) -> ZlbError:
        remedy = f"To go on with a copy of its kernel: zlb retry {self.job} --algo FILE.py"
        return ZlbError(f"{error}. {remedy}", error.exit_code)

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
