"""Decides which refusals are worth a line in a log."""

from zlb.core.events import NeighbourLost, NeighbourRefused, NeighbourUp


class RefusalFilter:
    """Recognises repeated refusals: a linked node refuses each message anew, and an agent sends ten a second."""

    def __init__(self) -> None:
        self._reasons: dict[str, str] = {}
        """The last reason by node or endpoint, for as long as that link lasts."""

    def is_repeated(self, event: object) -> bool:
        """Return whether `event` repeats the last refusal from its origin. Must be called with every event."""
        match event:
            case NeighbourUp(node) | NeighbourLost(node):
                self._reasons.pop(node, None)
            case NeighbourRefused(where, _, why):
                if self._reasons.get(where) == why:
                    return True
                self._reasons[where] = why
        return False
