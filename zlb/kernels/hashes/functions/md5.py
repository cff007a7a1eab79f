"""MD5, written as in section 3.4 of RFC 1321, for the operations that `fips180` uses. Its words are little-endian."""

from collections.abc import Collection
from math import sin
from typing import Any

from zlb.kernels.hashes.functions.hash_function import BLOCK_WORDS, HashFunction, State, rotl

MD5_T = tuple(int(2**32 * abs(sin(t))) for t in range(1, 65))
MD5_H = (0x67452301, 0xEFCDAB89, 0x98BADCFE, 0x10325476)
SHIFTS = ((7, 12, 17, 22), (5, 9, 14, 20), (4, 11, 16, 23), (6, 10, 15, 21))
"""By how many bits each step rotates, for each round of 16 steps."""
ORDER = ((1, 0), (5, 1), (3, 5), (7, 0))
"""For each round, a and b: step t uses word (a t + b) mod 16 of the block."""


def find_word(t: int) -> int:
    """Return the number of the block's word that step t uses."""
    factor, first = ORDER[t // BLOCK_WORDS]
    return (factor * t + first) % BLOCK_WORDS


def find_last_step(words: Collection[int]) -> int:
    """Return the last step that uses any of these words."""
    return next(t for t in reversed(range(len(MD5_T))) if find_word(t) in words)


def md5_schedule(_ops: Any, w: Any, t: int) -> Any:
    """Return the word of the block that step t uses."""
    return w[find_word(t)]


def md5_step(ops: Any, state: State, kw: Any, t: int) -> State:
    """Return the working variables after step t. `kw` is T[t] plus the step's word of the block."""
    a, b, c, d = state
    f = _mix(ops, b, c, d, t)
    return d, ops.add(b, rotl(ops, ops.add(a, kw, f), SHIFTS[t // BLOCK_WORDS][t % 4])), b, c


def undo_step(e: Any, state: State, kw: Any, t: int) -> State:
    """The inverse of `md5_step`, for a `PartialEvaluator`."""
    d, result, b, c = state
    total = e.rotr(e.apply("subtract", result, b), SHIFTS[t // BLOCK_WORDS][t % 4])
    return e.apply("subtract", total, e.add(kw, _mix(e, b, c, d, t))), b, c, d


def _mix(ops: Any, b: Any, c: Any, d: Any, t: int) -> Any:
    """F, G, H or I."""
    match t // BLOCK_WORDS:
        case 0:
            return ops.ch(b, c, d)
        case 1:
            return ops.ch(d, b, c)
        case 2:
            return ops.parity(b, c, d)
        case _:
            return ops.parity(c, ops.ch(d, b, 0xFFFFFFFF), 0)  # c xor (b or not d)


MD5 = HashFunction("md5", MD5_H, MD5_T, md5_schedule, md5_step, repeats=False, byteorder="little", streams=3)
"""Three streams, as each step needs the result of the one before it: they take half the time of one (AVX2, Zen 3)."""
