"""Queues the calls that `Grid.submit` makes of named tasks, and runs many of them as one job.

A job has a thread, a bus and several file descriptors, and takes some round trips to start, so a job for each call
would exhaust the process after a hundred calls. Calls that come one by one still get a job each, at once, while jobs
are plentiful. Those of a burst wait a moment for more calls, the longer the more jobs there are, and at the limit until
one of them ends.

`submit` runs in the program's threads, a dispatcher thread starts jobs while calls are waiting, and each job has a
thread that passes its results to the futures. `_changed` guards all state; futures are finished outside it.
"""

import os
import threading
import time
from collections import Counter, deque
from collections.abc import Sequence
from concurrent.futures import CancelledError
from functools import partial
from typing import Any, NamedTuple

from zlb.calls.client.options import Options
from zlb.calls.client.program_exit import was_interrupted
from zlb.calls.future import Future
from zlb.calls.named_tasks import Arguments
from zlb.calls.packing.task_values import DATA, encode, read_result
from zlb.calls.task_functions import make_failure
from zlb.core.limits import PARAMS_BYTES_MAX
from zlb.drivers.system.cores import count_cores
from zlb.drivers.system.file_descriptors import read_limit
from zlb.drivers.system.signals import wait_interruptibly
from zlb.log_once import log_once
from zlb.membership.grid_target import GridTarget
from zlb.private_interfaces import register_at_exit
from zlb.search.job import TaskJob, follow_packed_results
from zlb.tasks.named_calls import CalledTask, pack_call, start_task
from zlb.wire import values

DESCRIPTORS_PER_JOB = 64
"""A job takes about 7 and one or two for each peer. The rest is left to the program."""
JOBS_MAX = 64
LINGER_S, LINGER_MAX_S = 0.02, 1.0
"""The time between the starts of two jobs. In a burst, each further running job makes it four times as long."""
BURST_CALLS = 8
"""So many waiting calls are a burst."""
SPLIT_FAILURES = ("ended its process", "MB of results")
"""These failures of a job come from some of its calls, so the others must get another chance."""
MAY_STILL_RUN = (
    "a cancelled call of a named task may still run, because it shares a job with calls that are not cancelled. "
    "Requests with options(balance=True) can be cancelled singly"
)


class _Kind(NamedTuple):
    """Calls of one kind can share a job."""

    target: GridTarget
    task: CalledTask
    argument_count: int
    options: Options
    is_encoded: bool
    """Whether the arguments need `task_values.encode`. Among such calls, the others would exceed their `size`."""

    @property
    def name(self) -> str:
        return self.task.name


class _Call(NamedTuple):
    future: Future[Any]
    arguments: list[Any]
    keywords: dict[str, Any]
    size: int


