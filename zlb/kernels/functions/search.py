"""Searches with a user's function: compiled code tests the integers, and Python computes those that it leaves.

The first code is the fastest and covers the least. Whenever Python has taken more than a tenth of the time, the reason
that cost the most decides what is tried next:

    an overflow                       its operations get twice the bits, up to `WIDTH_MAX`
    a full arena                      a larger one, up to `ARENA_BYTES_MAX`; then numba
    a construct that is not compiled  numba, if it can compile the kernel

If nothing helps and Python takes most of the time, the search says so.

Parameters are compiled as constants, which makes a division several times as fast. A sweep would then compile for each
of its searches, however short. So parameters that differ from the kernel's first search begin as variables, whose
code is cached, and become constants after `VARIABLES_NS` or as the first improvement.
"""

from __future__ import annotations

import ast
import copy
import threading
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import nullcontext
from functools import partial
from time import perf_counter_ns
from types import FunctionType
from typing import Any
from weakref import WeakKeyDictionary

from zlb.kernels.functions.compiler.code import Cause, Place, Reason
from zlb.kernels.functions.compiler.integers import WIDTH_MAX
from zlb.kernels.functions.compiler.program import Translator
from zlb.kernels.functions.compiler.values import Site, Untranslatable
from zlb.kernels.functions.loops import RECORDS_MAX, Batch, Loop, Runner
from zlb.kernels.functions.native_loop import NativeLoop
from zlb.kernels.functions.numba_prospects import explain_doubt, is_hopeless
from zlb.kernels.functions.sources import find_definition
from zlb.kernels.functions.user_function import INTEGERS_MAX, UserFunction, name_place
from zlb.kernels.interface import Found, Hit, KernelError
from zlb.kernels.long_integers import Position
from zlb.kernels.python_turns import python_turn

REVIEW_NS = 30_000_000
"""Python's time after which its share is reviewed. Compiling again takes a few times as long."""
PYTHON_SHARE_MAX = 0.1
VARIABLES_NS = 1_000_000_000
"""Several times as long as compiling takes."""
TURN_NS = 20_000_000
"""Batches are sized to keep Python for about this long, as other threads may wait for their turn."""
SINGLE_WIDENINGS_MAX = 4
"""After so many compilations, all operations of the width that has overflowed are widened at once."""
ARENA_BYTES_MIN, ARENA_BYTES_MAX = 1 << 20, 1 << 26
"""For each thread. Only the pages that are touched take memory."""

_first_values: WeakKeyDictionary[UserFunction, tuple[Any, ...]] = WeakKeyDictionary()


class PythonLoop:
    """Leaves every integer to Python; implements `Loop`."""

    def __init__(self, reason: Reason) -> None:
        self.reasons: Sequence[Reason] = [reason]

    def open(self, stop_flag: Any) -> tuple[Runner, Callable[[], int]]:
        def run(start: int, stop: int, hits_max: int, records_max: int) -> Batch:
            end = min(stop, start + records_max)
            return Batch(end, range(start, end), [-1])

        return run, lambda: 0


