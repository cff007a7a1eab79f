"""One `submit`: from its pickled arguments to the result of its future."""

from __future__ import annotations

from collections.abc import Callable
from concurrent.futures import CancelledError
from typing import Any

from zlb.calls.attempts import explain_failure, make_batch, may_prefetch, should_retry
from zlb.calls.call_batch import Batch, BatchEnd, Returned
from zlb.calls.call_queue import CallQueue, Options, when_done
from zlb.calls.future import Future
from zlb.calls.pickled_calls import describe_call, insert_results, name_of, pack_calls, unpack_results
from zlb.wire.call_messages import Recalled


class SingleCall:
    """Submits itself to `queue`. See `BatchSource`."""

    _attempts = 0
    _batch: Batch | None = None
    _is_cancelled = False
    _is_withdrawn = False
    """A shutdown has asked for its batch back, so it is not retried."""

    def __init__(
        self,
        queue: CallQueue,
        options: Options,
        function: Callable[..., Any],
        row: tuple[Any, ...],
        keywords: dict[str, Any],
    ) -> None:
        self.options, self._queue, self._name = options, queue, name_of(function)
        self._function = queue.functions.pack(function)
        self._arguments, self._inputs = pack_calls([row], keywords, self._name)
        self.future: Future[Any] = Future(self._on_cancelled, self._has_started)
        self._program = queue.begin(self, self._function, self._arguments)
        if self._inputs:
            when_done(self._inputs.values(), lambda: queue.offer(self))
        else:
            queue.offer(self)

    def can_wait(self, ahead_ns: int) -> bool:
        return 0 < self._queue.durations_ns.get(self._name, 0) <= ahead_ns and may_prefetch(
            self.options, self._attempts
        )

    def take(self) -> Batch | None:
        if self._inputs and not self._is_cancelled:
            try:
                self._arguments, self._inputs = insert_results(self._arguments, self._inputs), {}
            except CancelledError:
                self.future.cancel()
            except BaseException as error:  # noqa: BLE001 - the call fails like its argument
                self._finish(None, error)
                return None
        expected_ns = self._queue.durations_ns.get(self._name, 0)
        parts = self._program, self._function, self._arguments, self._on_end
        self._batch = make_batch(self.options, self._attempts, expected_ns, *parts)
        if (
            self._is_cancelled
        ):  # checked last, so that a concurrent `cancel` either is seen here or sees the batch
            self._batch = None
            self._queue.end(self)
        return self._batch

    def finish_input(self) -> None:
        pass

    def cancel(self, running: bool) -> None:
        batch = self._batch
        if running or batch is None:
            self.future.cancel()
        elif not batch.started:  # only its runner can be sure
            self._is_withdrawn = True
            self._queue.stop(batch, running=False)
            if self._batch is not batch:  # it has just ended, and a retry may be queued
                self.future.cancel()

    def _has_started(self) -> bool:
        batch = self._batch
        return self._attempts > 0 or (batch is not None and batch.started)

    def _on_cancelled(self, future: Future[Any]) -> None:
        self._is_cancelled = True
        if batch := self._batch:
            self._queue.stop(batch)
        else:
            self._queue.end(self)

    def _on_end(self, batch: Batch, end: BatchEnd) -> None:
        future = self.future
        future.output, future.where = batch.output.decode(errors="replace"), batch.where
        if self._is_cancelled or isinstance(end, Recalled):
            future.cancel()
            self._finish(None, None)
        elif isinstance(end, Returned) and not (end.interrupted or batch.expired):
            durations = self._queue.durations_ns
            durations[self._name] = (durations.get(self._name, end.busy_ns) + end.busy_ns) // 2
            try:
                values, errors = unpack_results(end.results, batch.where)
            except BaseException as error:  # noqa: BLE001 - unpickling imports modules, which may even exit
                errors = {0: error}
            self._finish(*((None, errors.popitem()[1]) if errors else (values[0], None)))
        elif should_retry(batch, end):
            self._attempts, self._batch = self._attempts + 1, None
            if self._is_withdrawn:
                future.cancel()
            else:
                self._queue.offer(self, first=True)
        else:
            self._finish(
                None, explain_failure(describe_call(self._name, self._arguments), self.options, batch, end)
            )

    def _finish(self, value: object, error: BaseException | None) -> None:
        self.future.finish(value, error)
        self._batch = None
        self._queue.end(self)
