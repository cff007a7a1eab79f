"""Compiles Python functions so that results of more than 64 bits raise `OverflowError`, where numba would wrap them.

For that, the source is rewritten: `a * b` becomes `multiply(a, b)`, which is compiled to check the CPU's overflow flag.
Importing this module imports numba.
"""

from __future__ import annotations

import ast
import hashlib
import inspect
import os
import sys
import tempfile
import textwrap
from collections.abc import Callable, Mapping
from functools import partial
from pathlib import Path
from types import ModuleType
from typing import Any

import numba
from numba import njit, types
from numba.extending import intrinsic, overload

from zlb.kernels.hashes.codegen.compile_cache import SOURCE_DIGEST
from zlb.kernels.interface import KernelError

LOOP = """
def find(start, count, stop_flag, place, {names}):
    for passed in range(count):
        if peek(stop_flag):
            return passed, 0
        place[0] = passed
        result = function(start + passed, {names})
        value = int64(result)
        if value != 0:
            return passed, value
        if result != 0:
            raise OverflowError("no integer")  # so that Python computes it
    return count, 0
"""


FLOAT_INTEGER_MAX = 2**53
"""Up to here every integer is a float, too."""
RESULT: Any = types.Tuple((types.int64, types.boolean))  # type: ignore[no-untyped-call]


def _make_checked(name: str) -> Any:
    """Return an intrinsic for LLVM's `sadd_with_overflow` or the like: it returns the result, and if it overflowed."""

    def typing(context: Any, a: Any, b: Any) -> Any:
        def emit(context: Any, builder: Any, signature: Any, arguments: Any) -> Any:
            pair = getattr(builder, name)(*arguments)
            parts = [builder.extract_value(pair, index) for index in (0, 1)]
            return context.make_tuple(builder, signature.return_type, parts)

        return RESULT(types.int64, types.int64), emit

    return intrinsic(typing)


def _peek(context: Any, flag: Any) -> Any:
    def emit(context: Any, builder: Any, signature: Any, arguments: Any) -> Any:
        array = context.make_array(signature.args[0])(context, builder, arguments[0])
        return builder.load_atomic(array.data, "monotonic", 1, typ=context.get_data_type(types.uint8))

    return types.uint8(flag), emit


peek = intrinsic(_peek)
"""Returns the first byte of an array, which another thread may change."""
add_checked, subtract_checked, multiply_checked = map(
    _make_checked, ("sadd_with_overflow", "ssub_with_overflow", "smul_with_overflow")
)


def add(a: Any, b: Any) -> Any:
    """Return a + b. Compiled, raise `OverflowError` if that takes more than 64 bits."""
    return a + b


def subtract(a: Any, b: Any) -> Any:
    """Return a - b, with the checks of `add`."""
    return a - b


def multiply(a: Any, b: Any) -> Any:
    """Return a * b, with the checks of `add`."""
    return a * b


@njit
def divide_checked(a: Any, b: Any) -> Any:
    """Return a / b, and whether a or b has more bits than a float, which Python's division takes into account."""
    return a / b, abs(a) > FLOAT_INTEGER_MAX or abs(b) > FLOAT_INTEGER_MAX


def divide(a: Any, b: Any) -> Any:
    """Return a / b, with the checks of `add`."""
    return a / b


def shift(a: Any, b: Any) -> Any:
    """Return a << b, with the checks of `add`."""
    return a << b


def shift_right(a: Any, b: Any) -> Any:
    """Return a >> b. The CPU's own shift takes b modulo 64."""
    return a >> b


def power(a: Any, b: Any) -> Any:
    """Return a ** b, with the checks of `add`."""
    return a**b


def _are_integers(a: Any, b: Any) -> bool:
    return all(isinstance(operand, types.Integer | types.Boolean) for operand in (a, b))


def _compile_plain(function: Callable[[Any, Any], Any]) -> Callable[[Any, Any], Any]:
    """Return what numba compiles for an operator whose operands are not both integers."""
    compiled = njit(function)

    def plain(a: Any, b: Any) -> Any:
        return compiled(a, b)

    return plain


