"""Tells a submitter which batches of a journal have started. It cannot know: other programs may have the slots.

A message for each start would double the messages of short calls. So starts travel with the end of another batch, or
else after `LOOK_NS`, and a batch that has ended by then is never reported.
"""

from collections.abc import Callable

from zlb.core.limits import MS
from zlb.core.timers import NEVER, Backoff

LOOK_NS = 25 * MS
LOOK_NS_MAX = 400 * MS
"""The period doubles while nothing starts, as during an installation."""


class StartReports:
    """The batches of one session that the driver has, and that are not known to have started."""

    def __init__(self, list_running: Callable[[], list[int]]) -> None:
        self._list_running = list_running
        self.unreported: set[int] = set()
        self.look_at = NEVER
        """When to call `take`."""
        self._periods = Backoff(LOOK_NS, LOOK_NS_MAX)

    def add(self, now: int, number: int) -> None:
        self.unreported.add(number)
        self._periods.reset()
        self.look_at = min(self.look_at, now + LOOK_NS)

    def on_ended(self, now: int, number: int) -> None:
        self.unreported.discard(number)
        self._periods.reset()
        self.look_at = now if self.unreported else NEVER

    def take(self, now: int) -> tuple[int, ...]:
        """Return the batches that are to be reported now."""
        if now < self.look_at:
            return ()
        started = tuple(number for number in self._list_running() if number in self.unreported)
        self.unreported.difference_update(started)
        period_ns = self._periods.take()
        self.look_at = now + period_ns if self.unreported else NEVER
        return started
