"""What the methods of `zlb.Pool` return. The pool's threads fill them, and the program reads them."""

from __future__ import annotations

import multiprocessing
import threading
import weakref
from collections import deque
from collections.abc import Iterator
from functools import partial
from typing import Any, Generic, NamedTuple, TypeVar

from zlb.calls.unread_failures import FutureFailure, MapFailures
from zlb.drivers.system.signals import wait_interruptibly

T = TypeVar("T")


class PoolOutcome(NamedTuple):
    """How a call, or a whole map, has ended."""

    value: Any = None
    error: BaseException | None = None


class AsyncResult(Generic[T]):
    """The result of `apply_async`, `map_async` or `starmap_async`. It is ready once its callback has returned."""

    def __init__(self) -> None:
        self._outcome = PoolOutcome()
        self._is_ready = threading.Event()
        self._unread: FutureFailure | MapFailures | None = None
        """Logs the exception when this result is dropped, unless the program has received it."""

    def ready(self) -> bool:
        return self._is_ready.is_set()

    def successful(self) -> bool:
        """Return whether no call has raised. Raise `ValueError` if the result is not ready."""
        if not self.ready():
            raise ValueError(f"{self!r} not ready")
        return self._outcome.error is None

    def wait(self, timeout: float | None = None) -> None:
        wait_interruptibly(self._is_ready.wait, timeout)

    def get(self, timeout: float | None = None) -> T:
        """Return the result or raise its exception. Raise `multiprocessing.TimeoutError` after `timeout` seconds."""
        self.wait(timeout)
        if not self.ready():
            raise multiprocessing.TimeoutError
        if self._outcome.error is not None:
            self._dismiss_failure()
            raise self._outcome.error
        value: T = self._outcome.value
        return value

    def _dismiss_failure(self) -> None:
        if self._unread is not None:
            self._unread.dismiss()

    def _set(self, outcome: PoolOutcome) -> None:
        self._outcome = outcome
        self._is_ready.set()


class IMapIterator(Iterator[T]):
    """The results of `imap` or `imap_unordered`. A call's exception is raised in its place, and the rest follows."""

    def __init__(self, function_name: str) -> None:
        self._unread = watch_failures(self, function_name)
        self._outcomes: deque[PoolOutcome] = deque()
        self._has_ended = False
        self._changed = threading.Condition()

    def __next__(self) -> T:
        return self.next()

    def next(self, timeout: float | None = None) -> T:
        """Return the next result. Raise `multiprocessing.TimeoutError` after `timeout` seconds."""
        with self._changed:
            if not wait_interruptibly(partial(self._changed.wait_for, self._can_answer), timeout):
                raise multiprocessing.TimeoutError
            if not self._outcomes:
                raise StopIteration
            outcome = self._outcomes.popleft()
        if outcome.error is None:
            value: T = outcome.value
            return value
        self._unread.dismiss()
        if isinstance(outcome.error, StopIteration):  # it would look like the end of the results
            raise RuntimeError("a call raised StopIteration") from outcome.error
        raise outcome.error

    def _can_answer(self) -> bool:
        return bool(self._outcomes) or self._has_ended

    def _add(self, outcome: PoolOutcome) -> None:
        with self._changed:
            self._outcomes.append(outcome)
            self._changed.notify()

    def _end(self) -> None:
        with self._changed:
            self._has_ended = True
            self._changed.notify_all()


def watch_failures(result: object, function_name: str) -> MapFailures:
    """Return the record of a map's failures. It is logged when `result` is dropped, unless it was dismissed."""
    failures = MapFailures(function_name)
    weakref.finalize(result, failures.report)
    return failures
