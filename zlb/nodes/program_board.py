"""Merges what peers report about programs into one list of jobs, for the dashboard and `zlb top`.

A program reports only when something has changed, and cannot report that it was killed. So the time since its last
report, and whether it still lives, are added here from what its peers say.
"""

import zlib
from collections.abc import Collection, Iterable
from typing import NamedTuple, cast

from msgspec.structs import replace

from zlb.core import humanize
from zlb.core.call_progress import CallProgress, ProgramProgress
from zlb.core.ids import find_machine
from zlb.core.job_phase import JobStatus, Waiting, describe_phase
from zlb.core.job_summary import JobSummary
from zlb.core.limits import PRIORITY_DEFAULT, PROGRAMS_SHOWN_MAX, SECOND
from zlb.protocols.tracker.commands import Status
from zlb.protocols.tracker.queries import JobLine
from zlb.wire.status_messages import ProgramLink, ProgramStatus

KERNEL = "python"
STALLED_NS, STALLED_CALLS = 30 * SECOND, 5
"""A rate is out of date once no call has ended for this time, and for as long as this many should take."""
LINKS: tuple[ProgramLink, ...] = "linked", "silent", "ended"
"""From the best to the worst."""
NO_KEEPER = Waiting("keeper")


class ProgramJob(NamedTuple):
    """One job of a program. `line` describes it like a search. Its size is 0 if the total is unknown."""

    line: JobLine
    script: str
    progress: CallProgress
    is_unanswered: bool = False
    """Whether it is a detached job whose runner does not answer. Only its keeper could tell its state."""

    @classmethod
    def from_summary(cls, summary: JobSummary) -> ProgramJob:
        """The coordinator is the machine that runs its map."""
        status = Status(summary.state)
        coordinator = summary.keeper or summary.submitter
        line = _make_line(summary.job, summary.script, summary.progress, status, summary.detail, coordinator)
        return cls(line, summary.script, summary.progress)

    def summarize(self) -> JobSummary:
        line, script, progress, is_unanswered = self
        kind = progress.kind or "map"
        submitter = humanize.shorten(line.coordinator)
        status = cast("JobStatus", line.status.value)
        summary = JobSummary(line.job, kind, progress, status, line.detail, script, submitter)
        return summary.in_phase(NO_KEEPER) if is_unanswered else summary

    def is_among(self, dismissed: Collection[str]) -> bool:
        """Return whether it is what remains of a job that this machine has taken from a silent keeper."""
        return self.is_unanswered and self.line.job in dismissed


class _Program(NamedTuple):
    """The latest report of a program, with its time."""

    report: ProgramProgress
    reported_at: int


class ProgramBoard:
    """The programs that peers report, by submitter."""

    def __init__(self) -> None:
        self._programs: dict[str, _Program] = {}

    def add(self, now: int, status: ProgramStatus) -> None:
        known = self._programs.get(status.submitter)
        if known is None or _rank(status.report) > _rank(known.report):
            self._programs.pop(status.submitter, None)
            self._programs[status.submitter] = _Program(status.report, now - status.age_ns)
        if len(self._programs) > PROGRAMS_SHOWN_MAX:
            del self._programs[next(iter(self._programs))]

    def list_jobs(
        self, now: int, current: Iterable[ProgramStatus], answering: Iterable[str] = ()
    ) -> list[ProgramJob]:
        """`current` is what peers say at present. The best link that any of them has to a program counts.

        The machines of the nodes that are `answering` list the jobs that they keep, and no longer those that were
        forgotten. So the last report of a runner that has gone from there is left out.
        """
        machines = set(map(find_machine, answering))
        links: dict[str, ProgramLink] = {}
        for status in current:
            links[status.submitter] = min(status.link, links.get(status.submitter, "ended"), key=LINKS.index)
        return [
            _describe(submitter, report.script, progress, links.get(submitter), now - reported_at)
            for submitter, (report, reported_at) in self._programs.items()
            for progress in report.jobs
            if not (
                _has_lost_runner(progress, links.get(submitter)) and _is_answered_for(submitter, machines)
            )
        ]


def _has_lost_runner(progress: CallProgress, link: ProgramLink | None) -> bool:
    return progress.is_detached and progress.state == "running" and link in (None, "ended")


def _is_answered_for(runner: str, machines: Collection[str]) -> bool:
    """Outside a grid, ids name no machine, and there is only this one."""
    machine = find_machine(runner)
    return machine == runner or machine in machines


def _rank(report: ProgramProgress) -> tuple[int, bool]:
    """Later reports are better. A copy that another machine has forwarded lacks the tracebacks."""
    return report.sequence, any(job.last_error for job in report.jobs)


def _describe(
    submitter: str, script: str, progress: CallProgress, link: ProgramLink | None, age_ns: int
) -> ProgramJob:
    status = Status.RUNNING
    detail = ""
    is_unanswered = False
    if progress.state == "complete":
        status = Status.FAILED if progress.failed else Status.COMPLETE
    elif progress.state == "cancelled":
        status = Status.FAILED if progress.failed else Status.CANCELLED
    elif progress.is_detached and link != "linked":
        progress = replace(progress, per_s=0.0)
        _, detail = describe_phase(NO_KEEPER)
        is_unanswered = True
    elif link is None:
        status = Status.FAILED
        detail = "no peer reports this program any more; the outcome is unknown"
    elif link == "ended":
        status = Status.FAILED
        detail = "the program ended early, or lost its peers"
    else:
        progress = replace(progress, elapsed_ns=progress.elapsed_ns + age_ns)
        if link == "silent":
            progress = replace(progress, per_s=0.0)
            detail = "the program does not answer"
        elif progress.is_paused:
            status = Status.PAUSED
            progress = replace(progress, per_s=0.0)
        elif age_ns > STALLED_NS and age_ns * progress.per_s > STALLED_CALLS * SECOND:
            progress = replace(progress, per_s=0.0)
            detail = f"no call has ended for {humanize.seconds(age_ns / SECOND)}"
    job = progress.job or f"py-{zlib.crc32(submitter.encode()):08x}-{progress.number}"
    return ProgramJob(
        _make_line(job, script, progress, status, detail, submitter), script, progress, is_unanswered
    )


def _make_line(
    job: str, script: str, progress: CallProgress, status: Status, detail: str, coordinator: str
) -> JobLine:
    return JobLine(
        job=job,
        name=f"{script}: {progress.name}",
        kernel=KERNEL,
        status=status,
        detail=detail,
        priority=PRIORITY_DEFAULT,
        coordinator=coordinator,
        epoch=0,
        size=progress.total or 0,
        done=progress.done,
        hits=progress.hits,
        tested=progress.done - min(progress.resumed, progress.done),
        recomputed=0,
        elapsed_ns=progress.elapsed_ns,
        submitted_wall_ns=progress.began_wall_ns,
    )
