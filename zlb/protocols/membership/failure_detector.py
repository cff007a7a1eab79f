"""Detects failed nodes: those that were silent for a fixed time.

Used for neighbours on a link, for peers on the tracker's roster, and for leases that a worker has to renew.
"""

from collections import OrderedDict
from collections.abc import Hashable

from zlb.core.timers import NEVER


class FailureDetector[Key: Hashable]:
    """Remembers when each member was heard last. Those that are silent for `silence_ns` are suspected to have failed.

    Members that fail stay until they are forgotten. Each call costs O(1), `find_silent` O(found).
    If `find_silent` is called `pause_ns` too late, this process was stopped, or its machine slept. Then the silence may
    be our own, and members get half of `silence_ns` to be heard (after Lifeguard, Dadgar et al. 2018).
    """

    def __init__(self, silence_ns: int, pause_ns: int = NEVER) -> None:
        self.silence_ns, self.pause_ns = silence_ns, pause_ns
        self._heard_at: OrderedDict[Key, int] = OrderedDict()
        """Sorted by time: the member that is silent longest comes first."""
        self._excused_until = 0

    def __contains__(self, member: Key) -> bool:
        return member in self._heard_at

    def hear(self, now: int, member: Key) -> None:
        """Note that `member` is alive. It is watched from now on."""
        self._heard_at[member] = now
        self._heard_at.move_to_end(member)

    def forget(self, member: Key) -> None:
        """Stop watching `member`, if it was watched."""
        self._heard_at.pop(member, None)

    def excuse(self, now: int) -> None:
        """Give all members the full `silence_ns` from now on: until now they had no reason to speak so often."""
        self._excused_until = now + self.silence_ns

    def deadline(self) -> int:
        """Return the time in ns at which the next member will have been silent too long."""
        for heard_at in self._heard_at.values():
            return max(heard_at + self.silence_ns, self._excused_until)
        return NEVER

    def is_late(self, now: int) -> bool:
        """Return whether this process or its machine was suspended when it should have looked."""
        return now - self.deadline() >= self.pause_ns

    def find_silent(self, now: int) -> list[Key]:
        """Return members that have been silent too long, the longest first."""
        if now < self._excused_until:
            return []
        if self.is_late(now):
            self._reset_silence(now - self.silence_ns + self.silence_ns // 2)
        silent = []
        for member, heard_at in self._heard_at.items():
            if heard_at + self.silence_ns > now:
                break
            silent.append(member)
        return silent

    def _reset_silence(self, heard_at: int) -> None:
        """Act as if all members had been heard at that time, unless they were heard later."""
        for member, at in self._heard_at.items():
            if at >= heard_at:
                break
            self._heard_at[member] = heard_at
