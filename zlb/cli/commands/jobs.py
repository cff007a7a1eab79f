"""`zlb jobs`, `zlb wait JOB` and the like: the options and the output of the commands for every kind of job.

`zlb.api.catalog` finds the jobs, and decides which one a command means.
"""

import os
import shutil
import sys
import threading
import time
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

import click

from zlb.cli.commands.collect import collect_detached, conclude
from zlb.cli.commands.tracker_connection import open_catalog
from zlb.cli.options import command as shared
from zlb.cli.options import types
from zlb.cli.options.command import OutputOptions, option
from zlb.cli.options.completion import JobType
from zlb.core import humanize
from zlb.core.endpoints import is_relayed
from zlb.core.errors import ExitCode, NobodyAnswers, ZlbError
from zlb.core.ids import Endpoint, NodeId
from zlb.core.limits import PRIORITY_MAX, SECOND

if TYPE_CHECKING:
    from zlb.api.catalog.catalog import Catalog
    from zlb.api.catalog.handles import JobHandle, RunHandle
    from zlb.api.catalog.listing import CatalogEntry
    from zlb.api.catalog.tracked_handles import TrackedHandle
    from zlb.core.job_summary import JobAction
    from zlb.nodes.observer import PeerWatched
    from zlb.protocols.tracker.queries import PeerLine
    from zlb.search.request import SearchRequest
    from zlb.search.tracked_search import TrackedSearch

Endpoints = tuple[Endpoint, ...]
AT, OUTPUT = "Trackers", "Output"
AS_SUBMIT = "The same JSON lines as zlb-submit."
DONE = {
    "pause": "paused",
    "resume": "running",
    "cancel": "cancelled",
    "forget": "forgotten",
}


def _job_argument(
    open_only: bool, required: bool = True, takes_files: bool = False
) -> Callable[[shared.Function], shared.Function]:
    name = "JOB|CHECKPOINT" if takes_files else "JOB"
    metavar = name if required else f"[{name}]"
    return click.argument("job", type=JobType(open_only), metavar=metavar, required=required)


@shared.command("jobs")
@option("--open", heading="Which", is_flag=True, help="List only the jobs that have not ended.")
@shared.tracker_question_options(AT, "One JSON object per job, the newest last.")
@click.pass_context
def jobs(ctx: click.Context, open: bool, tracker: Endpoints, json: bool) -> None:  # noqa: A002 - the options' names
    """List the commands, maps and searches of this machine, its grid and its trackers, open ones first."""
    from zlb.cli.output import tables

    with open_catalog() as catalog:
        entries, silences, _ = catalog.list_jobs()
    # The jobs of a silent keeper are all in the list, but trackers may have more.
    missing = [silence for silence in silences if silence.source == "trackers" and silence.may_hide_own]
    if missing and not entries:
        raise missing[0].error
    shown = [entry for entry in entries if entry.is_open or not open]
    if json:
        _echo([tables.entry_json(entry) for entry in shown])
    elif shown:
        width = shutil.get_terminal_size().columns if sys.stdout.isatty() else None
        _print_table(tables.entries_lines(shown, width))
        for entry in filter(_has_notable_reason, shown):
            click.echo(f"{entry.job}: {humanize.text(humanize.shorten(entry.state.reason))}", err=True)
    else:
        click.echo("no open jobs" if open else "no jobs", err=True)
    for silence in silences:
        shared.complain(ctx, str(silence.explain()))
    if missing:
        ctx.exit(ExitCode.UNREACHABLE)


