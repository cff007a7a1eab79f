"""Names an integer that a user's kernel has computed for a long time, because it may never end.

A thread within such an integer cannot report it, and a clock for each integer would slow cheap kernels. So each thread
that computes has a `Position`, which costs nothing for an integer, and one further thread reads them all periodically.
That thread ends when there is no position left.

The warning is a log record, which a worker process forwards to its submitter at once.
"""

import logging
import os
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from operator import length_hint
from typing import Self

LONG_S = 10.0
TICK_S = 0.25
NAMED_MAX = 5
"""For each search. All integers of a kernel may be slow."""

log = logging.getLogger("zlb.long_integers")


def name_integer(n: int) -> str:
    return f"n = {n}"


class Position:
    """The integer that the calling thread computes, for as long as it is within `with`.

    `named` has those that this search has named. `read` runs in other threads, and returns None between integers.
    """

    def __init__(
        self, kernel: str, named: set[int], name_candidate: Callable[[int], str] = name_integer
    ) -> None:
        self.read: Callable[[], int | None] = _read_nothing
        self._kernel = kernel
        self._named = named
        self._name_candidate = name_candidate
        self._last: int | None = None
        self._ticks = 0
        """How long that has been the same. Unlike a clock, ticks do not count while the process is suspended."""

    def __enter__(self) -> Self:
        integer_watch.add(self)
        return self

    def __exit__(self, *exception: object) -> None:
        integer_watch.remove(self)

    def follow_compiled(self, start: int, count_tested: Callable[[], int | None]) -> None:
        """`count_tested` returns None while the thread waits for its code."""

        def read() -> int | None:
            count = count_tested()
            return None if count is None else start + count

        self.read = read

    def follow_python(self, integers: Sequence[int]) -> Iterator[int]:
        """Return an iterator over a list or a range. The position is the integer that it has yielded last."""
        iterator = iter(integers)

        def read() -> int | None:
            taken = len(integers) - length_hint(iterator)
            return integers[taken - 1] if taken else None

        self.read = read
        return iterator

    def clear(self) -> None:
        self.read = _read_nothing

    def on_tick(self) -> None:
        n = self.read()
        if n is None or n != self._last:
            self._last, self._ticks = n, 0
            return
        self._ticks += 1
        is_long = self._ticks * TICK_S >= LONG_S
        if is_long and n not in self._named and len(self._named) < NAMED_MAX:
            self._named.add(n)
            text = f"kernel {self._kernel} has not returned for {self._name_candidate(n)} after {LONG_S:g} s"
            log.warning(text, extra={"kernel": self._kernel})


class IntegerWatch:
    """The positions of all threads of this process."""

    def __init__(self) -> None:
        self.reset()

    def reset(self) -> None:
        self._lock = threading.Lock()
        self._threads: dict[Position, int] = {}
        self._is_ticking = False

    def add(self, position: Position) -> None:
        with self._lock:
            if not self._is_ticking:
                threading.Thread(target=self._tick, name="zlb-integers", daemon=True).start()
                self._is_ticking = True
            self._threads[position] = threading.get_ident()

    def remove(self, position: Position) -> None:
        with self._lock:
            self._threads.pop(position, None)  # a fork has forgotten it

    def is_searching(self, thread: int) -> bool:
        """Return whether that thread searches with a user's function."""
        with self._lock:
            return thread in self._threads.values()

    def is_within_integer(self, thread: int) -> bool:
        with self._lock:
            return any(owner == thread and one.read() is not None for one, owner in self._threads.items())

    def _tick(self) -> None:
        while True:
            time.sleep(TICK_S)
            with self._lock:
                positions = list(self._threads)
                if not positions:
                    self._is_ticking = False
                    return
            for position in positions:
                position.on_tick()


class RepeatFilter(logging.Filter):
    """For `log` in a submitter, which gets the warnings of many processes. It applies the same limit to them all."""

    def __init__(self, kernel: str) -> None:
        super().__init__()
        self._kernel = kernel
        self._passed: set[str] = set()

    @property
    def has_named_any(self) -> bool:
        return bool(self._passed)

    def filter(self, record: logging.LogRecord) -> bool:
        if getattr(record, "kernel", None) != self._kernel:
            return True
        text = record.getMessage()
        if text in self._passed or len(self._passed) == NAMED_MAX:
            return False
        self._passed.add(text)
        return True


def _read_nothing() -> None:
    return None


integer_watch = IntegerWatch()
if hasattr(os, "register_at_fork"):  # the child has none of those threads
    os.register_at_fork(after_in_child=integer_watch.reset)
