"""Peers and jobs as JSON fields (docs/reference/json.md), for the command line and `zlb web`."""

from __future__ import annotations

from datetime import UTC, datetime
from typing import TYPE_CHECKING, Any

from zlb.core import humanize
from zlb.core.limits import SECOND

if TYPE_CHECKING:
    from zlb.nodes.observer import PeerWatched
    from zlb.nodes.program_board import ProgramJob
    from zlb.protocols.tracker.queries import JobLine, PeerLine
    from zlb.wire.status_messages import MachineUsage, NodeStatus


def peer_fields(peer: PeerWatched) -> dict[str, Any]:
    load = peer.load
    return {
        "event": "peer",
        "node": peer.node,
        "endpoint": peer.endpoint or None,
        "slots": load.slots,
        "busy_slots": load.busy_slots,
        "state": load.state,
        "hashrate": load.total_rate,
        "load_s": load.left_ns / SECOND,
        "tasks_s": load.tasks_ns / SECOND,
        "queue": load.queue,
        "coordinates": peer.coordinates,
    }


def host_fields(status: NodeStatus | None) -> dict[str, Any]:
    """Releases before 0.4.0 report neither."""
    return {"host": (status and status.host) or None, "functions": (status and status.functions) or None}


def usage_fields(usage: MachineUsage | None) -> dict[str, Any]:
    return {
        "cpu": usage and round(usage.cpu, 3),
        "memory_used": usage and usage.memory_used,
        "memory_total": usage and usage.memory_total,
    }


def roster_fields(line: PeerLine) -> dict[str, Any]:
    return {
        "node": line.node,
        "endpoint": line.endpoint or None,
        "slots": line.slots,
        "member_s": line.member_ns / SECOND,
        "jobs": list(line.jobs),
    }


def job_fields(line: JobLine) -> dict[str, Any]:
    return {
        "event": "job",
        "job": line.job,
        "name": line.name,
        "kernel": line.kernel,
        "status": line.status.value,
        "detail": line.detail,
        "priority": line.priority,
        "coordinator": line.coordinator or None,
        "epoch": line.epoch,
        "size": str(line.size),
        "done": str(line.done),
        "hits": str(line.hits),
        "tested": str(line.tested),
        "recomputed": str(line.recomputed),
        "elapsed_s": line.elapsed_ns / SECOND,
        "submitted": format_submitted(line) if line.submitted_wall_ns else None,
    }


def program_fields(job: ProgramJob) -> dict[str, Any]:
    line, script, progress = job
    calls = {
        "script": script,
        "function": progress.name,
        "total": progress.total,
        "failed": progress.failed,
        "resumed": progress.resumed,
        "peers": progress.peers,
        "traceback": progress.last_error,
        "error_peer": humanize.shorten(progress.error_peer) or None,
        "column_s": progress.column_ns / SECOND,
        "timeline": [
            {"node": row.peer, "name": humanize.shorten(row.peer), "calls": row.calls, "failed": row.failed}
            for row in progress.timeline
        ],
    }
    eta_s = progress.eta_s if line.status == "running" else None
    return job_fields(line) | {"speed": progress.per_s, "eta_s": eta_s, "calls": calls}


def format_submitted(line: JobLine) -> str:
    """The time comes from the submitter's clock, so it may be out of range."""
    try:
        when = datetime.fromtimestamp(line.submitted_wall_ns // SECOND, UTC)
    except (OverflowError, ValueError, OSError):
        return "at some time"
    return when.strftime("%Y-%m-%dT%H:%M:%SZ")
