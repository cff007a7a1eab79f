"""The launches of a user's kernel, in the device's process. See `compiler/threads.py` for rows, columns and the twin.

The device is not trusted. The twin computes the result of each integer that it reports, and repeats one random thread
of every launch. Before a translation is used, the twin also repeats a whole short launch.
"""

import random
import time
from collections.abc import Iterator
from typing import Any, NamedTuple

import numpy as np
import numpy.typing as npt

from zlb.kernels.devices.description import WrongResult
from zlb.kernels.devices.interface import RECORDS_MAX, LaunchArguments, Loop, Program
from zlb.kernels.devices.launches import Planner, Run
from zlb.kernels.functions.compiler.budget import BUDGET
from zlb.kernels.functions.compiler.module import Module
from zlb.kernels.functions.compiler.threads import CHECKSUM_MARK, THREAD_BUDGET, ThreadModule
from zlb.kernels.functions.gpu.orders import RangeAnswer
from zlb.kernels.functions.gpu.ptx import load_ptx
from zlb.kernels.functions.native_loop import NativeLoop
from zlb.kernels.functions.twin import Twin
from zlb.kernels.targets.target import Target

ARENAS_BYTES_MAX = 256 << 20
"""For all threads of a launch. It bounds their number."""
SCALAR_TYPES = tuple(map(np.dtype, (np.uint64, np.uint64, np.uint64, np.uint32, np.uint32, np.uint64)))
WORK_PER_BLOCK = 1000
"""The instructions of a hashed block, in which the pipeline sizes its first launches."""
BLOCKS_MAX = 256
PROOF_COLUMNS = 8
SPENDING_PROOF_COLUMNS = THREAD_BUDGET // (2 * BUDGET)
"""A proof must not overflow, and an integer may overdraw its budget by as much again."""
PROOF_BLOCKS = 1 << 12
TWIN_S_MAX = 0.5
"""A run ends when its results have taken so long, so that it can be stopped."""


class Translation(NamedTuple):
    """All that a device's process needs of a kernel."""

    name: str
    threads: ThreadModule
    twin: Module
    tables: list[npt.NDArray[Any]]


