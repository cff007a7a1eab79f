"""Kernels that take a mask or three ranges, against the same kernels with the integer split by hand.

Both search the same candidates on one thread, in turns. Each figure is the median ratio of their CPU times.
"""

import hashlib
import statistics
import string
import time
from functools import partial
from typing import Any

import click
import numpy as np
from support import common

import zlb
from zlb.kernels.function_kernel import FunctionKernel
from zlb.search.candidate_params import add_mask, add_ranges

TURNS = 15
PRINTABLE = string.ascii_letters + string.digits + " " + string.punctuation


def spell(n: int) -> bytes:
    head = PRINTABLE[n // 81450625 % 95] + PRINTABLE[n // 857375 % 95] + PRINTABLE[n // 9025 % 95]
    return (head + PRINTABLE[n // 95 % 95] + PRINTABLE[n % 95]).encode()


@zlb.kernel
def cubes(a: int, b: int, c: int) -> bool:
    return a**3 + b**3 + c**3 == 29


@zlb.kernel
def cubes_by_hand(n: int) -> bool:
    a, b, c = n // 1002001 % 1001 - 500, n // 1001 % 1001 - 500, n % 1001 - 500
    return a**3 + b**3 + c**3 == 29


@zlb.kernel
def bricks(a: int, b: int, c: int) -> bool:
    return (a * a + b * b) % 1009 == 1 and (a * a + c * c) % 1013 == 1


@zlb.kernel
def bricks_by_hand(n: int) -> bool:
    a, b, c = 1 + 2 * (n // 25000000 % 5000), 20000 - 4 * (n // 5000 % 5000), 3 * (n % 5000)
    return (a * a + b * b) % 1009 == 1 and (a * a + c * c) % 1013 == 1


@zlb.kernel
def letters(word: str) -> bool:
    return hashlib.md5(word.encode()).hexdigest().startswith("00000")


@zlb.kernel
def letters_by_hand(n: int) -> bool:
    word = ""
    for _ in "1234567":  # which the compiler unrolls
        word = chr(97 + n % 26) + word
        n //= 26
    return hashlib.md5(word.encode()).hexdigest().startswith("00000")


@zlb.kernel
def printable(word: bytes) -> bool:
    return hashlib.sha256(b"salt" + word).digest()[:3] == bytes(3)


@zlb.kernel
def printable_by_hand(n: int) -> bool:
    word = spell(n)
    return hashlib.sha256(b"salt" + word).digest()[:3] == bytes(3)


@zlb.kernel
def checksum(word: bytes) -> bool:
    total = 2166136261
    for code in word:
        total = (total ^ code) * 16777619 & 0xFFFFFFFF
    return total < 4096


@zlb.kernel
def checksum_by_hand(n: int) -> bool:
    total = 2166136261
    for code in spell(n):
        total = (total ^ code) * 16777619 & 0xFFFFFFFF
    return total < 4096


CASES: dict[str, tuple[FunctionKernel, dict[str, object], FunctionKernel]] = {
    "cubes": (cubes, add_ranges(cubes, {}, [range(-500, 501)] * 3), cubes_by_hand),
    "steps": (
        bricks,
        add_ranges(bricks, {}, [range(1, 10000, 2), range(20000, 0, -4), range(0, 15000, 3)]),
        bricks_by_hand,
    ),
    "md5": (letters, add_mask(letters, {"mask": "?l" * 7}), letters_by_hand),
    "sha256": (printable, add_mask(printable, {"mask": "?a" * 5}), printable_by_hand),
    "fnv": (checksum, add_mask(checksum, {"mask": "?a" * 5}), checksum_by_hand),
}


def measure(search: Any, count: int) -> tuple[float, list[zlb.Hit]]:
    """Return the CPU time and the hits of the first integers."""
    began_s = time.thread_time()
    found = search.search(0, count, np.zeros(1, np.uint8), count)
    return time.thread_time() - began_s, list(found.hits)


def compare(name: str, count: int) -> dict[str, float]:
    kernel, params, twin = CASES[name]
    mapped, by_hand = kernel.prepare(params), twin.prepare({})
    ratios, rates = [], []
    for _ in range(TURNS):
        mapped_s, hits = measure(mapped, count)
        by_hand_s, twin_hits = measure(by_hand, count)
        if hits != twin_hits or mapped.warnings or by_hand.warnings:
            raise click.ClickException(f"{name}: the hits differ, or a kernel is not compiled")
        ratios.append(by_hand_s / mapped_s)
        rates.append(count / mapped_s / 1e6)
    return {f"{name}: M/s": statistics.median(rates), f"{name}: / by hand": statistics.median(ratios)}


@click.command(help=__doc__)
@click.argument("parts", nargs=-1, type=click.Choice(list(CASES)))
@common.options(rounds=3, seconds=0.1, of="Of a turn at 100 million candidates per second.")
def main(parts: tuple[str, ...], rounds: int, seconds: float, save: bool) -> None:
    count = max(1, int(seconds * 1e8))
    found = common.measure_parts({name: partial(compare, name, count) for name in CASES}, parts, rounds)
    common.print_figures(found)
    if save:
        common.record("candidates", {"rounds": rounds, "seconds": seconds}, found)


if __name__ == "__main__":
    main()
