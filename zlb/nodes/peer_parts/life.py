"""The phases of a peer's life.

```
 RUNNING ──► DRAINING ──► STOPPING ──► STOPPED
    └────────────────────────▲
```

Resting is independent of the phase: a peer that drains may rest and resume too.
"""

from enum import Enum, auto

from zlb.core.limits import SECOND
from zlb.core.timers import NEVER

STOP_NS = SECOND
"""How long a peer that stops waits for acknowledgements."""


class PeerPhase(Enum):
    """How far a peer is from its exit."""

    RUNNING = auto()
    DRAINING = auto()
    """It takes no work, and waits for the calls and requests that have started."""
    STOPPING = auto()
    """It has given its work back, and waits for acknowledgements."""
    STOPPED = auto()


class PeerLife:
    """The phase of a peer, and the times at which that changes. A peer may be idle for `idle_ns_max`."""

    def __init__(self, idle_ns_max: int | None) -> None:
        self.phase = PeerPhase.RUNNING
        self.rest_reason = ""
        """Why the peer rests; empty if it does not. `Peer` and `peer/run_peer.py` assign it directly."""
        self.stop_at = NEVER
        """While STOPPING, when it waits no longer."""
        self._idle_ns_max = idle_ns_max
        self._busy_at: int | None = None
        """When there was something to do last, or it started."""

    @property
    def is_ending(self) -> bool:
        return self.phase in (PeerPhase.STOPPING, PeerPhase.STOPPED)

    def drain(self) -> None:
        if self.phase is PeerPhase.RUNNING:
            self.phase = PeerPhase.DRAINING

    def begin_stop(self, now: int, grace_ns: int = 0) -> None:
        """`grace_ns` is a further time for running requests."""
        if not self.is_ending:
            self.phase = PeerPhase.STOPPING
            self.stop_at = now + STOP_NS + grace_ns

    def end_grace(self, now: int) -> None:
        """Wait only for acknowledgements from now on."""
        self.stop_at = min(self.stop_at, now + STOP_NS)

    def finish_stop(self) -> None:
        self.phase = PeerPhase.STOPPED
        self.stop_at = NEVER

    def check_idleness(self, now: int, is_busy: bool) -> str:
        """Note whether there is work. Return why the peer should stop now; empty if it should not."""
        if is_busy or self._busy_at is None:
            self._busy_at = now
        if self._idle_ns_max is None or self.is_ending:
            return ""
        if now - self._busy_at < self._idle_ns_max:
            return ""
        return f"nothing to do for {self._idle_ns_max / SECOND:g} s"
