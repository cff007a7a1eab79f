"""The node of a program that sends requests. It lasts as long as its `Grid`, whether or not any peer answers."""

import random
from collections.abc import Iterable

from zlb.core.config import WIDE_LINKS
from zlb.core.effects import Effect
from zlb.core.events import Event, NeighbourLost, NeighbourUp
from zlb.core.ids import Endpoint, NodeId
from zlb.core.message import Message
from zlb.nodes.linked_node import LinkedNode
from zlb.protocols.balancing.requests.client import RequestClient
from zlb.protocols.balancing.requests.replicas import takes_requests
from zlb.protocols.membership.known_routes import KnownRoutes
from zlb.protocols.membership.links import Links
from zlb.wire.messages import LoadUpdate


class RequestSubmitter(LinkedNode):
    """A node that links with the peers at `endpoints` and all that they name, through relays if need be."""

    def __init__(
        self,
        me: NodeId,
        incarnation: int,
        endpoints: Iterable[Endpoint],
        rng: random.Random,
        wait_ns: int | None = None,
    ) -> None:
        super().__init__()
        self.neighbours = Links(me, incarnation, "", "", endpoints, WIDE_LINKS, rng, explore=True)
        self.requests = RequestClient(rng, wait_ns)
        self.parts = (self.requests,)
        self._routes = KnownRoutes(self.neighbours)

    def on_start(self, now: int) -> list[Effect]:
        self.requests.on_start(now)
        return super().on_start(now)

    def on_tick(self, now: int) -> list[Effect]:
        self._absorb(now, self._routes.dial_if_alone(now))
        self.requests.left_out = self.neighbours.left_out
        return super().on_tick(now)

    def _on_linked(self, now: int, src: NodeId, message: Message) -> None:
        if not isinstance(message, LoadUpdate):
            self._out += self.requests.on_message(now, src, message)
        elif message.node == src:
            self.requests.on_load(now, src, message.tasks_ns)

    def _on_event(self, now: int, event: Event) -> None:
        match event:
            case NeighbourUp(node) if not self.neighbours.cluster_of(node):
                self._routes.remember(node)
                if takes_requests(self.neighbours, node):
                    self._out += self.requests.on_peer(node)
            case NeighbourLost(node, reason):
                self._out += self.requests.on_lost(now, node, reason)
