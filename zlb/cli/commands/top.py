"""`zlb top`: who works, how busy they are, and what for; drawn anew every second."""

import sys
import threading
import time
from collections.abc import Callable
from contextlib import ExitStack
from typing import TYPE_CHECKING

import click

from zlb.cli.commands.signals import stop_on_signals
from zlb.cli.options import command as shared
from zlb.cli.options.command import option
from zlb.cli.options.reachable_peers import find_endpoints, reaching_peers
from zlb.core.errors import ExitCode, NobodyAnswers, ZlbError
from zlb.core.ids import Endpoint, find_machine
from zlb.core.limits import SECOND
from zlb.drivers.system.signals import around_suspension
from zlb.log_once import log_once
from zlb.membership.missing_nodes import NONE_MISSING, MissingNodes

if TYPE_CHECKING:
    from zlb.api.catalog.listing import CatalogEntry
    from zlb.api.catalog.run_watch import RunWatch
    from zlb.membership.watch_grid import GridWatch
    from zlb.nodes.dashboard import Observation
    from zlb.protocols.tracker.queries import JobLine
    from zlb.wire.capabilities import Software

KEYS_S, USAGE_S = 0.1, 1.5
EVERY_S = 1.0
PATIENCE_NS = 2 * SECOND
"""The peers are not redrawn while the trackers are being asked."""
Jobs = Callable[[], "tuple[list[JobLine] | ZlbError, MissingNodes]"]
"""Returns the open jobs, or why the trackers cannot list them, and whom the trackers miss."""


@shared.command("top")
@reaching_peers("Where")
@option("--once", heading="Output", is_flag=True, help="Print the table once and exit.")
@option("--json", "as_json", is_flag=True, help="One JSON object per peer and job.")
def top(peer: tuple[Endpoint, ...], tracker: tuple[Endpoint, ...], once: bool, as_json: bool) -> None:
    """Show the peers of a grid, how busy they are, and the open jobs. Press q or Ctrl-C to quit.

    Jobs include commands, maps and searches. Without a terminal, or with --json, the output is repeated every second.
    """
    from zlb.api.catalog.run_watch import RunWatch
    from zlb.cli.output.status_line import is_terminal
    from zlb.membership.watch_grid import watch_grid
    from zlb.tracker.lookup import find_trackers

    with ExitStack() as stack:
        trackers = find_trackers(shared.chosen_state_dir(), tracker).own if tracker or not peer else ()
        peer = _find_peers(peer, tracker)
        jobs: Jobs = _ask_for_jobs(stack, trackers, once) if trackers else lambda: ([], NONE_MISSING)
        watch = stack.enter_context(watch_grid(peer, shared.chosen_state_dir(), polls=True))
        stop = stack.enter_context(stop_on_signals())
        is_over = threading.Event()
        stop.on_request(is_over.set)
        if not watch.wait_for_peers(is_over):
            for line in watch.describe_down():
                click.echo(line, err=True)
            if watch.refusal:
                raise ZlbError(watch.refusal, ExitCode.UNREACHABLE)
            raise NobodyAnswers("peer", peer)
        runs = stack.enter_context(RunWatch(shared.chosen_state_dir(), peer))
        if once or as_json or not is_terminal(sys.stdout):
            _print_lines(watch, jobs, runs, is_over, once, as_json)
        else:
            _draw(watch, jobs, runs, is_over)


def _find_peers(peer: tuple[Endpoint, ...], tracker: tuple[Endpoint, ...]) -> tuple[Endpoint, ...]:
    """If the trackers fail, fall back to the named peers and those that this machine remembers."""
    from zlb.drivers.state_dir import State
    from zlb.membership.grid_membership import find_grid
    from zlb.protocols.membership.permissions import Operation, permits

    grid = None if peer or tracker else find_grid(shared.chosen_state_dir())
    if grid is not None and grid.peers and not permits(grid.role, Operation.SUBMIT):
        return grid.peers  # a worker sees the grid's peers, although its own jobs do not go there
    try:
        return find_endpoints(peer, tracker)
    except ZlbError as error:
        if error.exit_code is ExitCode.UNREACHABLE and (
            known := peer + State(shared.chosen_state_dir(), tracker).find_peers()
        ):
            click.echo(f"zlb top: {error}; trying previously known peers instead", err=True)
            return known
        raise


def _ask_for_jobs(stack: ExitStack, tracker: tuple[Endpoint, ...], once: bool) -> Jobs:
    from zlb.protocols.tracker.commands import OPEN
    from zlb.tracker import tracker_client
    from zlb.tracker.roll_call import ask_missing

    patience_ns = tracker_client.PATIENCE_NS if once else PATIENCE_NS
    trackers = stack.enter_context(tracker_client.Trackers(tracker, patience_ns, shared.chosen_state_dir()))

    def ask() -> tuple[list[JobLine] | ZlbError, MissingNodes]:
        try:
            return [line for line in trackers.list_jobs() if line.status in OPEN], ask_missing(trackers)
        except ZlbError as error:  # it says which trackers are down
            return error, NONE_MISSING

    return ask


