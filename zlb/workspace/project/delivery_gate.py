"""Lets the snapshots of a project and the deliveries to it take turns.

A snapshot must not see half a delivery. Also, each delivery makes the next `submit` take a new snapshot, during which
the next call ends, so a loop of `submit`s would never again get by without one. Deliveries therefore wait briefly while
such a loop runs. That changes when files arrive, but a call still gets exactly what the project has.
"""

import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager

PAUSE_S_MIN = 0.01
PAUSE_S_MAX = 0.2
"""A loop has ended if it pauses for as long as a snapshot takes, within these bounds."""
HOLD_S_MAX = 1.0
"""An endless loop holds deliveries back for this long, and then lets them pass for as long."""


class DeliveryGate:
    """The turns of all projects of this process. Submitting threads hold `lock` while they read one."""

    def __init__(self) -> None:
        self.lock = threading.RLock()
        self._loop_began_at = 0.0
        self._loop_ends_at = 0.0

    def note_submission(self, snapshot_s: float) -> None:
        now = time.monotonic()
        if now > self._loop_ends_at or now > self._loop_began_at + 2 * HOLD_S_MAX:
            self._loop_began_at = now
        self._loop_ends_at = now + min(max(snapshot_s, PAUSE_S_MIN), PAUSE_S_MAX)

    @contextmanager
    def delivering(self) -> Iterator[None]:
        latest = self._loop_began_at + HOLD_S_MAX
        while (left_s := min(self._loop_ends_at, latest) - time.monotonic()) > 0:
            time.sleep(left_s)
        with self.lock:
            yield


gate = DeliveryGate()
