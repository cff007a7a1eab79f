"""The owner's limits on computing: CPU share, nice value and quiet hours."""

from __future__ import annotations

from typing import NamedTuple

from msgspec import Struct

DAY_MINUTES = 24 * 60
NICE_DEFAULT = 10
"""Kernel threads stand back behind the reactor, and behind whatever else the owner of the machine does."""
NICE_MAX = 19
"""The most that Unix knows."""


class QuietHours(NamedTuple):
    """Hours without work, from `start` to before `stop`, in minutes of the local day. They may include midnight."""

    start: int
    stop: int

    def holds(self, minute: int) -> bool:
        """Return whether that minute of the day is one of them."""
        if self.start < self.stop:
            return self.start <= minute < self.stop
        return minute >= self.start or minute < self.stop


class LendingPolicy(Struct, frozen=True):
    """How much of a machine a peer may use, and when.

    `share` of the time of each slot may be used. `nice`: of kernel threads. Work is done outside of `quiet` hours, and
    with `idle_only` only while nobody else uses the machine. With `keeps_gpus`, an idle worker holds its GPU until
    other work of zlb may need it; other software has no way to ask for it.
    """

    share: float = 1.0
    nice: int = NICE_DEFAULT
    idle_only: bool = False
    quiet: tuple[QuietHours, ...] = ()
    keeps_gpus: bool = False


DEFAULT_LENDING = LendingPolicy()
"""All of every slot, at any hour."""
