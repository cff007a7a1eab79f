"""Chooses and compiles the code that searches with a user's function.

The first code is the fastest and covers the least. Whenever Python has taken more than a tenth of the time, the reason
that cost the most decides what is tried next:

    an overflow                       its operations get twice the bits, up to `WIDTH_MAX`
    a full arena                      a larger one, up to `ARENA_BYTES_MAX`; then numba
    a construct that is not compiled  numba, if it can compile the kernel

If nothing helps and Python takes most of the time, the search says so.

Parameters are compiled as constants, which makes a division several times as fast. A sweep would then compile for each
of its searches, however short. So parameters that differ from the kernel's first search begin as variables, whose
code is cached, and become constants after `VARIABLES_NS` or as the first improvement.

A thread of its own compiles, because neither LLVM nor numba can be interrupted. A *prompt* search, as a job's is,
waits `COMPILING_S` for it, and then goes on with the code that it has, or in Python.
"""

from __future__ import annotations

import ast
import copy
import threading
from collections import Counter
from collections.abc import Callable
from functools import partial
from types import FunctionType
from typing import Any
from weakref import WeakKeyDictionary

from zlb.kernels.functions.background import Background
from zlb.kernels.functions.compiler.code import Cause, Place, Reason
from zlb.kernels.functions.compiler.integers import WIDTH_MAX
from zlb.kernels.functions.compiler.program import Translator
from zlb.kernels.functions.compiler.values import Site, Unsettled, Untranslatable
from zlb.kernels.functions.loops import Loop, PythonLoop
from zlb.kernels.functions.native_loop import NativeLoop
from zlb.kernels.functions.numba_prospects import explain_doubt, is_hopeless
from zlb.kernels.functions.sources import find_definition
from zlb.kernels.functions.user_function import UserFunction, name_place

COMPILING_S = 4.0
REVIEW_NS = 30_000_000
"""Python's time after which its share is reviewed. Compiling again takes a few times as long."""
PYTHON_SHARE_MAX = 0.1
VARIABLES_NS = 1_000_000_000
"""Several times as long as compiling takes."""
SINGLE_WIDENINGS_MAX = 4
"""After so many compilations, all operations of the width that has overflowed are widened at once."""
ARENA_BYTES_MIN, ARENA_BYTES_MAX = 1 << 20, 1 << 26
"""For each thread. Only the pages that are touched take memory."""

_first_values: WeakKeyDictionary[UserFunction, tuple[Any, ...]] = WeakKeyDictionary()


