"""Block headers, Merkle branches and targets. Hashes are in header order, the reverse of how they are displayed."""

import struct
from collections.abc import Iterable
from fractions import Fraction
from hashlib import sha256
from itertools import zip_longest
from typing import NamedTuple

HASHES = 1 << 256
DIFFICULTY_1_TARGET = 0xFFFF << 208
BIP320_MASK = 0x1FFFE000
"""The version bits that miners may roll."""
MERKLE_ROOT = slice(36, 68)


class HeaderTemplate(NamedTuple):
    """What a block template and a Stratum job have in common."""

    previous: bytes
    before: bytes
    after: bytes
    """The coinbase, without its witness, is `before + extranonce + after`."""
    branch: tuple[bytes, ...]
    version: int
    bits: int
    time: int

    def coinbase(self, extranonce: bytes) -> bytes:
        return self.before + extranonce + self.after

    def header(self, extranonce: bytes, nonce: int = 0) -> bytes:
        root = merkle_root(self.coinbase(extranonce), self.branch)
        return struct.pack("<I32s32sIII", self.version, self.previous, root, self.time, self.bits, nonce)

    @property
    def block_target(self) -> int:
        return max(1, (self.bits & 0x7FFFFF) << 8 * (self.bits >> 24) >> 24)


class Solution(NamedTuple):
    """A header that meets a share target, and the extranonce of its coinbase."""

    header: bytes
    extranonce: bytes

    @property
    def value(self) -> int:
        """The hash as the number that is compared with targets."""
        return int.from_bytes(hash256(self.header), "little")

    @property
    def time(self) -> int:
        return int.from_bytes(self.header[68:72], "little")

    @property
    def block_hash(self) -> str:
        return f"{self.value:064x}"


def hash256(data: bytes) -> bytes:
    return sha256(sha256(data).digest()).digest()


def merkle_branch(txids: Iterable[bytes]) -> tuple[bytes, ...]:
    """Return the path from the coinbase to the root, given all other transactions."""
    branch, level = [], list(txids)
    while level:  # each level lacks its first hash, which depends on the coinbase
        branch.append(level[0])
        pairs = zip_longest(level[1::2], level[2::2], fillvalue=level[-1])
        level = [hash256(left + right) for left, right in pairs]
    return tuple(branch)


def merkle_root(coinbase: bytes, branch: Iterable[bytes]) -> bytes:
    root = hash256(coinbase)
    for sibling in branch:
        root = hash256(root + sibling)
    return root


def target_for(difficulty: float) -> int:
    return max(1, min(int(DIFFICULTY_1_TARGET / Fraction(difficulty)), HASHES - 1))


def difficulty_of(value: int) -> float:
    return DIFFICULTY_1_TARGET / max(value, 1)


def expected_hashes(target: int) -> int:
    return max(1, HASHES // (target + 1))
