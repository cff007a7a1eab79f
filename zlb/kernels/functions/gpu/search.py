"""Searches with a user's function on one GPU, whose process tests the integers. Python computes those that it leaves.

Nothing here waits for a compiler. If the code for a range is not ready, the search raises `NotReady`, so that the CPU
can take that range, and a later call asks again.
"""

import pickle
import threading
import uuid
from collections import Counter
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from time import perf_counter_ns
from typing import Any, NamedTuple

import numpy as np
from msgspec.structs import replace as replace_fields

from zlb.kernels.functions.compiler.code import Reason
from zlb.kernels.functions.compiler.plans import Plan
from zlb.kernels.functions.compiler.program import Program
from zlb.kernels.functions.compiler.threads import assemble_threads
from zlb.kernels.functions.finisher import BatchFinisher
from zlb.kernels.functions.gpu.launches import Translation
from zlb.kernels.functions.gpu.orders import RangeAnswer, RangeOrder
from zlb.kernels.functions.loop_choice import PYTHON_SHARE_MAX, REVIEW_NS, describe_obstacle
from zlb.kernels.functions.loops import Batch, Loop, PythonLoop, Runner
from zlb.kernels.functions.native_loop import IS_X86
from zlb.kernels.functions.target_choice import TargetChoice
from zlb.kernels.functions.user_function import INTEGERS_MAX, UserFunction, name_place
from zlb.kernels.interface import Found, Hits
from zlb.kernels.long_integers import Position
from zlb.kernels.python_turns import python_turn
from zlb.kernels.targets.target import Target

TRIAL_COUNT = 1024
"""The integers with which `prepare` has the driver load the code, and the twin prove it."""
AHEAD_NS = 10_000_000_000
"""The code for the next power of ten is compiled if the GPU will reach that within this time."""
HOST_SHARE_MAX = 0.5

Ask = Callable[[RangeOrder, Any], RangeAnswer]
"""Sends an order to the device's process, and waits. It stops the order if the given flag is set."""


class NotReady(Exception):
    """Raised while the device's process compiles."""


class Unfit(Exception):
    """Raised if a GPU cannot run a kernel at all. The text names the cause and its line."""


class GpuFound(NamedTuple):
    """The result of a search on a GPU."""

    found: Found
    busy_ns: int
    """Without the wait for the ranges of other threads."""
    hindrance: str
    """What has taken the host longer than the GPU has searched, if anything."""


class GpuLoop:
    """A translation that a device's process runs; implements `Loop`."""

    def __init__(self, name: str, program: Program, arena_bytes: int, ask: Ask) -> None:
        twin = program.format_module(IS_X86)
        threads = assemble_threads(program.flow, arena_bytes)
        tables = [np.asarray(table) for table in program.flow.addresses]
        self.translation = Translation(name, threads, twin._replace(reasons=()), tables)
        self.reasons = twin.reasons
        self._key = uuid.uuid4().hex
        self._ask = ask

    def open(self, stop_flag: Any) -> tuple[Runner, Callable[[], None]]:
        """The runner raises `NotReady`. No integer is ever long there."""

        def run(start: int, stop: int, hits_max: int, records_max: int, floor: int = 0) -> Batch:
            order = RangeOrder(self._key, start, stop, hits_max, floor)
            answer = self._ask(order, stop_flag)
            if answer.state == "unknown":
                answer = self._ask(
                    replace_fields(order, translation=pickle.dumps(self.translation)), stop_flag
                )
            if answer.state != "tested":
                raise NotReady
            busy_ns = max(answer.device_ns, answer.twin_ns)
            found = answer.stopped_at, answer.integers, answer.results, self.reasons
            return Batch(*found, compiled_ns=busy_ns, twin_ns=answer.twin_ns)

        return run, lambda: None


class GpuChoice(TargetChoice):
    """Chooses plans like any search, but only translates them."""

    ARENA_SIZES = 4 << 10, 32 << 10
    """A launch has tens of thousands of threads."""

    def __init__(self, kernel: UserFunction, values: tuple[Any, ...], target: Target, ask: Ask) -> None:
        self._ask = ask
        super().__init__(kernel, values, target)

    def _make_first_plan(self) -> Plan:
        return replace(super()._make_first_plan(), has_lanes=False, variables=())

    def _make_loop(self, program: Program) -> Loop:
        return GpuLoop(self._kernel.name, program, self._arena_bytes, self._ask)


