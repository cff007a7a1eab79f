"""Two parts of a `Tracker`: its terms as leader, and its links with the other members."""

import random
from collections.abc import Iterable, Mapping
from functools import partial

from zlb.core.ids import Endpoint, NodeId
from zlb.nodes.linked_node import Absorb
from zlb.protocols.membership.cluster_identity import draw_history
from zlb.protocols.membership.dialler import Reason
from zlb.protocols.membership.links import Links
from zlb.protocols.membership.load_gossip import Gossip
from zlb.protocols.raft.majority import members
from zlb.protocols.raft.replica import Replica
from zlb.protocols.raft.sessions import repeatable
from zlb.protocols.raft.state_machine import Refusal, Role
from zlb.protocols.tracker.commands import Command, Establish, pack, unpack_result
from zlb.protocols.tracker.leader_duties import LeaderDuties, may_coordinate
from zlb.protocols.tracker.registry import Registry

QUIET_ELECTIONS = 3
"""After this many elections without a result, a tracker says what prevents one."""


class Leadership:
    """Puts the commands of a leader's `duties` into the log, and tells the duties what became of them."""

    def __init__(
        self, links: Links, replica: Replica, registry: Registry, gossip: Gossip, rng: random.Random
    ) -> None:
        self._links = links
        self._replica = replica
        self._registry = registry
        self._gossip = gossip
        self._rng = rng
        self.duties: LeaderDuties | None = None
        """Those of the present term; None unless we lead."""
        self.has_led = False
        """Whether we have ever led. That tells a leader that has removed itself from a tracker not yet added."""
        self._proposed: dict[int, Command] = {}
        """Our commands of this term that are not applied yet, by index in the log."""

    def begin(self, now: int) -> None:
        self.has_led = True
        is_permitted = partial(may_coordinate, self._links)
        self.duties = LeaderDuties(
            self._links.me, self._registry, self._gossip.view, may_coordinate=is_permitted
        )
        if not self._registry.history:  # the first entry behind our no-op: clients' commands come later
            self._propose(now, self.duties, [Establish(draw_history(self._rng))])

    def end(self) -> None:
        self.duties = None
        self._proposed.clear()

    def propose_due(self, now: int) -> None:
        """Propose what the duties ask for. The registry must be current."""
        if self.duties is not None:
            self._propose(now, self.duties, self.duties.propose(now))

    def on_applied(self, log_index: int, result: object) -> None:
        """Handle the result of a command, if we proposed it. It may have had no effect."""
        own = self._proposed.pop(log_index, None)
        if own is not None and self.duties is not None:
            assert isinstance(result, bytes), "what a leader proposes needs no session"
            if not unpack_result(result)[0]:
                self.duties.on_denied(own)

    def hand_over(self, now: int) -> bool:
        """Begin to transfer leadership. Return False if we do not lead, or no other voter can take over."""
        if self.duties is None:
            return False
        voters = self._replica.configuration.voters
        successor = self.duties.find_successor(node for node in self._links.linked if node in voters)
        if successor is None:
            return False
        refusal = self._replica.transfer(now, successor)
        return refusal is None

    def _propose(self, now: int, duties: LeaderDuties, commands: list[Command]) -> None:
        for command in commands:
            placed = self._replica.propose(now, repeatable(pack(command)))
            if isinstance(placed, Refusal):
                duties.retry(command)
            else:
                self._proposed[placed[0]] = command


class MemberLinks:
    """Decides where the other members are dialled, and notices when elections fail for want of them."""

    def __init__(
        self,
        absorb: Absorb,
        links: Links,
        replica: Replica,
        registry: Registry,
        listed: Mapping[NodeId, Endpoint],
        logged: Mapping[NodeId, Endpoint],
    ) -> None:
        self._absorb = absorb
        self._links = links
        self._replica = replica
        self._registry = registry
        self.listed = listed
        """Where the members listen according to --cluster."""
        self._endpoints = {**listed, **logged}
        """The same, corrected by the log as it was at our start."""
        self._elections = 0
        """The elections that we have started since we last knew a leader."""

    def dial(self, now: int) -> None:
        """Keep links with all members: where the log says, or before it does, where we were told at the start."""
        known = self._registry.trackers
        unlisted = set(self._endpoints) - {self._links.me, *known}
        if known:  # the list from our start may name members that were removed since
            unlisted &= set(members(self._replica.configuration))
        configured = [at for node, at in self._endpoints.items() if node in unlisted]
        self._absorb(now, self._links.keep(now, Reason.TRACKER, (*known.values(), *configured)))

    def is_stalled_after(self, role: str) -> bool:
        """Count a change of our role. Return whether it begins an election after too many that have failed."""
        if self._replica.known_leader is not None:
            self._elections = 0
            return False
        if role != Role.PRE_CANDIDATE:
            return False
        self._elections += 1
        return self._elections > QUIET_ELECTIONS

    def try_listed(self, now: int, missing: Iterable[NodeId]) -> None:
        """Also dial these members where --cluster says, if the log says otherwise."""
        for node in missing:
            listed = self.listed.get(node)
            logged = self._registry.trackers.get(node) or self._endpoints.get(node)
            if listed is not None and listed != logged:
                self._absorb(now, self._links.try_dialling(now, listed))
