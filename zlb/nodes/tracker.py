"""A tracker: a member of the cluster that replicates the registry of peers and jobs. It serves peers and clients.

```
 TRACKER_REQUEST ─► log (leader) ─► applied ─► TRACKER_REPLY         HEARTBEAT ─► Heartbeats (leader) ─► Join, Leave
                 └► ReadIndex ─► answered here                       open jobs without a coordinator ─► Assign
```
"""

import random
from collections.abc import Mapping
from typing import Final

from zlb.core.config import GossipConfig, NeighboursConfig, RaftConfig
from zlb.core.effects import Effect, Emit, Send
from zlb.core.endpoints import shown
from zlb.core.errors import ErrorCode
from zlb.core.events import (
    ClusterKnown,
    CommandApplied,
    NeighbourLost,
    NeighbourRefused,
    Notice,
    ReadConfirmed,
    RoleChanged,
    Stopped,
)
from zlb.core.ids import Address, Endpoint, NodeId, is_endpoint
from zlb.core.limits import CLUSTERS_TOLD_MAX, SECOND
from zlb.core.message import Message
from zlb.core.replica import Configuration, Saved
from zlb.nodes.linked_node import LinkedNode
from zlb.nodes.tracker_parts import Leadership, MemberLinks
from zlb.protocols.feeds.names import NeighbourFeeds
from zlb.protocols.membership.cluster_identity import ClusterIdentity
from zlb.protocols.membership.distance import is_probe
from zlb.protocols.membership.keep_alive import TRACKER_PERIOD_NS
from zlb.protocols.membership.links import Links
from zlb.protocols.membership.load_gossip import Gossip
from zlb.protocols.raft.admission import must_abstain
from zlb.protocols.raft.majority import members
from zlb.protocols.raft.replica import Replica
from zlb.protocols.raft.sessions import Sessions
from zlb.protocols.raft.state_machine import Refusal, Role
from zlb.protocols.tracker.cluster_admin import ClusterAdmin
from zlb.protocols.tracker.cluster_start import read_endpoints
from zlb.protocols.tracker.founding import Founders, Founding
from zlb.protocols.tracker.leader_duties import LeaderDuties
from zlb.protocols.tracker.registry import Registry
from zlb.protocols.tracker.request_handler import RequestHandler
from zlb.protocols.tracker.roster import RosterService
from zlb.protocols.tracker.upgrade import Upgrade
from zlb.wire.feed_messages import FeedFind, FeedOffer
from zlb.wire.messages import ErrorReply, Hello, KeepAlive, LoadUpdate, Welcome
from zlb.wire.raft_messages import RaftMessage
from zlb.wire.tracker_messages import (
    Ask,
    Heartbeat,
    Heartbeats,
    TrackerRequest,
)
from zlb.wire.transport_messages import TransferProgress