class GpuSearch:
    """The search of one function with given parameters on one GPU. Several threads may use it, to keep the GPU busy."""

    def __init__(self, kernel: UserFunction, values: tuple[Any, ...], target: Target, ask: Ask) -> None:
        self._kernel = kernel
        self._choice = GpuChoice(kernel, values, target, ask)
        self._finisher = BatchFinisher(kernel, values, self._choice, is_prompt=True)
        self._named: set[int] = set()
        """See `Position`."""
        self._lock = threading.Lock()
        """Guards `_choice` and the following."""
        self._total_ns = 0
        self._python_ns = Counter[Reason]()
        """The time since the last review, and the part that Python took for each reason."""
        self._hopeless: set[Reason] = set()
        """Those for which an improvement has changed nothing."""
        self._requested: Loop | None = None
        """The latest that was compiled ahead."""

    def prepare(self, n: int, stop_flag: Any) -> None:
        """Raise `NotReady` or `Unfit`, unless a search from `n` would now begin at once."""
        loop, integers = self._find_loop(n)
        run, _ = loop.open(stop_flag)
        run(n, min(n + TRIAL_COUNT, integers.stop), 1, 1)

    def search(self, start: int, stop: int, stop_flag: Any, hits_max: int, floor: int = 0) -> GpuFound:
        """Search the beginning of a range. Raise `NotReady`, `Unfit`, or the kernel's exception."""
        loop, integers = self._find_loop(start)
        run, _ = loop.open(stop_flag)
        batch = run(start, min(stop, integers.stop), hits_max, hits_max, floor)
        hits = Hits()
        python_ns = 0
        if batch.first_reason is None:
            stopped_at = self._finisher.take_hits(batch, hits, hits_max)
        else:
            position = Position(self._kernel.name, self._named, self._kernel.name_candidate)
            with position, python_turn:
                began_ns = perf_counter_ns()
                left = position.follow_python(batch.integers)
                stopped_at = self._finisher.finish(batch, left, memoryview(stop_flag), hits, hits_max, floor)
                python_ns = perf_counter_ns() - began_ns
        busy_ns = (batch.compiled_ns or 0) + python_ns
        hindrance = self._review(loop, start, batch, python_ns, busy_ns)
        if (integers.stop - stopped_at) * busy_ns < AHEAD_NS * (stopped_at - start):
            self._compile_ahead(integers.stop, stop_flag)
        return GpuFound(Found(stopped_at, hits), busy_ns, hindrance)

    def _find_loop(self, n: int) -> tuple[Loop, range]:
        with self._lock:
            loop, integers = self._choice.find_loop(n)
        if isinstance(loop, PythonLoop):
            raise Unfit(_describe_reason(self._choice.obstacle or loop.reason))
        return loop, integers

    def _compile_ahead(self, n: int, stop_flag: Any) -> None:
        if n == INTEGERS_MAX:
            return
        with self._lock:
            loop, _ = self._choice.find_loop(n)
            is_new, self._requested = loop is not self._requested, loop
        if is_new and isinstance(loop, GpuLoop):
            run, _ = loop.open(stop_flag)
            with suppress(NotReady):
                run(n, n, 1, 1)

    def _review(self, loop: Loop, start: int, batch: Batch, python_ns: int, busy_ns: int) -> str:
        """Improve the code if the host has too much to do. If that cannot be helped, return `GpuFound.hindrance`."""
        host_ns = python_ns + batch.twin_ns
        is_hindered = host_ns > HOST_SHARE_MAX * busy_ns
        kinds = Counter(min(result, 0) for result in batch.results)
        commonest = max(kinds, key=kinds.__getitem__, default=0)
        if commonest == 0:
            return self._describe_dense_hits() if is_hindered else ""
        reason = batch.reasons[-1 - commonest]
        with self._lock:
            if reason in self._hopeless:
                return _describe_reason(reason) if is_hindered else ""
            if loop is self._choice.find_loop(start)[0]:  # else another thread has improved it
                self._account(reason, host_ns, busy_ns)
        return ""

    def _account(self, reason: Reason, host_ns: int, busy_ns: int) -> None:
        self._total_ns += busy_ns
        self._python_ns[reason] += host_ns
        if self._python_ns.total() < REVIEW_NS:
            return
        costliest = self._python_ns.most_common(1)[0][0]
        share = self._python_ns.total() / self._total_ns
        self._total_ns = 0
        self._python_ns.clear()
        if share > PYTHON_SHARE_MAX and not self._choice.improve(costliest, is_essential=False):
            self._hopeless.add(costliest)

    def _describe_dense_hits(self) -> str:
        return f"{name_place(*self._kernel.place)}: {self._kernel.name} has too many hits for a GPU"


def _describe_reason(reason: Reason) -> str:
    return f"{describe_obstacle(reason)} for a GPU"