class KernelLoop:
    """A compiled translation; implements the runtimes' `Loop`."""

    def __init__(self, translation: Translation, target: Target, items_wanted: int) -> None:
        """This compiles, for up to seconds. Raise `Untranslatable`."""
        name, threads, twin, self.tables = translation
        self.row_size = threads.row_size
        self.blocks = min(1 + threads.work // WORK_PER_BLOCK, BLOCKS_MAX)
        self.proof_columns = PROOF_COLUMNS if threads.work < BUDGET else SPENDING_PROOF_COLUMNS
        self.cost_key = object()
        self.threads_wanted = items_wanted
        self.count_max = 2**30
        """The integers of a launch, in rows."""
        scratch_bytes = 0
        if threads.arena_bytes:
            self.threads_wanted = min(items_wanted, ARENAS_BYTES_MAX // threads.arena_bytes)
            self.count_max = self.threads_wanted
            # A range that begins within a thread's columns needs one more thread.
            scratch_bytes = (self.threads_wanted + 1) * threads.arena_bytes
        self.twin = Twin(NativeLoop(twin, self.tables, threads.arena_bytes).compile())
        text = load_ptx(threads, target)
        self.program = Program(name, text, len(self.tables), SCALAR_TYPES, scratch_bytes, is_ptx=True)

    def choose_columns(self, count: int) -> int:
        """Return the fewest with which `threads_wanted` cover so many integers. A thread stays within a row."""
        least = min(-(-count // self.threads_wanted), self.row_size)
        return next(columns for columns in range(least, self.row_size + 1) if self.row_size % columns == 0)


class KernelOrder(NamedTuple):
    """One launch; implements the pipeline's `Order`."""

    loop: KernelLoop
    integers: range
    columns: int
    sampled: int
    """The integer whose thread reports its checksum."""
    floor: int = 0

    @property
    def origin(self) -> int:
        return self.integers.start // self.columns * self.columns

    @property
    def sample(self) -> range:
        """The integers of that thread."""
        first = self.sampled // self.columns * self.columns
        return range(max(first, self.integers.start), min(first + self.columns, self.integers.stop))

    def make_arguments(self, items_wanted: int) -> LaunchArguments:
        start, stop = self.integers.start, self.integers.stop
        threads = -(-(stop - self.origin) // self.columns)
        sampled_thread = (self.sampled - self.origin) // self.columns
        return LaunchArguments(
            threads, 1, [start, stop, self.origin, self.columns, sampled_thread, self.floor]
        )


class KernelRun(Run[KernelOrder]):
    """The results of a range. It ends early if they are many, because the search has to deal with them."""

    def __init__(self, loop: KernelLoop, start: int, stop: int, hits_max: int, floor: int = 0) -> None:
        super().__init__(start, stop)
        self._loop = loop
        self._hits_left = hits_max
        self._floor = floor
        self._results: dict[int, int] = {}
        self._twin_s = 0.0

    @property
    def found(self) -> RangeAnswer:
        device_ns, twin_ns = (int(seconds * 1e9) for seconds in (self.busy_s, self._twin_s))
        results = self._results
        return RangeAnswer("tested", self.done, tuple(results), tuple(results.values()), device_ns, twin_ns)

    @property
    def has_enough(self) -> bool:
        return self._must_end or len(self._results) >= RECORDS_MAX

    @property
    def _must_end(self) -> bool:
        """Unlike many results, this does not wait for the end of a launch."""
        return not self._hits_left or self._twin_s > TWIN_S_MAX

    def advance_on_host(self) -> bool:
        return False

    def list_coming_loops(self, blocks: int) -> Iterator[Loop]:
        return iter(())

    def make_order(self, integers: range, planner: Planner) -> KernelOrder:
        loop = self._loop
        integers = integers[: min(planner.find_size(loop), loop.count_max * loop.row_size)]
        columns = loop.choose_columns(len(integers))
        return KernelOrder(loop, integers, columns, random.choice(integers), self._floor)

    def list_proofs(self, order: KernelOrder) -> Iterator[KernelOrder]:
        integers = range(self.done, self.stop)[: min(PROOF_BLOCKS // self._loop.blocks, RECORDS_MAX - 1)]
        yield KernelOrder(self._loop, integers, self._loop.proof_columns, random.choice(integers))

    def check(self, order: KernelOrder, offsets: list[int]) -> None:
        if self._check_sample(order, offsets) != list(self._loop.twin.repeat(order.integers).results):
            raise WrongResult(_describe_difference(order.integers))

    def read_result(self, order: KernelOrder, offsets: list[int]) -> int:
        for n in self._check_sample(order, offsets):
            began_s = time.perf_counter()
            result = self._loop.twin.compute(n) if n in order.integers and n not in self._results else 0
            self._twin_s += time.perf_counter() - began_s
            if 0 <= result <= order.floor:
                raise WrongResult(f"it reported {n}, which native code does not")
            self._results[n] = result
            self._hits_left -= result > 0
            if self._must_end:
                return n + 1
        return order.integers.stop

    def _check_sample(self, order: KernelOrder, records: list[int]) -> list[int]:
        """Return the integers among the ascending records of a launch."""
        sample = order.sample
        repeated = self._loop.twin.repeat(sample, order.floor)
        integers = records[:-1]
        has_same_results = [n for n in integers if n in sample] == list(repeated.results)
        if records[-1:] != [CHECKSUM_MARK | repeated.checksum % 2**32] or not has_same_results:
            raise WrongResult(_describe_difference(sample))
        return integers


def _describe_difference(integers: range) -> str:
    return f"it differs from native code between {integers[0]} and {integers[-1]}"
