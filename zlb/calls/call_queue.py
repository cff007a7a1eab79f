"""Calls that were submitted: which runs next, what becomes of it, and who waits for the end."""

from __future__ import annotations

import math
import os
import pickle
import sys
import threading
from collections import deque
from collections.abc import Callable
from concurrent.futures import CancelledError
from functools import partial
from typing import Any, NamedTuple, Protocol

from zlb.calls.call_batch import Batch, BatchEnd, Died, NotRun, Returned
from zlb.calls.future import Future
from zlb.calls.mapping import CallRows, Mapping, Results, Row, read_rows
from zlb.calls.pickled_calls import (
    BUFFER_BYTES_MIN,
    count_equal,
    describe_call,
    name_of,
    pack_calls,
    pack_function,
    unpack_results,
)
from zlb.calls.printed_output import PrintedOutput
from zlb.core.grid_errors import JobFailed, WorkerLost
from zlb.core.limits import PRIORITY_DEFAULT, PRIORITY_MAX, SECOND

GIB = 1 << 30
LINES_TOLD = 5
"""Last lines that a lost process has printed, in the message about it."""


_live: dict[CallQueue, None] = {}
"""Those that have processes."""
_ended = threading.Event()


def is_ending() -> bool:
    """Return whether the interpreter is about to end."""
    return _ended.is_set()


def was_interrupted() -> bool:
    """Return whether a Ctrl-C has ended the program."""
    return isinstance(getattr(sys, "last_value", None), KeyboardInterrupt) and not hasattr(sys, "ps1")


def _finish_all() -> None:
    """Before the interpreter ends, finish all calls, or after a Ctrl-C cancel them."""
    _ended.set()
    interrupted = was_interrupted()
    for tasks in list(_live):
        tasks.shutdown(wait=True, cancel_waiting=interrupted, cancel_running=interrupted)


threading._register_atexit(_finish_all)  # type: ignore[attr-defined]  # atexit is too late: threads are gone then


class Options(NamedTuple):
    """How calls are run: seconds each may take, tries after the first, 0 to 9 for what runs first, bytes of memory.

    `verify` is for named tasks.
    """

    timeout: float | None = None
    retries: int = 2
    priority: int = PRIORITY_DEFAULT
    memory: int = 0
    verify: str | None = None

    def change(self, **given: Any) -> Options:
        """Return these options with those that are given and not None. Raise `ValueError` for what makes no sense."""
        changed = {name: value for name, value in given.items() if value is not None}
        for name in changed.keys() & RULES.keys():
            kind, least, most, what = RULES[name]
            try:
                fits = least <= changed[name] <= most
            except TypeError:  # text, for instance
                fits = False
            if not fits:
                raise ValueError(f"{name} is {what}, not {changed[name]!r}")
            changed[name] = kind(changed[name])
        return self._replace(**changed)

    @property
    def timeout_ns(self) -> int:
        """The timeout in ns, 0 if there is none."""
        return 0 if self.timeout is None else max(1, int(self.timeout * SECOND))


DEFAULT_OPTIONS = Options()
RULES: dict[str, tuple[type, float, float, str]] = {
    "timeout": (float, 1 / SECOND, threading.TIMEOUT_MAX, "a number of seconds above 0"),
    "retries": (int, 0, sys.maxsize, "a number from 0 on"),
    "priority": (int, 0, PRIORITY_MAX, f"a number from 0 to {PRIORITY_MAX}"),
    "memory": (int, 1, 1 << 50, "a number of bytes above 0"),
}
"""What options may be: type, least, most, and in words."""


NextBatch = Callable[[bool], Batch | None]
"""`next_batch(ahead)` returns the next batch or None; with `ahead` only one that may wait until a slot is free."""
OnOutput = Callable[[int, bytes], None]
"""Called with what calls print, to stream 1 or 2."""


class Runner(Protocol):
    """Something that runs batches: child processes of this one, or peers."""

    @property
    def slots(self) -> int:
        """How many batches run at once."""

    def kick(self) -> None:
        """Take from the feed what there is room for."""

    def stop(self, batch: Batch) -> None:
        """Interrupt a batch. `Batch.end` is called all the same."""

    def close(self, kill: bool = False) -> None:
        """End what runs batches, and wait for that; what still runs is cut off if `kill`, else it ends first."""


