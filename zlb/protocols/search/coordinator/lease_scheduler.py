"""Chooses which integers the next worker gets: spot checks first, then its share of the pool.

When the pool is empty, stragglers give back what they have not begun, or another worker searches the same integers.

Speculative execution would waste work on every wrong guess. So a lease is duplicated only if its worker is silent, or
an idle worker could have finished it 64 times. For named tasks, see `call_patience.py`.
"""

from statistics import median

from zlb.core.config import CoordinatorConfig, Scheme
from zlb.core.ids import JobId, LeaseId, NodeId
from zlb.core.limits import INTEGERS_MAX, LEASES_AHEAD_MAX, LEASES_PER_MESSAGE_MAX, MS, SECOND
from zlb.core.node import Core
from zlb.core.timers import NEVER
from zlb.protocols.search.coordinator.call_patience import CallPatience
from zlb.protocols.search.coordinator.ledger import Lease, Ledger
from zlb.protocols.search.coordinator.spot_checks import SpotChecks
from zlb.protocols.search.coordinator.stalls import StalledLeases
from zlb.protocols.search.coordinator.worker_records import WorkerRecord, WorkerRecords
from zlb.protocols.search.verification.samples import SampleChecker
from zlb.wire.messages import TaskShrink

BATCH_NS = 15 * MS
"""Leases of one transfer that are shorter have one set of patterns, so that they can share a run."""
SPLIT_RTTS = 4
"""A straggler is split if it stays busy longer than this many round trips with it and with the idle worker."""
ASK_AGAIN_NS = 200 * MS
"""The time between two requests to a straggler to give back some of the same lease."""
MANY = 256
"""With more workers, stragglers are looked for less often: a look at 10,000 takes some 10 ms."""
CROWD = 32
"""With more workers, a coordinator that bounds its messages no longer tells all of them of every returned integer."""
HUB_LEASE_NS = 5 * SECOND
"""In a crowd, a worker with as many slots as a crowd gets leases this long from the start, unless its share is less. It
probably subleases, and has to give each of its slots two subleases of seconds before any of its leases can end."""
HUB_FACTOR = 1.5
"""For the same reason, its shortest leases are this much longer than those of others."""
RECALLED_MAX = 4
"""Waiting workers of a crowd that are told of new work in each `CoordinatorConfig.split_ns`."""
VICTIMS = 64
"""Stragglers that are asked to give back in one look: the next look is soon."""
LEASES_OF_ONE_MAX = 2 * LEASES_PER_MESSAGE_MAX
"""Leases one worker may hold, however many slots it claims: those it can name in two reports."""
PLENTY_NS = 200 * MS
"""Work for each slot that answers a request in full, once the worker has two leases for each."""
BACKUP_FACTOR = 2
"""A lease that takes this many times its expected time, or the median, is given to another worker too."""
RECHECKS_PER_CHUNK = 20
"""However short subjobs become at the end of a job, a spot check may take this fraction of the longest one."""
SLOWER_MAX = 64
"""A worker may claim to be at most this many times slower than an idle one: beyond, its leases are late all the
same."""
RECALL_NS = 5 * SECOND
"""By then, `stalls.py` has taken back a lease that waits for a slot beside an idle worker."""


