"""A coordinator driven by hand, whose workers may fail or cheat."""

import random
from collections.abc import Iterable, Sequence

from tests.support.coordinators import emitted
from tests.support.hit_events import emitted_hits
from tests.support.link_facts import MEMBER
from zlb.core.config import CoordinatorConfig, Method
from zlb.core.effects import Effect
from zlb.core.events import JobEnded, WorkerAccused
from zlb.core.ids import JobId, NodeId, Span
from zlb.core.limits import MS, SECOND
from zlb.core.work import Oracle, SearchJob, StopRule
from zlb.protocols.search.coordinator.coordinator import Coordinator
from zlb.protocols.search.coordinator.ledger import Lease
from zlb.protocols.search.verification.trust import Trust
from zlb.wire.messages import (
    LeaseReport,
    TaskReport,
    TaskRequest,
    WireHit,
    WireInterval,
)

A, B, C, D = (NodeId(name) for name in "abcd")
SIZE, CHUNK = 1000, 100


def word(n: int) -> int:
    return n * 2654435761 % 2**32 >> 5


def digest(n: int) -> bytes | None:
    """Every multiple of 25 hits."""
    return bytes([n % 256]) if n % 25 == 0 else None


class Bench:
    """A coordinator whose workers are played here, all of them neighbours; they are honest unless told otherwise."""

    def __init__(
        self,
        verify: Method = Method.SHARES,
        nodes: Iterable[NodeId] = (A, B, C, D),
        rule: StopRule = StopRule.ALL,
        wanted: int = 0,
        size: int = SIZE,
        trust: dict[NodeId, Trust] | None = None,
        epoch: int = 0,
        **config: object,
    ) -> None:
        job = SearchJob(JobId("j"), "k", b"", ((0, size),), rule, wanted)
        settings = CoordinatorConfig(
            **{"verify": verify, "chunk_count": CHUNK, "remembers": True, "rows": True, **config}  # type: ignore[arg-type]
        )
        oracle = Oracle(digest, word)
        self.core = Coordinator(
            NodeId("me"), 1, job, oracle, settings, random.Random(1), epoch=epoch, trust=trust, links=MEMBER
        )
        self.now, self.sequence, self.effects = 0, 0, self.core.on_start(0)
        for node in nodes:
            self.core.on_neighbour(0, node)

    @property
    def workers(self):  # type: ignore[no-untyped-def]
        return self.core.supervisor.workers

    def do(self, effects: list[Effect]) -> list[Effect]:
        self.effects += effects
        self.core.ledger.check()
        return effects

    def lease(self, node: NodeId, want: int = 1, incarnation: int = 1, **fields: object) -> list[Lease]:
        self.sequence += 1
        request = TaskRequest("j", incarnation, self.sequence, want, 0.0, True, self.core.epoch, **fields)
        before = set(self.core.ledger.leases)
        self.do(self.core.on_lease_request(self.now, node, request))
        return [lease for key, lease in self.core.ledger.leases.items() if key not in before]

    def part(
        self,
        lease: Lease,
        *spans: Span,
        ended: bool = True,
        hits: Sequence[int] | None = None,
        skips: bool = False,
        **changes: object,
    ) -> LeaseReport:
        """News of a lease, of all of it unless told otherwise."""
        spans = spans or (lease.span,)
        checker, patterns = self.core.supervisor.sample_checker, lease.sample_request.patterns
        told = [n for span in spans for n in range(*span) if digest(n)] if hits is None else hits
        samples = tuple(
            tuple(n for span in spans for n in range(*span) if checker.is_sample(pattern, n) and not skips)
            for pattern in patterns
        )
        about = {"error": "", "busy_ns": MS, "samples": samples, **changes}
        done = tuple(WireInterval(start, stop - start) for start, stop in spans if start < stop)
        reported = tuple(WireHit(n, digest(n) or b"?") for n in told)
        return LeaseReport(lease.id, ended, done, reported, **about)  # type: ignore[arg-type]

    def report(self, node: NodeId, *parts: LeaseReport, incarnation: int = 1) -> list[Effect]:
        self.sequence += 1
        report = TaskReport("j", incarnation, self.sequence, parts, self.core.epoch)
        return self.do(self.core.on_lease_report(self.now, node, report))

    def work(self, node: NodeId, want: int = 1, **how: object) -> list[Lease]:
        """Ask for leases and do them all."""
        leases = self.lease(node, want)
        for lease in leases:
            self.report(node, self.part(lease, **how))  # type: ignore[arg-type]
        return leases

    def fail(self, node: NodeId, lease: Lease) -> list[Effect]:
        return self.report(node, LeaseReport(lease.id, True, (), (), 0, "boom"))

    def pass_time(self, seconds: int) -> None:
        """Keep every deadline for so long."""
        until = self.now + seconds * SECOND
        while self.core.deadline() <= until:
            self.now = self.core.deadline()
            self.do(self.core.on_tick(self.now))
        self.now = until

    def accused(self) -> list[NodeId]:
        return [event.node for event in emitted(self.effects, WorkerAccused)]

    def hits(self) -> list[int]:
        return [hit.n for hit in emitted_hits(self.effects)]

    def credit(self) -> int:
        return sum(hand.credit for hand in self.workers)

    def ended(self) -> JobEnded | None:
        ends = emitted(self.effects, JobEnded)
        assert len(ends) <= 1
        return ends[0] if ends else None


def spot(*nodes: NodeId, **config: object) -> tuple[Bench, Lease, Lease]:
    """A bench, a lease of `A` that is checked, and the one under which `B` searches a block of it again."""
    bench = Bench(Method.SPOT, nodes or (A, B, C, D), chunk_count=640, size=6400, **config)
    (lease,) = bench.work(A)
    (again,) = bench.lease(B)
    assert again.recheck and lease.span[0] <= again.span[0] < again.span[1] <= lease.span[1]
    return bench, lease, again


def bare(lease: int, *spans: Span, ended: bool = False, returned: Iterable[Span] = ()) -> LeaseReport:
    """What somebody tells that has searched nothing."""
    done, back = (
        tuple(WireInterval(start, stop - start) for start, stop in some) for some in (spans, returned)
    )
    return LeaseReport(lease, ended, done, (), 10**6, "", (), back)


def spot_bench(size: int = 6400, chunk: int = 640, **config: object) -> Bench:
    return Bench(Method.SPOT, chunk_count=chunk, size=size, **config)  # type: ignore[arg-type]
