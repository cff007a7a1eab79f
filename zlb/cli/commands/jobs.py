"""`zlb jobs`, `zlb wait JOB` and the like: the commands for every kind of job.

Searches are at the trackers. For maps and `zlb run`, see `runs.py`.
"""

from __future__ import annotations

import heapq
import shutil
import sys
import threading
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import TYPE_CHECKING

import click

from zlb.cli.commands import runs
from zlb.cli.commands.tracker_connection import find_running_trackers, open_trackers
from zlb.cli.options import command as shared
from zlb.cli.options import types
from zlb.cli.options.command import OutputOptions, option
from zlb.cli.options.completion import JobType
from zlb.core import humanize
from zlb.core.endpoints import is_relayed
from zlb.core.errors import ExitCode, NobodyAnswers, ZlbError
from zlb.core.ids import Endpoint, JobId, NodeId
from zlb.core.limits import PRIORITY_MAX

if TYPE_CHECKING:
    from zlb.core.job_summary import JobAction
    from zlb.nodes.observer import PeerWatched
    from zlb.protocols.tracker.commands import Command
    from zlb.protocols.tracker.queries import JobLine, PeerLine
    from zlb.tracker.tracker_client import Trackers

Endpoints = tuple[Endpoint, ...]
AT, OUTPUT = "Trackers", "Output"
RUN_ACTIONS: dict[str, JobAction] = {"cancelled": "cancel", "paused": "pause", "running": "resume"}
AS_SUBMIT = "The same JSON lines as zlb-submit."


def _job_argument(
    open_only: bool, required: bool = True, takes_files: bool = False
) -> Callable[[shared.Function], shared.Function]:
    name = "JOB|CHECKPOINT" if takes_files else "JOB"
    kind = JobType(open_only, takes_files)
    return click.argument("job", type=kind, metavar=name if required else f"[{name}]", required=required)


@shared.command("jobs")
@option("--open", heading="Which", is_flag=True, help="List only running and paused jobs.")
@shared.tracker_question_options(AT, "One JSON object per job.")
def jobs(open: bool, tracker: Endpoints, json: bool) -> None:  # noqa: A002 - the names of the options
    """List searches at the trackers, and the maps and commands of this machine and its grid, newest last."""
    from zlb.cli.output import tables
    from zlb.nodes.program_board import ProgramJob
    from zlb.protocols.tracker.commands import OPEN

    running_trackers = find_running_trackers()
    lines = _list_tracked(tracker) if running_trackers else []
    with runs.open_finder(running_trackers) as finder:
        summaries = {summary.job: summary for summary in finder.list_jobs()}
        if not (running_trackers or summaries or finder.has_answers):
            lines = _list_tracked(tracker)  # which says whom it has tried
    others = [ProgramJob.from_summary(summary).line for summary in summaries.values()]
    merged = heapq.merge(lines, others, key=lambda line: line.submitted_wall_ns)
    shown = [line for line in merged if not open or line.status in OPEN]
    if json:
        for line in shown:
            summary = summaries.get(line.job)
            click.echo(runs.describe_json(summary) if summary else tables.job_json(line))
        return
    if shown:
        failed = {job: summary.progress.failed for job, summary in summaries.items()}
        _print_table(tables.jobs_lines(shown, failed))
    else:
        click.echo("no open jobs" if open else "no jobs", err=True)
    for summary in summaries.values():
        if summary.state == "running" and summary.detail:  # it may only seem to run
            click.echo(f"{summary.job}: {humanize.text(summary.detail)}", err=True)


