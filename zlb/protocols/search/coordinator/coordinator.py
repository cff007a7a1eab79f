"""Coordinates one job: advertises it, leases subjobs to workers that ask, and ends it by its stop rule.

```
 open ──stop rule reached | range done | cancelled | failed──► ended ──the tracker has it, if there is one──► closed
   └──drain──► draining ──all leases are reported, or time is up──┘
```

Invariants:

* Each hit is emitted once, even if its integer is searched again.
* A job ends as complete or exhausted only when every integer is done, and with a lowest hit only when all below it are.
* Nothing is leased while the job is paused or draining, and no report counts once it has ended.

Workers may die: a lease that no report mentions expires, and only its unreported part is leased again. Workers may lie:
a hit counts once our own hash confirms it, and the `supervisor` checks the rest.

A job at a tracker outlives its coordinators. Each has an epoch and begins with the checkpoints of the one before it. It
tells a worker that a report is kept only when the report is in the tracker's log.

A ban for kernel failures ends when the worker restarts, and one for cheating ends with the job.

Work inherited from a failed coordinator has no planted samples. It counts only if its peer passes ten consecutive
checks and searches at least as much under checks. Otherwise one message could complete a job.

Failing integers are isolated and retried elsewhere. Three workers failing on them fail the job, while three consecutive
failures ban a worker. One bad input thus bans nobody.
"""

from __future__ import annotations

import itertools
import random
from collections import deque
from collections.abc import Iterable, Iterator, Mapping

from zlb.core.config import CoordinatorConfig
from zlb.core.effects import Effect
from zlb.core.errors import ErrorCode
from zlb.core.events import HitFound, JobEnded, JobProgress, JobSnapshot, JobWaits, Notice
from zlb.core.ids import NO_LEASE, LeaseId, NodeId
from zlb.core.interval_set import IntervalSet
from zlb.core.limits import (
    COUNT_MAX,
    DRAIN_NS_MAX,
    HITS_PER_REPORT_MAX,
    NO_PROGRESS_NS,
    PRIORITY_DEFAULT,
    SECOND,
    STATUS_HITS_MAX,
)
from zlb.core.node import Core
from zlb.core.timers import NEVER
from zlb.core.work import TASK_FAMILY, Hit, Oracle, SearchJob, StopRule
from zlb.protocols.search.coordinator.checkpoints import CheckpointBuffer, ReportId, ResumedState
from zlb.protocols.search.coordinator.ledger import Lease
from zlb.protocols.search.coordinator.stalls import PROBE_NS
from zlb.protocols.search.coordinator.voting_ledger import new_ledger
from zlb.protocols.search.coordinator.worker_supervisor import AcceptedReport, WorkerSupervisor
from zlb.protocols.search.verification.trust import Trust
from zlb.wire.messages import (
    ErrorReply,
    JobAdvert,
    JobClosed,
    JobSpec,
    LeaseReport,
    TaskAck,
    TaskCancel,
    TaskReport,
    TaskRequest,
    TaskShrink,
)
from zlb.wire.puzzle_support import NEEDS_UPGRADE

NOTHING_DONE = ResumedState()
CROWD_ADVERT_PERIODS = 3
"""A crowd of workers gets an advert only after this many periods, as from a hub that subleases."""
SWEEPS = 8
"""How often silent leases are looked for within `silence_ns`: an expiry is noticed at most an eighth late, and a step
costs O(1)."""
SPOT_NS = 10 * SECOND
"""How long a finished job waits for its last spot checks."""
BANNED_NS = 3 * SECOND
"""When all peers are banned, how long to wait for another one: as long as the first peer may take."""
SNAPSHOT_NS = SECOND
"""The interval between `JobSnapshot` events."""
BANNED_NAMED_MAX = 4
"""Peers with a failed check in an earlier job that a message names."""
OR_LOCALLY = ", or search with --local"
REMEDY = f"Start another peer{OR_LOCALLY}"
BUSY = f"the peers are busy with other work (see zlb jobs): waiting for a free slot. {REMEDY}"
SLOW = f"waiting for results: the peers have their parts, but may be compiling, throttled or slow. {REMEDY}"


