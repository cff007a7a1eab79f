"""Kernels with strings and hashlib, as users write them. Run as a script, this times one of them beside its rival."""

import base64
import hashlib
import hmac
import json
import random
import statistics
import struct
import sys
import time
import zlib
from collections.abc import Callable
from importlib import import_module
from typing import Any, NamedTuple

import numpy as np

import zlb
from zlb.kernels import load_kernel

BILLION = 10**9
HEADER = bytes(range(76))
TARGET = bytes.fromhex("00000fff" + "ff" * 28)
ALPHABET = "abcdefghijklmnopqrstuvwxyz0123456789"
LEADING = {"match": "leading", "difficulty": 20}
PAIRS = 5
"""Of measurements, in turn. The median of their ratios counts."""


@zlb.kernel
def md5_zeros(n: int) -> bool:
    return hashlib.md5(f"abcdef{n}".encode()).hexdigest().startswith("00000")


@zlb.kernel
def sha256_zeros(n: int) -> bool:
    return hashlib.sha256(f"abcdef{n}".encode()).hexdigest().startswith("00000")


@zlb.kernel
def below_target(n: int) -> bool:
    return int(hashlib.sha256(b"block" + n.to_bytes(8, "big")).hexdigest(), 16) < 2**236


@zlb.kernel
def block_header(n: int) -> bool:
    return hashlib.sha256(hashlib.sha256(HEADER + struct.pack("<I", n)).digest()).digest()[::-1] < TARGET


@zlb.kernel
def magic_hash(n: int) -> bool:
    digest = hashlib.md5(str(n).encode()).hexdigest()
    return digest.startswith("0e") and digest[2:].isdigit()


@zlb.kernel
def stretched(n: int) -> bool:
    text = str(n)
    for _ in range(100):
        text = hashlib.md5(text.encode()).hexdigest()
    return text.startswith("000")


@zlb.kernel
def signed(n: int) -> bool:
    return hmac.new(b"a shared key", str(n).encode(), hashlib.sha256).hexdigest().endswith("00000")


@zlb.kernel
def has_word(n: int) -> bool:
    return "cafe" in hashlib.sha256(str(n).encode()).hexdigest()


@zlb.kernel
def word_in_list(n: int) -> bool:
    letters = []
    while n:
        n, digit = divmod(n, len(ALPHABET))
        letters.append(ALPHABET[digit])
    return hashlib.md5("".join(letters).encode()).hexdigest().startswith("00000")


@zlb.kernel
def palindromes(n: int) -> bool:
    return str(n) == str(n)[::-1] and f"{n:b}" == f"{n:b}"[::-1]


@zlb.kernel
def same_digits(n: int) -> bool:
    return sorted(str(n)) == sorted(str(2 * n))


@zlb.kernel
def seeded(n: int) -> bool:
    random.seed(n)
    return random.randint(0, 999_999) == 123_456


class Block:
    """A toy blockchain's, whose JSON has about 140 bytes and 70 for each payment."""

    def __init__(self, payment_count: int) -> None:
        self.index, self.time, self.previous, self.nonce = 7, 1.7e9 + 0.25, "5e" * 32, 0
        payment = {"sender": "alice-2f9c", "recipient": "bob-77e1a0", "amount": 12.5}
        self.payments = [payment] * payment_count

    def compute_hash(self) -> str:
        return hashlib.sha256(json.dumps(self.__dict__, sort_keys=True).encode()).hexdigest()


SHORT_BLOCK, LONG_BLOCK = Block(1), Block(8)


@zlb.kernel
def short_json(n: int) -> bool:
    SHORT_BLOCK.nonce = n
    return SHORT_BLOCK.compute_hash().startswith("00000")


@zlb.kernel
def long_json(n: int) -> bool:
    LONG_BLOCK.nonce = n
    return LONG_BLOCK.compute_hash().startswith("00000")


@zlb.kernel
def checksum(n: int) -> bool:
    return zlib.crc32(f"abcdef{n}".encode()) & 0xFFFFF == 0


@zlb.kernel
def keccak_zeros(n: int) -> bool:
    return hashlib.new("keccak-256", f"abcdef{n}".encode()).hexdigest().startswith("00000")


@zlb.kernel
def zero_bytes(n: int) -> bool:
    message = HEADER[:21] + n.to_bytes(32) + TARGET
    return hashlib.new("keccak-256", message).digest()[12:].count(0) > 3


@zlb.kernel
def pin_sha256(n: int) -> bool:
    return hashlib.pbkdf2_hmac("sha256", str(n).encode(), b"salt", 1000)[0] == 0


