"""Gives Dask and Ray the behaviour that `engine_runner` expects of an executor.

Both rerun a task when its worker dies. zlb counts attempts itself, and promises at most one with `retries=0`, so here
such a task fails with `EngineWorkerDied` instead.
"""

import logging
import pickle
import sys
import threading
import time
import uuid
from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence
from concurrent.futures import Future, InvalidStateError
from contextlib import suppress
from functools import partial
from typing import Any

import cloudpickle

from zlb.calls.engine_connection import explain_installation
from zlb.calls.exchange.pickling import CallOnLoad
from zlb.core.errors import ZlbError
from zlb.core.timers import Backoff

PROBE_S_MIN, PROBE_S_MAX = 0.5, 60.0
"""The pause between two questions whether a Dask cluster is adaptive doubles, because the scheduler logs each."""


class EngineWorkerDied(Exception):
    """The engine lost the process that had a task, which may have started."""


class Cluster(ABC):
    """An engine whose size changes."""

    is_adaptive = False
    """Whether it adds workers when tasks are waiting. `count_slots` updates this."""
    has_object_store = False
    """Whether it has `store`, `load` and `load_at_once`, and lets `submit` choose a worker."""
    steals_tasks = False
    """Whether an idle worker takes over a task that waits for its preferred one."""

    @abstractmethod
    def count_slots(self) -> int:
        """Ask the cluster. This blocks, so it must not be called from the callback of a task."""

    def count_gpus(self) -> float:
        """Return the most that one worker has of the resource `GPU`. This blocks too."""
        return 0

    @abstractmethod
    def submit(
        self, function: Callable[..., object], *arguments: object, gpus: float = 0, worker: str = ""
    ) -> Future[Any]:
        """Run it at most once. `worker` is the `name_worker` of a preferred one."""

    def store(self, data: bytes, worker: str) -> Future[Any]:
        """Put data into the object store, near a worker. The result is a handle, which keeps it there."""
        raise NotImplementedError

    def load(self, pickled: bytes, handles: Sequence[object], worker: str) -> Future[Any]:
        """Have a worker load a pickle whose buffers are these objects. The engine may repeat that."""
        raise NotImplementedError

    def load_at_once(self, pickled: bytes, worker: str) -> Future[Any]:
        """Have exactly this worker load a pickle, even if all its slots are busy. The result is the pickle's value."""
        raise NotImplementedError


def describe_engine_error(error: BaseException) -> str:
    if why := explain_installation(error):
        return f"a worker of the engine {why}"
    return str(error) if isinstance(error, ZlbError) else f"{type(error).__name__}: {error}"


def adapt_engine(engine: object) -> Any:
    """Return an object with `submit`, or raise `TypeError`."""
    if (distributed := sys.modules.get("distributed")) and isinstance(engine, distributed.Client):
        return DaskEngine(engine)
    if callable(getattr(engine, "submit", None)):
        return engine
    is_ray_context = type(engine).__name__ in ("RayContext", "ClientContext")
    if (ray := sys.modules.get("ray")) and (engine is ray or is_ray_context):
        return RayEngine(ray)
    others = "be the result of ray.init(), or be an address such as 'dask:tcp://HOST:8786'"
    raise TypeError(f"engine must have a submit method, {others}, not {engine!r}")