class LeaseScheduler(Core):
    """Leases the integers of `ledger` to `workers`. A job of a named task has `calls`."""

    def __init__(
        self,
        job: JobId,
        config: CoordinatorConfig,
        ledger: Ledger,
        workers: WorkerRecords,
        sample_checker: SampleChecker,
        spot_checks: SpotChecks,
        stalls: StalledLeases,
        calls: CallPatience | None = None,
    ) -> None:
        super().__init__()
        self.job = job
        self.config = config
        self.ledger = ledger
        self.workers = workers
        self.sample_checker = sample_checker
        self.spot_checks = spot_checks
        self._stalls = stalls
        self._calls = calls
        self._slow_call: Lease | None = None
        """A lease on a trusted peer that has used half of its patience, while another peer was idle."""
        self._underserved: dict[NodeId, int] = {}
        """Workers that got less than they asked for, and until when they need no advert."""
        self._to_back_up: LeaseId | None = None
        """The lease that the next idle worker searches, too."""
        self._look_at = NEVER
        self._recall_at = 0
        self._measured_rate = 0.0
        """The highest rate that a slot has shown in this job."""

    @property
    def shortest_ns(self) -> int:
        """The shortest lease that is worth its messages, by the number of busy workers; 0 unless there is a crowd."""
        if len(self.workers) <= CROWD:
            return 0
        busy = min(len(self.workers), max(len(self.ledger.leases), CROWD))
        return min(busy * self.config.shortest_ns_per_worker, self.config.chunk_ns)

    @property
    def is_crowded(self) -> bool:
        """Whether there are so many workers that the coordinator has to save messages; see `CROWD`."""
        return self.shortest_ns > 0

    def deadline(self) -> int:
        """Return the time in ns of the next look for stragglers."""
        return self._look_at if self._underserved else NEVER

    def count_available(self, node: NodeId | None = None) -> int:
        """Count the integers that could be leased now, to `node` or to any worker."""
        lease = self._find_to_back_up()
        copies = lease.remaining.measure if lease is not None and lease.worker != node else 0
        return self.ledger.open + copies + self.spot_checks.count_open(node or NodeId(""))

    def grant(self, now: int, record: WorkerRecord, want: int) -> list[Lease]:
        """Lease up to `want` subjobs to `record`."""
        granted: list[Lease] = []
        new: list[Lease] = []
        room = (1 + LEASES_AHEAD_MAX) * record.slots - len(record.leases)
        size = 0
        power = self.workers.power(now)
        if not record.leases:  # so the total lacks it
            power += record.power
        leases_max = min(want, room, LEASES_PER_MESSAGE_MAX, LEASES_OF_ONE_MAX - len(record.leases))
        for _ in range(leases_max):
            lease = self._recheck(now, record, power)
            if lease is None:
                count = self._choose_count(record, power)
                lease = self.ledger.lease(record.node, count, now) or self._back_up(now, record)
                if lease is None:
                    break
                new.append(lease)
            record.leases.add(lease.id)
            granted.append(lease)
            size += lease.size
            if self._is_plenty(record, size):
                want = len(granted)
                break
        self._request_samples(record, new)
        queue_ns = self._estimate_busy_ns(now, record) if record.power else 0
        for lease in granted:
            lease.queue_ns = queue_ns
        if len(granted) == want:
            self._underserved.pop(record.node, None)
        elif self.config.scheme is not Scheme.ROUND_TRIP:
            self._underserved.setdefault(record.node, now)
            self._look_at = min(self._look_at, now + self.config.split_ns)
        return granted

    def take_underserved(self, now: int) -> list[NodeId]:
        """List workers that got too little, and for which there is work now. Each is named once in `ASK_AGAIN_NS`."""
        if not self._underserved or now < self._recall_at or not self.count_available():
            return []
        served = [node for node, quiet_until in self._underserved.items() if now >= quiet_until]
        served = [node for node in served if self.count_available(node)]
        if self.is_crowded:  # most workers would ask in vain
            served = sorted(served, key=self._underserved.__getitem__)[:RECALLED_MAX]
            self._recall_at = now + self.config.split_ns
        for node in served:
            self._underserved[node] = now + ASK_AGAIN_NS
        return served

    def relieve_stragglers(self, now: int, may_lease: bool = True) -> list[Lease]:
        """Ask stragglers to give back what idle workers could do, or have it searched twice.

        Return leases that are late and cannot be searched twice, as under a quorum: others should get them.
        """
        self._look_at = now + self.config.split_ns * (1 + len(self.workers) // MANY)
        for node in list(self._underserved):
            record = self.workers.get(node)
            if record is None or record.banned:
                del self._underserved[node]
        if self.ledger.unleased or not may_lease:
            return []
        busy = [
            (self._estimate_busy_ns(now, record), record.node) for record in self.workers if record.leases
        ]
        busy.sort(reverse=True)
        busy_ns = {node: left_ns for left_ns, node in busy}
        busiest = [node for _, node in busy[:VICTIMS]]
        late: list[Lease] = []
        for node in sorted(self._underserved, key=lambda node: max(busy_ns.get(node, 0), 0)):
            idle = self.workers[node]
            if idle.leases and self._stalls.is_recalled(idle):
                continue  # it only seems idle, because its leases should be done by now
            if self._split(now, idle, busy_ns, busiest):
                continue
            late += self._choose_backup(now, node)
            if idle.power:
                break  # the remaining workers are busier, so they cannot help either
        return late

    def explain_slow_call(self, now: int) -> str:
        """Name a call that seems stuck, and that no idle peer may start again; empty if there is none."""
        lease, calls = self._slow_call, self._calls
        if lease is None or calls is None or not lease.remaining:
            return ""
        patience_ns = calls.trusted_ns // 2
        if now - lease.advanced_at <= patience_ns:
            return ""
        call, _ = next(iter(lease.remaining))
        slow = f"call {call} has no result from {lease.worker} after {patience_ns // SECOND} s"
        return f"{slow}. No other peer runs it meanwhile: if it is stuck, stop that peer"

    def on_lost(self, node: NodeId) -> None:
        """Forget that a worker wanted more: it is gone."""
        self._underserved.pop(node, None)

    # -- sizes

    def _choose_count(self, record: WorkerRecord, power: float) -> int:
        config = self.config
        count = record.sizer.next_count(self.ledger.unleased.measure, power, record.rtt_ns)
        is_fixed = config.chunk_count is not None or config.scheme is Scheme.ROUND_TRIP
        if record.tested:
            self._measured_rate = max(self._measured_rate, record.sizer.rate)
        lasts_ns: float = self.shortest_ns
        if is_fixed or not lasts_ns:
            return count
        if record.slots > CROWD and power:
            share_ns = self.ledger.unleased.measure * SECOND / power / config.batches
            hub_ns = max(HUB_FACTOR * lasts_ns, min(share_ns, HUB_LEASE_NS))
            lasts_ns = min(hub_ns, config.chunk_ns)
        # Until it has reported, its rate is a claim about the kernel, and this job may be much slower.
        rate = min(record.sizer.rate, self._measured_rate)
        return max(count, int(rate * lasts_ns / SECOND))

    def _is_plenty(self, record: WorkerRecord, size: int) -> bool:
        """Whether `size` integers are enough for one request, whatever was asked for: leases may have grown since."""
        if not record.power or len(record.leases) < 2 * record.slots:
            return False
        return size * SECOND > record.power * PLENTY_NS

    def _request_samples(self, record: WorkerRecord, leases: list[Lease]) -> None:
        """Draw the samples to request. Leases so short that they share a run have the same ones."""
        if not leases:
            return
        rate = record.sizer.rate
        if rate and max(lease.size for lease in leases) < rate * BATCH_NS / SECOND:
            request = self.sample_checker.draw_request([lease.span for lease in leases], rate)
            for lease in leases:
                lease.sample_request = request
            return
        for lease in leases:
            lease.sample_request = self.sample_checker.draw_request([lease.span], rate)

    # -- integers that are searched twice

    def _recheck(self, now: int, record: WorkerRecord, power: float) -> Lease | None:
        """Lease a block of another worker's lease for a spot check.

        A block of a GPU's lease would take a CPU minutes, and cannot be split later. So it is no longer than a subjob.
        """
        if not self.spot_checks:
            return None
        count_max = INTEGERS_MAX
        if record.sizer.rate:
            brief = int(record.sizer.rate * self.config.chunk_ns / RECHECKS_PER_CHUNK / SECOND)
            count_max = max(brief, self._choose_count(record, power))
        check = self.spot_checks.take(record.node, count_max)
        if check is None:
            return None
        number, span, request = check
        lease = self.ledger.recheck(record.node, span, now)
        lease.sample_request = request
        self.spot_checks.assign(number, lease)
        return lease

    def _find_to_back_up(self) -> Lease | None:
        """Return the live lease that needs a backup, if there is one."""
        if self._to_back_up is None:
            return None
        lease = self.ledger.leases.get(self._to_back_up)
        if lease is None or lease.twin is not None:
            return None
        return lease

    def _back_up(self, now: int, record: WorkerRecord) -> Lease | None:
        lease = self._find_to_back_up()
        if lease is None or lease.worker == record.node or record.node in lease.failed:
            return None
        self._to_back_up = None
        return self.ledger.back_up(lease, record.node, now, spans_gaps=self._calls is None)

    # -- stragglers

    def _estimate_busy_ns(self, now: int, record: WorkerRecord) -> int:
        """Estimate how long the worker will be busy with what it holds."""
        leases = (self.ledger.leases[lease_id] for lease_id in record.leases)
        left = sum(lease.unreported.measure for lease in leases)
        return int(left * SECOND / max(record.power, 1e-9)) - (now - record.heard_at)

    def _split(self, now: int, idle: WorkerRecord, busy_ns: dict[NodeId, int], busiest: list[NodeId]) -> bool:
        """Ask the busiest worker to give back so much that it and `idle` finish together. Return whether it did."""
        if not idle.power:
            return False
        for node in busiest:
            straggler = self.workers[node]
            if straggler is idle:
                continue
            gap_ns = busy_ns[node] - max(busy_ns.get(idle.node, 0), 0)
            tail_ns = max(2 * self.config.tail_ns, self.shortest_ns)
            if gap_ns < SPLIT_RTTS * (straggler.rtt_ns + idle.rtt_ns) + tail_ns:
                return False  # the others are less busy
            lease = self._find_splittable(now, straggler)
            if lease is None:
                continue
            share = int(gap_ns / SECOND * straggler.power * idle.power / (straggler.power + idle.power))
            count = min(share, lease.remaining.measure)
            if count < 1:
                continue
            stop = max(lease.remaining.stop - count, lease.span[0])
            lease.split_at = now
            busy_ns[node] -= int(count * SECOND / straggler.power)
            busy_ns[idle.node] = max(busy_ns.get(idle.node, 0), 0) + int(count * SECOND / idle.power)
            self._send(node, TaskShrink(self.job, lease.id, stop))
            return True
        return False

    def _find_splittable(self, now: int, straggler: WorkerRecord) -> Lease | None:
        """Find its newest lease, which it begins last, unless it was asked for some of that just now."""
        pause_ns = max(ASK_AGAIN_NS, SPLIT_RTTS * straggler.rtt_ns)
        for lease_id in sorted(straggler.leases, reverse=True):
            lease = self.ledger.leases[lease_id]
            was_just_asked = lease.split_at >= 0 and now - lease.split_at < pause_ns
            if lease.is_exclusive and lease.remaining.measure > 1 and not was_just_asked:
                return lease
        return None

    def _choose_backup(self, now: int, idle: NodeId) -> list[Lease]:
        """Choose a lease for `idle` to search, too: its worker is silent or far behind. One at a time.

        A quorum has no backups. There, return the late lease instead, so that the caller revokes it.
        """
        if self._to_back_up in self.ledger.leases:
            return []
        leases = [lease for lease in self.ledger.leases.values() if not lease.recheck and lease.remaining]
        if not leases:
            return []
        usual_ns = median(self._expect_ns(lease, self.workers[lease.worker]) for lease in leases)
        for lease in leases:
            is_silent = now - lease.heard_at > self.config.silence_ns // 2
            patience_ns = self._find_patience_ns(lease, usual_ns, idle)
            is_late = now - lease.granted_at > patience_ns
            if self._calls is not None and idle != lease.worker:
                is_late = self._is_call_late(now, self._calls, lease, patience_ns)
                is_silent = is_silent and self._calls.may_rescue(lease.worker)
            if not (is_silent or is_late):
                continue
            if idle == lease.worker or idle in lease.failed:
                continue
            if self.ledger.can_back_up(lease):
                self._to_back_up = lease.id
                return []
            if is_late and lease.twin is None and self.ledger.may_search(idle, lease):
                return [lease]
        return []

    def _is_call_late(self, now: int, calls: CallPatience, lease: Lease, usual_patience_ns: int) -> bool:
        if not calls.may_rescue(lease.worker):
            if now - lease.advanced_at > calls.trusted_ns // 2 and not self.explain_slow_call(now):
                self._slow_call = lease
            return False
        if revocations := calls.count_revocations(lease.span):
            usual_patience_ns = max(usual_patience_ns, RECALL_NS) << revocations
        return now - lease.granted_at > usual_patience_ns

    def _find_patience_ns(self, lease: Lease, usual_ns: float, idle: NodeId) -> int:
        """Return the age at which a lease is late. Its worker's own rate counts, up to `SLOWER_MAX`."""
        worker, other = self.workers[lease.worker], self.workers[idle]
        patience_ns = max(2 * self._expect_ns(lease, worker), 2 * lease.queue_ns, usual_ns)
        if other.sizer.rate:
            patience_ns = min(patience_ns, SLOWER_MAX * self._expect_ns(lease, other))
        return int(BACKUP_FACTOR * (1 + worker.failures) * patience_ns) + SECOND

    def _expect_ns(self, lease: Lease, record: WorkerRecord) -> int:
        return int(lease.size * SECOND / record.sizer.rate) if record.sizer.rate else 0
