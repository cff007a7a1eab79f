"""The duties of a leading tracker, without Raft or a bus."""

import itertools
from dataclasses import dataclass, field

from zlb.core.ids import NodeId
from zlb.core.load import Load
from zlb.core.work import StopRule
from zlb.protocols.tracker.commands import (
    Command,
    Submit,
    pack,
    unpack_result,
)
from zlb.protocols.tracker.leader_duties import LeaderDuties
from zlb.protocols.tracker.registry import Registry
from zlb.wire.tracker_messages import Beat

AT = "tcp://127.0.0.1:7001"


@dataclass
class Throne:
    """A leader and the registry it reads."""

    registry: Registry = field(default_factory=Registry)
    loads: dict[NodeId, Load] = field(default_factory=dict)
    now: int = 0
    log_time: itertools.count = field(default_factory=itertools.count)  # type: ignore[type-arg]

    def __post_init__(self) -> None:
        self.duties = LeaderDuties(
            NodeId("t1"), self.registry, lambda now: self.loads, may_coordinate=lambda *_: True
        )

    def beat(self, node: str, incarnation: int = 1, listen: str = AT, slots: int = 1) -> None:
        self.duties.on_beat(self.now, Beat(node, incarnation, listen, slots))

    def commit(self, *commands: Command) -> None:
        """The log holds them: what they say is so, or the leader hears that it is not."""
        for command in commands:
            ok, _ = unpack_result(self.registry.apply(next(self.log_time), pack(command)))
            if not ok:
                self.duties.on_denied(command)

    def proposals(self) -> list[Command]:
        return self.duties.propose(self.now)

    def settle(self) -> list[Command]:
        """Commit what is proposed until nothing is."""
        seen: list[Command] = []
        while proposals := self.proposals():
            seen += proposals
            self.commit(*proposals)
        return seen

    def submit(self, *jobs: str) -> None:
        self.commit(*(Submit(job, "", "", "k", b"", ((0, 100),), StopRule.ALL, 0) for job in jobs))

    def coordinators(self) -> list[str]:
        return [entry.coordinator for entry in self.registry.open_jobs.values()]