def _overload(function: Callable[[Any, Any], Any], checked: Any) -> None:
    plain = _compile_plain(function)

    def choose(a: Any, b: Any) -> Any:
        if not _are_integers(a, b):
            return plain

        def compute(a: Any, b: Any) -> Any:
            result, is_wrong = checked(a, b)
            if is_wrong:
                raise OverflowError("more than 64 bits")
            return result

        return compute

    overload(function)(choose)


_overload(add, add_checked)
_overload(subtract, subtract_checked)
_overload(multiply, multiply_checked)
_overload(divide, divide_checked)


_plain_shift, _plain_shift_right, _plain_power = map(_compile_plain, (shift, shift_right, power))


@overload(shift)
def _shift(a: Any, b: Any) -> Any:
    if not _are_integers(a, b):
        return _plain_shift

    def compute(a: Any, b: Any) -> Any:
        if b < 0 or b > 62 or (a << b) >> b != a:
            raise OverflowError("more than 64 bits")
        return a << b

    return compute


@overload(shift_right)
def _shift_right(a: Any, b: Any) -> Any:
    if not _are_integers(a, b):
        return _plain_shift_right

    def compute(a: Any, b: Any) -> Any:
        if b < 0:
            raise OverflowError("no integer")  # so that Python complains
        return a >> min(b, 63)

    return compute


@overload(power)
def _power(a: Any, b: Any) -> Any:
    if not _are_integers(a, b):
        return _plain_power

    def compute(a: Any, b: Any) -> Any:
        if b < 0:
            raise OverflowError("no integer")  # so that Python computes it
        result, factor = 1, a
        while b > 0:
            if b & 1:
                result = multiply(result, factor)
            b >>= 1
            if b > 0:
                factor = multiply(factor, factor)
        return result

    return compute


HELPERS: dict[type[ast.operator], Callable[[Any, Any], Any]] = {
    ast.Add: add,
    ast.Sub: subtract,
    ast.Mult: multiply,
    ast.Div: divide,
    ast.LShift: shift,
    ast.RShift: shift_right,
    ast.Pow: power,
}


class _Rewriter(ast.NodeTransformer):
    """Replaces operators with calls of the functions above, and integers of more than 64 bits with an overflow.

    To numba those from 2^63 to 2^64 are unsigned, and what it computes with them is not what Python does.
    """

    def __init__(self, outside: Mapping[str, object]) -> None:
        self._outside = outside

    def visit_Constant(self, node: ast.Constant) -> ast.AST:
        return _OVERFLOW if _is_too_large(node.value) else node

    def visit_Name(self, node: ast.Name) -> ast.AST:
        return _OVERFLOW if _is_too_large(self._outside.get(node.id)) else node

    def visit_BinOp(self, node: ast.BinOp) -> ast.AST:
        self.generic_visit(node)
        return _call(node.op, node.left, node.right) or node

    def visit_Call(self, node: ast.Call) -> ast.AST:
        self.generic_visit(node)
        is_power = isinstance(node.func, ast.Name) and self._outside.get(node.func.id) is pow
        if len(node.args) != 2 or not is_power:
            return node
        return _call(ast.Pow(), *node.args) or node

    def visit_AugAssign(self, node: ast.AugAssign) -> ast.AST:
        self.generic_visit(node)
        if not isinstance(node.target, ast.Name):  # an element of an array, which has the array's type
            return node
        call = _call(node.op, ast.Name(node.target.id, ast.Load()), node.value)
        return node if call is None else ast.Assign([node.target], call)


def _is_constant(value: object) -> bool:
    """Return whether compiled code that uses `value` stays right. In a module of the user's anything may change."""
    if isinstance(value, ModuleType):
        return value.__name__.partition(".")[0] in {*sys.stdlib_module_names, "numpy"}
    return isinstance(value, int | float | str | type(len) | type)


def _is_too_large(value: object) -> bool:
    return isinstance(value, int) and not -(2**63) <= value < 2**63


