"""A node that takes part in any number of feeds over one set of links.

A node for each feed would cost a thread and ten descriptors. Every message names its feed, so each feed has only a
`FeedPart`, and the host dials the union of the endpoints that its parts need.
"""

from itertools import chain

from zlb.core.effects import Effect
from zlb.core.events import Event, NeighbourLost, NeighbourRefused, NeighbourUp
from zlb.core.ids import Address, Endpoint, NodeId
from zlb.core.limits import MS
from zlb.core.message import Message
from zlb.core.node import Core
from zlb.core.timers import NEVER
from zlb.nodes.linked_node import LinkedNode
from zlb.protocols.membership.dialler import Reason
from zlb.protocols.membership.links import Links
from zlb.wire.messages import Welcome
from zlb.wire.transport_messages import TransferProgress

RESEND_NS, LEAVE_NS = 500 * MS, 1500 * MS
"""A node that stops repeats its last update until all children have confirmed it, but leaves after this time."""
RESEND, LEAVE = "resend", "leave"


class FeedPart(Core):
    """What a host does for one feed. The host collects its effects with `flush`."""

    def __init__(self, feed: str, links: Links, peers: tuple[Endpoint, ...]) -> None:
        super().__init__()
        self.feed = feed
        self.links = links
        self.peers = peers
        """Where to ask for the feed."""

    def deadline(self) -> int:
        raise NotImplementedError

    def on_start(self, now: int) -> None:
        pass

    def on_tick(self, now: int) -> None:
        raise NotImplementedError

    def on_message(self, now: int, src: NodeId, message: Message) -> None:
        raise NotImplementedError

    def on_lost(self, now: int, node: NodeId) -> None:
        raise NotImplementedError

    def on_refused(self, refusal: NeighbourRefused) -> None:
        pass

    def settle(self, now: int) -> tuple[Endpoint, ...]:
        """Use the links that have come up, and return the endpoints to keep dialling. This follows each event."""
        raise NotImplementedError

    def send_last_update(self, now: int) -> None:
        """Serve those who depend on us once more, because we are about to leave."""

    def has_lagging(self) -> bool:
        """Return whether anybody has yet to confirm `send_last_update`."""
        return False

    def leave(self, now: int) -> None:
        """Leave the feed, although the links stay."""

    def _find_nodes(self, endpoints: tuple[Endpoint, ...]) -> list[NodeId]:
        """Return the neighbours at these endpoints."""
        return list(dict.fromkeys(filter(None, map(self.links.node_at, endpoints))))


class FeedHost(LinkedNode):
    """The node of the parts in `feeds`. A step costs only those that it concerns."""

    def __init__(self, links: Links, *feeds: FeedPart) -> None:
        super().__init__()
        self.neighbours = links
        self.feeds = {part.feed: part for part in feeds}
        self._due_at: dict[str, int] = {}
        self._needed: dict[str, tuple[Endpoint, ...]] = {}
        self._unsettled: dict[str, FeedPart] = {}
        """The parts that this step has concerned."""
        self._has_left = False

    def deadline(self) -> int:
        return min(super().deadline(), min(self._due_at.values(), default=NEVER))

    def on_start(self, now: int) -> list[Effect]:
        effects = super().on_start(now)
        for part in list(self.feeds.values()):
            effects += self.add(now, part)
        return effects

    def add(self, now: int, part: FeedPart) -> list[Effect]:
        self.feeds[part.feed] = self._unsettled[part.feed] = part
        part.on_start(now)
        self._settle(now)
        return self.flush()

    def remove(self, now: int, feed: str) -> list[Effect]:
        part = self.feeds.pop(feed)
        part.leave(now)
        self._out += part.flush()
        self._due_at.pop(feed, None)
        self._needed.pop(feed, None)
        self._dial(now)
        return self.flush()

    def on_message(self, now: int, src: Address, message: Message) -> list[Effect]:
        if type(message) is Welcome and self.neighbours.node_at(Endpoint(message.dialled)) is None:
            self._unsettled.update(self.feeds)  # it may be a second endpoint of a neighbour
        return super().on_message(now, src, message)

    def on_stop(self, now: int) -> list[Effect]:
        """Leave once all children have the last update: nobody else may have it."""
        if LEAVE not in self.timers and not self._has_left:
            self.timers.set(LEAVE, now + LEAVE_NS)
            self._on_timer(now, RESEND)
            self._settle(now)
        return self.flush()

    def _on_timer(self, now: int, name: str) -> None:
        if name == LEAVE:
            self._leave(now)
        elif not self._has_left:
            self.timers.set(RESEND, now + RESEND_NS)
            for part in self.feeds.values():
                part.send_last_update(now)
            self._unsettled.update(self.feeds)

    def _leave(self, now: int) -> None:
        self._has_left = True
        self.parts = ()
        self._due_at.clear()
        self.timers.cancel(LEAVE)
        self._out = super().on_stop(now)

    def _tick_parts(self, now: int) -> None:
        super()._tick_parts(now)
        for feed, due_at in self._due_at.items():
            if now >= due_at:
                part = self._unsettled[feed] = self.feeds[feed]
                part.on_tick(now)

    def _on_linked(self, now: int, src: NodeId, message: Message) -> None:
        if part := self.feeds.get(getattr(message, "feed", "")):
            part.on_message(now, src, message)
            self._unsettled[part.feed] = part
        elif isinstance(message, TransferProgress):
            for part in self.feeds.values():
                part.on_message(now, src, message)
            self._unsettled.update(self.feeds)

    def _on_event(self, now: int, event: Event) -> None:
        if isinstance(event, NeighbourLost):
            for part in self.feeds.values():
                part.on_lost(now, event.node)
        if isinstance(event, NeighbourRefused):
            for part in self.feeds.values():
                part.on_refused(event)
        if isinstance(event, NeighbourUp | NeighbourLost):
            self._unsettled.update(self.feeds)

    def _settle(self, now: int) -> None:
        while self._unsettled and not self._has_left:
            feed, part = self._unsettled.popitem()
            needed = part.settle(now)
            self._out += part.flush()
            self._due_at[feed] = part.deadline()
            if needed != self._needed.get(feed, ()):
                self._needed[feed] = needed
                self._dial(now)
                self._unsettled[feed] = part  # a new endpoint may be linked already
        if LEAVE in self.timers and not any(part.has_lagging() for part in self.feeds.values()):
            self._leave(now)

    def _dial(self, now: int) -> None:
        needed = chain.from_iterable(self._needed.values())
        self._absorb(now, self.neighbours.keep(now, Reason.FEED, needed))
