"""The owner's limits on computing: CPU share, nice value and quiet hours."""

from typing import Annotated, NamedTuple

from msgspec import Meta, Struct

from zlb.core.limits import SLOTS_MAX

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


class PeerLimits(Struct, frozen=True, omit_defaults=True):
    """The limits that an owner has given or saved, by the names of their options. A default means "not given"."""

    slots: Annotated[int, Meta(ge=0, le=SLOTS_MAX)] | None = None
    """0 is one per core."""
    max_cpu: Annotated[int, Meta(ge=1, le=100)] | None = None
    idle_only: bool = False
    quiet_hours: tuple[QuietHours, ...] = ()

    def __post_init__(self) -> None:
        for start, stop in self.quiet_hours:
            if not (0 <= start < DAY_MINUTES and 0 < stop <= DAY_MINUTES and start != stop):
                raise ValueError(f"{start} to {stop} is not a period in minutes of the day")

    def fill(self, saved: PeerLimits) -> PeerLimits:
        """Return these limits, with those of `saved` that are not given."""
        return PeerLimits(
            saved.slots if self.slots is None else self.slots,
            self.max_cpu or saved.max_cpu,
            self.idle_only or saved.idle_only,
            self.quiet_hours or saved.quiet_hours,
        )

    def spell(self) -> list[str]:
        """Return the options that give them."""
        options = []
        if self.slots is not None:
            options.append(f"--slots {self.slots or 'cores'}")
        if self.max_cpu:
            options.append(f"--max-cpu {self.max_cpu}")
        if self.idle_only:
            options.append("--idle-only")
        for start, stop in self.quiet_hours:
            options.append(f"--quiet-hours {format_minute(start)}-{format_minute(stop)}")
        return options


NO_LIMITS = PeerLimits()


def format_minute(minute: int) -> str:
    """Return a minute of the day as HH:MM."""
    return f"{minute // 60:02}:{minute % 60:02}"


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
