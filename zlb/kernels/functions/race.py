"""Finds out whether plain Python is faster than a kernel's compiled code.

No rule on types can tell: Python searches and copies a long text in C, and compiled code moves it through registers.
So the two race. Python repeats integers that compiled code has just decided, and stops as soon as it falls behind,
which usually takes milliseconds. The repetition has no side effects, because compiled code leaves those to Python,
and the search undoes its private stores. A kernel that may
seed a global generator does not race. Python's results are dropped. Only CPU time counts, so a busy machine favours
neither.

    resting ── the rest is over ──► racing ── Python falls behind, or keeps ahead for `RACE_NS` ──► resting, for longer

A verdict holds only until the next one, as later integers may have other costs or other code.
"""

import math
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, nullcontext
from itertools import filterfalse, islice
from time import thread_time_ns

import numpy as np

from zlb.kernels.functions.compiler.code import Reason
from zlb.kernels.functions.loops import Batch
from zlb.kernels.python_turns import TurnInterrupted, python_turn

FIRST_REST_NS = 300_000_000
"""By then `LoopChoice` has reviewed any code that it might improve."""
REST_GROWTH = 4
INTEGERS_MIN = 32
"""Those before the first race, and in a batch. They fill the most lanes."""
FEW_INTEGERS = 1024
"""The same if Python cannot be interrupted, as it may need a hundred times as long for an integer."""
PATIENCE = 2
"""Python is interrupted within an integer, which may take it for ever if only compiled code drops the high bits.

That happens after `RACE_NS` and so many times the compiled code's time. A busy machine may make it too early.
"""
RACE_NS = 60_000_000
"""Several ticks of the coarsest CPU clock, which is that of Windows."""
HEAD_START = 0.01
"""The share of the search so far by which Python may lag, up to `RACE_NS`. Its first calls are slow, and so is a
garbage collection."""
FACTOR = 1.1
"""Python wins only if it is so many times as fast."""
STEP_MAX = 1024
"""Python looks at the clock after one integer, and then after twice as many each time, up to this number."""

Repeat = Callable[[list[int]], bool]
"""Computes integers in Python. Returns False if the search was stopped meanwhile."""


class Race:
    """The races between Python and one loop. The threads of a search report their batches to it."""

    def __init__(self, may_interrupt: bool = True, may_repeat: bool = True) -> None:
        """`may_interrupt` says that the kernel has no handler that an interrupt would run.

        Without `may_repeat`, no race is ever due.
        """
        self._may_interrupt, self._may_repeat = may_interrupt, may_repeat
        self._integers_min = INTEGERS_MIN if may_interrupt else FEW_INTEGERS
        self.is_python_faster = False
        """The latest verdict."""
        self.obstacle: Reason | None = None
        """Why the code has left most integers of its latest heat to Python, if it has."""
        self._lock = threading.Lock()
        """Held by the thread that reports. The others do not wait for it: their batches are not counted."""
        self._searched_ns = self._searched_count = 0
        self._due_ns = FIRST_REST_NS
        self._integers_per_ns = math.inf
        """The rate of the latest batch with compiled code."""
        self._raced_ns = 0
        """The length of the present race, in the time of the search with compiled code."""
        self._lead_ns = 0.0
        """How far Python is ahead in it, although its time is multiplied by `FACTOR`."""

    @property
    def is_due(self) -> bool:
        has_rested = self._searched_ns >= self._due_ns and self._searched_count >= self._integers_min
        return has_rested and self._may_repeat

    def limit_batch(self) -> int:
        """Return how many integers the next batch may have, so that slow code does not run far beyond its rest."""
        wanted_ns = max(self._due_ns - self._searched_ns, RACE_NS)
        estimate = min(self._integers_per_ns * wanted_ns, max(self._searched_count, FEW_INTEGERS))
        return max(INTEGERS_MIN, int(estimate))

    def report(self, start: int, batch: Batch, finishing_ns: int, repeat: Repeat) -> None:
        """Count a batch that Python has finished in that CPU time, and race on its integers if that is due."""
        if not self._lock.acquire(blocking=False):
            return
        try:
            count, total_ns = batch.stopped_at - start, (batch.compiled_ns or 0) + finishing_ns
            is_compiled = batch.compiled_ns is not None
            if is_compiled:
                self._integers_per_ns = count / (total_ns + 1)
            if is_compiled and self.is_due:
                self._run_heat(start, batch, total_ns, finishing_ns, repeat)
            elif is_compiled or self.is_python_faster:
                self._searched_ns += total_ns
                self._searched_count += count
        finally:
            self._lock.release()

    def _run_heat(self, start: int, batch: Batch, total_ns: int, finishing_ns: int, repeat: Repeat) -> None:
        """Race on one batch. Python is charged for what it has computed already, and earns the rest as it goes."""
        left = {n for n, result in zip(batch.integers, batch.results, strict=True) if result < 0}
        decided = filterfalse(left.__contains__, range(start, batch.stopped_at))
        decided_count = batch.stopped_at - start - len(left)
        self.obstacle = batch.first_reason if len(left) > decided_count else None
        allowed_ns = total_ns - FACTOR * finishing_ns
        reserve_ns = self._lead_ns + min(HEAD_START * self._searched_ns, RACE_NS)
        used_ns, repeated_count = 0.0, 0
        while step := list(islice(decided, min(repeated_count + 1, STEP_MAX))):
            patience_ns = RACE_NS + PATIENCE * total_ns * len(step) / decided_count
            step_ns = _time_step(repeat, step, patience_ns if self._may_interrupt else None)
            if step_ns is None:
                return
            used_ns += FACTOR * step_ns
            repeated_count += len(step)
            earned_ns = allowed_ns * repeated_count / decided_count
            if used_ns > reserve_ns + earned_ns:
                self._end_race(is_python_faster=False)
                return
        self._raced_ns += total_ns
        self._lead_ns += allowed_ns - used_ns
        if self._raced_ns >= RACE_NS:
            self._end_race(is_python_faster=self._lead_ns > 0)

    def _end_race(self, is_python_faster: bool) -> None:
        self.is_python_faster = is_python_faster
        self._due_ns = REST_GROWTH * self._searched_ns
        self._raced_ns, self._lead_ns = 0, 0.0


def _time_step(repeat: Repeat, integers: list[int], patience_ns: float | None) -> float | None:
    """Return None if the search was stopped. What only Python says about these integers is no part of the search."""
    deadline = nullcontext() if patience_ns is None else _interrupting(patience_ns)
    try:
        with deadline, np.errstate(all="ignore"), python_turn:
            began_ns = thread_time_ns()
            has_finished = repeat(integers)
            return thread_time_ns() - began_ns if has_finished else None
    except TurnInterrupted:  # whoever else interrupts has set the stop flag first
        python_turn.evict(threading.get_ident())
        return math.inf
    except Exception:  # noqa: BLE001 - such as a lack of memory: Python loses
        return math.inf


@contextmanager
def _interrupting(after_ns: float) -> Iterator[None]:
    """Interrupt this thread's turn if the block lasts so long. No interrupt arrives after the block."""
    timer = threading.Timer(after_ns / 1e9, python_turn.interrupt, [threading.get_ident()])
    timer.start()
    try:
        yield
    finally:
        timer.cancel()
        timer.join()
