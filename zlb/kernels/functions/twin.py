"""The native code of a translation that is meant for a browser or a GPU. It repeats a part of their work."""

from typing import NamedTuple

import numpy as np

from zlb.kernels.functions.loops import RECORDS_MAX, Runner
from zlb.kernels.functions.native_loop import NativeLoop


class Repetition(NamedTuple):
    """What a twin has found."""

    results: dict[int, int]
    """Those that are not 0, by ascending integers."""
    checksum: int
    busy_ns: int


class Twin:
    """A compiled loop, for one thread at a time."""

    def __init__(self, loop: NativeLoop) -> None:
        self.loop = loop
        self._run: Runner = loop.open(np.zeros(1, np.uint8))[0]

    def repeat(self, integers: range, floor: int = 0) -> Repetition:
        start, checksum, busy_ns = integers.start, 0, 0
        results: dict[int, int] = {}
        while start < integers.stop:
            batch = self._run(start, integers.stop, RECORDS_MAX, RECORDS_MAX, floor)
            results |= zip(batch.integers, batch.results, strict=True)
            checksum += batch.checksum
            busy_ns += batch.compiled_ns or 0
            start = batch.stopped_at
        return Repetition(results, checksum % 2**64, busy_ns)

    def compute(self, n: int) -> int:
        """Return the result for one integer."""
        return sum(self._run(n, n + 1, 1, 1).results)
