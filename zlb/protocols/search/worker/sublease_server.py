"""Leases parts of a job to the peers below, the *subworkers*, and passes their results on.

To the rest of the peer a sublease is one more run of a lease, searched elsewhere. We tell a subworker that its report
is kept only when its results are kept above us.

We check hits and shares, but only the coordinator knows the planted samples. So bans travel both ways: ours go up in
reports, and the coordinator's come down in acknowledgements. Each result names its author (`verification.authors`).

One peer may serve a thousand subworkers, so no message may cause a pass over them, and there must not be too many
messages: totals are kept up to date, and subleases last longer the more slots there are.
"""

import random
from collections import OrderedDict
from collections.abc import Iterator
from contextlib import suppress
from itertools import islice

from msgspec import Struct, field

from zlb.core.config import CoordinatorConfig, Method, WorkerConfig
from zlb.core.errors import CheckFailed
from zlb.core.events import Notice
from zlb.core.ids import LeaseId, NodeId, Span
from zlb.core.interval_set import IntervalSet, count_integers
from zlb.core.limits import (
    CHILDREN_MAX,
    MS,
    ORPHANS_MAX,
    SECOND,
    SUBLEASES_REMEMBERED_MAX,
    SUBWORKER_SPANS_MAX,
    TEAM_NAMED_MAX,
    WORKERS_PER_JOB_MAX,
)
from zlb.core.work import Checker, Hits, Oracle, is_named_task, is_private_task
from zlb.protocols.membership.failure_detector import FailureDetector
from zlb.protocols.search.coordinator.call_patience import CallPatience
from zlb.protocols.search.coordinator.checkpoints import ReportId
from zlb.protocols.search.coordinator.lease_scheduler import BACKUP_FACTOR, SLOWER_MAX
from zlb.protocols.search.coordinator.lease_server import LeaseServer, LinkFacts
from zlb.protocols.search.coordinator.worker_records import WorkerRecord
from zlb.protocols.search.coordinator.worker_supervisor import FAILURES_MAX
from zlb.protocols.search.verification.authors import split_by_author
from zlb.protocols.search.verification.samples import CountTest, SampleChecker, SampleRequest, verify_hits
from zlb.protocols.search.worker.held_leases import ForwardedReport, HeldJob, HeldLease, Piece
from zlb.protocols.search.worker.stray_subleases import StraySublease, StraySubleases
from zlb.protocols.search.worker.work_queue import WorkQueue
from zlb.wire.messages import (
    JobClosed,
    LeaseGrant,
    LeaseReport,
    SubworkerBan,
    TaskAck,
    TaskCancel,
    TaskReport,
    TaskRequest,
    TaskShrink,
    patterns_to_wire,
)

HUB_SLOTS = 32
"""A peer with this many slots below it is a hub: it trades a little latency for fewer messages."""
SHORTEST_NS_PER_SLOT = 3 * MS
"""A sublease lasts at least this long for each busy slot below us: at most 333 end in a second, even late in a job."""
LONGEST_NS_PER_SLOT = 4 * MS
"""It may last this long for each slot, if that exceeds `sublease_ns`: usually 250 end in a second."""
RECALLED_MAX = 16
"""Waiting subworkers that are told of one transfer, unless it has a whole sublease for more of them. If all were, most
would ask in vain; the others hear the advert."""
COUNTED_LEASES_MAX = 16
"""With more leases, what is left of them is counted at each transfer and tick, not for each request."""
SLOTS_COUNTED_MAX = 2_500
"""More slots than this make subleases no longer: subworkers only claim them, and the job's end waits for the last."""
TOO_MANY_ORPHANS = "reported too many pieces for others"
"""The one reason for a ban that proves no lie, and so is not reported upwards."""


class Sublease(Struct):
    """A part of `lease` in the hands of a subworker."""

    id: LeaseId
    worker: NodeId
    lease: HeldLease
    span: Span
    granted_at: int
    unreported: IntervalSet = field(default_factory=IntervalSet)
    advanced_at: int = 0
    """When it was granted, or its worker last reported a result of it."""

    def __post_init__(self) -> None:
        self.unreported = IntervalSet([self.span])
        self.advanced_at = self.granted_at


