"""Runs work on another engine: anything with `submit` that returns futures, such as an executor or an adapter.

    a search             `search_slice`, in the engine's worker
    calls and commands   `run_hosted`, in a process of zlb: see `hosted_batches.py`

Workers have this release of zlb installed, which each task checks. A search that is stopped ends with its slice.
"""

import logging
import pickle
import threading
import time
import uuid
from collections.abc import Callable, Sequence
from concurrent.futures import CancelledError
from functools import lru_cache, partial
from typing import Any

from zlb.calls.client.call_queue import Runner
from zlb.calls.engine_connection import pack_task
from zlb.calls.engines.adapters import Cluster, EngineWorkerDied, describe_engine_error
from zlb.calls.engines.engine_size import count_workers, follow_size
from zlb.calls.engines.hosted_batches import (
    WORKER_LEFT,
    FlatCalls,
    HostedBatch,
    HostedEnd,
    HostedReply,
    run_hosted,
)
from zlb.calls.engines.stored_files import Delivered, FileCourier, Lacking
from zlb.calls.engines.stored_objects import LackingObjects, NamedParts, ObjectCourier
from zlb.calls.packing.call_batch import (
    INTERRUPTED_END,
    Batch,
    BatchEnd,
    NextBatch,
    OnOutput,
)
from zlb.calls.packing.pickled_calls import relay_notices
from zlb.core.capacity import Needs
from zlb.core.devices import WHOLE_DEVICE
from zlb.core.limits import PREFETCHED_CALL_NS_MAX, SECOND
from zlb.core.work import Hits
from zlb.wire.call_batches import Died, NotRun

KERNELS_MAX = 32
"""Kernels that a process of an engine keeps ready."""
ADAPTIVE_BACKLOG_MIN = 100
"""Batches that may wait in an adaptive cluster, or one per slot if that is more. It grows only for tasks that it has,
but later calls of higher priority cannot overtake these."""
PREFETCHED_PROJECT_NS_MAX = SECOND
"""A project's calls travel one by one, and a slot would otherwise idle for the engine's round trip of 20 ms."""
LEAVING_S = 1.0
"""A batch whose worker has left is repeated after this time, in which a retired worker notices and ends it."""


