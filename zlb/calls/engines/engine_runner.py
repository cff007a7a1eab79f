"""Runs work on another engine: anything with `submit` that returns futures, such as an executor or an adapter.

    a search                          `search_slice`, in the engine's worker
    calls without files               `call_all`, in the engine's worker: see `thread_calls.py`
    commands, projects, other calls   `run_hosted`, in a process of zlb: see `hosted_batches.py`

Workers have zlb installed. A program's own client may lead to another release, so those three keep their names, and
their new parameters are optional. A run that is stopped ends with its slice, and a call in the engine's worker runs on.
"""

from __future__ import annotations

import io
import itertools
import logging
import marshal
import pickle
import threading
import time
import uuid
from collections.abc import Callable, Sequence
from concurrent.futures import CancelledError
from functools import lru_cache, partial
from typing import Any

from zlb.calls.client.call_queue import Runner
from zlb.calls.engines.adapters import Cluster, EngineWorkerDied, describe_engine_error
from zlb.calls.engines.engine_size import count_workers, follow_size
from zlb.calls.engines.engine_worker import identify_directory, identify_process
from zlb.calls.engines.hosted_batches import (
    WORKER_LEFT,
    FlatCalls,
    HostedBatch,
    HostedEnd,
    HostedReply,
    run_hosted,
)
from zlb.calls.engines.left_values import WorkerValues, select_left
from zlb.calls.engines.loaded_modules import digest_source
from zlb.calls.engines.stored_files import Delivered, FileCourier, Lacking
from zlb.calls.engines.stored_objects import LackingObjects, NamedParts, ObjectCourier, read_parts
from zlb.calls.engines.thread_calls import (
    READS_ARGV,
    OutdatedModule,
    OutdatedState,
    Submitter,
    ThreadBatch,
    run_in_thread,
)
from zlb.calls.packing.call_batch import (
    INTERRUPTED_END,
    Batch,
    BatchEnd,
    NextBatch,
    OnOutput,
    Program,
    Returned,
)
from zlb.calls.packing.pickled_calls import relay_notices
from zlb.calls.program.common.imports import IMPORTED
from zlb.calls.program.common.module_variables import ModuleChanges, name_variables
from zlb.core.capacity import Needs
from zlb.core.devices import WHOLE_DEVICE
from zlb.core.grid_errors import JobFailed
from zlb.core.limits import PREFETCHED_CALL_NS_MAX, SECOND
from zlb.wire.call_batches import Died, NotRun
from zlb.workspace.warned import warn_on_stderr, warn_once

KERNELS_MAX = 32
"""Kernels that a process of an engine keeps ready."""
ADAPTIVE_BACKLOG_MIN = 100
"""Batches that may wait in an adaptive cluster, or one per slot if that is more. It grows only for tasks that it has,
but later calls of higher priority cannot overtake these."""
PREFETCHED_PROJECT_NS_MAX = SECOND
"""A project's calls travel one by one, and a slot would otherwise idle for the engine's round trip of 20 ms."""
LEAVING_S = 1.0
"""A batch whose worker has left is repeated after this time, in which a retired worker notices and ends it."""
OLDER_WORKERS = "the engine has workers with a zlb before 0.10.0"
CARRIES_OBJECTS = "the engine has workers with a zlb before 0.11.0, so calls carry the objects of put()"
MAY_RUN_ON = (
    "calls are repeated because their worker has left the engine. If it was retired, they may still be running there: "
    "only with project=True can zlb stop them"
)