class BatchSource(Protocol):
    """Something that gives batches to a runner."""

    options: Options

    def take(self, ahead: bool) -> Batch | None:
        """Return the next batch, None if there is none now."""

    def cancel(self, running: bool) -> None:
        """Run no more of it; what runs goes on unless `running`."""


class CallQueue:
    """Gives calls to a runner, urgent ones first, else in turns. `start` makes the runner when there is work."""

    def __init__(self, start: Callable[[NextBatch, OnOutput], Runner]) -> None:
        self._start, self._pid = start, os.getpid()
        self._queues: tuple[deque[BatchSource], ...] = tuple(deque() for _ in range(PRIORITY_MAX + 1))
        self._changed = threading.Condition()
        self._open: dict[BatchSource, None] = {}
        self._shut = False
        self._runner: Runner | None = None
        self._printed = PrintedOutput()

    @property
    def is_shut(self) -> bool:
        """Whether no more calls are taken."""
        return self._shut

    def count_slots(self) -> int:
        """Return how many batches run at once."""
        return max(1, self._start_runner().slots)

    def submit(
        self, options: Options, function: Callable[..., Any], row: Row, keywords: dict[str, Any]
    ) -> Future[Any]:
        """Run one call as soon as there is room."""
        with self._changed:
            last = next(reversed(self._open), None)
        call = _Call(self, options, function, row, keywords)
        if isinstance(last, _Call):
            call.share_data(last)
        self._begin(call)
        return call.future

    def map(
        self,
        options: Options,
        function: Callable[..., Any],
        iterables: tuple[Any, ...],
        timeout: float | None,
        read_ahead: int | None,
        ordered: bool,
        order: list[int] | None = None,
    ) -> Results[Any]:
        """Run a call for each row of arguments. See `Results` for `order`."""
        work = _Map(self, options, function, iterables, read_ahead, ordered, alone=order is not None)
        results: Results[Any] = Results(work.mapping, timeout, order)
        self._begin(work)
        work.mapping.read()
        return results

    def offer(self, work: BatchSource, first: bool = False) -> None:
        """Put work into its queue, and give out what there is room for."""
        queue = self._queues[work.options.priority]
        if first:
            queue.appendleft(work)
        else:
            queue.append(work)
        assert self._runner is not None
        self._runner.kick()

    def stop(self, batch: Batch | None) -> None:
        """Interrupt what runs; without a batch only look at the queues again."""
        if self._runner is not None:
            if batch is not None:
                self._runner.stop(batch)
            self._runner.kick()

    def end(self, work: BatchSource) -> None:
        """Nothing of this work is left to run."""
        with self._changed:
            self._open.pop(work, None)
            is_last = self._shut and not self._open
            self._changed.notify_all()
        if is_last:
            self._close()

    def shutdown(self, wait: bool, cancel_waiting: bool, cancel_running: bool = False) -> None:
        """Take no more calls; end the processes when the last call has ended. In a fork, which has none, do nothing."""
        if os.getpid() != self._pid:
            return
        with self._changed:
            self._shut = True
            left = list(self._open)
        for work in left:
            if cancel_waiting or cancel_running:
                work.cancel(cancel_running)
            elif isinstance(work, _Map):
                work.mapping.read_rest()
        if not left:
            self._close()
        try:
            with self._changed:
                while wait and self._open:
                    self._changed.wait()
        except KeyboardInterrupt:
            self.kill()
            raise
        if wait:
            self._close()

    def kill(self) -> None:
        """Cut off what runs."""
        self._close(kill=True)

    def _close(self, kill: bool = False) -> None:
        if self._runner is not None:
            self._runner.close(kill)
        self._printed.tell_left_out()
        _live.pop(self, None)

    def _begin(self, work: BatchSource) -> None:
        with self._changed:
            if self._shut:
                raise RuntimeError("cannot schedule new futures after shutdown")
            if is_ending():
                raise RuntimeError("cannot schedule new futures after interpreter shutdown")
            self._start_runner()
            self._open[work] = None
        self.offer(work)

    def _start_runner(self) -> Runner:
        """Return the runner, which is started when it is first needed."""
        with self._changed:
            if self._runner is None:
                self._runner = self._start(self._feed, self._printed.show)
            _live[self] = None
            return self._runner

    def _feed(self, ahead: bool) -> Batch | None:
        """Return the next batch for a child. Called by one thread at a time."""
        for queue in reversed(self._queues):
            for _ in range(len(queue)):
                if ahead and isinstance(queue[0], _Call):
                    return None  # it could be stuck behind a long one while others are idle
                work = queue.popleft()
                if isinstance(work, _Map):
                    work.queued = False
                batch = work.take(ahead)
                if isinstance(work, _Map) and (batch is not None or ahead) and not work.queued:
                    work.queued = True
                    queue.append(work)
                if batch is not None:
                    return batch
        return None


