"""Tests in one table lookup whether a 32-bit word may be the tested word of any listed digest.

The high `INDEX_BITS` of a word choose an entry, and its low 16 bits are its *tag*. The entry's low half marks the bits
that are 1 in none of its tags, and its high half those that are 0 in none. A word fails if its tag has a marked bit. So
an entry with one tag compares all 16 bits, and an empty one rejects everything. Unlike a perfect hash, the table can
be built for any list. Unlike a bitmap of its size, it is so selective that the loop's branch stays predictable.

With 2,000 digests, one word in 4,000 passes. Only those are looked up in a second level, with their halves exchanged,
which leaves about one in a million for the host.
"""

from array import array
from collections.abc import Iterator
from functools import lru_cache

from llvmlite import ir

from zlb.kernels.hashes.codegen.llvm import I32, I64, load_element, locate
from zlb.kernels.hashes.functions.words import PLAIN, ByteOrder
from zlb.kernels.hashes.puzzles.matching import WordTest

INDEX_BITS = 13
"""A level then takes 32 KiB, the size of a first-level cache."""
ENTRIES = 1 << INDEX_BITS
INDEX_SHIFT = 32 - INDEX_BITS

OPENCL_MACROS = f"""\
#define PASSES(level, x) !(filter[level * {ENTRIES} + ((x) >> {INDEX_SHIFT})] & (((x) & 0xffffu) | (~(x) << 16)))
#define MAY_BE_LISTED(x) (PASSES(0, x) && PASSES(1, rotate(x, 16u)))"""


class DigestFilter:
    """The table for `test.listed`, for a loop that reads the tested word in `byteorder`."""

    def __init__(self, test: WordTest, byteorder: ByteOrder) -> None:
        self._test = test
        self._byteorder = byteorder
        self.words = sorted(map(self._reorder, test.listed))
        """The listed words as the loop reads them."""
        self.table = array("I", [PLAIN.all_ones]) * (2 * ENTRIES)
        for word in self.words:
            for index, bits in _list_lookups(word):
                self.table[index] &= bits ^ PLAIN.all_ones

    def passes(self, digest: bytes) -> bool:
        """Return whether a correct loop reports this digest."""
        word = self._reorder(self._test.word_of(digest))
        return not any(self.table[index] & bits for index, bits in _list_lookups(word))

    def _reorder(self, word: int) -> int:
        return int.from_bytes(word.to_bytes(4, self._test.byteorder), self._byteorder)


get_filter = lru_cache(maxsize=16)(DigestFilter)


def _list_lookups(word: int) -> Iterator[tuple[int, int]]:
    """Yield for each level the index of the word's entry, and the bits that must be clear there."""
    for level, key in enumerate((word, PLAIN.rotr(word, 16))):
        tag = key & 0xFFFF
        yield level * ENTRIES + (key >> INDEX_SHIFT), tag | (tag ^ 0xFFFF) << 16


def emit_lookup(b: ir.IRBuilder, table: ir.Value, words: ir.Value, level: int) -> ir.Value:
    """Return which lanes of a vector of 32-bit words fail a level.

    Lanes are loaded one by one, which every target can do. Gather instructions are slow on many CPUs.
    """
    kind = words.type
    if level:
        words = b.or_(b.lshr(words, kind(16)), b.shl(words, kind(16)))
    start = locate(b, I32, table, level * ENTRIES)
    indices = b.lshr(words, kind(INDEX_SHIFT))
    entries = kind(ir.Undefined)
    for lane in map(I32, range(kind.count)):
        index = b.zext(b.extract_element(indices, lane), I64)
        entries = b.insert_element(entries, load_element(b, I32, start, index), lane)
    tag_twice = b.or_(b.and_(words, kind(0xFFFF)), b.shl(words, kind(16)))
    return b.icmp_unsigned("!=", b.and_(entries, b.xor(tag_twice, kind(0xFFFF_0000))), kind(0))
