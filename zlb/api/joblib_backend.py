"""Runs joblib's calls, and so scikit-learn's, on a `zlb.Grid`. Only loaded by `Grid.joblib`, as joblib is optional."""

import copy
import operator
import pickle
from collections.abc import Callable
from concurrent.futures import Executor, Future
from contextvars import copy_context
from functools import partial
from typing import Any

from joblib._parallel_backends import AutoBatchingMixin  # what all backends of joblib are made of
from joblib.parallel import ParallelBackendBase

from zlb.calls.exchange.pickling import CallOnLoad
from zlb.calls.packing.misleading_copies import copy_unwatched
from zlb.calls.packing.pickled_calls import pack_value
from zlb.calls.program.common.module_digests import is_generator
from zlb.store.buffers import BUFFER_BYTES_MIN
from zlb.workspace.warned import warn_once


class GridBackend(AutoBatchingMixin, ParallelBackendBase):  # type: ignore[misc]  # joblib has no types
    """A backend of joblib; see `joblib.parallel.ParallelBackendBase` for what the methods promise."""

    supports_retrieve_callback = True
    uses_threads = False
    supports_sharedmem = False
    default_n_jobs = -1

    def __init__(self, grid: Executor, count_slots: Callable[[], int], **options: Any) -> None:
        super().__init__(**options)
        self.grid, self._count_slots = grid, count_slots
        self._futures: set[Future[Any]] = set()
        self._context = copy_context()
        self._is_for_sklearn = False

    def configure(self, n_jobs: int = 1, parallel: object = None, **options: Any) -> int:
        """Refuse the options of joblib's own backends that a call could depend on, or warn about them."""
        if options.get("initializer") is not None:
            raise ValueError(
                "Parallel(initializer=...) cannot set up the workers of a grid, which may be running already: "
                "pass initializer and initargs to zlb.Grid"
            )
        self._is_for_sklearn = type(parallel).__module__.startswith("sklearn.")
        # scikit-learn means it as a hint, and its forests should run on the grid.
        if options.get("prefer") == "threads" and not self._is_for_sklearn:
            warn_once(
                "joblib threads",
                'despite prefer="threads", calls run on the grid and get copies of your objects, so their changes '
                'to those are lost. Pass require="sharedmem" to use threads, or omit prefer.',
            )
        return int(super().configure(n_jobs, parallel))

    def terminate(self) -> None:
        """The next `Parallel` may have calls of another length."""
        self.reset_batch_stats()

    def start_call(self) -> None:
        """Remember the caller's decimal and NumPy settings: joblib submits later batches from another thread."""
        self._context = copy_context()

    def effective_n_jobs(self, n_jobs: int | None) -> int:
        """Return how many calls run at once: `n_jobs`, or as many as there are slots if it is negative or None."""
        if n_jobs == 0:
            raise ValueError("n_jobs == 0 in Parallel has no meaning")
        if n_jobs is not None and n_jobs > 0:
            return n_jobs
        # With 1, joblib would bypass the grid and run everything in this process.
        return max(2, self._count_slots() + 1 + (n_jobs or -1))

    def submit(self, func: Callable[[], Any], callback: Callable[[Any], None] | None = None) -> Future[Any]:
        """Run a batch of calls. Errors go into the future, because joblib mostly calls this from a callback."""
        future: Future[Any]
        try:
            future = self._context.copy().run(self._submit_batch, func)
        except Exception as error:  # noqa: BLE001 - `Parallel` raises it
            future = Future()
            future.set_exception(error)
        self._futures.add(future)
        future.add_done_callback(self._futures.discard)
        if callback is not None:
            future.add_done_callback(callback)
        return future

    apply_async = submit  # its name before joblib 1.5

    def _submit_batch(self, batch: Callable[[], Any]) -> Future[Any]:
        return self.grid.submit(operator.call, _split_arguments(batch, self._is_for_sklearn))

    def retrieve_result_callback(self, out: Future[Any]) -> Any:
        """Return what a batch has returned."""
        return out.result()

    def abort_everything(self, ensure_ready: bool = True) -> None:
        """Cancel what runs."""
        for future in list(self._futures):
            future.cancel()


def _split_arguments(batch: Any, copies_generators: bool) -> Any:
    """Pickle large arguments one by one, so that lists and data frames travel once, as arrays do anyway.

    scikit-learn gives several calls one random generator on purpose, as in `LatentDirichletAllocation`, and its user
    cannot change that. So with `copies_generators`, each call may draw from a copy, as in joblib's own processes.
    """
    replacements: dict[int, object] = {}

    def split(value: object) -> object:
        if copies_generators and is_generator(value):
            return copy_unwatched(value)
        if id(value) not in replacements and hasattr(value, "__len__"):
            buffers: list[pickle.PickleBuffer] = []
            packed = pack_value(value, buffers)
            separate = CallOnLoad(partial(pickle.loads, buffers=buffers), pickle.PickleBuffer(packed))
            replacements[id(value)] = separate if len(packed) >= BUFFER_BYTES_MIN else value
        return replacements.get(id(value), value)

    batch = copy.copy(batch)
    batch.items = [
        (function, tuple(map(split, arguments)), {name: split(value) for name, value in keywords.items()})
        for function, arguments, keywords in batch.items
    ]
    return batch
