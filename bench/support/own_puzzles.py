"""Kernels as users write them. Run as a script, this times one of them with whichever zlb is on the path."""

import json
import random
import sys
import time
import zlib
from collections.abc import Callable
from typing import Any

import numpy as np
import psutil

import zlb

MASK = 2**64 - 1
CRC_TABLE = np.array([zlib.crc32(bytes([byte]), 0xFFFFFFFF) ^ 0xFFFFFFFF for byte in range(256)], np.uint32)
WITH_TWINS = ("java_random", "splitmix64", "fnv32", "fermat", "collatz", "crc32_table", "xorshift32")
"""Those of `own_puzzles.c`."""
WARM_UP_S = 0.5
"""A search widens its arithmetic within this time."""


@zlb.kernel
def java_random(n: int) -> int:
    seed, bits = (n ^ 0x5DEECE66D) & (2**48 - 1), 0
    for _ in range(4):
        seed = (seed * 0x5DEECE66D + 11) & (2**48 - 1)
        bits |= seed >> 42
    return bits == 0


@zlb.kernel
def splitmix64(n: int) -> int:
    z = (n + 0x9E3779B97F4A7C15) & MASK
    z = (z ^ z >> 30) * 0xBF58476D1CE4E5B9 & MASK
    z = (z ^ z >> 27) * 0x94D049BB133111EB & MASK
    return (z ^ z >> 31) >> 40 == 0


@zlb.kernel
def fnv32(n: int) -> int:
    state = 0x811C9DC5
    for shift in range(0, 32, 8):
        state = (state ^ n >> shift & 255) * 0x01000193 % 2**32
    return state >> 8 == 0


@zlb.kernel
def fermat(n: int) -> int:
    modulus = 10**12 + 2 * n + 1
    result, base, exponent = 1, 2, modulus - 1
    while exponent:
        if exponent & 1:
            result = result * base % modulus
        base = base * base % modulus
        exponent >>= 1
    return result == 1 and n % 1000 == 0


@zlb.kernel
def collatz(n: int) -> int:
    steps = 0
    while n > 1:
        n = n // 2 if n % 2 == 0 else 3 * n + 1
        steps += 1
    return steps > 500


@zlb.kernel
def crc32_table(n: int) -> int:
    crc = 0xFFFFFFFF
    for shift in range(0, 32, 8):
        crc = CRC_TABLE[(crc ^ n >> shift & 255) & 255] ^ crc >> 8
    return crc >> 8 == 0


@zlb.kernel
def xorshift32(n: int) -> int:
    state = np.uint32(n & 0xFFFFFFFF)
    for _ in range(4):
        state ^= state << np.uint32(13)
        state ^= state >> np.uint32(17)
        state ^= state << np.uint32(5)
    return bool(state >> np.uint32(8) == 1)


@zlb.kernel
def trial_division(n: int) -> int:
    number, divisor = 10**9 + n, 2
    while divisor * divisor <= number:
        if number % divisor == 0:
            return False
        divisor += 1
    return n % 1000 == 7


@zlb.kernel
def digit_sum(n: int) -> int:
    total = 0
    while n:
        total += n % 10
        n //= 10
    return total == 3


@zlb.kernel
def negative_divisors(n: int) -> int:
    return n % -7 + n // -1000 % -1009 + n % (-3 - n % 997) == -1990


@zlb.kernel
def shuffle(n: int) -> int:
    deck, state = np.arange(52), n
    for last in range(51, 0, -1):
        state = (state * 1103515245 + 12345) % 2**31
        other = state % (last + 1)
        deck[last], deck[other] = deck[other], deck[last]
    return bool(deck[0] == 1 and deck[1] == 2 and deck[2] == 3)


@zlb.kernel
def queue(n: int) -> bool:
    waiting, total = [n], 0
    for _ in range(400):
        first = waiting.pop(0)
        total ^= first
        waiting.append(first * 2 + 1)
        waiting.append(first + 3)
    return total == 5


@zlb.kernel
def overflowing(n: int) -> int:
    """Makes an array, and then exceeds the widest integers."""
    deck = np.arange(52)
    return (n + 2**62) ** 9 % 1_000_003 == int(deck[n % 52]) + 2**20


@zlb.kernel
def palindrome(n: int) -> bool:
    return str(n) == str(n)[::-1]


@zlb.kernel
def truncatable(n: int) -> bool:
    """Text, and then a loop whose length varies greatly."""
    if "0" in str(n) or n < 2:
        return False
    divisor = 2
    while divisor * divisor <= n:
        if n % divisor == 0:
            return False
        divisor += 1
    return str(n)[0] == "7"


@zlb.kernel
def seeded(n: int) -> bool:
    random.seed(n)
    total = 0
    for _ in range(100):
        total += random.randint(1, 6)
    return total > 400


def measure_rate(count_hits: Callable[[int], int], seconds: float) -> tuple[float, int, int]:
    """Return the integers per CPU second of a function that searches from 0, its last stop, and the hits there."""
    stop = 256
    while True:
        began = time.thread_time()
        hits = count_hits(stop)
        if (used_s := time.thread_time() - began) >= seconds:
            return stop / used_s, stop, hits
        stop *= 2


def make_counter(search: Any) -> Callable[[int], int]:
    return lambda stop: len(search.search(0, stop, np.zeros(1, np.uint8), stop).hits)


def main(name: str, seconds: float, leak_count: int = 0) -> None:
    began = time.perf_counter()
    count_hits = make_counter(globals()[name].prepare({}))
    count_hits(1)
    figures: dict[str, float] = {"start_s": time.perf_counter() - began}
    if seconds:
        measure_rate(count_hits, WARM_UP_S)
        figures["rate"], figures["stop"], figures["hits"] = measure_rate(count_hits, seconds)
    before = psutil.Process().memory_info().rss
    count_hits(max(1, leak_count))
    print(json.dumps(figures | {"grown_mb": (psutil.Process().memory_info().rss - before) / 1e6}))


if __name__ == "__main__":
    main(sys.argv[1], float(sys.argv[2]), *map(int, sys.argv[3:]))
