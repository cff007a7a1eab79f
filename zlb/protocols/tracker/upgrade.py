"""Switches the registry to `EvictByEnd` at the end of a rolling upgrade, and keeps older trackers out afterwards.

An older tracker would skip that command as malformed and go on evicting other jobs than we do. So the leader proposes
it only when every member is linked and has announced the capability. From then on, two guards hold:

* No Raft message is exchanged with an older tracker, such as a member that was restored from a backup.
* Each replica saves a snapshot at once. Older releases refuse its format, so they never replay the command.
"""

from __future__ import annotations

from zlb.core.effects import Effect
from zlb.core.ids import NodeId
from zlb.protocols.membership.links import Links
from zlb.protocols.raft.majority import members
from zlb.protocols.raft.replica import Replica
from zlb.protocols.raft.sessions import repeatable
from zlb.protocols.tracker.commands import EvictByEnd, pack
from zlb.protocols.tracker.registry import Registry
from zlb.wire.capabilities import Capability


class Upgrade:
    def __init__(self, links: Links, replica: Replica, registry: Registry) -> None:
        self._links, self._replica, self._registry = links, replica, registry
        self._proposed_in = 0
        """The term in which we proposed the switch. It is committed then, or we lead no longer."""
        self._is_saved = registry.evicts_by_end

    def propose_if_ready(self, now: int) -> None:
        """As leader, propose the switch if every member supports it."""
        replica = self._replica
        if self._has_begun or not self._registry.history:
            return
        others = (node for node in members(replica.configuration) if node != replica.me)
        if all(self._links.supports(node, Capability.EVICT_BY_END) for node in others):
            placed = replica.propose(now, repeatable(pack(EvictByEnd())))
            self._proposed_in = replica.term if isinstance(placed, tuple) else 0

    def save_once(self) -> list[Effect]:
        """Return the effects that save a snapshot if the switch has just been applied."""
        if self._is_saved or not self._registry.evicts_by_end:
            return []
        self._is_saved = True
        return self._replica.cut()

    def explain_exclusion(self, node: NodeId) -> str:
        """Return why a linked tracker is too old to replicate our log; empty if it is not."""
        links = self._links
        if not self._has_begun or not links.is_linked(node) or links.supports(node, Capability.EVICT_BY_END):
            return ""
        release = links.software_of(node).release
        return f"upgrade zlb on {node}: it runs {release}, but this cluster's log needs 0.3.0 or later"

    @property
    def _has_begun(self) -> bool:
        is_proposed = self._replica.leader is not None and self._proposed_in == self._replica.term
        return is_proposed or self._registry.evicts_by_end