class EngineRunner(Runner):
    """A runner that gives batches of calls to an engine, one for each of its workers.

    Unless `slots` is given, a thread follows the size of a cluster. It cannot be asked from `kick`, which also runs in
    the engine's own threads. A worker may decline a batch before it starts. It then stays in `_running`, and is sent
    again: after the delivery of its files or objects, for a process of zlb, or in the form of an earlier release.
    """

    is_engine = True

    def __init__(
        self,
        engine: Any,
        slots: int | None,
        feed: NextBatch,
        on_output: OnOutput,
        needs_own_process: bool = False,
        has_project: bool = False,
    ) -> None:
        self.is_remote = has_project  # other calls import the user's modules where the engine's workers do
        self._slots = slots or count_workers(engine)
        self._engine = engine
        self._feed = feed
        self._on_output = on_output
        self._limit = slots
        self._prefetched_ns = PREFETCHED_PROJECT_NS_MAX if has_project else PREFETCHED_CALL_NS_MAX
        self._run = uuid.uuid4().hex
        self._needs_own_process = needs_own_process
        self._courier = (
            FileCourier(engine) if isinstance(engine, Cluster) and engine.has_object_store else None
        )
        self._object_courier = ObjectCourier(engine) if self._courier else None
        self._names_objects = True
        """False once a worker has turned out not to know `NamedParts`."""
        self._running: dict[Batch, Any] = {}
        """The future of each batch, or of its delivery; None while it is being submitted."""
        self._outdated: set[int] = set()
        """The generations of the program whose modules some worker has in another version."""
        self._has_older_workers = False
        self._described: tuple[Program, object, tuple[object, ...]] | None = None
        """The latest program of `_describe_program`, with the result."""
        self._numbers = itertools.count()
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
        is_hosted = self._needs_own_process or bool(batch.files or batch.program.setup.files)
        keeps_directory = not is_hosted and batch.program.setup.generation in self._outdated
        is_legacy = self._has_older_workers
        sent_at = time.monotonic_ns()
        options: dict[str, object] = {"worker": worker} if worker else {}
        if batch.gpus:
            options["gpus"] = batch.gpus / WHOLE_DEVICE
        try:
            calls, parts = self._flatten(batch, is_legacy)
            if is_hosted or keeps_directory:
                *task, extension = self._plan_hosted(batch, calls, keeps_directory, is_legacy)
            else:
                *task, extension = self._plan_in_thread(batch, calls)
            if not is_legacy:
                task.append(extension)
            if parts:
                task.append(parts)
            future = self._engine.submit(*task, **options)
        except Exception as error:  # noqa: BLE001 - any error of any engine
            self._end(batch, NotRun(describe_engine_error(error)))
            return False
        on_failed = partial(
            self._on_failed, batch, is_hosted or keeps_directory, is_legacy, bool(parts), sent_at
        )
        self._await(batch, future, on_failed)
        return True

    def _flatten(self, batch: Batch, is_legacy: bool) -> tuple[FlatCalls, NamedParts | None]:
        """If the batch names objects of `put`, its function and its buffers are among the parts instead."""
        if self._object_courier and self._names_objects and not is_legacy:
            parts = self._object_courier.name_parts(batch, self.slots)
            if parts:
                return (b"", batch.arguments.join(), ()), parts
        return batch.flatten(), None

    def _plan_hosted(
        self, batch: Batch, calls: FlatCalls, keeps_directory: bool, is_legacy: bool
    ) -> tuple[Any, ...]:
        """Return a function and its arguments, of which earlier releases lack the last."""
        if is_legacy and self.is_remote:
            raise JobFailed(f"{OLDER_WORKERS}, which cannot run a project: upgrade them")
        packed = HostedBatch.pack(self._run, batch, calls, None if is_legacy else self._courier)
        return run_hosted, packed, keeps_directory

    def _plan_in_thread(self, batch: Batch, calls: FlatCalls) -> tuple[Any, ...]:
        for option, value in (("timeout", batch.timeout_ns), ("memory", batch.memory)):
            if value:
                why = "the engine's own workers run the calls. Pass project=True to Grid"
                warn_once(f"engine {option}", f"options({option}=...) has no effect, because {why}")
        described = self._described
        if described is None or described[0] is not batch.program:
            described = self._described = batch.program, *self._describe_program(batch.program)
        _, settings, submitter = described
        return call_all, next(self._numbers), settings, *calls, submitter

    def _describe_program(self, program: Program) -> tuple[object, tuple[object, ...]]:
        """Return the `settings` and the `submitter` of `call_all`."""
        state = pickle.loads(program.blobs[program.setup.settings].view())
        settings = state["numeric"]
        if state["variables"][1]:  # else the call suits a cluster with an older zlb, too
            settings = settings, identify_process(), state["variables"]
        sources = _read_sources(program)
        submitter = Submitter(
            self._run,
            identify_process(),
            identify_directory(),
            tuple((name, digest_source(source) if source else "") for name, source in sources.items()),
            state["report_to"],
            state["argv"],
            any(map(READS_ARGV.search, sources.values())),
            knows_outdated_state=True,
        )
        return settings, tuple(submitter)

    def _await(self, batch: Batch, future: Any, on_failed: Callable[[BaseException], None]) -> None:
        self._running[batch] = future
        future.add_done_callback(partial(self._on_done, batch, on_failed))
        if batch.stopped:  # before it had this future
            future.cancel()

    def stop(self, batch: Batch, running: bool = True) -> None:
        """Cancel a batch, if it has not begun."""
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
            case Lacking() | LackingObjects() | OutdatedModule() | OutdatedState() | Delivered() if (
                batch.stopped
            ):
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
            case OutdatedModule():
                self._leave_workers(batch, answer, {})
            case OutdatedState(module, values):
                self._leave_workers(batch, module, values)
            case HostedReply(ended, output, warnings):
                for stream, data in output:
                    batch.keep_output(data)
                    self._on_output(stream, data)
                relay_notices(warnings, "", warns=True)
                self._finish_hosted(batch, ended)
            case HostedEnd():
                self._finish_hosted(batch, answer)
            case (results, busy_ns):
                self._finish(batch, Returned(results, busy_ns, interrupted=False))
            case (results, busy_ns, warnings):
                relay_notices(warnings, "", warns=True)
                self._finish(batch, Returned(results, busy_ns, interrupted=False))

    def _leave_workers(self, batch: Batch, module: OutdatedModule, values: WorkerValues) -> None:
        _announce_outdated(module, values)
        self._outdated.add(batch.program.setup.generation)
        self._send_again(batch)

    def _on_failed(
        self,
        batch: Batch,
        is_hosted: bool,
        is_legacy: bool,
        has_parts: bool,
        sent_at: int,
        error: BaseException,
    ) -> None:
        """A call's own exception is among its results, so this one is the engine's or zlb's."""
        if isinstance(error, EngineWorkerDied):
            batch.ran_ns = time.monotonic_ns() - sent_at  # at most, as an engine does not say when it starts
        lacks_parameter = isinstance(error, TypeError) and "positional argument" in str(error)
        if lacks_parameter and has_parts:
            warn_once(CARRIES_OBJECTS, CARRIES_OBJECTS)
            self._names_objects = False
            self._send_again(batch)
        elif lacks_parameter and not is_legacy:
            warn_once(OLDER_WORKERS, f"{OLDER_WORKERS}, which may run outdated modules and mix up settings")
            self._has_older_workers = True
            self._send_again(batch)
        elif isinstance(error, EngineWorkerDied) and is_hosted:
            self._finish_later(batch, WORKER_LEFT, LEAVING_S)
        elif isinstance(error, EngineWorkerDied):
            if batch.retries_left:
                warn_on_stderr("engine repeats", MAY_RUN_ON)
            self._finish(batch, Died("the loss of a worker of the engine"))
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


