"""Remembers who has left, so that commands can say who is missing."""

from zlb.core.ids import NodeId
from zlb.core.limits import DEAD_PEER_NS, DEAD_PEERS_MAX


class Departures:
    """The latest peers that have stopped or fallen silent, and have not returned."""

    def __init__(self) -> None:
        self._left_at: dict[NodeId, int] = {}

    def on_left(self, now: int, node: NodeId) -> None:
        self._left_at[node] = now
        if len(self._left_at) > DEAD_PEERS_MAX:
            del self._left_at[next(iter(self._left_at))]

    def on_present(self, node: NodeId) -> None:
        self._left_at.pop(node, None)

    def list_recent(self, now: int) -> tuple[NodeId, ...]:
        return tuple(node for node, at in self._left_at.items() if now - at < DEAD_PEER_NS)
