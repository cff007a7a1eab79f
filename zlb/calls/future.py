"""What `Grid.submit` returns: a standard future that can also be awaited, and cancelled while its call runs."""

import logging
import threading
from _thread import RLock
from collections.abc import Callable, Generator
from concurrent import futures
from concurrent.futures._base import FINISHED, PENDING
from contextlib import suppress
from functools import partial
from typing import Any

from zlb.calls.packing.pickled_calls import ResultSnapshot
from zlb.calls.unread_failures import FutureFailure
from zlb.drivers.system.signals import WAITS_IGNORE_CTRL_C, wait_interruptibly
from zlb.private_interfaces import FUTURE_FIELDS, require

require(futures.Future(), *FUTURE_FIELDS)


class _LazyCondition(RLock):  # type: ignore[misc]  # final only in the stubs
    """The lock of a future, which gets a `threading.Condition` only once a thread waits for it.

    Most futures are done before anyone asks. A condition for each would cost a tenth of a short call.
    """

    _full: threading.Condition | None = None

    def wait(self, timeout: float | None = None) -> bool:
        self._full = self._full or threading.Condition(self)
        return self._full.wait(timeout)

    def notify_all(self) -> None:
        if self._full is not None:
            self._full.notify_all()
            self._full = None  # the two form a cycle


class Future[T](futures.Future[T]):
    """An awaitable `concurrent.futures.Future` for one call.

    `output` holds the last 64 KiB that the call printed, and `where` names the peer that ran it.
    """

    remote_result: object = None
    """While this exists, the peer keeps a large result for later calls: see `result_origins.py`."""
    _snapshot: ResultSnapshot | None = None
    """Shared by the calls that wait for the result."""
    _value: tuple[T] | None = None
    """The result, from just before the program can see it."""
    _failure: FutureFailure | None = None
    has_changed_project = False
    function_name = "a task"
    """For the log, if nobody retrieves the exception."""

    def __init__(self, stop: Callable[[Future[T]], None], has_started: Callable[[], bool] = bool) -> None:
        # These six are what the base class would set. A test compares them.
        self._condition = _LazyCondition()  # type: ignore[assignment]
        self._state = PENDING
        self._result = None
        self._exception = None
        self._waiters = []
        self._done_callbacks: list[object] = []
        self._stop: Callable[[Future[T]], None] | None = stop
        self._has_started = has_started
        self._is_cancel_handled = False
        self.output = ""
        self.where = ""

    def begin(self) -> None:
        """Mark the call as running."""
        self._has_started = lambda: True

    def running(self) -> bool:
        """Return whether the call runs now. It can still be cancelled, so the base class sees it as pending."""
        return self._has_started() and not self.done()

    def cancel(self) -> bool:
        """Cancel the call, also while it runs: its process gets SIGINT, and a second later SIGKILL.

        A request that has started runs to its end, and only its result is discarded.
        """
        if self.cancelled():
            return True
        try:
            return super().cancel()
        finally:  # a callback may exit
            self._handle_cancel()

    def add_done_callback(self, fn: Callable[[futures.Future[T]], object]) -> None:
        """In a background thread, even a `SystemExit` from `fn` is only logged: other calls need that thread."""
        super().add_done_callback(fn if self.done() else partial(_run_callback, fn))

    def _handle_cancel(self) -> None:
        with self._condition:
            if self._is_cancel_handled or not self.cancelled():
                return
            self._is_cancel_handled = True
        self.set_running_or_notify_cancel()
        stop, self._stop, self._has_started = self._stop, None, bool
        if stop is not None:
            stop(self)

    def finish(self, value: Any, error: BaseException | None) -> None:
        """Take in how the call has ended, unless it was cancelled."""
        self._stop, self._has_started = None, bool  # these refer to the arguments
        try:
            if error is None:
                with self._condition:
                    self._value, snapshot, self._snapshot = (value,), self._snapshot, None
                if snapshot is not None:
                    snapshot.take(self, value)
                self.set_result(value)
            else:
                self._failure = FutureFailure(self.function_name, error)
                self.set_exception(error)
        except futures.InvalidStateError:
            self._dismiss_failure()

    def _dismiss_failure(self) -> None:
        if self._failure is not None:
            self._failure.dismiss()

    def result(self, timeout: float | None = None) -> T:
        if self._value is not None and self._state == FINISHED:  # final, so it needs no lock
            return self._value[0]
        try:
            if self.exception(timeout) is None and self._value is not None:
                return self._value[0]
            return super().result()
        finally:
            del self  # the exception's traceback would form a cycle with this future

    def exception(self, timeout: float | None = None) -> BaseException | None:
        if WAITS_IGNORE_CTRL_C:
            wait_interruptibly(self._wait_until_done, timeout)
            timeout = 0
        error = super().exception(timeout)
        self._dismiss_failure()
        return error

    def _wait_until_done(self, timeout: float | None) -> bool:
        return self.done() or bool(futures.wait([self], timeout).done)

    def __await__(self) -> Generator[Any, None, T]:
        import asyncio  # it takes longer to load than all the rest

        awaited: futures.Future[T] = futures.Future()
        awaited.add_done_callback(lambda _: awaited.cancelled() and self.cancel())
        self.add_done_callback(partial(_pass_outcome, awaited))
        return asyncio.wrap_future(awaited).__await__()


def snapshot_result(future: futures.Future[Any]) -> ResultSnapshot:
    """Pickle the result now if there is one, else just before the program gets it. Other executors cannot do that."""
    snapshot = ResultSnapshot()
    if isinstance(future, Future):
        with future._condition:
            if future._value is None:
                future._snapshot = future._snapshot or snapshot
                return future._snapshot
        snapshot.take(future, *future._value)
    elif future.done() and not future.cancelled() and future.exception() is None:
        snapshot.take(future, future.result())
    return snapshot


def _pass_outcome[T](awaited: futures.Future[T], ended: futures.Future[T]) -> None:
    """An asyncio future rejects `StopIteration`, and would then never end."""
    with suppress(futures.InvalidStateError):  # the awaiting task was cancelled
        if ended.cancelled():
            awaited.cancel()
        elif (error := ended.exception()) is None:
            awaited.set_result(ended.result())
        elif isinstance(error, StopIteration):
            replacement = RuntimeError("a call raised StopIteration")
            replacement.__cause__ = error
            awaited.set_exception(replacement)
        else:
            awaited.set_exception(error)


def _run_callback[T](callback: Callable[[futures.Future[T]], object], future: futures.Future[T]) -> None:
    try:
        callback(future)
    except BaseException as error:
        if isinstance(error, Exception) or threading.current_thread() is threading.main_thread():
            raise
        logging.getLogger("zlb").exception("exception calling callback for %r", future)
