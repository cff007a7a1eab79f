"""Jobs and peers as text tables and as JSON (docs/reference/json.md)."""

from __future__ import annotations

import time
from collections.abc import Mapping, Sequence
from types import MappingProxyType

from zlb.api.status_fields import format_submitted, job_fields, roster_fields
from zlb.cli.options.command import as_json
from zlb.cli.output.dry_run import kernel_rows, seen_fields, stop_words
from zlb.core import humanize
from zlb.core.ids import NodeId
from zlb.core.limits import SECOND
from zlb.nodes.observer import PeerWatched
from zlb.nodes.peer_survey import PeerSeen
from zlb.protocols.tracker.commands import OPEN
from zlb.protocols.tracker.queries import CreditLine, JobLine, PeerLine
from zlb.protocols.verification.credit import MILLION, split
from zlb.search.request import SearchRequest

JOB_HEAD = ("JOB", "STATUS", "DONE", "HITS", "PRIORITY", "COORDINATOR", "AGE", "NAME")
PEER_HEAD = ("PEER", "SLOTS", "RATE", "LOAD", "ROUND TRIP", "MEMBER FOR", "ENDPOINT", "COORDINATES")
CREDIT_HEAD = ("PEER", "INTEGERS", "REWARD")
NOTHING = "-"


def jobs_lines(lines: list[JobLine], failed: Mapping[str, int] = MappingProxyType({})) -> list[str]:
    """`failed` has the count of failed items of each map or `zlb run`, which have no hits and no priority."""
    now_ns = time.time_ns()
    rows = [
        (
            line.job,
            _describe_status(line, failed.get(line.job, 0)),
            humanize.share(line.done, line.size) if line.size else humanize.number(line.done),
            NOTHING if line.job in failed else humanize.number(line.hits),
            NOTHING if line.job in failed else str(line.priority),
            humanize.text(humanize.shorten(line.coordinator)) or NOTHING,
            humanize.seconds(_age_ns(line, now_ns) / SECOND),
            humanize.text(line.name),
        )
        for line in lines
    ]
    return humanize.table(JOB_HEAD, rows)


def _describe_status(line: JobLine, failed: int) -> str:
    if not failed:
        return line.status.value
    return f"{failed:,} failed" if line.status == "failed" else f"{line.status.value}, {failed:,} failed"


def peers_lines(lines: Sequence[PeerLine | PeerWatched], seen: Mapping[NodeId, PeerSeen]) -> list[str]:
    """A table of the trackers' roster, or of peers that were found without it. `seen` are those that have answered."""
    return humanize.table(PEER_HEAD, [_peer_row(line, seen.get(NodeId(line.node))) for line in lines])


def _peer_row(line: PeerLine | PeerWatched, seen: PeerSeen | None) -> tuple[str, ...]:
    if isinstance(line, PeerWatched):
        slots, member_for, jobs = line.load.slots, NOTHING, line.coordinates
        away = humanize.seconds(seen.rtt_ns / SECOND) if seen else NOTHING
        state = humanize.rate(line.load.total_rate), line.load.describe(), away
    else:
        slots, member_for, jobs = line.slots, humanize.seconds(line.member_ns / SECOND), line.jobs
        state = _state(seen) if line.endpoint else (NOTHING, NOTHING, NOTHING)
    endpoint = humanize.shorten(humanize.text(line.endpoint)) or NOTHING
    return humanize.shorten(line.node), str(slots), *state, member_for, endpoint, " ".join(jobs) or NOTHING


def _state(seen: PeerSeen | None) -> tuple[str, str, str]:
    """Rate of all slots, load and round trip."""
    if seen is None:
        return NOTHING, NOTHING, "no answer"
    away, load = humanize.seconds(seen.rtt_ns / SECOND), seen.load
    if load is None:
        return NOTHING, NOTHING, away
    return humanize.rate(load.total_rate), load.describe(), away


