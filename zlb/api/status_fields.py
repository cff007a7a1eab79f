"""Peers and jobs as JSON fields (docs/reference/json.md), for the command line and `zlb web`."""

from collections import Counter
from collections.abc import Sequence
from datetime import UTC, datetime
from typing import TYPE_CHECKING, Any

from msgspec.structs import asdict

from zlb.core import humanize
from zlb.core.devices import WHOLE_DEVICE
from zlb.core.limits import SECOND
from zlb.protocols.tracker.job_state import JobState, State, decide_state

if TYPE_CHECKING:
    from zlb.core.job_summary import Attempt, JobSummary, RunningItem
    from zlb.nodes.dashboard import Observation
    from zlb.nodes.observer import PeerWatched
    from zlb.nodes.program_board import ProgramJob
    from zlb.protocols.tracker.queries import JobLine, PeerLine
    from zlb.wire.status_messages import DeviceStatus, MachineUsage, NodeStatus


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
    return {
        "host": (status and status.host) or None,
        "functions": (status and status.functions) or None,
        "gpus": [{"name": name, "used": used / WHOLE_DEVICE} for name, used in status.gpus] if status else [],
        "labels": list(status.labels) if status else [],
        "hash_devices": [_device_fields(device) for device in status.hash_devices] if status else [],
        "served": [asdict(task) for task in status.served] if status else [],
    }


def list_served_tasks(seen: Observation) -> list[dict[str, Any]]:
    """Return a row for each task that living peers serve as requests, with the sums of their figures."""
    sums: dict[str, Counter[str]] = {}
    for peer in seen.peers:
        status = seen.find_status(peer.node)
        for task in status.served if status else ():
            figures = {"replicas": min(1, task.workers), **asdict(task)}
            del figures["name"]
            sums.setdefault(task.name, Counter()).update(figures)
    return [{"task": name, **sums[name]} for name in sorted(sums)]


def _device_fields(device: DeviceStatus) -> dict[str, Any]:
    return {
        "name": device.name,
        "model": device.model,
        "state": device.state,
        "kernel": device.kernel or None,
        "hashrate": device.rate or None,
    }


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


def state_fields(state: JobState) -> dict[str, Any]:
    stopped = {"stopped": True} if state.state is State.STOPPED else {}
    return {"status": state.status, "state": state.state.value, "detail": state.reason, **stopped}


def job_fields(line: JobLine, state: JobState) -> dict[str, Any]:
    return {
        "event": "job",
        "job": line.job,
        "name": line.name,
        "kernel": line.kernel,
        **state_fields(state),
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
        **({"best": {"n": str(line.best[0]), "digest": line.best[1].hex()}} if line.best else {}),
    }


def program_fields(job: ProgramJob, state: JobState) -> dict[str, Any]:
    line, script, progress = job.line, job.script, job.progress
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
    eta_s = progress.eta_s if state.may_advance else None
    search = {"search": progress.search} if progress.search else {}
    return job_fields(line, state) | {"speed": progress.per_s, "eta_s": eta_s, "calls": calls} | search


def summary_fields(summary: JobSummary) -> dict[str, Any]:
    """A map or `zlb run`: the fields of a program's job, and what its journal adds."""
    from zlb.nodes.program_board import ProgramJob

    first_number = int(summary.kind == "commands")
    job = ProgramJob.from_summary(summary)
    fields = program_fields(job, decide_state(job.line, summary))
    if standby := summary.standby:
        fields["standby"] = {
            "host": standby.host,
            "lag": standby.lag,
            "linked": standby.is_linked,
            "text": standby.describe(),
        }
    return fields | {
        "name": summary.name or fields["name"],
        "kind": summary.kind,
        "submitter": summary.submitter or None,
        "keeper": summary.keeper or None,
        "repeated": summary.repeated,
        "lost_s": summary.lost_ns / SECOND,
        "running": [running_fields(item, first_number) for item in summary.running],
        "failures": [asdict(group) for group in summary.failures],
        "warnings": list(summary.warnings),
    }


def running_fields(item: RunningItem, first_number: int) -> dict[str, Any]:
    return {
        "number": item.number + first_number,
        "item": item.item,
        "started": format_time(item.started_wall_ns),
        "stdout": item.output,
        "stderr": item.error,
        "peer": item.peer or None,
    }


def attempt_fields(attempt: Attempt, first_number: int, earlier: Sequence[Attempt] = ()) -> dict[str, Any]:
    """An item, by its latest attempt. Commands are numbered from 1, and calls from 0."""
    from zlb.core.job_summary import CANCELLED

    item = {"event": "item", "number": attempt.number + first_number, "item": attempt.item}
    if attempt.outcome == CANCELLED:
        state = CANCELLED
    elif not attempt.cause:
        state = "succeeded"
    elif attempt.is_last:
        state = "failed"
    else:
        state = "retrying"
    return (
        item
        | {"status": state}
        | _describe_attempt(attempt)
        | {"earlier": list(map(_describe_attempt, earlier))}
    )


def _describe_attempt(attempt: Attempt) -> dict[str, Any]:
    return {
        "outcome": attempt.outcome,
        "error": attempt.message or attempt.cause or None,
        "exit_code": attempt.exit_code,
        "peer": attempt.peer or None,
        "started": format_time(attempt.started_wall_ns),
        "duration_s": round(attempt.duration_ns / SECOND, 6),
        "peak_bytes": attempt.peak_bytes or None,
        "devices": attempt.devices or None,
        "stdout": attempt.output,
        "stderr": attempt.error,
    }


def format_submitted(line: JobLine) -> str:
    return format_time(line.submitted_wall_ns)


def format_time(wall_ns: int) -> str:
    """The time comes from another machine's clock, so it may be out of range."""
    try:
        when = datetime.fromtimestamp(wall_ns // SECOND, UTC)
    except OverflowError, ValueError, OSError:
        return "at some time"
    return when.strftime("%Y-%m-%dT%H:%M:%SZ")