@shared.command("peers")
@shared.tracker_question_options(AT, "One JSON object per peer.")
def peers(tracker: Endpoints, json: bool) -> None:
    """List peers with their hash rate, load, round-trip time and coordinated jobs.

    They are those that the trackers have registered, or without a tracker those that answer in this machine's grid.
    """
    from zlb.cli.output import tables
    from zlb.membership.addresses import locate_peers
    from zlb.membership.grid_membership import find_grid
    from zlb.membership.peer_status import survey

    state_dir = shared.chosen_state_dir()
    grid = find_grid(state_dir)
    lines: Sequence[PeerLine | PeerWatched]
    if (
        grid
        and not find_running_trackers()
        and (entries := tuple(dict.fromkeys(locate_peers(grid) + grid.peers)))
    ):
        lines = _watch_peers(entries)
    else:
        with open_trackers(tracker) as trackers:
            lines = trackers.list_peers()
    listening = [Endpoint(line.endpoint) for line in lines if line.endpoint and not is_relayed(line.endpoint)]
    seen = {peer.node: peer for peer in survey(listening, state_dir)}
    if json:
        _echo([tables.peer_json(line, seen.get(NodeId(line.node))) for line in lines])
    elif lines:
        _print_table(tables.peers_lines(lines, seen))
    else:
        click.echo("no peers", err=True)


def _watch_peers(entries: Endpoints) -> list[PeerWatched]:
    """Return the peers at `entries`, and those that they name. Raise `ZlbError` if there are none."""
    from zlb.drivers.state_dir import State
    from zlb.membership.watch_grid import watch_grid

    state_dir = shared.chosen_state_dir()
    if State(state_dir).find_trackers():
        click.echo("no tracker answers; asking the grid's peers instead", err=True)
    with watch_grid(entries, state_dir, polls=True) as watch:
        if not watch.wait_for_peers(threading.Event()):
            raise (
                ZlbError(watch.refusal, ExitCode.UNREACHABLE)
                if watch.refusal
                else NobodyAnswers("peer", entries)
            )
        seen = watch.observe()
    if seen.hidden:
        click.echo(f"{humanize.count(len(seen.hidden), 'other peer')} cannot be reached from here", err=True)
    return seen.peers


@shared.command("status")
@_job_argument(open_only=False, required=False, takes_files=True)
@shared.tracker_question_options(AT, "One JSON object.")
def status(job: JobId | None, tracker: Endpoints, json: bool) -> None:
    """Show the details of a job. JOB defaults to the only open job, or the newest if none is open."""
    from zlb.cli.output import tables
    from zlb.search.tracked_search import fetch_request

    if runs.is_run(job := job or _find_run(tracker)):
        runs.show_status(job, json)
        return
    with open_trackers(tracker) as trackers:
        job = job or _find_job(trackers)
        request = fetch_request(trackers, job)
        line = _look_at(trackers, job)
    _echo([tables.job_json(line, request)] if json else tables.job_lines(line, request))


@shared.command("wait")
@_job_argument(open_only=True, required=False, takes_files=True)
@option(
    "--timeout",
    heading=AT,
    type=types.DurationType(),
    help="Stop waiting after this time (90s, 5m, 1h30m); the job continues.",
)
@shared.tracker_question_options(AT, AS_SUBMIT)
@option(
    "--progress",
    heading=OUTPUT,
    type=click.Choice(["auto", "bar", "plain", "none"]),
    default="auto",
    help="How progress is shown, on stderr.",
)
@shared.common_options(OUTPUT, quiet="No summary, no progress.", verbose="Log events to stderr.")
@click.pass_context
def wait(
    ctx: click.Context,
    job: JobId | None,
    timeout: int | None,
    tracker: Endpoints,
    json: bool,
    progress: str,
    quiet: bool,
    verbose: bool,
) -> None:
    """Follow a job to its end. Print the hits of a search, or collect the output and files of a detached job.

    JOB defaults to the only open job, or the newest if none is open. Ctrl-C leaves the job running.
    """
    from zlb.cli.commands import tracked_job
    from zlb.search.tracked_search import TrackedSearch, fetch_request

    if runs.is_run(job := job or _find_run(tracker)):
        ctx.exit(runs.collect(ctx, job, True, timeout))
    output = OutputOptions(json, progress, quiet, verbose)
    with open_trackers(tracker) as trackers:
        request = fetch_request(trackers, job or _find_job(trackers))._replace(timeout_ns=timeout)
        code = tracked_job.wait(TrackedSearch(request, trackers), output)
    ctx.exit(code)


