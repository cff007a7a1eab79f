"""A node of a pull tree: the source of one feed, or a sink that passes it on. It finds the source by name."""

from __future__ import annotations

import random
from collections.abc import Iterable

from zlb.core.config import NeighboursConfig
from zlb.core.effects import Effect
from zlb.core.endpoints import is_local
from zlb.core.events import Event, FeedDetached, FeedMissing, FeedTaken, NeighbourLost, NeighbourUp
from zlb.core.ids import Address, Endpoint, NodeId
from zlb.core.limits import MS, SECOND
from zlb.core.message import Message
from zlb.nodes.linked_node import LinkedNode
from zlb.protocols.feeds.pull_sink import FeedSink
from zlb.protocols.feeds.pull_source import FeedSource
from zlb.protocols.membership.dialler import Reason
from zlb.protocols.membership.links import Links
from zlb.wire.feed_messages import FeedFind, FeedPoll, FeedReferral, FeedServer, FeedUnchanged, FeedValue
from zlb.wire.transport_messages import TransferProgress

FEED_LINKS = NeighboursConfig(silence_ns=9 * SECOND, unused_ns=SECOND, is_quiet=True)
"""Polls may be rare. A sink that was referred elsewhere soon frees its connection."""
ANNOUNCE_NS = 10 * SECOND
"""The time between two announcements of a source to the nodes that its user named."""
FIND_NS = SECOND
"""The time between two questions for a feed that no peer knows yet."""
MISSING_NS = 3 * SECOND
"""A feed that has not been found by then is reported as missing; the search goes on."""
RESEND_NS, LEAVE_NS = 500 * MS, 1500 * MS
"""A node that stops repeats its last update until all children have confirmed it, but leaves after this time."""
FIND, MISSING, ANNOUNCE, RESEND, LEAVE = "find", "missing", "announce", "resend", "leave"
"""Names of timers."""


