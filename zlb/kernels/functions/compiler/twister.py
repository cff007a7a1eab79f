"""The module `random` after a seed, in the Python that the compiler translates. It draws Python's numbers."""

import math
import operator
from typing import Any

import numpy as np

from zlb.kernels.functions.compiler.library import MISSING, unsupported

WORDS, OFFSET, MASK = 624, 397, 0xFFFFFFFF
"""A state of the Mersenne Twister has `WORDS` words, and then the place of the next one."""


def _list_initial() -> Any:
    words = [19650218]
    for at in range(1, WORDS):
        words.append((1812433253 * (words[-1] ^ words[-1] >> 30) + at) & MASK)
    return np.array(words, np.int64)


INITIAL = _list_initial()
"""The state into which Python mixes a seed."""


def mix(own: Any, before: Any, factor: Any, addend: Any) -> Any:
    return ((own ^ (before ^ before >> 30) * factor) + addend) & MASK


def fill_state(state: Any, low: Any, high: Any) -> None:
    """Seed with two words. The first of Python's two passes is computed twice, which is faster than storing it."""
    odd = high + 1 if high else low
    first = word = mix(int(INITIAL[1]), int(INITIAL[0]), 1664525, low)
    for at in range(2, WORDS):
        word = mix(int(INITIAL[at]), word, 1664525, low if at & 1 else odd)
    second = mixed = mix(first, word, 1664525, odd)
    word = first
    for at in range(2, WORDS):
        word = mix(int(INITIAL[at]), word, 1664525, low if at & 1 else odd)
        mixed = mix(word, mixed, 1566083941, -at)
        state[at] = mixed
    state[0], state[1], state[WORDS] = 0x80000000, mix(second, mixed, 1566083941, -1), 0


def draw_word(state: Any) -> Any:
    """Renew only the word that is drawn, since most kernels draw few after each seed."""
    at = int(state[WORDS])
    following = at + 1 if at < WORDS - 1 else 0
    far = at + OFFSET if at < WORDS - OFFSET else at + OFFSET - WORDS
    joined = int(state[at]) & 0x80000000 | int(state[following]) & 0x7FFFFFFF
    word = int(state[far]) ^ joined >> 1 ^ (joined & 1) * 0x9908B0DF
    state[at], state[WORDS] = word, following
    word ^= word >> 11
    word ^= word << 7 & 0x9D2C5680
    word ^= word << 15 & 0xEFC60000
    return word ^ word >> 18


def draw_fraction(state: Any) -> Any:
    high = draw_word(state) >> 5
    return (high << 26 | draw_word(state) >> 6) / 2.0**53


def draw_bits(state: Any, bits: Any) -> Any:
    """`bits` is from 1 to 64."""
    if bits <= 32:
        return draw_word(state) >> 32 - bits
    low = draw_word(state)
    return (draw_word(state) >> 64 - bits) << 32 | low


class Random:
    """Stands for `random.Random`. One of these also stands for a global generator that the kernel seeds."""

    _state: Any = None
    """Until the seed, so that a draw gives up."""

    def __init__(self, x: Any = None) -> None:
        if x is not None:
            self.seed(x)

    def seed(self, a: Any = None) -> None:
        if not isinstance(a, int) or abs(a) >= 2**64:
            unsupported("a seed that is no integer of 64 bits")
        require_text()
        if self._state is None:
            self._state = np.zeros(WORDS + 1, np.uint32)
        fill_state(self._state, abs(a) & MASK, abs(a) >> 32 & MASK)

    def random(self) -> Any:
        return draw_fraction(self._state)

    def uniform(self, a: Any, b: Any) -> Any:
        return a + (b - a) * self.random()

    def getrandbits(self, k: Any, /) -> Any:
        if type(k) is not int or k <= 0:
            unsupported("this number of random bits")
        if k <= 64:
            return draw_bits(self._state, k)
        total = 0
        for at in range(0, k, 32):
            total |= draw_bits(self._state, min(32, k - at)) << at
        return total

    def randrange(self, start: Any, stop: Any = None, step: Any = MISSING) -> Any:
        first = operator.index(start)
        if stop is None:
            return self._draw_below(first if step is MISSING else 0)
        stride = 1 if step is MISSING else operator.index(step)
        return first + stride * self._draw_below(-((first - operator.index(stop)) // stride))

    def randint(self, a: Any, b: Any) -> Any:
        return self.randrange(a, b + 1)

    def choice(self, seq: Any) -> Any:
        return seq[self._draw_below(len(seq))]

    def choices(self, population: Any, *, k: Any = 1) -> Any:
        size = float(len(population))
        return [population[math.floor(self.random() * size)] for _ in range(k)]

    def shuffle(self, x: Any) -> None:
        if type(x) is not list and x.ndim > 1:
            unsupported("shuffling the rows of an array")
        for at in range(len(x) - 1, 0, -1):
            other = self._draw_below(at + 1)
            x[at], x[other] = x[other], x[at]

    def sample(self, population: Any, k: Any) -> Any:
        size = len(population)
        if (
            type(population) not in (list, tuple, range, str, bytes)
            or type(k) is not int
            or not 0 <= k <= size
        ):
            raise ValueError
        drawn = []
        if size <= 21 + (4 ** math.ceil(math.log(k * 3, 4)) if k > 5 else 0):
            pool = list(population)
            for at in range(k):
                other = self._draw_below(size - at)
                drawn.append(pool[other])
                pool[other] = pool[size - at - 1]
            return drawn
        while len(drawn) < k:
            other = self._draw_below(size)
            if other not in drawn:
                drawn.append(other)
        return [population[other] for other in drawn]

    def _draw_below(self, limit: Any) -> Any:
        if limit <= 0:
            raise ValueError
        while True:
            drawn = self.getrandbits(limit.bit_length())
            if drawn < limit:
                return drawn


def require_text() -> None:
    """Give up in a kernel's first code. It is defined in `intrinsics.py`."""
