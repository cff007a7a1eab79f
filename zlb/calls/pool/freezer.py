"""The only owner of stopping and continuing worker processes. There are three reasons to stop one:

* `--max-cpu` stops all workers for a part of each `DUTY_NS`.
* A suspended run has lent its slots, or its peer pauses.
* A paused peer also stops idle workers, whose calls may have left background processes behind.

For the last two a worker is *held*. It always stops with all its descendants, in a sandbox or not. A worker that is
being interrupted is never stopped.
"""

from collections.abc import Iterable, Mapping

from zlb.calls.pool.worker_group import WorkerGroup
from zlb.calls.pool.worker_handle import WorkerHandle
from zlb.calls.pool.worker_launch import make_mark
from zlb.core.limits import MS, SECOND
from zlb.core.timers import NEVER
from zlb.drivers.system.memory import is_memory_short
from zlb.drivers.system.stray_processes import StrayProcesses

DUTY_NS = 100 * MS
EVICT_NS = SECOND
"""While memory is short, a paused peer ends one worker in this time, so that it ends no more than it must."""


class Freezer:
    """`share` is the CPU share. The pool's lock guards it."""

    def __init__(self, share: float) -> None:
        self.is_paused = False
        """`WorkerPool.pause` sets it. It takes effect with the next `update`."""
        self._share = share
        self._held: set[WorkerHandle] = set()
        self._frozen: set[WorkerHandle] = set()
        self._marks: tuple[str, ...] = ()
        self._is_brief = False
        """These three are what `_strays` was last told."""
        self._strays = StrayProcesses(make_mark(""))
        self._evict_at = 0

    def update(self, now: int, workers: Mapping[WorkerHandle, WorkerGroup]) -> int:
        """Stop and continue processes. Return when to call again."""
        self._held = {worker for worker, group in workers.items() if self._must_hold(worker, group)}
        phase = now % DUTY_NS
        on_ns = int(self._share * DUTY_NS)
        is_limited = self._share < 1 and self._has_running(workers)
        is_off = is_limited and phase >= on_ns
        frozen = {worker for worker in workers if is_off and worker.kill_at == NEVER} | self._held
        # Parents stop first and continue last, so that a shell does not see its child stopped.
        for worker in frozen:
            worker.set_frozen(True)
        self._update_strays(workers, frozen, is_off)
        for worker in workers.keys() - frozen:
            worker.set_frozen(False)
        return now - phase + (DUTY_NS if is_off else on_ns) if is_limited else NEVER

    def choose_victim(self, now: int) -> WorkerHandle | None:
        """Return a held worker to kill, if the machine's owner needs its memory: the one that loses least."""
        if not (self.is_paused and self._held) or now < self._evict_at:
            return None
        self._evict_at = now + EVICT_NS
        if not is_memory_short():
            return None
        return min(self._held, key=lambda worker: (bool(worker.batches), -worker.since))

    def list_pids(self, workers: Iterable[WorkerHandle]) -> list[int]:
        """Return the workers, and all that they and former ones have started."""
        return self._strays.list_pids({worker.pid for worker in workers})

    def close(self) -> None:
        self.is_paused = False
        self._strays.close()

    def _must_hold(self, worker: WorkerHandle, group: WorkerGroup) -> bool:
        if worker.kill_at != NEVER:  # it has to run in order to stop
            return False
        if group.suspended_at:
            return True
        return self.is_paused and not worker.batches

    def _has_running(self, workers: Mapping[WorkerHandle, WorkerGroup]) -> bool:
        """Return whether anything may use the CPU. Even a run that has ended may have left a process behind."""
        if workers.keys() - self._held:
            return True
        return not self.is_paused and bool(self.list_pids(workers))

    def _update_strays(
        self, workers: Mapping[WorkerHandle, WorkerGroup], frozen: set[WorkerHandle], is_off: bool
    ) -> None:
        if self.is_paused or is_off:
            marks: tuple[str, ...] = (make_mark(""),)  # including those of runs that have ended
        else:
            marks = tuple(sorted({make_mark(workers[worker].scratch) for worker in frozen}))
        is_brief = is_off and not self.is_paused and not self._held
        if (frozen, marks, is_brief) != (self._frozen, self._marks, self._is_brief):
            self._frozen = frozen
            self._marks = marks
            self._is_brief = is_brief
            self._strays.update({worker.pid: worker in frozen for worker in workers}, marks, is_brief)
