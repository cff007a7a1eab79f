"""Leaves an integer to Python where numba is known to give another text or value.

Each function returns what Python would, or raises `OverflowError` when it is compiled. The argument's type decides, and
the rest of the kernel still compiles. Importing this module imports numba.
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


represent = njit(_leave_text)
"""Stands for `repr`. numba quotes strings differently, and cannot tell Python's integers from NumPy's."""


def invert(a: Any) -> Any:
    """Return `~a`. numba cannot tell `bool`, for which that is an integer, from NumPy's."""
    return ~a


@overload(invert)
def _invert(a: Any) -> Any:
    return _leave if isinstance(a, types.Boolean) else invert


def require_order(a: Any) -> Any:
    """Return an iterable. numba's sets have another order than Python's."""
    return a


@overload(require_order)
def _require_order(a: Any) -> Any:
    def check(a: Any) -> Any:
        leave_if(len(a) > 1)
        return a

    return check if isinstance(a, types.Set) else _keep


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


def require_fit(result: Any, a: Any, b: Any) -> Any:
    """Return the result of an operator. numba computes with 64 bits where NumPy would wrap a narrower integer."""
    return result


@overload(require_fit)
def _require_fit(result: Any, a: Any, b: Any) -> Any:
    narrow = [one.name for one in (a, b) if _is_narrow(one)]
    if not narrow or not isinstance(result, types.Integer):
        return require_fit
    limits = np.iinfo(np.result_type(*narrow))
    least, most = int(limits.min), int(limits.max)

    def check(result: Any, a: Any, b: Any) -> Any:
        leave_if(not least <= result <= most)
        return result

    return check


@njit
def compute_narrow(operator: Any, a: Any, b: Any) -> Any:
    return require_fit(operator(a, b), a, b)


@njit
def update_narrow(operator: Any, owner: Any, a: Any, b: Any) -> Any:
    return require_fit(operator(owner, a, b), a, b)
