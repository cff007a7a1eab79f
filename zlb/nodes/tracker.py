"""A tracker: a member of the cluster that replicates the registry of peers and jobs. It serves peers and clients.

```
 TRACKER_REQUEST ─► log (leader) ─► applied ─► TRACKER_REPLY         HEARTBEAT ─► Heartbeats (leader) ─► Join, Leave
                 └► ReadIndex ─► answered here                       open jobs without a coordinator ─► Assign
```
"""

from __future__ import annotations

import random
from collections.abc import Mapping
from typing import NamedTuple

import msgspec

from zlb.core.config import GossipConfig, NeighboursConfig, RaftConfig
from zlb.core.effects import Effect, Emit, Send
from zlb.core.endpoints import is_wildcard
from zlb.core.errors import ErrorCode
from zlb.core.events import (
    CommandApplied,
    NeighbourLost,
    NeighbourRefused,
    Notice,
    ReadConfirmed,
    RoleChanged,
    Stopped,
)
from zlb.core.ids import Address, Endpoint, NodeId
from zlb.core.limits import CLUSTERS_TOLD_MAX, SECOND
from zlb.core.message import Message
from zlb.core.replica import Configuration, Saved
from zlb.core.timers import Timers
from zlb.nodes.linked_node import LinkedNode
from zlb.protocols.membership.cluster_identity import ClusterIdentity, draw_history
from zlb.protocols.membership.dial_reasons import Reason
from zlb.protocols.membership.distance import is_probe
from zlb.protocols.membership.links import Links
from zlb.protocols.membership.load_gossip import Gossip
from zlb.protocols.raft.majority import members
from zlb.protocols.raft.replica import Replica
from zlb.protocols.raft.sessions import Sessions, repeatable
from zlb.protocols.raft.state_machine import Refusal, Role
from zlb.protocols.tracker import admin
from zlb.protocols.tracker.cluster_start import read_endpoints
from zlb.protocols.tracker.commands import Command, Establish, pack, unpack_result
from zlb.protocols.tracker.founding import Founders, Founding
from zlb.protocols.tracker.leader_duties import LeaderDuties
from zlb.protocols.tracker.registry import Registry
from zlb.protocols.tracker.request_handler import RequestHandler
from zlb.protocols.tracker.roster import EndpointSampler, make_roster
from zlb.wire.messages import ErrorReply, Hello, LoadUpdate, Welcome
from zlb.wire.raft_messages import RaftMessage
from zlb.wire.tracker_messages import (
    Ask,
    AskOutcome,
    Beat,
    Heartbeat,
    HeartbeatAck,
    Heartbeats,
    TrackerRequest,
)

BEATS_NS = SECOND // 5
"""The time between two bundles of heartbeats for the leader. Longer: fewer messages, later news."""
PATIENCE_NS = 5 * SECOND
"""A query that could not be answered by then is forgotten: its asker has asked again, or somebody else."""
LOOK_NS = SECOND // 4
"""The time between two looks of a leader at its cluster."""
ROSTER_NS = SECOND // 20
"""Changes within this time share a roster."""
ROSTERS_PER_PERIOD = 64
"""Rosters that a tracker sends on average in `ROSTER_NS`, if changes go on: 1,280 a second. In a larger grid more
changes share a roster, but the first one after a pause is told as soon as in a small one."""


class JoiningTracker(NamedTuple):
    """A tracker that is to be added and does not answer yet. The client repeats its request until `until`."""

    node: str
    endpoint: str
    until: int
    why: str = ""
    """Why it can have no link with us."""


