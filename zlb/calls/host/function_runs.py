"""Performs a node's `Run` effects: named tasks in the worker pool, kernels in threads."""

import os
import pickle
from collections.abc import Callable
from functools import partial

import msgspec

from zlb.calls.named_tasks import read_found, search_in_child
from zlb.calls.packing.call_batch import NO_PROGRAM, Batch, BatchEnd, Returned
from zlb.calls.packing.pickled_calls import PackedArguments, pack_function
from zlb.calls.pool.confinement import Confinement
from zlb.calls.pool.worker_group import WorkerGroup
from zlb.calls.pool.worker_pool import WorkerPool
from zlb.core.capacity import Capacity
from zlb.core.ids import RunId
from zlb.core.limits import WORKER_IDLE_NS
from zlb.core.work import TASK_FAMILY, Outcome, Searched, SearchRange, Serve, Work, WorkFailed
from zlb.drivers.kernel_threads import Workers
from zlb.drivers.lending import DEFAULT_LENDING, LendingPolicy
from zlb.drivers.run_executor import RunExecutor
from zlb.drivers.system.process_usage import list_processes
from zlb.wire.call_batches import NotRun, Recalled


class FunctionRuns(RunExecutor):
    """Runs named tasks in up to `slots` child processes, and all else with `kernels`. Calls share its pool."""

    def __init__(
        self,
        kernels: Workers,
        slots: int,
        confinement: Confinement | None = None,
        lending: LendingPolicy = DEFAULT_LENDING,
        capacity: Capacity | None = None,
    ) -> None:
        super().__init__()
        self.kernels = kernels
        kernels.subscribe(self.wake)
        self._slots = slots
        self._lending = lending
        self._capacity = capacity
        self._batches: dict[RunId, Batch] = {}
        self._named_tasks = WorkerGroup(confinement=confinement)
        """Tasks are not signed, so a peer with a sandbox confines all of them."""
        self._pool: WorkerPool | None = None
        self.serve: Callable[[RunId, Serve], None] | None = None
        """Set on a peer with `--tasks`. It performs these runs, and gives their outcomes to the node itself."""

    def get_pool(self) -> WorkerPool:
        """Return the pool, which is started on first use."""
        if self._pool is None:
            self._pool = WorkerPool(self._slots, self._lending, WORKER_IDLE_NS, self._capacity)
        return self._pool

    def run(self, run_id: RunId, work: Work) -> None:
        if isinstance(work, Serve):
            assert self.serve is not None
            self.serve(run_id, work)
        elif isinstance(work, SearchRange) and work.kernel.startswith(f"{TASK_FAMILY}:"):
            arguments = PackedArguments((), pickle.dumps(([work[:5]], {})), ())
            on_end = partial(self._on_searched, run_id, work)
            batch = Batch(NO_PROGRAM, pack_function(search_in_child), arguments, on_end)
            self._batches[run_id] = batch
            self.get_pool().submit(self._named_tasks, [batch])
        else:
            self.kernels.run(run_id, work)

    def stop(self, run_id: RunId) -> None:
        if batch := self._batches.get(run_id):
            self.get_pool().stop(self._named_tasks, [batch])
        else:
            self.kernels.stop(run_id)

    def take(self) -> tuple[RunId, Outcome] | None:
        """Return a finished run and its outcome; None if there is none yet."""
        return super().take() or self.kernels.take()

    def pause(self, is_paused: bool) -> None:
        """Stop or continue the kernels and the idle workers at once. Any thread may call this."""
        if is_paused:
            self.kernels.hold()
        else:
            self.kernels.release()
        if self._pool is not None:
            self._pool.pause(is_paused)

    def children(self) -> list[int]:
        """Return the processes that work for this one: its descendants, and the orphans of calls."""
        descendants = list_processes(os.getpid())[0][1:]
        if self._pool is not None:
            descendants += self._pool.list_descendants()
        return descendants

    def close(self) -> None:
        """Stop all runs, and wait for their end."""
        if self._pool is not None:
            self._pool.close()
        self.kernels.close()

    def _on_searched(self, run_id: RunId, work: SearchRange, batch: Batch, end: BatchEnd) -> None:
        """Take the results of a named task. Called from the pool's thread."""
        self._batches.pop(run_id, None)
        is_interrupted = isinstance(end, Returned) and end.interrupted
        if batch.stopped or isinstance(end, Recalled) or is_interrupted:
            self._end(run_id, Searched(work.start, (), 0))
        elif isinstance(end, NotRun):
            self._end(run_id, WorkFailed(end.why))
        elif isinstance(end, Returned):
            assert isinstance(end.results, bytes)
            try:
                found = read_found(end.results) if end.results else "its process could not call it"
            except (msgspec.MsgspecError, UnicodeDecodeError) as error:
                found = f"its process sent a malformed result: {error}"
            if isinstance(found, str):
                self._end(run_id, WorkFailed(found))
            else:
                self._end(run_id, Searched(*found, end.busy_ns))
        else:
            said = batch.quote_last_line()
            self._end(run_id, WorkFailed(f"{work.kernel} ended its process by {end.how}{said}"))
