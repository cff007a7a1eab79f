"""Jobs and peers as text tables and as JSON (docs/reference/json.md)."""

import time
from collections.abc import Container, Mapping, Sequence

from zlb.api.catalog.listing import CatalogEntry, Kind
from zlb.api.status_fields import job_fields, roster_fields, summary_fields
from zlb.cli.options.command import as_json
from zlb.cli.output.dry_run import seen_fields
from zlb.core import humanize
from zlb.core.held_searches import find_held_search
from zlb.core.ids import NodeId
from zlb.core.limits import SECOND
from zlb.core.machine_names import name_nodes, short_name
from zlb.core.work import find_task_name
from zlb.nodes.observer import PeerWatched
from zlb.nodes.peer_survey import PeerSeen
from zlb.protocols.search.verification.credit import MILLION, split
from zlb.protocols.tracker.queries import CreditLine, PeerLine

JOB_HEAD = ("JOB", "STATUS", "DONE", "HITS", "PRIORITY", "MACHINE", "SUBMITTED", "NAME")
DISPENSABLE = ("PRIORITY", "MACHINE", "HITS", "SUBMITTED")
"""These columns give way, in this order, until this much of each name fits a terminal:"""
NAME_WIDTH_MIN = 18
PEER_HEAD = ("PEER", "SLOTS", "RATE", "LOAD", "ROUND TRIP", "MEMBER FOR", "ENDPOINT", "COORDINATES")
CREDIT_HEAD = ("PEER", "INTEGERS", "REWARD")
NOTHING = "-"
Row = tuple[str, ...]


def entries_lines(entries: Sequence[CatalogEntry], width: int | None) -> list[str]:
    """Open jobs come first. In each half, commands and maps come before searches, and the newest first."""
    newest_first = reversed(entries)
    ordered = sorted(newest_first, key=lambda entry: (not entry.is_open, entry.summary is None))
    cells = zip(*map(_job_row, ordered), strict=True)
    columns = {title: column for title, column in zip(JOB_HEAD, cells, strict=True) if any(column)}
    name_width = min(NAME_WIDTH_MIN, max(map(len, columns.get("NAME", [""]))))
    for title in DISPENSABLE:
        others = sum(max(map(len, (head, *column))) + 2 for head, column in columns.items() if head != "NAME")
        if width is not None and others + name_width > width:
            columns.pop(title, None)
    rows = [tuple(cell or NOTHING for cell in row) for row in zip(*columns.values(), strict=True)]
    return humanize.table(tuple(columns), rows)


def _job_row(entry: CatalogEntry) -> tuple[str, ...]:
    line = entry.line
    done = humanize.share(line.done, line.size) if line.size else humanize.number(line.done)
    hits = humanize.number(line.hits) if entry.summary is None or entry.summary.progress.search else ""
    priority = str(line.priority) if entry.kind is Kind.TRACKED_SEARCH else ""
    if entry.is_stale and entry.is_tracked:  # only the trackers know these
        done = hits = priority = ""
    machine = humanize.text(humanize.shorten(line.coordinator))
    if find_held_search(machine):  # outside a grid, that id has no machine's name
        machine = "its keeper"
    submitted = format_date(line.submitted_wall_ns) if line.submitted_wall_ns else ""
    return line.job, _describe_status(entry), done, hits, priority, machine, submitted, describe_title(entry)


def describe_title(entry: CatalogEntry) -> str:
    """Return the job's name, or else its command or function."""
    summary = entry.summary
    if summary is not None and summary.kind == "commands":
        return humanize.text(entry.name or summary.progress.name)
    return humanize.text(entry.name or entry.line.name or find_task_name(entry.line.kernel))


def _describe_status(entry: CatalogEntry) -> str:
    failed = entry.summary.progress.failed if entry.summary else 0
    words = [entry.state.word]
    if failed and entry.line.status == "failed":
        words = []
    if failed:
        words.append(f"{failed:,} failed")
    if entry.is_uncollected and not entry.is_open:
        words.append("not collected")
    return ", ".join(words)


