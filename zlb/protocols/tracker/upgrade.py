"""Switches on the Raft commands that a log may not contain from its start, by the command `AllowReopening`.

The effect of a command never changes with the release, so a log that is older than these commands needs the switch.
Each replica then saves a snapshot at once. A release without them refuses its format, and so never replays the log.
"""

from zlb.core.effects import Effect
from zlb.protocols.raft.replica import Replica
from zlb.protocols.raft.sessions import repeatable
from zlb.protocols.tracker.commands import AllowReopening, pack
from zlb.protocols.tracker.registry import Registry


class Upgrade:
    def __init__(self, replica: Replica, registry: Registry) -> None:
        self._replica, self._registry = replica, registry
        self._proposed_in = 0
        """The term in which we proposed the switch. It is committed then, or we lead no longer."""
        self._is_saved = registry.reopens

    def propose_if_ready(self, now: int) -> None:
        """As leader, propose the switch once the cluster has been founded."""
        replica = self._replica
        if self._has_begun or not self._registry.history:
            return
        placed = replica.propose(now, repeatable(pack(AllowReopening())))
        self._proposed_in = replica.term if isinstance(placed, tuple) else 0

    def save_once(self) -> list[Effect]:
        """Return the effects that save a snapshot if the switch has just been applied."""
        if self._is_saved or not self._registry.reopens:
            return []
        self._is_saved = True
        return self._replica.cut()

    @property
    def _has_begun(self) -> bool:
        is_proposed = self._replica.leader is not None and self._proposed_in == self._replica.term
        return is_proposed or self._registry.reopens