def _read_sources(program: Program) -> dict[str, bytes]:
    """That of a module which was edited after the program had imported it is empty, and equals no worker's."""
    from zipfile import ZipFile

    imported: dict[str, object] = {}
    for number in program.setup.modules:  # without a project, there is no other archive
        with ZipFile(io.BytesIO(program.blobs[number].view())) as archive:
            imported = marshal.loads(archive.read(IMPORTED))
    return {name: code if isinstance(code, bytes) else b"" for name, code in imported.items()}


def _announce_outdated(module: OutdatedModule, values: WorkerValues) -> None:
    text = (
        f"the engine's worker {module.host} has another version of your module {module.name}, so calls run in separate "
        "processes there, with your version and without what the workers hold in memory. To use the workers "
        "themselves, as get_worker() needs, restart them with your version. To use their version, such as a site's "
        "configuration, import it only inside your function"
    )
    warn_once(f"engine module {module.name}", text)
    if names := name_variables(select_left(values)):
        text = (
            f"calls neither get nor change the values that the engine's worker {module.host} has for {names}"
        )
        remedy = "If they need those, restart the workers and set them up again"
        warn_on_stderr(
            f"engine values {names}", f"{text}, because its {module.name} differs from yours. {remedy}"
        )


def search_slice(
    number: int,
    kernel: str,
    params: bytes,
    start: int,
    stop: int,
    hits_max: int,
    patterns: Sequence[tuple[int, int]],
) -> tuple[int, tuple[tuple[int, bytes], ...], int, tuple[tuple[int, ...], ...]]:
    """Search a range, in a process of an engine. `number` differs for each call, as some engines cache results."""
    import numpy as np

    from zlb.kernels.interface import Pattern

    prepared = _prepare(kernel, params)
    began = time.perf_counter_ns()
    given = (start, stop, np.zeros(1, np.uint8), hits_max)
    found = (
        prepared.search(*given, [Pattern(*one) for one in patterns]) if patterns else prepared.search(*given)
    )
    return found.stopped_at, tuple(map(tuple, found.hits)), time.perf_counter_ns() - began, found.samples


@lru_cache(KERNELS_MAX)
def _prepare(kernel: str, params: bytes) -> Any:
    from zlb.kernels import load_kernel
    from zlb.kernels.function_kernel import prepare_promptly
    from zlb.wire import values

    return prepare_promptly(load_kernel(kernel), values.unpack(params))


def call_all(
    number: int,
    settings: bytes | tuple[bytes, object, ModuleChanges],
    function: bytes,
    calls: bytes,
    buffers: Sequence[bytes],
    submitter: tuple[Any, ...] = (),
    parts: NamedParts | None = None,
) -> object:
    """Call a function with each row of arguments, in a process of an engine. `number` is as in `search_slice`."""
    if parts:
        found = read_parts(parts)
        if isinstance(found, LackingObjects):
            return found
        function, buffers = found
    numeric, process, changes = (settings, None, ({}, ())) if isinstance(settings, bytes) else settings
    known = Submitter(*submitter[: len(Submitter._fields)]) if submitter else Submitter(process=process)
    return run_in_thread(ThreadBatch(known, numeric, changes, function, calls, buffers))
