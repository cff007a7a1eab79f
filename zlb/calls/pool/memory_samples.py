"""Finds the peak memory of a batch with several processes, for journals. A worker knows only that of the largest.

An exact sum walks the page tables of every process, which takes a second for a large pool of forked processes. So it is
taken on a thread that nothing waits for, and the more rarely the more it costs.
"""

import time
from functools import partial

from zlb.core.limits import MS
from zlb.core.timers import NEVER
from zlb.drivers.step_thread import StepThread
from zlb.drivers.system.process_usage import list_processes, measure_processes

PAUSE_NS_MIN = 500 * MS
REST_FACTOR = 100
"""All samples of a pool together take one part in this many of a core."""


class MemorySamples:
    """The samples of one batch."""

    def __init__(self) -> None:
        self.peak_bytes = 0
        self._due_at = 0
        """NEVER while the thread has a request."""

    def request(self, now: int, thread: StepThread, pid: int, workers: int) -> None:
        """Have `thread` take a sample if one is due. `workers` is how many share the time for that."""
        if now >= self._due_at:
            self._due_at = NEVER
            thread.submit(partial(self._take, pid, workers))

    def _take(self, pid: int, workers: int) -> None:
        began_ns = time.thread_time_ns()
        processes = list_processes(pid)[0]
        # The estimate is never too low.
        if len(processes) > 1 and measure_processes(processes, is_exact=False) > self.peak_bytes:
            self.peak_bytes = max(self.peak_bytes, measure_processes(processes, is_exact=True))
        rest_ns = (time.thread_time_ns() - began_ns) * REST_FACTOR * workers
        self._due_at = time.monotonic_ns() + max(PAUSE_NS_MIN, rest_ns)
