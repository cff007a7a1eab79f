"""Emits Keccak for CPUs that can shuffle bytes but not rotate words, which is AVX2.

There a rotation takes two shifts and an or, so rotations are half of a round's instructions. A function without
additions does not care where its bits are, so they are rearranged. In each 128 bits, four streams have the words of
eight messages. They exchange bits until vector j holds only the bits j, j + 4, j + 8 … of a word, but for all eight:

    streams    vector s, word p, bit 4 i + j
    slices     vector j, byte i, bit 4 p + s

A rotation then renumbers the slices, which is free, and rotates all 16 bytes, which is one shuffle and needs no
register for a mask. Eight slices take as many instructions per hash, but twice the code and memory, which is slower
when two threads share a core.

The state is too large for registers, so each round reads it from one buffer and writes it to another, one slice at a
time. Loads and stores limit the speed. So a round also computes the next round's θ effect, while the words for it are
still in registers, and a buffer holds these five words after the state.
"""

from collections.abc import Callable, Sequence
from functools import cache, lru_cache, partial

from llvmlite import ir

from zlb.kernels.hashes.codegen.blocks import UnrolledCompressor
from zlb.kernels.hashes.codegen.llvm import I8, I32, I64, load_element, locate, loop, table
from zlb.kernels.hashes.codegen.partial_evaluation import Emitter, Lanes, Word
from zlb.kernels.hashes.functions.fips202 import column_parities, finish_round, theta_effect
from zlb.kernels.hashes.functions.hash_function import HashFunction, State, absorb_block