class NamedCallQueue:
    """The named calls of one `Grid`. `uses_volunteers` is its argument `volunteers`."""

    def __init__(self, uses_volunteers: bool = False) -> None:
        self._uses_volunteers = uses_volunteers
        self._is_cancelling_all = False
        self._changed = threading.Condition()
        self._waiting: dict[_Kind, deque[_Call]] = {}
        self._running: Counter[str] = Counter()
        """Jobs by task, including those that are being started."""
        self._unfinished: dict[Future[Any], None] = {}
        self._jobs_max = max(2, min(JOBS_MAX, read_limit() // DESCRIPTORS_PER_JOB))
        self._last_start = 0.0
        self._has_dispatcher = False

    def submit(
        self,
        target: GridTarget,
        task: CalledTask,
        arguments: Sequence[Any],
        keywords: dict[str, Any],
        options: Options,
    ) -> Future[Any]:
        """Raise what `pack_call` does. If no job is running, also raise why none can be started."""
        packed = pack_call(target, task, [[argument] for argument in arguments], keywords, options)
        params = values.unpack(packed)  # a copy, because the program may change the originals
        [(own_keywords, *own_arguments)] = Arguments(params).rows(0, 1)
        future: Future[Any] = Future(lambda _: None)
        call = _Call(future, own_arguments, own_keywords, len(packed))
        kind = _Kind(target, task, len(arguments), options, DATA in params)
        with self._changed:
            self._unfinished[future] = _open[self] = None
            future.add_done_callback(self._forget)
            if self._running or self._waiting:
                self._waiting.setdefault(kind, deque()).append(call)
                if not self._has_dispatcher:
                    self._has_dispatcher = True
                    threading.Thread(target=self._dispatch, name="zlb-task-queue", daemon=True).start()
                elif len(self._waiting[kind]) == 1:
                    self._changed.notify_all()
                return future
            self._count_start(kind)
        try:
            job = self._start_job(kind, [call])
        except BaseException:
            future.cancel()
            self._count_end(kind)
            raise
        self._run_in_background(kind, [call], job)
        return future

    def shutdown(self, wait: bool, cancel_waiting: bool, cancel_running: bool = False) -> None:
        with self._changed:
            futures = list(self._unfinished)
            self._is_cancelling_all |= cancel_running
        for future in reversed(futures):
            if cancel_running or (cancel_waiting and not future.running()):
                future.cancel()
        with self._changed:
            if wait:
                wait_interruptibly(partial(self._changed.wait_for, lambda: not self._unfinished))

    def _forget(self, future: Any) -> None:
        with self._changed:
            del self._unfinished[future]
            if not self._unfinished:
                del _open[self]
                self._changed.notify_all()

    def _count_start(self, kind: _Kind) -> None:
        self._running[kind.name] += 1
        self._last_start = time.monotonic()

    def _count_end(self, kind: _Kind) -> None:
        with self._changed:
            self._running -= Counter([kind.name])
            self._changed.notify_all()

    def _dispatch(self) -> None:
        with self._changed:
            while self._waiting:
                count = self._running.total()
                # A task without a job always gets one: the other jobs may wait for a peer that has their task.
                kinds = [
                    kind for kind in self._waiting if count < self._jobs_max or not self._running[kind.name]
                ]
                left_s = self._last_start + self._choose_linger_s(count) - time.monotonic()
                if not kinds or left_s > 0:
                    self._changed.wait(left_s if kinds else None)
                    continue
                kind = max(kinds, key=lambda kind: kind.options.priority)
                if calls := self._take(kind):
                    self._count_start(kind)
                    self._run_in_background(kind, calls, None)
            self._has_dispatcher = False

    def _choose_linger_s(self, jobs: int) -> float:
        """Return how long after the start of the latest of the running `jobs` the next may start."""
        if not jobs:
            return 0
        prompt_jobs_max = self._jobs_max // 2  # the others must last until one ends
        target = next(iter(self._waiting)).target
        if not target.endpoints:  # each job starts processes of its own
            prompt_jobs_max = min(prompt_jobs_max, target.slots or count_cores())
        is_burst = sum(map(len, self._waiting.values())) >= BURST_CALLS
        if jobs < prompt_jobs_max and not is_burst:
            return LINGER_S
        return min(LINGER_MAX_S, LINGER_S * 4.0 ** (jobs - 1))

    def _take(self, kind: _Kind) -> list[_Call]:
        """Remove the calls for one job from the queue."""
        queue, calls, room = self._waiting.pop(kind), list[_Call](), PARAMS_BYTES_MAX
        while queue and queue[0].size <= room:
            call = queue.popleft()
            if not call.future.cancelled():
                calls.append(call)
                room -= call.size
        if queue:
            self._waiting[kind] = queue  # behind the other kinds
        return calls

    def _start_job(self, kind: _Kind, calls: list[_Call]) -> TaskJob:
        is_uniform = all(_has_same_keywords(calls[0], call) for call in calls)
        shares_keywords = len(calls) == 1 or (is_uniform and kind.argument_count > 0)
        keywords = calls[0].keywords if shares_keywords else [call.keywords for call in calls]
        columns = zip(*(call.arguments for call in calls), strict=True)
        for call in calls:
            call.future.begin()
        return start_task(
            kind.target, kind.task, columns, keywords, kind.options, None, self._uses_volunteers
        )

    def _run_in_background(self, kind: _Kind, calls: list[_Call], job: TaskJob | None) -> None:
        threading.Thread(
            target=self._run, args=(kind, calls, job), name="zlb-task-calls", daemon=True
        ).start()

    def _run(self, kind: _Kind, calls: list[_Call], job: TaskJob | None) -> None:
        """Finish all futures of `calls`. If some calls make their job fail, find them by bisection."""
        parts = [calls]
        while parts:
            calls = [call for call in parts.pop() if job or not call.future.done()]
            try:
                if calls:
                    self._deliver(job or self._start_job(kind, calls), calls)
            except CancelledError:
                for call in calls:
                    call.future.cancel()
            except BaseException as error:  # noqa: BLE001 - raised to whoever asks for the results
                if len(calls) > 1 and any(text in str(error) for text in SPLIT_FAILURES):
                    left = [call for call in calls if not call.future.done()]
                    parts += left[len(left) // 2 :], left[: len(left) // 2]
                else:
                    for call in calls:
                        call.future.finish(None, error)
            job = None
        self._count_end(kind)

    def _deliver(self, job: TaskJob, calls: list[_Call]) -> None:
        """Pass on each result when it arrives. Cancel the job once nobody waits for the rest."""
        wanted = {call.future for call in calls}

        def on_done(future: Any) -> None:
            wanted.discard(future)
            if wanted and future.cancelled() and job.running() and not self._is_cancelling_all:
                log_once(MAY_STILL_RUN)
            if not wanted and job.running() and any(call.future.cancelled() for call in calls):
                job.cancel()

        for call in calls:
            call.future.add_done_callback(on_done)
        for number, packed in follow_packed_results(job):
            value, error = read_result(packed)
            failure = make_failure(f"call {number} of {job.id}", error) if error else None
            calls[number].future.finish(value, failure)


def _has_same_keywords(one: _Call, other: _Call) -> bool:
    return encode(one.keywords) == encode(other.keywords)  # `==` would take 1 for 1.0


_open: dict[NamedCallQueue, None] = {}
"""The queues that have unfinished calls."""


def _finish_all() -> None:
    """Before the interpreter ends, finish all calls, or after a Ctrl-C cancel them."""
    for queue in list(_open):
        queue.shutdown(True, was_interrupted(), was_interrupted())


# These run in reverse order, so this precedes the hook of `search.job`, which was imported above.
register_at_exit(_finish_all)
if hasattr(os, "register_at_fork"):  # the calls belong to the parent
    os.register_at_fork(after_in_child=_open.clear)
