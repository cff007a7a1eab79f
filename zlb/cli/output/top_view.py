"""What `zlb top` shows: as plain lines, or as a screen with bars."""

import dataclasses
import math
from collections.abc import Mapping, Sequence
from types import MappingProxyType
from typing import TYPE_CHECKING, Any, Literal

from msgspec.structs import replace

from zlb.api.catalog.listing import CatalogEntry
from zlb.api.catalog.run_watch import WatchedRun
from zlb.api.status_fields import list_served_tasks, program_fields
from zlb.cli.output import tables
from zlb.core import humanize
from zlb.core.call_progress import CallProgress, summarize_command_failure, summarize_traceback
from zlb.core.devices import WHOLE_DEVICE
from zlb.core.endpoints import shown
from zlb.core.errors import ZlbError
from zlb.core.ids import BROWSER_PREFIX
from zlb.core.machine_names import name_nodes, short_name
from zlb.core.work import find_task_name
from zlb.membership.version_differences import list_differences
from zlb.nodes.program_board import ProgramJob
from zlb.protocols.tracker.commands import OPEN

if TYPE_CHECKING:
    from rich.console import RenderableType
    from rich.table import Table
    from rich.text import Text

    from zlb.core.job_summary import JobSummary
    from zlb.nodes.dashboard import Observation
    from zlb.nodes.observer import PeerWatched

HEAD = ("PEER", "SLOTS", "RATE", "LOAD", "QUEUE", "CPU", "MEMORY", "ENDPOINT")
NUMBERS = "SLOTS", "RATE", "QUEUE", "CPU", "MEMORY"
BAR_COLUMNS = 24
WIDE_COLUMNS = 90
"""A narrower screen leaves out the jobs that each peer coordinates."""
TITLE_COLUMNS_MIN = 20
DEVICE_COLUMNS = 12
"""The start of a UUID, which CUDA and `--gpus` accept too."""
HIDDEN_SHOWN_MAX = 5
ENDED_PROGRAMS_SHOWN = 2
TRACEBACK_LINES = 5
OTHER_LINES = 6
"""What is on the screen beside peers and jobs: the summary, and headings."""
LEVELS = " ▁▂▃▄▅▆▇█"
GIB = 1 << 30
Names = Mapping[str, str]
"""What the screen calls each peer."""
Runs = Mapping[str, WatchedRun]
NO_RUNS: Runs = MappingProxyType({})
Bans = Mapping[str, str]
"""Why each of the shown peers is banned, if it is."""
NO_BANS: Bans = MappingProxyType({})


def choose_programs(seen: Observation) -> list[ProgramJob]:
    """Return the jobs of programs that are open, after those that ended last."""
    shown = [job for job in seen.programs if not job.progress.is_held]
    jobs = sorted(shown, key=lambda job: job.line.submitted_wall_ns + job.line.elapsed_ns)
    ended = [job for job in jobs if job.line.status not in OPEN]
    running = [job for job in jobs if job.line.status in OPEN]
    return ended[-ENDED_PROGRAMS_SHOWN:] + sorted(running, key=lambda job: job.line.submitted_wall_ns)


def as_lines(
    seen: Observation,
    jobs: Sequence[CatalogEntry],
    listed: Runs = NO_RUNS,
    problem: str = "",
    down: Sequence[str] = (),
    bans: Bans = NO_BANS,
) -> list[str]:
    """`down` are lines about the hosts, peers and trackers that do not answer."""
    names = _name_peers(seen)
    rows = [_as_row(seen, peer, names) for peer in seen.peers]
    rows += [
        (names[node], "-", "-", "dead", "-", "-", "-", _show_endpoint(dead.endpoint))
        for node, dead in seen.dead.items()
    ]
    lines = [
        _summarize(seen),
        *humanize.table(*tables.drop_empty_columns(HEAD, rows)),
        *down,
        *_list_bans(bans, names),
        *_list_tasks(seen),
        *_list_devices(seen, names),
        *_list_functions(seen, names),
        *_list_versions(seen),
        *_name_hidden(seen, names),
        *_list_problem(problem),
    ]
    for run in _choose_runs(seen, listed):
        lines.append("  ".join(filter(None, _list_heading(run.entry))))
        lines += [f"  {line}" for line in (_describe_progress(run), *_list_failure(run))]
    return lines + (tables.entries_lines(jobs, None) if jobs else [])


