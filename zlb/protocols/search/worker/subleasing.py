"""Passes jobs on to neighbours that have no link with the coordinator, so that each job has a tree of peers.

```
 coordinator ─ lease ─► peer ─ sublease ─► peer ─ sublease ─► …       adverts name the ancestors of their sender:
             ◄ report ─      ◄ report ───       ◄ report ───          no peer works for its own descendant
```

A peer whose parent vanishes turns to another one that passes the job on, and first reports what it has finished. A
report may come late, when its sublease was taken back: then it counts as far as nobody has begun that again. It may
also be for an earlier process of ours: then it goes up as an orphaned result.

A peer that rests searches nothing, but still passes leases on: volunteers behind NAT may have no other link.
"""

import itertools
import random
from collections.abc import Iterator, Mapping, Sequence

from zlb.core.config import WorkerConfig
from zlb.core.effects import Effect
from zlb.core.ids import JobId, NodeId
from zlb.core.limits import ANCESTORS_MAX, COUNT_MAX, INTEGERS_MAX, TEAM_NAMED_MAX
from zlb.core.node import Core
from zlb.core.timers import NEVER
from zlb.core.work import Checker
from zlb.protocols.search.coordinator.lease_server import LinkFacts
from zlb.protocols.search.worker.held_leases import ForwardedReport, HeldJob, HeldLease
from zlb.protocols.search.worker.sublease_server import HUB_SLOTS, SubleaseServer
from zlb.protocols.search.worker.work_queue import WorkQueue
from zlb.wire.messages import JobAdvert, SubworkerBan, TaskReport, TaskRequest
from zlb.wire.transport_messages import TransferProgress

SUBLEASES_PER_PROCESS = 1 << 20
"""The distance between the first sublease numbers of two incarnations, so that their subleases differ."""
QUIET_ADVERT_PERIODS = 3
"""A hub, and a peer without subworkers, repeat an advert that has no news only after this many periods. That is within
`offer_ns`, after which a worker forgets that it has heard of a shorter path."""
BUSY_ADVERT_PERIODS = 12
"""The same for a peer without subworkers while all its neighbours are busy. In a mesh, all peers advertise to each
other, which would otherwise be most of their messages."""