class DaskEngine(Cluster):
    """Dask cannot turn reruns off per task. Each task therefore marks its start at the scheduler, and checks that."""

    has_object_store = True
    steals_tasks = True

    def __init__(self, client: Any) -> None:
        self._client = client
        self._probe_at = 0.0
        self._probe_pauses = Backoff(PROBE_S_MIN, PROBE_S_MAX)

    def count_slots(self) -> int:
        slots = sum(self._client.nthreads().values())
        if not self.is_adaptive and time.monotonic() >= self._probe_at:
            self._probe_at = time.monotonic() + self._probe_pauses.take()
            self.is_adaptive = self._probe_scaling()
        return slots

    def count_gpus(self) -> float:
        amounts = self._client.run_on_scheduler(
            lambda dask_scheduler: dict(dask_scheduler.resources.get("GPU", {}))
        )
        return float(max(amounts.values(), default=0))

    def _probe_scaling(self) -> bool:
        """Return whether anybody has asked the scheduler how many workers it wants, as `cluster.adapt` does."""
        try:
            # A lambda travels by value, so the scheduler can load it without zlb.
            is_asked: bool = self._client.run_on_scheduler(
                lambda dask_scheduler: "adaptive_target" in dask_scheduler.counters["op"].components[0]
            )
        except Exception:  # a scheduler may refuse to run functions; a longer queue does little harm
            logging.getLogger("zlb").debug("cannot tell whether the cluster is adaptive", exc_info=True)
            return True
        return is_asked

    def submit(
        self, function: Callable[..., object], *arguments: object, gpus: float = 0, worker: str = ""
    ) -> Future[Any]:
        from distributed.client import done_callback

        key = f"zlb-{uuid.uuid4().hex}"  # unique, or Dask would return an equal call's result
        # Packed, so that the scheduler imports nothing of ours.
        packed = cloudpickle.dumps(CallOnLoad(_run_once, key.encode(), function, *arguments))
        resources = {"GPU": gpus} if gpus else None
        task = self._client.submit(pickle.loads, packed, key=key, resources=resources, **_prefer_dask(worker))
        future = make_future(task.release)  # `cancel` would wait for the scheduler
        # `add_done_callback` goes through a thread pool, which fails with a traceback once Python exits.
        self._client.loop.add_callback(done_callback, task, _in_thread(partial(self._on_done, future)))
        return future

    def store(self, data: bytes, worker: str) -> Future[Any]:
        return call_in_thread(partial(self._client.scatter, data, workers=[worker], hash=False))

    def load(self, pickled: bytes, handles: Sequence[object], worker: str) -> Future[Any]:
        task = self._client.submit(pickle.loads, pickled, buffers=handles, pure=False, **_prefer_dask(worker))
        return call_in_thread(task.result)

    def load_at_once(self, pickled: bytes, worker: str) -> Future[Any]:
        from asyncio import to_thread

        def load() -> object:
            if worker not in self._client.nthreads([worker]):  # the scheduler would dial it for 30 s
                raise EngineWorkerDied("the Dask worker has left")
            return self._client.run(to_thread, pickle.loads, pickled, workers=[worker])[worker]

        return call_in_thread(load)

    def _on_done(self, future: Future[Any], task: Any) -> None:
        from distributed import Event, KilledWorker

        _copy_outcome(future, (KilledWorker,), task)
        with suppress(OSError, RuntimeError, AttributeError):  # the client has been closed
            task.release()  # or Dask would keep the result, and compute it again if its worker dies
            Event(task.key, self._client).clear()


def _prefer_dask(worker: str) -> dict[str, object]:
    return {"workers": [worker], "allow_other_workers": True} if worker else {}


def _run_once(key: bytes, function: Callable[..., object], *arguments: object) -> object:
    """Run in a Dask worker."""
    from distributed import Event

    started = Event(key.decode())
    if started.is_set():
        raise EngineWorkerDied("the Dask worker died")
    started.set()
    return function(*arguments)