@shared.command("peers")
@shared.tracker_question_options(AT, "One JSON object per peer.")
def peers(tracker: Endpoints, json: bool) -> None:
    """List peers with their hash rate, load, round-trip time and coordinated jobs.

    They are those that the trackers have registered, or without a tracker those of this machine and its grid.
    """
    from zlb.cli.output import tables
    from zlb.drivers.running_nodes import select_peers
    from zlb.membership.addresses import locate_peers
    from zlb.membership.grid_membership import find_grid
    from zlb.membership.own_nodes import find_own_nodes
    from zlb.membership.peer_status import choose_asked, survey
    from zlb.tracker.roll_call import ask_missing

    state_dir = shared.chosen_state_dir()
    grid = find_grid(state_dir)
    lines: Sequence[PeerLine | PeerWatched]
    with open_catalog() as catalog:
        found = catalog.trackers.found
        entries: Endpoints = ()
        local = select_peers(find_own_nodes(state_dir))
        if (grid or local) and not found.find_running(state_dir):
            members = locate_peers(grid) + grid.peers if grid else ()
            entries = tuple(dict.fromkeys(local + members))
        if entries and found.own:
            click.echo("no tracker answers; asking the grid's peers instead", err=True)
        if entries:
            lines = _watch_peers(entries)
        else:
            trackers = catalog.trackers.connect(found.endpoints)
            lines = trackers.list_peers()
            for note in ask_missing(trackers).correct((), (line.node for line in lines)).describe():
                click.echo(note, err=True)
    listening = [Endpoint(line.endpoint) for line in lines if line.endpoint and not is_relayed(line.endpoint)]
    seen = {peer.node: peer for peer in survey(listening, state_dir)}
    if json:
        _echo([tables.peer_json(line, seen.get(NodeId(line.node))) for line in lines])
    elif lines:
        _print_table(tables.peers_lines(lines, seen, choose_asked(listening)))
    else:
        click.echo("no peers", err=True)


def _watch_peers(entries: Endpoints) -> list[PeerWatched]:
    """Return the peers at `entries`, and those that they name. Raise `ZlbError` if there are none."""
    from zlb.membership.missing_nodes import NONE_MISSING
    from zlb.membership.watch_grid import watch_grid

    state_dir = shared.chosen_state_dir()
    with watch_grid(entries, state_dir, polls=True) as watch:
        if not watch.wait_for_peers(threading.Event()):
            raise (
                ZlbError(watch.refusal, ExitCode.UNREACHABLE)
                if watch.refusal
                else NobodyAnswers("peer", entries)
            )
        seen = watch.observe()
        for note in watch.add_missing(NONE_MISSING).describe():
            click.echo(note, err=True)
    if seen.hidden:
        click.echo(f"{humanize.count(len(seen.hidden), 'other peer')} cannot be reached from here", err=True)
    return seen.peers


@shared.command("status")
@_job_argument(open_only=False, required=False, takes_files=True)
@shared.tracker_question_options(AT, "One JSON object.")
def status(job: str | None, tracker: Endpoints, json: bool) -> None:
    """Show the details of a job. JOB defaults to the only open job, or the newest if none is open."""
    from zlb.cli.output import search_status, tables
    from zlb.cli.output.run_status import list_status_lines

    with open_catalog() as catalog:
        details = catalog.find(job).read_details()
        entry = details.entry
        if entry.summary is None:
            _echo([search_status.format_json(details)] if json else search_status.list_lines(details))
        else:
            _echo([tables.entry_json(entry)] if json else list_status_lines(entry, details.may_retry))


@shared.command("wait")
@_job_argument(open_only=True, required=False, takes_files=True)
@option("--all", "takes_all", heading="Which", is_flag=True, help="Collect the jobs of all directories.")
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
    job: str | None,
    takes_all: bool,
    timeout: int | None,
    tracker: Endpoints,
    json: bool,
    progress: str,
    quiet: bool,
    verbose: bool,
) -> None:
    """Follow a job to its end. Print the hits of a search, or collect the output and files of a detached job.

    Without JOB, collect the jobs that you detached in this directory, or else those of all directories. If there are
    none, follow the only open job, or the newest, and name other searches with unread hits. Ctrl-C leaves the jobs
    running.
    """
    if takes_all and job is not None:
        raise click.UsageError("--all takes no JOB")
    deadline = None if timeout is None else time.monotonic() + timeout / SECOND
    with open_catalog() as catalog:
        if job is not None:
            ctx.exit(_follow(ctx, catalog.find(job, "collect"), deadline))
        directory = None if takes_all else _find_working_directory()
        awaited = catalog.list_awaited(directory, deadline, partial(shared.complain, ctx))
        if len(awaited) == 1:
            ctx.exit(_follow(ctx, catalog.open(awaited[0].job), deadline))
        ctx.exit(_follow_each(ctx, catalog, awaited, deadline))


