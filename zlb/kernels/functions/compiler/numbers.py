"""Operators on numbers of Python and NumPy. The installed NumPy is asked for the class of each result."""

import operator
from collections.abc import Callable
from dataclasses import replace
from functools import cache, partial
from typing import Any

import numpy as np

from zlb.kernels.functions.compiler import division, floats, integers, library
from zlb.kernels.functions.compiler.code import Cause
from zlb.kernels.functions.compiler.constants import FLOAT_KINDS, INTEGER_KINDS, NUMPY_INTEGERS, lift
from zlb.kernels.functions.compiler.flow import Flow
from zlb.kernels.functions.compiler.integers import ONE, WIDTH_MAX, ZERO
from zlb.kernels.functions.compiler.values import (
    WORD,
    Float,
    Int,
    Value,
    find_limits,
    make_int,
    read_constant,
)

PYTHON_KINDS = (int, bool, float)
BITWISE = {"and_": "and", "or_": "or", "xor": "xor"}
FOLDED_BITS_MAX = 1 << 16
"""Constant powers and shifts are computed when compiling, unless they are longer than this."""


def is_number(value: Value) -> bool:
    return isinstance(value.type, Int | Float)


def read_index(flow: Flow, value: Value, /) -> Value:
    """Return `operator.index(value)`."""
    if not isinstance(value.type, Int) or value.type.kind is np.bool_:
        flow.give_up(f"a {value.type.kind.__name__} where an integer is needed")
    return _rename(value, int)


def test(flow: Flow, number: Value) -> str:
    """Return the condition that a number is not zero."""
    if isinstance(number.type, Int):
        return integers.compare(flow, "ne", number, ZERO)
    return flow.emit(f"fcmp une double {number.parts[0]}, 0.0")


def compare(flow: Flow, name: str, a: Value, b: Value) -> Value:
    kind = _find_result_kind(name, a.type.kind, b.type.kind)
    if isinstance(a.type, Int) and isinstance(b.type, Int):
        for one, other in ((a, b), (b, a)):
            if one.type.kind is np.bool_ and other.type.kind is int:
                integers.require(flow, other, *find_limits(np.int_), "an integer that NumPy cannot convert")
        if flow.findings.plan.has_text and max(a.bounds.width, b.bounds.width) > WORD:
            return _compare_leading_bits(flow, name, integers.demand(flow, a), integers.demand(flow, b), kind)
        return integers.make_bool(flow, integers.compare(flow, name, a, b), kind)
    return integers.make_bool(flow, floats.compare(flow, name, a, b), kind)


def compute(flow: Flow, name: str, a: Value, b: Value) -> Value:
    """Return the result of the function of that name in `operator`."""
    if (folded := _fold(flow, name, a, b)) is not None:
        return folded
    kind = _find_result_kind(name, a.type.kind, b.type.kind)
    if kind in FLOAT_KINDS:
        return _compute_float(flow, name, a, b, kind)
    if kind not in INTEGER_KINDS or (kind is np.bool_ and name not in BITWISE):
        flow.give_up(f"this operator on {a.type.kind.__name__} and {b.type.kind.__name__}")
    if kind in (int, bool):
        return _rename(_compute_integer(flow, name, _rename(a, int), _rename(b, int)), kind)
    a, b = (_convert_operand(flow, one, kind) for one in (a, b))
    return integers.wrap(flow, _compute_integer(flow, name, a, b), kind)


def compute_unary(flow: Flow, name: str, a: Value) -> Value:
    """Return the result of "neg", "pos", "invert" or "abs"."""
    kind = _find_result_kind(name, a.type.kind) if is_number(a) else None
    if kind is None:
        flow.give_up(f"this operator on a {a.type.kind.__name__}")
    if a.type.kind in PYTHON_KINDS and (constant := read_constant(a)) is not None:
        return lift(flow, getattr(operator, name)(constant))
    if name == "pos" or (name == "abs" and kind is np.bool_):
        return _rename(a, kind)
    if kind in FLOAT_KINDS:
        double = (
            flow.emit(f"fneg double {a.parts[0]}")
            if name == "neg"
            else floats.find_magnitude(flow, a.parts[0])
        )
        return Value(a.type, (double,))
    if name == "abs":
        result = integers.find_magnitude(flow, a)
    elif kind is np.bool_:
        result = integers.compute(flow, "sub", ONE, a)
    else:
        result = integers.compute(flow, "sub", ZERO if name == "neg" else make_int(-1), a)
    return result if kind is int else integers.wrap(flow, result, kind)


def convert(flow: Flow, kind: type, number: Value) -> Value:
    """Return `kind(number)`."""
    if not is_number(number):
        flow.give_up(f"{kind.__name__}() of a {number.type.kind.__name__}")
    if kind in FLOAT_KINDS:
        return Value(Float(kind), (floats.to_double(flow, number),))
    if kind in (bool, np.bool_):
        return integers.make_bool(flow, test(flow, number), kind)
    if number.type.kind in NUMPY_INTEGERS and kind is not int:
        return integers.wrap(flow, number, kind)
    if isinstance(number.type, Float):
        constant = read_constant(number)
        is_finite = constant is not None and abs(constant) < np.inf
        number = lift(flow, int(constant or 0)) if is_finite else floats.truncate(flow, number.parts[0])
    return _rename(number, int) if kind is int else _fit(flow, number, kind)