class RayEngine(Cluster):
    """Each batch is a task without retries."""

    has_object_store = True

    def __init__(self, ray: Any) -> None:
        self._ray = ray
        self._check_connection()
        self._calls: dict[float, Any] = {}
        """Remote functions by their GPUs. Only if it is defined with them does Ray end the worker after each task."""
        errors = ray.exceptions
        self._deaths = (
            errors.WorkerCrashedError,
            errors.NodeDiedError,
            errors.LocalRayletDiedError,
            errors.ObjectLostError,
            errors.OutOfMemoryError,
        )
        self._has_lost_node = False
        """Ray submits through the node that this process has joined, so no task can run once that has died."""

    def count_slots(self) -> int:
        if self._has_lost_node:
            raise ConnectionError("the Ray node on this machine has died")
        return int(self._ray.cluster_resources().get("CPU", 0))

    def count_gpus(self) -> float:
        return float(max(node["Resources"].get("GPU", 0) for node in self._ray.nodes() if node["Alive"]))

    def submit(
        self, function: Callable[..., object], *arguments: object, gpus: float = 0, worker: str = ""
    ) -> Future[Any]:
        self._check_connection()
        call = self._define_call(gpus)
        if worker:
            strategy = self._ray.util.scheduling_strategies.NodeAffinitySchedulingStrategy(worker, soft=True)
            call = call.options(scheduling_strategy=strategy)
        reference = call.remote(function, *arguments)
        future = make_future(lambda: self._ray.is_initialized() and self._ray.cancel(reference))
        reference.future().add_done_callback(_in_thread(partial(self._on_done, future)))
        return future

    def store(self, data: bytes, worker: str) -> Future[Any]:
        self._check_connection()
        return call_in_thread(partial(self._ray.put, data))

    def load(self, pickled: bytes, handles: Sequence[object], worker: str) -> Future[Any]:
        return self.submit(lambda *buffers: pickle.loads(pickled, buffers=buffers), *handles, worker=worker)

    def load_at_once(self, pickled: bytes, worker: str) -> Future[Any]:
        self._check_connection()
        strategy = self._ray.util.scheduling_strategies.NodeAffinitySchedulingStrategy(worker, soft=False)
        reference = (
            self._define_call(0)
            .options(num_cpus=0, scheduling_strategy=strategy)
            .remote(pickle.loads, pickled)
        )
        return call_in_thread(partial(self._ray.get, reference))

    def _define_call(self, gpus: float) -> Any:
        if gpus not in self._calls:
            remote = self._ray.remote(max_retries=0, **({"num_gpus": gpus} if gpus else {}))
            # A lambda travels by value, so a worker can load it without zlb.
            self._calls[gpus] = remote(lambda function, *arguments: function(*arguments))
        return self._calls[gpus]

    def _on_done(self, future: Future[Any], task: Future[Any]) -> None:
        if not task.cancelled() and isinstance(task.exception(), self._ray.exceptions.LocalRayletDiedError):
            self._has_lost_node = True
        _copy_outcome(future, self._deaths, task)

    def _check_connection(self) -> None:
        if not self._ray.is_initialized():  # Ray would start a local cluster unasked
            raise RuntimeError("Ray is not connected: call ray.init() first")


def make_future(cancel_task: Callable[[], object]) -> Future[Any]:
    future: Future[Any] = Future()
    future.add_done_callback(lambda done: done.cancelled() and cancel_task())
    return future


def call_in_thread[T](function: Callable[[], T]) -> Future[T]:
    """For a request that may block for ever. The program can exit meanwhile."""
    future: Future[T] = Future()
    future.set_running_or_notify_cancel()

    def call() -> None:
        try:
            future.set_result(function())
        except BaseException as error:  # noqa: BLE001 - raised in the caller; Dask raises asyncio's CancelledError
            future.set_exception(error if isinstance(error, Exception) else ConnectionError("it was closed"))

    threading.Thread(target=call, name="zlb-engine-request", daemon=True).start()
    return future


def _in_thread(callback: Callable[[Any], None]) -> Callable[[Any], None]:
    """Give the callback of a finished task a thread of its own, because it may wait for the cluster.

    Both engines call it in the thread that receives answers, so submitting the next task there would deadlock.
    """
    return lambda task: threading.Thread(
        target=callback, args=(task,), name="zlb-engine-result", daemon=True
    ).start()


def _copy_outcome(future: Future[Any], deaths: tuple[type[Exception], ...], task: Any) -> None:
    with suppress(InvalidStateError):  # the future has been cancelled
        try:
            result = task.result()
        except deaths as error:
            future.set_exception(EngineWorkerDied(str(error)))
        except Exception as error:  # noqa: BLE001 - the future passes it on
            future.set_exception(error)
        else:
            future.set_result(result)
