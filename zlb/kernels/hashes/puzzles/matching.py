"""Rules that decide which digests are hits: those with zeros at one end, within a bound, or with given digits.

Each rule is one inequality, `(digest ^ value) & mask <= limit`, with the digest read as a number:

    rule                     read as         value      mask       limit
    d trailing zero bits     big-endian      0          2^d - 1    0
    d leading zero bits      big-endian      0          all        2^(bits-d) - 1
    leading, target T        big-endian      0          all        T
    d bits, Bitcoin order    little-endian   0          all        2^(bits-d) - 1
    Bitcoin, target T        little-endian   0          all        T
    at least A               big-endian      all ones   all        2^bits - 1 - A
    at least A, Bitcoin      little-endian   all ones   all        2^bits - 1 - A
    digest D, or part of it  big-endian      D          given bits 0

A `DigestList` is the one test of another kind. A search first tests only one word of 32 bits: `Rule.word_test`.
"""

import re
from collections.abc import Iterable
from itertools import repeat
from typing import Literal, NamedTuple

from msgspec import Struct

from zlb.kernels.interface import KernelError, Pattern

ByteOrder = Literal["big", "little"]
MATCHES = ("trailing", "leading", "bitcoin")
WORD_BYTES = 4
DIGESTS_MAX = 2000
"""The longest list. So many SHA-512 digests fit one message to a peer."""
NOWHERE = Pattern(0, 1)
"""Matches no word, because its value lies outside the mask."""


class WordTest(NamedTuple):
    """A quick test that every hit passes: word number `word` of the digest, counted from 0, must match `pattern`.

    The word is read as a number in the given byte order.
    """

    word: int
    byteorder: ByteOrder
    pattern: Pattern
    listed: frozenset[int] = frozenset()
    """If not empty, the word must be one of these instead, and `pattern` is `NOWHERE`."""

    def passes(self, digest: bytes) -> bool:
        """Return whether a digest passes the test."""
        word = self.word_of(digest)
        return word in self.listed or word & self.pattern.mask == self.pattern.value

    def word_of(self, digest: bytes) -> int:
        """Return the word of the digest that is tested."""
        at = self.word * WORD_BYTES
        return int.from_bytes(digest[at : at + WORD_BYTES], self.byteorder)


