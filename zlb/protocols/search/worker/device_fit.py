"""Whether one device helps with one job whose kernel is a user's.

```
 WAITING ──its time has come──► ASKED ──its code is ready──► READY ◄──► HINDERED
    ▲                             │                            │           │ slower than the CPU
    └───────── it compiles, or has failed ─────────────────────┴───────────┘
                                  └──it cannot run the kernel──► UNFIT
```

The question is a run without integers. So nothing waits for a compiler, a driver or a busy GPU, and the CPU searches
until the device is ready. A device is *hindered* while the host needs longer for its results than it has searched.
That may still be far faster than the CPU, so both then search, and their rates decide. A device that occupies a slot
also waits if it is slower than that slot.
"""

from enum import Enum, auto

from zlb.core.limits import MS, SECOND
from zlb.core.timers import NEVER, Backoff

ASK_NS = 100 * MS
"""The pause between two questions to a device that compiles."""
REST_NS_MIN = 2 * SECOND
REST_NS_MAX = 600 * SECOND
"""A device that has lost to the CPU is tried again after this time, as later integers may suit it better."""


class FitPhase(Enum):
    WAITING = auto()
    ASKED = auto()
    READY = auto()
    HINDERED = auto()
    UNFIT = auto()


class DeviceFit:
    """The phase of one device in one job."""

    def __init__(self) -> None:
        self.phase = FitPhase.WAITING
        self.ask_at = 0
        """The end of `WAITING`; `NEVER` in other phases."""
        self._rests = Backoff(REST_NS_MIN, REST_NS_MAX)

    @property
    def is_usable(self) -> bool:
        return self.phase in (FitPhase.READY, FitPhase.HINDERED)

    def on_asked(self) -> None:
        self._enter(FitPhase.ASKED)

    def on_ready(self) -> None:
        if self.phase is FitPhase.ASKED:
            self._enter(FitPhase.READY)

    def on_searched(self, is_hindered: bool) -> None:
        if self.is_usable:
            self._enter(FitPhase.HINDERED if is_hindered else FitPhase.READY)

    def on_not_ready(self, now: int, is_answer: bool) -> None:
        """A run that began before the latest question, or before a rest, changes nothing."""
        if self.is_usable or (is_answer and self.phase is FitPhase.ASKED):
            self._enter(FitPhase.WAITING, now + ASK_NS)

    def on_outpaced(self, now: int) -> None:
        self._enter(FitPhase.WAITING, now + self._rests.take())

    def on_unfit(self) -> None:
        self._enter(FitPhase.UNFIT)

    def _enter(self, phase: FitPhase, ask_at: int = NEVER) -> None:
        self.phase = phase
        self.ask_at = ask_at
