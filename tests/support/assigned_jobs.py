"""A peer's assigned jobs, with a real registry that answers when a test tells it to."""

import random
from dataclasses import dataclass, field

from tests.support.link_facts import MEMBER
from zlb.core.effects import Effect, Emit, Send
from zlb.core.events import Answered, Notice
from zlb.core.ids import JobId, NodeId
from zlb.core.limits import MS, SECOND
from zlb.core.message import Message
from zlb.core.work import Oracle, StopRule
from zlb.protocols.membership.cluster_identity import ClusterIdentity
from zlb.protocols.raft.sessions import Sessions
from zlb.protocols.search.coordinator.assigned_jobs import AssignedJobs
from zlb.protocols.tracker import commands as c
from zlb.protocols.tracker import queries
from zlb.protocols.tracker.client import TrackerClient
from zlb.protocols.tracker.registry import Registry
from zlb.protocols.tracker.roster import make_roster
from zlb.wire.messages import (
    LeaseReport,
    TaskReport,
    TaskRequest,
    TaskTransfer,
    WireHit,
    WireInterval,
)
from zlb.wire.tracker_messages import (
    Ask,
    AskKind,
    AskOutcome,
    Reply,
    TrackerReply,
    TrackerRequest,
)

ME, T, W, V = NodeId("me"), NodeId("t"), NodeId("w"), NodeId("v")
J = JobId("j")


def digest(n: int) -> bytes | None:
    """Every multiple of 7 hits."""
    return bytes([n % 256]) if n % 7 == 0 else None


def checker(kernel: str, _params: bytes, _spans: object) -> Oracle | str:
    return Oracle(digest) if kernel == "k" else f"no kernel {kernel}"


@dataclass
class Office:
    """A peer's coordinators, and the tracker they ask."""

    now: int = 0
    out: list[Effect] = field(default_factory=list)
    asks: list[Ask] = field(default_factory=list)
    """On their way to the tracker."""
    seen: list[c.Command] = field(default_factory=list)
    """What the log holds of theirs, in order."""
    registry: Registry = field(default_factory=Registry)

    def __post_init__(self) -> None:
        self.log = Sessions(self.registry, 3600 * SECOND)
        self.tracker_client = TrackerClient()
        self.core = AssignedJobs(ME, 1, checker, self.tracker_client, random.Random(1), links=MEMBER)
        self.do(self.tracker_client.on_tracker(0, T, ClusterIdentity("main")))
        for node in ("me", "v"):
            self.commit(c.Join(node, "tcp://127.0.0.1:1", 1, 1))

    def commit(self, *asked: c.Command) -> None:
        for command in asked:
            ok, why = c.unpack_result(self.registry.apply(self.now, c.pack(command)))
            assert ok, why

    def submit(
        self,
        stop: int = 101,
        rule: StopRule = StopRule.ALL,
        wanted: int = 0,
        kernel: str = "k",
        certified: bool = False,
    ) -> None:
        spans, more = ((1, stop - 1),), {"chunk_count": 10, "certified": certified}
        spec = c.Submit(J, "", "", kernel, b"", spans, rule, wanted, **more)  # type: ignore[arg-type]
        self.commit(spec, c.Assign(J, "me", 1))

    def roster(self) -> list[Effect]:
        """The registry's roster comes."""
        return self.do(self.core.on_roster(self.now, make_roster(self.registry, lambda *_: True)))

    def do(self, effects: list[Effect]) -> list[Effect]:
        for effect in effects:
            match effect:
                case Send(_, TrackerRequest(asks)):
                    self.asks += asks
                case Emit(Answered() as event):
                    assert self.core.on_answered(self.now, event)
                    self.do(self.core.flush())
                case _:
                    self.out.append(effect)
        return effects

    def tick(self, ns: int = 0) -> None:
        self.now += ns
        self.do(self.core.on_tick(self.now))
        self.do(self.tracker_client.on_tick(self.now))

    def answer(self) -> None:
        """The tracker answers what it was asked."""
        self.tick()
        asks, self.asks = self.asks, []
        for ask in asks:
            if ask.kind == AskKind.QUERY:
                result = queries.answer(self.registry, ask.payload)
            else:
                applied = self.log.apply(self.now, ask.payload)
                assert isinstance(applied, bytes)
                result = applied
            self.reply(ask, AskOutcome.DONE, result)

    def reply(self, ask: Ask, outcome: AskOutcome, payload: bytes = b"") -> None:
        reply = TrackerReply("t", "", (Reply(ask.number, int(outcome), payload),))
        self.do(self.tracker_client.on_tracker_reply(self.now, T, reply))

    def begin(self, **spec: object) -> None:
        """A job in our hands, begun."""
        self.submit(**spec)  # type: ignore[arg-type]
        self.roster()
        self.answer()

    def resume(self) -> None:
        """The roster comes, and the tracker answers until the job has begun, or was given up."""
        self.roster()
        self.answer()
        while J in self.core.jobs and self.core.coordinator(J) is None and self._asks_a_query():
            self.answer()

    def _asks_a_query(self) -> bool:
        self.tick()
        return any(ask.kind == AskKind.QUERY for ask in self.asks)

    def hear(self, message: Message, src: NodeId = W) -> list[Effect] | None:
        effects = self.core.on_message(self.now, src, message)
        return None if effects is None else self.do(effects)

    def lease(self, want: int = 1, src: NodeId = W, sequence: int = 1) -> list[tuple[int, int, int]]:
        effects = self.hear(TaskRequest(J, 1, sequence, want, 0.0, True, self.epoch), src) or []
        (transfer,) = [
            e.message for e in effects if isinstance(e, Send) and isinstance(e.message, TaskTransfer)
        ]
        return [(grant.lease, *grant.span) for grant in transfer.leases]

    def report(
        self, *leases: tuple[int, int, int], sequence: int = 9, src: NodeId = W
    ) -> list[Effect] | None:
        parts = []
        for lease, start, stop in leases:
            hits = tuple(WireHit(n, digest(n) or b"") for n in range(start, stop) if digest(n))
            parts.append(LeaseReport(lease, True, (WireInterval(start, stop - start),), hits, MS, ""))
        return self.hear(TaskReport(J, 1, sequence, tuple(parts), self.epoch), src)

    def told(self, kind: type[Message], to: NodeId | None = None) -> list[Message]:
        """Take out the messages of a kind."""
        sends = [
            effect for effect in self.out if isinstance(effect, Send) and isinstance(effect.message, kind)
        ]
        found = [send for send in sends if to in (None, send.to)]
        self.out = [effect for effect in self.out if effect not in found]
        return [send.message for send in found]

    @property
    def epoch(self) -> int:
        coordinator = self.core.coordinator(J)
        return 1 if coordinator is None else coordinator.epoch

    @property
    def notices(self) -> list[str]:
        return [e.event.text for e in self.out if isinstance(e, Emit) and isinstance(e.event, Notice)]

    @property
    def commands(self) -> list[str]:
        """Kinds of the commands that are on their way."""
        payloads = [
            c.msgspec.msgpack.decode(ask.payload)[2] for ask in self.asks if ask.kind == AskKind.COMMAND
        ]
        return [c.msgspec.msgpack.decode(payload)[0] for payload in payloads]