@zlb.kernel
def pin_sha1(n: int) -> bool:
    key = hashlib.pbkdf2_hmac("sha1", str(n).encode(), b"salt", 1000, 32)
    return base64.b64encode(key).startswith(b"A")


@zlb.kernel
def pin_sha512(n: int) -> bool:
    return hashlib.pbkdf2_hmac("sha512", str(n).encode("utf-16-le"), b"salt", 1000)[0] == 0


def count_steps(n: int) -> int:
    if n <= 1:
        return 0
    return 1 + count_steps(3 * n + 1 if n % 2 else n // 2)


@zlb.kernel
def recursive_collatz(n: int) -> bool:
    return count_steps(n) > 400


@zlb.kernel
def wieferich(n: int) -> bool:
    return n > 1 and pow(2, n - 1, n * n) == 1


class Trial(NamedTuple):
    """A kernel, where it is measured, and the built-in search that has the same hits, if there is one."""

    kernel: Any
    start: int = BILLION
    built_in: tuple[str, dict[str, object]] | None = None


TEXT_TRIALS = {
    "md5_zeros": Trial(md5_zeros, built_in=("md5", {"prefix": b"abcdef", **LEADING})),
    "sha256_zeros": Trial(sha256_zeros, built_in=("sha256", {"prefix": b"abcdef", **LEADING})),
    "below_target": Trial(
        below_target, built_in=("sha256", {"prefix": b"block", "encoding": "u64be", **LEADING})
    ),
    "block_header": Trial(
        block_header,
        built_in=("sha256d", {"prefix": HEADER, "encoding": "u32le", "match": "bitcoin", "target": TARGET}),
    ),
    **{one.name: Trial(one) for one in (magic_hash, stretched, signed, has_word, word_in_list)},
    **{one.name: Trial(one) for one in (palindromes, same_digits, seeded, short_json, long_json, checksum)},
}
KEY_TRIALS = {
    "keccak_zeros": Trial(keccak_zeros, built_in=("keccak256", {"prefix": b"abcdef", **LEADING})),
    **{one.name: Trial(one) for one in (zero_bytes, pin_sha256, pin_sha1, pin_sha512)},
}
"""Keccak-256 needs OpenSSL 3.2."""
RECURSION_TRIALS = {"recursive_collatz": Trial(recursive_collatz, 10**7)}
POWER_TRIALS = {"wieferich near 10^9": Trial(wieferich), "wieferich near 10^12": Trial(wieferich, 10**12)}
Searcher = Callable[[int, int], list[int]]


def make_searcher(search: Any) -> Searcher:
    return lambda start, stop: [hit.n for hit in search.search(start, stop, np.zeros(1, np.uint8), stop).hits]


def search_with_gmpy2(start: int, stop: int) -> list[int]:
    powmod = import_module("gmpy2").powmod
    return [n for n in range(start, stop) if powmod(2, n - 1, n * n) == 1]


def measure_rate(search: Searcher, start: int, seconds: float) -> float:
    """Return the integers per CPU second."""
    count = 256
    while True:
        began = time.thread_time()
        search(start, start + count)
        if (used_s := time.thread_time() - began) >= seconds:
            return count / used_s
        count *= 2


def main(name: str, seconds: float) -> None:
    kernel, start, built_in = (TEXT_TRIALS | KEY_TRIALS | RECURSION_TRIALS | POWER_TRIALS)[name]
    began = time.perf_counter()
    ours = make_searcher(kernel.prepare({}))
    ours(start, start + 1)
    figures = {"compiling: s": time.perf_counter() - began}
    rivals: dict[str, Searcher] = {
        "Python": lambda first, stop: list(filter(kernel.function, range(first, stop)))
    }
    if built_in:
        rivals["built-in"] = make_searcher(load_kernel(built_in[0]).prepare(built_in[1]))
    if name in POWER_TRIALS:
        rivals["gmpy2"] = search_with_gmpy2
    measure_rate(ours, start, 0.1)  # widens its arithmetic
    for rival, theirs in rivals.items():
        stop = start + (10**7 if rival == "built-in" else 3000)
        if ours(start, stop) != theirs(start, stop):
            raise SystemExit(f"the hits of {name} differ from those of {rival}")
        rates = [[measure_rate(one, start, seconds / PAIRS) for one in (ours, theirs)] for _ in range(PAIRS)]
        figures["M/s"] = statistics.median(own for own, _ in rates) / 1e6
        figures[f"zlb / {rival}"] = statistics.median(own / other for own, other in rates)
    print(json.dumps(figures))


if __name__ == "__main__":
    main(sys.argv[1], float(sys.argv[2]))
