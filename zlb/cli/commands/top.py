"""`zlb top`: who works, how busy they are, and what for; drawn anew every second."""

from __future__ import annotations

import sys
import threading
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from typing import TYPE_CHECKING, Literal

import click

from zlb.cli.commands.signals import stop_on_signals
from zlb.cli.options import command as shared
from zlb.cli.options.command import option
from zlb.cli.options.reachable_peers import find_endpoints, reaching_peers
from zlb.core import humanize
from zlb.core.endpoints import shown
from zlb.core.errors import ExitCode, NobodyAnswers, ZlbError
from zlb.core.ids import Endpoint
from zlb.core.limits import SECOND
from zlb.drivers.system.signals import around_suspension

if TYPE_CHECKING:
    from rich.console import RenderableType
    from rich.table import Table

    from zlb.core.ids import NodeId
    from zlb.membership.watch_grid import GridWatch
    from zlb.nodes.observer import PeerWatched
    from zlb.protocols.tracker.queries import JobLine

HEAD = ("PEER", "SLOTS", "RATE", "LOAD", "QUEUE", "ENDPOINT")
NUMBERS = "SLOTS", "RATE", "QUEUE"
BAR_COLUMNS = 24
HIDDEN_SHOWN_MAX = 5
OTHER_LINES = 8
"""What is on the screen beside peers and jobs: the summary, and headings."""
EVERY_S = 1.0
PATIENCE_NS = 2 * SECOND
"""The peers are not redrawn while the trackers are being asked."""
Jobs = Callable[[], "list[JobLine] | ZlbError"]
"""Returns the open jobs, or why the trackers cannot list them."""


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
        peer = _find_peers(peer, tracker)
        jobs: Jobs = _ask_for_jobs(stack, tracker, once) if tracker else list
        watch = stack.enter_context(watch_grid(peer, shared.chosen_state_dir()))
        stop = stack.enter_context(stop_on_signals())
        is_over = threading.Event()
        stop.on_request(is_over.set)
        if not watch.wait_for_peers(is_over):
            raise NobodyAnswers("peer", peer)
        if once or as_json or not is_terminal(sys.stdout):
            _print_lines(watch, jobs, is_over, once, as_json)
        else:
            _draw(watch, jobs, is_over)


def _find_peers(peer: tuple[Endpoint, ...], tracker: tuple[Endpoint, ...]) -> tuple[Endpoint, ...]:
    """If the trackers fail, fall back to the named peers and those that this machine remembers."""
    from zlb.drivers.state_dir import State

    try:
        return find_endpoints(peer, tracker)
    except ZlbError as error:
        if error.exit_code is ExitCode.UNREACHABLE and (
            known := peer + State(shared.chosen_state_dir(), tracker).find_peers()
        ):
            click.echo(f"zlb top: {error}; trying the peers that are known without them", err=True)
            return known
        raise


def _ask_for_jobs(stack: ExitStack, tracker: tuple[Endpoint, ...], once: bool) -> Jobs:
    from zlb.protocols.tracker.commands import OPEN
    from zlb.tracker.tracker_client import Trackers

    trackers = stack.enter_context(Trackers(tracker, state_dir=shared.chosen_state_dir()))
    if not once:
        trackers.patience_ns = PATIENCE_NS

    def ask() -> list[JobLine] | ZlbError:
        try:
            return [line for line in trackers.list_jobs() if line.status in OPEN]
        except ZlbError as error:
            return error

    return ask


def _print_lines(watch: GridWatch, jobs: Jobs, is_over: threading.Event, once: bool, as_json: bool) -> None:
    """Print what is known now, and again every second unless `once`."""
    from zlb.api.status_fields import peer_fields
    from zlb.cli.output import tables

    was_failing = False
    while not is_over.is_set():
        answer, peers = jobs(), watch.list_peers()
        open_jobs = [] if isinstance(answer, ZlbError) else answer
        if as_json:
            lines = [shared.as_json(peer_fields(one)) for one in peers] + [
                tables.job_json(line) for line in open_jobs
            ]
        else:
            lines = as_lines(peers, watch.list_hidden()) + (tables.jobs_lines(open_jobs) if open_jobs else [])
        click.echo("\n".join(lines))
        if isinstance(answer, ZlbError):
            if once:
                raise answer
            if not was_failing:
                click.echo(f"zlb top: cannot list jobs: {answer}", err=True)
        was_failing = isinstance(answer, ZlbError)
        if once or is_over.wait(EVERY_S):
            return


