"""Decides when a peer rests because the owner of its machine needs it, and how much of the machine it may use.

`IdleDetector` decides, without a clock or a file: readings in, a reason to rest out. `IdleMonitor` asks it each second.
"""

import random
import threading
import time
from collections.abc import Callable
from typing import NamedTuple

from zlb.core.humanize import join_words
from zlb.core.limits import SECOND
from zlb.drivers.lending import DAY_MINUTES, LendingPolicy, format_minute
from zlb.drivers.system.activity import ActivitySource
from zlb.drivers.system.host_activity import Reading

LOOK_S = 1.0
"""The time between two readings. Each costs some 0.5 ms; a person who comes back hardly notices a second."""
FIRST_NS = 3 * SECOND
"""`idle_only` begins with looking: after this time CPU use is known well enough to begin work."""
BUSY_SHARE = 0.25
"""Others that use more of all cores are at work, and we rest: what BOINC takes, too."""
CALM_SHARE = 0.15
"""Others that use less are in the background: mail, a clock, an open page. Between the two nothing changes."""
CALM_NS = 60 * SECOND
"""How long others must be calm before we work again. Up to half as long is added at random, each time, so that two
peers of one machine do not rest and work in step for ever."""
PLUGGED_NS = 10 * SECOND
"""How long the machine must be plugged in before we work again, in case the plug is loose."""
PRESENT_NS = 180 * SECOND
"""How long after the last input a person is assumed to be there still, reading perhaps. BOINC uses the same."""
NOTHING_TOLD = Reading(None, None, None)


class Rest(NamedTuple):
    """A reason to rest: its kind, and a line for a person."""

    kind: str
    why: str


class Hysteresis:
    """A state that is switched on at once, and off only after the reason for that has lasted for a while."""

    def __init__(self) -> None:
        self.is_on = False
        self._off_since: int | None = None

    def update(self, now: int, on: bool, off: bool, off_ns: int) -> bool:
        """Return whether the state is on. `on` and `off`: whether there is a reason now for either."""
        if not off:
            self._off_since = None
        elif self._off_since is None:
            self._off_since = now
        if on:
            self.is_on = True
        elif self._off_since is not None and now - self._off_since >= off_ns:
            self.is_on = False
        return self.is_on


class IdleDetector:
    """Decides from each reading whether to rest, and why."""

    def __init__(self, lending: LendingPolicy, rng: random.Random) -> None:
        self.lending, self._rng = lending, rng
        self._began: int | None = None
        self._busy, self._unplugged = Hysteresis(), Hysteresis()
        self._calm_ns = CALM_NS

    def look(self, now: int, minute: int, reading: Reading) -> Rest | None:
        """Return the reason to rest, of several the one that lasts longest; None: work. `minute` is of the day."""
        begun = now if self._began is None else self._began
        self._began = begun
        idle_only = self.lending.idle_only
        others = self._others(now, reading.cpu_share) if idle_only else None
        unplugged = idle_only and self._unplugged.update(
            now, reading.on_battery is True, reading.on_battery is not True, PLUGGED_NS
        )
        if (stop := self._quiet_until(minute)) is not None:
            return Rest("quiet", f"quiet hours until {format_minute(stop)}")
        if idle_only and reading.is_blind:
            return Rest("blind", "idleness cannot be detected here; drop --idle-only to compute anyway")
        if unplugged:
            return Rest("battery", "the machine is on battery")
        if idle_only and reading.input_ns is not None and reading.input_ns < PRESENT_NS:
            return Rest("input", "the keyboard, the mouse or a terminal is in use")
        if others is not None:
            return others
        if idle_only and now - begun < FIRST_NS:
            return Rest("first", "checking whether the machine is idle")
        return None

    def _quiet_until(self, minute: int) -> int | None:
        """Return the minute at which the quiet hours around `minute` end; None outside of quiet hours."""
        stop = None
        for _ in self.lending.quiet:  # each of them moves the end on once at most
            at = minute if stop is None else stop % DAY_MINUTES
            stop = next((quiet.stop for quiet in self.lending.quiet if quiet.holds(at)), stop)
        return stop

    def _others(self, now: int, share: float | None) -> Rest | None:
        was_busy = self._busy.is_on
        busy = share is not None and share >= BUSY_SHARE
        calm = share is None or share < CALM_SHARE
        if not self._busy.update(now, busy, calm, self._calm_ns):
            return None
        if not was_busy:
            self._calm_ns = CALM_NS + int(self._rng.random() * CALM_NS / 2)
        if not busy:
            return Rest("others", "other programs have just used the CPU")
        return Rest("others", f"other programs use {share:.0%} of the CPU".replace("%", " %"))


class IdleMonitor:
    """While entered, reads the machine's activity every `LOOK_S` in a thread; the first time before `with` begins.

    `rest(why)` is called when rest is due, and again when its reason becomes another one; `resume()` when it is over.
    Both from any thread. Without a machine, `None`, only quiet hours count.
    """

    def __init__(
        self,
        detector: IdleDetector,
        machine: ActivitySource | None,
        rest: Callable[[str], None],
        resume: Callable[[], None],
        clock: Callable[[], int] = time.monotonic_ns,
        wall_clock: Callable[[], float] = time.time,
    ) -> None:
        self._detector, self._machine = detector, machine
        self._rest, self._resume = rest, resume
        self._clock, self._wall_clock = clock, wall_clock
        self._kind = ""
        self._ended = threading.Event()
        self._thread = threading.Thread(target=self._work, name="idle-monitor", daemon=True)

    def __enter__(self) -> IdleMonitor:
        self.look()
        self._thread.start()
        return self

    def __exit__(self, *error: object) -> None:
        self._ended.set()
        self._thread.join()

    def look(self) -> None:
        """Read the machine's activity once, and call `rest` or `resume` if the decision has changed."""
        now, wall_s = self._clock(), self._wall_clock()
        reading = NOTHING_TOLD if self._machine is None else self._machine.look(now, wall_s)
        rest = self._detector.look(now, minute_of_day(wall_s), reading)
        before, self._kind = self._kind, "" if rest is None else rest.kind
        if rest is None and before:
            self._resume()
        elif rest is not None and before != rest.kind:
            self._rest(rest.why)

    def _work(self) -> None:
        while not self._ended.wait(LOOK_S):
            self.look()


def minute_of_day(wall_s: float) -> int:
    """Return the minute of the local day."""
    if hasattr(time, "tzset"):  # the time zone may have changed since the process started
        time.tzset()
    local = time.localtime(wall_s)
    return local.tm_hour * 60 + local.tm_min


def describe_idle_detection(machine: ActivitySource) -> str:
    """Return a line that says what `idle_only` goes by on this machine, and what it cannot see."""
    tells, silent = machine.describe_sources()
    if not tells:
        return "idle only: activity cannot be detected on this system, so this peer will not compute"
    line = f"idle only: watching {join_words(tells)}"
    return line + (f"; this system cannot monitor {join_words(silent)}" if silent else "")