class Coordinator(Core):
    """The core that runs one job.

    It emits `HitFound` once for every hit, `JobProgress` at an interval, and `JobEnded` once.

    In an `epoch` above 0 its owner puts the `checkpoints` into the tracker's log. It calls `on_kept` when they are
    there, and `close` when the end of the job is. `sequence` numbers the adverts of all coordinators of a node. `trust`
    is what earlier jobs have shown of workers, which must not be able to guess what is drawn from `rng`.
    """

    def __init__(
        self,
        me: NodeId,
        incarnation: int,
        job: SearchJob,
        oracle: Oracle,
        config: CoordinatorConfig,
        rng: random.Random,
        epoch: int = 0,
        resumed: ResumedState = NOTHING_DONE,
        sequence: Iterator[int] | None = None,
        trust: Mapping[NodeId, Trust] | None = None,
    ) -> None:
        super().__init__()
        self.me = me
        self.incarnation = incarnation
        self.job = job
        self.config = config
        self.epoch = epoch
        self.checkpoints = CheckpointBuffer() if epoch else None
        self.priority = PRIORITY_DEFAULT
        self.paused = False
        """While it is, nothing is leased."""
        self.mining = b""
        """Set by a miner: the announcement that workers get with the job."""
        self.is_local = False
        """Set by an owner whose only worker is in the same process, and shares its slots with nothing."""
        self.emits_snapshots = False
        """Set by an owner that wants a `JobSnapshot` periodically and before `JobEnded`."""
        self.ledger = new_ledger(config, job.spans, resumed.done, oracle.by_vote)
        self.ledger.tested = resumed.tested
        self.ledger.recomputed = resumed.recomputed
        self.supervisor = WorkerSupervisor(
            job, oracle, config, rng, self.ledger, self.checkpoints, epoch, trust or {}, resumed.loose, me
        )
        self.ended: JobEnded | None = None
        self.last_hits: deque[Hit] = deque(maxlen=STATUS_HITS_MAX)
        self.hits = resumed.hits
        """The number of hits that were emitted."""
        self._lowest: HitFound | None = None
        """Under `StopRule.LOWEST`: the best hit so far. It is held back until all integers below it are done."""
        if resumed.lowest is not None and job.rule is StopRule.LOWEST:
            self.hits = 0
            self._lowest = HitFound(job.id, resumed.lowest.n, resumed.lowest.digest, me)
            self.ledger.truncate(resumed.lowest.n + 1)
        self._sequence = itertools.count(1) if sequence is None else sequence
        self._advert_at = self._progress_at = self._sweep_at = NEVER
        self._started_at = self._snapshot_at = 0
        self._lease_from = 0
        """A coordinator that takes over leases nothing until then, so that workers first report what they have."""
        self._checks_until = NEVER
        """Once every integer is done: when to stop waiting for the last spot checks."""
        self._banned_since = NEVER
        """Since when no neighbour has been eligible."""
        self._advanced_at = 0
        """When the job last got a result or its first peer, or was not meant to advance; see `NO_PROGRESS_NS`."""
        self._advertised_returned = 0
        """`ledger.returned` as of the last advert that was sent because of it."""
        self._waits = ""
        self._drain_until = NEVER
        self._drain_reason = ""

    @property
    def has_work(self) -> bool:
        """Whether integers are left to lease."""
        return self.ended is None and not self._is_draining and bool(self.ledger.open)

    @property
    def _is_draining(self) -> bool:
        return self._drain_until != NEVER

    # -- events

    def deadline(self) -> int:
        """Return the time in ns of the next advert, progress event, expiry or look for stragglers."""
        if self.ended is not None:
            return self._advert_at
        own = min(self._advert_at, self._progress_at, self._sweep_at, self._checks_until, self._drain_until)
        return min(own, self.supervisor.deadline())

    def on_start(self, now: int) -> list[Effect]:
        """Advertise the job."""
        self._started_at = now
        self._lease_from = now
        if self.epoch > 1:
            self._lease_from += self.config.adopt_ns
        self._advert_at = self._progress_at = self._advanced_at = now
        self._sweep_at = now + self.config.silence_ns // SWEEPS
        if self.job.rule in (StopRule.FIRST, StopRule.COUNT) and self.hits >= self.job.hits_wanted:
            self._end(now, "found", "")
        self._end_if_done(now)
        return self.flush()

    def on_tick(self, now: int) -> list[Effect]:
        """Expire silent leases, relieve stragglers, advertise the job, and emit its progress."""
        if self.ended is None:
            if now >= self._sweep_at:
                self.supervisor.expire_leases(now)
                self._recall_stalled(now)
                self._fail_if_all_are_banned(now)
                self._halt_leases()
                self._sweep_at = now + self.config.silence_ns // SWEEPS
            self.supervisor.on_tick(now, self._may_lease(now))
            self._finish_step(now)
        if now >= self._advert_at:
            self._advertise(now)
        if now >= self._progress_at:
            self._emit(self.report_progress(now))
            self._progress_at = now + self.config.progress_ns
            if now >= self._snapshot_at:
                self._emit_snapshot(now)
        return self.flush()

    def on_neighbour(self, now: int, node: NodeId) -> list[Effect]:
        """Send the advert to a new neighbour, which may not have subscribed yet."""
        if not self.supervisor.find_eligible():
            self._advanced_at = now
        self.supervisor.neighbours[node] = None
        if self.ended is None:
            self._send(node, self._advert(now))
        return self.flush()

    def on_lost(self, now: int, node: NodeId, is_silent: bool = False) -> list[Effect]:
        """End the leases of a worker that is gone. If it only `is_silent`, they last until their own timeout."""
        self.supervisor.neighbours.pop(node, None)
        if self.ended is None:
            self.supervisor.lose_worker(now, node, is_silent)
            self._finish_step(now)
        return self.flush()

    def on_message(self, now: int, src: NodeId, message: TaskRequest | TaskReport) -> list[Effect]:
        """Handle what a worker sends."""
        if isinstance(message, TaskRequest):
            return self.on_task_request(now, src, message)
        return self.on_task_report(now, src, message)

    def on_task_request(self, now: int, src: NodeId, message: TaskRequest) -> list[Effect]:
        """Lease subjobs to `src`. A repeated request gets the same leases again, a stale one nothing."""
        if not self._accept(now, src, message):
            return self.flush()
        record = self.supervisor.find_worker(now, src, message.incarnation)
        if record is not None:
            self.supervisor.answer_request(now, record, message, self._spec(), self._may_lease(now))
        return self._end_step(now)

    def on_task_report(self, now: int, src: NodeId, message: TaskReport) -> list[Effect]:
        """Enter what `src` has searched into the ledger, and acknowledge it."""
        if not self._accept(now, src, message):
            return self.flush()
        record = self.supervisor.find_worker(now, src, message.incarnation)
        if record is None:
            return self._end_step(now)
        self.supervisor.accept_bans(record, message.bans)
        for part in message.parts:
            lease = self.ledger.find(LeaseId(part.lease))
            if part.lease == NO_LEASE:
                if not record.add_orphan_report(message.sequence):
                    continue
            elif lease is None or lease.worker != src or not _is_about(lease, part):
                self._send(src, ErrorReply(ErrorCode.NOT_YOURS, f"lease {part.lease} of job {self.job.id}"))
                continue
            else:
                lease.heard_at = now
            for accepted in self.supervisor.accept_part(record, lease, part, now - self._started_at):
                self._apply(now, src, accepted)
                if self.ended is not None or record.banned:
                    return self._end_step(now)
            if record.banned:  # by the spot check that this part has ended
                return self._end_step(now)
            if lease is not None:
                self.supervisor.update_lease(record, lease, part)
        self.supervisor.stalls.on_report(now, record, message)
        if any(part.done for part in message.parts):
            self._advanced_at = now
        self._acknowledge(src, message)
        return self._end_step(now)

    def drop_coverage(self) -> None:
        """Collect no more rows for a certificate: the tracker has no room for them."""
        self.supervisor.coverage = None
        if self.checkpoints is not None:
            self.checkpoints.coverage = None

    def on_kept(self, reports: Iterable[ReportId]) -> list[Effect]:
        """Tell workers that these reports are in the tracker's log: they need not keep them any longer."""
        for node, incarnation, sequence in reports:
            record = self.supervisor.workers.get(node)
            if record is not None and record.incarnation == incarnation:
                self._send(node, TaskAck(self.job.id, sequence))
        return self.flush()

    def on_steered(self, now: int, paused: bool, priority: int) -> list[Effect]:
        """Pause or resume the job, or change its priority, as users have asked the tracker."""
        if (paused, priority) != (self.paused, self.priority):
            self.paused = paused
            self.priority = priority
            if self.ended is None:
                self._advert_at = now
        return self.flush()

    def close(self, status: str) -> list[Effect]:
        """Tell the workers that the job is over: the tracker has its end in the log."""
        self._close(status)
        return self.flush()

    def on_cancel(self, now: int, reason: str) -> list[Effect]:
        """End the job before it is done."""
        if self.ended is None:
            if self._lowest is not None:
                self._emit(Notice(f"lowest hit so far, not proven to be the lowest: {self._lowest.n}"))
            self._end(now, "cancelled", reason)
        return self.flush()

    def drain(self, now: int, reason: str) -> list[Effect]:
        """Stop the workers, and cancel the job once they have reported what they searched."""
        if self.ended is None and not self._is_draining:
            self._drain_until = now + DRAIN_NS_MAX
            self._drain_reason = reason
            self._halt_leases()
            self._finish_step(now)
        return self.flush()

    def _recall_stalled(self, now: int) -> None:
        if self.is_local or not self._may_lease(now):
            return
        stalls = self.supervisor.stalls
        stalls.on_tick(now, is_ordered=self.job.rule is not StopRule.ALL)
        if now - self._advanced_at >= PROBE_NS:
            stalls.probe(now)

    def _halt_leases(self) -> None:
        """Repeated while the job drains, since the message may be lost or overtake its lease."""
        if self._is_draining:
            for lease in self.ledger.leases.values():
                self._send(lease.worker, TaskShrink(self.job.id, lease.id, 0, halt=True))

    @property
    def wait_reason(self) -> str:
        return self._waits

    def report_progress(self, now: int) -> JobProgress:
        """Return how much is done, and by whom."""
        elapsed_ns = max(now - self._started_at, 1)
        return JobProgress(
            job=self.job.id,
            size=self.ledger.wanted.measure,
            done=self.ledger.done.measure,
            hits=self.hits + (self._lowest is not None),
            per_s=self.ledger.tested * SECOND / elapsed_ns,
            elapsed_ns=elapsed_ns,
            workers=self.supervisor.workers.list_views(),
        )

    # -- requests

    def _spec(self) -> JobSpec:
        hits_max = self.job.hits_wanted
        if self.job.rule is StopRule.ALL or hits_max > HITS_PER_REPORT_MAX:
            hits_max = 0  # workers search each lease to its end
        return JobSpec(self.job.kernel, self.job.params, hits_max, self.mining, self.config.depth)

    def _accept(self, now: int, src: NodeId, message: TaskRequest | TaskReport) -> bool:
        """Return whether the message is for this job and epoch, and the job is open; else tell its sender."""
        if message.job != self.job.id:
            self._send(src, ErrorReply(ErrorCode.NOT_A_COORDINATOR, f"of job {message.job}"))
        elif message.epoch > self.epoch:
            self._send(src, ErrorReply(ErrorCode.STALE_EPOCH, f"{self.epoch} of job {self.job.id}"))
        elif message.epoch < self.epoch:
            self._send(src, self._advert(now))  # which tells our epoch
        elif self.ended is None:
            return True
        elif self.checkpoints is None:  # with a tracker, `close` says so once the end is in its log
            self._send(src, JobClosed(self.job.id, self.ended.status))
        return False

    def _may_lease(self, now: int) -> bool:
        return now >= self._lease_from and not self.paused and not self._is_draining

    # -- results

    def _apply(self, now: int, src: NodeId, accepted: AcceptedReport) -> None:
        """Count new hits, and put what is new into the next checkpoint."""
        self.ledger.range_map.add_done(src, accepted.done)
        hits = accepted.hits
        if hits and self.job.rule in (StopRule.FIRST, StopRule.COUNT):
            hits = hits[: self.job.hits_wanted - self.hits]  # with them the job is over
        if self.checkpoints is not None:
            self.checkpoints.add(accepted.done, hits, src)
        for n, digest in hits:
            if n in self.ledger.wanted and self.ended is None:
                self._add_hit(now, src, n, digest)

    def _acknowledge(self, src: NodeId, report: TaskReport) -> None:
        """With a tracker, the worker must keep its results until `on_kept` acknowledges them a second time."""
        kept = True
        if self.checkpoints is not None and any(part.done for part in report.parts):
            kept = False
            self.checkpoints.wait(ReportId(src, report.incarnation, report.sequence))
        self._send(src, TaskAck(self.job.id, report.sequence, kept, self.supervisor.list_bans(report)))

    def _add_hit(self, now: int, src: NodeId, n: int, digest: bytes) -> None:
        found = HitFound(self.job.id, n, digest, src)
        if self.job.rule is StopRule.LOWEST:
            self._lowest = found
            self.supervisor.truncate(n + 1)
            self._out += self.supervisor.flush()
            return
        self._emit_hit(found)
        if self.job.rule is not StopRule.ALL and self.hits >= self.job.hits_wanted:
            self._end(now, "found", "")

    def _emit_hit(self, found: HitFound) -> None:
        self.hits += 1
        self.last_hits.append(Hit(found.n, found.digest))
        self._emit(found)

    def _emit_snapshot(self, now: int) -> None:
        if not self.emits_snapshots:
            return
        done = IntervalSet(self.ledger.done)
        if self.ended is None or self.ended.status in ("cancelled", "failed"):
            # Orphaned results are judged only when the job completes, and a resumed job could not identify them.
            for leases in self.ledger.unverified.values():
                if NO_LEASE in leases:
                    done.take_out(leases[NO_LEASE].spans)
        lowest = None if self._lowest is None else Hit(self._lowest.n, self._lowest.digest)
        self._emit(JobSnapshot(self.job.id, tuple(done), lowest))
        self._snapshot_at = now + SNAPSHOT_NS

    # -- the end

    def _fail_if_all_are_banned(self, now: int) -> None:
        """Fail the job if all peers are banned and no other one has come for a while. A job at trackers waits on."""
        supervisor = self.supervisor
        if not supervisor.neighbours or supervisor.find_eligible():
            self._banned_since = NEVER
            return
        self._banned_since = min(self._banned_since, now)
        if self.checkpoints is not None or now - self._banned_since < BANNED_NS:
            return
        if outdated := self._explain_outdated():
            self._end(now, "failed", outdated)
            return
        earlier = sorted(record.node for record in supervisor.workers if record.accused and not record.tested)
        why = f"failed a check in an earlier job (see zlb grid bans): {', '.join(earlier[:BANNED_NAMED_MAX])}"
        self._end(now, "failed", f"all peers are banned: {supervisor.last_ban or why}")

    def _explain_outdated(self) -> str:
        """Name the peers that are too old for the job; empty if there are none."""
        nodes = sorted(filter(self.supervisor.is_too_old, self.supervisor.neighbours))
        return f"{NEEDS_UPGRADE}: upgrade {', '.join(nodes[:BANNED_NAMED_MAX])}" if nodes else ""

    def _finish_step(self, now: int) -> None:
        """End the job if it is over; else tell workers that wait for leases of new ones."""
        supervisor = self.supervisor
        self._out += supervisor.flush()
        if self.ended is None and supervisor.job_failure:
            self._end(now, "failed", supervisor.job_failure)
        if self.ended is not None:
            return
        has_returns = self.ledger.returned > self._advertised_returned
        if has_returns and not supervisor.scheduler.is_crowded:
            self._advertised_returned = self.ledger.returned
            self._advert_at = now
        if self._may_lease(now):
            for node in supervisor.scheduler.take_underserved(now):
                self._send(node, self._advert(now))
        self._end_if_done(now)
        if self.ended is None and self._is_draining:
            awaits_orphans = now < self._lease_from
            is_drained = not self.ledger.leases and not awaits_orphans
            if is_drained or now >= self._drain_until:
                self._end(now, "cancelled", self._drain_reason)

    def _end_step(self, now: int) -> list[Effect]:
        self._finish_step(now)
        return self.flush()

    def _end_if_done(self, now: int) -> None:
        if self.ended is not None or not self.ledger.is_complete:
            self._checks_until = NEVER
            return
        spot_checks = self.supervisor.spot_checks
        if spot_checks and spot_checks.can_finish(self.supervisor.find_eligible()):
            self._checks_until = min(self._checks_until, now + SPOT_NS)
            if now < self._checks_until:
                return
        if self.supervisor.reject_unproven_orphans():
            return
        if self._lowest is not None:
            self._emit_hit(self._lowest)
            self._lowest = None
            self._end(now, "found", "")
        elif self.job.rule is StopRule.ALL:
            self._end(now, "complete", "")
        else:
            self._end(now, "exhausted", "")

    def _end(self, now: int, status: str, detail: str) -> None:
        coverage = self.supervisor.coverage
        self.ended = JobEnded(
            job=self.job.id,
            status=status,
            detail=detail,
            hits=self.hits,
            done=self.ledger.done.measure,
            tested=self.ledger.tested,
            recomputed=self.ledger.recomputed,
            elapsed_ns=now - self._started_at,
            workers=self.supervisor.workers.list_views(),
            rows=() if coverage is None else coverage.rows(self.ledger.done),
            coordinator=self.me,
        )
        if self.config.remembers:
            for node, trust in self.supervisor.workers.find_changed_trust():
                self._persist(trust.to_standing(node))
        if self.checkpoints is None:
            self._close(status)
        else:  # until the end is in the log workers keep their reports, but need not search on
            for lease in list(self.ledger.leases.values()):
                self._send(lease.worker, TaskCancel(self.job.id, (lease.id,)))
        self._emit_snapshot(now)
        self._emit(self.ended)
        self._advert_at = now
        self._progress_at = NEVER
        self._sweep_at = NEVER

    def _close(self, status: str) -> None:
        for record in self.supervisor.workers:
            self._send(record.node, JobClosed(self.job.id, status))

    # -- adverts

    def _advertise(self, now: int) -> None:
        waits = self._explain_wait(now)
        if self.job.kernel.partition(":")[0] == TASK_FAMILY:
            waits = waits.removesuffix(OR_LOCALLY)
        if waits != self._waits:
            self._waits = waits
            self._emit(JobWaits(self.job.id, waits))
        self._publish(self._advert(now))
        if self.ended is not None:
            self._advert_at = NEVER
        elif self.supervisor.scheduler.is_crowded:
            self._advert_at = now + CROWD_ADVERT_PERIODS * self.config.period_ns
        else:
            self._advert_at = now + self.config.period_ns
        if now < self._lease_from:
            self._advert_at = min(self._advert_at, self._lease_from)

    def _explain_wait(self, now: int) -> str:
        """Return why the job makes no progress, and what the user can do; empty if it does not wait."""
        if self.ended is not None:
            return ""
        eligible = self.supervisor.find_eligible()
        if why := self.ledger.explain_wait(eligible):
            return why
        if self.is_local or self.ledger.is_complete or not self._may_lease(now):
            self._advanced_at = now
        if now - self._advanced_at < NO_PROGRESS_NS:
            return ""
        family, _, task = self.job.kernel.partition(":")
        holders = [record for record in self.supervisor.workers if record.leases]
        if unblocked := [record for record in holders if not record.is_blocked]:
            is_unproven = any(now - record.advanced_at < NO_PROGRESS_NS for record in unblocked)
            if is_unproven and (why := self._waits or self._explain_busy(eligible)):
                return why  # a worker that has just got its leases may turn out to be busy too
            return "" if family == TASK_FAMILY else SLOW  # a task may take any time
        if why := self._explain_busy(eligible):
            return why
        if not eligible and self.supervisor.neighbours:
            return self._explain_outdated() or "all peers are banned from this job: waiting for another one"
        if not eligible:
            return f"no peer is connected: waiting for one. {REMEDY}"
        if family == TASK_FAMILY:
            return f"no free peer has the task {task} installed: waiting for one"
        return f"all peers are paused, busy or too far away: waiting for one. {REMEDY}"

    def _explain_busy(self, eligible: list[NodeId]) -> str:
        workers = self.supervisor.workers
        if any(workers[node].is_blocked for node in eligible if node in workers):
            return BUSY
        return ""

    def _advert(self, now: int) -> JobAdvert:
        unleased = 0
        if self.ended is None and self._may_lease(now):
            unleased = min(self.supervisor.scheduler.count_available(), COUNT_MAX)
            if self.supervisor.stalls.has_any:
                unleased = max(unleased, 1)
        return JobAdvert(
            self.me,
            self.incarnation,
            next(self._sequence),
            self.job.id,
            self.job.kernel,
            unleased,
            self.epoch,
            self.priority,
        )


def _is_about(lease: Lease, part: LeaseReport) -> bool:
    """Return whether the part reports only integers of its lease, and only hits among integers that are `done`."""
    start, stop = lease.span
    for interval in part.done:
        if not start <= interval.start <= stop - interval.count:
            return False
    if not part.hits:
        return True
    done = IntervalSet([interval.span for interval in part.done])
    return all(hit.n in done for hit in part.hits)