class EngineRunner(Runner):
    """A runner that gives batches of calls to an engine, one for each of its workers.

    Unless `slots` is given, a thread follows the size of a cluster. It cannot be asked from `kick`, which also runs in
    the engine's own threads. A worker may decline a batch before it starts. It then stays in `_running`, and is sent
    again after the delivery of its files or objects.
    """

    is_engine = True
    is_remote = True

    def __init__(
        self,
        engine: Any,
        slots: int | None,
        feed: NextBatch,
        on_output: OnOutput,
        has_project: bool = False,
    ) -> None:
        self._slots = slots or count_workers(engine)
        self._engine = engine
        self._feed = feed
        self._on_output = on_output
        self._limit = slots
        self._prefetched_ns = PREFETCHED_PROJECT_NS_MAX if has_project else PREFETCHED_CALL_NS_MAX
        self._run = uuid.uuid4().hex
        self._courier = (
            FileCourier(engine) if isinstance(engine, Cluster) and engine.has_object_store else None
        )
        self._object_courier = ObjectCourier(engine) if self._courier else None
        self._running: dict[Batch, Any] = {}
        """The future of each batch, or of its delivery; None while it is being submitted."""
        self._gpus_checked = 0
        self._feed_lock = threading.RLock()
        self._closed = threading.Event()
        follow_size(engine, self._closed, lambda: self._running, self._on_size)

    @property
    def slots(self) -> int:
        return self._slots

    def discover(self) -> None:
        self._slots = self._limit or count_workers(self._engine)

    def _on_size(self, slots: int) -> None:
        self._slots = self._limit or slots
        self.kick()

    def explain_misfit(self, needs: Needs) -> str:
        if needs.slots or needs.labels:
            return f"{'cores' if needs.slots else 'labels'}= cannot be passed on to an engine"
        if needs.gpus and not isinstance(self._engine, Cluster):
            return "gpus= can be passed on only to Dask and Ray"
        if needs.gpus > self._gpus_checked:
            self._gpus_checked = needs.gpus
            threading.Thread(target=self._check_gpus, args=(needs.gpus / WHOLE_DEVICE,), daemon=True).start()
        return ""

    def _check_gpus(self, gpus: float) -> None:
        """Warn rather than fail, because a cluster may add such workers for the tasks that wait."""
        log = logging.getLogger("zlb")
        try:
            if self._engine.count_gpus() < gpus:
                log.warning(
                    "calls are waiting for a worker of the cluster that has the resource GPU=%g", gpus
                )
        except Exception:  # any error of any engine; if the cluster is gone, its tasks say so
            log.debug("cannot count the engine's GPUs", exc_info=True)

    def kick(self) -> None:
        """Take batches from the feed: one for each worker of the engine, and one more that waits there.

        Under a limit none waits, because a larger cluster would start it at once. Only short batches wait, except
        in an adaptive cluster.
        """
        is_cluster = isinstance(self._engine, Cluster)
        wanted = self.slots
        ahead = self.slots
        if is_cluster and self._limit:
            ahead = 0
        elif is_cluster and self._engine.is_adaptive:
            wanted += max(self.slots, ADAPTIVE_BACKLOG_MIN)
            ahead = 0
        while True:
            with self._feed_lock:
                free = wanted - len(self._running)
                if free + ahead <= 0:
                    return
                batch = self._feed(0 if free > 0 else self._prefetched_ns)
                if not batch:
                    return
                self._running[batch], batch.started = None, True
            self._send(batch)

    def _send(self, batch: Batch, worker: str = "") -> bool:
        """Return False if the batch has ended instead."""
        sent_at = time.monotonic_ns()
        options: dict[str, object] = {"worker": worker} if worker else {}
        if batch.gpus:
            options["gpus"] = batch.gpus / WHOLE_DEVICE
        try:
            calls, parts = self._flatten(batch)
            packed = HostedBatch.pack(self._run, batch, calls, self._courier)
            task = pack_task(run_hosted, packed, parts)
            future = self._engine.submit(pickle.loads, task, **options)
        except Exception as error:  # noqa: BLE001 - any error of any engine
            self._end(batch, NotRun(describe_engine_error(error)))
            return False
        on_failed = partial(self._on_failed, batch, sent_at)
        self._await(batch, future, on_failed)
        return True

    def _flatten(self, batch: Batch) -> tuple[FlatCalls, NamedParts | None]:
        """If the batch names objects of `put`, its function and its buffers are among the parts instead."""
        if self._object_courier:
            parts = self._object_courier.name_parts(batch, self.slots)
            if parts:
                return (b"", batch.arguments.join(), ()), parts
        return batch.flatten(), None

    def _await(self, batch: Batch, future: Any, on_failed: Callable[[BaseException], None]) -> None:
        self._running[batch] = future
        future.add_done_callback(partial(self._on_done, batch, on_failed))
        if batch.stopped:  # before it had this future
            future.cancel()

    def stop(self, batch: Batch, running: bool = True) -> None:
        """Cancel the task of a batch, which then ends the process that runs it."""
        if running:
            batch.stopped = True
            if (future := self._running.get(batch)) is not None:
                future.cancel()

    def close(self) -> None:
        """The engine stays open."""
        self._closed.set()
        if self._courier:
            self._courier.close()
        if self._object_courier:
            self._object_courier.close()

    def _on_done(self, batch: Batch, on_failed: Callable[[BaseException], None], future: Any) -> None:
        try:
            answer = future.result()
        except BaseException as error:  # noqa: BLE001 - a process pool also passes on `KeyboardInterrupt`
            if batch.stopped:
                self._finish(batch, INTERRUPTED_END)
            else:
                on_failed(CancelledError() if future.cancelled() else error)
            return
        match answer:
            case Lacking() | LackingObjects() | Delivered() if batch.stopped:
                self._finish(batch, INTERRUPTED_END)
            case Lacking():
                assert self._courier is not None
                delivery = self._courier.deliver(batch, answer)
                self._await(
                    batch, delivery, lambda error: self._finish(batch, NotRun(describe_engine_error(error)))
                )
            case LackingObjects():
                assert self._object_courier is not None
                self._await(batch, self._object_courier.deliver(batch, answer), on_failed)
            case Delivered(worker):
                self._send_again(batch, worker)
            case HostedReply(ended, output, warnings):
                for stream, data in output:
                    batch.keep_output(data)
                    self._on_output(stream, data)
                relay_notices(warnings, "", warns=True)
                self._finish_hosted(batch, ended)

    def _on_failed(self, batch: Batch, sent_at: int, error: BaseException) -> None:
        """A call's own exception is among its results, so this one is the engine's or zlb's."""
        if isinstance(error, EngineWorkerDied):
            batch.ran_ns = time.monotonic_ns() - sent_at  # at most, as an engine does not say when it starts
            self._finish_later(batch, WORKER_LEFT, LEAVING_S)
        elif isinstance(error, CancelledError):
            # An executor cancels futures while it holds the lock that `submit` needs.
            self._finish_later(batch, Died("a restart or shutdown of the engine"), 0)
        else:
            batch.is_lost = True
            self._finish(batch, NotRun(describe_engine_error(error)))

    def _send_again(self, batch: Batch, worker: str = "") -> None:
        if not self._send(batch, worker):
            self.kick()

    def _finish_hosted(self, batch: Batch, ended: HostedEnd) -> None:
        batch.expired = ended.expired
        batch.where = ended.where
        self._finish(batch, ended.unpack())

    def _finish_later(self, batch: Batch, end: BatchEnd, delay_s: float) -> None:
        timer = threading.Timer(delay_s, self._finish, (batch, end))
        timer.daemon = True
        timer.start()

    def _finish(self, batch: Batch, end: BatchEnd) -> None:
        self._end(batch, end)
        self.kick()

    def _end(self, batch: Batch, end: BatchEnd) -> None:
        self._running.pop(batch, None)
        batch.end(end)


