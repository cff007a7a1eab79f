"""Takes leases back from workers that do not start them, usually because calls of hours fill their slots.

Such a worker keeps reporting, so its leases never expire. It does not return them by itself either: a lease is its
place in the line for the next free slot, without which a search would starve between two calls. And from here it looks
like a worker with a slow task, which must not be interrupted. So its leases are *recalled* with TASK_SHRINK, to which
every release answers with exactly what it has not begun.

```
 advancing ──reports without results──► stalled ──recall──► returns everything: blocked, until its next result
                                                     └────► keeps a running slice: only slow
```

A blocked worker asks again at once, and would get the same integers. So each round of recalls names *heirs*, and other
workers that were recalled get nothing until the heirs have had their turn. The heir is the worker whose own recall is
longest ago. If all are busy, the leases thus visit each in turn, and find the first that comes free.
"""

from __future__ import annotations

from collections.abc import Callable

from zlb.core.ids import JobId, LeaseId, NodeId
from zlb.core.limits import MS, SECOND
from zlb.core.node import Core, Subcore
from zlb.protocols.search.coordinator.worker_records import WorkerRecord, WorkerRecords
from zlb.wire.messages import TaskCancel, TaskReport, TaskShrink

STALL_NS = 1500 * MS
"""A worker is stalled from its second periodic report without a result."""
TURN_NS = SECOND
"""The time for recalled integers to return and be advertised, and also the pause between two rounds."""
WAITING_NS = 4 * SECOND
"""A worker without leases counts as waiting for this long after a request. That lasts until the next round."""
PROBE_NS = 3 * SECOND
"""By then, an heir would have asked. A job without any result for so long needs to know the reason."""
BUSY_HEIR_NS = 10 * SECOND
"""The pause between rounds for heirs that have other work. In each, the recalled workers may miss a free slot."""


class StalledLeases(Subcore):
    """The part of a lease server that recalls leases. `may_inherit` says whether a worker could search one."""

    def __init__(
        self,
        owner: Core,
        job: JobId,
        workers: WorkerRecords,
        may_inherit: Callable[[WorkerRecord, LeaseId], bool],
    ) -> None:
        super().__init__(owner)
        self._job = job
        self._workers = workers
        self._may_inherit = may_inherit
        self._stalled: dict[NodeId, WorkerRecord] = {}
        self._heirs: dict[NodeId, WorkerRecord] = {}
        """Those of the present round that have not had their turn."""
        self._turn_at = 0
        """From then on, a request of an heir completes its turn."""
        self._round_at = self._busy_round_at = 0
        """The earliest times of the next round, and of the next with heirs that have other work."""

    @property
    def has_any(self) -> bool:
        """Whether a worker is stalled. Adverts must then offer work, or idle workers would never ask."""
        return bool(self._stalled)

    def must_yield(self, record: WorkerRecord) -> bool:
        """Return whether a worker gets no leases now, because it is the turn of others."""
        if not self._heirs or record.node in self._heirs:
            return False
        return record.recalled_at > 0

    def on_request(self, now: int, record: WorkerRecord) -> None:
        """Called for each new request, before leases are granted."""
        record.asked_at = now
        if not record.leases:
            record.advanced_at = now
            self._stalled.pop(record.node, None)

    def on_report(self, now: int, record: WorkerRecord, report: TaskReport) -> None:
        """Called after a report was applied."""
        if any(part.done for part in report.parts):
            record.advanced_at = now
            record.recalled_at = 0
            record.is_blocked = False
            self._stalled.pop(record.node, None)
        elif record.leases:
            if now - record.advanced_at >= STALL_NS:
                self._stalled[record.node] = record
        elif record.recalled_at:
            record.is_blocked = True
            # Up to 0.8.0, a worker that has returned everything asks again only after a cancellation.
            self._send(record.node, TaskCancel(self._job, ()))

    def on_tick(self, now: int, is_ordered: bool) -> None:
        """End a round of recalls, or begin one.

        A job `is_ordered` if a hit can end it. Its stalled integers cannot wait until all others are searched.
        """
        self._stalled = {node: record for node, record in self._stalled.items() if record.leases}
        if self._heirs:
            self._heirs = {node: heir for node, heir in self._heirs.items() if self._awaits_turn(now, heir)}
            self._round_at = now + TURN_NS
        if not self._stalled or now < self._round_at:
            return
        candidates = [record for record in self._workers if self._is_waiting(now, record)]
        if is_ordered and now >= self._busy_round_at:
            candidates += filter(self._is_advancing, self._workers)
        candidates.sort(key=lambda record: record.recalled_at)
        for record in self._stalled.values():
            heirs = self._choose_heirs(record, candidates)
            if heirs:
                self._heirs |= heirs
                self._recall(now, record)
        self._turn_at = now + TURN_NS
        if any(heir.leases for heir in self._heirs.values()):
            self._busy_round_at = now + BUSY_HEIR_NS

    def probe(self, now: int) -> None:
        """Recall once without an heir, to learn which stalled workers are blocked."""
        for record in self._stalled.values():
            if not record.recalled_at and now - record.advanced_at >= PROBE_NS:
                self._recall(now, record)

    def recall_all(self, now: int) -> None:
        """Recall for a hub's own idle slots. They need no turn, because they start what returns in the same step."""
        for record in self._stalled.values():
            self._recall(now, record)

    def _recall(self, now: int, record: WorkerRecord) -> None:
        record.recalled_at = now
        for lease_id in sorted(record.leases):
            self._send(record.node, TaskShrink(self._job, lease_id, 0))

    def _choose_heirs(
        self, stalled: WorkerRecord, candidates: list[WorkerRecord]
    ) -> dict[NodeId, WorkerRecord]:
        """Return the first suitable candidate for each lease. They differ only under a quorum, or after failures."""
        heirs = {}
        for lease_id in sorted(stalled.leases):
            for candidate in candidates:
                if self._may_inherit(candidate, lease_id):
                    heirs[candidate.node] = candidate
                    break
        return heirs

    def _is_waiting(self, now: int, record: WorkerRecord) -> bool:
        if record.leases or record.banned:
            return False
        return now - record.asked_at < WAITING_NS

    def _is_advancing(self, record: WorkerRecord) -> bool:
        if record.recalled_at or record.node in self._stalled:
            return False
        return bool(record.leases and record.tested)

    def _awaits_turn(self, now: int, heir: WorkerRecord) -> bool:
        if now < self._turn_at:
            return True
        return self._is_advancing(heir) and heir.asked_at < self._turn_at
