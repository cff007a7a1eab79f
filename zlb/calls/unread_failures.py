"""Logs the exceptions of calls that the program never retrieves, as asyncio does for its tasks.

A map reports once, when its iterator is gone and its calls have ended. Futures are dropped one by one, and a loop may
drop thousands. So only the first of a kind is logged at once, and their number follows when a grid shuts down.
Whatever the program still holds is reported when the interpreter exits.
"""

import atexit
import logging
import os
import threading
from collections import Counter
from collections.abc import Callable
from concurrent.futures import CancelledError
from typing import NamedTuple
from weakref import WeakSet

log = logging.getLogger("zlb")

_lock = threading.RLock()
"""Reentrant, because the garbage collector may drop a future at any point."""
_unreported: WeakSet[MapFailures | FutureFailure] = WeakSet()
_dropped_futures: Counter[tuple[str, type]] = Counter()
"""By the name of the function and the type of the exception, since the latest `report_counts`."""


class _Failures(NamedTuple):
    """The failed calls of one batch."""

    calls: int
    load_first: Callable[[], BaseException]
    """Results stay pickled for as long as possible."""


class MapFailures:
    """The failed calls of a map whose exceptions the program has not received yet. Any thread may use it."""

    def __init__(self, name: str) -> None:
        self._name = name
        self._failures: dict[int, _Failures] = {}
        """By the number of the first call of a batch."""
        self._is_over = False

    def add(self, number: int, calls: int, load_first: Callable[[], BaseException]) -> None:
        with _lock:
            if not self._is_over:
                self._failures[number] = _Failures(calls, load_first)
                _unreported.add(self)

    def remove(self, number: int) -> None:
        with _lock:
            self._failures.pop(number, None)

    def compact(self) -> None:
        """Keep only the first exception and the count. Nothing can be removed afterwards."""
        with _lock:
            if self._failures:
                first = min(self._failures)
                calls = sum(failures.calls for failures in self._failures.values())
                self._failures = {first: self._failures[first]._replace(calls=calls)}

    def dismiss(self) -> None:
        """Report nothing: the program knows that the map has failed."""
        with _lock:
            self._is_over = True
            self._failures = {}

    def report(self) -> None:
        with _lock:
            self.compact()
            unread = list(self._failures.values())
            is_ours = self in _unreported
            self.dismiss()
        if unread and is_ours:
            _log_failures(self._name, unread[0].calls, unread[0].load_first())


class FutureFailure:
    """The exception of a future. It is reported when this object is dropped, unless it was dismissed."""

    def __init__(self, name: str, error: BaseException) -> None:
        self._name = name
        self._error: BaseException | None = error
        self._pid = os.getpid()
        with _lock:
            _unreported.add(self)

    def dismiss(self) -> None:
        self._error = None

    def report(self) -> None:
        error = self._error
        if error is None or isinstance(error, CancelledError) or self._pid != os.getpid():
            return
        self.dismiss()
        kind = self._name, type(error)
        with _lock:
            _dropped_futures[kind] += 1
            is_first = _dropped_futures[kind] == 1
        if is_first:
            _log_failures(self._name, 1, error)

    __del__ = report


def _log_failures(name: str, count: int, first: BaseException) -> None:
    if count == 1:
        log.error("a call of %s failed, and its exception was never retrieved:", name, exc_info=first)
    else:
        text = "%s calls of %s failed, and their exceptions were never retrieved. The first:"
        log.error(text, f"{count:,}", name, exc_info=first)


def report_counts() -> None:
    """Log how many futures have been dropped with each kind of exception that was shown."""
    with _lock:
        counts = dict(_dropped_futures)
        _dropped_futures.clear()
    for (name, kind), count in counts.items():
        if count > 1:
            text = "in all, %s calls of %s raised %s, and their exceptions were never retrieved"
            log.error(text, f"{count:,}", name, kind.__name__)


@atexit.register  # all calls have ended by then: see `client/program_exit.py`
def _report_all() -> None:
    with _lock:
        unreported = list(_unreported)
    for failures in unreported:
        failures.report()
    report_counts()


def _forget_parent() -> None:
    global _lock  # noqa: PLW0603 - another thread may have held it
    _lock = threading.RLock()
    _unreported.clear()
    _dropped_futures.clear()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_forget_parent)
