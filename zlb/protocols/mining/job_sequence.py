"""Runs work that keeps changing as a sequence of ordinary range jobs, each with its own `Coordinator`.

New work does not cancel the running jobs but drains them: peers stop at once, and what they have hashed still arrives,
is verified and earns credit. Evidence about a peer carries over from job to job.

Mining jobs are not subleased, because a parent could report its subworker's hashes as its own.
"""

import itertools
import random
from collections import Counter
from collections.abc import Iterator
from typing import Any, NamedTuple

from msgspec import Struct, field

from zlb.core import limits
from zlb.core.config import CoordinatorConfig
from zlb.core.effects import Effect, Emit, Persist
from zlb.core.events import JobEnded, JobProgress, Notice, WorkCredited, WorkerAccused
from zlb.core.ids import NodeId
from zlb.core.node import Core
from zlb.core.timers import NEVER
from zlb.core.work import Oracle, SearchJob, Standing
from zlb.protocols.membership.admission import Verify
from zlb.protocols.mining.addresses import parse_address
from zlb.protocols.mining.volunteer import claim_payload
from zlb.protocols.search.coordinator.coordinator import Coordinator
from zlb.protocols.search.coordinator.lease_server import NO_LINKS
from zlb.protocols.search.verification.samples import CountTest
from zlb.protocols.search.verification.trust import Trust, read_standing
from zlb.wire.messages import JobClosed, TaskReport, TaskRequest
from zlb.wire.mining_messages import PayoutClaim

CONFIG = CoordinatorConfig(progress_ns=NEVER, remembers=True)


class MiningJob(NamedTuple):
    search: SearchJob
    oracle: Oracle
    announcement: bytes


class _OpenJob(Struct):
    coordinator: Coordinator
    credited: Counter[str] = field(default_factory=Counter)
    """Hashes that were emitted as `WorkCredited`, by worker."""


class _MiningPeer(Struct):
    incarnation: int = 0
    claim: PayoutClaim | None = None
    count_test: CountTest = field(default_factory=CountTest)
    """Shared by all jobs: a single one may be too short to show that shares are missing."""