PATIENCE_NS = 5 * SECOND
"""A query that could not be answered by then is forgotten: its asker has asked again, or somebody else."""
LOOK_NS = SECOND // 4
"""The time between two looks of a leader at its cluster."""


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
        grid_peers: tuple[Endpoint, ...] = (),
    ) -> None:
        super().__init__()
        self.me = me
        """Our name in the cluster."""
        self.registry = Registry()
        """The replicated state: peers, jobs and trackers, as far as the log is applied."""
        sessions = Sessions(self.registry)
        self.replica = Replica(me, saved, Configuration(()), sessions, config, rng, must_abstain(saved))
        """Raft: the log, elections and the configuration."""
        self.parts = (self.replica,)
        identity = ClusterIdentity(cluster, self.registry.history)
        self.neighbours = Links(
            me, incarnation, listen, "", (), NeighboursConfig(), rng, cluster=identity, has_quota=True
        )
        self._founding = Founding(founders or {}, saved.refused, self.neighbours, self.replica, self.registry)
        """Keeps founders apart that were given different lists of members."""
        self._upgrade = Upgrade(self.replica, self.registry)
        """Switches on the commands that older logs lack."""
        self._admin = ClusterAdmin(self.neighbours, self.replica, self.registry, self._founding)
        """Answers requests about the cluster itself, such as adding a member."""
        logged = read_endpoints(saved.entries)
        self._members = MemberLinks(
            self._absorb, self.neighbours, self.replica, self.registry, endpoints, logged
        )
        """Dials the other trackers."""
        self._roster = RosterService(self, self.neighbours, self.replica, self.registry, self.timers)
        """Takes the heartbeats of peers, and sends them the roster."""
        self._roster_version = self.registry.version
        """The version of the registry for which a roster was last planned."""
        self._feeds = NeighbourFeeds(self.neighbours)
        """Tells where a feed is published."""
        self.gossip = Gossip(me, incarnation, GossipConfig(hearsay=0))
        """The loads of peers. A tracker publishes none."""
        self.leadership = Leadership(self.neighbours, self.replica, self.registry, self.gossip, rng)
        """Proposes what only a leader may."""
        self._requests = RequestHandler(
            self.replica, self.registry, self._on_admin_request, self._admin.why_no_leader
        )
        """The requests of clients that wait for the log or for a read."""
        self.grid_peers: Final = grid_peers
        """Peers that a leader dials while none has registered. That is how a grid learns of a new cluster."""
        self._described = ClusterKnown("", ())
        """The last such event."""
        self._notices: dict[str, None] = {}
        """What `_emit_once` has said. Trackers of another cluster keep reconnecting, and would repeat it."""
        self._stopped = False
        """Whether `Stopped` was emitted."""

    @property
    def listen(self) -> str:
        """Where others can dial us."""
        return self.neighbours.listen

    @property
    def duties(self) -> LeaderDuties | None:
        """The duties of a leader; only while we lead."""
        return self.leadership.duties

    # -- events

    def on_start(self, now: int) -> list[Effect]:
        """Call the other members. Follow until somebody leads."""
        self._absorb(now, self.neighbours.on_start(now))
        self._absorb(now, self._founding.on_start())
        if not members(self.replica.configuration):
            add = f"zlb tracker add {self.me}={shown(self.listen)}"
            for node, endpoint in self._members.listed.items():
                if node != self.me:  # on this machine, the command would otherwise ask only us
                    add += f" --tracker {endpoint}"
            self._emit(Notice(f"{self.me} is not in its --cluster list, and waits for '{add}'"))
        self._members.dial(now)
        self._send_keep_alives(now)
        self._absorb(now, self.replica.on_start(now))
        self._settle(now)
        return self.flush()

    def on_stop(self, now: int) -> list[Effect]:
        """Hand leadership over if another member can take it, and leave within a second."""
        if self.leadership.hand_over(now):
            self.timers.set("stop", now + SECOND)
        else:
            self._end(now)
        return self.flush()

    def on_moved(self, now: int, listen: str) -> list[Effect]:
        """Tell others to dial `listen` from now on. As leader, `_look` puts it into the registry."""
        self._absorb(now, self.neighbours.on_moved(listen))
        return self.flush()

    def _on_timer(self, now: int, name: str) -> None:
        match name:
            case "look":
                self._look(now)
            case "keep-alive":
                self._send_keep_alives(now)
            case "roster":
                self._roster.broadcast(now)
            case "beats":
                self._roster.forward_heartbeats()
            case "patience":
                if self._requests.forget(now - PATIENCE_NS):
                    self.timers.set("patience", now + PATIENCE_NS)
            case "stop":
                self._end(now)

    def _send_keep_alives(self, now: int) -> None:
        """Spare peers and clients their HELLOs. Trackers go on greeting each other: `Founding` relies on that."""
        self.timers.set("keep-alive", now + TRACKER_PERIOD_NS)
        if nodes := tuple(self._clients()):
            self._multicast(nodes, KeepAlive())

    # -- messages

    def on_message(self, now: int, src: Address, message: Message) -> list[Effect]:
        if type(message) is LoadUpdate and message.node == src and self.neighbours.is_linked(NodeId(src)):
            self.neighbours.on_heard(now, NodeId(src), message)
            self.gossip.on_load_update(now, message)
            return []  # most messages are these, and they leave nothing to settle
        effects = super().on_message(now, src, message)
        if isinstance(message, Hello | Welcome) and not is_probe(message):
            effects += self._founding.on_handshake(message)
        return effects

    def _on_linked(self, now: int, src: NodeId, message: Message) -> None:
        match message:
            case TrackerRequest():
                role = self.neighbours.role_of(src)
                self._absorb(now, self._requests.on_tracker_request(now, src, role, message))
                if "patience" not in self.timers:
                    self.timers.set("patience", now + PATIENCE_NS)
            case Heartbeat():
                self._roster.on_heartbeat(now, src, message, self.duties)
            case FeedFind() | FeedOffer():
                self._out += self._feeds.on_message(src, message)
            case _ if not self._shares_our_log(src) or self._founding.excludes(src):
                pass
            case Heartbeats():
                if self.duties is not None:
                    for beat in message.beats:
                        self.duties.on_beat(now, beat)
            case TransferProgress():
                self.replica.on_progress(now, src, message)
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
        if ours.history or not theirs.history:
            return False
        return not voters or not self.replica.log.last  # we are still blank, so any log may become ours

    def _on_refused(self, now: int, src: Address, message: ErrorReply) -> None:
        if message.code == ErrorCode.WRONG_FOUNDERS:
            self._absorb(now, self._founding.on_refused(NodeId(src), message.detail))
            return
        if message.code != ErrorCode.REMOVED:
            super()._on_refused(now, src, message)
            return
        ours, known = self.neighbours.cluster, members(self.replica.configuration)
        if self.me not in known and not self.leadership.has_led:
            return  # we wait to be added
        if ours.history and self.neighbours.identity_of(NodeId(src)) == ours:
            self._emit(Notice(f"{self.me} is not a member of the cluster any more: {message.detail}"))
            self._end(now)
        elif not ours.history and src in known:  # we were removed, and have lost our log since
            how = f"'zlb tracker add {self.me}={self.listen}' makes it a member"
            why = f"the other trackers are a cluster without {self.me}: {how}"
            self._absorb(now, self._founding.remember_refusal(NodeId(src), why))
            self._emit_once(why)

    def _emit_once(self, text: str, about: str = "") -> None:
        """Emit a notice that begins with `about`. The same `text` is emitted once only."""
        if text not in self._notices and len(self._notices) < CLUSTERS_TOLD_MAX:
            self._notices[text] = None
            self._emit(Notice(about + text))

    def _on_admin_request(self, now: int, src: NodeId, ask: Ask) -> None:
        log_time_ns = self._requests.estimate_log_time(now)
        reply = self._admin.on_request(now, ask, self.duties, self._requests.waiting, log_time_ns)
        self._absorb(now, self._admin.flush())
        if isinstance(reply, Refusal):
            self._requests.refuse(src, ask.number, reply)
        else:
            self._requests.reply(src, ask.number, *reply)

    # -- leading

    def _look(self, now: int) -> None:
        """As leader, update members and their endpoints, and let learners vote that have caught up."""
        if self.duties is None or self.replica.leader is None:
            return
        self.timers.set("look", now + LOOK_NS)
        replica = self.replica
        at, configuration = replica.log.configuration
        listens = {node: where for node in members(configuration) if (where := self._admin.endpoint_of(node))}
        self.duties.on_members(listens | {self.me: self.listen})
        for learner in configuration.learners:
            replica.add(now, learner)  # to vote, if it has the log by now
        self._upgrade.propose_if_ready(now)
        if not self.registry.peers:
            for endpoint in self.grid_peers:
                self._absorb(now, self.neighbours.try_dialling(now, endpoint))
        if at <= replica.committed and self.registry.history:
            removed = ErrorReply(ErrorCode.REMOVED, f"it is not in the configuration of the leader {self.me}")
            for node in self.neighbours.linked:
                if self.neighbours.cluster_of(node) and node not in members(configuration):
                    self._send(node, removed)

    def _settle(self, now: int) -> None:
        """After each step, propose what a leader has to, and send rosters and replies."""
        leader = self.replica.leader
        is_registry_current = leader is not None and self.replica.committed >= leader.noop
        if self.duties is not None and is_registry_current:
            self.leadership.propose_due(now)
            self.timers.set("duties", self.duties.deadline())
        if self.neighbours.cluster.history != self.registry.history:
            self._announce_cluster(now)
        self._absorb(now, self._upgrade.save_once())
        if self._roster_version != self.registry.version:
            self._roster_version = self.registry.version
            self._roster.schedule_broadcast(now)
            self._members.dial(now)
        followed = self.replica.known_leader
        self._describe_cluster(has_leader=followed is not None)
        self._out += self._requests.settle("" if followed is None else self._admin.endpoint_of(followed))

    def _describe_cluster(self, has_leader: bool) -> None:
        """After a restart the registry is that of the last snapshot, whose members may be out of date."""
        history = self.registry.history
        members = tuple(self.registry.trackers.values()) if has_leader else ()
        if history and (history, members) != self._described:
            self._described = ClusterKnown(history, members)
            self._emit(self._described)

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
            self._send(node, ErrorReply(ErrorCode.NOT_LINKED, "repeat HELLO: the cluster now has an id"))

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
                    self.leadership.on_applied(log_index, result)
                    self._requests.on_applied(now, log_index, term, result)
                case ReadConfirmed(token):
                    self._requests.on_confirmed(now, token)
                case RoleChanged(role, _, leader):
                    self._on_role(now, role)
                    self._requests.on_leader(now, leader, self._clients())
                    self._out.append(effect)
                case NeighbourRefused(where, ErrorCode.WRONG_CLUSTER, why):
                    self._admin.on_wrong_cluster(where, why)
                    shown = where if is_endpoint(where) else "a connecting tracker"  # not its routing id
                    self._emit_once(why, f"{shown} is kept apart: ")
                case NeighbourLost(node, _):
                    self._founding.on_lost(node)
                    self.gossip.on_lost(node)
                    self._feeds.on_lost(node)
                    self._roster.on_lost(node)
                    self._out.append(effect)
                case _:
                    self._out.append(effect)

    def _clients(self) -> list[NodeId]:
        """Return the linked nodes that are not trackers."""
        return [node for node in self.neighbours.linked if not self.neighbours.cluster_of(node)]

    def _on_role(self, now: int, role: str) -> None:
        if self._members.is_stalled_after(role):
            self._on_stalled(now)
        if role == Role.LEADER:
            self.leadership.begin(now)
            self.timers.set("look", now)
            return
        self.leadership.end()
        self.timers.cancel("duties")
        self._requests.on_deposed()
        if role == Role.FOLLOWER and "stop" in self.timers:
            self._end(now)

    def _on_stalled(self, now: int) -> None:
        """Say why elections fail. Members may have left the addresses in the log, which only a leader can change."""
        if why := self._admin.explain_empty_logs() or self._admin.explain_missing_majority():
            self._emit_once(why)
        self._members.try_listed(now, self._admin.list_missing())

    def _end(self, now: int) -> None:
        if not self._stopped:
            self._stopped = True
            self._absorb(now, self.neighbours.on_stop(now))
            self._emit(Stopped())
