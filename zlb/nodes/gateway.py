"""The nodes of gateways, and of the agents beside servers."""

import random
from collections.abc import Iterable

from zlb.core.config import QUIET_LINKS, NeighboursConfig
from zlb.core.effects import Effect
from zlb.core.events import Event, GatewayHeard, GatewayMet, NeighbourLost, NeighbourUp, Notice
from zlb.core.ids import Endpoint, NodeId
from zlb.core.limits import PEERS_KNOWN_MAX, SECOND
from zlb.core.message import Message
from zlb.nodes.linked_node import LinkedNode
from zlb.protocols.membership.links import Links
from zlb.protocols.membership.permissions import Operation
from zlb.wire.gateway_messages import GatewayLoad, ServerLoad, SlotGrants, SlotReport

GATEWAY_LINKS = NeighboursConfig(hello_ns_max=SECOND, explored_max=PEERS_KNOWN_MAX, is_quiet=True)
"""Any gateway may become the arbiter, so each links with all others. Frequent HELLOs soon repair the link with one
that was restarted or suspended."""


class GatewayNode(LinkedNode):
    """Exchanges loads with other gateways, and emits what they and agents send.

    It keeps links with the gateways at `peers`, and with those that they name.
    """

    def __init__(
        self, me: NodeId, incarnation: int, listen: str, peers: Iterable[Endpoint], rng: random.Random
    ) -> None:
        super().__init__()
        self.neighbours = Links(me, incarnation, listen, "", peers, GATEWAY_LINKS, rng, explore=True)
        self._gateways: dict[NodeId, None] = {}
        """The neighbours that may report, and are no agents: they listen, or have sent what only gateways send.

        A gateway that listens on the loopback of another machine names no endpoint to us.
        """

    def on_load(self, load: GatewayLoad) -> list[Effect]:
        """Send our loads to all gateways. This happens several times a second, so it also follows changed roles."""
        for node in self.neighbours.linked:
            if self.neighbours.permits(node, Operation.GOSSIP):
                if self.neighbours.listen_of(node):
                    self._meet(node)
            elif node in self._gateways:
                self._part(node)
        self._multicast(tuple(self._gateways), load)
        return self.flush()

    def _on_linked(self, now: int, src: NodeId, message: Message) -> None:
        if isinstance(message, GatewayLoad | SlotReport):
            self._meet(src)
        if isinstance(message, GatewayLoad | ServerLoad | SlotReport | SlotGrants):
            self._emit(GatewayHeard(src, message))

    def _on_event(self, now: int, event: Event) -> None:
        if isinstance(event, NeighbourLost):
            self._part(event.node)
        elif isinstance(event, NeighbourUp) and self.neighbours.listen_of(event.node):
            if self.neighbours.permits(event.node, Operation.GOSSIP):
                self._meet(event.node)
            else:
                self._emit(
                    Notice(
                        f"{event.node} shares neither loads nor slots: it needs an invitation as submitter"
                    )
                )

    def _part(self, node: NodeId) -> None:
        self._gateways.pop(node, None)
        self._emit(GatewayHeard(node, None))

    def _meet(self, node: NodeId) -> None:
        if node not in self._gateways:
            self._gateways[node] = None
            self._emit(GatewayMet(node))


class AgentNode(LinkedNode):
    """Sends the load of a server to the gateways at `peers`, and to those that they name."""

    def __init__(self, me: NodeId, incarnation: int, peers: Iterable[Endpoint], rng: random.Random) -> None:
        super().__init__()
        self.neighbours = Links(me, incarnation, "", "", peers, QUIET_LINKS, rng, explore=True)

    def on_load(self, load: ServerLoad) -> list[Effect]:
        """Send a load to all gateways whose role may report."""
        links = self.neighbours
        self._multicast(tuple(node for node in links.linked if links.permits(node, Operation.GOSSIP)), load)
        return self.flush()

    def _on_linked(self, now: int, src: NodeId, message: Message) -> None:
        """Gateways tell agents nothing."""
