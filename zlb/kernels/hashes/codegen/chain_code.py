"""Emits the code between two stages of a chain, which turns a digest into the padded blocks of the next hash.

Functions differ in the size and the byte order of their words. So a message is described byte by byte, and each word
of a block collects its bytes with rotations and masks. A word that is already in place costs nothing. LLVM turns the
others into byte shuffles.
"""

from collections import defaultdict
from collections.abc import Sequence
from typing import NamedTuple

from zlb.kernels.hashes.codegen.partial_evaluation import PartialEvaluator, Word
from zlb.kernels.hashes.functions.hash_function import HashFunction, State
from zlb.kernels.hashes.functions.words import Plain
from zlb.kernels.hashes.puzzles.chain import Stage


class _Byte(NamedTuple):
    """The eight bits of `word` from bit `shift` on."""

    word: Word
    shift: int


def begin_stage(
    e: PartialEvaluator, previous: HashFunction, state: State, stage: Stage
) -> tuple[State, list[list[Word]]]:
    """Return the initial state and the blocks of a stage, given the final `state` of the function before it.

    Afterwards `e` computes with the words of that stage.
    """
    function = stage.function
    size = function.word_bytes
    message = []
    for word in resize_digest(e, previous, state, function.plain):
        parts = [word]
        if stage.reads_hex:
            parts = [_spell_nibbles(e, e.shr(word, 4)), _spell_nibbles(e, word)]
        message += [_Byte(part, shift) for shift in _list_shifts(e, previous) for part in parts]
    length = previous.digest_bytes * (2 if stage.reads_hex else 1)
    del message[length:]
    words: list[Word] = list(function.read_words(bytes(length) + function.padding(length)))
    for at in range(0, length, size):
        collected = _collect(e, message[at : at + size], _list_shifts(e, function))
        words[at // size] = e.parity(collected, words[at // size], 0)
    blocks = [words[at : at + function.block_words] for at in range(0, len(words), function.block_words)]
    return function.note_length(function.initial, length), blocks


def resize_digest(e: PartialEvaluator, function: HashFunction, state: State, plain: Plain) -> list[Word]:
    """Return a function's digest as words of the size of `plain`, in the same byte order. Switch `e` to that size."""
    words = list(state[: function.digest_words])
    if plain.bits == function.word_bits:
        return words
    low_first = 1 if function.byteorder == "little" else -1
    if plain.bits < function.word_bits:
        halves = [half for word in words for half in (word, e.shr(word, 32))[::low_first]]
        e.use_words(plain)
        return [e.resize(half) for half in halves]
    e.use_words(plain)
    halves = [*map(e.resize, words), 0]
    pairs = [halves[at : at + 2][::low_first] for at in range(0, len(words), 2)]
    return [e.parity(low, e.rotr(high, 32), 0) for low, high in pairs]


def _list_shifts(e: PartialEvaluator, function: HashFunction) -> range:
    """Return where the successive bytes of a message lie in a word."""
    shifts = range(0, e.bits, 8)
    return shifts if function.byteorder == "little" else shifts[::-1]


def _spell_nibbles(e: PartialEvaluator, word: Word) -> Word:
    """Replace each byte by the hex digit of its low four bits, without a table or a branch."""
    each = e.plain.all_ones // 0xFF
    nibbles = e.apply("and", word, 0x0F * each)
    is_letter = e.apply("and", e.add(nibbles, (0x80 - 10) * each), 0x80 * each)
    letter_mask = e.apply("subtract", is_letter, e.shr(is_letter, 7))
    gap = e.apply("and", letter_mask, (ord("a") - 10 - ord("0")) * each)
    return e.add(nibbles, ord("0") * each, gap)


def _collect(e: PartialEvaluator, sources: Sequence[_Byte], shifts: range) -> Word:
    """Return a word with these bytes at the first `shifts`, and zeros at the others."""
    masks: dict[tuple[Word, int], int] = defaultdict(int)
    for source, shift in zip(sources, shifts, strict=False):
        masks[source.word, (source.shift - shift) % e.bits] |= 0xFF << shift
    total: Word = 0
    for (word, distance), mask in masks.items():
        moved = e.rotr(word, distance) if distance else word
        if mask != e.plain.all_ones:
            moved = e.apply("and", moved, mask)
        total = e.parity(total, moved, 0)
    return total
