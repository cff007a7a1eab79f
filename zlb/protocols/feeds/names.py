"""Finds a feed by its name, through the peers that publishers and followers dial anyway.

```
 publisher ── FEED_OFFER ──► peer ◄── FEED_FIND ──── follower
     ▲                        └────── FEED_SOURCES ──►  │
     └───────── a direct link, or a circuit through that peer
```

An offer is a property of a link, and ends with it: nothing is stored, replicated or expired. It is only a hint, because
the follower checks the publisher's role on its own link.
"""

from collections.abc import Callable

from zlb.core import endpoints
from zlb.core.effects import Effect, Send
from zlb.core.events import FeedWarning
from zlb.core.ids import Endpoint, NodeId
from zlb.core.limits import FEED_SERVERS_MAX, SECOND
from zlb.core.node import Core
from zlb.protocols.membership.dialler import Reason
from zlb.protocols.membership.links import Links
from zlb.protocols.membership.permissions import LocalRole, Operation, permits
from zlb.wire.feed_messages import FeedFind, FeedOffer, FeedSources, Offered

OFFER_NS = SECOND
"""An offer may be lost, and the grid's peers may change, so it is repeated."""
UNLISTED_NS = 10 * SECOND
"""A publisher warns if no peer has confirmed its offer by then."""


class NeighbourFeeds:
    """The feeds that the neighbours of a peer or tracker offer."""

    def __init__(self, links: Links) -> None:
        self._links = links
        self._offers: dict[NodeId, FeedOffer] = {}

    def on_message(self, src: NodeId, message: FeedFind | FeedOffer) -> list[Effect]:
        links = self._links
        if isinstance(message, FeedOffer):
            self._offers[src] = message
        is_own = links.role_of(src) is LocalRole.SELF
        is_believed = is_own or permits(links.find_own_role(), Operation.PUBLISH_FEEDS)
        if not is_believed or not links.is_linked(src):
            return []
        sources = [
            Offered(node, offer.listen, offer.is_pushed)
            for node, offer in self._offers.items()
            if offer.feed == message.feed
        ]
        return [Send(src, FeedSources(message.feed, tuple(sources[:FEED_SERVERS_MAX])))]

    def on_lost(self, node: NodeId) -> None:
        self._offers.pop(node, None)


class Announcer(Core):
    """The part of a publisher or server that offers its feed to the peers that `list_peers` returns."""

    def __init__(
        self, links: Links, offer: FeedOffer, list_peers: Callable[[], tuple[Endpoint, ...]]
    ) -> None:
        super().__init__()
        self._links = links
        self._offer = offer
        self._list_peers = list_peers
        self._offer_at = 0
        self._unconfirmed = 0
        """Rounds of offers since a peer last answered."""
        self._rivals: set[str] = set()
        """Other publishers of our name, of which the user has been warned."""

    def deadline(self) -> int:
        return self._offer_at

    def on_tick(self, now: int) -> list[Effect]:
        if now < self._offer_at:
            return []
        self._offer_at = now + OFFER_NS
        peers = self._list_peers()
        self._links.greetings.add_contacts(peers, as_service=True)
        self._out += self._links.keep(now, Reason.FEED, peers)
        for endpoint in peers:
            self._out += self.on_welcome(endpoint)
        if self._unconfirmed == UNLISTED_NS // OFFER_NS:
            self._warn("cannot be found by name: no peer of the grid answers")
        self._unconfirmed += 1
        return self.flush()

    def on_welcome(self, endpoint: Endpoint) -> list[Effect]:
        node = self._links.node_at(endpoint)
        if node is None or not self._links.greetings.is_contact(endpoint):
            return []
        return [Send(node, self._offer)]

    def on_sources(self, message: FeedSources) -> list[Effect]:
        """Warn of a namesake. Both go on, because followers that name their endpoints can tell them apart."""
        self._unconfirmed = 0
        for source in message.sources:
            is_rival = source.node != self._links.me and not (source.is_pushed or self._offer.is_pushed)
            if is_rival and source.node not in self._rivals:
                self._rivals.add(source.node)
                self._warn(f"is also published by {source.node}: its name is ambiguous while both run")
        return self.flush()

    def _warn(self, text: str) -> None:
        self._emit(FeedWarning(self._offer.feed, f"feed {self._offer.feed} {text}"))


def read_key(source: Offered) -> bytes:
    """Return the key of the machine that has made an offer; empty if the offer is malformed."""
    try:
        keys = {endpoints.parse(listen).key for listen in source.listen}
    except ValueError:
        return b""
    return keys.pop() if len(keys) == 1 else b""
