"""Simulates how peers find each other, and which of them are linked while others join or the network fails."""

import random
from collections import Counter
from collections.abc import Collection, Iterable, Sequence

from zlb.core.config import GossipConfig, NeighboursConfig, PeerConfig
from zlb.core.events import SILENT, Event, NeighbourLost
from zlb.core.ids import Endpoint, NodeId
from zlb.core.limits import SECOND
from zlb.core.node import Node
from zlb.core.work import Record
from zlb.nodes.peer import Peer
from zlb.sim.engine.cpu import Cpu
from zlb.sim.engine.world import World

PERIOD_NS = SECOND
"""A fixed time between two reports of a peer, for which detection times can be calculated. Production uses 0.5 s, and
1.5 s while it is idle."""
CODED_EVERY = 100
"""One of this many messages is encoded and decoded."""


class MembershipSimulation:
    """Peers without work. Peer number i knows the endpoints of the peers `known[i]` at the start."""

    def __init__(
        self,
        known: Sequence[Iterable[int]],
        links: int = PeerConfig().links,
        seed: int = 1,
        neighbours: NeighboursConfig | None = None,
    ) -> None:
        self.accusers: Counter[NodeId] = Counter()
        """How often each peer has taken a silent neighbour for dead."""
        self.accusations: list[tuple[int, NodeId]] = []
        """For each time, when that was, and the silent neighbour."""
        self.world = World(seed, None, self._on_event, CODED_EVERY)
        self.names = [NodeId(f"p{number}") for number in range(len(known))]
        endpoints = [Endpoint(f"tcp://10.0.0.1:{1 + number}") for number in range(len(known))]
        gossip = GossipConfig(period_ns=PERIOD_NS, idle_period_ns=PERIOD_NS)
        config = PeerConfig(neighbours or NeighboursConfig(), links, gossip, measure_kernel="")
        for name, at, others in zip(self.names, endpoints, known, strict=True):

            def boot(
                incarnation: int,
                _kept: list[Record],
                rng: random.Random,
                name: NodeId = name,
                at: Endpoint = at,
                dialled: Sequence[Endpoint] = tuple(endpoints[other] for other in others),
            ) -> Node:
                return Peer(name, incarnation, at, at, dialled, config, rng, {})

            self.world.add(name, boot, lambda: Cpu(1, 1.0, {}), listen=at)

    def run(self, seconds: float) -> None:
        """Simulate that much time."""
        self.world.run(self.world.now + int(seconds * SECOND))

    def _on_event(self, node: NodeId, event: Event) -> None:
        if isinstance(event, NeighbourLost) and event.reason == SILENT:
            self.accusers[node] += 1
            self.accusations.append((self.world.now, event.node))

    def links_of(self, name: NodeId) -> Collection[NodeId]:
        """Return the nodes that a peer is linked with; none if it is down."""
        node = self.world.machines[name].node
        return node.neighbours.linked if isinstance(node, Peer) else ()

    def separate(self, half: Collection[NodeId]) -> None:
        """Begin a partition between `half` and the others. If `half` is empty, it ends."""
        apart = frozenset(half)
        self.world.network.is_cut = lambda src, receiver: (src in apart) != (receiver in apart)
