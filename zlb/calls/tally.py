"""How far some calls of a program have come.

Only the submitter knows the total, what a checkpoint held, and which attempt counted. So it keeps the one tally that
progress bars, the dashboard and `zlb top` all show. Counting costs a few additions per batch; rates are computed only
when somebody reads them.
"""

from __future__ import annotations

import threading
import time
import traceback
from collections import deque
from collections.abc import Callable

from zlb.core.call_progress import CallProgress, CallsState
from zlb.core.limits import SECOND

RATE_WINDOW_NS = 10 * SECOND
RATE_SAMPLES = 30
"""The rate covers the window or this many changes, whichever is longer, so that it also suits calls that take hours."""


def format_error(error: BaseException) -> str:
    """Describe a failure that has no traceback from a worker, such as a timeout."""
    return "".join(traceback.format_exception_only(error)).rstrip()


class Tally:
    """Counts the calls of one `map`. Any thread may use it."""

    def __init__(self, name: str, total: int | None, clock: Callable[[], int] = time.monotonic_ns) -> None:
        self.name, self.total, self._clock = name, total, clock
        self.on_finished: Callable[[], None] | None = None
        self._lock = threading.RLock()
        self._state: CallsState = "running"
        self._done = self._failed = self._resumed = 0
        self._by_peer: dict[str, int] = {}
        self._error = self._error_peer = ""
        self._began_at = self._ended_at = clock()
        self._samples = deque([(self._began_at, 0)])
        """When a reader first saw each number of computed calls."""

    def add(self, calls: int, where: str, failed: int = 0, error: str = "") -> None:
        """Count calls that have ended on the peer `where`, of which some have `failed`, the last one with `error`."""
        with self._lock:
            self._done += calls
            if where:
                self._by_peer[where] = self._by_peer.get(where, 0) + calls
            if failed:
                self._failed += failed
                self._error, self._error_peer = error, where

    def add_resumed(self, calls: int) -> None:
        with self._lock:
            if self._done == self._resumed:  # reading the checkpoint must not lower the rate
                self._samples = deque([(self._clock(), 0)])
            self._done += calls
            self._resumed += calls

    def finish(self, is_complete: bool) -> None:
        """Only the first call counts. Later ones return when `on_finished` has returned."""
        with self._lock:
            if self._state == "running":
                self._state, self._ended_at = "complete" if is_complete else "cancelled", self._clock()
                self.total = self._done if is_complete else self.total
        if self.on_finished:
            self.on_finished()

    def read(self) -> CallProgress:
        with self._lock:
            is_running = self._state == "running"
            now = self._clock() if is_running else self._ended_at
            computed, elapsed_ns = self._done - self._resumed, now - self._began_at
            return CallProgress(
                self.name,
                self._state,
                self.total,
                self._done,
                self._failed,
                self._resumed,
                self._measure_rate(now, computed) if is_running else computed * SECOND / max(elapsed_ns, 1),
                elapsed_ns,
                len(self._by_peer),
                self._error,
                self._error_peer,
            )

    def _measure_rate(self, now: int, computed: int) -> float:
        samples = self._samples
        if computed != samples[-1][1]:
            samples.append((now, computed))
        while len(samples) > RATE_SAMPLES and now - samples[1][0] > RATE_WINDOW_NS:
            samples.popleft()
        since, before = samples[0]
        return (computed - before) * SECOND / max(now - since, 1)