def describe_death(died: Died, batch: Batch) -> str:
    """Return how a process ended and what may have been the reason, in a line or a few."""
    if not died.memory_bytes:  # it was lost with its machine
        return f"by {died.how}"
    peak, memory = died.peak_bytes / GIB, died.memory_bytes / GIB
    on = f" on {batch.where}" if batch.where else ""
    text = f"by {died.how}{on} with {peak:.1f} of {memory:.1f} GiB in use"
    if died.how == "SIGKILL" and peak > memory / 2:
        text += ": out of memory?"
    printed = batch.output.decode(errors="replace").strip().splitlines()[-LINES_TOLD:]
    return "\n  ".join([text, *printed])


class _Call:
    """One submitted call."""

    def __init__(
        self,
        tasks: CallQueue,
        options: Options,
        function: Callable[..., Any],
        row: Row,
        keywords: dict[str, Any],
    ) -> None:
        self.options, self._tasks = options, tasks
        self._function = pack_function(function)
        self._packed, self._buffers = pack_calls([row], keywords, name_of(function))
        self._shared, self._rest = len(self._packed), b""
        """The pickled arguments are `_packed[:_shared] + _rest`. Several calls may share one `_packed`."""
        self._tries = 0
        self._batch: Batch | None = None
        self.future: Future[Any] = Future(self._stop)

    def share_data(self, other: _Call) -> None:
        """Keep no copy of a large function or argument that another call has, too: thousands may wait with it."""
        known = other._function, *other._buffers
        self._function, *self._buffers = (
            next((old for old in known if old == new), new) for new in (self._function, *self._buffers)
        )
        if len(self._packed) < BUFFER_BYTES_MIN:
            return
        size = count_equal(other._packed, self._packed)
        if size >= BUFFER_BYTES_MIN:
            self._packed, self._shared, self._rest = other._packed, size, self._packed[size:]

    def _join_arguments(self) -> bytes:
        if not self._rest:
            return self._packed
        return b"".join((memoryview(self._packed)[: self._shared], self._rest))

    def take(self, ahead: bool) -> Batch | None:
        if self.future.cancelled():
            self._tasks.end(self)
            return None
        self.future.begin()
        limits = self.options.memory, self.options.timeout_ns
        calls = self._join_arguments(), self._on_end
        self._batch = Batch(self._function, *calls, *limits, buffers=self._buffers)
        return self._batch

    def cancel(self, running: bool) -> None:
        if running or not self.future.running():
            self.future.cancel()

    def _stop(self, future: Future[Any]) -> None:
        self._tasks.stop(self._batch)

    def _on_end(self, batch: Batch, end: BatchEnd) -> None:
        self._batch, future = None, self.future
        future.output = batch.output.decode(errors="replace") if batch.output else ""
        future.where = batch.where
        if batch.expired:
            why = f"{self._describe()} took longer than {self.options.timeout:g} s"
            future.finish(None, TimeoutError(why))
        elif isinstance(end, NotRun):
            future.finish(None, JobFailed(f"{self._describe()} was not run: {end.why}"))
        elif isinstance(end, Died) and not future.cancelled():
            self._tries += end.guilty
            if self._tries <= self.options.retries:
                self._tasks.offer(self, first=True)
                return
            times = f"{self._tries} times, the last time " if self._tries > 1 else ""
            future.finish(
                None, WorkerLost(f"{self._describe()} ended its process {times}{describe_death(end, batch)}")
            )
        elif isinstance(end, Returned) and not future.cancelled():
            if end.interrupted:  # not by us
                future.finish(None, CancelledError(f"{self._describe()} was interrupted by SIGINT"))
            else:
                future.finish(*_unpack_one(end.results, batch.where))
        self._tasks.end(self)

    def _describe(self) -> str:
        rows, keywords = pickle.loads(self._join_arguments(), buffers=self._buffers)
        return describe_call(pickle.loads(self._function), rows[0], keywords)


