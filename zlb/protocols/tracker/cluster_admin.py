"""Serves the requests of `admin`: reports the state of a cluster, and changes its members and its leader."""

from typing import NamedTuple

import msgspec

from zlb.core.ids import Endpoint, NodeId
from zlb.core.limits import SECOND
from zlb.core.node import Core
from zlb.protocols.membership.links import Links
from zlb.protocols.raft.majority import majority, members
from zlb.protocols.raft.replica import Replica
from zlb.protocols.raft.state_machine import Refusal
from zlb.protocols.tracker import admin
from zlb.protocols.tracker.commands import unpack
from zlb.protocols.tracker.founding import Founding
from zlb.protocols.tracker.leader_duties import LeaderDuties
from zlb.protocols.tracker.registry import Registry
from zlb.wire.tracker_messages import (
    Ask,
    AskOutcome,
)

ADVICE_IF_LOST = "if most disks are lost, restore a survivor's --data or a backup with --new-cluster-from"


class JoiningTracker(NamedTuple):
    """A tracker that is to be added and does not answer yet. The client repeats its request until `until`."""

    node: str
    endpoint: str
    until: int
    why: str = ""
    """Why it can have no link with us."""


class ClusterAdmin(Core):
    def __init__(self, neighbours: Links, replica: Replica, registry: Registry, founding: Founding) -> None:
        super().__init__()
        self.me = neighbours.me
        self.neighbours, self.replica, self.registry = neighbours, replica, registry
        self._founding = founding
        self._candidate: JoiningTracker | None = None

    def on_request(
        self, now: int, ask: Ask, duties: LeaderDuties | None, waiting: int, log_time_ns: int
    ) -> tuple[AskOutcome, bytes] | Refusal:
        """Return the reply. `waiting` counts unanswered requests. Effects are left for `flush`."""
        if (request := unpack(admin.DECODER, ask.payload)) is None:
            return AskOutcome.MALFORMED, b""
        refusal: object = None
        payload = b""
        match request:
            case admin.Tell():
                payload = msgspec.msgpack.encode(self._state(waiting, log_time_ns))
            case admin.Cut() if self.replica.leader is None:
                refusal = Refusal.NOT_LEADER
            case admin.Cut():
                self._out += self.replica.cut()
            case admin.Add(node, endpoint) if why := self._why_not_added(now, node, endpoint):
                return AskOutcome.IMPOSSIBLE, why.encode()
            case admin.Add(node, endpoint):
                refusal = self.replica.add(now, NodeId(node))
                if not isinstance(refusal, Refusal) and duties is not None:
                    duties.announce(NodeId(node), endpoint)
                    self._out += self.neighbours.try_dialling(now, Endpoint(endpoint))
            case admin.Remove(node) if why := self._why_not_removed(now, node):
                return AskOutcome.IMPOSSIBLE, why.encode()
            case admin.Remove(node):
                refusal = self.replica.remove(now, NodeId(node))
            case admin.Transfer(node):
                refusal = self.replica.transfer(now, NodeId(node))
        return refusal if isinstance(refusal, Refusal) else (AskOutcome.DONE, payload)

    def on_wrong_cluster(self, where: str, why: str) -> None:
        if self._candidate is not None and where in self._candidate[:2]:
            self._candidate = self._candidate._replace(why=why)

    def _why_not_added(self, now: int, node: str, endpoint: str) -> str:
        """Return why a tracker cannot become a member now: it is silent, or has another cluster's log."""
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
            return f"{known.why}; to switch clusters, start {node} with a new --data directory and --cluster"
        self._candidate = known._replace(until=now + SECOND)
        self._out += self.neighbours.try_dialling(now, Endpoint(endpoint))
        return admin.NOT_REACHED

    def _why_not_removed(self, now: int, node: str) -> str:
        """A configuration takes effect at once. If most of its voters are down, nobody could commit or undo it."""
        leader = self.replica.leader
        voters = self.replica.configuration.voters
        remaining = tuple(voter for voter in voters if voter != node)
        if leader is None or node not in voters or not remaining:
            return ""  # the replica has an answer
        heard = list(filter(self.neighbours.is_linked, leader.list_heard(now)))
        alive = [self.me, *(follower for follower in heard if leader.progress[follower].match)]
        if majority(remaining, alive):
            return ""
        if majority(remaining, [self.me, *heard]):
            return Refusal.CHANGE_PENDING  # we have only just been elected, and the client asks again
        down = ", ".join(voter for voter in remaining if voter not in alive)
        return f"without {node} the trackers would lose their majority: first start or remove {down}"

    def why_no_leader(self) -> str:
        """Return a line that announced which members are missing."""
        if obstacle := self._founding.obstacle or self.explain_empty_logs():
            return obstacle
        voters = self.replica.configuration.voters
        if not voters:
            return f"{self.me} is not a member of the cluster yet"
        return self.explain_missing_majority() or f"no leader yet: {self._describe_reach()}"

    def list_missing(self) -> list[NodeId]:
        """Return the other voters with which we have no link."""
        others = [voter for voter in self.replica.configuration.voters if voter != self.me]
        return [voter for voter in others if not self.neighbours.is_linked(voter)]

    def explain_missing_majority(self) -> str:
        """Return which voters are missing; empty if the rest are a majority."""
        missing = self.list_missing()
        if 2 * len(missing) < len(self.replica.configuration.voters):
            return ""
        return f"no majority: {self._describe_reach()}, {', '.join(missing)} missing"

    def _describe_reach(self) -> str:
        voters = len(self.replica.configuration.voters)
        return f"{self.me} reaches {voters - len(self.list_missing())} of {voters} trackers"

    def explain_empty_logs(self) -> str:
        """Return how to go on if voters with empty logs prevent an election; empty if they do not."""
        replica, links = self.replica, self.neighbours
        voters = replica.configuration.voters
        if self._founding.obstacle or self.me not in voters or replica.known_leader is not None:
            return ""
        others = [node for node in voters if node != self.me]
        missing = ", ".join(self.list_missing())
        has_formed = self.registry.history or any(links.identity_of(node).history for node in others)
        if not has_formed:
            return self._explain_missing_founders(missing) if replica.abstains and missing else ""
        empty = [node for node in others if node in replica.admission.empty_voters and links.is_linked(node)]
        if replica.abstains:
            empty.append(self.me)
        able = [node for node in voters if node not in empty and (node == self.me or links.is_linked(node))]
        if not empty or majority(voters, able):
            return ""
        start = f"start {missing}; " if missing else ""
        why = (
            f"{', '.join(sorted(empty))} started with an empty log and cannot vote until a leader is elected"
        )
        return f"no majority: {why}; {start}{ADVICE_IF_LOST}"

    def _explain_missing_founders(self, missing: str) -> str:
        return (
            f"{self.me} has an empty log in term {self.replica.term}, and waits for {missing}: a new cluster needs "
            f"all its founders once. Start {missing}, or begin with --bootstrap and a new --data, and use "
            f"'zlb tracker add'; {ADVICE_IF_LOST}"
        )

    def _state(self, waiting: int, log_time_ns: int) -> admin.TrackerState:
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
                    endpoint=self.endpoint_of(node),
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
            peers=len(self.registry.list_working_peers()),
            open_jobs=len(self.registry.open_jobs),
            jobs=len(self.registry.jobs),
            waiting=waiting,
            cluster_id=self.neighbours.cluster.id,
            why_no_leader="" if replica.known_leader else self.why_no_leader(),
            missing=self.registry.departures.list_recent(log_time_ns),
        )

    def endpoint_of(self, node: NodeId) -> str:
        announced = self.neighbours.listen_of(node) if self.neighbours.is_linked(node) else ""
        return (
            self.neighbours.listen if node == self.me else announced or self.registry.trackers.get(node, "")
        )
