"""A node of a pull tree: the source of one feed, or a sink that passes it on."""

import random
from collections.abc import Iterable

from zlb.core.config import NeighboursConfig
from zlb.core.effects import Effect
from zlb.core.endpoints import is_local
from zlb.core.events import FeedTaken
from zlb.core.ids import Address, Endpoint, NodeId
from zlb.core.limits import SECOND
from zlb.core.message import Message
from zlb.core.timers import Timers
from zlb.nodes.feed_host import LEAVE, FeedHost, FeedPart
from zlb.nodes.offering_node import OfferingNode
from zlb.protocols.feeds.pull_sink import FeedSink
from zlb.protocols.feeds.pull_source import FeedSource, Update
from zlb.protocols.membership.links import Links
from zlb.wire.feed_messages import FeedFind, FeedPoll, FeedReferral, FeedServer, FeedUnchanged, FeedValue
from zlb.wire.transport_messages import TransferProgress

FEED_LINKS = NeighboursConfig(silence_ns=9 * SECOND, unused_ns=SECOND, is_quiet=True)
"""Polls may be rare. A sink that was referred elsewhere soon frees its connection."""
ANNOUNCE_NS = 10 * SECOND
"""The time between two announcements of a source to the nodes that its user named."""
FIND_NS = SECOND
"""The time between two questions for a feed that no peer knows yet."""
GREET = "greet"


class TreePart(FeedPart):
    """Connects `tree` with the nodes that it needs. `peers` know where the source is, or are told."""

    def __init__(self, links: Links, peers: tuple[Endpoint, ...], tree: FeedSource) -> None:
        super().__init__(tree.feed, links, peers)
        self.tree = tree
        self._timers = Timers()
        self._greeted: set[NodeId] = set()
        """The peers that have had our question or announcement in this round."""
        self._announced = 0

    @property
    def update(self) -> Update:
        return self.tree.update

    @property
    def is_attached(self) -> bool:
        return self.tree.is_attached

    @property
    def is_current(self) -> bool:
        """Whether `update` is from a publisher that is still there."""
        return not self.tree.place.is_stale

    def deadline(self) -> int:
        return min(self._timers.next(), self.tree.deadline())

    def on_start(self, now: int) -> None:
        if isinstance(self.tree, FeedSink):
            self._out += self.tree.on_start(now)

    def on_tick(self, now: int) -> None:
        self._out += self.tree.on_tick(now)
        if self._timers.due(now):
            self._announced += 1
            self._greeted.clear()

    def on_lost(self, now: int, node: NodeId) -> None:
        self._greeted.discard(node)
        self._out += self.tree.on_lost(now, node)

    def send_last_update(self, now: int) -> None:
        self._out += self.tree.send_to_lagging(now)

    def has_lagging(self) -> bool:
        return bool(self.tree.find_lagging())

    def leave(self, now: int) -> None:
        assert isinstance(self.tree, FeedSink)
        self.send_last_update(now)
        self._out += self.tree.leave()

    def settle(self, now: int) -> tuple[Endpoint, ...]:
        tree = self.tree
        if not isinstance(tree, FeedSink):
            self._greet_peers(now, ANNOUNCE_NS)
            return ()
        if not tree.is_attached:
            self._greet_peers(now, FIND_NS)
        if tree.asked is not None and (node := self.links.node_at(tree.asked)):
            self._out += tree.on_reached(now, node)
        return self.list_endpoints()

    def add_sources(self, now: int, sources: tuple[Endpoint, ...]) -> None:
        assert isinstance(self.tree, FeedSink)
        for source in sources:
            if source not in self.tree.sources:
                self._out += self.tree.on_source(now, source)

    def list_endpoints(self) -> tuple[Endpoint, ...]:
        assert isinstance(self.tree, FeedSink)
        return self.tree.find_endpoints() + self.peers

    def on_message(self, now: int, src: NodeId, message: Message) -> None:
        tree = self.tree
        match message:
            case FeedPoll():
                self._out += tree.on_poll(now, src, self.find_listen(src), message)
            case FeedFind():
                self._tell_source(src)
            case FeedServer():
                self._on_server(now, src, message)
            case FeedValue() if isinstance(tree, FeedSink):
                self._out += tree.on_value(now, src, message)
            case FeedUnchanged() if isinstance(tree, FeedSink):
                self._out += tree.on_unchanged(now, src, message)
            case FeedReferral() if isinstance(tree, FeedSink):
                self._out += tree.on_referral(now, src, message)
            case TransferProgress():
                tree.on_progress(now, src, message)

    def find_listen(self, node: NodeId) -> str:
        """Return where other sinks can dial `node`; empty if only its own machine can and we serve others, too."""
        listen = self.links.listen_of(node)
        if not listen:
            return ""
        try:
            return "" if is_local(listen) and not is_local(self.links.listen) else listen
        except ValueError:  # it says so itself, and that is no endpoint
            return ""

    def _on_server(self, now: int, src: NodeId, message: FeedServer) -> None:
        """A neighbour names the source of our feed. If that is another source than we are, the later one has to end."""
        known, says_it_is = self._find_source(), src == message.node
        # A source may listen on all its addresses: take the one that we know.
        listen = (self.links.listen_of(src) if says_it_is else "") or message.listen
        if known is None and isinstance(self.tree, FeedSink):
            self._out += self.tree.on_source(now, Endpoint(listen))
        elif known is None or known.node == message.node:
            pass
        elif known.node != self.links.me:
            if says_it_is:  # else both would go on telling each other
                self._send(src, known)
        elif not says_it_is or (message.incarnation, message.node) < (self.links.incarnation, self.links.me):
            self._emit(FeedTaken(message.feed, NodeId(message.node), listen))
        else:
            self._send(src, known)

    def _find_source(self) -> FeedServer | None:
        """Return the source of our feed; None if it is unknown."""
        feed, path = self.tree.feed, self.tree.place.path
        if not isinstance(self.tree, FeedSink):
            return FeedServer(feed, self.links.me, self.links.incarnation, self._announced, self.links.listen)
        if not self.tree.is_attached or not path:
            return None
        return FeedServer(feed, path[0].node, self.tree.update.incarnation, 0, path[0].listen)

    def explain_missing(self) -> str:
        feed, where = self.tree.feed, ", ".join(self.peers)
        if not self._find_nodes(self.peers):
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

    def _greet_peers(self, now: int, period_ns: int) -> None:
        """Announce our feed to the peers, or ask them for the source, once in each period."""
        if not self.peers:
            return
        if GREET not in self._timers:
            self._timers.set(GREET, now + period_ns)
        for node in self._find_nodes(self.peers):
            if node not in self._greeted:
                self._greeted.add(node)
                self._send(node, self._find_source() or FeedFind(self.feed))


