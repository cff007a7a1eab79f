"""Summarises a coordinator's job for dashboards."""

from zlb.core.limits import (
    COUNT_MAX,
    HIT_DIGEST_BYTES,
    STATUS_PARAMS_BYTES_MAX,
    STATUS_WORKERS_MAX,
    TEXT_BYTES_MAX,
)
from zlb.protocols.search.coordinator.coordinator import Coordinator
from zlb.wire.messages import WireHit
from zlb.wire.status_messages import JobStatus, WorkerStatus


def describe_job(coordinator: Coordinator, now: int, name: str = "") -> JobStatus:
    """`now` is ignored once the job has ended."""
    ledger = coordinator.ledger
    ended = coordinator.ended
    progress = ended or coordinator.report_progress(now)
    authors = coordinator.supervisor.workers.list_authors()
    bans = {record.node: record.banned[:TEXT_BYTES_MAX] for record in authors}
    workers = tuple(
        WorkerStatus(view.node, _saturate(view.credit), view.trust, bans.get(view.node, ""))
        for view in sorted(progress.workers, key=lambda view: -view.credit)[:STATUS_WORKERS_MAX]
    )
    leases = () if ended else ledger.leases.values()
    leased = [(lease.worker, span) for lease in leases for span in lease.remaining]
    numbers = {worker.node: number for number, worker in enumerate(workers, 1)}
    cells = ledger.range_map.draw(ledger.done, leased, numbers)
    status: str
    if ended:
        status = ended.status
        detail = ended.detail
    else:
        status = "paused" if coordinator.paused else "running"
        detail = coordinator.wait_reason
    return JobStatus(
        job=coordinator.job.id,
        epoch=coordinator.epoch,
        kernel=coordinator.job.kernel,
        verify=coordinator.config.verify,
        status=status,
        detail=detail[:TEXT_BYTES_MAX],
        size=_saturate(coordinator.job.size),
        done=_saturate(progress.done),
        hits=progress.hits,
        tested=_saturate(ledger.tested),
        recomputed=_saturate(ledger.recomputed),
        elapsed_ns=progress.elapsed_ns,
        last_hits=tuple(WireHit(n, digest[:HIT_DIGEST_BYTES]) for n, digest in coordinator.found.last),
        workers=workers,
        cell_size=ledger.range_map.cell_size,
        cells=cells,
        params=coordinator.job.params if len(coordinator.job.params) <= STATUS_PARAMS_BYTES_MAX else b"",
        name=name[:TEXT_BYTES_MAX],
        best=coordinator.found.best,
    )


def _saturate(count: int) -> int:
    return max(0, min(count, COUNT_MAX))
