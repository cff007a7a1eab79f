"""A node that only stays linked with peers, so that its bus receives the revocations that they pass on."""

import random
from collections.abc import Callable

from zlb.core.config import QUIET_LINKS
from zlb.core.effects import Effect
from zlb.core.ids import Endpoint, NodeId
from zlb.core.limits import SECOND
from zlb.core.message import Message
from zlb.nodes.linked_node import LinkedNode
from zlb.protocols.membership.dialler import Reason
from zlb.protocols.membership.links import Links

PERIOD_NS = 2 * SECOND
"""The time between two calls of `list_wanted`."""


class GridContact(LinkedNode):
    """Dials the endpoints that `list_wanted` returns, and stops when there are none."""

    def __init__(
        self, me: NodeId, incarnation: int, list_wanted: Callable[[], list[Endpoint]], rng: random.Random
    ) -> None:
        super().__init__()
        self.neighbours = Links(me, incarnation, "", "", (), QUIET_LINKS, rng)
        self._list_wanted = list_wanted

    def on_start(self, now: int) -> list[Effect]:
        self._on_timer(now, "dial")
        return self.flush()

    def _on_timer(self, now: int, name: str) -> None:
        if wanted := self._list_wanted():
            self.timers.set(name, now + PERIOD_NS)
            self._absorb(now, self.neighbours.keep(now, Reason.VIEW, wanted))
        else:
            effects = self.on_stop(now)  # with all that was in `_out`
            self._out += effects

    def _on_linked(self, now: int, src: NodeId, message: Message) -> None:
        """Loads and adverts are of no interest."""
