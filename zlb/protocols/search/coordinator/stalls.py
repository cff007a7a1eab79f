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

from collections.abc import Callable

from msgspec import Struct

from zlb.core.ids import JobId, LeaseId, NodeId
from zlb.core.limits import MS, SECOND
from zlb.core.node import Core, Subcore
from zlb.protocols.search.coordinator.worker_records import WorkerRecord, WorkerRecords
from zlb.wire.messages import TaskReport, TaskShrink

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


class WorkerPace(Struct):
    """How one worker gets on with its leases."""

    record: WorkerRecord
    asked_at: int = 0
    """When its last new request came."""
    advanced_at: int = 0
    """When it last reported a result, or asked while it held nothing."""
    recalled_at: int = 0
    """When its leases were last recalled; 0 if it has reported a result since."""
    is_blocked: bool = False
    """Whether it had begun none of the recalled leases."""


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
        self._paces: dict[NodeId, WorkerPace] = {}
        """Those of `workers`, each from its first use until `forget`."""
        self._stalled: dict[NodeId, WorkerPace] = {}
        """Workers that hold leases, and have reported no result for `STALL_NS`."""
        self._heirs: dict[NodeId, WorkerPace] = {}
        """Those of the present round that have not had their turn."""
        self._turn_at = 0
        """From then on, a request of an heir completes its turn."""
        self._round_at = self._busy_round_at = 0
        """The earliest times of the next round, and of the next with heirs that have other work."""

    @property
    def has_any(self) -> bool:
        """Whether a worker is stalled. Adverts must then offer work, or idle workers would never ask."""
        return bool(self._stalled)

    def is_recalled(self, record: WorkerRecord) -> bool:
        """Return whether a worker's leases were recalled, and it has reported no result since."""
        return self._find_pace(record).recalled_at > 0

    def is_blocked(self, record: WorkerRecord) -> bool:
        """Return whether a worker had begun none of its recalled leases: other work fills its slots."""
        return self._find_pace(record).is_blocked

    def measure_stall_ns(self, now: int, record: WorkerRecord) -> int:
        """Return how long a worker has held leases without reporting a result."""
        return now - self._find_pace(record).advanced_at

    def must_yield(self, record: WorkerRecord) -> bool:
        """Return whether a worker gets no leases now, because it is the turn of others."""
        if not self._heirs or record.node in self._heirs:
            return False
        return self.is_recalled(record)

    def forget(self, node: NodeId) -> None:
        """Called when `workers` has dropped a record."""
        self._paces.pop(node, None)

    def on_request(self, now: int, record: WorkerRecord) -> None:
        """Called for each new request, before leases are granted."""
        pace = self._find_pace(record)
        pace.asked_at = now
        if not record.leases:
            pace.advanced_at = now
            self._stalled.pop(record.node, None)

    def on_report(self, now: int, record: WorkerRecord, report: TaskReport) -> None:
        """Called after a report was applied."""
        pace = self._find_pace(record)
        if any(part.done for part in report.parts):
            pace.advanced_at = now
            pace.recalled_at = 0
            pace.is_blocked = False
            self._stalled.pop(record.node, None)
        elif record.leases:
            if now - pace.advanced_at >= STALL_NS:
                self._stalled[record.node] = pace
        elif pace.recalled_at:
            # A hub that returns a call much later has taken it back from a subworker.
            pace.is_blocked |= now - pace.recalled_at < WAITING_NS

    def on_tick(self, now: int, is_ordered: bool) -> None:
        """End a round of recalls, or begin one.

        A job `is_ordered` if a hit can end it. Its stalled integers cannot wait until all others are searched.
        """
        self._stalled = {node: pace for node, pace in self._stalled.items() if pace.record.leases}
        if self._heirs:
            self._heirs = {node: heir for node, heir in self._heirs.items() if self._awaits_turn(now, heir)}
            self._round_at = now + TURN_NS
        if not self._stalled or now < self._round_at:
            return
        paces = [self._find_pace(record) for record in self._workers]
        candidates = [pace for pace in paces if self._is_waiting(now, pace)]
        if is_ordered and now >= self._busy_round_at:
            candidates += filter(self._is_advancing, paces)
        candidates.sort(key=lambda pace: pace.recalled_at)
        for pace in self._stalled.values():
            heirs = self._choose_heirs(pace.record, candidates)
            if heirs:
                self._heirs |= heirs
                self._recall(now, pace)
        self._turn_at = now + TURN_NS
        if any(heir.record.leases for heir in self._heirs.values()):
            self._busy_round_at = now + BUSY_HEIR_NS

    def probe(self, now: int) -> None:
        """Recall once without an heir, to learn which stalled workers are blocked."""
        for pace in self._stalled.values():
            if not pace.recalled_at and now - pace.advanced_at >= PROBE_NS:
                self._recall(now, pace)

    def recall_all(self, now: int) -> None:
        """Recall for a hub's own idle slots. They need no turn, because they start what returns in the same step."""
        for pace in self._stalled.values():
            self._recall(now, pace)

    def _find_pace(self, record: WorkerRecord) -> WorkerPace:
        pace = self._paces.get(record.node)
        if pace is None:
            pace = self._paces[record.node] = WorkerPace(record)
        return pace

    def _recall(self, now: int, pace: WorkerPace) -> None:
        pace.recalled_at = now
        for lease_id in sorted(pace.record.leases):
            self._send(pace.record.node, TaskShrink(self._job, lease_id, 0))

    def _choose_heirs(self, stalled: WorkerRecord, candidates: list[WorkerPace]) -> dict[NodeId, WorkerPace]:
        """Return the first suitable candidate for each lease. They differ only under a quorum, or after failures."""
        heirs = {}
        for lease_id in sorted(stalled.leases):
            for candidate in candidates:
                if self._may_inherit(candidate.record, lease_id):
                    heirs[candidate.record.node] = candidate
                    break
        return heirs

    def _is_waiting(self, now: int, pace: WorkerPace) -> bool:
        if pace.record.leases or pace.record.banned:
            return False
        return now - pace.asked_at < WAITING_NS

    def _is_advancing(self, pace: WorkerPace) -> bool:
        if pace.recalled_at or pace.record.node in self._stalled:
            return False
        return bool(pace.record.leases and pace.record.tested)

    def _awaits_turn(self, now: int, heir: WorkerPace) -> bool:
        if now < self._turn_at:
            return True
        return self._is_advancing(heir) and heir.asked_at < self._turn_at
