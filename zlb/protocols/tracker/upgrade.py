"""The gate by which all trackers switch on a Raft command together. The command that passes it is `AllowReopening`.

A tracker that lacks a command would skip it as malformed, and its registry would diverge. So the leader proposes it
only when every member is linked and has announced the capability. From then on, two guards hold:

* No Raft message is exchanged with a tracker that lacks it, such as a member that was restored from a backup.
* Each replica saves a snapshot at once. Such a tracker refuses its format, so it never replays the command.
"""

from zlb.core.effects import Effect
from zlb.core.ids import NodeId
from zlb.protocols.membership.links import Links
from zlb.protocols.raft.majority import members
from zlb.protocols.raft.replica import Replica
from zlb.protocols.raft.sessions import repeatable
from zlb.protocols.tracker.commands import AllowReopening, pack
from zlb.protocols.tracker.registry import Registry
from zlb.wire.capabilities import Capability


class Upgrade:
    def __init__(self, links: Links, replica: Replica, registry: Registry) -> None:
        self._links, self._replica, self._registry = links, replica, registry
        self._proposed_in = 0
        """The term in which we proposed the switch. It is committed then, or we lead no longer."""
        self._is_saved = registry.reopens

    def propose_if_ready(self, now: int) -> None:
        """As leader, propose the switch if every member supports it."""
        replica = self._replica
        if self._has_begun or not self._registry.history:
            return
        others = (node for node in members(replica.configuration) if node != replica.me)
        if all(self._links.supports(node, Capability.REOPENING) for node in others):
            placed = replica.propose(now, repeatable(pack(AllowReopening())))
            self._proposed_in = replica.term if isinstance(placed, tuple) else 0

    def save_once(self) -> list[Effect]:
        """Return the effects that save a snapshot if the switch has just been applied."""
        if self._is_saved or not self._registry.reopens:
            return []
        self._is_saved = True
        return self._replica.cut()

    def explain_exclusion(self, node: NodeId) -> str:
        """Return why a linked tracker is too old to replicate our log; empty if it is not."""
        links = self._links
        if not self._has_begun or not links.is_linked(node) or links.supports(node, Capability.REOPENING):
            return ""
        release = links.software_of(node).release
        return f"upgrade zlb on {node}: it runs {release}, which cannot apply this cluster's log"

    @property
    def _has_begun(self) -> bool:
        is_proposed = self._replica.leader is not None and self._proposed_in == self._replica.term
        return is_proposed or self._registry.reopens
