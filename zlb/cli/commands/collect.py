"""Prints what `zlb wait` and `zlb result` collect of a detached job. They read their options from `ctx`."""

import os
import pickle
from contextlib import closing
from typing import TYPE_CHECKING

import click
from msgspec.structs import replace

from zlb.cli.options import command as shared
from zlb.core import humanize
from zlb.core.errors import ExitCode

if TYPE_CHECKING:
    from zlb.core.call_progress import CallProgress
    from zlb.core.job_summary import JobSummary
    from zlb.jobs.folder import JobFolder
    from zlb.jobs.submitter.collection import Collection
    from zlb.progress.map_bar import ProgressBar


def collect_detached(ctx: click.Context, folder: JobFolder, waits: bool, deadline: float | None) -> ExitCode:
    from zlb.jobs.submitter.collection import Collection
    from zlb.progress.map_bar import ProgressBar
    from zlb.protocols.jobs.standby import is_provisional

    with closing(Collection(folder)) as collection:
        summary = collection.summary
        wants_bar = waits and not ctx.params["quiet"] and ctx.params["progress"] != "none"
        takes_time = summary.is_open or summary.kind == "commands"
        # The keeper of a job that has ended provisionally may have gone on since.
        shows_bar = wants_bar and takes_time and not is_provisional(summary)
        bar = ProgressBar(lambda: find_shown_progress(collection.summary)) if shows_bar else None
        try:
            if collection.summary.kind == "commands":
                return _print_commands(ctx, folder, collection, waits, deadline, bar)
            collection.collect(waits, deadline)
        except TimeoutError:
            shared.complain(ctx, f"{folder.job} goes on: zlb wait {folder.job} follows it again")
            return ExitCode.TIMEOUT
        finally:
            if bar:
                bar.close()
        if not ctx.params["quiet"]:
            shared.complain(ctx, f"in Python, zlb.Grid().job({folder.job!r}).result() returns the results")
        return conclude(ctx, collection.summary)


def find_shown_progress(summary: JobSummary) -> CallProgress:
    """Until its runner reports, a retried job has the final progress of its last round, which would end the bar."""
    if summary.is_open:
        return replace(summary.progress, state="running")
    return summary.progress


def _print_commands(
    ctx: click.Context,
    folder: JobFolder,
    collection: Collection,
    waits: bool,
    deadline: float | None,
    bar: ProgressBar | None,
) -> ExitCode:
    """Print as the attached run would have."""
    from zlb.cli.output.run_report import RunReport
    from zlb.core.grid_errors import JobFailed
    from zlb.core.job_phase import Cancelled, Failed, Halted
    from zlb.workspace.sharing_stamps import can_restore_stamp

    display = collection.note.display
    assert display is not None
    if ctx.params["json"]:
        display = replace(display, prints_json=True)
    report = RunReport(ctx, display, ctx.params["quiet"])
    report.job = collection.summary.job
    report.keeper = collection.summary.keeper
    report.open_job_log(folder.read_record().checkpoint_path)
    with closing(collection.follow(display.keeps_order, waits, deadline)) as items:
        for item, outcome in report.select(items, collection.summary.progress.total or 0):
            report.add(pickle.loads(item.arguments or b""), outcome, collection.spool)
    if bar:
        bar.close()  # before the summary
    summary = collection.summary
    if summary.is_open:
        shared.complain(ctx, f"{summary.job} is still {summary.state}: {summary.progress.describe_count()}")
        return ExitCode.TIMEOUT
    match summary.phase:
        case Halted():
            report.has_halted = True
        case Cancelled():
            report.failure = JobFailed(f"{summary.job} was cancelled")
        case Failed(error) if error:
            report.failure = JobFailed(f"{summary.job} has failed: {humanize.text(error)}")
    if not collection.note.is_complete:
        report.retry_advice = _advise_retry(folder)
        report.has_lost_stamp = any(
            can_restore_stamp(os.fsdecode(directory), seconds)
            for directory, seconds in collection.note.borrowed_stamps
        )
    return report.finish(summary.repeated, summary.lost_ns, is_interrupted=False)


def _advise_retry(folder: JobFolder) -> str:
    from zlb.jobs.submitter.takeover import explain_no_retry

    if folder.read_record().keeper_state == "dismissed":  # its warning says that it was replaced
        return ""
    return explain_no_retry(folder) or f"zlb retry {folder.job} runs only the items that have not succeeded"


def conclude(ctx: click.Context, summary: JobSummary) -> ExitCode:
    from zlb.api.status_fields import summary_fields

    if ctx.params["json"]:
        click.echo(shared.as_json(summary_fields(summary)))
    elif not ctx.params["quiet"] or summary.state != "complete":
        facts = ", ".join(
            filter(None, [summary.progress.describe_count(), *summary.progress.list_facts(), summary.detail])
        )
        shared.complain(ctx, f"{summary.job}: {summary.state}, {humanize.text(facts)}")
    if summary.is_open:
        return ExitCode.TIMEOUT
    return ExitCode.SUCCESS if summary.state == "complete" else ExitCode.FAILED
