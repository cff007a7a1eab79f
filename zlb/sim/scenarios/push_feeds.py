"""Simulates replicated servers that push a feed to sinks. Servers die, return, and share the sinks."""

from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import cast

from zlb.core.config import PushConfig
from zlb.core.effects import Effect
from zlb.core.events import Event, FeedTableChanged, FeedUpdated, Notice
from zlb.core.ids import Endpoint, NodeId
from zlb.core.limits import MS, SECOND
from zlb.nodes.push_feed import PushServerNode, PushSinkNode
from zlb.protocols.feeds.pull_source import Update
from zlb.protocols.feeds.push_server import PushServer
from zlb.protocols.feeds.push_sink import PushSink
from zlb.protocols.tracker import commands
from zlb.protocols.tracker.registry import Registry
from zlb.sim.engine.cpu import Cpu
from zlb.sim.engine.faults import Faults, stream
from zlb.sim.engine.world import World
from zlb.sim.scenarios.feeds import FEED, Line, make_endpoint

COMMIT_NS = 10 * MS
"""The time until an entry is in the trackers' log: a round trip, and a sync."""


@dataclass(slots=True)
class PushedFeed:
    """Servers that all read the same sensor, and their sinks. `faults` are those of the network."""

    seed: int
    servers: int
    config: PushConfig = field(default_factory=PushConfig)
    every_ns: int = SECOND
    """The time between two updates that sinks want."""
    faults: Faults | None = None
    delay_ns: int = MS // 10
    """The latency of each message."""
    version: int = 0
    published_at: dict[int, int] = field(default_factory=dict)
    """When each version was published, in ns."""
    said: list[Line] = field(default_factory=list)
    got: dict[NodeId, list[tuple[int, int]]] = field(default_factory=dict)
    """The updates of each sink: when they arrived, and their versions."""
    world: World = field(init=False)
    alive: dict[NodeId, None] = field(default_factory=dict)
    """The servers that are running."""
    sinks: dict[NodeId, None] = field(default_factory=dict)
    registry: Registry = field(default_factory=Registry)
    """The registry of the trackers, for `TableMode.LOG`."""
    on_event: Callable[[NodeId, Event], None] = lambda _node, _event: None

    def __post_init__(self) -> None:
        self.world = World(self.seed, self.faults, self._watch, coded_every=16)
        self.world.network.get_latency_ns = lambda _src, _receiver: self.delay_ns
        for number in range(1, self.servers + 1):
            self.start_server(NodeId(f"r{number}"))

    def start_server(self, name: NodeId) -> None:
        """Start a server, perhaps again after a crash. It knows the others."""

        def boot(incarnation: int, _records: object, _rng: object) -> PushServerNode:
            rng = stream(self.seed, f"server/{name}/{incarnation}")
            peers = [make_endpoint(other) for other in self.alive if other != name]
            server = PushServer(name, make_endpoint(name), FEED, self.config, rng)
            return PushServerNode(incarnation, peers, server, rng)

        if name in self.world.machines:
            self.world.start(self.world.now, name)
        else:
            self.world.add(name, boot, lambda: Cpu(1, 1.0, {}), make_endpoint(name), returns=False)
        self.alive[name] = None

    def join(self, every_ns: int | None = None, at: NodeId | None = None) -> NodeId:
        """Add a sink that knows one server: `at`, or a random one. Return its id."""
        name = NodeId(f"s{len(self.got) + 1}")
        rng = stream(self.seed, f"sink/{name}")
        known = Endpoint(make_endpoint(at or rng.choice(list(self.alive))))

        def boot(incarnation: int, _records: object, _rng: object) -> PushSinkNode:
            sink = PushSink(FEED, every_ns or self.every_ns, rng)
            return PushSinkNode(name, incarnation, (known,), sink, rng)

        self.got[name], self.sinks[name] = [], None
        self.world.add(name, boot, lambda: Cpu(1, 1.0, {}), make_endpoint(name), returns=False)
        return name

    def kill(self, name: NodeId) -> None:
        """Let a server or a sink crash."""
        self.alive.pop(name, None)
        self.sinks.pop(name, None)
        self.world.crash(self.world.machines[name])

    def publish(self) -> None:
        """Let all servers publish the next value."""
        self.version += 1
        self.published_at[self.version] = self.world.now
        update = Update(1, self.version, self.world.now, b"%d" % self.version)
        for name in self.alive:
            self.world.call(self.world.now, name, lambda node, at: node.on_update(at, update))

    def run(self, duration_ns: int, update_ns: int = 0) -> None:
        """Simulate that much time, with a new value every `update_ns`; 0 for no new values."""
        until = self.world.now + duration_ns
        while update_ns and self.world.now + update_ns <= until:
            self.publish()
            self.world.run(self.world.now + update_ns)
        self.world.run(until)

    def server(self, name: NodeId) -> PushServer:
        """Return a running server."""
        return cast(PushServerNode, self.world.machines[name].node).server

    def count_servers(self) -> dict[NodeId, int]:
        """Return how many servers push to each sink: one, unless something is wrong."""
        pushing = Counter(sink for name in self.alive for sink in self.server(name).clients)
        return {sink: pushing[sink] for sink in self.sinks}

    def count_sinks(self) -> list[int]:
        """Return how many sinks each running server has."""
        return [len(self.server(name).clients) for name in self.alive]

    def _watch(self, node: NodeId, event: Event) -> None:
        self.on_event(node, event)
        match event:
            case FeedUpdated(version=version):
                self.got[node].append((self.world.now, version))
            case Notice(text):
                self.said.append(Line(self.world.now, node, text))
            case FeedTableChanged():
                self._use_log(node)

    def _use_log(self, name: NodeId) -> None:
        """Add a server's rows to the trackers' log. Later, give it the logged rows, or the whole table if it wants."""
        rows, wants_all = self.server(name).take_unlogged()
        at = self.world.now + COMMIT_NS

        def step(node: PushServerNode, now: int) -> list[Effect]:
            if rows:
                self.registry.apply(now, commands.pack(commands.ShareFeed(FEED, rows)))
            table = self.registry.feeds.get(FEED, {})
            known = table.values() if wants_all else (table[row.sink] for row in rows)
            return node.on_log(now, tuple(known), wants_all)

        if rows or wants_all:
            self.world.call(at, name, step)
