"""The node of a submitter that asks peers which version of a kernel they have installed."""

import random
from collections.abc import Iterable

from zlb.core.config import QUIET_LINKS
from zlb.core.effects import Effect
from zlb.core.events import Event, NeighbourUp
from zlb.core.ids import Endpoint, NodeId
from zlb.core.limits import SECOND
from zlb.core.message import Message
from zlb.nodes.linked_node import LinkedNode
from zlb.protocols.membership.links import Links
from zlb.wire.status_messages import NodeStatus, StatusRequest

PATIENCE_NS = 3 * SECOND
"""How long it waits for the first answer."""
STRAGGLER_NS = 1 * SECOND
"""How long it then waits for the others. A job would have failed on the first peers before these joined it."""


class KernelInquiry(LinkedNode):
    """A node that asks the peers at `endpoints`, and those that they name. It stops early if one has `enough`."""

    def __init__(
        self,
        me: NodeId,
        incarnation: int,
        endpoints: Iterable[Endpoint],
        kernel: str,
        enough: str | None,
        rng: random.Random,
    ) -> None:
        super().__init__()
        self.neighbours = Links(me, incarnation, "", "", endpoints, QUIET_LINKS, rng, explore=True)
        self._kernel, self._enough = kernel, enough
        self.versions: dict[NodeId, str] = {}
        """That of each peer that has answered; empty if it lacks the kernel, or does not compare versions."""

    def on_start(self, now: int) -> list[Effect]:
        self.timers.set("stop", now + PATIENCE_NS)
        return super().on_start(now)

    def _on_event(self, now: int, event: Event) -> None:
        if isinstance(event, NeighbourUp) and not self.neighbours.cluster_of(event.node):
            self._send(event.node, StatusRequest(kernel=self._kernel))

    def _on_linked(self, now: int, src: NodeId, message: Message) -> None:
        if not isinstance(message, NodeStatus):
            return
        if not self.versions:
            self.timers.set("stop", now + STRAGGLER_NS)
        self.versions[src] = message.kernel_version

    def _settle(self, now: int) -> None:
        if not self.versions:
            return
        links = self.neighbours
        is_awaited = (peer not in self.versions and not links.cluster_of(peer) for peer in links.linked)
        if self._enough in self.versions.values() or not (links.is_dialling or any(is_awaited)):
            self.timers.set("stop", now)

    def _on_timer(self, now: int, name: str) -> None:
        effects = self.on_stop(now)  # with all that was in `_out`
        self._out += effects
