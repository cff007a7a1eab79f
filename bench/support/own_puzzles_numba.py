"""The first seven kernels of `own_puzzles.py`, written by hand for numba, whose integers wrap."""

from collections.abc import Callable
from typing import Any

from numba import njit, uint32, uint64

from support.own_puzzles import CRC_TABLE


def count_hits(is_hit: Callable[[Any], Any]) -> Any:
    compiled = njit(is_hit)

    def count(stop: int) -> int:
        hits = 0
        for n in range(stop):
            hits += compiled(n)
        return hits

    counter: Any = njit(count)
    return counter


@count_hits
def java_random(n: Any) -> Any:
    seed, bits = (n ^ 0x5DEECE66D) & (2**48 - 1), 0
    for _ in range(4):
        seed = (seed * 0x5DEECE66D + 11) & (2**48 - 1)
        bits |= seed >> 42
    return bits == 0


@count_hits
def splitmix64(n: Any) -> Any:
    z = uint64(n) + uint64(0x9E3779B97F4A7C15)
    z = (z ^ z >> uint64(30)) * uint64(0xBF58476D1CE4E5B9)
    z = (z ^ z >> uint64(27)) * uint64(0x94D049BB133111EB)
    return (z ^ z >> uint64(31)) >> uint64(40) == 0


@count_hits
def fnv32(n: Any) -> Any:
    state = uint32(0x811C9DC5)
    for shift in range(0, 32, 8):
        state = uint32((state ^ n >> shift & 255) * 0x01000193)
    return state >> 8 == 0


@njit
def multiply_modulo(a: Any, b: Any, modulus: Any) -> Any:
    """numba has no 128 bits. A float estimates the quotient, which is enough for a modulus below 2**52."""
    return (a * b - int(float(a) * b / modulus) * modulus) % modulus


@count_hits
def fermat(n: Any) -> Any:
    modulus = 10**12 + 2 * n + 1
    result, base, exponent = 1, 2, modulus - 1
    while exponent:
        if exponent & 1:
            result = multiply_modulo(result, base, modulus)
        base = multiply_modulo(base, base, modulus)
        exponent >>= 1
    return result == 1 and n % 1000 == 0


@count_hits
def collatz(n: Any) -> Any:
    steps = 0
    while n > 1:
        n = 3 * n + 1 if n & 1 else n >> 1
        steps += 1
    return steps > 500


@count_hits
def crc32_table(n: Any) -> Any:
    crc = uint32(0xFFFFFFFF)
    for shift in range(0, 32, 8):
        crc = uint32(CRC_TABLE[(crc ^ n >> shift) & 255] ^ crc >> 8)
    return crc >> 8 == 0


@count_hits
def xorshift32(n: Any) -> Any:
    state = uint32(n)
    for _ in range(4):
        state = uint32(state ^ state << 13)
        state = uint32(state ^ state >> 17)
        state = uint32(state ^ state << 5)
    return state >> 8 == 1
