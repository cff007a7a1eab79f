"""The code of a kernel with text or hashes, which takes seconds to compile.

A short search would end sooner in Python. So a job compiles only when it has lasted `PYTHON_FIRST_NS`, unless the code
is cached, and goes on without that code meanwhile.

If the number of digits in some text varies, each power of ten from `10**FIRST_DIGITS` on gets its own code. `str(n)`
has a constant length there, so that whatever follows it has a constant place.
"""

import threading
from collections.abc import Callable
from functools import partial
from time import perf_counter_ns
from typing import Any

from zlb.kernels.functions.background import Background
from zlb.kernels.functions.compiler.code import Cause, Place, Reason
from zlb.kernels.functions.compiler.plans import ALL_INTEGERS
from zlb.kernels.functions.compiler.values import WORD_MAX, Int
from zlb.kernels.functions.loops import Batch, Loop, Runner
from zlb.kernels.functions.native_loop import NativeLoop

PYTHON_FIRST_NS = 1_000_000_000
FIRST_DIGITS = 8
"""Shorter integers share their code, as they take less time to search than to compile."""
WAITING = Reason(Cause.TEXT, "text before its code is ready", Place("", 0))


class TextLoops:
    """A loop for each power of ten, or one for all integers; implements `Loop`.

    A thread that searches translates, under `_lock`. In a job, another thread then compiles.
    """

    def __init__(
        self,
        translate: Callable[[Int], Loop],
        compile_loop: Callable[[Loop], Loop],
        counts_digits: bool,
        meanwhile: Loop,
        began_ns: int | None,
    ) -> None:
        """`began_ns` is the start of a job. If it is None, the threads wait for the compiler."""
        self.meanwhile = meanwhile
        """The code without text."""
        self._translate, self._compile = translate, compile_loop
        self._counts_digits, self._began_ns = counts_digits, began_ns
        self._lock = threading.Lock()
        self._waiting: dict[Int, Loop] = {}
        """Those that are translated, and not yet given to the compiler."""
        self._loops: dict[Int, Loop] = {}
        """What searches each: `meanwhile` until it is compiled."""

    def open(self, stop_flag: Any) -> tuple[Runner, Callable[[], int | None]]:
        opened = {self.meanwhile: self.meanwhile.open(stop_flag)}
        loop: Loop | None = None

        def run(start: int, stop: int, hits_max: int, records_max: int, floor: int = 0) -> Batch:
            nonlocal loop
            loop = None  # the wait for the compiler is no integer's fault
            integers = find_decade(start) if self._counts_digits else ALL_INTEGERS
            chosen = self.advance(integers)
            if chosen not in opened:
                opened[chosen] = chosen.open(stop_flag)
            loop = chosen
            run_loop, _ = opened[loop]
            batch = run_loop(start, min(stop, integers.hi + 1), hits_max, records_max, floor)
            if loop is self.meanwhile:
                return batch._replace(reasons=[WAITING] * len(batch.reasons), compiled_ns=None)
            return batch

        def count_tested() -> int | None:
            if (running := loop) is None:
                return None
            _, count = opened[running]
            return count()

        return run, count_tested

    def advance(self, integers: Int) -> Loop:
        """Take the next step towards the code for these integers, and return the loop to use now."""
        with self._lock:
            if integers not in self._loops:
                self._loops[integers] = self.meanwhile
                loop = self._translate(integers)
                if self._began_ns is not None and isinstance(loop, NativeLoop) and not loop.is_cached:
                    self._waiting[integers] = loop
                else:
                    self._finish(integers, loop)
            if integers in self._waiting and perf_counter_ns() > (self._began_ns or 0) + PYTHON_FIRST_NS:
                Background(partial(self._finish, integers, self._waiting.pop(integers)))
            return self._loops[integers]

    def _finish(self, integers: Int, loop: Loop) -> None:
        self._loops[integers] = self._compile(loop)


def find_decade(n: int) -> Int:
    digits = len(str(n))
    if digits <= FIRST_DIGITS:
        return Int(0, 10**FIRST_DIGITS - 1)
    return Int(10 ** (digits - 1), min(10**digits - 1, WORD_MAX))