def _find_working_directory() -> str | None:
    try:
        return os.path.realpath(os.getcwd())
    except FileNotFoundError:  # it was deleted, so it has no jobs
        return None


def _follow_each(
    ctx: click.Context, catalog: Catalog, entries: Sequence[CatalogEntry], deadline: float | None
) -> ExitCode:
    """Return the first exit code that is not 0. A job that cannot be collected does not hold up the others."""
    from zlb.cli.output.tables import describe_title

    codes = []
    for number, entry in enumerate(entries, 1):
        if not ctx.params["quiet"]:
            title = ", ".join(filter(None, [entry.job, describe_title(entry)]))
            shared.complain(ctx, f"job {number} of {len(entries)}: {title}")
        try:
            codes.append(_follow(ctx, catalog.open(entry.job), deadline))
        except ZlbError as error:
            shared.complain(ctx, f"{error}. To give that job up: zlb forget {entry.job}")
            codes.append(error.exit_code)
        if codes[-1] is ExitCode.INTERRUPTED:
            return ExitCode.INTERRUPTED
    return next(filter(None, codes), ExitCode.SUCCESS)


def _follow(ctx: click.Context, handle: JobHandle, deadline: float | None) -> ExitCode:
    from zlb.api.catalog.handles import RunHandle
    from zlb.api.catalog.tracked_handles import require_tracked

    if isinstance(handle, RunHandle):
        return _collect(ctx, handle, True, deadline)
    from zlb.cli.commands import tracked_job

    search = require_tracked(handle)
    request = search.await_request(deadline, partial(shared.complain, ctx))
    if deadline is not None:
        request = request._replace(timeout_ns=max(0, round((deadline - time.monotonic()) * SECOND)))
    output = OutputOptions(*(ctx.params[name] for name in ("json", "progress", "quiet", "verbose")))
    return _show_hits(search, request, output, tracked_job.wait)


def _show_hits(
    search: TrackedHandle,
    request: SearchRequest,
    output: OutputOptions,
    show: Callable[[TrackedSearch, OutputOptions], ExitCode],
) -> ExitCode:
    """Follow the summary of a search that has ended early with the command that continues it."""
    from zlb.protocols.tracker.commands import ENDED_EARLY

    with search.identify(request.job.kernel).open_search(request) as followed:
        code = show(followed, output)
    if followed.line and followed.line.status in ENDED_EARLY and not output.quiet:
        from zlb.cli.output.continuation import describe_continuation

        for line in describe_continuation(search.read_details()):
            click.echo(line, err=True)
    return code


def _collect(ctx: click.Context, run: RunHandle, waits: bool, deadline: float | None) -> ExitCode:
    if folder := run.collectable:
        return collect_detached(ctx, folder, waits, deadline)
    summary = run.view.read_summary()
    who = "only the machine that has submitted it collects" if summary.keeper else "its own program gets"
    shared.complain(ctx, f"{who} the results of {summary.job}; zlb logs shows the end of each item's output")
    return conclude(ctx, run.wait(deadline) if waits and summary.is_open else summary)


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
    job: str | None,
    certificate: Path | None,
    tracker: Endpoints,
    json: bool,
    quiet: bool,
    verbose: bool,
) -> None:
    """Print a job's hits or collect its output so far, and give its outcome. The exit code is 4 if it is still open.

    JOB defaults to the only open job, or the newest if none is open.
    """
    from zlb.api.catalog.handles import RunHandle
    from zlb.api.catalog.tracked_handles import require_tracked

    with open_catalog() as catalog:
        handle = catalog.find(job, "collect")
        if isinstance(handle, RunHandle):
            if certificate is not None:
                raise click.UsageError("only a search has a certificate")
            ctx.exit(_collect(ctx, handle, False, None))
        from zlb.cli.commands import tracked_job

        search = require_tracked(handle)
        request = search.fetch_request()._replace(certificate=certificate)
        output = OutputOptions(json, "none", quiet, verbose)
        ctx.exit(_show_hits(search, request, output, tracked_job.show_result))


@shared.command("cancel")
@_job_argument(open_only=True, required=False)
@shared.tracker_question_options(AT, "The job as a JSON object.")
def cancel(job: str | None, tracker: Endpoints, json: bool) -> None:
    """Cancel a job, by default the only open one. zlb result still prints what it has produced."""
    control(job, "cancel", json)


