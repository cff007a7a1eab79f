"""The functions of `random` for numba, with the numbers that Python draws from a seed. numba's own draws others.

Each takes the state of a Mersenne Twister first. They raise for whatever they do not cover, such as a draw before the
seed, so that Python computes that integer. Importing this module imports numba.
"""

from __future__ import annotations

from typing import Any

import numba
import numpy as np
from numba import njit, types
from numba.extending import overload

from zlb.kernels.functions.numba_arithmetic import add, is_beyond, multiply, subtract

WORDS, OFFSET, MASK = 624, 397, 0xFFFFFFFF
"""A state has `WORDS` words, and then the place of the next one, which is negative until the seed."""
INITIAL = np.random.RandomState(19650218).get_state()[1].astype(np.int64)  # type: ignore[index]
"""The state into which Python mixes a seed."""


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
    low, high = size & MASK, size >> 32
    addends = low, (high + 1 if high else low)
    word = INITIAL[0]
    for at in range(1, WORDS):
        word = ((INITIAL[at] ^ (word ^ word >> 30) * 1664525) + addends[(at - 1) & 1]) & MASK
        state[at] = word
    word = ((state[1] ^ (word ^ word >> 30) * 1664525) + addends[1]) & MASK
    state[1] = word
    for at in range(2, WORDS):
        word = ((state[at] ^ (word ^ word >> 30) * 1566083941) - at) & MASK
        state[at] = word
    state[1] = ((state[1] ^ (word ^ word >> 30) * 1566083941) - 1) & MASK
    state[0], state[WORDS] = 0x80000000, 0


@njit
def _draw_word(state: Any) -> Any:
    """Renew only the word that is drawn, since most kernels draw few after each seed."""
    at = state[WORDS]
    if at < 0:
        raise ValueError("no seed")
    following = (at + 1) % WORDS
    joined = state[at] & 0x80000000 | state[following] & 0x7FFFFFFF
    word = state[(at + OFFSET) % WORDS] ^ joined >> 1 ^ (joined & 1) * 0x9908B0DF
    state[at], state[WORDS] = word, following
    word ^= word >> 11
    word ^= word << 7 & 0x9D2C5680
    word ^= word << 15 & 0xEFC60000
    return word ^ word >> 18


@njit
def random(state: Any) -> Any:
    high = _draw_word(state) >> 5
    low = _draw_word(state) >> 6
    return (high << 26 | low) / 2.0**53


@njit
def uniform(state: Any, a: Any, b: Any) -> Any:
    return add(a, multiply(subtract(b, a), random(state)))


@njit
def getrandbits(state: Any, k: Any) -> Any:
    bits = _require_integer(k)
    if not 0 < bits < 64:
        raise OverflowError("no bits, or too many")
    if bits <= 32:
        return _draw_word(state) >> 32 - bits
    low = _draw_word(state)
    return _draw_word(state) >> 64 - bits << 32 | low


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
