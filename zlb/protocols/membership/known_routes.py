"""Lets a program find its grid again after it has lost all links."""

from zlb.core.effects import Effect
from zlb.core.ids import Endpoint, NodeId
from zlb.core.limits import PEERS_KNOWN_MAX
from zlb.protocols.membership.links import Links


class KnownRoutes:
    """The endpoints at which `links` have reached peers, the latest last."""

    def __init__(self, links: Links) -> None:
        self._links = links
        self._routes: dict[NodeId, Endpoint] = {}

    def remember(self, node: NodeId) -> None:
        self._routes.pop(node, None)
        self._routes[node] = Endpoint(self._links.route_of(node))
        if len(self._routes) > PEERS_KNOWN_MAX:
            del self._routes[next(iter(self._routes))]

    def dial_if_alone(self, now: int) -> list[Effect]:
        """A peer that returns is normally named by a neighbour. Without any, dial all that we have known."""
        effects: list[Effect] = []
        if not self._links.count:
            for endpoint in self._routes.values():
                effects += self._links.try_dialling(now, endpoint)
        return effects