def convert_item(flow: Flow, kind: type, number: Value) -> Value:
    """Convert a number that is stored in an array. Unlike `convert`, this never wraps."""
    if kind in NUMPY_INTEGERS:
        return _fit(flow, convert(flow, int, number), kind)
    return convert(flow, kind, number)


@cache
def _find_result_kind(name: str, *kinds: type) -> Any:
    """Return the class of an operator's result; None if there is no such operator."""
    if name == "invert" and kinds == (bool,):  # deprecated, with a warning
        return int
    try:
        with np.errstate(all="ignore"):
            return type(getattr(operator, name)(*(kind(1) for kind in kinds)))
    except TypeError:
        return None


def _compare_leading_bits(flow: Flow, name: str, a: Value, b: Value, kind: type) -> Value:
    """They usually decide. LLVM then computes the rest of a digest only where they do not."""

    def compare_all(x: Value, y: Value) -> Value:
        return integers.make_bool(flow, integers.compare(flow, name, x, y), kind)

    dropped = make_int(max(0, max(a.bounds.hi, b.bounds.hi).bit_length() - 32))
    x, y = (integers.shift_right(flow, one, dropped) for one in (a, b))
    return flow.choose(
        integers.compare(flow, "eq", x, y), partial(compare_all, a, b), partial(compare_all, x, y)
    )


def _rename(number: Value, kind: type) -> Value:
    renamed = Float(kind) if isinstance(number.type, Float) else replace(number.bounds, kind=kind)
    return Value(renamed, number.parts)


def _fit(flow: Flow, integer: Value, kind: type) -> Value:
    return integers.require(flow, integer, *find_limits(kind), f"an integer that is no {kind.__name__}", kind)


def _convert_operand(flow: Flow, integer: Value, kind: type) -> Value:
    """NumPy 2 refuses a Python integer that the other operand's class cannot hold, and NumPy 1 widens the result."""
    if integer.type.kind is int:
        integer = _fit(flow, integer, kind)
        if _find_result_kind("add", np.uint8, int) is not np.uint8:
            integer = _fit(flow, integer, np.int_)
    return _rename(integer, int)


def _fold(flow: Flow, name: str, a: Value, b: Value) -> Value | None:
    """Let Python compute an operator on two of its own constants."""
    x, y = read_constant(a), read_constant(b)
    if x is None or y is None or a.type.kind not in PYTHON_KINDS or b.type.kind not in PYTHON_KINDS:
        return None
    if name in ("pow", "lshift") and isinstance(x, int) and y * x.bit_length() > FOLDED_BITS_MAX:
        return None
    try:
        result = getattr(operator, name)(a.type.kind(x), b.type.kind(y))
    except (ArithmeticError, ValueError, TypeError) as error:
        flow.give_up(f"an operation that raises {type(error).__name__}", Cause.UNUSUAL)
    if isinstance(result, complex):
        flow.give_up("complex numbers")
    return lift(flow, result)


def _compute_integer(flow: Flow, name: str, a: Value, b: Value) -> Value:
    if name in BITWISE:
        return integers.combine_bits(flow, BITWISE[name], a, b)
    if name in INTEGER_OPERATORS:
        return INTEGER_OPERATORS[name](flow, a, b)
    return integers.compute(flow, name, a, b)


def _raise_integer(flow: Flow, base: Value, exponent: Value) -> Value:
    exponent = integers.demand(flow, exponent)
    exponent = integers.require(flow, exponent, 0, max(0, exponent.bounds.hi), "a negative exponent")
    if integers.find_exponent(base) == 1:
        return integers.shift_left(flow, ONE, exponent)
    constant = read_constant(exponent)
    if constant is None or constant > WIDTH_MAX:
        return flow.inline(library.power, base, exponent)
    result = base if constant else ONE
    for bit in f"{constant:b}"[1:]:
        result = integers.compute(flow, "mul", result, result)
        if bit == "1":
            result = integers.compute(flow, "mul", result, base)
    return result


def _compute_float(flow: Flow, name: str, a: Value, b: Value, kind: type) -> Value:
    if name in floats.INSTRUCTIONS:
        return floats.compute(flow, name, a, b, kind)
    if name != "pow":
        operands = [convert(flow, float, one) for one in (a, b)]
        function = library.divide_floats if name == "floordiv" else library.reduce_float
        return _rename(flow.inline(function, *operands), kind)
    if {a.type.kind, b.type.kind} - {*PYTHON_KINDS, np.float64}:  # NumPy has its own `pow` for these
        flow.give_up(f"a power of {a.type.kind.__name__} and {b.type.kind.__name__}")
    return floats.raise_to(flow, a, b, kind)


INTEGER_OPERATORS: dict[str, Callable[[Flow, Value, Value], Value]] = {
    "lshift": integers.shift_left,
    "rshift": integers.shift_right,
    "floordiv": division.floor_divide,
    "mod": division.take_modulo,
    "pow": _raise_integer,
}
