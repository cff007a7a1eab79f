"""A coordinator, messages for it, and filters for its effects."""

import random
from collections.abc import Callable

from tests.support.link_facts import MEMBER
from zlb.core.config import CoordinatorConfig
from zlb.core.effects import Effect, Emit, Send
from zlb.core.ids import JobId, NodeId, Span
from zlb.core.limits import MS
from zlb.core.work import Oracle, SearchJob, StopRule
from zlb.protocols.search.coordinator.coordinator import Coordinator
from zlb.protocols.search.coordinator.lease_server import LinkFacts
from zlb.wire.messages import (
    LeaseReport,
    TaskReport,
    TaskRequest,
    TaskTransfer,
    WireHit,
    WireInterval,
)

A, B, C = NodeId("a"), NodeId("b"), NodeId("c")
CONFIG = CoordinatorConfig(chunk_count=10)


def digest(n: int) -> bytes | None:
    """Every multiple of 7 hits."""
    return bytes([n % 256]) if n % 7 == 0 else None


def coordinator(
    rule: StopRule = StopRule.ALL,
    wanted: int = 0,
    spans: tuple[Span, ...] = ((1, 101),),
    config: CoordinatorConfig = CONFIG,
    check: Callable[[int], bytes | None] = digest,
    epoch: int = 0,
    links: LinkFacts = MEMBER,
) -> Coordinator:
    job = SearchJob(JobId("j"), "k", b"\x80", spans, rule, wanted)
    core = Coordinator(
        NodeId("me"), 1, job, Oracle(check), config, random.Random(1), epoch=epoch, links=links
    )
    assert core.on_start(0) == []
    return core


def request(sequence: int = 1, want: int = 1, incarnation: int = 1, rate: float = 0.0) -> TaskRequest:
    return TaskRequest("j", incarnation, sequence, want, rate, True)


def part(
    lease: int, start: int, stop: int, ended: bool = False, hits: list[int] | None = None
) -> LeaseReport:
    """News of a lease: all of `[start, stop)` is done, with the hits it has unless told otherwise."""
    found = [n for n in range(start, stop) if digest(n)] if hits is None else hits
    done = (WireInterval(start, stop - start),) if start < stop else ()
    return LeaseReport(lease, ended, done, tuple(WireHit(n, digest(n) or b"?") for n in found), MS, "")


def report(*parts: LeaseReport, sequence: int = 2, incarnation: int = 1) -> TaskReport:
    return TaskReport("j", incarnation, sequence, parts)


def lease(
    core: Coordinator, node: NodeId, sequence: int = 1, want: int = 1, now: int = 0
) -> list[tuple[int, int, int]]:
    """(lease, start, stop) of what `node` gets."""
    (transfer,) = sent(core.on_lease_request(now, node, request(sequence, want)), TaskTransfer)
    return [(grant.lease, *grant.span) for grant in transfer.leases]


def sent(effects: list[Effect], kind: type) -> list:  # type: ignore[type-arg]
    return [
        effect.message for effect in effects if isinstance(effect, Send) and isinstance(effect.message, kind)
    ]


def emitted(effects: list[Effect], kind: type) -> list:  # type: ignore[type-arg]
    return [effect.event for effect in effects if isinstance(effect, Emit) and isinstance(effect.event, kind)]
