"""Connects to a Dask or Ray cluster by its address, and turns its failures into one clear error.

Neither library reports a lost cluster in a usable way: a request may block for minutes, and tasks end with errors that
look like the death of one worker. So each request runs in a thread of its own, which is abandoned after a deadline,
and a task's error counts only once the cluster has answered another request.

Tasks refer only to the standard library until a worker runs them. So the scheduler needs no zlb, and a worker that
lacks it raises an ordinary exception.

A connection that the program has made is only watched: it has its own deadlines.
"""

import atexit
import logging
import os
import socket
import threading
from collections.abc import Callable, Sequence
from concurrent.futures import Future, InvalidStateError, wait
from contextlib import suppress
from functools import partial
from importlib import import_module
from importlib.util import find_spec
from typing import Any

from zlb.calls.engine_connection import explain_installation
from zlb.calls.engines.adapters import (
    Cluster,
    DaskEngine,
    RayEngine,
    adapt_engine,
    call_in_thread,
    make_future,
)
from zlb.calls.engines.address import EngineAddress, parse_engine
from zlb.core.errors import ZlbError
from zlb.core.grid_errors import JobFailed, Unreachable
from zlb.drivers.extras import install_command

CONNECT_S = 10
"""How long a cluster may take to accept a connection."""
SILENCE_S = 30
"""A cluster that does not answer a request for this long is lost. After 60 s, Ray would end this process."""
CLOSE_S = 3
PACKAGES = {"dask": "distributed", "ray": "ray"}

log = logging.getLogger("zlb")
_connections: dict[tuple[int, EngineAddress], ClusterConnection] = {}
"""By process and address. They last until the program ends: jobs outlive their grid, and Ray allows only one."""


def open_engine(engine: object) -> Any:
    """Return an object with `submit` for what `Grid(engine=...)` takes."""
    if isinstance(engine, str) and ":" in engine:
        return connect(parse_engine(engine))
    adapted = adapt_engine(engine)
    if isinstance(adapted, DaskEngine | RayEngine):
        return WatchedCluster(f"the {'Dask' if isinstance(adapted, DaskEngine) else 'Ray'} cluster", adapted)
    return adapted


def connect(address: EngineAddress) -> ClusterConnection:
    """Raise `Unreachable`, or `JobFailed` if the cluster's package is missing here. No cluster is ever started."""
    key = os.getpid(), address
    if connection := _connections.get(key):
        if connection.failure is None:
            return connection
        _connections.pop(key).close()
    try:
        library = import_module(package := PACKAGES[address.kind])
    except ImportError:
        raise JobFailed(f"{package} is not installed; run: {install_command(package)}") from None
    if address.location.startswith("ray://") and find_spec("grpc") is None:
        raise JobFailed(f"Ray's client is not installed; run: {install_command('ray[client]')}")
    try:
        opened = _call_within(SILENCE_S, partial(_OPENERS[address.kind], library, address))
    except Exception as error:  # any error of either library
        raise Unreachable(f"cannot connect to {address.title}: {_summarize(error)}") from error
    connection = _connections[key] = ClusterConnection(address, *opened)
    atexit.register(connection.close)
    return connection


def _open_dask(distributed: Any, address: EngineAddress) -> tuple[Cluster, Callable[[], object]]:
    client = distributed.Client(address.location, timeout=CONNECT_S, set_as_default=False)
    return DaskEngine(client), partial(client.close, CLOSE_S)


def _open_ray(ray: Any, address: EngineAddress) -> tuple[Cluster, Callable[[], object]]:
    if address.location == "auto" and (preset := os.environ.get("RAY_ADDRESS")):
        address = parse_engine(f"ray:{preset}")  # Ray obeys this variable, which may say `local`
    if ray.is_initialized():
        raise ConnectionError("this process is connected to Ray already: pass engine=ray instead")
    if address.location != "auto":  # Ray would retry a closed port for minutes
        socket.create_connection(address.host_and_port, CONNECT_S).close()
    # Despite `log_to_driver`, Ray would print the death of a worker to stdout, among the results.
    ray._private.worker._worker_logs_enabled = False
    ray.init(address.location, logging_level=logging.ERROR, log_to_driver=False)
    return RayEngine(ray), ray.shutdown


_OPENERS = {"dask": _open_dask, "ray": _open_ray}


