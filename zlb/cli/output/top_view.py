"""What `zlb top` shows: as plain lines, or as a screen with bars."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Literal

from zlb.cli.output import tables
from zlb.core import humanize
from zlb.core.call_progress import CallProgress, summarize_traceback
from zlb.core.devices import WHOLE_DEVICE
from zlb.core.endpoints import shown
from zlb.core.errors import ZlbError
from zlb.membership.version_differences import list_differences
from zlb.protocols.tracker.commands import OPEN

if TYPE_CHECKING:
    from rich.console import RenderableType
    from rich.table import Table
    from rich.text import Text

    from zlb.core.ids import NodeId
    from zlb.nodes.dashboard import Observation
    from zlb.nodes.observer import PeerWatched
    from zlb.nodes.program_board import ProgramJob
    from zlb.protocols.tracker.queries import JobLine

HEAD = ("PEER", "SLOTS", "RATE", "LOAD", "QUEUE", "CPU", "MEMORY", "ENDPOINT")
NUMBERS = "SLOTS", "RATE", "QUEUE", "CPU", "MEMORY"
BAR_COLUMNS = 24
WIDE_COLUMNS = 90
"""A narrower screen leaves out the jobs that each peer coordinates."""
HOST_COLUMNS = 16
DEVICE_COLUMNS = 12
"""The start of a UUID, which CUDA and `--gpus` accept too."""
HIDDEN_SHOWN_MAX = 5
ENDED_PROGRAMS_SHOWN = 2
TRACEBACK_LINES = 5
OTHER_LINES = 6
"""What is on the screen beside peers and jobs: the summary, and headings."""
LEVELS = " ▁▂▃▄▅▆▇█"
GIB = 1 << 30


def choose_programs(seen: Observation) -> list[ProgramJob]:
    """Return the jobs of programs that are open, after those that ended last."""
    jobs = sorted(seen.programs, key=lambda job: job.line.submitted_wall_ns + job.line.elapsed_ns)
    ended = [job for job in jobs if job.line.status not in OPEN]
    running = [job for job in jobs if job.line.status in OPEN]
    return ended[-ENDED_PROGRAMS_SHOWN:] + sorted(running, key=lambda job: job.line.submitted_wall_ns)


def as_lines(seen: Observation, jobs: list[JobLine]) -> list[str]:
    rows = [_as_row(seen, peer) for peer in seen.peers]
    rows += [
        (humanize.shorten(node), "-", "-", "dead", "-", "-", "-", _show_endpoint(dead.endpoint))
        for node, dead in seen.dead.items()
    ]
    lines = [
        _summarize(seen),
        *humanize.table(HEAD, rows),
        *_list_devices(seen),
        *_list_functions(seen),
        *_list_versions(seen),
        *_name_hidden(seen.hidden),
    ]
    lines += tables.jobs_lines(jobs) if jobs else []
    for job in choose_programs(seen):
        lines.append(f"{humanize.text(job.line.name)}: {_describe_program(job)}")
        lines += [f"  {line}" for line in _list_failure(job.progress)]
    return lines


def draw(seen: Observation, jobs: Sequence[JobLine] | ZlbError, width: int, height: int) -> RenderableType:
    """Draw a bar for the load of each peer, and one for each job. What does not fit into `height` lines is counted."""
    from rich.console import Group

    below: list[RenderableType] = [
        _line(line)
        for line in (
            *_list_devices(seen)[: height // 4],
            *_list_functions(seen)[: height // 6],
            *_list_versions(seen)[: height // 8],
            *_name_hidden(seen.hidden),
        )
    ]
    used = len(below)
    if isinstance(jobs, ZlbError):
        below += ["", _line(f"cannot list jobs: {humanize.text(str(jobs))}", "red")]
        used += 2
    elif jobs := jobs[-max(1, height // 3) :]:
        below += ["", _draw_searches(jobs)]
        used += 2 + len(jobs)
    room = height - OTHER_LINES - used
    programs = _draw_programs(
        choose_programs(seen), width, room - min(len(seen.peers) + len(seen.dead), room // 3)
    )
    peers = _draw_peers(seen, width, max(1, room - len(programs)))
    return Group(_line(f"zlb: {_summarize(seen)}", "bold"), "", *peers, *below, *programs)


# -- peers


def _summarize(seen: Observation) -> str:
    slots = sum(peer.load.slots for peer in seen.peers)
    rate = sum(peer.load.total_rate for peer in seen.peers)
    busy = sum(peer.load.state == "busy" for peer in seen.peers)
    counts = humanize.count(len(seen.peers), "peer"), humanize.count(slots, "slot")
    dead = f", {len(seen.dead)} dead" if seen.dead else ""
    return f"{', '.join(counts)}, capacity {humanize.rate(rate)}; {busy} busy{dead}"


def _name_hidden(nodes: Sequence[str]) -> list[str]:
    """Name the peers that cannot be dialled from here, in a line if there are any."""
    names = humanize.list_some([humanize.shorten(node) for node in nodes], HIDDEN_SHOWN_MAX)
    return [f"peers not reached from here: {names}"] if nodes else []


def _list_devices(seen: Observation) -> list[str]:
    """Give a line to each peer that has GPUs, or labels."""
    lines = []
    for peer in seen.peers:
        if (status := seen.find_status(peer.node)) is None:
            continue
        facts = []
        if status.gpus:
            taken = sum(used for _, used in status.gpus) / WHOLE_DEVICE
            each = (f"{name[:DEVICE_COLUMNS]}: {used / WHOLE_DEVICE:.0%}" for name, used in status.gpus)
            facts.append(f"{taken:g} of {humanize.count(len(status.gpus), 'GPU')} taken ({', '.join(each)})")
        if status.labels:
            facts.append(f"labels {humanize.text(', '.join(status.labels))}")
        if facts:
            lines.append(f"{humanize.shorten(peer.node)}: {'; '.join(facts)}")
    return lines


def _list_functions(seen: Observation) -> list[str]:
    """Say whose code the peers run, in one line for all that have the same settings."""
    groups: dict[str, list[str]] = {}
    for peer in seen.peers:
        if (status := seen.find_status(peer.node)) and status.functions:
            groups.setdefault(status.functions, []).append(humanize.shorten(peer.node))
    lines = []
    for functions, names in groups.items():
        lines.append(f"{humanize.list_some(names, HIDDEN_SHOWN_MAX)}: {humanize.text(functions)}")
    return lines


def _list_versions(seen: Observation) -> list[str]:
    return [difference.text for difference in list_differences(seen.peers)]


def _name_peer(seen: Observation, node: NodeId) -> str:
    status = seen.find_status(node)
    host = humanize.text(status.host)[:HOST_COLUMNS] if status else ""
    name = humanize.shorten(node)
    if host in ("", name):
        return name
    return f"{name} ({host})"


def _as_row(seen: Observation, peer: PeerWatched) -> tuple[str, ...]:
    load, cpu, memory = peer.load, "-", "-"
    if usage := seen.find_usage(peer.node):
        cpu, memory = f"{usage.cpu:.0%}", f"{usage.memory_used / GIB:.1f}/{usage.memory_total / GIB:.1f} GiB"
    figures = str(load.slots), humanize.rate(load.total_rate), load.describe(), str(load.queue)
    return _name_peer(seen, peer.node), *figures, cpu, memory, _show_endpoint(peer.endpoint)


def _show_endpoint(endpoint: str) -> str:
    return humanize.shorten(humanize.text(shown(endpoint))) or "-"


def _draw_peers(seen: Observation, width: int, room: int) -> list[RenderableType]:
    from rich.progress_bar import ProgressBar

    is_wide = width >= WIDE_COLUMNS
    table = _make_table(
        "PEER", "SLOTS", "RATE", "", "LOAD", "QUEUE", "CPU", "MEMORY", *["COORDINATES"] * is_wide
    )
    dead = list(seen.dead)[-max(1, room // 2, room - len(seen.peers)) :]
    peers, room = seen.peers, max(1, room - len(dead))
    most = max((peer.load.left_ns for peer in peers), default=0) or 1
    for peer in peers if len(peers) <= room else sorted(peers, key=lambda peer: -peer.load.left_ns)[:room]:
        cells = list(map(_line, (*_as_row(seen, peer)[:-1], *[" ".join(peer.coordinates)] * is_wide)))
        bar = ProgressBar(total=most, completed=peer.load.left_ns, finished_style="bar.complete")
        table.add_row(*cells[:3], bar, *cells[3:])
    for node in dead:
        table.add_row(_line(humanize.shorten(node)), "", "", "", "dead", style="red")
    return [table, *([f"… and {len(peers) - room} less busy ones"] if len(peers) > room else [])]


# -- jobs


def _draw_searches(jobs: Sequence[JobLine]) -> Table:
    from rich.progress_bar import ProgressBar

    table = _make_table("JOB", "", "DONE", "HITS", "COORDINATOR", "NAME")
    for line in jobs:
        bar = ProgressBar(total=max(1, line.size), completed=line.done)
        cells = humanize.share(line.done, line.size), humanize.number(line.hits)
        names = humanize.shorten(line.coordinator) or "-", humanize.text(line.name)
        table.add_row(_line(line.job), bar, *cells, *map(_line, names))
    return table


def _describe_program(job: ProgramJob) -> str:
    line, _, progress = job
    is_lost = progress.state == "running" and line.status not in OPEN
    facts = [] if is_lost else progress.list_facts()
    return ", ".join(filter(None, [progress.describe_count(), *facts, line.detail]))


def _list_failure(progress: CallProgress, lines_max: int = 1000) -> list[str]:
    """Return a heading and the last traceback. A shortened one ends with the exception."""
    if not progress.last_error:
        return []
    lines = [line for line in progress.last_error.splitlines() if line.strip(" ^~")]
    if len(lines) > lines_max:
        indented = [line for line in lines if line.startswith("  ")]
        lines = [*indented[1 - lines_max :], summarize_traceback(progress.last_error)]
    where = f", on {humanize.shorten(progress.error_peer)}" if progress.error_peer else ""
    return list(map(humanize.text, [f"last failure{where}:", *lines]))


def _draw_programs(jobs: list[ProgramJob], width: int, room: int) -> list[Text]:
    """Each job gets its bar first. The lines that are left go to the details of the newest."""
    shown_jobs = jobs[max(0, len(jobs) - max(1, room // 3)) :]
    room -= 3 * len(shown_jobs)
    lines: list[Text] = []
    for job in reversed(shown_jobs):
        failure = [_line(f"  {line}", "red") for line in _list_failure(job.progress, TRACEBACK_LINES)]
        details = failure if len(failure) <= room else failure[-1:] * (room > 0)
        if job.line.status in OPEN:
            details = _draw_timeline(job.progress, width)[: max(0, room - len(details))] + details
        room -= len(details)
        is_bad = job.progress.failed or job.line.status == "failed"
        title = _line(humanize.text(job.line.name), "bold")
        title.append(f"  {job.line.status.value}", "not bold red" if is_bad else "not bold dim")
        lines = [_line(""), title, _draw_progress(job, width), *details, *lines]
    return lines


def _draw_progress(job: ProgramJob, width: int) -> Text:
    line, facts = _line("  "), _describe_program(job)
    columns = min(BAR_COLUMNS, width - len(facts) - 3)
    if (total := job.progress.total) and columns > 0:
        filled = min(job.progress.done, total) * columns // total
        line.append("━" * filled, "red" if job.progress.failed else "cyan")
        line.append("─" * (columns - filled), "dim").append(" ")
    return line.append(facts)


def _draw_timeline(progress: CallProgress, width: int) -> list[Text]:
    """A character's height stands for the calls that ended in one period. It is red if one of them failed."""
    names = [humanize.text(humanize.shorten(row.peer)) or "others" for row in progress.timeline]
    indent = max(map(len, names), default=0)
    peak = max((count for row in progress.timeline for count in row.calls), default=0) or 1
    lines = []
    for name, row in zip(names, progress.timeline, strict=True):
        lines.append(line := _line(f"  {name:{indent}} "))
        for calls, failed in list(zip(row.calls, row.failed, strict=False))[-max(1, width - indent - 3) :]:
            line.append(LEVELS[-(-calls * (len(LEVELS) - 1) // peak)], "red" if failed else "cyan")
    return lines


def _line(text: str, style: str = "") -> Text:
    """Return text that is no markup, and that never wraps."""
    from rich.text import Text

    return Text(text, style, no_wrap=True, overflow="ellipsis")


def _make_table(*names: str) -> Table:
    """Return a table with these columns. That without a name is for bars, and narrow if the terminal is."""
    from rich.table import Table

    table = Table(box=None, pad_edge=False)
    for name in names:
        justify: Literal["left", "right"] = "right" if name in NUMBERS else "left"
        table.add_column(name, justify=justify, no_wrap=bool(name), max_width=None if name else BAR_COLUMNS)
    return table
