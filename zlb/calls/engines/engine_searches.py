"""Runs the slices of a search on an engine."""

import pickle
import threading
from collections.abc import Callable
from concurrent.futures import CancelledError
from functools import partial
from typing import Any

from zlb.calls.client.options import DEFAULT_OPTIONS
from zlb.calls.engine_connection import pack_task
from zlb.calls.engines.adapters import EngineWorkerDied, describe_engine_error
from zlb.calls.engines.engine_runner import search_slice
from zlb.calls.engines.engine_size import follow_size
from zlb.core.ids import RunId
from zlb.core.work import (
    NO_RANKING,
    Hits,
    Outcome,
    Searched,
    SearchRange,
    Work,
    WorkFailed,
)
from zlb.drivers.run_executor import RunExecutor


class EngineRuns(RunExecutor):
    """An executor that performs the searches of a node on an engine."""

    def __init__(self, engine: Any) -> None:
        super().__init__()
        self._engine = engine
        self._futures: dict[RunId, Any] = {}
        self._closed = threading.Event()

    def follow_size(self, on_size: Callable[[int], None]) -> None:
        """Tell `on_size` the size of a cluster regularly, in another thread, until `close`."""
        follow_size(self._engine, self._closed, lambda: True, on_size)

    def run(self, run_id: RunId, work: Work) -> None:
        """Begin `work`."""
        assert isinstance(work, SearchRange), "a local search does nothing else"
        self._submit(run_id, work, DEFAULT_OPTIONS.retries)

    def _submit(self, run_id: RunId, work: SearchRange, retries: int) -> None:
        patterns = tuple(map(tuple, work.patterns))
        try:
            task = pack_task(
                search_slice, run_id, *work[:5], patterns, work.kernel_version, *(work.bar or ())
            )
            future = self._engine.submit(pickle.loads, task)
        except Exception as error:  # noqa: BLE001 - any error of any engine
            self._end(run_id, WorkFailed(describe_engine_error(error)))
            return
        self._futures[run_id] = future
        future.add_done_callback(partial(self._on_done, run_id, work, retries))

    def stop(self, run_id: RunId) -> None:
        """Cancel a run, if it has not begun."""
        if future := self._futures.get(run_id):
            future.cancel()

    def close(self) -> None:
        """Cancel all runs. The engine stays open."""
        self._closed.set()
        for run_id in list(self._futures):
            self.stop(run_id)

    def _on_done(self, run_id: RunId, work: SearchRange, retries: int, future: Any) -> None:
        """Take an outcome. Called from a thread of the engine."""
        self._futures.pop(run_id, None)
        outcome: Outcome
        if future.cancelled():
            outcome = Searched(work.start, (), 0)
        else:
            try:
                stopped_at, hits, busy_ns, samples = future.result()
                outcome = Searched(stopped_at, Hits.of(hits), busy_ns, samples)
            except BaseException as error:  # noqa: BLE001 - a process pool also passes on `KeyboardInterrupt`
                if retries and isinstance(error, EngineWorkerDied | CancelledError):
                    self._submit(run_id, work, retries - 1)
                    return
                outcome = WorkFailed(describe_engine_error(error))
                if work.bar and isinstance(error, TypeError) and search_slice.__name__ in str(error):
                    outcome = WorkFailed(f"an engine's worker {NO_RANKING}")
        self._end(run_id, outcome)
