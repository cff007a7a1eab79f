"""The nodes of a pushed feed: its servers, and its sinks. `protocols/feeds` has the protocol."""

import random
from collections.abc import Iterable, Sequence

from zlb.core.config import QUIET_LINKS
from zlb.core.effects import Effect
from zlb.core.events import Event, NeighbourLost, NeighbourUp
from zlb.core.ids import Endpoint, NodeId
from zlb.core.message import Message
from zlb.nodes.feed_host import FeedHost, FeedPart
from zlb.nodes.offering_node import OfferingNode
from zlb.protocols.feeds.pull_source import Update
from zlb.protocols.feeds.push_server import PushServer
from zlb.protocols.feeds.push_sink import PushSink
from zlb.protocols.membership.links import Links
from zlb.wire.feed_messages import (
    FeedPush,
    FeedReferral,
    FeedSubscribe,
    FeedSubscribed,
    FeedTable,
    Subscription,
)
from zlb.wire.transport_messages import TransferProgress


class PushServerNode(OfferingNode):
    """Connects `server` with its sinks and with all other servers: those at `peers`, and those that they name."""

    def __init__(
        self, incarnation: int, peers: Iterable[Endpoint], server: PushServer, rng: random.Random
    ) -> None:
        super().__init__()
        self.server = server
        self.parts = (server,)
        self.neighbours = Links(
            server.me, incarnation, server.listen, "", peers, QUIET_LINKS, rng, explore=True
        )

    def on_update(self, now: int, update: Update) -> list[Effect]:
        return self.server.on_update(now, update)  # pushes concern no other part

    def on_source_health(self, is_failing: bool) -> list[Effect]:
        self.server.value.is_failing = is_failing
        return []

    def on_stop(self, now: int) -> list[Effect]:
        return self.server.on_stop() + super().on_stop(now)

    def on_log(self, now: int, rows: Sequence[Subscription], is_complete: bool) -> list[Effect]:
        self._absorb(now, self.server.on_log(now, rows, is_complete))
        return self.flush()

    def _on_linked(self, now: int, src: NodeId, message: Message) -> None:
        match message:
            case FeedSubscribe() if message.feed == self.server.feed:
                self._absorb(now, self.server.on_subscribe(now, src, message))
            case FeedPush() if message.feed == self.server.feed:
                self._absorb(now, self.server.on_forwarded(now, src, message))
            case TransferProgress():
                self.server.on_progress(now, src, message)
            case FeedTable() if message.feed == self.server.feed and self.neighbours.listen_of(src):
                self._absorb(now, self.server.on_table(now, src, self.neighbours.listen_of(src), message))

    def _on_event(self, now: int, event: Event) -> None:
        match event:
            case NeighbourUp(node):
                self._absorb(now, self.server.on_reached(node, self.neighbours.listen_of(node)))
            case NeighbourLost(node, _):
                self._absorb(now, self.server.on_lost(now, node))


class PushPart(FeedPart):
    """Connects `sink` with the servers at `peers`, and with each one that it hears of."""

    def __init__(self, links: Links, peers: tuple[Endpoint, ...], sink: PushSink) -> None:
        super().__init__(sink.feed, links, peers)
        self.sink = sink
        self._reached: set[NodeId] = set()

    @property
    def update(self) -> Update:
        return self.sink.update

    @property
    def is_attached(self) -> bool:
        return self.sink.server is not None

    @property
    def is_current(self) -> bool:
        """Servers are the publishers of a pushed feed."""
        return self.is_attached

    def deadline(self) -> int:
        return self.sink.deadline()

    def on_tick(self, now: int) -> None:
        self._out += self.sink.on_tick(now)

    def on_message(self, now: int, src: NodeId, message: Message) -> None:
        if src not in self._reached:  # the link may be left from a namesake that the host has followed
            return
        match message:
            case FeedPush():
                self._out += self.sink.on_push(src, message)
            case FeedSubscribed():
                self._out += self.sink.on_subscribed(src, message)
            case TransferProgress():
                self.sink.on_progress(now, src, message)
            case FeedReferral():
                self._out += self.sink.on_referral(now, src, message)

    def on_lost(self, now: int, node: NodeId) -> None:
        self._reached.discard(node)
        self._out += self.sink.on_lost(now, node)

    def settle(self, now: int) -> tuple[Endpoint, ...]:
        needed = self.list_endpoints()
        for node in self._find_nodes(needed):
            if node not in self._reached:
                self._reached.add(node)
                self._out += self.sink.on_reached(now, node, Endpoint(self.links.listen_of(node)))
        return needed

    def list_endpoints(self) -> tuple[Endpoint, ...]:
        return self.peers + self.sink.servers

    def explain_missing(self) -> str:
        return f"no server pushes {self.feed} at {', '.join(self.peers)}"


class PushSinkNode(FeedHost):
    """The node of a single simulated `sink`. Nobody can dial it."""

    def __init__(
        self, me: NodeId, incarnation: int, peers: Iterable[Endpoint], sink: PushSink, rng: random.Random
    ) -> None:
        links = Links(me, incarnation, "", "", (), QUIET_LINKS, rng)
        super().__init__(links, PushPart(links, tuple(peers), sink))
        self.sink = sink