@shared.command("result")
@_job_argument(open_only=False, required=False, takes_files=True)
@option(
    "--certificate",
    heading=OUTPUT,
    type=types.FILE,
    help="Write the coverage certificate of a job that was submitted with --certificate.",
)
@shared.tracker_question_options(AT, AS_SUBMIT)
@shared.common_options(OUTPUT, quiet="No summary.", verbose="Log events to stderr.")
@click.pass_context
def result(
    ctx: click.Context,
    job: JobId | None,
    certificate: Path | None,
    tracker: Endpoints,
    json: bool,
    quiet: bool,
    verbose: bool,
) -> None:
    """Print a job's hits or collect its output so far, and give its outcome. The exit code is 4 if it is still open.

    JOB defaults to the only open job, or the newest if none is open.
    """
    from zlb.cli.commands import tracked_job
    from zlb.search.tracked_search import TrackedSearch, fetch_request

    if runs.is_run(job := job or _find_run(tracker)):
        if certificate is not None:
            raise click.UsageError("only a search has a certificate")
        ctx.exit(runs.collect(ctx, job, False, None))
    output = OutputOptions(json, "none", quiet, verbose)
    with open_trackers(tracker) as trackers:
        request = fetch_request(trackers, job or _find_job(trackers))._replace(certificate=certificate)
        code = tracked_job.show_result(TrackedSearch(request, trackers), output)
    ctx.exit(code)


@shared.command("cancel")
@_job_argument(open_only=True, required=False)
@shared.tracker_question_options(AT, "The job as a JSON object.")
def cancel(job: JobId | None, tracker: Endpoints, json: bool) -> None:
    """Cancel a job, by default the only open one. zlb result still prints what it has produced."""
    _steer(job, "cancelled", tracker, json)


@shared.command("pause")
@_job_argument(open_only=True, required=False)
@shared.tracker_question_options(AT, "The job as a JSON object.")
def pause(job: JobId | None, tracker: Endpoints, json: bool) -> None:
    """Pause a job, by default the only open one, until zlb resume."""
    _steer(job, "paused", tracker, json)


@shared.command("resume")
@_job_argument(open_only=True, required=False)
@shared.tracker_question_options(AT, "The job as a JSON object.")
def resume(job: JobId | None, tracker: Endpoints, json: bool) -> None:
    """Resume a paused job, by default the only open one."""
    _steer(job, "running", tracker, json)


@shared.command("priority")
@_job_argument(open_only=True)
@click.argument("priority", type=types.NumberType(0, PRIORITY_MAX), metavar="N")
@shared.tracker_question_options(AT, "The job as a JSON object.")
def priority(job: JobId, priority: int, tracker: Endpoints, json: bool) -> None:
    """Change a job's priority, from 0 to 9. Higher priorities run first."""
    from zlb.protocols.tracker import commands

    if runs.is_run(job):
        why = "peers share their slots equally among maps and commands. To let others go first, use zlb pause"
        raise click.UsageError(f"{job} has no priority, because {why}")
    _change(job, commands.Prioritise(job, priority), f"{job} has priority {priority}", tracker, json)