class SubleaseServer(LeaseServer):
    """A lease server that passes `job` on.

    What it leases it takes from the same leases as `queue` does for our own slots.
    """

    def __init__(
        self,
        job: HeldJob,
        config: WorkerConfig,
        queue: WorkQueue,
        checker: Checker,
        rng: random.Random,
        lease_ids: Iterator[int],
        links: LinkFacts,
    ) -> None:
        super().__init__(job.id, CoordinatorConfig(chunk_ns=config.sublease_ns), CHILDREN_MAX, {}, links)
        self.job = job
        self._queue = queue
        self._rng = rng
        self._lease_ids = lease_ids
        self._checker = checker
        self._bans: dict[str, SubworkerBan] = {}
        """Banned subworkers at any depth, oldest first."""
        self._oracle: Oracle | str = ""
        """Checks results; or why they cannot be checked."""
        self._subleases: dict[LeaseId, Sublease] = {}
        self._past: OrderedDict[LeaseId, Sublease] = OrderedDict()
        """Ended subleases, oldest first, for reports that come late."""
        self._renewals: FailureDetector[LeaseId] = FailureDetector(config.sublease_silence_ns)
        """Subworkers have to name what they hold again and again."""
        self._underserved: dict[NodeId, None] = {}
        """Subworkers that got less than they asked for."""
        self._counted: dict[NodeId, tuple[int, float]] = {}
        """The slots and power of each subworker, as they stand in the two totals."""
        self._slots_below = 0
        self._power_below = 0.0
        self._calls: CallPatience | None = None
        """Set for a named task, from the first request of a subworker."""
        self._strays = StraySubleases(self, job, config.sublease_silence_ns)
        self._left = 0
        """An estimate of `job.left`, which takes a pass over the leases; 0 if that is due."""

    def __len__(self) -> int:
        return len(self._subleases)

    def count_slots(self) -> int:
        """Count the slots of all subworkers."""
        return self._slots_below

    @property
    def mean_rate(self) -> float:
        """Integers a second of a subworker's slot; 0 if unknown."""
        return max(self._power_below, 0.0) / max(self._slots_below, 1)

    @property
    def has_underserved(self) -> bool:
        return bool(self._underserved)

    def list_ready(self, now: int) -> Iterator[NodeId]:
        """Yield the peers below us that search or wait for work. One that rests has stopped asking."""
        for node in self._counted:
            record = self.workers[node]
            has_asked = node in self._underserved or now - record.heard_at < self._renewals.silence_ns
            if record.leases or has_asked:
                yield from record.list_team()

    def on_leases(self) -> list[NodeId]:
        """Note that we have got more leases. Return the subworkers that got too little longest ago."""
        self._left = self.job.left
        if not self._left:
            return []
        rate = self.job.rate or self.mean_rate
        subleases = int(self._left * SECOND / rate / self.config.chunk_ns) if rate else 0
        underserved = list(islice(self._underserved, min(max(RECALLED_MAX, subleases), CHILDREN_MAX)))
        for node in underserved:
            del self._underserved[node]
        return underserved

    def on_tick(self, now: int) -> bool:
        """Take back what silent subworkers hold, and recall from stalled ones. Return whether any was silent.

        Of a hub's many subworkers, one usually leaves just before the job ends. So while most have nothing to do, a
        hub waits only half as long. A false alarm then costs nothing but idle time.
        """
        self._left = 0
        is_idle = self._slots_below >= HUB_SLOTS and len(self._subleases) < self._slots_below // 2
        early_ns = self._renewals.silence_ns // 2 if is_idle and self.has_underserved else 0
        silent = self._renewals.find_silent(now + early_ns)
        for lease_id in silent:
            sublease = self._subleases[lease_id]
            self._emit(Notice(f"{sublease.worker} is silent: its part of job {self.job_id} is taken back"))
            self._end(sublease)
        self._strays.on_tick(now)
        spec = self.job.spec
        self.stalls.on_tick(now, is_ordered=spec is not None and spec.hits_max > 0)
        if self._queue.has_idle_slot(self.job):
            self.stalls.recall_all(now)
        return bool(silent)

    def revoke_late(self, now: int, me: NodeId) -> bool:
        """Take back late subleases and own runs that an idle peer could search. Return whether a sublease was.

        A stalled subworker still reports, and the coordinator cannot go around us. The subworker is not told, because
        it would then be idle, and ask for the same integers again.
        """
        idle = list(islice(self._list_idle(me), TEAM_NAMED_MAX))
        if not idle:
            return False
        self._queue.yield_to_subworkers(now, self.job, [node for node in idle if node != me], self.mean_rate)
        late = [one for one in self._subleases.values() if self._is_late(now, one) and one.lease.admits(idle)]
        for sublease in late:
            self._end(sublease)
            self._add_stray(now, sublease)
        for lease in {sublease.lease.id: sublease.lease for sublease in late}.values():
            lease.stalls += 1
        last_granted_at = {sublease.worker: sublease.granted_at for sublease in late}
        for node, granted_at in last_granted_at.items():
            self._emit(Notice(f"{node} is late: its part of job {self.job_id} is taken back"))
            self._underserved.pop(node, None)
            record = self.workers[node]
            record.add_late_lease(now, granted_at)
            if record.failures >= FAILURES_MAX:
                self.ban(SubworkerBan(node, f"did not finish {record.failures} subjobs in a row in time"))
        return bool(late)

    def on_lease_request(self, now: int, src: NodeId, message: TaskRequest) -> None:
        """Lease parts of what we hold to `src`, unless we get the job from there."""
        if self.job.spec is None:
            return
        is_above_us = src == self.job.coordinator or src in self.job.ancestors
        if is_above_us and src not in self.workers:
            return
        record = self.find_worker(now, src, message.incarnation)
        if record is None:
            return
        if record.request < 0:
            self._emit(Notice(f"passes job {self.job_id} on to {src}"))
        if self._calls is None and is_named_task(self.job.kernel):
            self._calls = CallPatience(self.job.spec.params, self.links.is_volunteer)
        self.answer_request(now, record, message, self.job.spec)

    def on_lease_report(self, now: int, src: NodeId, message: TaskReport) -> None:
        """Take in what a subworker has searched, as if we had."""
        if self.turn_away(src):
            return
        record = self.workers.get(src)
        if record is not None and record.banned:
            self._send_ban(record)
            return
        if record is not None and message.incarnation < record.incarnation:
            return
        if message.bans and self.links.is_trusted_hub(src):
            for ban in message.bans:
                self._accuse(ban)
        self.job.warnings.add(message.warnings)
        report = ReportId(src, message.incarnation, message.sequence)
        receipt = self.job.open_receipt(report)
        if receipt is not None and (fault := self._accept_report(now, src, message, receipt)):
            del self.job.receipts[report]
            self._on_fault(src, fault, message.incarnation)
            return
        if record is not None:
            self.stalls.on_report(now, record, message)
        receipts = [] if receipt is None else [receipt]
        for settled in self.job.settle_receipts(receipts):
            if settled != report:
                self._send(settled.worker, TaskAck(self.job_id, settled.sequence))
        is_kept = report not in self.job.receipts
        self._send(src, TaskAck(self.job_id, message.sequence, is_kept, self._list_bans(message)))

    def on_kept(self, receipts: list[ForwardedReport]) -> None:
        """Tell subworkers that results of theirs are kept above us: they need not keep them any longer."""
        for receipt in receipts:
            receipt.pieces -= 1
        for node, _, sequence in self.job.settle_receipts(receipts):
            self._send(node, TaskAck(self.job_id, sequence))

    def lose_worker(self, _now: int, node: NodeId, is_silent: bool = False) -> None:
        """Take back what a subworker holds. If it only `is_silent`, its subleases last until their own timeout."""
        record = self.workers.get(node)
        if record is not None:
            record.is_lost = True
            record.slots = 0
            self._recount(record)
            self._underserved.pop(node, None)
            if not is_silent:
                for lease_id in sorted(record.leases):
                    self._end(self._subleases[lease_id])

    def cancel(self, lease: HeldLease) -> None:
        """Stop subworkers that search a part of this lease: nobody needs it any more."""
        for sublease in [one for one in self._subleases.values() if one.lease is lease]:
            self._send(sublease.worker, TaskCancel(self.job_id, (sublease.id,)))
            self._forget(sublease)

    def shrink(self, lease: HeldLease, halt: bool) -> None:
        """Have subworkers give back what they have not begun of this lease. With `halt` they stop their runs too."""
        self._strays.shrink(lease, halt)
        for sublease in self._subleases.values():
            if sublease.lease is lease:
                lease.halted = True
                self._send(sublease.worker, TaskShrink(self.job_id, sublease.id, 0, halt))

    def take_back(self) -> None:
        """Stop all subworkers, and take back what they hold: we are about to leave."""
        self._strays.cancel_all()
        for sublease in list(self._subleases.values()):
            self._send(sublease.worker, TaskCancel(self.job_id, (sublease.id,)))
            self._end(sublease)

    def close(self) -> None:
        """Tell all subworkers that the job is over."""
        for record in self.workers:
            self._send(record.node, JobClosed(self.job_id, "over", epoch=self.job.epoch))

    # -- leases

    def _grant(self, now: int, record: WorkerRecord, want: int) -> list[LeaseId]:
        """Lease slices of the leases that came last, as our own slots begin with the first.

        If most slots are below us, the oldest come first: our own would leave them waiting for long.
        """
        self._recount(record)
        granted: list[LeaseId] = []
        leases = self.job.leases.values()
        if not self._left or len(leases) <= COUNTED_LEASES_MAX:
            self._left = self.job.left
        held = iter(leases) if self._slots_below > 2 * self._queue.slots else reversed(leases)
        lease: HeldLease | None = None
        team = record.list_team()
        candidates = (lease for lease in held if lease.todo and not lease.alone and lease.admits(team))
        for _ in range(want):
            if lease is None or not lease.todo:
                lease = next(candidates, None)
            if lease is None:
                self._underserved[record.node] = None
                return granted
            span = lease.todo.take_lowest(self._choose_count(record, self._left))
            assert span is not None, "the lease has something to do"
            self._left = max(0, self._left - (span[1] - span[0]))
            if not lease.todo:
                self._queue.remove(lease)
            lease.running += 1
            sublease = Sublease(LeaseId(next(self._lease_ids)), record.node, lease, span, now)
            self._subleases[sublease.id] = sublease
            self._renewals.hear(now, sublease.id)
            record.leases.add(sublease.id)
            granted.append(sublease.id)
        self._underserved.pop(record.node, None)
        return granted

    def _choose_count(self, record: WorkerRecord, left: int) -> int:
        """Return the size of a subworker's next sublease, if `left` integers are not begun."""
        own_rate = self._queue.devices.find_mean_rate(
            self.job.rate, self._queue.config.slots, self.job.kernel, self.job
        )
        power = own_rate * self._queue.slots + self._power_below
        count = record.sizer.next_count(left, power, record.rtt_ns)
        # Until it has reported, its rate is a claim about the kernel, and this job may be much slower.
        rate = record.sizer.rate if record.tested else min(record.sizer.rate, self.job.rate)
        if not (rate and power > 0):
            return count
        slots = min(self._slots_below, SLOTS_COUNTED_MAX)
        left_ns = left * SECOND / power
        # Idle slots send no messages, so the last integers of a job can be spread over many.
        spread_ns = max(len(self) * SHORTEST_NS_PER_SLOT, left_ns)
        shortest_ns = min(slots * SHORTEST_NS_PER_SLOT, spread_ns)
        longest_ns = slots * LONGEST_NS_PER_SLOT
        share_ns = left_ns / self.config.batches
        lasts_ns = min(max(share_ns, shortest_ns), longest_ns)
        return max(count, int(rate * lasts_ns / SECOND))

    def _list_idle(self, me: NodeId) -> Iterator[NodeId]:
        if self._queue.has_idle_slot(self.job):
            yield me
        for node in self._underserved:
            record = self.workers.get(node)
            if record is not None and not record.leases:
                yield from record.list_team()

    def _is_late(self, now: int, sublease: Sublease) -> bool:
        """The time allowed doubles with each stall of a lease, because its integers may just be slow."""
        if self._calls is not None and not self._calls.may_rescue(sublease.worker):
            return False
        usual_rate = self.job.rate or self.mean_rate
        rate = max(self.workers[sublease.worker].sizer.rate, usual_rate / SLOWER_MAX)
        if rate <= 0:
            return False
        start, stop = sublease.span
        expected_ns = int(2 * (stop - start) * SECOND / rate)  # it waits behind another one
        patience_ns = BACKUP_FACTOR * max(expected_ns, self.config.chunk_ns)
        patience_ns += self._renewals.silence_ns  # for the round trip, also through further hubs
        patience_ns <<= sublease.lease.stalls
        return now - sublease.granted_at > patience_ns

    def _recount(self, record: WorkerRecord) -> None:
        """Update the totals after a subworker's slots or rate have changed."""
        slots, power = self._counted.pop(record.node, (0, 0.0))
        self._slots_below += record.slots - slots
        self._power_below += record.power - power
        if record.slots:
            self._counted[record.node] = record.slots, record.power

    def _may_inherit(self, record: WorkerRecord, lease_id: LeaseId) -> bool:
        return self._subleases[lease_id].lease.admits(record.list_team())

    def _renew(self, now: int, lease_id: LeaseId) -> None:
        self._renewals.hear(now, lease_id)

    def _find_grant(self, lease_id: LeaseId) -> LeaseGrant | None:
        sublease = self._subleases.get(lease_id)
        if sublease is None:
            return None
        start, stop = sublease.span
        patterns = patterns_to_wire(sublease.lease.patterns)
        return LeaseGrant(
            start,
            stop - start,
            lease_id,
            patterns,
            self._list_excluded(sublease.worker, sublease.lease.excluded),
            sublease.lease.floor,
        )

    def _forget_absent(self) -> bool:
        gone = self.workers.forget_absent(self._counted)
        if gone is not None:
            self.stalls.forget(gone)
        return gone is not None

    def _end(self, sublease: Sublease) -> None:
        """End a sublease. What was not reported of it is ours again."""
        self._forget(sublease)
        lease = sublease.lease
        if self.job.holds(lease) and not lease.error:
            for span in sublease.unreported:
                self._queue.put_back(self.job, lease, span)

    def _add_stray(self, now: int, sublease: Sublease) -> None:
        """Note that the subworker of an ended sublease is alive, and may still run its calls."""
        if self._calls is None:
            return
        patience_ns = 0 if self._calls.is_volunteer(sublease.worker) else self._calls.trusted_ns
        stray = StraySublease(sublease.worker, now, sublease.advanced_at + patience_ns)
        self._strays.add(sublease.id, stray, sublease.unreported)

    def _forget(self, sublease: Sublease) -> None:
        self._subleases.pop(sublease.id, None)
        self._renewals.forget(sublease.id)
        self._past[sublease.id] = sublease
        if len(self._past) > SUBLEASES_REMEMBERED_MAX:
            self._past.popitem(last=False)
        record = self.workers.get(sublease.worker)
        if record is not None:
            record.leases.discard(sublease.id)
        sublease.lease.running -= 1

    # -- reports

    def _accept_report(self, now: int, src: NodeId, message: TaskReport, receipt: ForwardedReport) -> str:
        """Take in all parts of a report. Return why one cannot be true; empty if all may be."""
        for part in message.parts:
            lease_id = LeaseId(part.lease)
            sublease = self._subleases.get(lease_id) or self._past.get(lease_id)
            # searched for a node that is gone: the node above us decides whether it counts
            if sublease is None:
                fault = self._accept_orphans(src, part, receipt)
            elif sublease.worker != src:
                fault = "reported a lease of another peer"
            else:
                fault = self._accept_part(now, sublease, part, receipt)
            if fault:
                return fault
        return ""

    def _accept_part(self, now: int, sublease: Sublease, part: LeaseReport, receipt: ForwardedReport) -> str:
        """Take in what was searched of a sublease. What is late counts if nobody has begun it again."""
        lease = sublease.lease
        is_live = sublease.id in self._subleases
        has_news = part.done or part.ended or part.error
        if is_live and not has_news:  # it waits for a slot
            self._renewals.hear(now, sublease.id)
            return ""
        spans = [done.span for done in part.done]
        if not all(sublease.span[0] <= start and stop <= sublease.span[1] for start, stop in spans):
            return "reported integers outside of its lease"
        missing = sublease.unreported if is_live else lease.todo
        record = self.workers.get(sublease.worker)
        size = count_integers(spans)
        for author, own in self._split(sublease.worker, part).items():
            new = [
                piece
                for span in IntervalSet(done.span for done in own.done)
                for piece in missing.overlap(*span)
            ]
            # A trusted hub counts the shares of its subworkers itself.
            test = record.count_test if record is not None and author == record.node else CountTest()
            if new and (fault := self._find_fault(lease, test, own, new)):
                return fault
            own_hits = own.list_hits().ascending()
            for start, stop in new:
                missing.remove(start, stop)
                hits = own_hits.within([(start, stop)])
                samples = tuple(tuple(sorted(n for n in some if start <= n < stop)) for some in own.samples)
                busy_ns = part.busy_ns * (stop - start) // size
                self._add_piece(lease, Piece((start, stop), hits, busy_ns, samples, receipt, author), receipt)
        if is_live:
            self._renewals.hear(now, sublease.id)
        else:
            self._add_stray(now, sublease)
            self._strays.on_report(now, sublease.id, part)
        if record is not None and is_live:
            if size and self._calls is not None:
                sublease.advanced_at = now
                self._calls.on_finished(record.node, part.busy_ns)
            record.tested += size
            record.sizer.add_run(size, part.busy_ns)
            self._recount(record)
            if part.ended and not sublease.unreported:
                record.sizer.allow_double(size)
                record.failures = 0
        self._update_sublease(sublease, part, is_live)
        return ""

    def _split(self, src: NodeId, part: LeaseReport) -> dict[NodeId, LeaseReport]:
        """Return a part by author."""
        if part.subworkers and self.links.is_trusted_hub(src):
            return split_by_author(src, part)
        return {src: part}

    def _add_piece(self, lease: HeldLease, piece: Piece, receipt: ForwardedReport) -> None:
        if self.job.holds(lease):
            self.job.add_piece(lease, piece)
            receipt.pieces += 1
        elif lease.orphaned:
            self.job.add_orphans([piece.span], piece.hits, piece.subworker)
            receipt.orphans = True

    def _update_sublease(self, sublease: Sublease, part: LeaseReport, is_live: bool) -> None:
        """Apply what a part says of its sublease as a whole: it has ended, or it cannot be searched."""
        lease = sublease.lease
        if part.error and is_live:
            self._note_failure(sublease, part.error)
        may_have_emptied_lease = part.error or not is_live
        if may_have_emptied_lease and not lease.todo:
            self._queue.remove(lease)
        is_over = part.ended or part.error or not sublease.unreported
        if is_live and is_over:
            self._end(sublease)
        self._queue.end_if_enough(self.job, lease)
        record = self.workers.get(sublease.worker)
        if part.error and record is not None and record.failures >= FAILURES_MAX:
            self.ban(SubworkerBan(record.node, f"failed {record.failures} times in a row"))

    def is_private(self) -> bool:
        admits_volunteers = self.job.spec is not None and self.job.spec.admits_volunteers
        return is_private_task(self.job.kernel, admits_volunteers)

    def _warn(self, text: str) -> None:
        self.job.warnings.add([text])

    def _is_ranked(self) -> bool:
        return self.job.spec is not None and bool(self.job.spec.ranking)

    def _note_failure(self, sublease: Sublease, why: str) -> None:
        """Leave the lease to others, who will show whose fault it was. It fails once several have failed on it."""
        lease = sublease.lease
        self._emit(Notice(f"{sublease.worker} failed on its part of job {self.job_id}: {why}"))
        record = self.workers[sublease.worker]
        record.failures += 1
        lease.failures[record.node] = why
        lease.exclude(record.list_team())
        if len(lease.failures) >= FAILURES_MAX:
            lease.error = lease.error or why
            lease.give_back(0)

    def _accept_orphans(self, src: NodeId, part: LeaseReport, receipt: ForwardedReport) -> str:
        """Take in orphaned results of a subworker. Return why they cannot be true."""
        spans = IntervalSet(done.span for done in part.done)
        if self._verify_hits(spans, part) is None:
            return "reported a false hit"
        if max(len(self.job.orphans), len(self.job.subworker_spans)) + len(spans) > ORPHANS_MAX:
            return TOO_MANY_ORPHANS
        for author, own in self._split(src, part).items():
            self.job.add_orphans([done.span for done in own.done], own.list_hits(), author)
        receipt.orphans |= bool(spans)
        return ""

    # -- subworkers that cheat

    def _find_fault(self, lease: HeldLease, test: CountTest, part: LeaseReport, new: list[Span]) -> str:
        """Return why a part cannot be true, by its hits and samples."""
        oracle = self._find_oracle()
        has_hits = part.hits or (oracle is not None and oracle.by_vote)
        if has_hits and self._verify_hits(IntervalSet(done.span for done in part.done), part) is None:
            return "reported a false hit"
        if not lease.patterns:
            return ""
        sample_checker = SampleChecker(None if oracle is None else oracle.word, Method.SHARES, self._rng)
        inside = IntervalSet(new)
        samples = [[n for n in some if n in inside] for some in part.samples]
        return sample_checker.find_fault(SampleRequest(lease.patterns), test, new, samples)

    def _verify_hits(self, done: IntervalSet, part: LeaseReport) -> Hits | None:
        """Return the hits of a part; None if one is false or lies outside of what is `done`."""
        hits = part.list_hits()
        oracle = self._find_oracle()
        if oracle is not None:
            with suppress(CheckFailed):
                return verify_hits(oracle, done, hits)
        # The kernel is not installed here, or raises. The coordinator checks each hit too, and reports a failure.
        return hits if all(n in done for n in hits.numbers) else None

    def _find_oracle(self) -> Oracle | None:
        if not self._oracle and self.job.spec is not None:
            self._oracle = self._checker(self.job.spec.kernel, self.job.spec.params, None)
        return None if isinstance(self._oracle, str) else self._oracle

    def _on_fault(self, src: NodeId, why: str, incarnation: int) -> None:
        """Ban the sender of a report that we refuse."""
        if src not in self.workers:
            self._add_worker(src, incarnation)
        ban = SubworkerBan(src, why)
        if why == TOO_MANY_ORPHANS:
            self.ban(ban)
        else:
            self._accuse(ban)

    def _accuse(self, ban: SubworkerBan) -> None:
        """Ban a subworker, and report that upwards, so that its earlier work is searched again."""
        if ban.node not in self._bans and len(self.job.bans) < WORKERS_PER_JOB_MAX:
            self.job.bans[ban.node] = ban
        self.ban(ban)

    def ban(self, ban: SubworkerBan) -> None:
        """Lease nothing more to a subworker, and take back what it holds. If it is farther down, its hub is told."""
        self._bans[ban.node] = ban
        if len(self._bans) > WORKERS_PER_JOB_MAX:
            del self._bans[next(iter(self._bans))]
        record = self.workers.get(NodeId(ban.node))
        if record is not None and not record.banned:
            self._emit(Notice(f"{ban.node} is banned from our part of job {self.job_id}: {ban.why}"))
            self.lose_worker(0, record.node)
            record.accused = True
            record.banned = ban.why
            self._send_ban(record)

    def _list_bans(self, report: TaskReport) -> tuple[SubworkerBan, ...]:
        """List the banned subworkers that a report names, so that its sender gives them no more."""
        named = dict.fromkeys(interval.node for part in report.parts for interval in part.subworkers)
        return tuple(self._bans[node] for node in named if node in self._bans)[:SUBWORKER_SPANS_MAX]
