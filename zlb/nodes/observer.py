"""A node that only watches peers: how busy they are, and which jobs they work on."""

import random
from collections.abc import Iterable
from dataclasses import dataclass

from zlb.core.config import WIDE_LINKS
from zlb.core.events import Event, NeighbourLost
from zlb.core.ids import Endpoint, NodeId
from zlb.core.limits import JOBS_PER_WORKER_MAX, MS, NEIGHBOURS_MAX, SECOND
from zlb.core.load import Load
from zlb.core.message import Message
from zlb.nodes.linked_node import LinkedNode
from zlb.protocols.membership.links import Links
from zlb.wire.capabilities import Software
from zlb.wire.messages import JobAdvert, LoadUpdate

FORGET_NS = 10 * SECOND
"""Peers mention each other every few seconds. One that was not mentioned for this long is gone."""
ADVERTISED_NS = 1500 * MS
"""Three times as long as it takes between two adverts of a job that is open."""


@dataclass(frozen=True, slots=True)
class PeerWatched:
    """What a peer last said of itself. `coordinates`: the jobs that it advertises."""

    node: NodeId
    endpoint: str
    load: Load
    coordinates: tuple[str, ...] = ()
    software: Software | None = None
    """None for a browser."""


class Observer(LinkedNode):
    """A node that watches the peers at `endpoints`, and those that they name."""

    def __init__(
        self, me: NodeId, incarnation: int, endpoints: Iterable[Endpoint], rng: random.Random
    ) -> None:
        super().__init__()
        self.neighbours = Links(me, incarnation, "", "", endpoints, WIDE_LINKS, rng, explore=True)
        self._loads: dict[NodeId, Load] = {}
        self._jobs: dict[NodeId, dict[str, int]] = {}
        """When each peer advertised its jobs last."""
        self._told_at: dict[NodeId, int] = {}
        """When each peer was last mentioned by another."""

    def list_peers(self, now: int) -> list[PeerWatched]:
        """Return the peers whose load is known, by name."""
        links = self.neighbours
        return [
            PeerWatched(
                node, links.listen_of(node), load, self._list_jobs(now, node), links.software_of(node)
            )
            for node, load in sorted(self._loads.items())
            if links.is_linked(node)
        ]

    def _list_jobs(self, now: int, node: NodeId) -> tuple[str, ...]:
        return tuple(sorted(job for job, at in self._jobs.get(node, {}).items() if now - at < ADVERTISED_NS))

    def list_hidden(self, now: int) -> list[NodeId]:
        """Return the peers that others work with, and that cannot be dialled from here, by name."""
        self._told_at = {node: at for node, at in self._told_at.items() if now - at < FORGET_NS}
        return sorted(self._told_at.keys() - self._loads.keys())

    def _on_linked(self, now: int, src: NodeId, message: Message) -> None:
        match message:
            case LoadUpdate(node) if node == src:
                self._loads[src] = message.load
                if len(self._told_at) < NEIGHBOURS_MAX:
                    self._told_at |= {NodeId(told.node): now for told in message.hearsay}
            case JobAdvert(node) if node == src and not message.ancestors:
                jobs = {job: at for job, at in self._jobs.get(src, {}).items() if now - at < FORGET_NS}
                self._jobs[src] = jobs
                # New subscribers get the last advert of a job that ended long ago: no other one follows.
                is_open = message.unleased or message.job in jobs
                if message.job in jobs or len(jobs) < JOBS_PER_WORKER_MAX:
                    jobs[message.job] = now if is_open else now - ADVERTISED_NS

    def _on_event(self, now: int, event: Event) -> None:
        if isinstance(event, NeighbourLost):
            self._loads.pop(event.node, None)
            self._jobs.pop(event.node, None)