@shared.command("pause")
@_job_argument(open_only=True, required=False)
@shared.tracker_question_options(AT, "The job as a JSON object.")
def pause(job: str | None, tracker: Endpoints, json: bool) -> None:
    """Pause a job, by default the only open one, until zlb resume.

    Calls and commands that have started still finish.
    """
    control(job, "pause", json)


@shared.command("resume")
@_job_argument(open_only=True, required=False)
@shared.tracker_question_options(AT, "The job as a JSON object.")
def resume(job: str | None, tracker: Endpoints, json: bool) -> None:
    """Resume a paused job, by default the only open one."""
    control(job, "resume", json)


@shared.command("priority")
@_job_argument(open_only=True)
@click.argument("priority", type=types.NumberType(0, PRIORITY_MAX), metavar="N")
@shared.tracker_question_options(AT, "The job as a JSON object.")
def priority(job: str, priority: int, tracker: Endpoints, json: bool) -> None:
    """Change a job's priority, from 0 to 9. Higher priorities run first.

    Only searches have a priority. Maps and commands share the slots equally.
    """
    with open_catalog() as catalog:
        handle = catalog.find(job, "steer").identify()
        handle.prioritise(priority)
        _confirm(handle, f"has priority {priority}", json)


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
    jobs: tuple[str, ...], reward: int | None, mining: bool, settle: bool, tracker: Endpoints, json: bool
) -> None:
    """Show what each peer has contributed to some or all jobs, and what mining volunteers are owed and were paid.

    On a volunteer's machine, it shows only the credit of that machine.

    --reward only calculates the amounts, and pays nobody. If a block leaves the operator too little to spend, that is
    added to the largest payout, whose receiver may then be owed a negative amount.
    """
    from zlb.api.catalog.own_credit import NO_OWN_CREDIT, ask_own_credit, is_volunteer
    from zlb.cli.output import tables
    from zlb.cli.output.mining_credit import explain_mining_credit, mining_credit_lines
    from zlb.cli.output.status_line import is_terminal
    from zlb.core.machine_names import merge_visitors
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
    mined = mining_credit_lines(reports, reward, json)
    searched = []
    is_own = False
    if not mining:
        try:
            with open_catalog() as catalog:
                if reward is None and is_volunteer(catalog.trackers, shared.chosen_state_dir()):
                    is_own = True
                    searched = ask_own_credit(catalog.trackers, jobs)
                else:
                    trackers = catalog.trackers.connect(catalog.trackers.usual)
                    searched = trackers.ask(queries.ListCredit(tuple(catalog.find(job).job for job in jobs)))
            mined = [] if json else mined  # programs get objects of one kind
        except ZlbError as error:  # mining needs no tracker
            if (
                not reports
                or error.exit_code is not ExitCode.UNREACHABLE
                or tracker != (types.DEFAULT_TRACKER,)
            ):
                raise
    if searched and is_own:
        _echo(tables.own_credit_lines(searched, json))
    elif searched:
        merged = merge_visitors((line.node, line.integers) for line in searched)
        totals = {NodeId(node): integers for node, integers in merged}
        table = tables.credit_lines(totals, reward, is_terminal(sys.stdout))
        _echo(tables.credit_json(totals, reward) if json else table)
    if mined:
        _echo(["", *mined] if searched else mined)
        if not json:
            for note in explain_mining_credit(reports, reward):
                click.echo(note, err=True)
    if searched or mined or json:
        return
    if mining and not reports:
        click.echo("this machine has no mining ledger: ask on the machine that runs zlb mine", err=True)
    else:
        click.echo(NO_OWN_CREDIT if is_own else "no peer has contributed anything yet", err=True)


def control(job: str | None, action: JobAction, json: bool) -> None:
    with open_catalog() as catalog:
        handle = catalog.find(job, "forget" if action == "forget" else "steer")
        if action == "forget" and is_interactive():
            _confirm_loss(handle)
        if action != "forget":  # which is also for searches whose trackers are gone
            handle = handle.identify()
        handle.control(action)
        if json and action == "forget":
            click.echo(shared.as_json({"event": "forgotten", "job": handle.job}))
        else:
            _confirm(handle, f"is {DONE[action]}", json)