@shared.command("credit")
@click.argument("jobs", type=JobType(open_only=False), nargs=-1, metavar="[JOB]...")
@option(
    "--reward",
    heading="What",
    type=types.CountType(),
    help="Split this many units (cents, satoshis) in proportion to credit.",
)
@option("--mining", is_flag=True, help="Show only mining credit, which needs no tracker.")
@option(
    "--settle",
    is_flag=True,
    help="With --mining and --reward: split the reward by the work done for pools, then reset that record.",
)
@shared.tracker_question_options(AT, "One JSON object per peer, or with --mining per address.")
def credit(
    jobs: tuple[JobId, ...], reward: int | None, mining: bool, settle: bool, tracker: Endpoints, json: bool
) -> None:
    """Show what each peer has contributed to some or all jobs, and what mining volunteers are owed and were paid."""
    from zlb.cli.output import tables
    from zlb.cli.output.mining_credit import explain_mining_credit, mining_credit_lines
    from zlb.mining.store import read_reports, settle_pool
    from zlb.protocols.tracker import queries

    if mining and jobs:
        raise click.UsageError("--mining takes no JOB")
    if settle:
        if not mining or reward is None:
            raise click.UsageError("--settle needs --mining and --reward")
        kept = settle_pool(
            shared.chosen_state_dir(), lambda report: _echo(mining_credit_lines([report], reward, json))
        )
        click.echo(f"the count of work for pools starts again; the settled ledger is {kept}", err=True)
        return
    reports = [] if jobs else read_reports(shared.chosen_state_dir())
    mined, searched = mining_credit_lines(reports, reward, json), []
    if not mining:
        try:
            with open_trackers(tracker) as trackers:
                searched = trackers.ask(queries.ListCredit(jobs))
            mined = [] if json else mined  # programs get objects of one kind
        except ZlbError as error:  # mining needs no tracker
            if (
                not reports
                or error.exit_code is not ExitCode.UNREACHABLE
                or tracker != (types.DEFAULT_TRACKER,)
            ):
                raise
    if searched:
        _echo(tables.credit_json(searched, reward) if json else tables.credit_lines(searched, reward))
    if mined:
        _echo(["", *mined] if searched else mined)
        for note in () if json else explain_mining_credit(reports, reward):
            click.echo(note, err=True)
    if not (searched or mined or json):
        click.echo("no peer has contributed anything yet", err=True)


def _steer(job: JobId | None, status: str, tracker: Endpoints, json: bool) -> None:
    from zlb.protocols.tracker import commands

    if runs.is_run(job := job or _find_run(tracker, open_only=True)):
        runs.control(job, RUN_ACTIONS[status], json)
        return
    if job is None:
        with open_trackers(tracker) as trackers:
            job = _find_job(trackers, open_only=True)
    command = None if status == "cancelled" else commands.Steer(job, commands.Status(status))
    _change(job, command, f"{job} is {status}", tracker, json)


def _change(job: JobId, command: Command | None, words: str, tracker: Endpoints, json: bool) -> None:
    """Apply `command`, or without one cancel the job. Then print `words`, or for programs the job as it is now."""
    from zlb.cli.output import tables

    with open_trackers(tracker) as trackers:
        if command is None:
            trackers.cancel(job)
        else:
            trackers.tell(command, once=True)
        if json:
            words = tables.job_json(_look_at(trackers, job))
    click.echo(words)


def _list_tracked(tracker: Endpoints) -> list[JobLine]:
    with open_trackers(tracker) as trackers:
        return trackers.list_jobs()


def _find_run(tracker: Endpoints, open_only: bool = False) -> JobId | None:
    """Return the default job if that is a map or `zlb run` of this machine. Trackers that have any job come first."""
    from zlb.core.job_phase import OPEN_STATUSES

    if not (shared.chosen_state_dir() / "jobs").exists():
        return None
    if find_running_trackers() and any(
        not open_only or line.status in OPEN_STATUSES for line in _list_tracked(tracker)
    ):
        return None
    return runs.find_default(open_only)


def _find_job(trackers: Trackers, open_only: bool = False) -> JobId:
    """Return the only open job, or the newest if none is open, unless `open_only`."""
    from zlb.protocols.tracker.commands import OPEN

    lines = trackers.list_jobs()
    found = [line.job for line in lines if line.status in OPEN]
    if not found and not open_only:
        found = [line.job for line in lines[-1:]]
    if not found:
        raise ZlbError("there is no open job" if lines else "there is no job yet", ExitCode.FAILED)
    if len(found) > 1:
        raise click.UsageError(f"several jobs are open; name one of: {' '.join(found)}")
    return JobId(found[0])


def _look_at(trackers: Trackers, job: JobId) -> JobLine:
    from zlb.protocols.tracker import queries

    return trackers.ask(queries.WatchJob(job, 0)).line


def _print_table(lines: list[str]) -> None:
    """Print the lines; on a terminal that is too narrow their ends are left out, for wrapped rows cannot be read."""
    if sys.stdout.isatty():
        width = shutil.get_terminal_size().columns
        lines = [line if len(line) <= width else f"{line[: width - 1]}…" for line in lines]
    _echo(lines)


def _echo(lines: list[str]) -> None:
    for line in lines:
        click.echo(line)
