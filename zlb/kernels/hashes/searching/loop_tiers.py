"""Starts a search with a loop that compiles quickly, and moves to a faster one once the search can gain from it.

Bit slices for Keccak and SHA-1's schedule in columns save a fifth to a third of the time, but take up to 0.5 s to
compile, which is longer than many searches run. Both loops report the same candidates, so a search may switch between
any two calls. Once the fast loop is cached, searches use it from the start. On a peer that has loaded numba, SHA-256
moves from the direct loop to the numba kernel in the same way.

SHA-1 may have two fast loops. On Zen 3, AVX2 is a tenth faster if a thread has its core to itself, and the SHA
instructions are a fifth faster if other work shares the core. That differs between threads and changes within seconds,
so a single trial cannot choose. Instead each thread times the calls of its search.
"""

import math
import threading
import time
from collections.abc import Sequence

from zlb.kernels.hashes.puzzles.matching import WordTest
from zlb.kernels.hashes.searching.candidates_compiled import CompiledFinder
from zlb.kernels.host import cpu_clock
from zlb.kernels.interface import Pattern
from zlb.kernels.targets import compile_cache

QUICK_S = 1.0
"""How long the quick loop is used. By then it has lost about as much time as the fast one takes to compile."""
CALL_NUMBERS = 1 << 24
"""Integers in one call of compiled code, which reads the stop flag itself. With so many, the call costs nothing."""
QUICK_CALL_NUMBERS = 1 << 20
"""The same for the quick loop, which has to return in time for the switch."""
CALL_ROWS = 2048
"""The most short rows in one call. If it returns early, as when hits are frequent, the rest were made in vain."""
RETRY_S = 0.25
"""The CPU time after which a thread tries the slower of two fast loops again."""
TIMED_NUMBERS = 1 << 18
"""Integers in such a call, which takes about 4 ms. The time of a shorter one is ignored: too much of it is Python's."""


class _Speeds(threading.local):
    """What one thread has measured of the fast loops."""

    def __init__(self, finders: Sequence[CompiledFinder]) -> None:
        self.rates = dict.fromkeys(finders, math.inf)
        """Integers per CPU-second in the last timed call. A loop without one comes first."""
        self.retry_at = cpu_clock() + RETRY_S


class LoopTiers:
    """The finders for messages of one length. Several threads may use it.

    An `alternative` has the layout of `fast`. Both are compiled together, and each thread uses the faster one.
    """

    def __init__(
        self,
        fast: CompiledFinder,
        quick: CompiledFinder | None = None,
        alternative: CompiledFinder | None = None,
    ) -> None:
        self.fast, self._quick = fast, quick
        self._fast_finders = [fast]
        if alternative is not None:
            self._fast_finders.append(alternative)
        self._speeds = _Speeds(self._fast_finders)
        self._switch_at = time.monotonic() + QUICK_S
        self._compiling = threading.Lock()

    def choose(self, test: WordTest, patterns: Sequence[Pattern]) -> tuple[CompiledFinder, int]:
        """Return the finder for the next call, and the most numbers to give it."""
        if self._quick is not None and not self._prepare_fast(test, patterns):
            return self._quick, min(CALL_NUMBERS, QUICK_CALL_NUMBERS)
        layout = self.fast.layout
        most = CALL_NUMBERS // layout.prefix_count
        if layout.looks_up_schedule:
            most = min(most, CALL_ROWS * layout.span)
        speeds = self._speeds
        fastest, *slower = sorted(speeds.rates, key=speeds.rates.__getitem__, reverse=True)
        if slower and cpu_clock() >= speeds.retry_at:
            speeds.retry_at = cpu_clock() + RETRY_S
            return slower[0], min(most, TIMED_NUMBERS)
        return fastest, most

    def record_call(self, finder: CompiledFinder, numbers: int, seconds: float) -> None:
        """Note how much of this thread's CPU time a finder took for so many numbers."""
        if finder is not self._quick and numbers >= TIMED_NUMBERS and seconds > 0:
            self._speeds.rates[finder] = numbers / seconds

    def _prepare_fast(self, test: WordTest, patterns: Sequence[Pattern]) -> bool:
        """Compile the fast loops if it is time to, and return whether they are ready.

        Only one thread compiles; the others continue with the quick loop.
        """
        specs = [finder.choose_spec(test, patterns) for finder in self._fast_finders]
        if all(map(compile_cache.contains, specs)):
            return True
        if time.monotonic() < self._switch_at or not self._compiling.acquire(blocking=False):
            return False
        try:
            for spec in specs:
                compile_cache.load(spec)
        finally:
            self._compiling.release()
        return True