def format_date(wall_ns: int) -> str:
    """In local time. Another machine's clock may be out of range."""
    then = time.localtime(min(wall_ns // SECOND, 1 << 34))
    return time.strftime("%b %d %H:%M" if then.tm_year == time.localtime().tm_year else "%Y-%m-%d", then)


def peers_lines(
    lines: Sequence[PeerLine | PeerWatched], seen: Mapping[NodeId, PeerSeen], asked: Container[str]
) -> list[str]:
    """A table of the trackers' roster, or of peers that were found without it.

    `asked` are endpoints, and `seen` the peers that have answered there.
    """
    names = name_nodes({line.node: "" for line in lines})
    rows = [
        (names[line.node], *_peer_row(line, seen.get(NodeId(line.node)), line.endpoint in asked))
        for line in lines
    ]
    return humanize.table(*drop_empty_columns(PEER_HEAD, rows))


def drop_empty_columns(head: Row, rows: Sequence[Row]) -> tuple[Row, list[Row]]:
    """Return a table without the columns that hold only `NOTHING`."""
    kept = [index for index in range(len(head)) if not rows or any(row[index] != NOTHING for row in rows)]
    head, *rest = (tuple(row[index] for index in kept) for row in (head, *rows))
    return head, rest


def _peer_row(line: PeerLine | PeerWatched, seen: PeerSeen | None, was_asked: bool) -> tuple[str, ...]:
    if isinstance(line, PeerWatched):
        slots = line.load.slots
        member_for = NOTHING
        jobs = line.coordinates
        away = humanize.seconds(seen.rtt_ns / SECOND) if seen else NOTHING
        state = humanize.rate(line.load.total_rate), line.load.describe(), away
    else:
        slots = line.slots
        member_for = humanize.seconds(line.member_ns / SECOND)
        jobs = line.jobs
        state = _state(seen, was_asked) if line.endpoint else (NOTHING, NOTHING, NOTHING)
    endpoint = humanize.shorten(humanize.text(line.endpoint)) or NOTHING
    return str(slots), *state, member_for, endpoint, " ".join(jobs) or NOTHING


def _state(seen: PeerSeen | None, was_asked: bool) -> tuple[str, str, str]:
    """Rate of all slots, load and round trip."""
    if seen is None:
        return NOTHING, NOTHING, "no answer" if was_asked else "not asked"
    away = humanize.seconds(seen.rtt_ns / SECOND)
    load = seen.load
    if load is None:
        return NOTHING, NOTHING, away
    return humanize.rate(load.total_rate), load.describe(), away


def credit_lines(credit: Mapping[NodeId, int], reward: int | None, on_terminal: bool = False) -> list[str]:
    """A table: integers, and the part of a reward in per cent or in its units. Programs get a browser's whole id."""
    name = short_name if on_terminal else humanize.shorten
    parts = split(credit, reward or MILLION)
    rows = []
    for node, integers in credit.items():
        share = str(parts[node]) if reward else f"{parts[node] / 10_000:.4f} %"
        rows.append((name(node), humanize.number(integers), share))
    return humanize.table(CREDIT_HEAD, rows)


def own_credit_lines(lines: list[CreditLine], is_json: bool) -> list[str]:
    """Return a volunteer's table or objects. They have no part of a reward, which depends on the others' credit."""
    if is_json:
        fields = [{"event": "credit", "peer": line.node, "integers": str(line.integers)} for line in lines]
        return [as_json(one | {"reward_ppm": None}) for one in fields]
    rows = [(humanize.shorten(line.node), humanize.number(line.integers)) for line in lines]
    return humanize.table(CREDIT_HEAD[:2], rows)


def credit_json(credit: Mapping[NodeId, int], reward: int | None) -> list[str]:
    """An object per peer, as in the last line of a job."""
    ppm = split(credit)
    parts = {} if reward is None else split(credit, reward)
    found = []
    for node, integers in credit.items():
        fields = {"event": "credit", "peer": node, "integers": str(integers), "reward_ppm": ppm[node]}
        found.append(as_json(fields | ({"reward": str(parts[node])} if parts else {})))
    return found


def entry_json(entry: CatalogEntry) -> str:
    return as_json(entry_fields(entry))


def entry_fields(entry: CatalogEntry) -> dict[str, object]:
    if entry.summary is not None:
        return summary_fields(entry.summary) | {"uncollected": entry.is_uncollected}
    return job_fields(entry.line, entry.state)


def peer_json(line: PeerLine | PeerWatched, seen: PeerSeen | None) -> str:
    """A peer as one JSON object. Only the trackers know for how long it has been a member."""
    fields = {"event": "peer"} | seen_fields(seen)
    if isinstance(line, PeerLine):
        return as_json(fields | roster_fields(line))
    listed = PeerLine(line.node, line.endpoint, line.load.slots, 0, line.coordinates)
    known = {"member_s": None, "hashrate": line.load.total_rate, "load_s": line.load.left_ns / SECOND}
    return as_json(fields | roster_fields(listed) | known)
