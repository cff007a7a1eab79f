"""Starts a search with a loop that compiles quickly, and moves to a faster one once the search can gain from it.

Bit slices for Keccak and SHA-1's schedule in columns save a fifth to a third of the time, but take up to 0.5 s to
compile, which is longer than many searches run. Both loops report the same candidates, so a search may switch between
any two calls. Once the fast loop is cached, searches use it from the start.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Sequence

from zlb.kernels.hashes import compile_cache
from zlb.kernels.hashes.candidates_compiled import CompiledFinder
from zlb.kernels.hashes.matching import WordTest
from zlb.kernels.interface import Pattern

QUICK_S = 1.0
"""How long the quick loop is used. By then it has lost about as much time as the fast one takes to compile."""
CALL_NUMBERS = 1 << 24
"""Integers in one call of compiled code, which reads the stop flag itself. With so many, the call costs nothing."""
QUICK_CALL_NUMBERS = 1 << 20
"""The same for the quick loop, which has to return in time for the switch."""
CALL_ROWS = 2048
"""The most short rows in one call. If it returns early, as when hits are frequent, the rest were made in vain."""


class LoopTiers:
    """The finders for messages of one length. Several threads may use it."""

    def __init__(self, fast: CompiledFinder, quick: CompiledFinder | None = None) -> None:
        self.fast, self._quick = fast, quick
        self._switch_at = time.monotonic() + QUICK_S
        self._compiling = threading.Lock()

    def choose(self, test: WordTest, patterns: Sequence[Pattern]) -> tuple[CompiledFinder, int]:
        """Return the finder for the next call, and the most numbers to give it."""
        if self._quick is not None and not self._prepare_fast(test, patterns):
            return self._quick, min(CALL_NUMBERS, QUICK_CALL_NUMBERS)
        layout = self.fast.layout
        most = CALL_NUMBERS // layout.prefix_count
        return self.fast, min(most, CALL_ROWS * layout.span) if layout.looks_up_schedule else most

    def _prepare_fast(self, test: WordTest, patterns: Sequence[Pattern]) -> bool:
        """Compile the fast loop if it is time to, and return whether it is ready.

        Only one thread compiles; the others continue with the quick loop.
        """
        spec = self.fast.choose_spec(test, patterns)
        if compile_cache.contains(spec):
            return True
        if time.monotonic() < self._switch_at or not self._compiling.acquire(blocking=False):
            return False
        try:
            compile_cache.load(spec)
        finally:
            self._compiling.release()
        return True
