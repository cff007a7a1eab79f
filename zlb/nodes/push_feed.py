"""The nodes of a pushed feed: its servers, and its sinks. `protocols/feeds` has the protocol."""

from __future__ import annotations

import random
from collections.abc import Iterable, Sequence

from zlb.core.config import QUIET_LINKS
from zlb.core.effects import Effect
from zlb.core.events import Event, FeedDetached, FeedMissing, NeighbourLost, NeighbourUp
from zlb.core.ids import Endpoint, NodeId
from zlb.core.limits import SECOND
from zlb.core.message import Message
from zlb.nodes.linked_node import LinkedNode
from zlb.protocols.feeds.pull_source import Update
from zlb.protocols.feeds.push_server import PushServer
from zlb.protocols.feeds.push_sink import PushSink
from zlb.protocols.membership.dialler import Reason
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

MISSING_NS = 3 * SECOND
"""A feed that no server pushes to us by then is reported as missing."""
DETACHED_NS = SECOND
"""The time between two `FeedDetached` events."""


class PushServerNode(LinkedNode):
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


class PushSinkNode(LinkedNode):
    """Connects `sink` with each server that it hears of. Nobody can dial this node."""

    def __init__(
        self, me: NodeId, incarnation: int, peers: Iterable[Endpoint], sink: PushSink, rng: random.Random
    ) -> None:
        super().__init__()
        self.sink, self.peers = sink, tuple(peers)
        self.neighbours = Links(me, incarnation, "", "", self.peers, QUIET_LINKS, rng)
        self._dialled: tuple[Endpoint, ...] = ()
        self._found: tuple[Endpoint, ...] = ()
        self.parts = (sink,)

    def on_start(self, now: int) -> list[Effect]:
        """Call the servers that our user named."""
        self.timers.set("missing", now + MISSING_NS)
        return super().on_start(now)

    def on_tick(self, now: int) -> list[Effect]:
        self._tick_parts(now)
        for name in self.timers.due(now):
            if name == "missing" and not self.sink.epoch:
                where = ", ".join(self.peers)
                self._emit(FeedMissing(self.sink.feed, f"no server pushes {self.sink.feed} at {where}"))
            elif name == "detached" and self.sink.server is None:
                self._emit(FeedDetached(self.sink.feed))
        self._settle(now)
        return self.flush()

    def on_found(self, now: int, endpoints: tuple[Endpoint, ...]) -> list[Effect]:
        """Dial the endpoints at which servers listen now."""
        self._found = endpoints
        self._settle(now)
        return self.flush()

    def _on_linked(self, now: int, src: NodeId, message: Message) -> None:
        sink = self.sink
        match message:
            case FeedPush() if message.feed == sink.feed:
                self._absorb(now, sink.on_push(src, message))
            case FeedSubscribed() if message.feed == sink.feed:
                self._absorb(now, sink.on_subscribed(src, message))
            case TransferProgress():
                sink.on_progress(now, src, message)
            case FeedReferral() if message.feed == sink.feed:
                self._absorb(now, sink.on_referral(now, src, message))

    def _settle(self, now: int) -> None:
        if self.sink.server is not None:
            self._found = ()  # our server names the others
        elif "detached" not in self.timers:
            self.timers.set("detached", now + DETACHED_NS)
        if (needed := self._found + self.sink.servers) != self._dialled:
            self._dialled = needed
            self._absorb(now, self.neighbours.keep(now, Reason.FEED, self._dialled))

    def _on_event(self, now: int, event: Event) -> None:
        match event:
            case NeighbourUp(node):
                endpoint = Endpoint(self.neighbours.listen_of(node))
                self._absorb(now, self.sink.on_reached(now, node, endpoint))
            case NeighbourLost(node, _):
                self._absorb(now, self.sink.on_lost(now, node))