SLICES = 4
EXCHANGES = ((1, 0x55), (2, 0x33))
"""The steps that transpose a matrix of 4 by 4 bits: the distance of rows and columns, and the lower columns."""
SECOND_NIBBLES = 0x00F0_00F0_00F0_00F0
PAIR_BYTES = 16
ALTERNATE = tuple(at // 2 + at % 2 * 8 for at in range(PAIR_BYTES))
"""The order in which the bytes of a pair of words alternate."""
SEPARATE = tuple(ALTERNATE.index(at) for at in range(PAIR_BYTES))
"""The inverse order."""
PLANE_WORDS, STATE_WORDS = 5, 25
BUFFER_WORDS = STATE_WORDS + PLANE_WORDS
KEPT_SLICES = 2
"""How many slices of each word of the θ effect are reused after loading. The five words of a column need them."""

Sliced = Callable[[int], Word]
"""A word that emits the instructions for slice j when it is called with j. So the caller decides their order."""
Conversion = Callable[[ir.IRBuilder, list[ir.Value]], list[ir.Value]]
"""Turns the streams of a word into its slices, or back."""


class _SlicedOperations:
    """The bitwise operations of `words.Plain` on sliced words. The only integer operand may be 0."""

    def __init__(self, e: Emitter) -> None:
        self._e = e
        self.bits = e.bits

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
        order = [(at + count) % PAIR_BYTES for at in range(PAIR_BYTES)]
        return Lanes((_shuffle_bytes(self._e.late, self._e.get_vector(word, 0), order),))


class SlicedCompressor(UnrolledCompressor):
    """A compressor that does the work of `blocks.SpongeCompressor` on bit slices.

    The emitter must have `SLICES` streams.
    """

    def __init__(self, e: Emitter, function: HashFunction) -> None:
        super().__init__(e, function)
        self._ops = _SlicedOperations(e)
        # All streams have the same constant, so a byte of its slice is all ones or zero.
        slices = bytearray(
            0xFF * (k >> SLICES * (at % PAIR_BYTES) + j & 1)
            for k in function.constants
            for j in range(SLICES)
            for at in range(e.lanes * e.word_bytes)
        )
        self._constants = table(e.late.module, "constants", slices, I8)
        self._constants.align = e.lanes * e.word_bytes
        self._buffers = self._allocate(), self._allocate()

    def compress(self, state: Sequence[Word], block: Sequence[Word], whole: bool) -> State:
        """Return the state after one more block. Without `whole`, only the words of the digest."""
        e = self._e
        b = self._e.late
        last = len(self._function.constants) - 1
        absorbed = self._slice(absorb_block(e, state, block))
        with loop(b, I64(0), I64(last + whole), 1, [absorbed, *self._buffers]) as iteration:
            source, target, reserve = iteration.carried
            self._store_round(self._do_round(source, iteration.index), target)
            iteration.carried = [target, reserve, target]
        result = iteration.carried[0]
        if whole:
            self._convert(b, result, range(STATE_WORDS), self._to_streams)
            return e.unflatten([load_element(b, e.type, result, at) for at in range(STATE_WORDS * SLICES)])
        # The last round stays out of memory, so LLVM drops all that the tested word does not need.
        digest = self._do_round(result, I64(last))[: self._function.digest_words]
        slices = [[e.get_vector(word(j), 0) for j in range(SLICES)] for word in digest]
        return tuple(Lanes(tuple(self._to_streams(b, word))) for word in slices)

    def _slice(self, state: State) -> ir.Value:
        """Return a new buffer for a state. Words that are the same for a whole row are sliced before its loop."""
        e = self._e
        buffer = self._allocate()
        words = (*state, *theta_effect(e, column_parities(e, state)))
        for builder, varies in ((e.early, False), (e.late, True)):
            numbers = [at for at, word in enumerate(words) if isinstance(word, Lanes) == varies]
            for at in numbers:
                for stream, vector in enumerate(e.flatten([words[at]])):
                    builder.store(vector, locate(builder, e.type, buffer, at * SLICES + stream))
            self._convert(builder, buffer, numbers, self._to_slices)
        return buffer

    def _do_round(self, source: ir.Value, t: ir.Value) -> State:
        """Return the sliced words of the state after round t."""
        b = self._e.late

        def load_slice(words: ir.Value, at: int, j: int) -> Lanes:
            return Lanes((load_element(b, self._e.type, words, at * SLICES + j),))

        constant = partial(load_slice, locate(b, self._e.type, self._constants, b.mul(t, I64(SLICES))), 0)
        before = tuple(partial(load_slice, source, at) for at in range(BUFFER_WORDS))
        effect = tuple(lru_cache(KEPT_SLICES)(word) for word in before[STATE_WORDS:])
        return finish_round(self._ops, before[:STATE_WORDS], effect, constant)

    def _store_round(self, state: State, target: ir.Value) -> None:
        """Emit the sliced words of a state and their θ effect, in an order that needs few registers."""
        e = self._e
        b = self._e.late

        def store_slice(at: int, word: Sliced, j: int) -> None:
            b.store(e.get_vector(word(j), 0), locate(b, e.type, target, at * SLICES + j))

        # For each word, the parity of its column up to its plane.
        parities = list(state[:PLANE_WORDS])
        for word in state[PLANE_WORDS:]:
            parities.append(self._ops.parity(parities[-PLANE_WORDS], word, 0))
        effect = theta_effect(self._ops, tuple(parities[-PLANE_WORDS:]))
        for j in range(SLICES):
            for at, (word, parity) in enumerate(zip(state, parities, strict=True)):
                store_slice(at, word, j)
                _compute_now(b, e.get_vector(parity(j), 0))  # so that the word's register is free
            # The effect on a slice needs the slice before it, which for the first is the last.
            for at, word in enumerate(effect, STATE_WORDS):
                if j > 0:
                    store_slice(at, word, j)
                if j == SLICES - 1:
                    store_slice(at, word, 0)

    def _convert(
        self, b: ir.IRBuilder, buffer: ir.Value, numbers: Sequence[int], convert: Conversion
    ) -> None:
        """Convert these words of a buffer in place."""
        if not numbers:
            return
        starts = table(b.module, "words", [at * SLICES for at in numbers], I64)
        with loop(b, I64(0), I64(len(numbers)), 1) as iteration:
            start = locate(b, self._e.type, buffer, load_element(b, I64, starts, iteration.index))
            places = [locate(b, self._e.type, start, j) for j in range(SLICES)]
            vectors = [b.load(place, typ=self._e.type) for place in places]
            for vector, place in zip(convert(b, vectors), places, strict=True):
                b.store(vector, place)

    def _to_slices(self, b: ir.IRBuilder, streams: list[ir.Value]) -> list[ir.Value]:
        alternating = [_shuffle_bytes(b, vector, ALTERNATE) for vector in self._transpose(b, streams)]
        return [self._swap_nibbles(b, vector) for vector in alternating]

    def _to_streams(self, b: ir.IRBuilder, slices: list[ir.Value]) -> list[ir.Value]:
        alternating = [self._swap_nibbles(b, vector) for vector in slices]
        return self._transpose(b, [_shuffle_bytes(b, vector, SEPARATE) for vector in alternating])

    def _swap_nibbles(self, b: ir.IRBuilder, vector: ir.Value) -> ir.Value:
        """Exchange the two middle nibbles of every 16 bits."""
        shift = self._e.constant(4)
        mask = self._e.constant(SECOND_NIBBLES)
        differ = b.and_(b.xor(b.lshr(vector, shift), vector), mask)
        return b.xor(b.xor(vector, differ), b.shl(differ, shift))

    def _transpose(self, b: ir.IRBuilder, vectors: list[ir.Value]) -> list[ir.Value]:
        """Exchange the number of the vector with the number of the bit, in each nibble."""
        e = self._e
        rows = list(vectors)
        for distance, columns in EXCHANGES:
            shift = e.constant(distance)
            mask = e.constant(e.plain.all_ones // 0xFF * columns)
            for j in (j for j in range(SLICES) if not j & distance):
                differ = b.and_(b.xor(b.lshr(rows[j], shift), rows[j + distance]), mask)
                rows[j] = b.xor(rows[j], b.shl(differ, shift))
                rows[j + distance] = b.xor(rows[j + distance], differ)
        return rows

    def _allocate(self) -> ir.Value:
        """Return stack memory for a state and its θ effect."""
        with self._e.late.goto_entry_block():
            return self._e.late.alloca(self._e.type, BUFFER_WORDS * SLICES)


def _compute_now(b: ir.IRBuilder, vector: ir.Value) -> None:
    """Pass a vector to an empty assembly statement. Otherwise LLVM postpones it, and spills its operands."""
    b.asm(ir.FunctionType(ir.VoidType(), [vector.type]), "", "x", [vector], side_effect=True)


def _shuffle_bytes(b: ir.IRBuilder, vector: ir.Value, order: Sequence[int]) -> ir.Value:
    """Return a vector in which each pair of words has its bytes in this order."""
    size = vector.type.count * vector.type.element.width // 8
    places = [pair + at for pair in range(0, size, PAIR_BYTES) for at in order]
    octets = b.bitcast(vector, ir.VectorType(I8, size))
    return b.bitcast(b.shuffle_vector(octets, octets, ir.VectorType(I32, size)(places)), vector.type)
