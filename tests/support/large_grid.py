"""A simulated grid with a tracker and hundreds of peers."""

import random
from collections import Counter

from tests.support.replica_records import fold
from zlb.core.config import PeerConfig, RaftConfig
from zlb.core.effects import Effect
from zlb.core.ids import Endpoint, NodeId
from zlb.core.limits import SECOND
from zlb.core.message import Message
from zlb.core.node import Node
from zlb.core.replica import Configuration, Saved
from zlb.core.work import Record, StopRule
from zlb.nodes.client import Client
from zlb.nodes.peer import Peer
from zlb.nodes.tracker import Tracker
from zlb.protocols.tracker import commands
from zlb.protocols.tracker.cluster_start import make_first_snapshot
from zlb.sim.engine.cpu import Cpu
from zlb.sim.engine.faults import Faults
from zlb.sim.engine.known_hits import KnownHits
from zlb.sim.engine.world import SimulatedMachine, World, WorldObserver
from zlb.wire.messages import TaskTransfer
from zlb.wire.tracker_messages import AskKind, Roster

TRACKER, AT, CLIENT = NodeId("t"), Endpoint("tcp://10.0.0.1:1"), NodeId("c")
RATE = 1000.0
CODED_EVERY = 100
"""One message of this many passes the codec."""


class LargeGrid(WorldObserver):
    """Peers that know nothing but one tracker, and a client that submits jobs to it."""

    def __init__(self, peers: int, faults: Faults | None = None) -> None:
        self.world = World(1, faults, lambda _node, _event: None, CODED_EVERY)
        self.world.observer = self
        self.heard: Counter[NodeId] = Counter()
        """Messages that came, by receiver."""
        self.rosters = 0
        self.working: dict[NodeId, int] = {}
        """When each peer got its first lease."""
        self.coordinators: set[NodeId] = set()
        self.truths: dict[bytes, KnownHits] = {}
        self.world.add(TRACKER, _boot_tracker, lambda: Cpu(0, 1.0, {}), listen=AT, returns=False)
        self.peers = [NodeId(f"p{number}") for number in range(peers)]
        for number, name in enumerate(self.peers):
            self._add_peer(name, Endpoint(f"tcp://10.0.0.2:{1 + number}"))
        self.world.add(CLIENT, _boot_client, lambda: Cpu(0, 1.0, {}), returns=False)
        self.run(3.5)  # half a second from heartbeats, which bring a roster, too

    def on_message(self, machine: SimulatedMachine, src: NodeId, message: Message) -> None:
        """Count it."""
        self.heard[machine.name] += 1
        self.rosters += isinstance(message, Roster)
        if isinstance(message, TaskTransfer) and message.leases:
            self.working.setdefault(machine.name, self.world.now)
            self.coordinators.add(src)

    def run(self, seconds: float) -> None:
        """Let time pass."""
        self.world.run(self.world.now + int(seconds * SECOND))

    def submit(self, job: str) -> None:
        """Have the tracker give a job to some peer, with a minute of work for everybody."""
        self.truths[job.encode()] = KnownHits([])
        spans = ((0, int(60 * RATE) * len(self.peers)),)
        command = commands.Submit(job, "", job, "sha256", job.encode(), spans, StopRule.ALL, 0)

        def ask(client: Client, now: int) -> list[Effect]:
            client.tracker_client.ask(now, AskKind.COMMAND, commands.pack(command))
            return client.tracker_client.flush()

        self.world.call(self.world.now, CLIENT, ask)

    def _add_peer(self, name: NodeId, at: Endpoint) -> None:
        def boot(incarnation: int, _kept: list[Record], rng: random.Random) -> Node:
            config, rates = PeerConfig(measure_kernel=""), {"sha256": RATE}
            about = name, incarnation, at, at, [AT], config, rng, rates
            return Peer(*about, lambda _kernel, params, _spans: self.truths[params].oracle)

        self.world.add(name, boot, lambda: Cpu(1, RATE, self.truths), listen=at, returns=False)


def _boot_tracker(incarnation: int, _kept: list[Record], rng: random.Random) -> Node:
    saved = fold(Saved(), make_first_snapshot(Configuration((TRACKER,)), "1"))
    return Tracker(TRACKER, incarnation, AT, "zlb", {TRACKER: AT}, saved, RaftConfig(), rng)


def _boot_client(incarnation: int, _kept: list[Record], rng: random.Random) -> Node:
    return Client(CLIENT, incarnation, [AT], rng)
