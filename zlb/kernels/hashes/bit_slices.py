"""Emits Keccak for CPUs that can shuffle bytes but not rotate words, which is AVX2.

There a rotation takes two shifts and an or, so rotations are half of a round's instructions. A function without
additions does not care where its bits are, so they are rearranged. Eight streams exchange bits within each byte, until
vector j holds only the bits j, j + 8, j + 16 … of a word, but for all eight streams:

    streams    vector s, byte i, bit j  =  bit 8 i + j of stream s's word
    slices     vector j, byte i, bit s  =  the same bit

A rotation then renumbers the slices, which is free, and rotates whole bytes, which is one shuffle. The state is too
large for registers, so each round reads it from one buffer and writes it to another, one slice at a time.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import cache, partial

from llvmlite import ir

from zlb.kernels.hashes.blocks import UnrolledCompressor
from zlb.kernels.hashes.hash_function import HashFunction, State, absorb_block
from zlb.kernels.hashes.llvm import I8, I32, I64, locate_word, loop, table
from zlb.kernels.hashes.partial_evaluation import Emitter, Lanes, Word

SLICES = 8
EXCHANGES = ((1, 0x55), (2, 0x33), (4, 0x0F))
"""The steps that transpose a matrix of 8 by 8 bits: the distance of rows and columns, and the lower columns."""

Sliced = Callable[[int], Word]
"""A word that emits the instructions for slice j when it is called with j. So the caller decides their order."""


class _SlicedOperations:
    """The bitwise `words.Operations` on sliced words. The only integer operand may be 0."""

    def __init__(self, e: Emitter) -> None:
        self._e, self.bits = e, e.bits

    def parity(self, *words: Sliced | int) -> Sliced:
        return self._apply(self._e.parity, words)

    def ch(self, *words: Sliced | int) -> Sliced:
        return self._apply(self._e.ch, words)

    def rotr(self, word: Sliced, n: int) -> Sliced:
        return cache(lambda j: self._rotate_bytes(word((j + n) % SLICES), (j + n) // SLICES))

    def _apply(self, operation: Callable[..., Word], words: Sequence[Sliced | int]) -> Sliced:
        assert all(callable(word) or word == 0 for word in words)
        return cache(lambda j: operation(*(word(j) if callable(word) else 0 for word in words)))

    def _rotate_bytes(self, word: Word, count: int) -> Lanes:
        e, b, size = self._e, self._e.late, self._e.word_bytes
        order = [at - at % size + (at + count) % size for at in range(e.lanes * size)]
        vector = b.bitcast(e.get_vector(word, 0), ir.VectorType(I8, len(order)))
        return Lanes(
            (b.bitcast(b.shuffle_vector(vector, vector, ir.VectorType(I32, len(order))(order)), e.type),)
        )


class SlicedCompressor(UnrolledCompressor):
    """Does the work of `blocks.SpongeCompressor` on bit slices. The emitter must have `SLICES` streams."""

    def __init__(self, e: Emitter, function: HashFunction) -> None:
        super().__init__(e, function)
        low_bits = e.plain.all_ones // 0xFF
        slices = [(k >> j & low_bits) * 0xFF for k in function.constants for j in range(SLICES)]
        self._constants = e.late.bitcast(
            table(e.late.module, "constants", slices, e.word), e.word.as_pointer()
        )
        self._buffers = self._allocate(), self._allocate()

    def compress(self, state: Sequence[Word], block: Sequence[Word], whole: bool) -> State:
        """Return the state after one more block. Without `whole`, only the words of the digest."""
        e, b, function = self._e, self._e.late, self._function
        words, absorbed = absorb_block(e, state, block), self._allocate()
        # Words that are the same for a whole row are sliced before its loop.
        for builder, varies in ((e.early, False), (b, True)):
            numbers = [at for at, word in enumerate(words) if isinstance(word, Lanes) == varies]
            for at in numbers:
                for stream, vector in enumerate(e.flatten([words[at]])):
                    builder.store(vector, locate_word(builder, absorbed, at * SLICES + stream))
            self._transpose(builder, absorbed, numbers)
        with loop(b, I64(0), I64(len(function.constants)), 1, [absorbed, *self._buffers]) as iteration:
            source, target, spare = iteration.carried
            self._do_round(source, target, iteration.index)
            iteration.carried = [target, spare, target]
        result, count = iteration.carried[0], len(words) if whole else function.digest_words
        self._transpose(b, result, range(count))
        return e.unflatten([b.load(locate_word(b, result, at)) for at in range(count * SLICES)])

    def _do_round(self, source: ir.Value, target: ir.Value, t: ir.Value) -> None:
        e, b = self._e, self._e.late

        def load_slice(at: int, j: int) -> Lanes:  # at each use, as a load costs less than a spill
            return Lanes((b.load(locate_word(b, source, at * SLICES + j)),))

        constant = partial(e.load_for_all, locate_word(b, self._constants, b.mul(t, I64(SLICES))))
        before = tuple(partial(load_slice, at) for at in range(len(self._function.initial)))
        after = self._function.round(_SlicedOperations(e), before, constant, 0)
        for j in range(SLICES):
            for at, word in enumerate(after):
                b.store(e.get_vector(word(j), 0), locate_word(b, target, at * SLICES + j))

    def _transpose(self, b: ir.IRBuilder, buffer: ir.Value, numbers: Sequence[int]) -> None:
        """Turn these words of a buffer from streams into slices, or back."""
        if not numbers:
            return
        e = self._e
        starts = table(b.module, "words", [at * SLICES for at in numbers], I64)
        with loop(b, I64(0), I64(len(numbers)), 1) as iteration:
            start = locate_word(b, buffer, b.load(b.gep(starts, [I64(0), iteration.index])))
            places = [locate_word(b, start, j) for j in range(SLICES)]
            rows = [b.load(place) for place in places]
            for distance, columns in EXCHANGES:
                shift, mask = e.constant(distance), e.constant(e.plain.all_ones // 0xFF * columns)
                for j in (j for j in range(SLICES) if not j & distance):
                    differ = b.and_(b.xor(b.lshr(rows[j], shift), rows[j + distance]), mask)
                    rows[j] = b.xor(rows[j], b.shl(differ, shift))
                    rows[j + distance] = b.xor(rows[j + distance], differ)
            for row, place in zip(rows, places, strict=True):
                b.store(row, place)

    def _allocate(self) -> ir.Value:
        """Return stack memory for a state."""
        with self._e.late.goto_entry_block():
            return self._e.late.alloca(self._e.type, len(self._function.initial) * SLICES)
