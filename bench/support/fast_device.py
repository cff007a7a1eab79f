"""A stand-in for a GPU of 20 G/s, on any OpenCL device. As a script it replaces `zlb.drivers.devices.child`.

Launches are real, with the loop's own arguments, sizes and read of the records, but the kernel is empty. A launch
counts as done when such a GPU would have finished it. To have samples without hashing, the tested word of each digest
is replaced by one whose matches can be listed. hashlib is still called wherever it would be.
"""

import sys
import time
from collections.abc import Iterable
from typing import Any

from zlb.kernels.hashes.puzzle import Puzzle
from zlb.kernels.interface import Pattern
from zlb.sim.engine.known_hits import SparseSamples

RATE = 20e9
SAMPLES = SparseSamples([])


def replace_tested_word() -> None:
    """The last four bytes of a digest are what a search for trailing zeros tests, read as little-endian."""
    hash_truly = Puzzle.digests

    def digests(puzzle: Puzzle, numbers: Iterable[int]) -> list[bytes]:
        numbers = list(numbers)
        pairs = zip(numbers, hash_truly(puzzle, numbers), strict=True)
        return [digest[:-4] + SAMPLES.word(n).to_bytes(4, "little") for n, digest in pairs]

    Puzzle.digests = digests  # type: ignore[method-assign,assignment]


class TimedLaunch:
    def __init__(self, real: Any, duration_s: float, ends_at: float, offsets: list[int]) -> None:
        self._real = real
        self.duration_s = duration_s
        self._ends_at = ends_at
        self._offsets = offsets

    @property
    def is_done(self) -> bool:
        return bool(self._real.is_done) and time.perf_counter() >= self._ends_at

    def take_offsets(self) -> list[int]:
        self._real.take_offsets()
        return self._offsets


def empty_the_loops() -> None:
    from zlb.kernels.devices import launches
    from zlb.kernels.hashes.gpu import source

    source.KERNEL = source.KERNEL.replace("{loop}", "")
    launch_truly = launches.Pipeline._launch
    busy_until = 0.0

    def launch(self: launches.Pipeline[Any], order: Any, items: int) -> Any:
        nonlocal busy_until
        integers = order.integers
        duration_s = len(integers) / RATE
        busy_until = max(busy_until, time.perf_counter()) + duration_s
        matches = set(order.planted)
        if len(order.planted) == 1:  # otherwise it is a proof
            patterns: tuple[Pattern, ...] = tuple(order.tests)
            matches.update(*SAMPLES.find(patterns, integers.start, integers.stop))
        offsets = sorted(n - integers.start for n in matches)
        return TimedLaunch(launch_truly(self, order, items), duration_s, busy_until, offsets)

    launches.Pipeline._launch = launch  # type: ignore[method-assign]


if __name__ == "__main__":
    from zlb.drivers.devices import child

    replace_tested_word()
    empty_the_loops()
    child.main(sys.argv[1:])