def retry_job(job: str | None, algo: str | None, json: bool) -> None:
    from zlb.api.catalog.tracked_handles import TrackedHandle, require_tracked

    with open_catalog() as catalog:
        handle = catalog.find(job, "retry").identify()
        has_changed = True
        if algo is not None:
            has_changed = _retry_with_kernel(require_tracked(handle), algo)
        elif isinstance(handle, TrackedHandle):
            has_changed = handle.retry()
        else:
            handle.control("retry")
        if has_changed:
            _confirm(handle, "is being retried", json)
        else:
            _confirm(handle, f"is {handle.read_entry().line.status}, so nothing has changed", json)


def _retry_with_kernel(search: TrackedHandle, algo: str) -> bool:
    from zlb.api.kernel_machines import plan_command_terms
    from zlb.api.kernel_replacement import retry_with_kernel
    from zlb.cli.options.kernel_files import load_file_kernel, locate_file_kernel
    from zlb.kernels import load_kernel

    try:
        if kernel := load_file_kernel(algo):
            return retry_with_kernel(search, kernel, locate_file_kernel(algo), plan_command_terms)
        return retry_with_kernel(search, load_kernel(algo), "", plan_command_terms)
    except ZlbError:
        raise
    except ValueError as error:
        raise click.UsageError(str(error)) from None


def move(job: str | None, keeper: str, json: bool) -> None:
    with open_catalog() as catalog:
        run = catalog.retry_on(catalog.find(job, "retry").as_run(), keeper)
        assert run.collectable is not None
        _confirm(run, f"is kept by {humanize.text(run.collectable.read_summary().keeper)}", json)


def is_interactive() -> bool:
    """Return whether a person has typed this command. A script may have a terminal too, and nobody to answer."""
    is_typed = os.isatty(0) and os.isatty(2)
    if is_typed and sys.platform != "win32":
        # Only an interactive shell makes a command the leader of the foreground process group, but not of a session.
        try:
            is_typed = os.tcgetpgrp(0) == os.getpid() != os.getsid(0)
        except OSError:  # it is not the controlling terminal
            is_typed = False
    return is_typed


def _confirm_loss(handle: JobHandle) -> None:
    """Ask before results are deleted that were never collected."""
    import sqlite3

    from zlb.api.catalog.handles import RunHandle

    if isinstance(handle, RunHandle) and not handle.collectable:
        return
    try:
        entry = handle.read_entry()
    except (
        OSError,
        sqlite3.Error,
        ZlbError,
    ):  # its keeper is gone or it is damaged, so nothing can be collected
        return
    has_unread_hits = entry.line.is_kept and entry.line.hits > 0
    if (entry.is_uncollected or has_unread_hits) and not entry.is_open:
        question = f"{handle.job} has results that were not collected. Delete them?"
        if not click.confirm(question, err=True):
            raise ZlbError(f"{handle.job} is kept: zlb wait {handle.job} collects it", ExitCode.FAILED)


def _confirm(handle: JobHandle, words: str, json: bool) -> None:
    """Say what has happened to a job. Programs get the job as it is now."""
    from zlb.cli.output import tables

    click.echo(tables.entry_json(handle.read_entry()) if json else f"{handle.job} {words}")


def _print_table(lines: list[str]) -> None:
    """Print the lines; on a terminal that is too narrow their ends are left out, for wrapped rows cannot be read."""
    if sys.stdout.isatty():
        width = shutil.get_terminal_size().columns
        lines = [line if len(line) <= width else f"{line[: width - 1]}…" for line in lines]
    _echo(lines)


def _echo(lines: list[str]) -> None:
    for line in lines:
        click.echo(line)


def _has_notable_reason(entry: CatalogEntry) -> bool:
    """Return whether its reason explains why an open job may not be moving."""
    from zlb.protocols.tracker.job_state import QUEUED, State

    state = entry.state
    if not state.reason or state.state in (State.PAUSED, State.ENDED) or state.word == QUEUED:
        return False
    return not entry.is_stale  # its silent source is named anyway