class WatchedCluster(Cluster):
    """A cluster that warns if it is empty or silent. Whoever submits tasks must call `count_slots` regularly."""

    def __init__(self, title: str, cluster: Cluster) -> None:
        self._title = title
        self._cluster = cluster
        self.has_object_store = cluster.has_object_store
        self.steals_tasks = cluster.steals_tasks
        self._is_empty = False

    def count_slots(self) -> int:
        slots = self._await_answer(call_in_thread(self._cluster.count_slots))
        if not slots and not self._is_empty:
            log.warning("%s has no workers; waiting for one to join", self._title)
        self._is_empty = not slots
        self.is_adaptive = self._cluster.is_adaptive
        return slots

    def _await_answer(self, request: Future[int]) -> int:
        if not _ends_within(SILENCE_S, request):
            log.warning("%s has not answered for %d s; still waiting", self._title, SILENCE_S)
        return request.result()

    def count_gpus(self) -> float:
        return self._cluster.count_gpus()

    def submit(self, function: Callable[..., object], *arguments: object, **options: Any) -> Future[Any]:
        return self._cluster.submit(function, *arguments, **options)

    def store(self, data: bytes, worker: str) -> Future[Any]:
        return self._request(partial(self._cluster.store, data, worker))

    def load(self, pickled: bytes, handles: Sequence[object], worker: str) -> Future[Any]:
        return self._request(partial(self._cluster.load, pickled, handles, worker))

    def load_at_once(self, pickled: bytes, worker: str) -> Future[Any]:
        return self._request(partial(self._cluster.load_at_once, pickled, worker))

    def _request(self, start: Callable[[], Future[Any]]) -> Future[Any]:
        return start()


class ClusterConnection(WatchedCluster):
    """A connection of zlb's own. It fails all tasks if the cluster is silent, or its workers lack this release."""

    def __init__(self, address: EngineAddress, cluster: Cluster, disconnect: Callable[[], object]) -> None:
        super().__init__(address.title, cluster)
        self.address = address
        self._disconnect = disconnect
        self.failure: ZlbError | None = None
        """Why the cluster cannot be used. All pending and later tasks fail with this."""
        self._pending: dict[Future[Any], None] = {}
        self._lock = threading.Lock()
        self._is_closed = False
        self._pid = os.getpid()

    def count_slots(self) -> int:
        """Ask the cluster. Raise its `failure`."""
        if self.failure is None:
            try:
                return super().count_slots()
            except Exception as error:  # noqa: BLE001 - any error of either library
                self._fail(Unreachable(f"lost the connection to {self.address.title}: {_summarize(error)}"))
        assert self.failure is not None
        raise self.failure

    def _await_answer(self, request: Future[int]) -> int:
        return _await_within(SILENCE_S, request)

    def submit(self, function: Callable[..., object], *arguments: object, **options: Any) -> Future[Any]:
        return self._request(partial(super().submit, function, *arguments, **options))

    def _request(self, start: Callable[[], Future[Any]]) -> Future[Any]:
        """Return a future that also fails when the cluster does."""
        if self.failure is not None:
            raise self.failure
        try:
            task = start()
        except Exception as error:  # noqa: BLE001 - judged like the error of a task
            task = Future()
            task.set_exception(error)
        future = make_future(task.cancel)
        with self._lock:
            if self.failure is not None:
                raise self.failure
            self._pending[future] = None
        future.add_done_callback(self._pending.pop)
        task.add_done_callback(partial(self._on_done, future))
        return future

    def close(self) -> None:
        if not self._is_closed and self._pid == os.getpid():
            self._is_closed = True
            try:
                _call_within(CLOSE_S, self._disconnect)
            except Exception:  # the cluster is gone, or will notice that we are
                log.debug("cannot disconnect from %s", self.address.title, exc_info=True)

    def _on_done(self, future: Future[Any], task: Future[Any]) -> None:
        if task.cancelled():
            return
        if error := task.exception():  # not in this thread, which may be the one that receives answers
            threading.Thread(target=self._judge, args=(future, error), daemon=True).start()
            return
        with suppress(InvalidStateError):  # cancelled or failed meanwhile
            future.set_result(task.result())

    def _judge(self, future: Future[Any], error: BaseException) -> None:
        """Pass on the error of a task, unless it shows that the whole cluster is unusable."""
        if why := explain_installation(error):
            self._fail(JobFailed(f"a worker of {self.address.title} {why}"))
        with suppress(ZlbError, InvalidStateError):  # the future has `failure` then, or was cancelled
            self.count_slots()
            future.set_exception(error)

    def _fail(self, failure: ZlbError) -> None:
        with self._lock:
            self.failure = self.failure or failure
        for future in list(self._pending):
            with suppress(InvalidStateError):
                future.set_exception(self.failure)


def _call_within[T](seconds: int, function: Callable[[], T]) -> T:
    return _await_within(seconds, call_in_thread(function))


def _await_within[T](seconds: int, request: Future[T]) -> T:
    """Raise `TimeoutError` if it takes longer."""
    if not _ends_within(seconds, request):
        raise TimeoutError(f"no answer within {seconds} s")
    return request.result()


def _ends_within(seconds: int, request: Future[Any]) -> bool:
    """Time in which this process was suspended does not count."""
    return any(wait([request], 1).done for _ in range(seconds))


def _summarize(error: Exception) -> str:
    return getattr(error, "strerror", None) or str(error).strip().partition("\n")[0] or type(error).__name__