def _list_searches(
    answer: list[JobLine] | ZlbError, seen: Observation, runs: RunWatch, wait: bool
) -> list[CatalogEntry]:
    """Add the open searches that only their coordinators report, except the many short ones of mining."""
    from zlb.api.catalog.listing import CatalogEntry
    from zlb.core.held_searches import is_held
    from zlb.protocols.tracker.commands import OPEN

    is_silent = isinstance(answer, ZlbError)
    jobs = [] if isinstance(answer, ZlbError) else answer
    lines = {
        job: report.to_line(max(0, time.time_ns() - report.status.elapsed_ns))
        for job, report in seen.jobs.items()
        if (node := seen.nodes.get(report.coordinator)) and node.status.mining is None
    }
    lines |= {line.job: line for line in jobs}
    runs.follow(_list_reported(seen), any(is_held(line.kernel) for line in jobs), wait)
    reasons = {job: report.status.detail for job, report in seen.jobs.items()}
    return [
        CatalogEntry(
            line,
            is_tracked=True,
            is_stale=is_silent and line.epoch > 0,
            holder=runs.holders.get(line.folder),
            wait_reason=reasons.get(job, ""),
            others=jobs,
        )
        for job, line in lines.items()
        if line.status in OPEN
    ]


def _describe_absent(watch: GridWatch, seen: Observation, missing: MissingNodes) -> list[str]:
    """Return lines about peers and trackers that do not answer, and browsers. Dead peers have rows in the table."""
    from zlb.cli.output.top_view import name_browsers

    return [*watch.add_missing(missing).correct((), seen.dead).describe(), *name_browsers(seen)]


def _find_bans(seen: Observation) -> dict[str, str]:
    """Return why peers are banned: from this machine's jobs, or from an open search."""
    from zlb.membership.bans import list_bans

    try:
        saved = {machine: ban.why for machine, ban in list_bans(shared.chosen_state_dir()).items()}
    except ZlbError as error:
        log_once(f"bans are not shown: {error}")
        saved = {}
    of_searches = seen.list_bans()
    reasons = {
        peer.node: saved.get(find_machine(peer.node)) or of_searches.get(peer.node) for peer in seen.peers
    }
    return {node: why for node, why in reasons.items() if why}


def _list_reported(seen: Observation) -> frozenset[str]:
    from zlb.cli.output.top_view import choose_programs

    return frozenset(job.progress.job for job in choose_programs(seen) if job.progress.job)


def _wait_for_usage(watch: GridWatch, is_over: threading.Event) -> None:
    """A peer measures its CPU use between two polls."""
    deadline = time.monotonic() + USAGE_S
    while time.monotonic() < deadline and not is_over.is_set():
        if all(node.status.usage or not node.status.call_totals for node in watch.observe().nodes.values()):
            return
        is_over.wait(KEYS_S)


def _print_lines(
    watch: GridWatch, jobs: Jobs, runs: RunWatch, is_over: threading.Event, once: bool, as_json: bool
) -> None:
    """Print what is known now, and again every second unless `once`."""
    from zlb.api.status_fields import host_fields, job_fields, peer_fields, usage_fields
    from zlb.cli.output import top_view

    was_failing = False
    _wait_for_usage(watch, is_over)
    while not is_over.is_set():
        answer, missing = jobs()
        seen = watch.observe()
        searches = _list_searches(answer, seen, runs, wait=True)
        bans = _find_bans(seen)
        if as_json:
            rows = [
                peer_fields(peer)
                | usage_fields(seen.find_usage(peer.node))
                | host_fields(seen.find_status(peer.node))
                | _version_fields(peer.software)
                | {"banned": bans.get(peer.node)}
                for peer in seen.peers
            ]
            rows += [job_fields(entry.line, entry.state) for entry in searches]
            rows += top_view.list_run_fields(seen, runs.runs)
            lines = list(map(shared.as_json, rows))
        else:
            lines = top_view.as_lines(seen, searches, runs.runs, runs.problem, watch.describe_down(), bans)
        click.echo("\n".join(lines))
        # Not on stdout, where a script may look for a name to learn whether that peer is up.
        for note in _describe_absent(watch, seen, missing):
            log_once(note)
        if isinstance(answer, ZlbError):
            if once:
                raise answer
            if not was_failing:
                click.echo(f"zlb top: cannot list jobs: {answer}", err=True)
        was_failing = isinstance(answer, ZlbError)
        if once or is_over.wait(EVERY_S):
            return


def _version_fields(software: Software | None) -> dict[str, str | None]:
    if software is None:
        return {"version": None, "python": None}
    return {"version": software.release, "python": software.python or None}


def _draw(watch: GridWatch, jobs: Jobs, runs: RunWatch, is_over: threading.Event) -> None:
    """Fill the terminal, and put it back at the end."""
    from rich.live import Live

    from zlb.cli.output.console import SafeConsole
    from zlb.cli.output.top_view import draw
    from zlb.drivers.system.keyboard import Keyboard

    console = SafeConsole()
    keyboard = Keyboard()
    live = Live(console=console, screen=True, auto_refresh=False)

    def take_terminal() -> None:
        keyboard.start()
        live.start()

    def release_terminal() -> None:
        keyboard.stop()
        live.stop()

    around_suspension(release_terminal, take_terminal)
    try:
        take_terminal()
        while not is_over.is_set():
            answer, missing = jobs()
            seen = watch.observe()
            searches = _list_searches(answer, seen, runs, wait=False)
            live.update(
                draw(
                    seen,
                    answer if isinstance(answer, ZlbError) else searches,
                    *console.size,
                    runs.runs,
                    runs.problem,
                    [*watch.describe_down(), *_describe_absent(watch, seen, missing)],
                    _find_bans(seen),
                ),
                refresh=True,
            )
            redraw_at = time.monotonic() + EVERY_S
            while time.monotonic() < redraw_at and not is_over.is_set():
                if b"q" in keyboard.read(KEYS_S).lower():
                    return
    finally:
        release_terminal()
