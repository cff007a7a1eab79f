"""The node of a client, which sends the questions of one user to the trackers."""

import random
from collections.abc import Iterable

from zlb.core.config import NeighboursConfig
from zlb.core.events import Event, NeighbourLost, NeighbourUp
from zlb.core.ids import Endpoint, NodeId
from zlb.core.message import Message
from zlb.nodes.linked_node import LinkedNode
from zlb.protocols.membership.dialler import Reason
from zlb.protocols.membership.links import Links
from zlb.protocols.tracker.client import TrackerClient
from zlb.wire.tracker_messages import TrackerReply
from zlb.wire.transport_messages import TransferProgress


class Client(LinkedNode):
    """A node that keeps links with the trackers at `endpoints` and with those that they name.

    Ask through `tracker_client`; each answer comes as an `Answered` event.
    """

    def __init__(
        self, me: NodeId, incarnation: int, endpoints: Iterable[Endpoint], rng: random.Random
    ) -> None:
        super().__init__()
        endpoints = tuple(endpoints)
        self.neighbours = Links(me, incarnation, "", "", endpoints, NeighboursConfig(), rng)
        self.tracker_client = TrackerClient(len(endpoints))
        self.parts = (self.tracker_client,)
        self._dialled_members: tuple[Endpoint, ...] = ()

    def _on_linked(self, now: int, src: NodeId, message: Message) -> None:
        match message:
            case TransferProgress():
                self.tracker_client.on_progress(now, src, message)
            case TrackerReply(_, where) if src in self.tracker_client.trackers:
                if where:
                    self._absorb(now, self.neighbours.try_dialling(now, Endpoint(where)))
                self._absorb(now, self.tracker_client.on_tracker_reply(now, src, message))

    def _settle(self, now: int) -> None:
        """Dial all members once none is linked. A named one may have lost its disk and founded another cluster."""
        client = self.tracker_client
        if not client.trackers and client.members != self._dialled_members:
            self._dialled_members = client.members
            self._absorb(now, self.neighbours.keep(now, Reason.TRACKER, client.members))

    def _on_event(self, now: int, event: Event) -> None:
        match event:
            case NeighbourUp(node) if self.neighbours.cluster_of(node):
                cluster = self.neighbours.identity_of(node)
                self._absorb(now, self.tracker_client.on_tracker(now, node, cluster))
            case NeighbourLost(node, _):
                self._absorb(now, self.tracker_client.on_lost(now, node))
