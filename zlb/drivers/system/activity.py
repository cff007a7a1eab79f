"""Chooses where readings of the machine's activity come from."""

import sys
from collections.abc import Callable, Iterable
from typing import Protocol

from zlb.drivers.system.host_activity import PROC, CpuTicks, Machine, Reading, read_cpu_ticks


class ActivitySource(Protocol):
    def look(self, now: int, wall_s: float) -> Reading:
        """Read everything once. `now` is ns of a monotonic clock, `wall_s` seconds since 1970."""

    def describe_sources(self) -> tuple[list[str], list[str]]:
        """Return the names of the sources that this system has, and of those that it lacks."""


def watch_activity(children: Callable[[], Iterable[int]] = tuple) -> ActivitySource:
    """Return a source that does not count the work of this process and of the pids in `children()`."""
    if sys.platform == "linux":
        return Machine(children)
    from zlb.drivers.system.desktop_activity import DesktopMachine

    return DesktopMachine()


def total_cpu_ticks() -> CpuTicks | None:
    """Return the CPU time of all processes."""
    if sys.platform == "linux":
        return read_cpu_ticks(PROC)
    from zlb.drivers.system.desktop_activity import count_cpu_ticks

    return count_cpu_ticks()