def _draw(watch: GridWatch, jobs: Jobs, is_over: threading.Event) -> None:
    """Fill the terminal, and put it back at the end."""
    from rich.live import Live

    from zlb.cli.output.console import SafeConsole

    console = SafeConsole()
    with Live(console=console, screen=True, auto_refresh=False) as live:
        around_suspension(live.stop, live.start)
        while not is_over.is_set():
            drawing = draw(watch.list_peers(), jobs(), console.height, watch.list_hidden())
            live.update(drawing, refresh=True)
            is_over.wait(EVERY_S)


def as_lines(peers: Sequence[PeerWatched], hidden: Sequence[NodeId] = ()) -> list[str]:
    """Return a summary and a table, and who else is there."""
    table = humanize.table(HEAD, [_as_row(peer) for peer in peers])
    return [summarize(peers), *table, *_name_hidden(hidden)]


def _name_hidden(nodes: Sequence[NodeId]) -> list[str]:
    """Name the peers that cannot be dialled from here, in a line if there are any."""
    more = f" and {len(nodes) - HIDDEN_SHOWN_MAX} more" if len(nodes) > HIDDEN_SHOWN_MAX else ""
    names = ", ".join(humanize.shorten(node) for node in nodes[:HIDDEN_SHOWN_MAX])
    return [f"peers that only dial out: {names}{more}"] if nodes else []


def summarize(peers: Sequence[PeerWatched]) -> str:
    """Say in one line what all peers come to."""
    slots = sum(peer.load.slots for peer in peers)
    rate = sum(peer.load.rate * peer.load.slots for peer in peers)
    busy = sum(peer.load.state == "busy" for peer in peers)
    counts = humanize.count(len(peers), "peer"), humanize.count(slots, "slot")
    return f"{', '.join(counts)}, {humanize.rate(rate)}; {busy} busy"


def _as_row(peer: PeerWatched) -> tuple[str, ...]:
    load = peer.load
    rate = humanize.rate(load.rate * load.slots)
    name, where = humanize.shorten(peer.node), humanize.shorten(humanize.text(shown(peer.endpoint)))
    return name, str(load.slots), rate, load.describe(), str(load.queue), where or "-"


def _make_table(*names: str) -> Table:
    """Return a table with these columns. That without a name is for bars, and narrow if the terminal is."""
    from rich.table import Table

    table = Table(box=None, pad_edge=False)
    for name in names:
        justify: Literal["left", "right"] = "right" if name in NUMBERS else "left"
        table.add_column(name, justify=justify, no_wrap=bool(name), max_width=None if name else BAR_COLUMNS)
    return table


def draw(
    peers: Sequence[PeerWatched],
    jobs: Sequence[JobLine] | ZlbError,
    height: int,
    hidden: Sequence[NodeId] = (),
) -> RenderableType:
    """Draw a bar for the load of each peer, and one for each job. What does not fit into `height` lines is counted."""
    from rich.console import Group
    from rich.progress_bar import ProgressBar
    from rich.text import Text

    problem = f"cannot list jobs: {humanize.text(str(jobs))}" if isinstance(jobs, ZlbError) else ""
    jobs = () if isinstance(jobs, ZlbError) else jobs[-max(1, height // 3) :]
    room = max(1, height - OTHER_LINES - len(jobs) - 2 * bool(jobs))
    table = _make_table("PEER", "SLOTS", "RATE", "", "LOAD", "QUEUE", "COORDINATES")
    most = max((peer.load.left_ns for peer in peers), default=0) or 1
    shown = peers if len(peers) <= room else sorted(peers, key=lambda peer: -peer.load.left_ns)[:room]
    for peer in shown:
        name, slots, rate, busy, queue, _ = _as_row(peer)
        bar = ProgressBar(total=most, completed=peer.load.left_ns, finished_style="bar.complete")
        table.add_row(name, slots, rate, bar, busy, queue, " ".join(peer.coordinates))
    parts: list[RenderableType] = [Text(f"zlb: {summarize(peers)}", style="bold"), "", table]
    if len(shown) < len(peers):
        parts.append(f"… and {len(peers) - len(shown)} less busy ones")
    parts += [Text(line, no_wrap=True, overflow="ellipsis") for line in _name_hidden(hidden)]
    if problem:
        parts += ["", Text(problem, style="red", no_wrap=True, overflow="ellipsis")]
    if jobs:
        work = _make_table("JOB", "", "DONE", "HITS", "COORDINATOR", "NAME")
        for line in jobs:
            bar = ProgressBar(total=max(1, line.size), completed=line.done)
            done = humanize.share(line.done, line.size)
            hits, name = humanize.number(line.hits), humanize.text(line.name)
            work.add_row(line.job, bar, done, hits, humanize.shorten(line.coordinator) or "-", Text(name))
        parts += ["", work]
    return Group(*parts)
