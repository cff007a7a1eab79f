"""What a coordinator knows of each worker of its job."""

from collections import Counter
from collections.abc import Collection, Iterator, Mapping, Sequence

from msgspec import Struct, field

from zlb.core.events import WorkerView
from zlb.core.ids import LeaseId, NodeId, Span
from zlb.core.interval_set import IntervalSet
from zlb.core.limits import INTEGERS_MAX, MS, SECOND, SLICE_NS, SUBWORKERS_CREDITED_MAX, WORKERS_PER_JOB_MAX
from zlb.protocols.search.coordinator.chunk_size import ChunkSizer
from zlb.protocols.search.verification.credit import OTHERS, split
from zlb.protocols.search.verification.samples import CountTest
from zlb.protocols.search.verification.trust import STRANGER, Trust
from zlb.wire.messages import SubworkerInterval

SMALL = 64
"""Up to this many workers, their power is added up each time it is needed."""
POWER_NS = 200 * MS
"""The power of more workers is added up at this interval."""
ORPHAN_REPORTS_MAX = 64
"""Reports of orphaned results remembered of one worker, which has at most 16 in flight."""


class WorkerRecord(Struct):
    """One worker, or one subworker of a trusted hub. A subworker holds no leases: its hub does."""

    node: NodeId
    incarnation: int
    sizer: ChunkSizer
    trust: Trust = STRANGER
    slots: int = 1
    rtt_ns: int = 0
    team: tuple[NodeId, ...] = ()
    """If it is a trusted hub: some of the peers that could search its next leases."""
    is_lost: bool = False
    """Its link was lost in this incarnation. An older process of the same name may take its place."""
    heard_at: int = 0
    reported_at: int = 0
    request: int = -1
    """Sequence number of its last request."""
    granted: tuple[LeaseId, ...] = ()
    """The leases that answered its last request."""
    tested: int = 0
    """Integers it has reported."""
    passed_on: int = 0
    """Those of them that are in the records of its subworkers too."""
    credit: int = 0
    """Integers it was the first to search, less those that were rejected."""
    own_work: int = 0
    subworkers: dict[NodeId, int] = field(default_factory=dict)
    """Who, by the word of an untrusted hub, searched the integers that were ever credited to it. `credit` is shared in
    proportion to these two fields."""
    banned: str = ""
    """Why it gets no more leases of this job."""
    accused: bool = False
    """Whether a report of it cannot be true. The ban then survives a restart."""
    failures: int = 0
    """Leases it has failed on since it finished one."""
    revoked_at: int = 0
    """When a late lease last counted as one of them."""
    leases: set[LeaseId] = field(default_factory=set)
    orphans_rejected: bool = False
    """Its orphaned results were rejected: no more are accepted."""
    orphan_reports: set[int] = field(default_factory=set)
    """Sequence numbers of reports of orphaned results: they may come twice."""
    count_test: CountTest = field(default_factory=CountTest)

    @property
    def power(self) -> float:
        """Integers a second of all its slots."""
        return self.sizer.rate * self.slots

    def estimate_unreported(self, until_ns: int) -> int:
        """Expected integers searched since the last report, if the worker vanished within `until_ns` of it.

        Reports leave out the slices that are being searched.
        """
        if not self.sizer.rate:
            return INTEGERS_MAX
        return int(self.power * (until_ns + SLICE_NS) / 2 / SECOND)

    def list_team(self) -> tuple[NodeId, ...]:
        """List peers that could search its next leases."""
        return self.team or (self.node,)

    def add_late_lease(self, now: int, granted_at: int) -> None:
        """Count a failure. One stall delays all the leases that a worker holds, so together they count once."""
        if granted_at >= self.revoked_at:
            self.failures += 1
            self.revoked_at = now

    def add_orphan_report(self, sequence: int) -> bool:
        """Remember a report of orphaned results. Return whether it is new."""
        if sequence in self.orphan_reports:
            return False
        self.orphan_reports.add(sequence)
        if len(self.orphan_reports) > ORPHAN_REPORTS_MAX:
            self.orphan_reports.discard(min(self.orphan_reports))
        return True

    def restart(self, incarnation: int) -> None:
        """Note that the worker has restarted. That may have fixed its failures, but does not excuse cheating."""
        self.incarnation = incarnation
        self.request = -1
        self.granted = ()
        self.orphan_reports = set()
        self.is_lost = False
        self.failures = 0
        if not self.accused:
            self.banned = ""


