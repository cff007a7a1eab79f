"""Keeps threads from spinning while another one loads a search loop.

A thread that waits for the interpreter lock wakes up once in each switch interval, and zlb's commands make that very
short. Loading a loop holds the lock for up to a second of CPU time, in a thread that is nice. On an overloaded machine
the waiting threads would take the CPU from that thread, so that it never ends, and the peer falls silent.
"""

import sys
import threading
from collections.abc import Iterator
from contextlib import contextmanager

PYTHON_S = 0.005
"""Python's own interval. A program that has kept it, or chosen a longer one, is left alone."""
LOADING_S = 0.02


class SwitchInterval:
    """The interpreter's switch interval, which is long while any thread is in `lengthen`."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._loading = 0
        """The threads in `lengthen`."""
        self._short_s: float | None = None
        """The interval to restore; None if it was not changed."""

    @contextmanager
    def lengthen(self) -> Iterator[None]:
        with self._lock:
            self._loading += 1
            if sys.getswitchinterval() < PYTHON_S:
                self._short_s = sys.getswitchinterval()
                sys.setswitchinterval(LOADING_S)
        try:
            yield
        finally:
            with self._lock:
                self._loading -= 1
                if not self._loading and self._short_s is not None:
                    sys.setswitchinterval(self._short_s + 5e-7)  # it truncates to microseconds
                    self._short_s = None


SWITCH_INTERVAL = SwitchInterval()