class FunctionSearch:
    """Searches for the hits of one function with given parameters; implements `Search`.

    The threads that search share one loop, which any of them may replace under `_lock`.
    """

    def __init__(self, kernel: UserFunction, values: tuple[Any, ...]) -> None:
        self.warnings: tuple[str, ...] = ()
        """Sentences for the user. The caller delivers them; more may be added during a search."""
        self.is_mostly_python = False
        """Whether threads would wait for each other, so that the search needs processes."""
        self._kernel, self._values = kernel, values
        self._named: set[int] = set()
        """See `Position`."""
        self._compute = _bind(kernel.function, values)
        self._lock = threading.Lock()
        self._widths: dict[Site, int] = {}
        self._widenings = 0
        self._has_tried_numba = False
        self._total_ns, self._python_ns = 0, Counter[Reason]()
        """The time since the last review, and the part that Python took for each reason."""
        self._translator = Translator(kernel.function, values, Place(*kernel.place))
        self._variables = _list_varied(_first_values.setdefault(kernel, values), values)
        """The places of the parameters that are not compiled as constants."""
        self._searched_ns = 0
        self._loop: Loop = self._compile(ARENA_BYTES_MIN)
        if isinstance(self._loop, PythonLoop) and self._variables:
            self._fix_variables()
        if isinstance(self._loop, PythonLoop):
            self._improve(self._loop.reasons[0], python_share=1)

    def search(self, start: int, stop: int, stop_flag: Any, hits_max: int) -> Found:
        if hits_max < 1 or not 0 <= start <= stop <= INTEGERS_MAX:
            raise KernelError(
                f"{self._kernel.name} got an invalid range [{start}, {stop}) or hits_max {hits_max}"
            )
        with Position(self._kernel.name, self._named) as position:
            return self._search(start, stop, stop_flag, hits_max, position)

    def _search(self, start: int, stop: int, stop_flag: Any, hits_max: int, position: Position) -> Found:
        flag = memoryview(stop_flag)
        hits: list[Hit] = []
        loop = self._loop
        run, count_tested = loop.open(stop_flag)
        # Batches begin small, so that Python raises its exception before compiled code goes on, perhaps for ever.
        records_max = 1
        while start < stop and len(hits) < hits_max and not flag[0]:
            if loop is not self._loop:
                loop = self._loop
                run, count_tested = loop.open(stop_flag)
            began_ns = perf_counter_ns()
            position.follow_compiled(start, count_tested)
            batch = run(start, stop, hits_max - len(hits), records_max)
            integers = position.follow_python(batch.integers)
            compiled_ns = perf_counter_ns() - began_ns
            result = next((one for one in batch.results if one < 0), 0)
            with python_turn if result else nullcontext():
                began_ns = perf_counter_ns()
                start = self._finish_batch(batch, integers, flag, hits, hits_max)
                finishing_ns = perf_counter_ns() - began_ns
            position.clear()
            self._account(loop, loop.reasons[-1 - result] if result else None, compiled_ns, finishing_ns)
            records_max = max(
                1, min(RECORDS_MAX, 2 * records_max, records_max * TURN_NS // (finishing_ns + 1))
            )
        return Found(start, tuple(hits))

    def _finish_batch(
        self, batch: Batch, integers: Iterator[int], flag: memoryview, hits: list[Hit], hits_max: int
    ) -> int:
        """Add the hits of a batch, and return the first integer that is not tested."""
        known = {n: result for n, result in zip(batch.integers, batch.results, strict=False) if result > 0}
        compute = partial(self._look_up, known) if known else self._compute
        for n in integers:  # every step here costs a cheap kernel in Python a few percent
            if flag[0] and n not in known:
                return n
            try:
                if not (result := compute(n)):
                    continue
                digest = self._kernel.pack(result)
            except Exception as error:
                self._kernel.note_place(error, n)
                raise
            hits.append(Hit(n, digest or b""))
            if len(hits) == hits_max:
                return n + 1
        return batch.stopped_at

    def _look_up(self, known: dict[int, int], n: int) -> Any:
        return known.get(n) or self._compute(n)

    def _account(self, loop: Loop, reason: Reason | None, compiled_ns: int, finishing_ns: int) -> None:
        """Charge Python's time for a batch to its first reason, if it has any, and review that if it is due."""
        with self._lock:
            if loop is not self._loop:
                return
            self._searched_ns += compiled_ns + finishing_ns
            if self._variables and self._searched_ns > VARIABLES_NS:
                self._fix_variables()
                return
            self._total_ns += compiled_ns + finishing_ns
            if reason is not None:
                self._python_ns[reason] += finishing_ns
            if reason is not None and self._python_ns.total() > REVIEW_NS:
                share = self._python_ns.total() / self._total_ns
                costliest = self._python_ns.most_common(1)[0][0]
                self._total_ns, self._python_ns = 0, Counter()
                if share > PYTHON_SHARE_MAX:
                    self._improve(costliest, share)

    def _improve(self, reason: Reason, python_share: float) -> None:
        if self._variables:
            self._fix_variables()
            return
        loop = self._loop
        if isinstance(loop, NativeLoop):
            if reason.cause is Cause.OVERFLOW and self._widen(reason, loop):
                self._loop = self._compile(loop.arena_bytes)
                return
            if reason.cause is Cause.MEMORY and loop.arena_bytes < ARENA_BYTES_MAX:
                self._loop = copy.copy(loop)
                self._loop.arena_bytes *= 8
                return
        if reason.cause in (Cause.UNSUPPORTED, Cause.MEMORY) and self._try_numba(reason):
            return
        if python_share > 0.5 and not self.is_mostly_python:
            self.is_mostly_python = True
            self._warn(reason, f"so plain Python computes most of {self._kernel.name}, which is slower")

    def _fix_variables(self) -> None:
        self._variables = []
        self._total_ns, self._python_ns = 0, Counter()
        self._loop = self._compile(ARENA_BYTES_MIN)

    def _compile(self, arena_bytes: int) -> Loop:
        try:
            program = self._translator.translate(self._widths, self._variables)
            if program.can_finish or any(reason.cause is Cause.OVERFLOW for reason in program.reasons):
                return NativeLoop(program, arena_bytes)
        except Untranslatable as error:
            return PythonLoop(Reason(Cause.UNSUPPORTED, str(error), self._translator.place))
        except Exception as error:  # noqa: BLE001 - the user is warned, and the hits do not depend on the compiler
            what = f"this function because of an internal error ({error!r:.200})"
            return PythonLoop(Reason(Cause.UNSUPPORTED, what, self._translator.place))
        unsupported = [reason for reason in program.reasons if reason.cause is Cause.UNSUPPORTED]
        endless = Reason(Cause.UNUSUAL, "a function that never returns", self._translator.place)
        return PythonLoop([endless, *program.reasons, *unsupported][-1])

    def _widen(self, reason: Reason, loop: NativeLoop) -> bool:
        """Give the narrowest operations that may have overflowed more bits. Return whether there are any."""
        used = loop.program.used_widths
        least = min(used[site] for site in reason.origins)
        if least >= WIDTH_MAX:
            return False
        self._widenings += 1
        sites = reason.origins if self._widenings <= SINGLE_WIDENINGS_MAX else used
        self._widths |= {site: min(2 * least, WIDTH_MAX) for site in sites if used[site] < 2 * least}
        return True

    def _try_numba(self, reason: Reason) -> bool:
        function = self._kernel.function
        if self._has_tried_numba or not isinstance(function, FunctionType):
            return False
        self._has_tried_numba = True
        definition = find_definition(function)
        if not isinstance(definition, ast.FunctionDef) or is_hopeless(function, definition):
            return False
        from zlb.kernels.functions.numba_loop import NumbaLoop, NumbaRefused

        try:
            self._loop = NumbaLoop(function, definition, self._values)
        except NumbaRefused:
            return False
        if doubt := explain_doubt(function):
            self._warn(reason, f"so numba compiles {self._kernel.name}. {doubt}")
        return True

    def _warn(self, reason: Reason, consequence: str) -> None:
        self.warnings += (f"{name_place(*reason.place)}: zlb cannot compile {reason.what}, {consequence}",)


def _list_varied(first: tuple[Any, ...], values: tuple[Any, ...]) -> list[int]:
    """Return the places of the numbers that differ. A truth value stays a constant, as it has only two cases."""
    return [at for at, value in enumerate(values) if value != first[at] and type(value) is not bool]


def _bind(function: Any, values: tuple[Any, ...]) -> Callable[[int], Any]:
    """Return the function of the integer alone. Defaults cost less than `*values` in each call."""
    if not isinstance(function, FunctionType) or function.__code__.co_argcount != 1 + len(values):
        return lambda n: function(n, *values)
    return FunctionType(
        function.__code__, function.__globals__, function.__name__, values, function.__closure__
    )