class WorkerRecords:
    """The records by node. `trust` is what earlier jobs have shown of the workers.

    As a collection it holds the workers that ask for leases themselves. `find_author` and `list_authors` also see the
    subworkers of trusted hubs. A node that is both has one record.
    """

    def __init__(self, trust: Mapping[NodeId, Trust]) -> None:
        self._trust = trust
        self._records: dict[NodeId, WorkerRecord] = {}
        self._below_hubs: dict[NodeId, WorkerRecord] = {}
        """Authors that have never asked for a lease here, oldest first."""
        self._subworker_count = 0
        self._power = 0.0
        self._power_until = -1
        self._forgotten_tested = self._forgotten_credit = 0

    def __iter__(self) -> Iterator[WorkerRecord]:
        return iter(self._records.values())

    def __len__(self) -> int:
        return len(self._records)

    def __getitem__(self, node: NodeId) -> WorkerRecord:
        return self._records[node]

    def __contains__(self, node: NodeId) -> bool:
        return node in self._records

    def get(self, node: NodeId) -> WorkerRecord | None:
        """Return the record of that node, if there is one."""
        return self._records.get(node)

    def add(self, node: NodeId, incarnation: int, sizer: ChunkSizer) -> WorkerRecord:
        """Add a new worker. It keeps the record that it had below a hub."""
        record = self._below_hubs.pop(node, None)
        if record is None:
            record = WorkerRecord(node, incarnation, sizer, self._trust.get(node, STRANGER))
        record.incarnation = incarnation
        self._records[node] = record
        return record

    def find_author(self, node: NodeId) -> WorkerRecord | None:
        """Return the record of a worker or of a trusted hub's subworker, if there is one."""
        return self._records.get(node) or self._below_hubs.get(node)

    def list_authors(self) -> list[WorkerRecord]:
        """List the records of workers and of trusted hubs' subworkers."""
        return [*self._records.values(), *self._below_hubs.values()]

    def add_subworker(self, node: NodeId, sizer: ChunkSizer) -> WorkerRecord:
        """Add a subworker that a trusted hub has named."""
        record = WorkerRecord(node, 0, sizer, self._trust.get(node, STRANGER))
        self._below_hubs[node] = record
        return record

    def make_room_for_subworker(self) -> NodeId | None:
        """If there is no room, forget the oldest subworker, a banned one last; return its name. Its counts stay."""
        if len(self._below_hubs) < WORKERS_PER_JOB_MAX:
            return None
        records = self._below_hubs.values()
        oldest = next((record for record in records if not record.banned), next(iter(records)))
        del self._below_hubs[oldest.node]
        self._forgotten_tested += oldest.tested
        self._forgotten_credit += oldest.credit
        return oldest.node

    def add_credit(
        self, record: WorkerRecord, spans: list[Span], subworkers: Sequence[SubworkerInterval]
    ) -> None:
        """Credit verified spans. By naming subworkers a worker can only give its own credit away."""
        count = sum(stop - start for start, stop in spans)
        record.credit += count
        record.own_work += count
        if not subworkers:
            return
        unclaimed = IntervalSet(spans)
        for interval in subworkers:
            node = NodeId(interval.node)
            if node in (record.node, OTHERS):
                continue
            is_new = node not in record.subworkers
            if is_new and self._subworker_count >= SUBWORKERS_CREDITED_MAX:
                continue
            if claimed := sum(stop - start for start, stop in unclaimed.remove(*interval.span)):
                self._subworker_count += is_new
                record.subworkers[node] = record.subworkers.get(node, 0) + claimed
                record.own_work -= claimed

    def share_credit(self, unconfirmed: Mapping[NodeId, int]) -> Counter[NodeId]:
        """Return the credit of workers and their subworkers, without each worker's `unconfirmed` integers."""
        shares: Counter[NodeId] = Counter()
        for record in self.list_authors():
            credit = record.credit - unconfirmed.get(record.node, 0)
            if record.subworkers:
                shares.update(split({record.node: record.own_work, **record.subworkers}, credit))
            else:
                shares[record.node] += credit
        return shares

    def forget_absent(self, present: Collection[NodeId]) -> NodeId | None:
        """Forget one worker that has left and whose record is not needed; return its name. The totals keep its work."""
        for record in self:
            is_needed = record.leases or record.banned or record.orphan_reports or record.subworkers
            if record.node not in present and not is_needed:
                del self._records[record.node]
                self._forgotten_tested += record.tested - record.passed_on
                self._forgotten_credit += record.credit
                return record.node
        return None

    def find_changed_trust(self) -> list[tuple[NodeId, Trust]]:
        """List the workers whose trust this job has changed."""
        before = self._trust
        return [
            (record.node, record.trust)
            for record in self.list_authors()
            if record.trust != before.get(record.node, STRANGER)
        ]

    def power(self, now: int) -> float:
        """Return the integers a second of all workers that hold leases."""
        if now >= self._power_until or len(self) <= SMALL:
            self._power = sum(record.power for record in self if record.leases)
            self._power_until = now + POWER_NS
        return self._power

    def list_views(self) -> tuple[WorkerView, ...]:
        """List what users see of each worker and subworker; the last one sums up those that were forgotten."""
        credit = self.share_credit({})
        authors = self.list_authors()
        tested: Counter[NodeId] = Counter()
        for record in authors:
            tested[record.node] += record.tested - record.passed_on - sum(record.subworkers.values())
            tested.update(record.subworkers)
        views = [
            WorkerView(
                record.node,
                tested[record.node],
                record.sizer.rate,
                len(record.leases),
                credit[record.node],
                record.trust.correct.lower,
            )
            for record in authors
        ]
        only_credited = [node for node in tested if self.find_author(node) is None]
        views += [WorkerView(node, tested[node], 0.0, 0, credit[node]) for node in only_credited]
        if self._forgotten_tested:
            views.append(WorkerView(OTHERS, self._forgotten_tested, 0.0, 0, self._forgotten_credit))
        return tuple(views)
