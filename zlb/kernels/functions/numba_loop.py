"""Compiles a kernel with numba, if it spends its time in something that only numba has.

That is a function with `@njit`, or a part of numba's library: strings, sets, dicts and most of NumPy. The kernel's own
operators are rewritten to check for overflow, but numba's types and functions are not Python's in every case, so this
is the second choice. Importing this module imports numba.
"""

from __future__ import annotations

import ast
import hashlib
import itertools
import os
import sys
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from time import thread_time_ns
from types import FunctionType, ModuleType
from typing import Any

import numba
import numpy as np
from numba import njit, types
from numba.extending import intrinsic

from zlb.kernels.functions import numba_arithmetic, numba_guards, numba_random
from zlb.kernels.functions.compiler.code import Cause, Place, Reason
from zlb.kernels.functions.loops import RECORDS_MAX, Batch, Runner
from zlb.kernels.functions.numba_prospects import list_outside
from zlb.kernels.functions.numba_rewriter import LEAVE_TO_PYTHON, Rewriter
from zlb.kernels.functions.references import is_library, name_random_function
from zlb.kernels.hashes.codegen import compile_cache

LOOP = """
def _zlb_find(start, count, stop_flag, records, progress, hits_max, records_max, {names}):
    stored, hits = 0, 0
    progress[1] = 0
    for passed in range(count):
        if _zlb_peek(stop_flag):
            return passed, stored
        progress[0] = passed
        result = _zlb_function(start + passed, {names})
        if result != 0:
            records[stored, 0] = start + passed
            records[stored, 1] = _zlb_int64(result) if 1 <= result <= 2**53 else -1
            hits += records[stored, 1] > 0
            stored += 1
            progress[1] = stored
            if stored == records_max or hits == hits_max:
                return passed + 1, stored
    return count, stored
"""
"""Python repeats results above 2**53, because numba turns integers of mixed signs into floats."""
EXCEPTIONS_MAX = 50
"""numba does not free a function's arrays if an exception leaves it. After so many, the kernel is compiled again within
`try`. It does not begin so, because that makes a kernel with arrays up to three times slower."""
MAKE_STATE = "_zlb_state = _zlb_random.make_state()"
EXCEPTION = ast.Name("Exception", ast.Load())


class NumbaRefused(Exception):
    """Raised if numba cannot compile a kernel."""


def _peek(context: Any, flag: Any) -> Any:
    def emit(context: Any, builder: Any, signature: Any, arguments: Any) -> Any:
        array = context.make_array(signature.args[0])(context, builder, arguments[0])
        return builder.load_atomic(array.data, "monotonic", 1, typ=context.get_data_type(types.uint8))

    return types.uint8(flag), emit


peek = intrinsic(_peek)
"""Returns the first byte of an array, which another thread may change."""


class NumbaLoop:
    """A kernel as numba has compiled it; implements `Loop`."""

    def __init__(self, function: FunctionType, definition: ast.FunctionDef, values: Sequence[object]) -> None:
        place = Place(function.__code__.co_filename, definition.lineno)
        self._reasons = [Reason(Cause.UNUSUAL, "integers of more than 64 bits", place)]
        self._values = values
        self._outside = list_outside(function, definition)
        self._names = [argument.arg for argument in definition.args.args]
        rewriter = Rewriter(function, self._outside)
        first = ast.parse(MAKE_STATE).body if rewriter.is_seeded else []
        self._body = [*first, *map(rewriter.visit, definition.body), ast.Return(ast.Constant(0))]
        self._exceptions = itertools.count(1)
        self._find = self._compile(self._body)

    def open(self, stop_flag: Any) -> tuple[Runner, Callable[[], int]]:
        records, progress = np.empty((RECORDS_MAX, 2), np.int64), np.zeros(2, np.int64)

        def run(start: int, stop: int, hits_max: int, records_max: int) -> Batch:
            limits = min(hits_max, records_max), records_max
            began_ns = thread_time_ns()
            try:
                tested, count = self._find(
                    start, stop - start, stop_flag, records, progress, *limits, *self._values
                )
            except Exception:  # noqa: BLE001 - Python computes that integer, and raises whatever is no overflow
                passed, stored = progress.tolist()
                records[stored] = start + passed, -1
                tested, count = passed + 1, stored + 1
                if next(self._exceptions) == EXCEPTIONS_MAX:
                    guarded = ast.Try(
                        self._body, [ast.ExceptHandler(EXCEPTION, None, [LEAVE_TO_PYTHON])], [], []
                    )
                    with suppress(NumbaRefused):  # it can then only go on as it is
                        self._find = self._compile([guarded])
                    began_ns = thread_time_ns()
            integers, results = records[:count].T.tolist()
            return Batch(start + tested, integers, results, self._reasons, thread_time_ns() - began_ns)

        return run, lambda: int(progress[0])

    def _compile(self, body: Sequence[ast.stmt]) -> Any:
        tree: Any = ast.parse(f"def _zlb_function({', '.join(self._names)}): pass")
        tree.body[0].body = list(body)
        find = _define_loop(ast.unparse(ast.fix_missing_locations(tree)), len(self._values), self._outside)
        arrays = np.zeros(1, np.uint8), np.empty((1, 2), np.int64), np.zeros(2, np.int64)
        try:
            find(0, 0, *arrays, 1, 1, *self._values)
        except Exception as error:  # numba raises many types, and has run no code of the user's yet
            raise NumbaRefused(error) from error
        return find


def _define_loop(source: str, count: int, outside: Mapping[str, object]) -> Any:
    """Return the function of `LOOP`, for a kernel with `count` parameters after the integer."""
    names = "".join(f"p{at}, " for at in range(count))
    loop = LOOP.format(names=names).strip()
    text = f"@_zlb_compile(boundscheck=True)\n{source}\n\n@_zlb_compile\n{loop}\n"
    digest = hashlib.sha256((text + repr(outside) + compile_cache.SOURCE_DIGEST).encode()).hexdigest()[:16]
    path = _write_source(text, digest) if all(map(_is_constant, outside.values())) else None
    name = f"zlb_kernel_{digest}"
    module = sys.modules[name] = ModuleType(name)  # numba's cached code refers to its module by name
    module.__dict__.update(
        outside,
        _zlb_checked=numba_arithmetic,
        _zlb_guards=numba_guards,
        _zlb_random=numba_random,
        _zlb_compile=partial(njit, nogil=True, cache=path is not None),
        _zlb_peek=peek,
        _zlb_int64=numba.int64,
    )
    exec(compile(text, path or "<kernel>", "exec"), module.__dict__)
    return module._zlb_find


def _is_constant(value: object) -> bool:
    """Return whether compiled code that uses `value` stays right. In a module of the user's anything may change."""
    if isinstance(value, ModuleType):
        return is_library(value.__name__)
    if isinstance(value, type):
        return is_library(value.__module__)
    if name_random_function(value):  # its `repr` differs in each process
        return False
    return isinstance(value, int | float | str | type(len))


def _write_source(text: str, digest: str) -> str | None:
    """Write a program to a file, so that numba caches compiled code beside it. Return None if that is not possible."""
    path = compile_cache.directory() / f"function-{digest}.py"
    if not os.path.exists(path):
        compile_cache.write_file(path, text.encode())
    return str(path) if os.path.exists(path) else None
