"""Lets one thread at a time run users' kernels in Python, as a plain loop would.

A kernel may use state that threads share, as in `random.seed(n)`. The interpreter lock would switch threads in the
middle of an integer, and as it lets only one of them run anyway, taking turns seldom costs anything.

An integer may never end, and would then keep the turn from all later searches. So another thread can `interrupt` a
turn, or the wait for one:

    waiting ──► holding ──► the `with` block returns
       └───────────┴──interrupt──► the `with` block raises `TurnInterrupted`, also if the kernel has caught that
"""

import os
import threading

POLL_S = 0.1
"""How soon a thread that waits for its turn notices an interrupt."""


class TurnInterrupted(BaseException):
    """Raised in a thread whose turn was interrupted. What it has computed in that turn is void.

    It may arrive between any two instructions, also those of `PythonTurns`. So whoever catches it calls `evict`.
    """


class PythonTurns:
    """A lock that is fair enough for a coordinator to confirm hits while other threads compute without a pause."""

    def __init__(self) -> None:
        self.reset()

    def reset(self) -> None:
        self._turn = threading.Lock()
        self._entrance = threading.Lock()
        """Held by a thread that waits for its turn, so that the one whose turn ends cannot take it again first."""
        self._guard = threading.Lock()
        """Keeps an interrupt from reaching a thread that has left its turn."""
        self.holder: int | None = None
        """The thread whose turn it is."""
        self._is_wanted: dict[int, bool] = {}
        """For each thread that waits or holds: False once it was interrupted."""

    def __enter__(self) -> None:
        me = threading.get_ident()
        self._is_wanted[me] = True
        self._acquire(self._entrance, me)
        try:
            self._acquire(self._turn, me)
        finally:
            self._entrance.release()
        self.holder = me

    def __exit__(self, *exception: object) -> None:
        if not self.evict(threading.get_ident()):
            raise TurnInterrupted

    @property
    def is_free(self) -> bool:
        """Whether no thread has the turn or waits for it."""
        return not self._is_wanted

    def interrupt(self, thread: int) -> None:
        """End that thread's turn or its wait, as Ctrl-C would. Do nothing if it has neither.

        A thread within a function of C notices this only when that returns.
        """
        import ctypes

        with self._guard:
            if thread in self._is_wanted:
                self._is_wanted[thread] = False
            if thread == self.holder:
                ctypes.pythonapi.PyThreadState_SetAsyncExc(
                    ctypes.c_ulong(thread), ctypes.py_object(TurnInterrupted)
                )

    def evict(self, thread: int) -> bool:
        """Pass the turn on, if that thread has it. Return whether it has had a turn that nobody has interrupted."""
        with self._guard:
            if thread == self.holder:
                self.holder = None
                self._turn.release()
            return self._is_wanted.pop(thread, False)

    def _acquire(self, lock: threading.Lock, me: int) -> None:
        while not lock.acquire(True, POLL_S):
            if not self._is_wanted.get(me):
                raise TurnInterrupted


python_turn = PythonTurns()
if hasattr(os, "register_at_fork"):  # the thread whose turn it is does not exist in the child
    os.register_at_fork(after_in_child=python_turn.reset)
