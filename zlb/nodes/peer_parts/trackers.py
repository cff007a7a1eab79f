"""Chooses the trackers of a peer, keeps links with them, and takes the peer off their roster when it stops."""

import random

from zlb.core.config import PeerConfig
from zlb.core.endpoints import is_local
from zlb.core.events import (
    Notice,
)
from zlb.core.ids import Endpoint, NodeId
from zlb.core.limits import (
    REPLICAS_MAX,
)
from zlb.core.node import Core, Subcore
from zlb.nodes.linked_node import Absorb
from zlb.protocols.membership.dialler import Reason
from zlb.protocols.membership.links import Links
from zlb.protocols.tracker import commands
from zlb.protocols.tracker.client import TrackerClient
from zlb.protocols.tracker.registration import Registration
from zlb.wire.tracker_messages import AskKind, Roster, TrackerReply


class PeerTrackers(Subcore):
    """The cluster of trackers that one peer uses. `client` carries its requests, and `registration` its heartbeats."""

    def __init__(
        self, owner: Core, absorb: Absorb, links: Links, config: PeerConfig, rng: random.Random
    ) -> None:
        super().__init__(owner)
        self._absorb = absorb
        self._links = links
        self.client = TrackerClient(config.trackers)
        slots = 0 if config.requests_only else config.worker.slots
        self.registration = Registration(links.me, links.incarnation, links.listen, slots, rng)
        self._is_named = config.trackers > 0
        """Whether the user has named the trackers."""
        self._found: tuple[Endpoint, ...] = ()
        """The trackers that the driver has found, as opposed to those that the user has named."""
        self._leave_ask: int | None = None
        """The number of the ask that takes us off the roster, once it is made."""
        self._has_left = False

    @property
    def is_registered(self) -> bool:
        return self.registration.roster is not None and not self._has_left

    def list_endpoints(self) -> tuple[str, ...]:
        """Return where the trackers listen, the linked ones first."""
        linked = filter(self._links.is_linked, self.client.trackers)
        known = list(map(self._links.listen_of, linked))
        if self.registration.roster is not None:
            known += self.registration.roster.trackers
        return tuple(dict.fromkeys(known))[:REPLICAS_MAX]

    def on_found(self, now: int, trackers: tuple[Endpoint, ...]) -> None:
        for endpoint in trackers:
            if endpoint not in self._found:
                place = "on this machine" if is_local(endpoint) else "of the grid"
                self._emit(Notice(f"found a tracker {place} at {endpoint}"))
        self._found = trackers
        self.client.on_found(trackers)
        self.dial(now)
        self._reconsider(now)

    def on_named(self, now: int, trackers: tuple[str, ...]) -> None:
        """Try the trackers of a neighbour, unless we have any. Each link proves whether it leads to one."""
        if self._is_named or self._found or self.registration.roster is not None:
            return
        for endpoint in trackers:
            self._absorb(now, self._links.try_dialling(now, Endpoint(endpoint)))

    def dial(self, now: int) -> None:
        roster = self.registration.roster
        listed = map(Endpoint, roster.trackers if roster else ())
        self._absorb(now, self._links.keep(now, Reason.TRACKER, (*self._found, *listed)))

    def consider(self, now: int, node: NodeId) -> None:
        """Use a linked tracker if it belongs to our cluster, or to one that has taken its place."""
        cluster = self._links.identity_of(node)
        if self.client.leave_minority(node, cluster):
            self.registration.on_cluster_left()
        self._absorb(now, self.client.on_tracker(now, node, cluster))

    def _reconsider(self, now: int) -> None:
        """The cluster that is found now may have been linked already while we were using another."""
        if self._found and not self.client.trackers:
            for node in filter(self._links.cluster_of, self._links.linked):
                self.consider(now, node)

    def on_lost(self, now: int, node: NodeId) -> None:
        was_tracker = node in self.client.trackers
        self._absorb(now, self.client.on_lost(now, node))
        if was_tracker:
            self._reconsider(now)

    def on_message(self, now: int, src: NodeId, message: TrackerReply | Roster) -> None:
        """Handle a message of one of `client.trackers`."""
        match message:
            case TrackerReply(_, where):
                if where:
                    self._absorb(now, self._links.try_dialling(now, Endpoint(where)))
                self._absorb(now, self.client.on_tracker_reply(now, src, message))
            case Roster() if self.client.is_ours(now, src, message.history):
                self._absorb(now, self.registration.on_roster(message, src))
            case Roster():
                self._absorb(now, self.client.flush())

    def leave(self, now: int) -> None:
        """Ask to be taken off the roster, unless we have asked already."""
        if self._leave_ask is None:
            command = commands.pack(commands.Leave((self._links.me,)))
            self._leave_ask = self.client.ask(now, AskKind.COMMAND, command)

    def take_answer(self, number: int) -> bool:
        """Return whether that is the answer to `leave`."""
        if number != self._leave_ask:
            return False
        self._has_left = True
        return True