def _unpack_one(results: bytes, where: str) -> tuple[object, BaseException | None]:
    try:
        values, errors = unpack_results(results, where)
    except Exception as error:  # noqa: BLE001 - a class of the result's cannot be had here
        return None, error
    return (None, next(iter(errors.values()))) if errors else (values[0], None)


class _Map:
    """The calls of one `map`."""

    def __init__(
        self,
        tasks: CallQueue,
        options: Options,
        function: Callable[..., Any],
        iterables: tuple[Any, ...],
        read_ahead: int | None,
        ordered: bool,
        alone: bool,
    ) -> None:
        self.options, self._tasks = options, tasks
        self.queued = False
        self._function, self._name = pack_function(function), name_of(function)
        self._running: dict[Batch, None] = {}
        rows, size = read_rows(iterables)
        self.mapping = Mapping(rows, size, read_ahead, ordered, self._kick, self._stop)
        self._alone = alone or options.timeout is not None or options.retries == 0
        """Whether each call travels alone: what was begun is known then."""
        if alone:  # the result that is wanted next may be that of the last call
            self.mapping.result_bytes_max = math.inf

    def take(self, ahead: bool) -> Batch | None:
        rows = self.mapping.take(self._tasks.count_slots(), ahead, self._alone)
        while rows is not None:
            try:
                calls, buffers = pack_calls(rows.rows, {}, self._name)
                break
            except TypeError as error:
                self.mapping.deliver(rows, error, 0)
                rows = self.mapping.take(self._tasks.count_slots(), ahead, self._alone)
        if rows is None:
            self._end_if_over()
            return None
        limits = self.options.memory, self.options.timeout_ns
        batch = Batch(
            self._function, calls, partial(self._on_end, rows), *limits, self.mapping.is_quick, buffers
        )
        self._running[batch] = None
        return batch

    def cancel(self, running: bool) -> None:
        self.mapping.close()

    def _kick(self) -> None:
        if self.mapping.is_over:
            self._tasks.end(self)
        elif not self.queued:
            self.queued = True
            self._tasks.offer(self)

    def _stop(self) -> None:
        for batch in list(self._running):
            self._tasks.stop(batch)
        self._end_if_over()

    def _on_end(self, rows: CallRows, batch: Batch, end: BatchEnd) -> None:
        del self._running[batch]
        if batch.expired:
            why = f"call {rows.first} of {self._name} took longer than {self.options.timeout:g} s"
            self.mapping.deliver(rows, TimeoutError(why), 0)
        elif isinstance(end, Returned):
            results = CancelledError() if end.interrupted else end.results
            self.mapping.deliver(rows, results, end.busy_ns, batch.where)
        elif isinstance(end, NotRun):
            self.mapping.deliver(
                rows, JobFailed(f"call {rows.first} of {self._name} was not run: {end.why}"), 0
            )
        elif len(rows.rows) > 1 or not end.guilty:
            self.mapping.put_back(rows, rows.tries)
            self._kick()
        elif rows.tries < self.options.retries:
            self.mapping.put_back(rows, rows.tries + 1)
            self._kick()
        else:
            why = f"call {rows.first} of {self._name} ended its process {describe_death(end, batch)}"
            self.mapping.deliver(rows, WorkerLost(why), 0)
        self._end_if_over()

    def _end_if_over(self) -> None:
        if self.mapping.is_over:
            self._tasks.end(self)
