"""The functions of `random` for a kernel that needs numba for something else. numba's own would draw other numbers.

Each takes a state of `compiler/twister.py` first. They raise for whatever they do not cover, such as a draw before the
seed, so that Python computes that integer. Importing this module imports numba.
"""

from __future__ import annotations

from typing import Any

import numba
import numpy as np
from numba import njit, types
from numba.extending import overload, register_jitable

from zlb.kernels.functions.compiler import twister
from zlb.kernels.functions.compiler.twister import MASK, WORDS
from zlb.kernels.functions.numba_arithmetic import add, is_beyond, multiply, subtract

for shared in twister.mix, twister.fill_state, twister.draw_word, twister.draw_fraction, twister.draw_bits:
    register_jitable(shared)


def _require_integer(number: Any) -> Any:
    """Return an int64. numba refuses other types, such as floats, which Python treats differently."""
    return number


@overload(_require_integer)
def _overload_require_integer(number: Any) -> Any:
    def convert(number: Any) -> Any:
        if is_beyond(number):
            raise OverflowError("more than 64 bits")
        return numba.int64(number)

    return convert if isinstance(number, types.Integer) else None


@njit
def make_state() -> Any:
    state = np.empty(WORDS + 1, np.int64)
    state[WORDS] = -1
    return state


@njit
def seed(state: Any, a: Any) -> None:
    number = _require_integer(a)
    size = number if number >= 0 else subtract(0, number)
    twister.fill_state(state, size & MASK, size >> 32)


@njit
def _require_seed(state: Any) -> Any:
    if state[WORDS] < 0:
        raise ValueError("no seed")
    return state


@njit
def random(state: Any) -> Any:
    return twister.draw_fraction(_require_seed(state))


@njit
def uniform(state: Any, a: Any, b: Any) -> Any:
    return add(a, multiply(subtract(b, a), random(state)))


@njit
def getrandbits(state: Any, k: Any) -> Any:
    bits = _require_integer(k)
    if not 0 < bits < 64:
        raise OverflowError("no bits, or too many")
    return twister.draw_bits(_require_seed(state), bits)


@njit
def _draw_below(state: Any, limit: Any) -> Any:
    if limit <= 0:
        raise ValueError("an empty range")
    bits = 0
    while limit >> bits:
        bits += 1
    while True:
        drawn = getrandbits(state, bits)
        if drawn < limit:
            return drawn


@njit
def randrange(state: Any, start: Any, stop: Any = None, step: Any = 1) -> Any:
    first, stride = _require_integer(start), _require_integer(step)
    if stop is None:
        return _draw_below(state, first if stride == 1 else 0)
    width = subtract(_require_integer(stop), first)
    count = subtract(0, subtract(0, width) // stride)
    return add(first, multiply(stride, _draw_below(state, count)))


@njit
def randint(state: Any, a: Any, b: Any) -> Any:
    return randrange(state, a, add(_require_integer(b), 1))


@njit
def shuffle(state: Any, x: Any) -> None:
    for at in range(len(x) - 1, 0, -1):
        other = _draw_below(state, at + 1)
        x[at], x[other] = x[other], x[at]