class FeedNode(OfferingNode, FeedHost):
    """The node of a single `tree`: a publisher, or a simulated sink."""

    def __init__(
        self,
        me: NodeId,
        incarnation: int,
        listen: str,
        peers: Iterable[Endpoint],
        tree: FeedSource,
        rng: random.Random,
    ) -> None:
        peers = tuple(peers)
        links = Links(me, incarnation, listen, "", peers, FEED_LINKS, rng)
        self._part = TreePart(links, peers, tree)
        super().__init__(links, self._part)
        self.me = me
        self.tree = tree

    def on_message(self, now: int, src: Address, message: Message) -> list[Effect]:
        """Answer the polls of children by a shortcut, as they are most of what arrives."""
        tree, node = self.tree, NodeId(src)
        if type(message) is not FeedPoll or message.feed != tree.feed or LEAVE in self.timers:
            return super().on_message(now, src, message)
        if node not in tree.children.by_node or not self.neighbours.is_linked(node):
            return super().on_message(now, src, message)
        self.neighbours.on_heard(now, node, message)
        effects = tree.on_poll(now, node, self._part.find_listen(node), message)
        self._due_at[tree.feed] = self._part.deadline()
        return effects

    def on_publish(self, now: int, value: bytes, published_ns: int, packed: bool = False) -> list[Effect]:
        return self.tree.on_publish(now, value, published_ns, packed)

    def on_stop(self, now: int) -> list[Effect]:
        if not isinstance(self.tree, FeedSink):
            self.tree.close()
        return super().on_stop(now)