def draw(
    seen: Observation,
    jobs: Sequence[CatalogEntry] | ZlbError,
    width: int,
    height: int,
    listed: Runs = NO_RUNS,
    problem: str = "",
    down: Sequence[str] = (),
    bans: Bans = NO_BANS,
) -> RenderableType:
    """Draw a bar for the load of each peer, and one for each job. What does not fit into `height` lines is counted."""
    from rich.console import Group

    names = _name_peers(seen)
    notes = [
        *down[: height // 4],
        *_list_bans(bans, names)[: height // 6],
        *_list_tasks(seen)[: height // 4],
        *_list_devices(seen, names)[: height // 4],
        *_list_functions(seen, names)[: height // 6],
        *_list_versions(seen)[: height // 8],
        *_name_hidden(seen, names),
        *_list_problem(problem),
    ]
    room = height - OTHER_LINES - len(notes)
    searches: list[RenderableType] = []
    if isinstance(jobs, ZlbError):
        searches = ["", _line(f"cannot list jobs: {humanize.text(str(jobs))}", "red")]
        room -= 2
    elif jobs := jobs[-max(1, height // 3) :]:
        searches = ["", _draw_searches(jobs, width)]
        room -= 2 + len(jobs)
    peers_min = min(len(seen.peers) + len(seen.dead), room // 3)
    running, ended = _draw_runs(_choose_runs(seen, listed), width, room - peers_min)
    peers = _draw_peers(seen, names, width, max(1, room - len(running) - len(ended)))
    summary = _line(f"zlb: {_summarize(seen)}", "bold")
    return Group(summary, "", *peers, *map(_line, notes), *running, *searches, *ended)


# -- peers


def _summarize(seen: Observation) -> str:
    slots = sum(peer.load.slots for peer in seen.peers)
    rate = sum(peer.load.total_rate for peer in seen.peers)
    busy = sum(peer.load.state == "busy" for peer in seen.peers)
    counts = humanize.count(len(seen.peers), "peer"), humanize.count(slots, "slot")
    dead = f", {len(seen.dead)} dead" if seen.dead else ""
    capacity = "" if _has_only_calls(seen) else f", capacity {humanize.rate(rate)}"
    return f"{', '.join(counts)}{capacity}; {busy} busy{dead}"


def _has_only_calls(seen: Observation) -> bool:
    """Hash rates say nothing about commands and functions, and the time that those have left is only a guess."""
    has_calls = any(job.line.status in OPEN for job in seen.programs)
    return has_calls and not any(peer.coordinates for peer in seen.peers) and not seen.jobs


def _name_hidden(seen: Observation, names: Names) -> list[str]:
    """Name the peers that cannot be dialled from here, in a line if there are any."""
    hidden = humanize.list_some([names[node] for node in seen.hidden], HIDDEN_SHOWN_MAX)
    return [f"peers not reached from here: {hidden}"] if hidden else []


def name_browsers(seen: Observation) -> list[str]:
    """Return a line if browsers have joined open searches. Only their own `zlb web` knows their slots and rates."""
    searches = (report.status for report in seen.jobs.values() if report.to_line(0).status in OPEN)
    workers = {worker.node for search in searches for worker in search.workers if not worker.banned}
    others = workers - {peer.node for peer in seen.peers}
    names = sorted(short_name(node) for node in others if node.startswith(BROWSER_PREFIX))
    listed = humanize.text(humanize.list_some(names, HIDDEN_SHOWN_MAX))
    return [f"browsers in open searches, not counted here: {listed}"] if names else []


def _list_bans(bans: Bans, names: Names) -> list[str]:
    return [f"{names[node]} is banned: {humanize.text(why)}" for node, why in bans.items()]


def _list_tasks(seen: Observation) -> list[str]:
    """Give a line to each task that peers serve as requests."""
    lines = []
    for row in list_served_tasks(seen):
        size = f"{humanize.count(row['replicas'], 'replica')} with {humanize.count(row['workers'], 'worker')}"
        counts = ", ".join(f"{row[state]:,} {state}" for state in ("running", "queued", "done", "failed"))
        lines.append(f"task {humanize.text(row['task'])}: {size}; {counts}")
    return lines


def _list_devices(seen: Observation, names: Names) -> list[str]:
    """Give a line to each peer that has GPUs or labels, and to each device that hashes."""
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
            lines.append(f"{names[peer.node]}: {'; '.join(facts)}")
        for device in status.hash_devices:
            has_rate = device.rate and device.state != "failed"
            rate = f", {device.kernel} at {humanize.rate(device.rate)}" if has_rate else ""
            lines.append(
                humanize.text(f"{names[peer.node]}: {device.name} {device.state}{rate} ({device.model})")
            )
    return lines


def _list_functions(seen: Observation, names: Names) -> list[str]:
    """Say whose code the peers run, in one line for all that have the same settings."""
    groups: dict[str, list[str]] = {}
    for peer in seen.peers:
        if (status := seen.find_status(peer.node)) and status.functions:
            groups.setdefault(status.functions, []).append(names[peer.node])
    lines = []
    for functions, group in groups.items():
        lines.append(f"{humanize.list_some(group, HIDDEN_SHOWN_MAX)}: {humanize.text(functions)}")
    return lines


def _list_versions(seen: Observation) -> list[str]:
    return [difference.text for difference in list_differences(seen.peers)]


def _name_peers(seen: Observation) -> Names:
    hosts: dict[str, str] = dict.fromkeys([*seen.hidden, *seen.dead], "")
    for peer in seen.peers:
        status = seen.find_status(peer.node)
        hosts[peer.node] = status.host if status else ""
    return name_nodes(hosts)


def _as_row(seen: Observation, peer: PeerWatched, names: Names) -> tuple[str, ...]:
    load = peer.load
    cpu = "-"
    memory = "-"
    if usage := seen.find_usage(peer.node):
        cpu = f"{usage.cpu:.0%}"
        memory = f"{usage.memory_used / GIB:.1f}/{usage.memory_total / GIB:.1f} GiB"
    figures = str(load.slots), humanize.rate(load.total_rate), load.describe(), str(load.queue)
    if _has_only_calls(seen):
        figures = str(load.slots), tables.NOTHING, load.state, str(load.queue)
    return names[peer.node], *figures, cpu, memory, _show_endpoint(peer.endpoint)


def _show_endpoint(endpoint: str) -> str:
    return humanize.shorten(humanize.text(shown(endpoint))) or "-"


def _draw_peers(seen: Observation, names: Names, width: int, room: int) -> list[RenderableType]:
    from rich.progress_bar import ProgressBar

    dead = list(seen.dead)[-max(1, room // 2, room - len(seen.peers)) :]
    peers = seen.peers
    room = max(1, room - len(dead))
    most = max((peer.load.left_ns for peer in peers), default=0) or 1
    drawn = peers if len(peers) <= room else sorted(peers, key=lambda peer: -peer.load.left_ns)[:room]
    rows = []
    for peer in drawn:
        coordinated = " ".join(peer.coordinates) if width >= WIDE_COLUMNS else ""
        rows.append((*_as_row(seen, peer, names)[:-1], coordinated or tables.NOTHING))
    head, rows = tables.drop_empty_columns((*HEAD[:-1], "COORDINATES"), rows)
    before_bar = 3 if "RATE" in head else 2
    table = _make_table(*head[:before_bar], "", *head[before_bar:])
    for peer, row in zip(drawn, rows, strict=True):
        cells = list(map(_line, row))
        bar = ProgressBar(total=most, completed=peer.load.left_ns, finished_style="bar.complete")
        table.add_row(*cells[:before_bar], bar, *cells[before_bar:])
    for node in dead:
        table.add_row(_line(names[node]), *[""] * before_bar, "dead", style="red")
    return [table, *([f"… and {len(peers) - room} less busy ones"] if len(peers) > room else [])]


# -- jobs


def _draw_searches(jobs: Sequence[CatalogEntry], width: int) -> Table:
    from rich.progress_bar import ProgressBar

    rows = []
    for entry in jobs:
        line = entry.line
        figures = entry.state.word, humanize.share(line.done, line.size), humanize.number(line.hits)
        date = tables.format_date(line.submitted_wall_ns) if line.submitted_wall_ns else ""
        name = _line(humanize.text(line.name or find_task_name(line.kernel)))
        name.truncate(width // 4)
        texts = humanize.shorten(line.coordinator), date, name.plain
        rows.append((line.job, *figures, *(text or tables.NOTHING for text in texts)))
    head, rows = tables.drop_empty_columns(
        ("SEARCH", "STATUS", "DONE", "HITS", "MACHINE", "SUBMITTED", "NAME"), rows
    )
    table = _make_table(head[0], "", *head[1:])
    for entry, row in zip(jobs, rows, strict=True):
        bar = ProgressBar(total=max(1, entry.line.size), completed=entry.line.done)
        table.add_row(_line(row[0]), bar, *map(_line, row[1:]))
    return table


def _list_problem(problem: str) -> list[str]:
    return [f"cannot list maps and commands: {humanize.text(problem)}"] if problem else []


def _choose_runs(seen: Observation, listed: Runs) -> list[WatchedRun]:
    """Return the open maps and commands, then the uncollected ones, then those that ended last."""
    runs = {job: run for job, run in listed.items() if run.entry.is_open or run.entry.is_uncollected}
    for job in choose_programs(seen):
        runs[job.line.job] = _merge_report(job, listed.get(job.line.job))

    def rank(run: WatchedRun) -> tuple[bool, bool, int]:
        return not run.entry.is_open, not run.entry.is_uncollected, -run.entry.line.submitted_wall_ns

    return sorted(runs.values(), key=rank)


def list_run_fields(seen: Observation, listed: Runs) -> list[dict[str, Any]]:
    """Return the JSON objects of the runs that programs report, and of open ones that none reports."""
    jobs = {
        job.line.job: (job, _merge_report(job, listed.get(job.line.job))) for job in choose_programs(seen)
    }
    for id_, run in listed.items():
        if run.entry.is_open and id_ not in jobs:
            jobs[id_] = ProgramJob.from_summary(_get_summary(run)), run
    return [
        program_fields(job, run.entry.state) | {"name": run.entry.name or job.line.name}
        for job, run in jobs.values()
    ]


def _merge_report(job: ProgramJob, listed: WatchedRun | None) -> WatchedRun:
    """The catalog decides the state. While a program agrees with it, its own report has the newer figures."""
    if listed is None:
        return WatchedRun(CatalogEntry(job.line, job.summarize()))
    if listed.entry.line.status != job.line.status:
        return listed
    known = _get_summary(listed)
    summary = replace(known, progress=job.progress, detail=known.detail or job.line.detail)
    return listed._replace(entry=dataclasses.replace(listed.entry, summary=summary))


def _get_summary(run: WatchedRun) -> JobSummary:
    assert run.entry.summary is not None
    return run.entry.summary


def _list_heading(entry: CatalogEntry) -> tuple[str, str, str, str]:
    """Return a job's id, title, status and date."""
    status = entry.state.word
    if entry.is_uncollected and not entry.is_open:
        status += ", not collected"
    date = tables.format_date(entry.line.submitted_wall_ns) if entry.line.submitted_wall_ns else ""
    return humanize.text(entry.job), tables.describe_title(entry), status, date


def _describe_progress(run: WatchedRun) -> str:
    summary = _get_summary(run)
    is_lost = summary.progress.state == "running" and not summary.is_open
    facts = [] if is_lost else summary.progress.list_facts()
    detail = humanize.shorten(summary.detail)
    return humanize.text(", ".join(filter(None, [summary.progress.describe_count(), *facts, detail])))


def _list_failure(run: WatchedRun, lines_max: int = 1000) -> list[str]:
    """Return a heading, and a command's stderr or a function's traceback. Without room, return the main line."""
    summary = _get_summary(run)
    attempt = run.failure
    error = summary.progress.last_error
    peer = summary.progress.error_peer
    if not summary.progress.failed:
        return []
    if attempt is not None:
        stderr = attempt.error.expandtabs().strip().splitlines()
        lines = [f"{attempt.item}: {attempt.message or attempt.cause}{_locate(attempt.peer)}"]
        lines += [f"  {line}" for line in stderr[max(0, len(stderr) - lines_max) :]]
    elif not error:
        lines = []
    elif summary.kind == "commands":
        lines = [f"last failure{_locate(peer)}: {summarize_command_failure(error)}"]
    elif lines_max < 2:
        lines = [summarize_traceback(error)]
    else:
        lines = [f"last failure{_locate(peer)}:", *_shorten_traceback(error, lines_max)]
    return [humanize.text(humanize.shorten(line)) for line in lines]


def _locate(peer: str) -> str:
    return f", on {peer}" if peer else ""


def _shorten_traceback(traceback: str, lines_max: int) -> list[str]:
    lines = [line for line in traceback.splitlines() if line.strip(" ^~")]
    if len(lines) <= lines_max:
        return lines
    indented = [line for line in lines if line.startswith("  ")]
    return [*indented[1 - lines_max :], summarize_traceback(traceback)]


def _draw_runs(runs: list[WatchedRun], width: int, room: int) -> tuple[list[Text], list[Text]]:
    """Return the lines of open and of ended jobs. Each job gets its bar, then its failure, then its timeline."""
    drawn = runs[: max(1, room // 4)]
    room -= 3 * len(drawn)
    failures = []
    for run in drawn:
        failures.append(_list_failure(run, min(TRACEBACK_LINES, room - 1)) if room > 0 else [])
        room -= len(failures[-1])
    running: list[Text] = []
    ended: list[Text] = []
    for run, failure in zip(drawn, failures, strict=True):
        lines = running if run.entry.is_open else ended
        lines += [_line(""), _draw_heading(run.entry, width), _draw_progress(run, width)]
        if run.entry.is_open:
            timeline = _draw_timeline(_get_summary(run).progress, width)[: max(0, room)]
            room -= len(timeline)
            lines += timeline
        lines += [_line(f"  {line}", "red") for line in failure]
    if len(runs) > len(drawn):
        ended.append(_line(f"… and {len(runs) - len(drawn)} more: zlb jobs"))
    return running, ended


def _draw_heading(entry: CatalogEntry, width: int) -> Text:
    job, title, status, date = _list_heading(entry)
    name = _line(title, "bold")
    name.truncate(max(TITLE_COLUMNS_MIN, width - len(f"{job}    {status}  {date}")))
    line = _line(f"{job}  ").append(name)
    line.append(f"  {status}", "red" if entry.line.status == "failed" else "")
    return line.append(f"  {date}", "dim")


def _draw_progress(run: WatchedRun, width: int) -> Text:
    line = _line("  ")
    facts = _describe_progress(run)
    progress = _get_summary(run).progress
    columns = min(BAR_COLUMNS, width - len(facts) - 3)
    if (total := progress.total) and columns > 0:
        failed = math.ceil(min(progress.failed, total) * columns / total)  # even one failure shows
        filled = max(failed, min(progress.done, total) * columns // total)
        line.append("━" * (filled - failed), "cyan").append("━" * failed, "red")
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
