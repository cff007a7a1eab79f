"""Turns the rows of a `map` into batches, and their ends into results or retries."""

from __future__ import annotations

import math
from collections.abc import Callable
from functools import partial
from typing import Any

from zlb.calls.attempts import explain_failure, make_batch, may_prefetch, should_retry
from zlb.calls.call_batch import Batch, BatchEnd, Returned
from zlb.calls.call_queue import CallQueue, Options, when_done
from zlb.calls.mapping import CallRows, Mapping, Results, read_rows
from zlb.calls.pickled_calls import PackedArguments, insert_results, name_of, pack_calls


class MapCalls:
    """See `BatchSource`."""

    def __init__(
        self,
        queue: CallQueue,
        options: Options,
        function: Callable[..., Any],
        iterables: tuple[Any, ...],
        read_ahead: int | None,
        ordered: bool,
    ) -> None:
        self.options, self._queue, self._name = options, queue, name_of(function)
        self._function = queue.functions.pack(function)
        self._mapping = Mapping(*read_rows(iterables), read_ahead, ordered, self._kick, self._stop)
        self._is_queued = False
        self._running: dict[Batch, None] = {}
        self._blocked: dict[int, CallRows] = {}
        """Calls that wait for futures among their arguments."""
        self._alone = not may_prefetch(options, 0) or queue.program.setup.max_tasks_per_child > 0
        """Whether each call is a batch of its own, because limits apply to batches."""

    def start(self, timeout: float | None, chunksize: int, order: list[int] | None) -> Results[Any]:
        """See `Results` for `order`."""
        self._mapping.chunksize = chunksize
        if order is not None:  # the result that is wanted next may be that of the last call
            self._alone, self._mapping.result_bytes_max = True, math.inf
        self._program = self._queue.begin(self, self._function)
        results: Results[Any] = Results(self._mapping, timeout, order)
        self._mapping.read()
        return results

    def can_wait(self, ahead_ns: int) -> bool:
        return may_prefetch(self.options, 0) and self._mapping.may_wait(ahead_ns)

    def take(self) -> Batch | None:
        self._is_queued = False
        while rows := self._mapping.take(self._queue.count_slots(), self._alone):
            if arguments := self._pack(rows):
                parts = self._program, self._function, arguments, partial(self._on_end, rows)
                batch = make_batch(self.options, rows.tries, self._mapping.call_ns * len(rows.rows), *parts)
                self._running[batch] = None
                if not self._is_queued:
                    self._is_queued = True
                    self._queue.enqueue(self)
                return batch
        self._end_if_over()
        return None

    def finish_input(self) -> None:
        self._mapping.read_rest()

    def cancel(self, running: bool) -> None:
        self._mapping.close()

    def _pack(self, rows: CallRows) -> PackedArguments | None:
        try:
            arguments, futures = pack_calls(rows.rows, {}, self._name)
            if not all(future.done() for future in futures.values()):
                self._blocked[rows.first] = rows
                when_done(futures.values(), partial(self._unblock, rows.first))
                return None
            arguments = insert_results(arguments, futures) if futures else arguments
        except BaseException as error:  # noqa: BLE001 - raised in place of the result
            if len(rows.rows) > 1:
                self._mapping.put_back(rows, rows.tries)
            else:
                self._mapping.deliver(rows, error, 0)
            return None
        self._queue.recent.keep(arguments.buffers)
        return arguments

    def _unblock(self, first: int) -> None:
        if rows := self._blocked.pop(first, None):
            self._mapping.put_back(rows, rows.tries)
            self._kick()

    def _kick(self) -> None:
        if self._mapping.is_over:
            self._queue.end(self)
        elif not self._is_queued:
            self._is_queued = True
            self._queue.offer(self)

    def _stop(self) -> None:
        for batch in reversed(list(self._running)):
            self._queue.stop(batch)
        for first in list(self._blocked):
            self._unblock(first)
        self._end_if_over()

    def _on_end(self, rows: CallRows, batch: Batch, end: BatchEnd) -> None:
        del self._running[batch]
        if isinstance(end, Returned) and not (end.interrupted or batch.expired):
            self._mapping.deliver(rows, end.results, end.busy_ns, batch.where)
        elif should_retry(batch, end):
            self._mapping.put_back(rows, rows.tries + 1)
            self._kick()
        else:
            self._mapping.deliver(
                rows, explain_failure(f"call {rows.first} of {self._name}", self.options, batch, end), 0
            )
        self._end_if_over()

    def _end_if_over(self) -> None:
        if self._mapping.is_over:
            self._queue.end(self)
