"""Leases a job to workers that ask: for its coordinator, and for a peer that passes the job on.

```
 TASK_REQUEST ──► is the worker known, or is there room? ──► is the request new? ──► grant ──► TASK_TRANSFER
                    │ no: ERROR_REPLY   │ banned: JOB_CLOSED       └ repeated: the same leases; older: no answer
```
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import NamedTuple

from zlb.core.config import CoordinatorConfig
from zlb.core.errors import ErrorCode
from zlb.core.events import JobWarning
from zlb.core.ids import JobId, LeaseId, NodeId
from zlb.core.limits import TEAM_NAMED_MAX, TEXT_BYTES_MAX
from zlb.core.node import Core
from zlb.core.work import NO_RANKING
from zlb.protocols.search.coordinator.chunk_size import ChunkSizer
from zlb.protocols.search.coordinator.stalls import StalledLeases
from zlb.protocols.search.coordinator.worker_records import WorkerRecord, WorkerRecords
from zlb.protocols.search.verification.trust import Trust
from zlb.wire.messages import (
    ErrorReply,
    JobClosed,
    JobSpec,
    LeaseGrant,
    TaskReport,
    TaskRequest,
    TaskTransfer,
)
from zlb.wire.transport_messages import TransferProgress


class LinkFacts(NamedTuple):
    """What searches need to know about links. Only the node that keeps the links can tell, and its answers change."""

    is_trusted_hub: Callable[[NodeId], bool]
    """Whether a worker is believed about its subworkers."""
    names_subworkers: bool
    """Whether certificates have rows for subworkers, and not only for their hubs."""
    may_sublease: Callable[[], bool]
    """Whether our role may sublease. If not, each neighbour would refuse our adverts with a warning."""
    is_crowded: Callable[[], bool]
    """Whether we have so many neighbours that most have no other link. They need not wait for the coordinator."""
    is_volunteer: Callable[[NodeId], bool]
    """Whether a worker's role is below that of a submitter."""
    has_idle_neighbour: Callable[[], bool] = lambda: True
    """Whether a neighbour may be looking for work. Only peers know the loads of their neighbours."""
    ranks: Callable[[NodeId], bool] = lambda node: True
    """Whether a worker has `Capability.RANKING`."""
    is_browser: Callable[[NodeId], bool] = lambda node: False


NO_LINKS = LinkFacts(
    is_trusted_hub=lambda node: False,
    names_subworkers=False,
    may_sublease=lambda: False,
    is_crowded=lambda: False,
    is_volunteer=lambda node: False,
)
"""For a search without hubs, such as one within a process. It permits nothing, and finds no worker too old."""


