"""MD5, written as in section 3.4 of RFC 1321, for the operations that `fips180` uses. Its words are little-endian."""

from math import sin
from typing import Any

from zlb.kernels.hashes.hash_function import BLOCK_WORDS, HashFunction, State, rotl

MD5_T = tuple(int(2**32 * abs(sin(t))) for t in range(1, 65))
MD5_H = (0x67452301, 0xEFCDAB89, 0x98BADCFE, 0x10325476)
SHIFTS = ((7, 12, 17, 22), (5, 9, 14, 20), (4, 11, 16, 23), (6, 10, 15, 21))
"""By how many bits each step rotates, for each round of 16 steps."""
ORDER = ((1, 0), (5, 1), (3, 5), (7, 0))
"""For each round, a and b: step t uses word (a t + b) mod 16 of the block."""


def md5_schedule(_ops: Any, w: Any, t: int) -> Any:
    """Return the word of the block that step t uses."""
    factor, first = ORDER[t // BLOCK_WORDS]
    return w[(factor * t + first) % BLOCK_WORDS]


def md5_step(ops: Any, state: State, kw: Any, t: int) -> State:
    """Return the working variables after step t. `kw` is T[t] plus the step's word of the block."""
    a, b, c, d = state
    match t // BLOCK_WORDS:
        case 0:
            f = ops.ch(b, c, d)
        case 1:
            f = ops.ch(d, b, c)
        case 2:
            f = ops.parity(b, c, d)
        case _:
            f = ops.parity(c, ops.ch(d, b, 0xFFFFFFFF), 0)  # c xor (b or not d)
    return d, ops.add(b, rotl(ops, ops.add(a, kw, f), SHIFTS[t // BLOCK_WORDS][t % 4])), b, c


MD5 = HashFunction("md5", MD5_H, MD5_T, md5_schedule, md5_step, repeats=False, byteorder="little", streams=3)
"""Three streams, as each step needs the result of the one before it: they take half the time of one (AVX2, Zen 3)."""
