"""What the job commands do for a map or `zlb run`, and the commands that exist only for those."""

from __future__ import annotations

import re
import time
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager, suppress
from pathlib import Path
from typing import TYPE_CHECKING, TypeGuard

import click
from click.core import ParameterSource

from zlb.cli.commands.collect import collect_detached, conclude
from zlb.cli.options import command as shared
from zlb.cli.options.command import option
from zlb.cli.options.completion import JobType
from zlb.core import humanize
from zlb.core.errors import ExitCode, ZlbError
from zlb.core.ids import Endpoint, JobId
from zlb.core.limits import SECOND
from zlb.drivers.random_names import RUN_PREFIX

if TYPE_CHECKING:
    from zlb.core.job_summary import Attempt, JobAction, JobSummary
    from zlb.jobs.views.local_run import RunView
    from zlb.jobs.views.lookup import RunFinder
    from zlb.wire.job_messages import AttemptFilter

AT = "Where"
POLL_S = 0.5
DONE = {
    "pause": "paused",
    "resume": "running",
    "cancel": "cancelled",
    "retry": "being retried",
    "forget": "forgotten",
}


def is_run(job: JobId | Path | None) -> TypeGuard[JobId | Path]:
    """Return whether it names a map or `zlb run`, rather than a job at the trackers."""
    return isinstance(job, Path) or bool(
        job and re.fullmatch(rf"{RUN_PREFIX}\w{{6}}|py-[0-9a-f]{{8}}-\d+", job)
    )


@contextmanager
def open_finder(trackers: tuple[Endpoint, ...] = ()) -> Iterator[RunFinder]:
    """Peers are found through --tracker if that is given, then through this machine's grid, and then `trackers`."""
    from zlb.jobs.views.lookup import RunFinder

    ctx = click.get_current_context()
    is_named = ctx.get_parameter_source("tracker") is not ParameterSource.DEFAULT
    named = ctx.params["tracker"] if is_named else ()
    with closing(RunFinder(shared.chosen_state_dir(), named, trackers)) as finder:
        try:
            yield finder
        except OSError as error:
            if isinstance(error, ZlbError | BrokenPipeError):
                raise
            raise ZlbError(f"cannot use the job's folder: {error}", ExitCode.FAILED) from None


@contextmanager
def _open_run(job: JobId | Path) -> Iterator[RunView]:
    from zlb.cli.commands.tracker_connection import find_running_trackers
    from zlb.jobs.views.local_run import CheckpointRun

    if isinstance(job, Path):
        from zlb.jobs.submitter.collected import find_uncollected

        detached = find_uncollected(shared.chosen_state_dir(), job)
        if detached is None:
            yield CheckpointRun(job, shared.chosen_state_dir())
            return
        job = JobId(detached.job)  # the file knows nothing of it yet
    is_here = (shared.chosen_state_dir() / "jobs" / job).exists()
    with open_finder(() if is_here else find_running_trackers()) as finder:
        yield finder.find(job)


def find_default(open_only: bool = False) -> JobId | None:
    """Return this machine's only open run, or its newest if none is open, unless `open_only`."""
    from zlb.core.job_phase import Stopping
    from zlb.jobs.folder import list_folders

    summaries = [
        folder.read_summary() for folder in list_folders(shared.chosen_state_dir()) if folder.exists()
    ]
    summaries.sort(key=lambda summary: summary.progress.began_wall_ns)
    if any(summary.is_open for summary in summaries[:-1]):  # otherwise the newest is meant in any case
        summaries = list(map(_refresh, summaries))
    found = [summary for summary in summaries if summary.is_open and summary.phase != Stopping()]
    if len(found) > 1:
        raise click.UsageError(f"several jobs may be open; name one of: {' '.join(one.job for one in found)}")
    found = found or ([] if open_only else summaries[-1:])
    return JobId(found[0].job) if found else None


def _refresh(summary: JobSummary) -> JobSummary:
    """This machine's copy of a detached job is open until its keeper is asked. It stays so if that does not answer."""
    if summary.is_open and summary.keeper:
        with suppress(ZlbError), _open_run(JobId(summary.job)) as run:
            return run.read_summary()
    return summary


def _require_run(job: JobId | Path | None, why: str) -> JobId | Path:
    job = job or find_default()
    if job is None:
        raise ZlbError("no map or zlb run has been recorded on this machine yet", ExitCode.FAILED)
    if not is_run(job):
        is_search = re.fullmatch(r"j-\w+", str(job))
        raise click.UsageError(
            f"{job} is a job at the trackers, {why}" if is_search else f"{job} is neither a job id nor a file"
        )
    return job


def show_status(job: JobId | Path, as_json: bool) -> None:
    from zlb.cli.output.run_status import list_status_lines

    with _open_run(job) as run:
        summary = run.read_summary()
        folder = run.folder
    is_collectable = (
        folder is not None and folder.is_collected_here() and not folder.read_control().is_released
    )
    click.echo(describe_json(summary) if as_json else "\n".join(list_status_lines(summary, is_collectable)))


def describe_json(summary: JobSummary) -> str:
    from zlb.api.status_fields import summary_fields

    return shared.as_json(summary_fields(summary))


def control(job: JobId | Path, action: JobAction, as_json: bool) -> None:
    with _open_run(job) as run:
        run.control(action)
        if action == "retry" and run.folder and run.folder.is_collected_here():
            from zlb.jobs.submitter.collected import Collected

            with closing(Collected(run.folder)) as collected:
                collected.warn_of_changed_inputs()
        if as_json and action == "forget":
            click.echo(shared.as_json({"event": "forgotten", "job": job}))
        else:
            click.echo(describe_json(run.read_summary()) if as_json else f"{job} is {DONE[action]}")