class Rule(Struct, frozen=True):
    """Accepts a digest of `bits` bits if `(digest ^ value) & mask <= limit`, read as a number in `byteorder`."""

    byteorder: ByteOrder
    mask: int
    limit: int
    value: int = 0
    bits: int = 256
    tested: tuple[int, ByteOrder] | None = None
    """The word and the byte order of `word_test`, if they must not change with the limit. Samples depend on them."""

    @property
    def digest(self) -> bytes | None:
        """The only digest that is accepted; None if there are more."""
        is_exact = not self.limit and self.mask == 2**self.bits - 1
        return self.value.to_bytes(self.bits // 8, self.byteorder) if is_exact else None

    def accepts(self, digest: bytes) -> bool:
        """Return whether a digest is a hit."""
        return (int.from_bytes(digest, self.byteorder) ^ self.value) & self.mask <= self.limit

    def accept_each(self, digests: Iterable[bytes]) -> list[bool]:
        """Like `accepts` for each digest, in half the time."""
        value, mask, limit = self.value, self.mask, self.limit
        numbers = map(int.from_bytes, digests, repeat(self.byteorder))
        return [(number ^ value) & mask <= limit for number in numbers]

    def tests_per_hit(self) -> float:
        """Return how many random digests there are for each one that is accepted, on average."""
        return 2.0 ** self.mask.bit_count() / (self.limit + 1)

    def word_test(self) -> WordTest:
        """Return a test of one word that rejects most digests, and never a hit.

        Above the highest bit of `limit`, all hits have the same bits under the mask. The word with the most of these
        bits is tested; of several, the last, as it takes the fewest rounds to compute. The byte order is such that they
        are high bits: patterns of low bits then select as many samples among hits as elsewhere.
        """
        fixed = self.mask >> self.limit.bit_length() << self.limit.bit_length()
        masks, values = (
            number.to_bytes(self.bits // 8, self.byteorder) for number in (fixed, self.value & fixed)
        )
        words = range(0, len(masks), WORD_BYTES)
        at = max(words, key=lambda at: (int.from_bytes(masks[at : at + WORD_BYTES]).bit_count(), at))
        if self.tested is not None:
            at = self.tested[0] * WORD_BYTES
        mask, value = masks[at : at + WORD_BYTES], values[at : at + WORD_BYTES]
        order: ByteOrder = "big" if int.from_bytes(mask, "big") > int.from_bytes(mask, "little") else "little"
        if self.tested is not None:
            order = self.tested[1]
        pattern = Pattern(int.from_bytes(mask, order), int.from_bytes(value, order))
        return WordTest(at // WORD_BYTES, order, pattern)


class DigestList(Struct, frozen=True):
    """Accepts each of some whole digests of `bits` bits. It has the methods of `Rule`."""

    digests: frozenset[bytes]
    bits: int

    @property
    def digest(self) -> None:
        return None

    def accepts(self, digest: bytes) -> bool:
        return digest in self.digests

    def accept_each(self, digests: Iterable[bytes]) -> list[bool]:
        return list(map(self.accepts, digests))

    def tests_per_hit(self) -> float:
        return 2.0**self.bits / len(self.digests)

    def word_test(self) -> WordTest:
        last = WordTest(self.bits // 32 - 1, "little", NOWHERE)
        return last._replace(listed=frozenset(map(last.word_of, self.digests)))


def suggest_fromhex(value: object, bits: int) -> str:
    """Return the end of an error message if a value is as long as a digest in hex digits; otherwise nothing."""
    if isinstance(value, bytes | str) and len(value) == bits // 4:
        return "; convert hex digits with bytes.fromhex()"
    return ""


def rule_for_list(digests: object, bits: int) -> DigestList:
    """Raise KernelError unless `digests` is a list of whole digests."""
    if not isinstance(digests, list | tuple):
        raise KernelError(f"digests must be a list, not {type(digests).__name__}")
    if not 1 <= len(digests) <= DIGESTS_MAX:
        raise KernelError(f"a search takes 1 to {DIGESTS_MAX:,} digests, not {len(digests):,}")
    for digest in digests:
        if not isinstance(digest, bytes):
            raise KernelError(f"each of digests must be bytes, not {type(digest).__name__}")
        if len(digest) != bits // 8:
            problem = (
                f"each of digests must have {bits // 8} bytes, but {digest[:8].hex()}... has {len(digest)}"
            )
            raise KernelError(problem + suggest_fromhex(digest, bits))
    return DigestList(frozenset(digests), bits)


def rule_for_difficulty(match: str, difficulty: int, bits: int = 256) -> Rule:
    """Return the rule for digests with `difficulty` (0 to `bits`) zero bits, where `match` says, one of MATCHES."""
    if match == "trailing":
        return Rule("big", mask=2**difficulty - 1, limit=0, bits=bits)
    return Rule(_byteorder(match), 2**bits - 1, limit=2 ** (bits - difficulty) - 1, bits=bits)


def rule_for_target(match: str, target: bytes) -> Rule:
    """Return the rule for digests of at most `target`, which has as many bytes as a digest, big-endian.

    Raises KernelError for the match "trailing", which defines no order of digests.
    """
    if match == "trailing":
        raise KernelError(
            'target cannot be combined with match "trailing": use difficulty, or match "leading" or "bitcoin"'
        )
    bits = 8 * len(target)
    return Rule(_byteorder(match), 2**bits - 1, limit=int.from_bytes(target, "big"), bits=bits)


def rule_for_digest(digest: bytes) -> Rule:
    """Return the rule that accepts exactly this digest."""
    bits = 8 * len(digest)
    return Rule("big", 2**bits - 1, limit=0, value=int.from_bytes(digest, "big"), bits=bits)


def rule_for_bound(bound: bytes, match: str = "leading") -> Rule:
    """Return the rule for digests of at least `bound`, which has as many bytes as a digest, big-endian."""
    bits = 8 * len(bound)
    every = 2**bits - 1
    return Rule(_byteorder(match), every, limit=every - int.from_bytes(bound, "big"), value=every, bits=bits)


_PART = re.compile(r"(bits:)?([0-9a-fA-F?]*)(\*|…|\.\.\.)?([0-9a-fA-F?]*)")


def rule_for_part(text: str, bits: int) -> Rule:
    """Return the rule for digests that match `text`, in hexadecimal digits, or in binary ones after `bits:`.

    `?` stands for any digit, and `...` (or `…` or `*`), at most once, for all missing ones. So `e7b0...` matches the
    beginning of a digest and `...ffff` its end. Raises KernelError, with one line for the user, for any other text.
    """
    if len(text) > bits + 8 or not (found := _PART.fullmatch(text)):
        raise KernelError(
            'a digest must be hex digits, with ? for any one digit and ... for the rest, as in "e7b0..."'
        )
    binary, head, rest, tail = found.groups(default="")
    digit_bits = 1 if binary else 4
    length, given = bits // digit_bits, len(head + tail)
    if given > length or (given < length and not rest):
        hint = "" if given > length else f'; to match a prefix, write "{text[:16]}..."'
        raise KernelError(f"digests have {length} {'bits' if binary else 'hex digits'}, not {given}{hint}")
    digits = head + "?" * (length - given) + tail
    if binary and re.search("[^01?]", digits):
        raise KernelError('a digest after "bits:" may contain only 0, 1 and ?')
    value = int(digits.replace("?", "0"), 2**digit_bits)
    mask = int(re.sub("[^?]", "1" if binary else "f", digits).replace("?", "0"), 2**digit_bits)
    return Rule("big", mask, limit=0, value=value, bits=bits)


def _byteorder(match: str) -> ByteOrder:
    return "little" if match == "bitcoin" else "big"
