"""A tracker's service to peers: it takes their heartbeats, and sends them the roster of trackers and jobs."""

import random
from collections import Counter
from functools import partial

from zlb.core import endpoints
from zlb.core.ids import NodeId
from zlb.core.limits import PEERS_PER_ACK_MAX, SECOND
from zlb.core.node import Core, Subcore
from zlb.core.timers import Timers
from zlb.protocols.membership.links import Links
from zlb.protocols.raft.replica import Replica
from zlb.protocols.tracker.commands import CANCELLING
from zlb.protocols.tracker.leader_duties import LeaderDuties, MayCoordinate, may_coordinate
from zlb.protocols.tracker.registry import Registry
from zlb.protocols.tracker.roster_changes import RosterHistory
from zlb.wire.capabilities import Capability
from zlb.wire.tracker_messages import (
    Beat,
    Heartbeat,
    HeartbeatAck,
    Heartbeats,
    Roster,
    RosterJob,
)

BEATS_NS = SECOND // 5
"""The time between two bundles of heartbeats for the leader. Longer: fewer messages, later news."""
ROSTER_NS = SECOND // 20
"""Changes within this time share a roster."""
ROSTERS_PER_PERIOD = 64
"""Rosters that a tracker sends on average in `ROSTER_NS`, if changes go on: 1,280 a second. In a larger grid more
changes share a roster, but the first one after a pause is told as soon as in a small one."""
FULL_SAMPLES = 8
"""A peer's first heartbeats are answered with `PEERS_PER_ACK_MAX` endpoints each, which fill its view. Later ones get
one, because endpoints with their keys would be most of what an idle tracker sends."""
REFRESH_NS = SECOND
"""The time between two passes over all peers: ten thousand take a millisecond."""


def make_roster(registry: Registry, is_permitted: MayCoordinate) -> Roster:
    """Return where the trackers are, which jobs are open, and who coordinates each.

    Jobs that have never had a coordinator concern no peer, so the length of the queue costs no traffic.
    An appointment that is not permitted is left out: its peer may have lost its role since.
    """
    jobs = []
    for job, entry in registry.open_jobs.items():
        if not entry.epoch:
            continue
        peer = registry.peers.get(NodeId(entry.coordinator))
        if not is_permitted(NodeId(entry.coordinator), entry.spec.kernel):
            peer = None
        who = ("", 0, "") if peer is None else (entry.coordinator, peer.incarnation, peer.endpoint)
        status, detail = entry.standing
        jobs.append(RosterJob(job, status, entry.epoch, entry.priority, *who, detail == CANCELLING))
    return Roster(registry.version, tuple(registry.trackers.values()), tuple(jobs), registry.history)


class EndpointSampler:
    """Draws endpoints of peers, so that they find each other when no tracker answers."""

    def __init__(self, registry: Registry, rng: random.Random) -> None:
        self._registry, self._rng = registry, rng
        self._endpoints: list[str] = []
        self._refresh_at = 0

    def draw(self, now: int, most: int) -> tuple[str, ...]:
        """Return where some peers listen; different ones each time if there are many."""
        if now >= self._refresh_at:
            self._endpoints = [peer.endpoint for peer in self._registry.peers.values() if peer.endpoint]
            self._refresh_at = now + REFRESH_NS
        count = len(self._endpoints)
        if count <= most:
            return tuple(self._endpoints)
        start = int(count * self._rng.random())  # a sample would double the time that a heartbeat takes
        some = self._endpoints[start : start + most]
        return (*some, *self._endpoints[: most - len(some)])


