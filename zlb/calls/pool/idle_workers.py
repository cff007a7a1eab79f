"""Decides which idle worker has to give up its memory.

An idle worker is a cache of whatever its program has loaded, and like the other caches it lives in the memory that no
work has reserved in the machine's `Capacity`. The one that was used least recently ends first.

Most calls reserve nothing, and take memory faster than a worker can be ended. So the workers beyond `WORKERS_PER_SLOT`,
the *extra* ones, need a margin: they stay only while as much memory is really free as they hold.
"""

from collections.abc import Collection
from operator import attrgetter

from zlb.calls.pool.worker_handle import WorkerHandle
from zlb.core.capacity import Capacity
from zlb.core.limits import EXTRA_WORKERS_MAX, MS, WORKERS_PER_SLOT
from zlb.core.timers import NEVER
from zlb.drivers.system.file_descriptors import read_limit
from zlb.drivers.system.memory import measure_machine_memory
from zlb.drivers.system.process_usage import list_processes, measure_processes

POLL_NS = 100 * MS
"""How often memory is compared while calls run. A worker whose last call is more recent is only between two calls, and
a reservation may be for its next one."""
DESCRIPTORS_PER_EXTRA = 32
"""A worker takes about 6. The rest is left to connections and files."""


class IdleWorkers:
    """The idle workers of one pool, seen as a cache. The pool's lock guards it."""

    def __init__(self, capacity: Capacity) -> None:
        self._capacity = capacity
        self._extras_max = min(EXTRA_WORKERS_MAX, read_limit() // DESCRIPTORS_PER_EXTRA)
        self._sizes: dict[tuple[int, int], int] = {}
        """Bytes by process id and the time since which it is idle."""
        self._compare_at = 0
        self.poll_at = NEVER
        """When `choose_victim` is due, other than after a new worker or reservation, an exit, and every second."""

    def choose_victim(self, now: int, workers: Collection[WorkerHandle]) -> WorkerHandle | None:
        """Return an idle worker that has to end."""
        self.poll_at = NEVER
        alive = [worker for worker in workers if not worker.is_retired]
        extra_count = max(0, len(alive) - WORKERS_PER_SLOT * self._capacity.slots)
        if not extra_count and self._capacity.unreserved_memory == self._capacity.memory:
            return None
        idle = sorted((worker for worker in alive if not worker.batches), key=attrgetter("since"))
        if not idle:
            return None
        extras = idle[:extra_count]
        if extra_count > self._extras_max:
            return idle[0]
        for worker in extras:
            if worker.is_confined:  # it would count towards the sandbox's limit, which kills running calls
                return worker
        if len(idle) < len(alive):
            self.poll_at = now + POLL_NS
        is_exit_pending = any(worker.is_retired and not worker.batches for worker in workers)
        if now < self._compare_at or is_exit_pending:
            return None
        if not self._has_room([worker for worker in idle if now - worker.since >= POLL_NS], extra_count):
            return idle[0]
        self._compare_at = now + POLL_NS
        return None

    def _has_room(self, idle: list[WorkerHandle], extra_count: int) -> bool:
        if not idle:
            return True
        sizes = self._measure(idle)
        unreserved = self._capacity.unreserved_memory
        if not extra_count and sum(sizes) <= unreserved:
            return True
        try:
            used, total, is_short = measure_machine_memory()
        except ImportError, OSError:  # a call's environment may lack psutil, and /proc may be hidden
            return False
        if extra_count and is_short:
            return False
        held = min(sum(sizes), used)  # the sum counts an array that they share several times
        free = min(unreserved - held, max(0, total - used))
        return sum(sizes[:extra_count]) <= free

    def _measure(self, idle: list[WorkerHandle]) -> list[int]:
        known, self._sizes = self._sizes, {}
        for worker in idle:
            key = worker.pid, worker.since
            if key not in known:
                known[key] = measure_processes(list_processes(worker.pid)[0], is_exact=False)
            self._sizes[key] = known[key]
        return list(self._sizes.values())