class Tracker(LinkedNode):
    """A member of `cluster`, or one that is to become one.

    `saved` is what it persisted before, beginning with `make_first_snapshot` if it is a founder; `endpoints` is where
    others of the cluster listen, as far as it was told; `founders` is the result of `list_founders`.
    """

    def __init__(
        self,
        me: NodeId,
        incarnation: int,
        listen: str,
        cluster: str,
        endpoints: Mapping[NodeId, Endpoint],
        saved: Saved,
        config: RaftConfig,
        rng: random.Random,
        founders: Founders | None = None,
    ) -> None:
        super().__init__()
        self.me, self.listen = me, listen
        self.registry = Registry()
        sessions = Sessions(self.registry)
        self.replica = Replica(me, saved, Configuration(()), sessions, config, rng)
        self._endpoints = {**endpoints, **read_endpoints(saved.entries)}
        identity = ClusterIdentity(cluster, self.registry.history)
        self.neighbours = Links(me, incarnation, listen, "", (), NeighboursConfig(), rng, cluster=identity)
        self._founding = Founding(founders or {}, self.neighbours, self.replica, self.registry)
        self._rng = rng
        self._sampler = EndpointSampler(self.registry, random.Random(me))
        self.gossip = Gossip(me, incarnation, GossipConfig(hearsay=0))
        """The loads of peers. A tracker publishes none."""
        self.duties: LeaderDuties | None = None
        """The duties of a leader; only while we lead."""
        self._requests = RequestHandler(self.replica, self.registry, self._on_steering, self._why_no_leader)
        self._timers = Timers()
        self._own: dict[int, Command] = {}
        """Commands we proposed as leader, by index in the log."""
        self._beats: dict[NodeId, Beat] = {}
        """Heartbeats for the leader."""
        self._here: dict[NodeId, None] = {}
        """Peers that send their heartbeats here."""
        self._told = self.registry.version
        self._roster_from = 0
        """Before that no roster is sent to all."""
        self._told_once: dict[str, None] = {}
        """Lines about other clusters: those meet us again and again."""
        self._candidate: JoiningTracker | None = None
        self._led = False
        """A leader that removed itself knows that it is no member, but has been one."""
        self._stopped = False

    # -- events

    def deadline(self) -> int:
        """Return the earliest deadline of all parts, in ns."""
        return min(self.neighbours.deadline(), self.replica.deadline(), self._timers.next())

    def on_start(self, now: int) -> list[Effect]:
        """Call the other members. Follow until somebody leads."""
        self._absorb(now, self.neighbours.on_start(now))
        self._call_trackers(now)
        self._absorb(now, self.replica.on_start(now))
        self._settle(now)
        return self.flush()

    def on_tick(self, now: int) -> list[Effect]:
        """Do what is due."""
        for name in self._timers.due(now):
            match name:
                case "look":
                    self._look(now)
                case "roster":
                    self._tell_roster(now)
                case "beats":
                    self._hand_over_beats()
                case "patience":
                    if self._requests.forget(now - PATIENCE_NS):
                        self._timers.set("patience", now + PATIENCE_NS)
                case "stop":
                    self._end(now)
        self._absorb(now, self.neighbours.on_tick(now))
        self._absorb(now, self.replica.on_tick(now))
        self._settle(now)
        return self.flush()

    def on_stop(self, now: int) -> list[Effect]:
        """Hand leadership over if another member can take it, and leave within a second."""
        linked, voters = self.neighbours.linked, self.replica.configuration.voters
        successor = (
            self.duties.find_successor(node for node in linked if node in voters)
            if self.duties is not None
            else None
        )
        if successor is None or self.replica.transfer(now, successor) is not None:
            self._end(now)
        else:
            self._timers.set("stop", now + SECOND)
        return self.flush()

    # -- messages

    def on_message(self, now: int, src: Address, message: Message) -> list[Effect]:
        effects = super().on_message(now, src, message)
        if isinstance(message, Hello | Welcome) and not is_probe(message):
            effects += self._founding.on_handshake(message)
        return effects

    def _on_linked(self, now: int, src: NodeId, message: Message) -> None:
        match message:
            case TrackerRequest():
                self._absorb(now, self._requests.on_tracker_request(now, src, message))
                if "patience" not in self._timers:
                    self._timers.set("patience", now + PATIENCE_NS)
            case Heartbeat():
                self._on_heartbeat(now, src, message)
            case LoadUpdate() if message.node == src:
                self.gossip.on_load_update(now, message)
            case _ if not self._shares_our_log(src) or self._founding.excludes(src):
                pass
            case Heartbeats():
                if self.duties is not None:
                    for beat in message.beats:
                        self.duties.on_beat(now, beat)
            case RaftMessage():
                self._absorb(now, self.replica.on_message(now, src, message))

    def _shares_our_log(self, src: NodeId) -> bool:
        """Return whether `src` belongs to our cluster. See docs/decisions.md, "Cluster identity"."""
        ours, theirs = self.neighbours.cluster, self.neighbours.identity_of(src)
        if ours.history and ours == theirs:
            return True  # perhaps by a configuration that we have not heard of yet
        if not theirs.name:
            return False
        voters, learners = self.replica.configuration
        if src in voters or src in learners:
            return True  # one of us does not know the cluster's id yet
        blank = not ours.history and (not voters or not self.replica.log.last)
        return blank and theirs.history != ""  # any log may become ours

    def _on_refused(self, now: int, src: Address, message: ErrorReply) -> None:
        if message.code == ErrorCode.WRONG_FOUNDERS:
            self._absorb(now, self._founding.on_refused(NodeId(src), message.detail))
            return
        if message.code != ErrorCode.REMOVED:
            super()._on_refused(now, src, message)
            return
        ours, known = self.neighbours.cluster, members(self.replica.configuration)
        if self.me not in known and not self._led:
            return  # we wait to be added
        if ours.history and self.neighbours.identity_of(NodeId(src)) == ours:
            self._emit(Notice(f"{self.me} is not a member of the cluster any more: {message.detail}"))
            self._end(now)
        elif not ours.history and src in known:  # we were removed, and have lost our log since
            how = f"'zlb tracker add {self.me}={self.listen}' makes it a member"
            self._emit_once(f"the other trackers are a cluster without {self.me}: {how}")

    def _emit_once(self, text: str, about: str = "") -> None:
        """Emit a notice that begins with `about`. The same `text` is emitted once only."""
        if text not in self._told_once and len(self._told_once) < CLUSTERS_TOLD_MAX:
            self._told_once[text] = None
            self._emit(Notice(about + text))

    # -- the cluster itself

    def _on_steering(self, now: int, src: NodeId, ask: Ask) -> None:
        try:
            asked = admin.unpack(ask.payload)
        except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError):
            self._requests.reply(src, ask.number, AskOutcome.MALFORMED)
            return
        refusal: object = None
        payload = b""
        match asked:
            case admin.Tell():
                payload = msgspec.msgpack.encode(self._state())
            case admin.Cut() if self.replica.leader is None:
                refusal = Refusal.NOT_LEADER
            case admin.Cut():
                self._absorb(now, self.replica.cut())
            case admin.Add(node, endpoint) if why := self._why_not_added(now, node, endpoint):
                self._requests.reply(src, ask.number, AskOutcome.IMPOSSIBLE, why.encode())
                return
            case admin.Add(node, endpoint):
                refusal = self.replica.add(now, NodeId(node))
                if not isinstance(refusal, Refusal) and self.duties is not None:
                    self.duties.announce(NodeId(node), endpoint)
                    self._absorb(now, self.neighbours.try_dialling(now, Endpoint(endpoint)))
            case admin.Remove(node):
                refusal = self.replica.remove(now, NodeId(node))
            case admin.Transfer(node):
                refusal = self.replica.transfer(now, NodeId(node))
        if isinstance(refusal, Refusal):
            self._requests.refuse(src, ask.number, refusal)
        else:
            self._requests.reply(src, ask.number, AskOutcome.DONE, payload)

    def _why_not_added(self, now: int, node: str, endpoint: str) -> str:
        """Return why a tracker cannot become a member now: it does not answer, or has the log of another cluster."""
        if self.replica.leader is None or node in members(self.replica.configuration):
            return ""  # the replica has an answer
        if not self.registry.history:
            return Refusal.CHANGE_PENDING
        if self.neighbours.cluster_of(NodeId(node)):
            return ""
        known, self._candidate = self._candidate, None
        if known is None or known[:2] != (node, endpoint) or now >= known.until:
            known = JoiningTracker(node, endpoint, 0)
        if known.why:
            return (
                f"{known.why}; to change over, {node} has to start with a new --data directory and --cluster"
            )
        self._candidate = known._replace(until=now + SECOND)
        self._absorb(now, self.neighbours.try_dialling(now, Endpoint(endpoint)))
        return admin.NOT_REACHED

    def _why_no_leader(self) -> str:
        """Return a line that says which members are missing."""
        if obstacle := self._founding.obstacle:
            return obstacle
        voters = self.replica.configuration.voters
        if not voters:
            return f"{self.me} is not a member of the cluster yet"
        there = [voter for voter in voters if voter == self.me or self.neighbours.is_linked(voter)]
        missing = [voter for voter in voters if voter not in there]
        if 2 * len(there) > len(voters):
            return f"no leader yet: {self.me} reaches {len(there)} of {len(voters)} trackers"
        return f"no majority: {self.me} reaches {len(there)} of {len(voters)} trackers, {', '.join(missing)} missing"

    def _state(self) -> admin.TrackerState:
        replica, log = self.replica, self.replica.log
        configuration = replica.configuration
        progress = {} if replica.leader is None else replica.leader.progress
        return admin.TrackerState(
            node=self.me,
            cluster=self.neighbours.cluster.name,
            role=replica.role.value,
            term=replica.term,
            leader=replica.known_leader or "",
            members=tuple(
                admin.TrackerMember(
                    node=node,
                    endpoint=self._where(node),
                    votes=node in configuration.voters,
                    linked=node == self.me or self.neighbours.is_linked(node),
                    match=log.last if node == self.me else progress[node].match if node in progress else 0,
                )
                for node in members(configuration)
            ),
            first=log.first,
            last=log.last,
            committed=replica.committed,
            snapshot=0 if log.snapshot is None else log.snapshot.last_index,
            peers=len(self.registry.peers),
            open_jobs=len(self.registry.open_jobs),
            jobs=len(self.registry.jobs),
            waiting=self._requests.waiting,
            cluster_id=self.neighbours.cluster.id,
        )

    def _where(self, node: NodeId) -> str:
        says = self.neighbours.listen_of(node) if self.neighbours.is_linked(node) else ""
        return self.listen if node == self.me else says or self.registry.trackers.get(node, "")

    # -- peers

    def _on_heartbeat(self, now: int, src: NodeId, heartbeat: Heartbeat) -> None:
        # Who listens on all addresses said HELLO with the one it can be dialled at.
        listen = self.neighbours.listen_of(src) if is_wildcard(heartbeat.listen) else heartbeat.listen
        beat = Beat(src, heartbeat.incarnation, listen, heartbeat.slots)
        self._here[src] = None
        if self.duties is not None:
            self.duties.on_beat(now, beat)
        else:
            if not self._beats:
                self._timers.set("beats", now + BEATS_NS)
            self._beats[src] = beat
        if heartbeat.version != self.registry.version:
            self._send(src, make_roster(self.registry))
        if self.replica.known_leader is not None:  # else nobody hears of it, and it had better go elsewhere
            self._send(src, HeartbeatAck(self.registry.version, self._sampler.draw(now)))

    def _hand_over_beats(self) -> None:
        beats, self._beats = tuple(self._beats.values()), {}
        if self.replica.known_leader not in (None, self.me):
            self._send(NodeId(str(self.replica.known_leader)), Heartbeats(beats))

    def _tell_roster(self, now: int) -> None:
        self._roster_from = now + ROSTER_NS * len(self._here) // ROSTERS_PER_PERIOD
        self._multicast(tuple(self._here), make_roster(self.registry))

    # -- leading

    def _look(self, now: int) -> None:
        """As leader, update members and their endpoints, and let learners vote that have caught up."""
        if self.duties is None or self.replica.leader is None:
            return
        self._timers.set("look", now + LOOK_NS)
        replica, (at, configuration) = self.replica, self.replica.log.configuration
        listens = {node: where for node in members(configuration) if (where := self._where(node))}
        self.duties.on_members(listens | {self.me: self.listen})
        for learner in configuration.learners:
            replica.add(now, learner)  # to vote, if it has the log by now
        if at <= replica.committed and self.registry.history:
            for node in self.neighbours.linked:
                if self.neighbours.cluster_of(node) and node not in members(configuration):
                    self._send(node, ErrorReply(ErrorCode.REMOVED, f"{self.me} leads without it"))

    def _settle(self, now: int) -> None:
        """After each step, propose what a leader has to, and send rosters and replies."""
        leader = self.replica.leader
        if self.duties is not None and leader is not None and self.replica.committed >= leader.noop:
            self._propose(now, self.duties.propose(now))
            self._timers.set("duties", self.duties.deadline())
        if self.neighbours.cluster.history != self.registry.history:
            self._announce_cluster(now)
        if self._told != self.registry.version:
            self._told = self.registry.version
            if "roster" not in self._timers:
                self._timers.set("roster", max(now + ROSTER_NS, self._roster_from))
            self._call_trackers(now)
        followed = self.replica.known_leader
        self._out += self._requests.settle("" if followed is None else self._where(followed))

    def _call_trackers(self, now: int) -> None:
        """Keep links with all members: where the log says, or before it does, where we were told at the start."""
        known = self.registry.trackers
        configuration = members(self.replica.configuration)
        told = [
            at
            for node, at in self._endpoints.items()
            if node not in known and (not known or node in configuration)
        ]
        self._absorb(now, self.neighbours.keep(now, Reason.TRACKER, (*known.values(), *told)))

    def _announce_cluster(self, now: int) -> None:
        """Save the id of our cluster, which is committed now, and tell all neighbours."""
        snapshot = self.replica.log.snapshot
        if snapshot is None or snapshot.last_index < self.replica.committed:
            # A log does not tell, after a restart, what is committed. Without its first entry a late tracker needs the
            # snapshot, whose configuration replaces the list that it was started with.
            self._absorb(now, self.replica.cut(trim_to=1))
        cluster = self.neighbours.cluster._replace(history=self.registry.history)
        self._absorb(now, self.neighbours.join(now, cluster))
        for node in self.neighbours.linked:
            self._send(node, ErrorReply(ErrorCode.NOT_LINKED, "say HELLO again: the cluster has got its id"))

    def _propose(self, now: int, commands: list[Command]) -> None:
        assert self.duties is not None
        for command in commands:
            placed = self.replica.propose(now, repeatable(pack(command)))
            if isinstance(placed, Refusal):
                self.duties.retry(command)
            else:
                self._own[placed[0]] = command

    # -- what the parts tell

    def _absorb(self, now: int, effects: list[Effect]) -> None:
        for effect in effects:
            if isinstance(effect, Send):
                self._out += self._founding.filter(effect)
                continue
            if not isinstance(effect, Emit):
                self._out.append(effect)
                continue
            match effect.event:
                case CommandApplied(log_index, term, result):
                    self._on_applied(log_index, result)
                    self._requests.on_applied(now, log_index, term, result)
                case ReadConfirmed(token):
                    self._requests.on_confirmed(now, token)
                case RoleChanged(role, _, leader):
                    self._on_role(now, role)
                    self._requests.on_leader(now, leader, self._clients())
                    self._out.append(effect)
                case NeighbourRefused(where, ErrorCode.WRONG_CLUSTER, why):
                    if self._candidate is not None and where in self._candidate[:2]:
                        self._candidate = self._candidate._replace(why=why)
                    self._emit_once(why, f"{where} is kept apart: ")
                case NeighbourLost(node, _):
                    self._founding.on_lost(node)
                    self.gossip.on_lost(node)
                    self._here.pop(node, None)
                    self._beats.pop(node, None)
                    self._out.append(effect)
                case _:
                    self._out.append(effect)

    def _on_applied(self, log_index: int, result: object) -> None:
        """Handle the result of a command that we proposed as leader. It may have had no effect."""
        own = self._own.pop(log_index, None)
        if own is not None and self.duties is not None:
            assert isinstance(result, bytes), "what a leader proposes needs no session"
            if not unpack_result(result)[0]:
                self.duties.on_denied(own)

    def _clients(self) -> list[NodeId]:
        """Return the linked nodes that are not trackers."""
        return [node for node in self.neighbours.linked if not self.neighbours.cluster_of(node)]

    def _on_role(self, now: int, role: str) -> None:
        if role == Role.LEADER:
            self._led = True
            self.duties = LeaderDuties(self.me, self.registry, self.gossip.view)
            if not self.registry.history:  # the first entry behind our no-op: clients' commands come later
                self._propose(now, [Establish(draw_history(self._rng))])
            self._timers.set("look", now)
            return
        self.duties = None
        self._timers.cancel("duties")
        self._requests.on_deposed()
        self._own.clear()
        if role == Role.FOLLOWER and "stop" in self._timers:
            self._end(now)

    def _end(self, now: int) -> None:
        if not self._stopped:
            self._stopped = True
            self._absorb(now, self.neighbours.on_stop(now))
            self._emit(Stopped())
