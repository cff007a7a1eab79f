"""What one search with a sent kernel has learned about its machines, and what it tells the user about them.

    starting ──returns a slice──► started ──reports a false result, or fails where another succeeds──► avoided

In a held search, a machine whose workers are killed *rests* instead, and returns after a pause that doubles.

All of this ends with the search. The user may have changed a global, so calls and later searches use every machine.
"""

import logging
import time
from collections import defaultdict
from collections.abc import Mapping, Sequence

from zlb.core import humanize
from zlb.core.ids import find_machine
from zlb.core.limits import SECOND
from zlb.core.timers import Backoff

LATE_S_MIN = 2.0
OVERDUE_S_MIN, OVERDUE_SLICES = 20.0, 10
"""A slice should take half a second. It is overdue after this time, or after so many times the latest one's."""
OVERDUE_S_LONG = 3600.0
"""The least time once a worker has named a long integer or returned a long slice, which a hung one cannot do."""
REST_S_FIRST, REST_S_MAX = 1.0, 600.0

log = logging.getLogger("zlb")


class SliceMachines:
    """The machines of one search. The runner's thread may read `avoided` and `resting`, and call `note_started`."""

    def __init__(self) -> None:
        self.avoided: frozenset[str] = frozenset()
        self.resting: frozenset[str] = frozenset()
        self._rests_until: dict[str, float] = {}
        self._pauses: dict[str, Backoff[float]] = {}
        """For each machine that has not returned a slice since it last rested."""
        self._began_at = time.monotonic()
        self._started_at: dict[str, float] = {}
        """When each machine returned its first slice, the earliest first."""
        self._named_slow: set[str] = set()
        self._owed: defaultdict[str, float] = defaultdict(float)
        """The integers that each peer has helped to search, less those that it was credited with."""

    def avoid(self, peer: str) -> None:
        self.avoided |= {find_machine(peer)}

    def blame(self, failures: Mapping[str, str]) -> None:
        """Avoid these peers, and name each once with its reason. Another has returned the slice that they failed on."""
        for peer, reason in failures.items():
            if find_machine(peer) not in self.avoided:
                self.avoid(peer)
                log.warning("%s gets no more of this search: %s", show_peer(peer), reason)

    def rest(self, peer: str) -> None:
        machine = find_machine(peer)
        if machine not in self._rests_until:  # else it is one more slice of the same event
            pauses = self._pauses.setdefault(machine, Backoff(REST_S_FIRST, REST_S_MAX))
            self._rests_until[machine] = time.monotonic() + pauses.take()
            self.resting |= {machine}

    def wake(self) -> frozenset[str]:
        """Return the machines whose pause has ended since the last call."""
        now = time.monotonic()
        rested = frozenset(machine for machine, until in self._rests_until.items() if until <= now)
        for machine in rested:
            del self._rests_until[machine]
        self.resting -= rested
        return rested

    def choose_credited(self, voters: Sequence[str], integers: int) -> str:
        """Return which of the peers that have searched one slice gets its credit. Over time, each gets equal shares."""
        for voter in voters:
            self._owed[voter] += integers / len(voters)
        credited = max(voters, key=self._owed.__getitem__)
        self._owed[credited] -= integers
        return credited

    def note_started(self, peer: str) -> None:
        self._started_at.setdefault(find_machine(peer), time.monotonic())
        self._pauses.pop(find_machine(peer), None)

    def has_started(self, peer: str) -> bool:
        return find_machine(peer) in self._started_at

    def is_slow_to_start(self, peer: str, taken_at: float) -> bool:
        """Return whether a peer that got a slice at that time has returned none, long after another has.

        After the first result, wait as long as that result took: all may have to compile, or have slow integers.
        """
        if not peer or not self._started_at or self.has_started(peer):
            return False
        first_at = next(iter(self._started_at.copy().values()))
        patience_s = max(LATE_S_MIN, first_at - self._began_at)
        return time.monotonic() > max(taken_at, first_at) + patience_s

    def name_slow(self, peer: str) -> None:
        if find_machine(peer) in self._named_slow:
            return
        self._named_slow.add(find_machine(peer))
        fault = "has not returned a slice in time" if self.has_started(peer) else "is slow to start"
        log.warning("%s %s, so others have searched its integers", show_peer(peer), fault)


def is_overdue(taken_at: float, expected_ns: int, has_long_integers: bool = False) -> bool:
    """Return whether a slice that began at that time has missed its deadline."""
    least_s = OVERDUE_S_LONG if has_long_integers else OVERDUE_S_MIN
    return time.monotonic() > taken_at + max(least_s, OVERDUE_SLICES * expected_ns / SECOND)


def show_peer(peer: str) -> str:
    return humanize.text(humanize.shorten(peer))