def collect(ctx: click.Context, job: JobId | Path, waits: bool, timeout_ns: int | None) -> ExitCode:
    """`zlb wait`, and without `waits` `zlb result`."""
    deadline = None if timeout_ns is None else time.monotonic() + timeout_ns / SECOND
    if ctx.params["job"] is None and not ctx.params["quiet"]:
        _name_uncollected(ctx, str(job))
    with _open_run(job) as run:
        folder = run.folder
        if folder is None or not folder.is_collected_here():
            summary = run.read_summary()
            where = (
                "only the machine that has submitted it collects"
                if summary.keeper
                else "its own program gets"
            )
            shared.complain(
                ctx, f"{where} the results of {summary.job}; zlb logs shows the end of each item's output"
            )
            while waits and summary.is_open and (deadline is None or time.monotonic() < deadline):
                time.sleep(POLL_S)
                summary = run.read_summary()
            return conclude(ctx, summary)
    return collect_detached(ctx, folder, waits, deadline)


def _name_uncollected(ctx: click.Context, chosen: str) -> None:
    """Whoever names no job may believe that all were collected."""
    from zlb.jobs.folder import list_folders
    from zlb.jobs.submitter.collected import is_uncollected

    for folder in list_folders(shared.chosen_state_dir()):
        if folder.job != chosen and is_uncollected(folder):
            shared.complain(ctx, f"{folder.job} has results too: zlb wait {folder.job} collects them")


@shared.command("logs")
@click.argument(
    "job", type=JobType(open_only=False, takes_files=True), metavar="[JOB|CHECKPOINT]", required=False
)
@option("--failed", heading="Which", is_flag=True, help="Show only the items that are still failed.")
@option("-f", "--follow", heading="Which", is_flag=True, help="Go on until the job has ended.")
@shared.tracker_question_options(AT, "One JSON object per item.")
def logs(
    job: JobId | Path | None, failed: bool, follow: bool, tracker: tuple[Endpoint, ...], json: bool
) -> None:
    """Show each attempt of a map or zlb run: its item, peer, duration and outcome, and the end of its output.

    Items that are still running come last. JOB defaults to this machine's only open job, or its newest.
    """
    from zlb.api.status_fields import attempt_fields, running_fields
    from zlb.cli.output.run_status import list_attempt_lines
    from zlb.cli.output.running_output import RunningOutput, list_running_lines

    running = RunningOutput()

    def show_running(latest: JobSummary) -> None:
        for item, output, error in [] if failed else running.take_news(latest):
            if json and (output or error):
                click.echo(shared.as_json({"event": "running"} | running_fields(item, first_number)))
            elif not json and (output or error or not follow):
                click.echo("\n".join(list_running_lines(item, first_number, output, error)))

    with _open_run(_require_run(job, "which keep no journal: zlb result prints its hits")) as run:
        summary = run.read_summary()
        first_number = int(summary.kind == "commands")
        still_failed = set() if failed else {one.position for one in _list_attempts(run, "failed", False)}
        earlier: dict[str, list[Attempt]] = {}
        for attempt in _list_attempts(run, "failed" if failed else "all", follow, show_running):
            was_retried = (
                not failed and attempt.position <= summary.attempts and attempt.position not in still_failed
            )
            is_superseded = not attempt.is_last or (bool(attempt.cause) and was_retried)
            if not json:
                click.echo("\n".join(list_attempt_lines(attempt, first_number, is_superseded)))
            elif is_superseded:
                earlier.setdefault(attempt.item, []).append(attempt)
            else:
                click.echo(
                    shared.as_json(attempt_fields(attempt, first_number, earlier.pop(attempt.item, [])))
                )
        for *before, latest in earlier.values():  # their next attempts have not ended
            click.echo(shared.as_json(attempt_fields(latest, first_number, before)))
        if not follow:
            show_running(run.read_summary())


def _list_attempts(
    run: RunView,
    only: AttemptFilter,
    follows: bool,
    on_wait: Callable[[JobSummary], None] = lambda summary: None,
) -> Iterator[Attempt]:
    after, detail = 0, ""
    while True:
        summary = run.read_summary() if follows else None
        is_last = not (summary and summary.is_open)
        if summary and not is_last and summary.detail not in ("", detail):  # why nothing may come
            detail = summary.detail
            shared.complain(click.get_current_context(), humanize.text(detail))
        while page := run.read_attempts(after, only):
            yield from page
            after = page[-1].position
        if is_last:
            return
        on_wait(run.read_summary())
        time.sleep(POLL_S)


@shared.command("retry")
@click.argument("job", type=JobType(open_only=False, takes_files=True), metavar="[JOB]", required=False)
@shared.tracker_question_options(AT, "The job as a JSON object.")
def retry(job: JobId | Path | None, tracker: tuple[Endpoint, ...], json: bool) -> None:
    """Run the items of a detached job again that have failed, or were cancelled.

    They run with the command and the files that were submitted. After a change to those, submit the job again.
    """
    control(_require_run(job, "which repeat failed work by themselves: submit it again"), "retry", json)


@shared.command("forget")
@click.argument("job", type=JobType(open_only=False))
@shared.tracker_question_options(AT, "One JSON object.")
def forget(job: JobId, tracker: tuple[Endpoint, ...], json: bool) -> None:
    """Delete a job that has ended: its journal, and all results that its keeper holds, collected or not."""
    control(_require_run(job, "which drop the oldest jobs by themselves"), "forget", json)