def job_lines(line: JobLine, request: SearchRequest) -> list[str]:
    """One job in full."""
    now_ns = time.time_ns()
    hits = humanize.count(line.hits, "hit")
    detail = f" ({humanize.text(line.detail)})" if line.detail else ""
    rows = [
        ("job", f"{line.job}{f', {request.name}' if request.name else ''}"),
        ("status", f"{line.status.value}{detail}, priority {line.priority}"),
        ("range", " and ".join(f"[{start}, {stop})" for start, stop in request.ranges)),
        *kernel_rows(request),
        ("stop", stop_words(request)),
        ("done", f"{humanize.share(line.done, line.size)}: {line.done} of {line.size} integers, {hits}"),
        ("tested", f"{line.tested} integers, about {line.recomputed} of them twice"),
    ]
    if line.status in OPEN:
        who = (
            f"coordinated by {humanize.shorten(line.coordinator)}, epoch {line.epoch}"
            if line.coordinator
            else "nobody works on it yet"
        )
        rows.append(("peer", who))
    if line.submitted_wall_ns:
        age = humanize.seconds(_age_ns(line, now_ns) / SECOND)
        rows.append(("age", f"{age}, submitted {format_submitted(line)}"))
    if line.status not in OPEN:
        rows.append(("took", humanize.seconds(line.elapsed_ns / SECOND)))
    elif request.options.within_ns:
        left_s = (request.options.within_ns - line.elapsed_ns) / SECOND
        rows.append(("fails", f"if not done within another {humanize.seconds(max(left_s, 0))}"))
    return [f"{label:7} {text}" for label, text in rows]


def credit_lines(lines: list[CreditLine], reward: int | None) -> list[str]:
    """A table: integers, and the part of a reward in per cent or in its units."""
    parts = split({NodeId(line.node): line.integers for line in lines}, reward or MILLION)
    rows = []
    for line in lines:
        part = parts[NodeId(line.node)]
        share = str(part) if reward else f"{part / 10_000:.4f} %"
        rows.append((humanize.shorten(line.node), humanize.number(line.integers), share))
    return humanize.table(CREDIT_HEAD, rows)


def credit_json(lines: list[CreditLine], reward: int | None) -> list[str]:
    """An object per peer, as in the last line of a job."""
    credit = {NodeId(line.node): line.integers for line in lines}
    ppm, parts = split(credit), {} if reward is None else split(credit, reward)
    found = []
    for node, integers in credit.items():
        fields = {"event": "credit", "peer": node, "integers": str(integers), "reward_ppm": ppm[node]}
        found.append(as_json(fields | ({"reward": str(parts[node])} if parts else {})))
    return found


def job_json(line: JobLine, request: SearchRequest | None = None) -> str:
    """A job as one JSON object; with what was asked for, if given."""
    fields = job_fields(line)
    if request is not None:
        fields["ranges"] = [[str(start), str(stop)] for start, stop in request.ranges]
        if request.rolled is not None:
            fields["versions"] = request.rolled
        fields |= {"stop": request.job.rule.value, "hits_wanted": str(request.job.hits_wanted)}
        fields["deadline_s"] = request.options.within_ns / SECOND if request.options.within_ns else None
    return as_json(fields)


def peer_json(line: PeerLine | PeerWatched, seen: PeerSeen | None) -> str:
    """A peer as one JSON object. Only the trackers know for how long it has been a member."""
    fields = {"event": "peer"} | seen_fields(seen)
    if isinstance(line, PeerLine):
        return as_json(fields | roster_fields(line))
    listed = PeerLine(line.node, line.endpoint, line.load.slots, 0, line.coordinates)
    known = {"member_s": None, "hashrate": line.load.total_rate, "load_s": line.load.left_ns / SECOND}
    return as_json(fields | roster_fields(listed) | known)


def _age_ns(line: JobLine, now_ns: int) -> int:
    """Since it was submitted, as far as two wall clocks agree."""
    return max(now_ns - line.submitted_wall_ns, 0) if line.submitted_wall_ns else line.elapsed_ns
