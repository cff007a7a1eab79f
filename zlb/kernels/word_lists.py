"""Splits lists of words, one a line, into parts, and searches a part with a kernel."""

from collections.abc import Mapping

from zlb.kernels.hashes.kernel import HashKernel
from zlb.kernels.hashes.searching.words import PartResult, get_finder
from zlb.kernels.interface import WordKernel

PARTS = 1_000
"""The number of parts: enough for the slots of a large grid, and to show progress in tenths of a percent."""
FAST_PART_BYTES = 1 << 20
"""Compiled loops search a part of this size in a few milliseconds, if each word takes one block."""
TESTED_BITS_MIN = 8
"""If compiled code tests fewer bits, most of the time goes to confirming its candidates in Python."""
CHEAP_BLOCKS_MAX = 2
"""Confirming a hit of so many blocks costs less than sending it to another process, so threads are still faster."""


def choose_fast_part_bytes(kernel: WordKernel, params: Mapping[str, object]) -> int:
    """Return the best size of a part if compiled loops do most of this search, or else 0."""
    if type(kernel) is not HashKernel:
        return 0
    puzzle = kernel.word_puzzle(params)
    test = puzzle.rule.word_test()
    blocks = puzzle.chain.hash_count + len(puzzle.suffix) // 64
    tested_bits = test.pattern.mask.bit_count()
    if not test.listed and tested_bits < TESTED_BITS_MIN:
        are_most_hits = puzzle.rule.tests_per_hit() <= 2 ** (tested_bits + 1)
        if not (are_most_hits and blocks <= CHEAP_BLOCKS_MAX and puzzle.chain.is_in_hashlib):
            return 0
    return FAST_PART_BYTES // blocks


def cut_list(content: bytes, size: int) -> list[tuple[int, int]]:
    """Split a list at the first line end after every `size` bytes. Return where each part begins and ends."""
    parts, start = [], 0
    while start < len(content):
        stop = content.find(b"\n", start + size) + 1 or len(content)
        parts.append((start, stop))
        start = stop
    return parts


def search_part(
    kernel: WordKernel, params: Mapping[str, object], content: bytes, part: tuple[int, int]
) -> PartResult:
    """Search one part. Other releases call this by name, so its arguments and its result must stay as they are."""
    if type(kernel) is HashKernel:  # a subclass may have its own `find_words`
        return get_finder(kernel.word_puzzle(params)).search(content, part)
    start, stop = part
    words = content[start:stop].removesuffix(b"\n").split(b"\n")
    return len(words), [(place, words[place], digest) for place, digest in kernel.find_words(params, words)]
