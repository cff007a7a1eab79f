"""One job, to read and to control. Each `Kind` has a class, here or in `tracked_handles.py`."""

import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator
from contextlib import closing
from typing import TYPE_CHECKING, NamedTuple

from zlb.api.catalog.listing import CatalogEntry
from zlb.core.errors import ExitCode, ZlbError
from zlb.core.ids import JobId, Span
from zlb.core.job_summary import Attempt, JobAction, JobSummary
from zlb.core.limits import PRIORITY_DEFAULT
from zlb.jobs.folder import JobFolder
from zlb.jobs.views.local_run import RunView
from zlb.nodes.program_board import ProgramJob
from zlb.protocols.tracker import queries
from zlb.protocols.tracker.commands import Status
from zlb.search.search_notes import SearchNote
from zlb.wire.job_messages import AttemptFilter

if TYPE_CHECKING:
    from zlb.search.checkpoint_file import SearchCheckpoint
    from zlb.search.request import SearchRequest

POLL_S = 0.5


class JobDetails(NamedTuple):
    """What `zlb status` shows. Only a search at the trackers has the fields after `may_retry`, and a `request`."""

    entry: CatalogEntry
    request: SearchRequest | None = None
    may_retry: bool = False
    """Whether `zlb retry` can continue it after an early end; a run, only on this machine."""
    progress: SearchCheckpoint | None = None
    """None if nothing is left to search."""
    warnings: tuple[str, ...] = ()
    grant_ends_wall_ns: int = 0
    need_of_kernel: str = ""
    """Why a retry from this machine would need `--algo`."""
    by_earlier_kernels: tuple[Span, ...] = ()


class JobHandle(ABC):
    """A job of any kind. It can be used until its catalog is closed.

    Methods raise `ZlbError`, which says why where something makes no sense for this kind of job.
    """

    def __init__(self, job: str) -> None:
        self.job = JobId(job)

    @abstractmethod
    def read_entry(self) -> CatalogEntry:
        """Return its present state."""

    def read_details(self) -> JobDetails:
        return JobDetails(self.read_entry())

    def identify(self) -> JobHandle:
        """Return the handle of its kind, which only trackers can tell of another machine's search."""
        return self

    @abstractmethod
    def control(self, action: JobAction) -> None: ...

    @abstractmethod
    def prioritise(self, priority: int) -> None: ...

    def as_run(self) -> RunHandle:
        """Return this job if it has items and attempts."""
        raise ZlbError(f"{self.job} is a search, which has hits instead of a journal", ExitCode.USAGE)

    def explain_untracked(self) -> ZlbError:
        """Return the error of a command that needs hits from the trackers."""
        return ZlbError(f"{self.job} is not a search at the trackers", ExitCode.USAGE)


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

    def read_details(self) -> JobDetails:
        return JobDetails(self.read_entry(), may_retry=self._may_retry())

    def _may_retry(self) -> bool:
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
        while (summary := self.view.read_summary()).is_open and not has_passed(deadline):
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


class DirectHandle(JobHandle):
    """A search without a tracker, which a process of this machine coordinates."""

    def __init__(self, note: SearchNote) -> None:
        super().__init__(note.job)
        self._note = note

    def read_entry(self) -> CatalogEntry:
        return describe_note(self._note)

    def control(self, action: JobAction) -> None:
        raise self.explain_untracked()

    def prioritise(self, priority: int) -> None:
        raise self.explain_untracked()

    def explain_untracked(self) -> ZlbError:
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
    detail = f"it has no tracker, and only its own process ({note.pid}) controls it"
    if note.trackers:
        detail = "its trackers do not answer; it was open when they last did"
    line = queries.JobLine(
        job=note.job,
        name=note.name,
        kernel=note.kernel,
        status=Status(note.status),
        detail=detail,
        priority=PRIORITY_DEFAULT,
        coordinator="",
        epoch=0,
        size=note.size,
        done=note.done,
        hits=note.hits,
        tested=note.done,
        recomputed=0,
        elapsed_ns=note.elapsed_ns or max(0, time.time_ns() - note.submitted_wall_ns),
        submitted_wall_ns=note.submitted_wall_ns,
        still_ns=0,  # only its own process can tell, in `waits`
        best=(int(note.best[0]), bytes.fromhex(note.best[1])) if note.best else None,
    )
    return CatalogEntry(
        line, is_tracked=bool(note.trackers), is_stale=bool(note.trackers), wait_reason=note.waits
    )


def has_passed(deadline: float | None) -> bool:
    return deadline is not None and time.monotonic() >= deadline
