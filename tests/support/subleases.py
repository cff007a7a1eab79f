"""A worker that subleases, driven by hand."""

import itertools
from dataclasses import dataclass, field

from tests.support.link_facts import MEMBER
from zlb.core.config import WorkerConfig
from zlb.core.effects import Effect, Emit, Publish, Run, Send
from zlb.core.events import Notice
from zlb.core.ids import JobId, NodeId, RunId
from zlb.core.limits import MS
from zlb.core.work import Hit, Oracle, Searched, SearchRange
from zlb.protocols.search.worker.worker import Worker, knows_any_kernel
from zlb.wire.codec import decode, encode
from zlb.wire.messages import (
    JobAdvert,
    JobSpec,
    LeaseGrant,
    LeaseReport,
    TaskAck,
    TaskReport,
    TaskRequest,
    TaskTransfer,
    WireHit,
    WireInterval,
    WirePattern,
)

C, D, K, L, W = map(NodeId, "cdklw")
"""Who coordinates, another who passes the job on, two children, and us."""
J = JobId("j")
SPEC = JobSpec("k", b"", 0)
HITS = {1010: b"d", 10: b"d"}
EVERY_8TH = WirePattern(7, 3)
HALF = WirePattern(1, 1)


@dataclass
class Bench:
    """A worker of one slot, what it has sent to whom, and what it has published."""

    epoch: int = 0
    now: int = 0
    incarnation: int = 1
    spec: JobSpec = SPEC
    sent: list[tuple[str, object]] = field(default_factory=list)
    published: list[tuple[int, JobAdvert]] = field(default_factory=list)
    out: dict[RunId, SearchRange] = field(default_factory=dict)
    notices: list[str] = field(default_factory=list)
    sequence: itertools.count[int] = field(default_factory=lambda: itertools.count(100))

    def __post_init__(self) -> None:
        oracle = Oracle(HITS.get, lambda n: n)
        config = WorkerConfig(slots=1)
        self.core = Worker(
            W,
            self.incarnation,
            config,
            itertools.count(),
            checker=lambda *_about: oracle,
            links=MEMBER,
            knows_kernel=knows_any_kernel,
        )
        self.core.rates["k"] = 1000.0
        for node in (C, K):
            self.core.on_neighbour(0, node)

    def do(self, effects: list[Effect] | None) -> list[tuple[str, object]]:
        assert effects is not None
        sent = [(str(e.to), decode(encode(e.message))) for e in effects if isinstance(e, Send)]
        for effect in effects:
            match effect:
                case Run(run_id, SearchRange() as search):
                    self.out[run_id] = search
                case Publish(JobAdvert() as advert):
                    self.published.append((self.now, advert))
                case Emit(Notice(text)):
                    self.notices.append(text)
        self.sent += sent
        return sent

    def tick(self, ns: int = 0) -> list[tuple[str, object]]:
        """Keep every deadline of the next `ns`."""
        until, sent = self.now + ns, []
        while True:
            self.now = min(max(self.core.deadline(), self.now), until)
            sent += self.do(self.core.on_tick(self.now))
            if self.now == until:
                return sent + self.do(self.core.on_tick(self.now))

    def hear(
        self,
        node: str = "c",
        ancestors: tuple[str, ...] = (),
        unleased: int = 9,
        job: str = "j",
        epoch: int = -1,
    ) -> None:
        epoch = self.epoch if epoch < 0 else epoch
        advert = JobAdvert(node, 1, 1, job, "k", unleased, epoch, 5, ancestors)
        self.do(self.core.on_job_advert(self.now, advert))

    def hold(self, *grants: LeaseGrant, job: str = "j", **about: tuple[str, ...]) -> None:
        """Hear of a job, ask for leases and get them."""
        self.hear(job=job, **about)  # type: ignore[arg-type]
        self.core.on_tick(self.now)
        waiting = self.core._jobs[JobId(job)].request
        assert waiting is not None
        transfer = TaskTransfer(job, waiting.message.sequence, grants, self.spec)
        self.do(self.core.on_lease_transfer(self.now, C, transfer))

    def ask(
        self, child: NodeId = K, want: int = 1, rate: float = 1000.0, incarnation: int = 1
    ) -> TaskTransfer:
        """A child asks, and is answered."""
        request = TaskRequest("j", incarnation, next(self.sequence), want, rate, False, self.epoch)
        sent = self.do(self.core.on_subworker(self.now, child, request))
        (transfer,) = [message for to, message in sent if to == child]
        assert isinstance(transfer, TaskTransfer)
        return transfer

    def tell(
        self, *parts: LeaseReport, child: NodeId = K, sequence: int | None = None
    ) -> list[tuple[str, object]]:
        """A child reports."""
        number = next(self.sequence) if sequence is None else sequence
        return self.do(self.core.on_subworker(self.now, child, TaskReport("j", 1, number, parts, self.epoch)))

    def up(self, ns: int = 25 * MS) -> TaskReport:
        """What goes up next."""
        (report,) = [m for to, m in self.tick(ns) if isinstance(m, TaskReport) and to == "c"]
        return report

    def ack(self, report: TaskReport, kept: bool = True, src: NodeId = C) -> list[tuple[str, object]]:
        return self.do(self.core.on_lease_ack(self.now, src, TaskAck("j", report.sequence, kept)))

    def finish(self, run_id: int) -> None:
        search = self.out.pop(RunId(run_id))
        hits = tuple(Hit(n, HITS[n]) for n in HITS if search.start <= n < search.stop)
        samples = tuple(
            tuple(n for n in range(search.start, search.stop) if n & p.mask == p.value)
            for p in search.patterns
        )
        outcome = Searched(search.stop, hits, (search.stop - search.start) * MS, samples)
        self.do(self.core.on_done(self.now, RunId(run_id), outcome))

    @property
    def todo(self) -> list[tuple[int, int]]:
        return [span for lease in self.core._jobs[J].leases.values() for span in lease.todo]


def bench(*patterns: WirePattern, **about: int) -> Bench:
    """Two leases of 1000 held, of which our own slot has [0, 200)."""
    made = Bench(**about)
    made.hold(LeaseGrant(0, 1000, 1, patterns), LeaseGrant(1000, 1000, 2, patterns))
    return made


def part(
    grant: LeaseGrant, *hits: int, count: int | None = None, at: int = 0, samples: tuple[tuple[int, ...], ...] = (),
    error: str = "", ended: bool | None = None,
) -> LeaseReport:  # fmt: skip
    """What a child says of a sublet: by default that all of it is done."""
    count = grant.count - at if count is None else count
    start, whole = grant.start + at, at + count == grant.count
    told = tuple(WireHit(n, HITS.get(n, b"x")) for n in hits)
    done = (WireInterval(start, count),) if count else ()
    over = whole if ended is None else ended
    return LeaseReport(grant.lease, over, done, told, count * MS, error, samples)


def spans(report: TaskReport) -> list[tuple[int, int, int]]:
    return [(p.lease, *done.span) for p in report.parts for done in p.done]


def acks(sent: list[tuple[str, object]]) -> list[tuple[str, int, bool]]:
    return [(to, m.sequence, m.kept) for to, m in sent if isinstance(m, TaskAck)]
