"""The pool's part in enforcing `options(memory=...)`. `exchange/memory_limit.py` explains the design."""

import time

from zlb.calls.exchange.memory_limit import Baseline, describe_excess, read_note
from zlb.calls.packing.call_batch import Returned
from zlb.core.limits import MS, SECOND
from zlb.drivers.system.process_usage import list_group

POLL_NS_MIN, POLL_NS_MAX = 20 * MS, 500 * MS
FILL_BYTES_PER_SECOND = 4 << 30
"""The next poll is due when a call that allocates this fast would reach its limit."""
REST_FACTOR = 20
"""A poll is followed by a pause of this many times its cost, which is high for large trees of forked processes."""


class MemoryWatch:
    """Polls the processes of one running batch. `pid` is the interpreter that has sent `note`."""

    def __init__(self, pid: int, limit: int, note: bytes) -> None:
        self._pid, self._limit = pid, limit
        baseline, self._results = read_note(note)
        self._baseline = baseline or Baseline.measure(pid)
        self._began = time.monotonic_ns()
        self.poll_at = self._began + POLL_NS_MIN
        self.excess: Returned | None = None
        """Set once the limit is exceeded: how the batch ends when its worker has been killed."""

    def poll(self, now: int) -> None:
        if now < self.poll_at:
            return
        cpu_ns = time.thread_time_ns()
        others = list_group(self._pid, time.monotonic_ns() - self._baseline.measured_at)
        headroom = self._baseline.find_headroom(self._pid, self._limit, others)
        rest_ns = REST_FACTOR * (time.thread_time_ns() - cpu_ns)
        fill_ns = headroom * SECOND // FILL_BYTES_PER_SECOND
        self.poll_at = now + max(POLL_NS_MIN, min(fill_ns, POLL_NS_MAX), rest_ns)
        if headroom < 0:
            error = f"MemoryError: {describe_excess(self._limit)}"
            self.excess = Returned(self._results, now - self._began, False, failed=1, last_error=error)
