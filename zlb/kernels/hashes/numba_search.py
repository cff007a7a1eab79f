"""Searches for SHA-256 digests with simple code that numba compiles. To understand zlb's kernels, start here.

The whole message of each integer is hashed. Sections and letters are those of FIPS 180-4. `ZLB_SIMD=numba` selects this
implementation. It shares only constants with the fast one in `search_loop`, so that tests can compare the two.
"""

from collections.abc import Sequence
from typing import Any

import numpy as np
import numpy.typing as npt
from numba import njit

from zlb.kernels.hashes.candidates import Candidates
from zlb.kernels.hashes.encoding import Encoding
from zlb.kernels.hashes.fips180 import SHA256, SHA256_H, SHA256_K
from zlb.kernels.hashes.matching import WordTest
from zlb.kernels.hashes.message_rows import Rows
from zlb.kernels.interface import Pattern

K = np.array(SHA256_K, np.uint32)


@njit(nogil=True, cache=True)
def search(
    message: Any, places: Any, digits: Any, start: Any, count: int, times: int, word: int, tests: Any
) -> Any:
    """Return for each test which of `count` integers from `start` on have a digest with `digest[word] & mask == value`.

    The digits of an integer are written to `places` of the padded message, the least significant one first. Then the
    message is hashed, and the digest again, `times` times in all.
    """
    passed = np.zeros((len(tests), count), np.bool_)
    base = np.uint64(len(digits))
    second = np.zeros(64, np.uint8)
    second[32], second[62] = 0x80, 1  # padding: a one bit, and a length of 256 bits
    for i in range(count):
        n = start + np.uint64(i)
        for place in places:
            message[place] = digits[n % base]
            n //= base
        digest = sha256(message)
        for _ in range(times - 1):
            for at in range(32):
                second[at] = digest[at // 4] >> 24 - 8 * (at % 4)
            digest = sha256(second)
        for number, (mask, value) in enumerate(tests):
            passed[number, i] = digest[word] & mask == value
    return passed


@njit("uint32(uint32, int64)", cache=True)
def rotr(x: Any, n: int) -> Any:
    """Rotate the 32 bits of x to the right by n bits (section 3.2)."""
    return x >> n | x << 32 - n


@njit(cache=True)
def sha256(message: Any) -> Any:
    """Return the digest of a padded message, as eight words of 32 bits (section 6.2)."""
    digest = np.array(SHA256_H, np.uint32)
    w = np.empty(64, np.uint32)
    for block in range(0, len(message), 64):
        for t in range(16):
            w[t] = 0
            for byte in message[block + 4 * t : block + 4 * t + 4]:
                w[t] = w[t] << 8 | byte
        for t in range(16, 64):
            sigma0 = rotr(w[t - 15], 7) ^ rotr(w[t - 15], 18) ^ w[t - 15] >> 3
            sigma1 = rotr(w[t - 2], 17) ^ rotr(w[t - 2], 19) ^ w[t - 2] >> 10
            w[t] = w[t - 16] + sigma0 + w[t - 7] + sigma1
        a, b, c, d, e, f, g, h = [digest[i] for i in range(8)]
        for t in range(64):
            sum0 = rotr(a, 2) ^ rotr(a, 13) ^ rotr(a, 22)
            sum1 = rotr(e, 6) ^ rotr(e, 11) ^ rotr(e, 25)
            t1 = h + sum1 + (e & f ^ ~e & g) + K[t] + w[t]
            t2 = sum0 + (a & b ^ a & c ^ b & c)
            a, b, c, d, e, f, g, h = np.uint32(t1 + t2), a, b, c, np.uint32(d + t1), e, f, g
        digest += np.array((a, b, c, d, e, f, g, h))
    return digest


CALL_BYTES = 1 << 20
"""Bytes that one call hashes, in a few milliseconds. The stop flag is read between calls."""


class NumbaFinder:
    """Finds candidates with `search`; implements `candidates.Finder`."""

    def __init__(
        self, prefixes: Sequence[bytes], encoding: Encoding, digits: int, suffix: bytes, times: int
    ) -> None:
        messages = [prefix + bytes(digits) + suffix for prefix in prefixes]
        self._messages = [message + SHA256.padding(len(message)) for message in messages]
        places = range(len(prefixes[0]), len(prefixes[0]) + digits)
        self._places = np.array(places if encoding.little else places[::-1])
        self._digits = np.frombuffer(encoding.digits, np.uint8)
        self._times = times

    def find(
        self,
        rows: Rows,
        test: WordTest,
        patterns: Sequence[Pattern],
        stop_flag: npt.NDArray[np.uint8],
        enough: int,
    ) -> Candidates:
        messages = [np.array(bytearray(message)) for message in self._messages]
        tests = np.array([test.pattern, *patterns], np.uint32)
        if test.byteorder == "little":
            tests = tests.byteswap()
        passed: list[list[int]] = [[] for _ in tests]
        size = max(1, CALL_BYTES // len(messages[0]))
        for first in range(rows.start, rows.stop, size):
            if stop_flag[0] or len(passed[0]) >= enough:
                return Candidates(first, passed)
            count = min(size, rows.stop - first)
            each = [
                search(
                    message,
                    self._places,
                    self._digits,
                    np.uint64(first),
                    count,
                    self._times,
                    test.word,
                    tests,
                )
                for message in messages
            ]
            for found, match in zip(passed, np.stack(each, axis=-1), strict=True):
                found += ((first - rows.base) * len(messages) + np.flatnonzero(match)).tolist()
        return Candidates(rows.stop, passed)