class JobSequence(Core):
    """Emits `HitEvent`, `WorkCredited`, `WorkerAccused` and `JobEnded`. Addresses are checked against `chain`."""

    def __init__(
        self,
        me: NodeId,
        incarnation: int,
        rng: random.Random,
        verify: Verify,
        trust: dict[NodeId, Trust],
        chain: str = "",
    ) -> None:
        super().__init__()
        self.me, self.incarnation = me, incarnation
        self._rng, self._verify, self._trust, self._chain = rng, verify, trust, chain
        self._adverts = itertools.count(1)
        self._upcoming: Iterator[MiningJob] = iter(())
        self._open: dict[str, _OpenJob] = {}
        self.just_ended: list[Coordinator] = []
        """Those that have ended in this step of the node, which clears the list."""
        self._neighbours: dict[NodeId, None] = {}
        self._peers: dict[NodeId, _MiningPeer] = {}
        self._cheats: dict[NodeId, None] = {}

    @property
    def is_idle(self) -> bool:
        return not self._open

    @property
    def coordinators(self) -> list[Coordinator]:
        return [job.coordinator for job in self._open.values()]

    def deadline(self) -> int:
        return min((job.coordinator.deadline() for job in self._open.values()), default=NEVER)

    def switch(self, now: int, jobs: Iterator[MiningJob]) -> list[Effect]:
        """Replace all work. Each of `jobs` starts when the one before it is fully leased."""
        for coordinator in self.coordinators:
            self._absorb(coordinator.drain(now, "replaced"))
        for coordinator in self.coordinators[: -limits.MINING_JOBS_MAX]:
            self._absorb(coordinator.on_cancel(now, "replaced"))
        self._upcoming = jobs
        self._start_next(now)
        return self.flush()

    def on_tick(self, now: int) -> list[Effect]:
        for coordinator in self.coordinators:
            if now >= coordinator.deadline():
                self._absorb(coordinator.on_tick(now))
        return self.flush()

    def on_neighbour(self, now: int, node: NodeId, incarnation: int = 0) -> list[Effect]:
        self._neighbours[node] = None
        known = self._peers.setdefault(node, _MiningPeer())
        # A claim survives a timeout only if the same process returns. For a browser that is unknown (0).
        if not incarnation or known.incarnation != incarnation:
            known.incarnation, known.claim = incarnation, None
        self._bound(self._peers)
        for coordinator in self.coordinators:
            self._absorb(coordinator.on_neighbour(now, node))
        if not self._open:  # the last job may have failed for lack of usable peers
            self._start_next(now)
        return self.flush()

    def on_lost(self, now: int, node: NodeId, is_silent: bool) -> list[Effect]:
        self._neighbours.pop(node, None)
        if not is_silent and node in self._peers:  # the next process of that name may have another owner
            self._peers[node].claim = None
        for coordinator in self.coordinators:
            self._absorb(coordinator.on_lost(now, node, is_silent))
        return self.flush()

    def on_claim(self, src: NodeId, claim: PayoutClaim) -> list[Effect]:
        """Accept an address from the worker itself, signed with the key that it used before."""
        peer = self._peers.get(src)
        if peer is None or claim.worker != src or claim.job not in self._open:
            return []
        is_change = peer.claim is None or (
            peer.claim.key == claim.key and peer.claim.address != claim.address
        )
        if is_change and self._verify(
            claim.key, claim.signature, claim_payload(claim.job, src, claim.address)
        ):
            peer.claim = claim
            try:
                if self._chain:
                    parse_address(claim.address, self._chain)
            except ValueError as error:
                self._emit(Notice(f"{src} cannot be paid, so it refuses to mine: {error}"))
        return self.flush()

    def on_message(self, now: int, src: NodeId, message: TaskRequest | TaskReport) -> list[Effect]:
        job = self._open.get(message.job)
        if src in self._cheats:
            self._send(src, JobClosed(message.job, "you failed a check in an earlier job", banned=True))
        elif job is None:
            self._send(src, JobClosed(message.job, "replaced"))
        elif src in self._peers:
            effects = job.coordinator.on_message(now, src, message)
            self._credit(job, src)
            self._absorb(effects)
            if not any(job.coordinator.has_work for job in self._open.values()):
                self._start_next(now)
        return self.flush()

    def _start_next(self, now: int) -> None:
        job = next(self._upcoming, None) if len(self._open) <= limits.MINING_JOBS_MAX else None
        if job is None:
            return
        coordinator = Coordinator(
            self.me,
            self.incarnation,
            job.search,
            job.oracle,
            CONFIG,
            self._rng,
            sequence=self._adverts,
            trust=self._trust,
            links=NO_LINKS,  # mining jobs are never subleased
            mining=job.announcement,
        )
        self._open[job.search.id] = _OpenJob(coordinator)
        self._absorb(coordinator.on_start(now))
        for node in self._neighbours:
            self._absorb(coordinator.on_neighbour(now, node))

    def _bound(self, table: dict[NodeId, Any]) -> None:
        """Forget the oldest node that has left. Browsers can return under any number of new names."""
        departed = (node for node in table if node not in self._neighbours)
        if len(table) > limits.WORKERS_PER_JOB_MAX and (oldest := next(departed, None)):
            del table[oldest]

    def _credit(self, job: _OpenJob, node: NodeId) -> None:
        record, peer = job.coordinator.supervisor.workers.get(node), self._peers[node]
        if record is None or record.accused:
            return
        record.count_test = peer.count_test
        verified = record.credit - job.coordinator.ledger.count_adopted(node)  # orphans have no samples
        if (hashes := verified - job.credited[node]) > 0:
            job.credited[node] = verified
            self._emit(WorkCredited(node, peer.claim.address if peer.claim else "", hashes))

    def _absorb(self, effects: list[Effect]) -> None:
        for effect in effects:
            match effect:
                case Emit(JobProgress()):
                    continue
                case Emit(JobEnded(job, status, detail)):
                    coordinator = self._open.pop(job).coordinator
                    self.just_ended.append(coordinator)
                    workers = coordinator.supervisor.workers
                    for node in self._neighbours:
                        if node not in workers:  # a resting peer would wait for the job to time out
                            self._send(node, JobClosed(job, status))
                    if status == "failed":
                        self._emit(Notice(f"hashing has stopped until new work arrives: {detail}"))
                case Emit(WorkerAccused(node=node)):
                    self._cheats[node] = None
                    self._bound(self._cheats)
                case Persist(Standing() as standing):
                    known = self._trust.get(standing.node)
                    if standing.node in self._cheats and known and known.correct.bad > standing.correct_bad:
                        continue  # from an overlapping job that did not see the failed check
                    self._trust[standing.node] = read_standing(standing)
                    self._bound(self._trust)
            self._out.append(effect)
