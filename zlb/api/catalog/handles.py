"""One job, to read and to control. There is a class for each place that keeps jobs."""

from __future__ import annotations

import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator
from contextlib import closing
from functools import partial
from typing import TYPE_CHECKING

from msgspec.structs import replace

from zlb.api.catalog.listing import CatalogEntry
from zlb.core.errors import ExitCode, NobodyAnswers, ZlbError
from zlb.core.held_searches import is_held
from zlb.core.ids import JobId
from zlb.core.job_summary import Attempt, JobAction, JobSummary
from zlb.core.limits import NO_PROGRESS_NS, PRIORITY_DEFAULT
from zlb.jobs.folder import JobFolder
from zlb.jobs.views.local_run import RunView
from zlb.nodes.program_board import ProgramJob
from zlb.protocols.tracker import commands, queries
from zlb.protocols.tracker.commands import OPEN, Status
from zlb.search.search_notes import SearchNote, SearchNotes
from zlb.sent.held.keeper import SearchKeeper
from zlb.tracker.lookup import Endpoints
from zlb.wire.job_messages import AttemptFilter

if TYPE_CHECKING:
    from zlb.search.request import SearchRequest
    from zlb.tracker.tracker_client import Trackers

POLL_S = 0.5


class JobHandle(ABC):
    """A job of any kind. It can be used until its catalog is closed.

    Methods raise `ZlbError`, which says why where something makes no sense for this kind of job.
    """

    def __init__(self, job: str) -> None:
        self.job = JobId(job)

    @abstractmethod
    def read_entry(self) -> CatalogEntry:
        """Return its present state."""

    @abstractmethod
    def control(self, action: JobAction) -> None: ...

    @abstractmethod
    def prioritise(self, priority: int) -> None: ...

    def as_run(self) -> RunHandle:
        """Return this job if it has items and attempts."""
        raise ZlbError(f"{self.job} is a search, which has hits instead of a journal", ExitCode.USAGE)

    def as_tracked(self) -> TrackedHandle:
        """Return this job if trackers have its hits."""
        raise ZlbError(f"{self.job} is not a search at the trackers", ExitCode.USAGE)


class RunHandle(JobHandle):
    """A map or `zlb run`."""

    def __init__(self, job: str, view: RunView) -> None:
        super().__init__(job)
        self.view = view

    @property
    def collectable(self) -> JobFolder | None:
        """Its folder, if it is a detached job that this machine has submitted."""
        folder = self.view.folder
        return folder if folder and folder.is_collected_here() else None

    def as_run(self) -> RunHandle:
        return self

    def read_entry(self) -> CatalogEntry:
        return describe_run(self.view.read_summary(), self.view.folder)

    def may_retry(self) -> bool:
        """Return whether it is a detached job of this machine that no other run has taken over."""
        folder = self.collectable
        if folder is None or not folder.read_record().checkpoint:
            return folder is not None
        from zlb.jobs.submitter.takeover import explain_no_retry

        return not explain_no_retry(folder)

    def control(self, action: JobAction) -> None:
        folder = self.collectable
        if action != "retry" or folder is None:
            self.view.control(action)
            if folder is None and action != "forget":
                self._warn_of_partner(action)
            return
        from zlb.jobs.submitter.collected import Collected
        from zlb.jobs.submitter.takeover import warn_of_takeover

        with closing(Collected(folder)) as collected:
            collected.restore_token()
            self.view.control(action)
            warn_of_takeover(collected)
            collected.warn_of_changed_inputs()

    def _warn_of_partner(self, action: JobAction) -> None:
        """Only its submitter tells both machines of a job with a standby. Other orders travel with the heartbeats."""
        from zlb.jobs.views.job_pair import warn_of_untold

        try:
            summary = self.view.read_summary()
        except ZlbError:  # the order has succeeded, and may have ended the job's program
            return
        status = summary.standby
        if status is None or status.is_linked:
            return
        if status.is_from_keeper:
            warn_of_untold(self.job, action, status.host, summary.keeper)
        else:
            warn_of_untold(self.job, action, summary.keeper, status.host)

    def prioritise(self, priority: int) -> None:
        why = "peers share their slots equally among maps and commands. To let others go first, use zlb pause"
        raise ZlbError(f"{self.job} has no priority, because {why}", ExitCode.USAGE)

    def wait(self, deadline: float | None) -> JobSummary:
        """Return its summary when it has ended, or at the deadline. This collects nothing."""
        while (summary := self.view.read_summary()).is_open and not _has_passed(deadline):
            time.sleep(POLL_S)
        return summary

    def list_attempts(
        self,
        only_failed: bool,
        follows: bool,
        say: Callable[[str], None],
        on_wait: Callable[[JobSummary], None],
    ) -> Iterator[tuple[Attempt, bool]]:
        """Yield each attempt, and whether a later one has superseded it. `say` is told why the job does not move.

        While it `follows`, `on_wait` gets the summary whenever the journal has nothing new.
        """
        if only_failed:
            for attempt in self._read_journal("failed", follows, say, on_wait):
                yield attempt, not attempt.is_last
            return
        known = self.view.read_summary().attempts
        still_failed = {attempt.position for attempt in self._read_journal("failed", False, say, on_wait)}
        for attempt in self._read_journal("all", follows, say, on_wait):
            was_retried = (
                bool(attempt.cause) and attempt.position <= known and attempt.position not in still_failed
            )
            yield attempt, was_retried or not attempt.is_last

    def _read_journal(
        self,
        only: AttemptFilter,
        follows: bool,
        say: Callable[[str], None],
        on_wait: Callable[[JobSummary], None],
    ) -> Iterator[Attempt]:
        after = 0
        said = ""
        source = None
        shown: set[tuple[int, int, bool]] = set()
        while True:
            summary = self.view.read_summary() if follows else None
            is_last = not (summary and summary.is_open)
            if summary and not is_last and summary.detail not in ("", said):
                said = summary.detail
                say(said)
            if summary and summary.standby:
                # The two machines of such a job may have their attempts in different orders.
                earlier, source = source, (summary.keeper, summary.standby.is_from_keeper)
                if source != earlier:
                    after = 0
            while page := self.view.read_attempts(after, only):
                yield from _skip_shown(page, shown) if source else page
                after = page[-1].position
            if is_last:
                return
            on_wait(self.view.read_summary())
            time.sleep(POLL_S)