class Subleasing(Core):
    """The part of a worker that passes on what `jobs` hold. `sequence` numbers all adverts of this node."""

    def __init__(
        self,
        me: NodeId,
        incarnation: int,
        config: WorkerConfig,
        queue: WorkQueue,
        jobs: Mapping[JobId, HeldJob],
        sequence: Iterator[int],
        checker: Checker,
        rng: random.Random,
        links: LinkFacts,
    ) -> None:
        super().__init__()
        self.me = me
        self.incarnation = incarnation
        self.config = config
        self._queue = queue
        self._jobs = jobs
        self._sequence = sequence
        self._checker = checker
        self._rng = rng
        self.links = links
        self._servers: dict[JobId, SubleaseServer] = {}
        self._lease_ids = itertools.count(incarnation * SUBLEASES_PER_PROCESS % INTEGERS_MAX + 1)
        self._advert_at = NEVER
        self._neighbours: dict[NodeId, None] = {}
        """Nodes that could hear our adverts."""
        self._offer_at: dict[JobId, int] = {}
        self._published: dict[JobId, tuple[tuple[object, ...], int]] = {}
        """What the last advert of each job said, and when it was published."""

    @property
    def is_busy(self) -> bool:
        """Whether any subworker holds a sublease."""
        return any(map(len, self._servers.values()))

    def deadline(self) -> int:
        """Return the time in ns of the next advert. Silent subworkers are looked for then, too."""
        # A single neighbour is the one we have our jobs from: nobody else would hear.
        if len(self._neighbours) > 1 or self.is_busy:
            return self._advert_at
        return NEVER

    def count_slots(self, job: JobId) -> int:
        """Count the slots of all subworkers of a job."""
        server = self._servers.get(job)
        return 0 if server is None else server.count_slots()

    def is_hub(self, job: JobId) -> bool:
        return self.count_slots(job) >= HUB_SLOTS

    def list_team(self, now: int, job: HeldJob) -> tuple[NodeId, ...]:
        """List some of the peers that could search the job's leases now; none if we have no subworker."""
        server = self._servers.get(job.id)
        if server is None:
            return ()
        subworkers = tuple(itertools.islice(server.list_ready(now), TEAM_NAMED_MAX - 1))
        return subworkers if self._queue.halted else (self.me, *subworkers)

    def find_rate(self, job: HeldJob) -> float:
        """Return integers a second and slot of those who search our leases: us, or the subworkers while we rest."""
        if self._queue.halted and self.count_slots(job.id):
            return self._servers[job.id].mean_rate
        return self._queue.find_rate(job)

    def needs_leases(self, now: int, job: HeldJob) -> bool:
        """Return whether a resting peer should ask: for its subworkers, or once for the spec that an offer needs."""
        if job.id not in self._offer_at and not _is_mining(job):
            return self._passes_on(job) and self._is_heard(job) and self.links.may_sublease()
        return bool(self.list_team(now, job))

    def return_unsearchable(self, now: int, job: HeldJob) -> None:
        """Give back what only subworkers could search that are gone by now."""
        waiting = [lease for lease in job.leases.values() if lease.todo]
        if not self._queue.halted:
            waiting = [lease for lease in waiting if self.me in lease.excluded]
        if not waiting:
            return
        team = self.list_team(now, job)
        for lease in waiting:
            if not lease.admits(team):
                lease.error = next(iter(lease.failures.values()), "")
                lease.give_back(0)
                self._queue.remove(lease)

    def flush(self) -> list[Effect]:
        """Return the effects since the last call."""
        for server in self._servers.values():
            self._out += server.flush()
        return super().flush()

    # -- events

    def on_tick(self, now: int) -> bool:
        """Advertise our jobs, and take back what silent or late subworkers hold. Return whether any was late."""
        if now < self._advert_at:
            return False
        later = [at for at in self._offer_at.values() if at > now]
        self._advert_at = min([now + self.config.offer_period_ns, *later]) if self._offer_at else NEVER
        for job in self._jobs.values():
            if self._is_heard(job) and self._is_offered(now, job):
                self._publish_if_due(now, job)
        is_any_late = False
        for server in self._servers.values():  # after the adverts, which would make all subworkers ask
            is_silent = server.on_tick(now)
            is_late = server.revoke_late(now, self.me)
            if is_silent or is_late:
                self._recall(server)
            is_any_late |= is_late
        return is_any_late

    def on_neighbour(self, now: int, node: NodeId) -> None:
        """Send our adverts to a new neighbour, which may not have subscribed yet."""
        self._neighbours[node] = None
        for job in self._jobs.values():
            if self._is_offered(now, job):
                self._send(node, self._advert(job))

    def on_progress(self, now: int, src: NodeId, progress: TransferProgress) -> None:
        for server in self._servers.values():
            server.on_progress(now, src, progress)

    def on_lost(self, now: int, node: NodeId, is_silent: bool = False) -> None:
        """Take back what a subworker holds that is gone."""
        self._neighbours.pop(node, None)
        for server in self._servers.values():
            server.lose_worker(now, node, is_silent)

    def on_leases(self, now: int, job: HeldJob) -> None:
        """Offer a job to neighbours when we have held it for a while, and tell subworkers that there is more."""
        if self.config.subleases and not _is_mining(job) and job.id not in self._offer_at:
            self._offer_at[job.id] = at = now if self.links.is_crowded() else now + self.config.offer_ns
            self._advert_at = min(self._advert_at, at)
        if job.id in self._servers:
            self._recall(self._servers[job.id])

    def on_message(self, now: int, src: NodeId, message: TaskRequest | TaskReport) -> HeldJob | None:
        """Serve a subworker. Return the job that the message is about; None if we do not pass it on."""
        job = self._jobs.get(JobId(message.job))
        if job is None or not self._passes_on(job) or message.epoch != job.epoch:
            return None
        if isinstance(message, TaskRequest) and job.spec is None:
            return None
        server = self._servers.get(job.id)
        if server is None:
            server = self._servers[job.id] = SubleaseServer(
                job, self.config, self._queue, self._checker, self._rng, self._lease_ids, self.links
            )
        if isinstance(message, TaskRequest):
            server.on_lease_request(now, src, message)
        else:
            server.on_lease_report(now, src, message)
        return job

    def on_kept(self, job: HeldJob, receipts: list[ForwardedReport]) -> None:
        """Tell subworkers that their results are kept above us."""
        if job.id in self._servers:
            self._servers[job.id].on_kept(receipts)

    def on_bans(self, job: HeldJob, bans: Sequence[SubworkerBan]) -> None:
        """Stop serving subworkers that are banned above us."""
        if job.id in self._servers:
            for ban in bans:
                self._servers[job.id].ban(ban)

    # -- the end of leases and jobs

    def cancel(self, job: HeldJob, lease: HeldLease) -> None:
        """Forget a lease that nobody needs, and what was searched of it and not reported."""
        if job.id in self._servers:
            server = self._servers[job.id]
            server.on_kept([piece.receipt for piece in lease.pieces if piece.receipt is not None])
            server.cancel(lease)

    def shrink(self, job: HeldJob, lease: HeldLease, halt: bool) -> None:
        if job.id in self._servers:
            self._servers[job.id].shrink(lease, halt)

    def drop(self, job: HeldJob, over: bool) -> None:
        """Forget a job: it is `over`, also for all below us, or we only leave it."""
        self._offer_at.pop(job.id, None)
        self._published.pop(job.id, None)
        server = self._servers.pop(job.id, None)
        if server is not None:
            if over:
                server.close()
            self._out += server.flush()

    def take_back(self) -> None:
        """Stop all subworkers: we are about to leave."""
        self._offer_at.clear()
        for server in self._servers.values():
            server.take_back()

    # -- helpers

    def _recall(self, server: SubleaseServer) -> None:
        """Tell waiting subworkers that there is more to do."""
        for node in server.on_leases():
            self._send(node, self._advert(server.job))

    def _passes_on(self, job: HeldJob) -> bool:
        """Return whether we serve subworkers of the job: its coordinator is there, is not us, and is not too far up."""
        if job.silent or job.coordinator == self.me:
            return False
        return self.config.subleases and len(job.ancestors) < ANCESTORS_MAX

    def _is_heard(self, job: HeldJob) -> bool:
        """Return whether we have a neighbour that the job has not come through."""
        above = (job.coordinator, *job.ancestors)
        return any(node not in above for node in self._neighbours)

    def _is_offered(self, now: int, job: HeldJob) -> bool:
        """Return whether neighbours should hear of the job now."""
        is_due = self._offer_at.get(job.id, NEVER) <= now
        return is_due and self._passes_on(job) and self.links.may_sublease()

    def _publish_if_due(self, now: int, job: HeldJob) -> None:
        advert = self._advert(job)
        news = advert.unleased > 0, advert.epoch, advert.priority, advert.ancestors
        said, said_at = self._published.get(job.id, ((), 0))
        if news != said or now >= said_at + self._count_quiet_periods(job.id) * self.config.offer_period_ns:
            self._published[job.id] = news, now
            self._publish(advert)

    def _count_quiet_periods(self, job: JobId) -> int:
        """Return after how many periods an advert without news is repeated."""
        if not self.count_slots(job):
            return QUIET_ADVERT_PERIODS if self.links.has_idle_neighbour() else BUSY_ADVERT_PERIODS
        is_quiet_hub = self.is_hub(job) and not self._servers[job].has_underserved
        return QUIET_ADVERT_PERIODS if is_quiet_hub else 0

    def _advert(self, job: HeldJob) -> JobAdvert:
        # A quorum may be waiting for a peer that is not in our team yet, and that joins it by asking.
        may_await_quorum = job.is_open_above and not job.leases
        may_recall = job.id in self._servers and self._servers[job.id].stalls.has_any
        may_get_more = job.unleased or may_await_quorum or may_recall
        unleased = min(job.left, COUNT_MAX)
        if may_get_more:
            unleased = max(unleased, 1)  # subworkers ask only if it is positive
        return JobAdvert(
            self.me,
            self.incarnation,
            next(self._sequence),
            job.id,
            job.kernel,
            unleased,
            job.epoch,
            job.priority,
            (*job.ancestors, job.coordinator),
        )


def _is_mining(job: HeldJob) -> bool:
    """A miner links with each peer itself, so that no peer in between can take its pay."""
    return job.spec is not None and bool(job.spec.mining)
