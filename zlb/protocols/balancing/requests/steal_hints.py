"""Lets a free slot steal at once, although load reports are half a second old.

Asking all neighbours whenever a slot becomes free would cost many messages for each request of a quiet grid. Instead,
a peer at which a request has to wait tells the peers that could serve it. Each remembers that until it is told
otherwise, and asks as soon as it has a free slot. A lost hint only leaves the stealing to the queue's periodic look.
"""

from collections.abc import Callable, Iterable

from zlb.core.ids import NodeId
from zlb.core.limits import MS
from zlb.core.node import Core, Subcore
from zlb.core.timers import NEVER
from zlb.wire.request_messages import RequestsWaiting

MOVE_NS = 5 * MS
"""A request that waits no longer than this gains nothing by moving."""
ANSWER_NS = 100 * MS
"""After this time without a request or a refusal, a thief asks again."""


class StealHints(Subcore):
    """What a peer has told others of its waiting requests, and what they have told it of theirs."""

    def __init__(self, owner: Core) -> None:
        super().__init__(owner)
        self._told: set[NodeId] = set()
        """The neighbours that believe that requests wait here."""
        self._untold: dict[NodeId, None] = {}
        self._tell_at = NEVER
        self._victims: dict[NodeId, None] = {}
        """The neighbours at which requests wait, in the order in which they are asked."""
        self._ask_at = 0

    @property
    def is_active(self) -> bool:
        """Whether there is anybody to tell or to ask."""
        return bool(self._untold or self._victims)

    def deadline(self, is_free: bool) -> int:
        if is_free and self._victims:
            return min(self._tell_at, self._ask_at)
        return self._tell_at

    def forget(self, node: NodeId) -> None:
        self._told.discard(node)
        self._victims.pop(node, None)

    # -- as a victim

    def on_queued(self, now: int, thieves: Iterable[NodeId]) -> None:
        """Note a new request here, which `thieves` could serve too."""
        self._ask_at = 0  # it may be the one that we have asked for
        for node in thieves:
            if node not in self._told:
                self._untold[node] = None
                self._tell_at = min(self._tell_at, now + MOVE_NS)

    def tell_due(self, now: int, has_waiting: bool, may_steal: Callable[[NodeId], bool]) -> None:
        if has_waiting:
            if now < self._tell_at:
                return
            for node in filter(may_steal, self._untold):
                self._told.add(node)
                self._send(node, RequestsWaiting(True))
        self._untold.clear()
        self._tell_at = NEVER

    def refuse(self, thief: NodeId) -> None:
        """Answer a thief for which nothing waits here."""
        self._told.discard(thief)
        self._send(thief, RequestsWaiting(False))

    # -- as a thief

    def on_hint(self, node: NodeId, is_waiting: bool) -> None:
        if is_waiting:
            self._victims[node] = None
        elif node in self._victims:
            del self._victims[node]
            self._ask_at = 0

    def choose_victim(self, now: int) -> NodeId | None:
        """Return the neighbour to ask now, if any. They take turns."""
        if not self._victims or now < self._ask_at:
            return None
        victim = next(iter(self._victims))
        self._victims[victim] = self._victims.pop(victim)
        self._ask_at = now + ANSWER_NS
        return victim