def _skip_shown(attempts: list[Attempt], shown: set[tuple[int, int, bool]]) -> Iterator[Attempt]:
    for attempt in attempts:
        key = attempt.number, attempt.started_wall_ns, attempt.is_last
        if key not in shown:
            shown.add(key)
            yield attempt


class TrackedHandle(JobHandle):
    """A search at the trackers. `is_expected` says whether there is any sign that those trackers exist."""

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
        self.keeper = keeper
        """Of use only if it is a held search."""
        self.trackers = trackers
        self.connect = partial(connect, trackers)
        self._notes = notes
        self.is_expected = is_expected

    def as_tracked(self) -> TrackedHandle:
        return self

    def read_entry(self) -> CatalogEntry:
        line = self.connect().ask(queries.WatchJob(self.job, 0)).line
        if line.status not in OPEN:
            self._notes.mark_ended(self.job)
        return CatalogEntry(line, is_tracked=True)

    def add_wait_reason(self, entry: CatalogEntry) -> CatalogEntry:
        """Return the entry with the reason why the search makes no progress. That takes a further connection."""
        from zlb.search.wait_reasons import NO_COORDINATOR, ask_coordinator, explain_priority

        line = entry.line
        if is_held(line.kernel) and entry.is_open:
            return CatalogEntry(replace(line, detail=self._explain_held(line)), is_tracked=True)
        if line.status is not Status.RUNNING or line.elapsed_ns < NO_PROGRESS_NS:
            return entry
        trackers = self.connect()
        why = ask_coordinator(trackers, line) if line.coordinator else NO_COORDINATOR
        if not why:
            return entry
        why = explain_priority(trackers, line) or why
        return CatalogEntry(replace(line, detail=why), is_tracked=True)

    def _explain_held(self, line: queries.JobLine) -> str:
        if line.status is Status.RUNNING:
            return self.keeper.explain_wait(line)
        return self._explain_old_trackers() or line.detail

    def _explain_old_trackers(self) -> str:
        from zlb.search.wait_reasons import explain_old_trackers

        why = explain_old_trackers(self.connect())
        return why and f"it {why}"

    def _is_held(self) -> bool:
        return is_held(self.connect().ask(queries.DescribeJob(self.job)).kernel)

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
                if _has_passed(deadline):
                    raise ZlbError(f"{error}; the time is up", ExitCode.TIMEOUT) from None
                if str(error) != said:
                    said = str(error)
                    way_out = ""
                    if self._notes.has_open(self.job):
                        way_out = f" If it is gone for good: zlb forget {self.job}"
                    say(f"{error}. Waiting for it.{way_out}")
            # Not for the first request: a short timeout must not make healthy trackers look silent.
            is_too_late = partial(_has_passed, deadline)
            time.sleep(POLL_S)

    def control(self, action: JobAction) -> None:
        match action:
            case "cancel":
                self.connect().cancel(self.job)
                self._notes.mark_ended(self.job)
                if self._is_held():
                    self.keeper.release()
            case "pause":
                self.connect().tell(commands.Steer(self.job, Status.PAUSED), once=True)
            case "resume":
                if self._is_held() and (why := self._explain_old_trackers()):
                    raise ZlbError(f"{self.job} stays paused, because {why}", ExitCode.FAILED)
                self.connect().tell(commands.Steer(self.job, Status.RUNNING), once=True)
            case "retry":
                self._retry()
            case "forget":
                self._forget()

    def prioritise(self, priority: int) -> None:
        if self._is_held():
            why = "peers share their slots equally among calls. To let others go first, use zlb pause"
            raise ZlbError(
                f"{self.job} has no priority, because its slices are calls, and {why}", ExitCode.USAGE
            )
        self.connect().tell(commands.Prioritise(self.job, priority), once=True)

    def _retry(self) -> None:
        try:
            entry = self.read_entry()
            is_retried = entry.is_open and is_held(entry.line.kernel)
        except ZlbError as error:
            is_retried = self.keeper.find_folder() is not None  # a grant can be renewed without the trackers
            if not is_retried:
                raise ZlbError(f"the search {self.job} cannot be retried: {error}", ExitCode.USAGE) from None
        if not is_retried:
            why = "which repeats failed work by itself: submit it again"
            raise ZlbError(f"{self.job} is a search, {why}", ExitCode.USAGE)
        self.keeper.retry()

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
        self.keeper.give_up()
        self._notes.remove(self.job)