class LeaseServer(Core):
    """Base of the cores that lease integers, to at most `workers_max` workers.

    Subclasses choose the integers, and take them back.
    """

    def __init__(
        self,
        job_id: JobId,
        config: CoordinatorConfig,
        workers_max: int,
        trust: Mapping[NodeId, Trust],
        links: LinkFacts,
    ) -> None:
        super().__init__()
        self.job_id = job_id
        self.config = config
        self.workers = WorkerRecords(trust)
        self.stalls = StalledLeases(self, job_id, self.workers, self._may_inherit)
        self.links = links
        self._workers_max = workers_max
        self._named_old: set[NodeId] = set()

    def is_unwanted(self, node: NodeId) -> bool:
        """Return whether a worker is a volunteer, and the job is kept from those."""
        return self.is_private() and self.links.is_volunteer(node)

    def explain_outdated(self, node: NodeId) -> str:
        """Return why a worker's release cannot run the job; empty if it can. This is no ban: it may be upgraded."""
        if self._is_ranked() and not self.links.ranks(node):
            return "is a browser, which ranks no hits" if self.links.is_browser(node) else NO_RANKING
        return ""

    def turn_away(self, src: NodeId) -> bool:
        """Close the job for a worker that may neither see it nor report on it. Return whether `src` is one."""
        if self.is_unwanted(src):
            self._send(src, JobClosed(self.job_id, "this job does not use volunteers"))
            return True
        why = self.explain_outdated(src)
        if not why:
            return False
        if src not in self._named_old:
            self._named_old.add(src)
            self._warn(f"{src} gets no work of this job, as it {why}")
        self._send(src, JobClosed(self.job_id, f"this peer {why}"))
        return True

    def find_worker(self, now: int, src: NodeId, incarnation: int) -> WorkerRecord | None:
        """Find the record of the worker `src`, or add one; None if it is banned, or the message is of a former process.

        A new incarnation ends the leases of the old one.
        """
        if self.turn_away(src):
            return None
        record = self.workers.get(src) or self._add_worker(src, incarnation)
        if record is None:
            return None
        has_restarted = incarnation > record.incarnation
        replaces_lost = record.is_lost and incarnation != record.incarnation
        if has_restarted or replaces_lost:
            self.lose_worker(now, src)
            record.restart(incarnation)
        if record.banned:
            self._send_ban(record)
            return None
        if record.incarnation != incarnation:
            return None
        record.heard_at = now
        return record

    def answer_request(
        self, now: int, record: WorkerRecord, message: TaskRequest, spec: JobSpec, may_lease: bool = True
    ) -> None:
        if message.sequence < record.request:
            return
        is_new = message.sequence > record.request
        if is_new:
            record.request = message.sequence
            record.slots = message.slots
            record.rtt_ns = message.rtt_ns
            record.team = ()
            if message.team and self.links.is_trusted_hub(record.node):
                record.team = tuple(map(NodeId, message.team))
            record.sizer.claim(message.rate)
            record.granted = ()
            self.stalls.on_request(now, record)
            if may_lease and not message.only_spec and not self.stalls.must_yield(record):
                record.granted = tuple(self._grant(now, record, message.want))
        grants = tuple(grant for lease in record.granted if (grant := self._find_grant(lease)) is not None)
        told = None if message.knows else spec
        self._send(record.node, TaskTransfer(self.job_id, message.sequence, grants, told))

    def on_progress(self, now: int, src: NodeId, progress: TransferProgress) -> None:
        """Keep a worker's leases alive while its job parameters or a report are in transit."""
        if progress.kind in (TaskTransfer, TaskReport) and src in self.workers:
            for lease_id in sorted(self.workers[src].leases):
                self._renew(now, lease_id)

    def lose_worker(self, now: int, node: NodeId, is_silent: bool = False) -> None:
        """End the leases of a worker that is gone. If it only `is_silent`, they last until their own timeout."""
        raise NotImplementedError

    def is_private(self) -> bool:
        """See `is_private_task`."""
        raise NotImplementedError

    def _warn(self, text: str) -> None:
        """Tell the job's submitter."""
        self._emit(JobWarning(self.job_id, text))

    def _is_ranked(self) -> bool:
        raise NotImplementedError

    def _grant(self, now: int, record: WorkerRecord, want: int) -> Iterable[LeaseId]:
        """Lease up to `want` subjobs to a worker."""
        raise NotImplementedError

    def _may_inherit(self, record: WorkerRecord, lease_id: LeaseId) -> bool:
        """Return whether a worker could get the integers of another one's live lease."""
        raise NotImplementedError

    def _renew(self, now: int, lease_id: LeaseId) -> None:
        """Restart the timeout of a live lease."""
        raise NotImplementedError

    def _find_grant(self, lease_id: LeaseId) -> LeaseGrant | None:
        """Return a lease as it travels; None if it has ended."""
        raise NotImplementedError

    def _forget_absent(self) -> bool:
        """Make room by forgetting a worker that is gone. Return whether there was one."""
        raise NotImplementedError

    def _add_worker(self, src: NodeId, incarnation: int) -> WorkerRecord | None:
        if len(self.workers) >= self._workers_max and not self._forget_absent():
            self._send(src, ErrorReply(ErrorCode.FULL, f"job {self.job_id} has {self._workers_max} workers"))
            return None
        record = self.workers.add(src, incarnation, ChunkSizer(self.config))
        self._ban_if_distrusted(record)
        return record

    def _ban_if_distrusted(self, record: WorkerRecord) -> None:
        """Called for each new record. A hub that subleases leaves this to the coordinator."""

    def _list_excluded(self, worker: NodeId, excluded: Sequence[NodeId]) -> tuple[NodeId, ...]:
        """Return the `excluded` of a grant. Only a hub has a choice."""
        if excluded and self.workers[worker].team:
            return tuple(excluded[:TEAM_NAMED_MAX])
        return ()

    def _send_ban(self, record: WorkerRecord) -> None:
        why = f"you {record.banned}"[:TEXT_BYTES_MAX]
        self._send(record.node, JobClosed(self.job_id, why, banned=True))