class RosterService(Subcore):
    """Sets the `timers` "beats" and "roster", at which the owner calls `forward_heartbeats` and `broadcast`."""

    def __init__(
        self, owner: Core, neighbours: Links, replica: Replica, registry: Registry, timers: Timers
    ) -> None:
        super().__init__(owner)
        self.neighbours, self.replica, self.registry, self.timers = neighbours, replica, registry, timers
        self._may_coordinate = partial(may_coordinate, neighbours)
        self._sampler = EndpointSampler(registry, random.Random(replica.me))
        self._beats: dict[NodeId, Beat] = {}
        """Heartbeats for the leader."""
        self._peers: dict[NodeId, int] = {}
        """Peers that send their heartbeats here, and the version that changes can build on."""
        self._acks: Counter[NodeId] = Counter()
        """The heartbeats that were acknowledged on each link."""
        self._history = RosterHistory()
        self._roster_from = 0
        """Before that no roster is sent to all."""

    def on_heartbeat(self, now: int, src: NodeId, heartbeat: Heartbeat, duties: LeaderDuties | None) -> None:
        listen = self._locate(src, heartbeat.listen)
        beat = Beat(
            src,
            heartbeat.incarnation,
            listen,
            heartbeat.slots,
            self._may_coordinate(src, ""),
            declined=heartbeat.declined,
            ranks=self.neighbours.supports(src, Capability.RANKING),
        )
        self._peers[src] = heartbeat.version
        if duties is not None:
            duties.on_beat(now, beat)
        else:
            if not self._beats:
                self.timers.set("beats", now + BEATS_NS)
            self._beats[src] = beat
        if self._history.knows(heartbeat.version):
            if heartbeat.version != self._history.roster.version:  # a broadcast will bring anything newer
                self._tell([src])
        elif heartbeat.version != self.registry.version:
            self._history.add(make_roster(self.registry, self._may_coordinate))
            self._tell([src])
        if self.replica.known_leader is not None:  # without an ack, the peer tries another tracker
            self._acks[src] += 1
            most = PEERS_PER_ACK_MAX if self._acks[src] <= FULL_SAMPLES else 1
            self._send(src, HeartbeatAck(self.registry.version, self._sampler.draw(now, most)))

    def _locate(self, peer: NodeId, listen: str) -> str:
        """Return where other machines can dial a peer.

        If it listens on all addresses, that is the one from which its HELLO came. But a peer of our own machine
        may have come over loopback. It is then listed under our address.
        """
        if not endpoints.is_wildcard(listen):
            return listen
        seen = self.neighbours.listen_of(peer)
        if seen not in (endpoints.with_host(listen, host) for host in ("127.0.0.1", "::1")):
            return seen
        own = endpoints.parse(self.neighbours.listen)
        is_forwarded = own.key and endpoints.with_key(listen, own.key) != listen  # by ssh, for example
        if is_forwarded or own.transport != "tcp" or endpoints.is_wildcard(self.neighbours.listen):
            return seen
        return endpoints.with_host(listen, own.host.strip("[]"))

    def forward_heartbeats(self) -> None:
        beats, self._beats = tuple(self._beats.values()), {}
        if self.replica.known_leader not in (None, self.replica.me):
            self._send(NodeId(str(self.replica.known_leader)), Heartbeats(beats))

    def broadcast(self, now: int) -> None:
        self._roster_from = now + ROSTER_NS * len(self._peers) // ROSTERS_PER_PERIOD
        self._history.add(make_roster(self.registry, self._may_coordinate))
        by_version: dict[int, list[NodeId]] = {}
        for node, version in self._peers.items():
            by_version.setdefault(version, []).append(node)
        for nodes in by_version.values():
            self._tell(nodes)

    def _tell(self, nodes: list[NodeId]) -> None:
        """Send the latest roster to peers that have the same version."""
        roster = self._history.describe_since(self._peers[nodes[0]])
        if len(nodes) == 1:
            self._send(nodes[0], roster)
        else:
            self._multicast(tuple(nodes), roster)
        for node in nodes:
            self._peers[node] = roster.version

    def schedule_broadcast(self, now: int) -> None:
        if "roster" not in self.timers:
            self.timers.set("roster", max(now + ROSTER_NS, self._roster_from))

    def on_lost(self, node: NodeId) -> None:
        self._peers.pop(node, None)
        self._beats.pop(node, None)
        self._acks.pop(node, None)