class DirectHandle(JobHandle):
    """A search without a tracker, which a process of this machine coordinates."""

    def __init__(self, note: SearchNote) -> None:
        super().__init__(note.job)
        self._note = note

    def as_tracked(self) -> TrackedHandle:
        raise self._refuse()

    def read_entry(self) -> CatalogEntry:
        return describe_note(self._note)

    def control(self, action: JobAction) -> None:
        raise self._refuse()

    def prioritise(self, priority: int) -> None:
        raise self._refuse()

    def _refuse(self) -> ZlbError:
        return ZlbError(
            f"{self.job} is a search without a tracker, so only its own process ({self._note.pid}) has its hits "
            "and controls it. To stop it, interrupt that process",
            ExitCode.FAILED,
        )


def describe_run(
    summary: JobSummary, folder: JobFolder | None, is_own: bool = True, is_stale: bool = False
) -> CatalogEntry:
    is_uncollected = False
    if folder is not None and folder.is_collected_here():
        from zlb.jobs.submitter import collected

        # The folder does not know of a retry that another machine has ordered.
        is_uncollected = summary.is_open or collected.is_uncollected(folder)
    line = ProgramJob.from_summary(summary).line
    return CatalogEntry(line, summary, is_own, is_stale=is_stale, is_uncollected=is_uncollected)


def describe_note(note: SearchNote) -> CatalogEntry:
    """Describe a search that has no tracker, or whose trackers do not answer."""
    detail = note.waits or f"it has no tracker, and only its own process ({note.pid}) controls it"
    if note.trackers:
        detail = "its trackers do not answer; it was open when they last did"
    line = queries.JobLine(
        job=note.job,
        name=note.name,
        kernel=note.kernel,
        status=Status.RUNNING,
        detail=detail,
        priority=PRIORITY_DEFAULT,
        coordinator="",
        epoch=0,
        size=note.size,
        done=note.done,
        hits=note.hits,
        tested=note.done,
        recomputed=0,
        elapsed_ns=max(0, time.time_ns() - note.submitted_wall_ns),
        submitted_wall_ns=note.submitted_wall_ns,
    )
    return CatalogEntry(line, is_tracked=bool(note.trackers), is_stale=bool(note.trackers))


def is_outage(trackers: Trackers, error: ZlbError) -> bool:
    """Return whether waiting may help: the trackers are down or lack a majority, and have not refused us."""
    if error.exit_code is not ExitCode.UNREACHABLE or trackers.is_denied:
        return False
    return isinstance(error, NobodyAnswers) or trackers.linked


def _has_passed(deadline: float | None) -> bool:
    return deadline is not None and time.monotonic() >= deadline