def _call(operator: ast.operator, left: ast.expr, right: ast.expr) -> ast.expr | None:
    helper = HELPERS.get(type(operator))
    if helper is None:
        return None
    return ast.Call(ast.Name(f"_zlb_{helper.__name__}", ast.Load()), [left, right], [])


_OVERFLOW = ast.parse("_zlb_power(2, 63)", mode="eval").body


def compile_loop(function: Callable[..., int]) -> Callable[..., tuple[int, int]]:
    """Return a function `find(start, count, stop_flag, place, *params)` that searches for the first hit.

    `find` returns the number of integers before the hit, and the function's result for it. If it raises
    `OverflowError`, `place[0]` is the integer that caused it, counted from `start`. It raises `KernelError`, with the
    reason, if numba cannot compile the function.
    """
    variables = inspect.getclosurevars(function)
    outside = {**variables.builtins, **variables.globals, **variables.nonlocals}
    source = _rewrite(function, outside)
    count = len(inspect.signature(function).parameters)
    names = "".join(f"p{at}, " for at in range(1, count))  # the user's names may be variables of the loop
    loop = LOOP.format(names=names).strip()
    text = f"@compile(boundscheck=True)\n{source}\n\nfunction = {function.__name__}\n\n@compile\n{loop}\n"
    is_cached = all(map(_is_constant, outside.values()))
    path = _write_source(text, repr(sorted(outside.items())) + SOURCE_DIGEST) if is_cached else None
    name = f"zlb_kernel_{hashlib.sha256(text.encode()).hexdigest()[:16]}"
    module = sys.modules[name] = ModuleType(name)  # numba's cached code refers to its module by name
    module.__dict__.update(
        outside,
        **{f"_zlb_{helper.__name__}": helper for helper in HELPERS.values()},
        compile=partial(njit, nogil=True, cache=path is not None),
        peek=peek,
        int64=numba.int64,
    )
    exec(compile(text, path or f"<kernel {function.__name__}>", "exec"), module.__dict__)
    find: Callable[..., tuple[int, int]] = module.find

    def find_or_explain(*arguments: Any) -> tuple[int, int]:
        try:
            return find(*arguments)
        except numba.core.errors.NumbaError as error:
            lines = [line.strip() for line in str(error).splitlines() if line.strip()]
            lines = [line for line in lines if not line.startswith(("Failed in", "File", "During"))] or lines
            why = " ".join(lines[:2]) if lines[0].endswith(":") else lines[0]
            if "<class 'function'>" in why:
                why += ": put @numba.njit before that function"
            raise KernelError(f"numba cannot compile {function.__name__}: {why}") from error

    return find_or_explain


def _rewrite(function: Callable[..., int], outside: Mapping[str, object]) -> str:
    """Return the source of a function with checked arithmetic, without decorators and types."""
    try:
        tree = ast.parse(textwrap.dedent(inspect.getsource(function)))
    except (OSError, SyntaxError):
        raise KernelError(f"the source of {function.__name__} cannot be read: define it in a file") from None
    definition = tree.body[0]
    if not isinstance(definition, ast.FunctionDef):
        raise KernelError(f"{function.__name__} is not a function with a name")
    definition.decorator_list, definition.returns = [], None
    for argument in definition.args.args:
        argument.annotation = None
    definition.body.append(ast.Return(ast.Constant(0)))  # an end without a return is no hit, as in Python
    return ast.unparse(ast.fix_missing_locations(_Rewriter(outside).visit(definition)))


def _write_source(text: str, values: str) -> str | None:
    """Write a program to a file, so that numba caches compiled code beside it. Return None if that is not possible."""
    folder = Path(os.environ.get("ZLB_KERNEL_DIR") or os.environ.get("NUMBA_CACHE_DIR") or "")
    path = folder / f"function-{hashlib.sha256((text + values).encode()).hexdigest()[:16]}.py"
    if folder == Path():
        return None
    try:
        folder.mkdir(parents=True, exist_ok=True)
        if not path.exists():
            with tempfile.NamedTemporaryFile("w", encoding="utf-8", dir=folder, delete=False) as draft:
                draft.write(text)
            Path(draft.name).replace(path)
    except OSError:
        return None
    return str(path)