class FeedNode(LinkedNode):
    """Connects `tree` with the nodes that it needs. `peers` know where the source is, or are told."""

    def __init__(
        self,
        me: NodeId,
        incarnation: int,
        listen: str,
        peers: Iterable[Endpoint],
        tree: FeedSource,
        rng: random.Random,
    ) -> None:
        super().__init__()
        self.me, self.incarnation, self.listen, self.tree = me, incarnation, listen, tree
        self.peers = tuple(peers)
        self.neighbours = Links(me, incarnation, listen, "", self.peers, FEED_LINKS, rng)
        self.parts = (tree,)
        self._dialled: tuple[Endpoint, ...] = ()
        self._announced = 0
        self._has_left = False

    def on_start(self, now: int) -> list[Effect]:
        """Call the peers. Announce the feed, or ask for its source."""
        self._absorb(now, self.neighbours.on_start(now))
        if isinstance(self.tree, FeedSink):
            self.timers.set(MISSING, now + MISSING_NS)
            self._absorb(now, self.tree.on_start(now))
        elif self.peers:
            self.timers.set(ANNOUNCE, now + ANNOUNCE_NS)
        self._settle(now)
        return self.flush()

    def on_tick(self, now: int) -> list[Effect]:
        self._tick_parts(now)
        for name in self.timers.due(now):
            if name == MISSING and not self.tree.is_attached:
                self._emit(FeedMissing(self.tree.feed, self._explain_missing()))
            elif name == ANNOUNCE:
                self.timers.set(ANNOUNCE, now + ANNOUNCE_NS)
                self._announced += 1
            elif name == FIND and not self.tree.is_attached:
                self._emit(FeedDetached(self.tree.feed))
            elif name == RESEND:
                self._send_last_update(now)
            elif name == LEAVE:
                self._leave(now)
            if name == ANNOUNCE or (name == FIND and not self.tree.is_attached):
                for node in self._find_peers():
                    self._greet(node)
        self._settle(now)
        return self.flush()

    def on_publish(self, now: int, value: bytes, published_ns: int, packed: bool = False) -> list[Effect]:
        self._absorb(now, self.tree.on_publish(now, value, published_ns, packed))
        return self.flush()

    def on_found(self, now: int, endpoints: tuple[Endpoint, ...]) -> list[Effect]:
        """Note the endpoint at which the source listens now."""
        assert isinstance(self.tree, FeedSink)
        for endpoint in endpoints:
            self._absorb(now, self.tree.on_source(now, endpoint))
        self._settle(now)
        return self.flush()

    def on_stop(self, now: int) -> list[Effect]:
        """Leave once all children have the last update: nobody else may have it."""
        if LEAVE not in self.timers and not self._has_left:
            self.timers.set(LEAVE, now + LEAVE_NS)
            self._send_last_update(now)
            self._settle(now)
        return self.flush()

    def _send_last_update(self, now: int) -> None:
        self.timers.set(RESEND, now + RESEND_NS)
        self._absorb(now, self.tree.send_to_lagging(now))

    def _leave(self, now: int) -> None:
        self._has_left = True
        self.timers.cancel(LEAVE)
        self._out = super().on_stop(now)

    # -- messages

    def on_message(self, now: int, src: Address, message: Message) -> list[Effect]:
        """Answer polls of children at once, as they are most of what arrives; else as any node."""
        tree, node = self.tree, NodeId(src)
        is_child = node in tree.children.by_node and self.neighbours.is_linked(node)  # not after we have left
        if type(message) is not FeedPoll or not is_child or message.feed != tree.feed:
            return super().on_message(now, src, message)
        self.neighbours.on_heard(now, node, message)
        self._out += tree.on_poll(now, node, self._find_listen(node), message)
        self._settle(now)
        return self.flush()

    def _on_linked(self, now: int, src: NodeId, message: Message) -> None:
        tree = self.tree
        if isinstance(message, TransferProgress):
            tree.on_progress(now, src, message)
            if MISSING in self.timers:
                self.timers.set(MISSING, now + MISSING_NS)
        if getattr(message, "feed", None) != tree.feed:
            return
        match message:
            case FeedPoll():
                self._absorb(now, tree.on_poll(now, src, self._find_listen(src), message))
            case FeedFind():
                self._tell_source(src)
            case FeedServer():
                self._on_server(now, src, message)
            case FeedValue() if isinstance(tree, FeedSink):
                self._absorb(now, tree.on_value(now, src, message))
            case FeedUnchanged() if isinstance(tree, FeedSink):
                self._absorb(now, tree.on_unchanged(now, src, message))
            case FeedReferral() if isinstance(tree, FeedSink):
                self._absorb(now, tree.on_referral(now, src, message))

    def _find_listen(self, node: NodeId) -> str:
        """Return where other sinks can dial `node`; empty if only its own machine can and we serve others, too."""
        listen = self.neighbours.listen_of(node)
        if not listen:
            return ""
        try:
            return "" if is_local(listen) and not is_local(self.listen) else listen
        except ValueError:  # it says so itself, and that is no endpoint
            return ""

    def _on_server(self, now: int, src: NodeId, message: FeedServer) -> None:
        """A neighbour names the source of our feed. If that is another source than we are, the later one has to end."""
        known, says_it_is = self._find_source(), src == message.node
        # A source may listen on all its addresses: take the one that we know.
        listen = (self.neighbours.listen_of(src) if says_it_is else "") or message.listen
        if known is None and isinstance(self.tree, FeedSink):
            self._absorb(now, self.tree.on_source(now, Endpoint(listen)))
        elif known is None or known.node == message.node:
            pass
        elif known.node != self.me:
            if says_it_is:  # else both would go on telling each other
                self._send(src, known)
        elif not says_it_is or (message.incarnation, message.node) < (self.incarnation, self.me):
            self._emit(FeedTaken(message.feed, NodeId(message.node), listen))
        else:
            self._send(src, known)

    def _find_source(self) -> FeedServer | None:
        """Return the source of our feed; None if it is unknown."""
        feed, path = self.tree.feed, self.tree.place.path
        if not isinstance(self.tree, FeedSink):
            return FeedServer(feed, self.me, self.incarnation, self._announced, self.listen)
        if not self.tree.is_attached or not path:
            return None
        return FeedServer(feed, path[0].node, self.tree.update.incarnation, 0, path[0].listen)

    def _explain_missing(self) -> str:
        feed, where = self.tree.feed, ", ".join(self.peers)
        if not self._find_peers():
            return f"nobody answers at {where}"
        if isinstance(self.tree, FeedSink) and self.tree.false_parent:
            return f"{self.tree.false_parent} claims to have {feed} from this follower: give another node with --peer"
        if isinstance(self.tree, FeedSink) and self.tree.sources:
            return f"no node that serves {feed} has room for another one"
        return f"{where} knows no feed called {feed}; if zlb feed serve runs there, use --push"

    def _tell_source(self, node: NodeId) -> None:
        source = self._find_source()
        if source is not None:
            self._send(node, source)

    def _greet(self, node: NodeId) -> None:
        """Announce our feed to a peer, or ask it for the source."""
        if isinstance(self.tree, FeedSink):
            self._send(node, FeedFind(self.tree.feed))
        else:
            self._tell_source(node)

    # -- parts

    def _settle(self, now: int) -> None:
        """Dial the nodes that the tree needs, and tell it which are connected."""
        tree = self.tree
        if LEAVE in self.timers and not tree.find_lagging():
            self._leave(now)
        if self._has_left or not isinstance(tree, FeedSink):
            return
        self._reach(now, tree)
        while (needed := tree.find_endpoints()) != self._dialled:
            self._dialled = needed
            self._absorb(now, self.neighbours.keep(now, Reason.FEED, needed))
            self._reach(now, tree)
        if tree.is_attached:
            self.timers.cancel(MISSING)
        elif self.peers and FIND not in self.timers:
            self.timers.set(FIND, now + FIND_NS)

    def _reach(self, now: int, tree: FeedSink) -> None:
        node = None if tree.asked is None else self.neighbours.node_at(tree.asked)
        if node is not None:
            self._absorb(now, tree.on_reached(now, node))

    def _find_peers(self) -> list[NodeId]:
        """Return the neighbours at the endpoints that our user named."""
        found = (self.neighbours.node_at(endpoint) for endpoint in self.peers)
        return [node for node in found if node is not None]

    def _on_event(self, now: int, event: Event) -> None:
        match event:
            case NeighbourUp(node) if node in self._find_peers():
                self._greet(node)
            case NeighbourLost(node, _):
                self._absorb(now, self.tree.on_lost(now, node))