def search_slice(
    number: int,
    kernel: str,
    params: bytes,
    start: int,
    stop: int,
    hits_max: int,
    patterns: Sequence[tuple[int, int]],
    kernel_version: str = "",
    floor: int = 0,
    keeps_all: bool | None = None,
) -> tuple[int, tuple[tuple[int, bytes], ...], int, tuple[tuple[int, ...], ...]]:
    """Search a range, in a process of an engine. `number` differs for each call, as some engines cache results."""
    import numpy as np

    from zlb.kernels import explain_other_version
    from zlb.kernels.interface import Bar, KernelError, Pattern
    from zlb.kernels.ranking import run_search

    if why := explain_other_version(kernel, kernel_version):
        raise KernelError(f"an engine's worker {why}")
    prepared = _prepare(kernel, params, keeps_all)
    began = time.perf_counter_ns()
    sampled = [Pattern(*one) for one in patterns]
    stop_flag = np.zeros(1, np.uint8)
    bar = None if keeps_all is None else Bar(floor, keeps_all)
    found = run_search(prepared, start, stop, stop_flag, hits_max, sampled, bar)
    return found.stopped_at, tuple(Hits.of(found.hits).pairs()), time.perf_counter_ns() - began, found.samples


@lru_cache(KERNELS_MAX)
def _prepare(kernel: str, params: bytes, keeps_all: bool | None) -> Any:
    from zlb.kernels import load_kernel
    from zlb.kernels.function_kernel import prepare_promptly
    from zlb.wire import values

    return prepare_promptly(load_kernel(kernel), values.unpack(params), keeps_all)
