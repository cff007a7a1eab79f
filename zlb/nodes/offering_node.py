"""The base of publishers and servers of feeds, which can offer their feed to the grid."""

from collections.abc import Callable

from zlb.core.effects import Effect
from zlb.core.ids import Address, Endpoint
from zlb.core.message import Message
from zlb.nodes.linked_node import LinkedNode
from zlb.protocols.feeds.names import Announcer
from zlb.wire.feed_messages import FeedOffer, FeedSources
from zlb.wire.messages import Welcome


class OfferingNode(LinkedNode):
    """A node whose feed is private until `offer` is called."""

    _announcer: Announcer | None = None

    def offer(self, offer: FeedOffer, list_peers: Callable[[], tuple[Endpoint, ...]]) -> None:
        """Let followers find the feed through these peers. Call it before the node starts."""
        self._announcer = Announcer(self.neighbours, offer, list_peers)
        self.parts += (self._announcer,)

    def on_message(self, now: int, src: Address, message: Message) -> list[Effect]:
        if type(message) is FeedSources and self._announcer is not None:
            self._out += self._announcer.on_sources(message)
        return super().on_message(now, src, message)

    def _on_welcome(self, now: int, message: Welcome) -> None:
        if self._announcer is not None:
            self._out += self._announcer.on_welcome(Endpoint(message.dialled))
