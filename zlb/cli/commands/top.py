"""`zlb top`: who works, how busy they are, and what for; drawn anew every second."""

from __future__ import annotations

import signal
import sys
import threading
from collections.abc import Callable
from contextlib import ExitStack
from types import FrameType
from typing import TYPE_CHECKING

import click

from zlb.cli.commands.signals import stop_on_signals
from zlb.cli.options import command as shared
from zlb.cli.options.command import option
from zlb.cli.options.reachable_peers import find_endpoints, reaching_peers
from zlb.core.errors import NobodyAnswers
from zlb.core.ids import Endpoint
from zlb.core.limits import SECOND

if TYPE_CHECKING:
    from zlb.membership.watch_grid import GridWatch
    from zlb.nodes.observer import PeerWatched
    from zlb.protocols.tracker.queries import JobLine

EVERY_S = 1.0
Jobs = Callable[[], "list[JobLine]"]


@shared.command("top")
@reaching_peers("Where")
@option("--once", heading="Output", is_flag=True, help="Print the table once, and end.")
@option("--json", "as_json", is_flag=True, help="One JSON object a line for each peer and job.")
def top(peer: tuple[Endpoint, ...], tracker: tuple[Endpoint, ...], once: bool, as_json: bool) -> None:
    """Show the peers of a grid, how busy they are, and the open jobs. Ctrl-C ends it.

    Jobs are shown if a tracker is named. Without a terminal, or with --json, it prints lines: every second, or --once.
    """
    from zlb.cli.output.status_line import is_terminal
    from zlb.membership.watch_grid import watch_grid

    with ExitStack() as stack:
        peer = find_endpoints(peer, tracker)
        jobs: Jobs = _ask_for_jobs(stack, tracker) if tracker else list
        watch = stack.enter_context(watch_grid(peer))
        stop = stack.enter_context(stop_on_signals())
        is_over = threading.Event()
        stop.on_request(is_over.set)
        if not watch.wait_for_peers(is_over):
            raise NobodyAnswers("peer", peer)
        if once or as_json or not is_terminal(sys.stdout):
            _print_lines(watch, jobs, is_over, once, as_json)
        else:
            _draw(watch, jobs, is_over)


def _ask_for_jobs(stack: ExitStack, tracker: tuple[Endpoint, ...]) -> Jobs:
    """Return a function that asks the trackers for the open jobs."""
    from zlb.protocols.tracker.commands import OPEN
    from zlb.tracker.tracker_client import Trackers

    trackers = stack.enter_context(Trackers(tracker))
    return lambda: [line for line in trackers.list_jobs() if line.status in OPEN]


def _print_lines(watch: GridWatch, jobs: Jobs, is_over: threading.Event, once: bool, as_json: bool) -> None:
    """Print what is known now, and again every second unless `once`."""
    from zlb.cli.output import grid_view, tables

    while not is_over.is_set():
        peers, open_jobs = watch.list_peers(), jobs()
        if as_json:
            lines = [shared.as_json(as_fields(one)) for one in peers] + [
                tables.job_json(line) for line in open_jobs
            ]
        else:
            lines = grid_view.as_lines(peers, watch.list_hidden()) + (
                tables.jobs_lines(open_jobs) if open_jobs else []
            )
        click.echo("\n".join(lines))
        if once or is_over.wait(EVERY_S):
            return


def as_fields(peer: PeerWatched) -> dict[str, object]:
    """Return a peer as an object for programs."""
    load = peer.load
    return {
        "event": "peer",
        "node": peer.node,
        "endpoint": peer.endpoint or None,
        "slots": load.slots,
        "hashrate": load.rate * load.slots,
        "load_s": load.left_ns / SECOND,
        "tasks_s": load.tasks_ns / SECOND,
        "queue": load.queue,
        "coordinates": peer.coordinates,
    }


def _draw(watch: GridWatch, jobs: Jobs, is_over: threading.Event) -> None:
    """Fill the terminal, and put it back at the end."""
    from rich.live import Live

    from zlb.cli.output import grid_view
    from zlb.cli.output.console import SafeConsole

    def pause(_number: int, _frame: FrameType | None) -> None:
        """Give the terminal back to the shell after Ctrl-Z."""
        live.stop()
        signal.raise_signal(signal.SIGSTOP)
        live.start()

    console = SafeConsole()
    with Live(console=console, screen=True, auto_refresh=False) as live:
        signal.signal(signal.SIGTSTP, pause)
        while not is_over.is_set():
            drawing = grid_view.draw(watch.list_peers(), jobs(), console.height, watch.list_hidden())
            live.update(drawing, refresh=True)
            is_over.wait(EVERY_S)
