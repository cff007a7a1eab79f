"""Leaves an integer to Python where numba is known to give another text or value.

Each function returns what Python would, or raises `OverflowError` when it is compiled. The argument's type decides, and
the rest of the kernel still compiles. Importing this module imports numba.

What only may differ, such as a result that follows the order of a set, has no guard: Python would slow the many kernels
that numba computes correctly. `numba_prospects.explain_doubt` warns instead.
"""

from __future__ import annotations

import math
from typing import Any

import numpy as np
from numba import njit, types
from numba.extending import overload

from zlb.kernels.functions.numba_arithmetic import FLOAT_INTEGER_MAX

NEAR_TIE = 2.0**-10
"""Far more than the error of scaling a number that stays below `SCALED_MAX`."""
SCALED_MAX = 2.0**40


@njit
def leave_if(condition: Any) -> None:
    if condition:
        raise OverflowError("numba would differ")


def _keep(a: Any) -> Any:
    return a


def _leave(a: Any) -> Any:
    leave_if(True)
    return a


def make_text(a: Any) -> Any:
    """Return `str(a)`. For floats and containers, numba's returns the name of the type."""
    return str(a)


@overload(make_text)
def _make_text(a: Any) -> Any:
    is_exact = isinstance(a, types.Integer | types.Boolean | types.UnicodeType | types.StringLiteral)
    return make_text if is_exact else _leave_text


def _leave_text(a: Any) -> Any:
    leave_if(True)
    return ""


def represent(a: Any) -> Any:
    """Return `repr(a)`. numba quotes strings differently."""
    return repr(a)


@overload(represent)
def _represent(a: Any) -> Any:
    def convert(a: Any) -> Any:
        return str(a)

    return convert if isinstance(a, types.Integer | types.Boolean) else _leave_text


def invert(a: Any) -> Any:
    """Return `~a`. For a `bool` that is an integer, but numba negates it as NumPy does."""
    return ~a


@overload(invert)
def _invert(a: Any) -> Any:
    return _leave if isinstance(a, types.Boolean) else invert


def require_word(a: Any) -> Any:
    """Return a number that is about to be rounded to an integer, which numba would wrap."""
    return a


@overload(require_word)
def _require_word(a: Any) -> Any:
    def check(a: Any) -> Any:
        leave_if(not abs(a) < 2.0**63)
        return a

    return check if isinstance(a, types.Float) else _keep


def require_exact(a: Any, other: Any) -> Any:
    """Return an argument of `min` or `max`. If the other one is a float, numba converts an integer."""
    return a


@overload(require_exact)
def _require_exact(a: Any, other: Any) -> Any:
    is_converted = isinstance(a, types.Integer) and isinstance(other, types.Float)

    def check(a: Any, other: Any) -> Any:
        leave_if(not -FLOAT_INTEGER_MAX <= a <= FLOAT_INTEGER_MAX)
        return a

    return check if is_converted else require_exact


@njit
def find_least(a: Any, b: Any) -> Any:
    return min(require_exact(a, b), require_exact(b, a))


@njit
def find_greatest(a: Any, b: Any) -> Any:
    return max(require_exact(a, b), require_exact(b, a))


@njit
def round_to_digits(a: Any, digits: Any) -> Any:
    """Return `round(a, digits)`. numba scales the number first, which may turn it into a tie."""
    scaled = abs(a) * 10.0**digits
    leave_if(not scaled < SCALED_MAX or abs(scaled - math.floor(scaled) - 0.5) < NEAR_TIE)
    return round(a, digits)


def _is_narrow(a: Any) -> bool:
    return (
        isinstance(a, types.Integer)
        and a not in (types.int64, types.uint64)
        and not isinstance(a, types.Literal)
    )


def widen(a: Any) -> Any:
    """Return the result of `int`, to which numba gives the type of the argument."""
    return a


@overload(widen)
def _widen(a: Any) -> Any:
    def convert(a: Any) -> Any:
        return np.int64(a)

    return convert if _is_narrow(a) else _keep


def wrap(result: Any, has_constant: Any, a: Any, b: Any) -> Any:
    """Return the result of an operator. numba computes with 64 bits where NumPy would wrap a narrower integer.

    A variable of 64 bits may be NumPy's, with which nothing wraps. So only constants count as Python's integers.
    """
    return result


@overload(wrap)
def _wrap(result: Any, has_constant: Any, a: Any, b: Any) -> Any:
    names = [one.name for one in (a, b) if _is_narrow(one)]
    if not names or not isinstance(result, types.Integer):
        return wrap
    narrow, wide = np.result_type(*names).type, np.dtype(result.name).type
    are_both_narrow = len(names) == 2

    def convert(result: Any, has_constant: Any, a: Any, b: Any) -> Any:
        return wide(narrow(result)) if are_both_narrow or has_constant else result

    return convert


@njit
def compute_narrow(has_constant: Any, operator: Any, a: Any, b: Any) -> Any:
    return wrap(operator(a, b), has_constant, a, b)


@njit
def update_narrow(has_constant: Any, operator: Any, owner: Any, a: Any, b: Any) -> Any:
    return wrap(operator(owner, a, b), has_constant, a, b)
