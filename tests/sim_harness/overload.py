"""Simulates three trackers and their peers on slow machines with keys, some of which get no CPU for a minute.

Faults: the seed chooses who is starved: most trackers, and any number of peers.
The others may seek a coordinator that does not answer, as during a search.
Invariants: meanwhile the peers with CPU repeat few handshakes with each other. Within `RECOVERY_NS` afterwards there is
a leader whose roster has all peers, and it stays so.
"""

import random
from collections import Counter
from collections.abc import Container
from dataclasses import dataclass
from functools import partial

from tests.sim_harness.scenario import ScenarioOutcome, report_failure
from tests.sim_harness.tracked_volunteers import TRACKERS, boot_tracker
from zlb.core.config import PeerConfig
from zlb.core.ids import Endpoint, NodeId
from zlb.core.limits import MS, SECOND
from zlb.core.message import Message
from zlb.core.work import Record
from zlb.nodes.peer import Peer
from zlb.nodes.tracker import Tracker
from zlb.sim.engine.cpu import Cpu
from zlb.sim.engine.faults import stream
from zlb.sim.engine.protocol_thread import ProtocolThread
from zlb.sim.engine.world import SimulatedMachine, World, WorldObserver
from zlb.wire.messages import Hello

PEERS = 40
SLOWDOWN = 15.0
"""Multiplies the CPU time of each message. So the trackers are about as busy as with 600 peers."""
SETTLE_NS, STARVED_NS, RECOVERY_NS, STABLE_NS = 20 * SECOND, 60 * SECOND, 15 * SECOND, 10 * SECOND
LOOK_NS = 250 * MS
CODED_EVERY = 100
HELLOS_PER_S_MAX = 0.5
"""What a peer may send to those that answer: about one HELLO in a period, and some for new links."""


@dataclass(frozen=True, slots=True)
class OverloadOutcome(ScenarioOutcome):
    recovery_ns: int

    def details(self) -> list[str]:
        return [f"recovered in {self.recovery_ns / SECOND:.2f}s"]


class RegisteredGrid(WorldObserver):
    """Listening peers that know the first of them and the trackers, as after an invitation."""

    def __init__(self, seed: int, peers: int, slowdown: float = 1.0) -> None:
        self.world = World(seed, None, lambda node, event: None, CODED_EVERY)
        self.world.observer = self
        self.received: list[tuple[NodeId, NodeId, Message]] = []
        """Each message with its sender and its receiver."""
        self.peers = {NodeId(f"p{number}"): Endpoint(f"tcp://10.0.0.{number}:1") for number in range(peers)}
        for name, endpoint in TRACKERS.items():
            self.world.add(name, partial(boot_tracker, name), partial(Cpu, 0, 1.0, {}), endpoint)
        starts = stream(seed, "starts")
        for name, endpoint in self.peers.items():
            self.world.add(
                name, partial(self._boot_peer, name), partial(Cpu, 1, 1.0, {}), endpoint, starts=False
            )
            self.world.start(starts.randrange(5 * SECOND), name)
        for machine in self.world.machines.values():
            machine.thread = ProtocolThread(slowdown, has_keys=True)

    def _boot_peer(self, name: NodeId, incarnation: int, _disk: list[Record], rng: random.Random) -> Peer:
        hub = next(iter(self.peers.values()))
        dialled = [endpoint for endpoint in (hub, *TRACKERS.values()) if endpoint != self.peers[name]]
        config = PeerConfig(trackers=len(TRACKERS), measure_kernel="")
        return Peer(name, incarnation, self.peers[name], "", dialled, config, rng, {})

    def on_message(self, machine: SimulatedMachine, src: NodeId, message: Message) -> None:
        self.received.append((src, machine.name, message))

    def pass_time(self, ns: int) -> None:
        """`received` then has the messages of this time."""
        self.received.clear()
        self.world.run(self.world.now + ns)

    def count_kinds(self, senders: Container[str], receivers: Container[str]) -> Counter[type]:
        return Counter(
            type(message) for src, to, message in self.received if src in senders and to in receivers
        )

    def find_leader(self) -> Tracker | None:
        trackers = [self.world.machines[name].node for name in TRACKERS]
        return next(
            (node for node in trackers if isinstance(node, Tracker) and node.duties is not None), None
        )

    @property
    def is_whole(self) -> bool:
        leader = self.find_leader()
        return leader is not None and leader.registry.peers.keys() == self.peers.keys()

    def seek(self, name: NodeId, coordinator: str) -> None:
        peer = self.world.machines[name].node
        assert isinstance(peer, Peer)
        peer.neighbours.seek([coordinator])

    def starve(self, names: list[NodeId]) -> None:
        for name in names:
            self.world.machines[name].paused_until = self.world.now + STARVED_NS
        self.pass_time(STARVED_NS)

    def measure_recovery_ns(self) -> int:
        """Return when the grid was last seen without a leader or a peer. At first, an old roster may look whole."""
        began = troubled_at = self.world.now
        while self.world.now < began + RECOVERY_NS + STABLE_NS:
            self.pass_time(LOOK_NS)
            if not self.is_whole:
                troubled_at = self.world.now
        return troubled_at - began


def run(seed: int) -> OverloadOutcome:
    rng = stream(seed, "overload")
    grid = RegisteredGrid(seed, PEERS, SLOWDOWN)
    starved = [
        *rng.sample(list(TRACKERS), rng.randint(2, 3)),
        *rng.sample(list(grid.peers), rng.randint(0, PEERS)),
    ]
    with report_failure(grid.world, starved):
        grid.pass_time(SETTLE_NS)
        assert grid.is_whole, "the grid has not formed"
        working = [name for name in grid.peers if name not in starved]
        for name in working if rng.random() < 0.5 else ():
            grid.seek(name, "busy-coordinator")
        grid.starve(starved)
        hellos = grid.count_kinds(working, working)[Hello]
        assert hellos <= HELLOS_PER_S_MAX * len(working) * STARVED_NS / SECOND, f"{hellos} HELLOs"
        recovery_ns = grid.measure_recovery_ns()
        assert recovery_ns <= RECOVERY_NS, f"no leader or no whole roster {recovery_ns / SECOND} s later"
    return OverloadOutcome.from_world(grid.world, recovery_ns=recovery_ns)
