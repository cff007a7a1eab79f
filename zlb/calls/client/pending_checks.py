"""Keeps a volunteer's results in line behind its spot checks. `SpotCheck` decides when they may leave it."""

from collections import Counter, OrderedDict
from collections.abc import Callable
from typing import NamedTuple


class HeldResult(NamedTuple):
    """A result that waits for checks of other results."""

    end_wait: Callable[[], bool]
    """Returns False if it must go on waiting."""
    resume: Callable[[], None]


class PendingChecks:
    """The open spot checks of one machine, and its results that wait for them. Both are keyed by their polls."""

    def __init__(self) -> None:
        self.begun = 0
        """How many checks have begun. They are numbered from 1."""
        self.held: OrderedDict[object, HeldResult] = OrderedDict()
        self._open: OrderedDict[object, int] = OrderedDict()
        self._open_by_node: Counter[str] = Counter()

    def begin(self, poll: object, node: str) -> None:
        self.begun += 1
        self._open[poll] = self.begun
        self._open_by_node[node] += 1

    def end(self, poll: object, node: str) -> bool:
        """Return False if that poll is no open check."""
        if self._open.pop(poll, None) is None:
            return False
        self._open_by_node[node] -= 1
        return True

    def count_open(self, node: str) -> int:
        return self._open_by_node[node]

    def have_ended(self, count: int) -> bool:
        """Return whether the first `count` checks have all ended."""
        return not self._open or next(iter(self._open.values())) > count

    def release(self) -> list[HeldResult]:
        """Take results from the front of the line, up to the first that must wait."""
        released = []
        while self.held and next(iter(self.held.values())).end_wait():
            released.append(self.held.popitem(last=False)[1])
        return released
