"""Simulates a feed with thousands of sinks in a pull tree, which join, leave and die."""

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import NamedTuple, cast

from msgspec.structs import replace

from zlb.core.config import FeedConfig
from zlb.core.events import Event, FeedUpdated, Notice
from zlb.core.ids import Endpoint, NodeId
from zlb.core.limits import MS, SECOND
from zlb.nodes.feed import FeedNode
from zlb.protocols.feeds.pull_sink import FeedSink
from zlb.protocols.feeds.pull_source import FeedSource
from zlb.sim.engine.cpu import Cpu
from zlb.sim.engine.faults import Faults, stream
from zlb.sim.engine.world import World

FEED = "temperature"
SOURCE = NodeId("source")
CODED_EVERY = 16
"""One message in 16 is encoded and decoded: the codec is tested elsewhere."""


def make_endpoint(node: str) -> Endpoint:
    """Return the endpoint at which the node `node` listens."""
    return Endpoint(f"inproc://{node}")


def least_depth(sinks: int, children: int) -> int:
    """Return the smallest depth of a tree with that many sinks if each node has at most `children` children."""
    depth, level, room = 0, 1, 0
    while room < sinks:
        depth, level = depth + 1, level * children
        room += level
    return depth


class Line(NamedTuple):
    """A notice of a node, and when it came, in ns."""

    at: int
    node: NodeId
    text: str

    def __str__(self) -> str:
        return f"{self.at / SECOND:8.3f} s  {self.node:<8}{self.text}"


@dataclass(slots=True)
class Arrival:
    """The arrival of an update at a sink: the sink's depth then, and the time since the update was published."""

    node: NodeId
    depth: int
    version: int
    took_ns: int


@dataclass(slots=True)
class FeedTree:
    """A source, and its sinks, which join and leave when methods are called. `faults` are those of the network."""

    seed: int
    config: FeedConfig
    faults: Faults | None = None
    delay_ns: int = MS // 10
    """The time that each message takes."""
    keeps: bool = True
    """Whether to record arrivals and notices."""
    arrivals: list[Arrival] = field(default_factory=list)
    said: list[Line] = field(default_factory=list)
    world: World = field(init=False)
    sinks: dict[NodeId, None] = field(default_factory=dict)
    """The present sinks, in the order in which they joined."""
    joined: int = 0
    on_event: Callable[[NodeId, Event], None] = lambda _node, _event: None

    def __post_init__(self) -> None:
        self.world = World(self.seed, self.faults, self._watch, CODED_EVERY)
        self.world.network.get_latency_ns = lambda _src, _receiver: self.delay_ns
        self._add(SOURCE, self.config, ())

    def _add(self, name: NodeId, config: FeedConfig, peers: tuple[Endpoint, ...]) -> None:
        def boot(incarnation: int, _records: object, _rng: object) -> FeedNode:
            rng = stream(self.seed, f"feed/{name}")
            tree = (
                FeedSink(name, incarnation, FEED, config, rng, peers)
                if peers
                else FeedSource(name, incarnation, FEED, config)
            )
            return FeedNode(name, incarnation, make_endpoint(name), (), tree, rng)

        self.world.add(name, boot, lambda: Cpu(1, 1.0, {}), make_endpoint(name), returns=False)

    def join(self, period_ns: int | None = None, name: str = "") -> NodeId:
        """Add a sink, which knows the endpoint of the source. Return its id."""
        self.joined += 1
        node = NodeId(name or f"s{self.joined}")
        config = self.config if period_ns is None else replace(self.config, period_ns=period_ns)
        self._add(node, config, (make_endpoint(SOURCE),))
        self.sinks[node] = None
        return node

    def leave(self, node: NodeId) -> None:
        """Let a sink stop in good order."""
        del self.sinks[node]
        self.world.call(self.world.now, node, lambda one, now: one.on_stop(now))

    def kill(self, node: NodeId) -> None:
        """Let a sink crash."""
        del self.sinks[node]
        self.world.crash(self.world.machines[node])

    def publish(self, value: bytes) -> None:
        """Publish a new value now."""
        now = self.world.now
        self.world.call(now, SOURCE, lambda one, at: one.on_publish(at, value, at))

    def run(self, duration_ns: int) -> None:
        """Simulate that much time."""
        self.world.run(self.world.now + duration_ns)

    def node(self, name: NodeId) -> FeedNode:
        """Return the node called `name`."""
        return cast(FeedNode, self.world.machines[name].node)

    def tree(self, name: NodeId) -> FeedSink:
        """Return the part of a sink that keeps its place in the tree."""
        return cast(FeedSink, self.node(name).tree)

    def depths(self) -> dict[NodeId, int]:
        """Return the depth of each sink that gets the feed, following parents' lists of children."""
        found, level = {SOURCE: 0}, [SOURCE]
        while level:
            below = [
                (child, found[node] + 1) for node in level for child in self.node(node).tree.children.by_node
            ]
            level = [child for child, _ in below if child in self.sinks and child not in found]
            found |= {child: depth for child, depth in below if child in self.sinks and child not in found}
        del found[SOURCE]
        return found

    def is_minimal(self) -> bool:
        """Return whether all sinks are in the tree, and it has the smallest possible depth."""
        depths = self.depths()
        least = least_depth(len(self.sinks), self.config.children_max)
        return len(depths) == len(self.sinks) and max(depths.values(), default=0) <= least

    def settle(self, at_most_ns: int = 600 * SECOND, step_ns: int = SECOND) -> int:
        """Simulate until the tree is minimal. Return how long that took, in ns."""
        began = self.world.now
        while not self.is_minimal():
            assert self.world.now - began < at_most_ns, f"not minimal after {at_most_ns / SECOND:g} s"
            self.run(step_ns)
        return self.world.now - began

    def _watch(self, node: NodeId, event: Event) -> None:
        self.on_event(node, event)
        if not self.keeps:
            return
        match event:
            case FeedUpdated(version=version, published_ns=published_ns):
                took_ns = self.world.now - published_ns
                self.arrivals.append(Arrival(node, self.tree(node).depth, version, took_ns))
            case Notice(text):
                self.said.append(Line(self.world.now, node, text))
