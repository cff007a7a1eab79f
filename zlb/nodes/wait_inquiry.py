"""The node of a command that asks the coordinator of searches why they wait."""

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
from zlb.wire.status_messages import JobStatus, StatusRequest

PATIENCE_NS = 2 * SECOND


class WaitInquiry(LinkedNode):
    """A node that asks the peer at `endpoint` for its status once, as a dashboard would, and then stops."""

    def __init__(
        self, me: NodeId, incarnation: int, endpoint: Endpoint, jobs: Iterable[str], rng: random.Random
    ) -> None:
        super().__init__()
        self.neighbours = Links(me, incarnation, "", "", [endpoint], QUIET_LINKS, rng, explore=False)
        self.reasons: dict[str, str] = {}
        """By job. One is missing or empty if the job advances, or without an answer."""
        """What the peer has announced, if it has answered."""
        self._awaited = set(jobs)

    def on_start(self, now: int) -> list[Effect]:
        self.timers.set("stop", now + PATIENCE_NS)
        return super().on_start(now)

    def _on_event(self, now: int, event: Event) -> None:
        if isinstance(event, NeighbourUp):
            self._send(event.node, StatusRequest())

    def _on_linked(self, now: int, src: NodeId, message: Message) -> None:
        if isinstance(message, JobStatus) and message.job in self._awaited:
            self._awaited.remove(message.job)
            if message.status == "running":
                self.reasons[message.job] = message.detail
            if not self._awaited:
                self.timers.set("stop", now)

    def _on_timer(self, now: int, name: str) -> None:
        effects = self.on_stop(now)  # with all that was in `_out`
        self._out += effects
