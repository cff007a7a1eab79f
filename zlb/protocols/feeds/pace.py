"""Delays updates for a sink that wants fewer than there are."""

from dataclasses import dataclass

from zlb.core.timers import NEVER

EARLY = 8
"""An update may come early by this part of a period: sources are not exact."""


@dataclass(slots=True)
class Pace:
    """Spaces updates for one sink. Those that come once a period anyway are not delayed."""

    next_at: int = 0
    """ns; when the sink wants the next update."""
    waits_since: int = NEVER
    """When the first update came that it has not got yet."""

    def is_due(self, now: int, came_at: int, every_ns: int) -> bool:
        """Return whether the sink gets the update that came at `came_at` now; if not, ask again at `next_at`."""
        if now >= self.next_at and self.waits_since == NEVER:  # the usual case, which delays every push
            self.next_at = now + every_ns
            return True
        early_ns = every_ns // EARLY if now == came_at else 0
        if now < self.next_at - early_ns:
            self.waits_since = min(self.waits_since, came_at)
            return False
        # One update came since the last, and waited: expect the next a period after it, and so fall into step.
        begins_at = came_at if came_at == self.waits_since else max(now, self.next_at)
        self.next_at, self.waits_since = begins_at + every_ns, NEVER
        return True