class LoopChoice:
    """The loop of one search, and what Python's share of the time says about it.

    The threads that search read `loop`, and report to `account`. One of them at a time starts `_compiler`, under
    `_lock`. While that runs, it alone changes the other attributes.
    """

    def __init__(self, kernel: UserFunction, values: tuple[Any, ...], is_prompt: bool) -> None:
        self._is_prompt = is_prompt
        self.warnings: tuple[str, ...] = ()
        self.is_mostly_python = False
        self._kernel, self._values = kernel, values
        self._lock = threading.Lock()
        self._widths: dict[Site, int] = {}
        self._widenings = 0
        self._may_try_numba = True
        self._final: set[Reason] = set()
        """Those for which nothing helps, and of which the user knows."""
        self._total_ns, self._python_ns = 0, Counter[Reason]()
        """The time since the last review, and the part that Python took for each reason."""
        self._translator = Translator(kernel.function, values, Place(*kernel.place))
        self._variables = _list_varied(_first_values.setdefault(kernel, values), values)
        """The places of the parameters that are not compiled as constants."""
        self._searched_ns = 0
        self.loop: Loop = PythonLoop(Reason(Cause.UNSUPPORTED, "this function", self._translator.place))
        self._start_compiler(self._choose_first)

    def _start_compiler(self, step: Callable[[], None]) -> None:
        self._compiler = Background(partial(self._take_step, step))
        self._compiler.join(COMPILING_S if self._is_prompt else None)

    def _take_step(self, step: Callable[[], None]) -> None:
        try:
            step()
        except Exception as error:  # noqa: BLE001 - the user is warned, and the hits do not depend on the compiler
            reason = Reason(Cause.UNSUPPORTED, describe_bug(error), self._translator.place)
            self.loop = PythonLoop(reason)
            self._settle_for_python(reason)

    def _choose_first(self) -> None:
        self.loop = self._compile(ARENA_BYTES_MIN)
        if isinstance(self.loop, PythonLoop) and self._variables:
            self._fix_variables()
        if isinstance(self.loop, PythonLoop):
            self._improve(self.loop.reasons[0], python_share=1)

    def account(self, loop: Loop, reason: Reason | None, compiled_ns: int, finishing_ns: int) -> None:
        """Charge Python's time for a batch to its first reason, if it has any, and review that if it is due."""
        with self._lock:
            if loop is not self.loop or self._compiler.is_alive():
                return
            self._searched_ns += compiled_ns + finishing_ns
            if self._variables and self._searched_ns > VARIABLES_NS:
                self._start_compiler(self._fix_variables)
                return
            self._total_ns += compiled_ns + finishing_ns
            if reason is not None:
                self._python_ns[reason] += finishing_ns
            if reason is not None and self._python_ns.total() > REVIEW_NS:
                share = self._python_ns.total() / self._total_ns
                costliest = self._python_ns.most_common(1)[0][0]
                self._total_ns, self._python_ns = 0, Counter()
                if share > PYTHON_SHARE_MAX and costliest not in self._final:
                    self._start_compiler(partial(self._improve, costliest, share))

    def _improve(self, reason: Reason, python_share: float) -> None:
        if self._variables:
            self._fix_variables()
            return
        loop = self.loop
        if isinstance(loop, NativeLoop):
            if reason.cause is Cause.OVERFLOW and self._widen(reason, loop):
                self.loop = self._compile(loop.arena_bytes)
                return
            if reason.cause is Cause.MEMORY and loop.arena_bytes < ARENA_BYTES_MAX:
                self.loop = copy.copy(loop)
                self.loop.arena_bytes *= 8
                return
        if reason.cause in (Cause.UNSUPPORTED, Cause.MEMORY) and self._try_numba(reason):
            return
        if python_share > 0.5:
            self._settle_for_python(reason)

    def _settle_for_python(self, reason: Reason) -> None:
        self._final.add(reason)
        if not self.is_mostly_python:
            self._warn(reason, f"so plain Python computes most of {self._kernel.name}, which is slower")
            self.is_mostly_python = True

    def _fix_variables(self) -> None:
        self._variables = []
        self._total_ns, self._python_ns = 0, Counter()
        self.loop = self._compile(ARENA_BYTES_MIN)

    def _compile(self, arena_bytes: int) -> Loop:
        try:
            program = self._translator.translate(self._widths, self._variables)
            if program.can_finish or any(reason.cause is Cause.OVERFLOW for reason in program.reasons):
                return NativeLoop(program, arena_bytes)
        except Untranslatable as error:
            self._may_try_numba &= not isinstance(error, Unsettled)
            return PythonLoop(Reason(Cause.UNSUPPORTED, str(error), self._translator.place))
        except Exception as error:  # noqa: BLE001 - the user is warned, and the hits do not depend on the compiler
            return PythonLoop(Reason(Cause.UNSUPPORTED, describe_bug(error), self._translator.place))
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
        if not self._may_try_numba or not isinstance(function, FunctionType):
            return False
        self._may_try_numba = False
        definition = find_definition(function)
        if not isinstance(definition, ast.FunctionDef) or is_hopeless(function, definition):
            return False
        from zlb.kernels.functions.numba_loop import NumbaLoop, NumbaRefused

        try:
            self.loop = NumbaLoop(function, definition, self._values)
        except NumbaRefused:
            return False
        if doubt := explain_doubt(function):
            self._warn(reason, f"so numba compiles {self._kernel.name}. {doubt}")
        return True

    def _warn(self, reason: Reason, consequence: str) -> None:
        self.warnings += (f"{name_place(*reason.place)}: zlb cannot compile {reason.what}, {consequence}",)


def describe_bug(error: Exception) -> str:
    return f"this function because of an internal error ({error!r:.200})"


def _list_varied(first: tuple[Any, ...], values: tuple[Any, ...]) -> list[int]:
    """Return the places of the numbers that differ. A truth value stays a constant, as it has only two cases."""
    return [at for at, value in enumerate(values) if value != first[at] and type(value) is not bool]
