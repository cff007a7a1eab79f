"""Emits the SHA-256 compression function with the SHA instructions of x86 and ARMv8.

Here a vector holds four words of one message (a quad), not one word of many messages. Each round instruction needs the
result of the previous one, which takes about four cycles, but a CPU can start one every cycle or two. So several
messages (streams) take turns, four rounds at a time, and each schedule runs one quad ahead of its rounds.

This module orders the instructions, because LLVM's own order spills the working variables of the streams. LLVM still
allocates the registers: assembly would need a version for each message layout and calling convention.
"""

from abc import ABC, abstractmethod
from collections.abc import Sequence
from typing import Any, ClassVar

from llvmlite import ir
from msgspec import Struct

from zlb.kernels.hashes.codegen.llvm import (
    I32,
    I64,
    QUAD,
    WORD_BYTES,
    declare,
    load,
    locate,
    loop,
    pin,
    table,
)
from zlb.kernels.hashes.codegen.partial_evaluation import Emitter, Lanes, Word
from zlb.kernels.hashes.functions.fips180 import SHA256, sha256_schedule, sigma0, sigma1
from zlb.kernels.hashes.functions.hash_function import BLOCK_WORDS, State

K = SHA256.constants
QUADS = len(K) // 4
ZEROS: tuple[Word, ...] = (0, 0, 0, 0)

Pair = tuple[ir.Value, ir.Value]
"""The eight working variables of one stream."""


class Quad(Struct):
    """Four schedule words of one message."""

    words: tuple[Word | None, ...]
    """The words whose value is known before the loop starts, and None for the others."""
    vector: ir.Value | None = None
    """All four words, unless all are known."""
    spilled: ir.Value | None = None
    """The address to reload `vector` from, once it has given up its register."""
    spilled_with_sigma0: ir.Value | None = None
    """The address of what `_add_sigma0` makes of this quad and the next, if that was computed ahead."""


class ShaCompressor(ABC):
    """What both instruction sets share. Has the methods of `blocks.LaneCompressor`."""

    rounds_per_instruction: ClassVar[int]
    halves: ClassVar[tuple[tuple[int, ...], ...]]
    """The working variables (0 is a, 7 is h) in each vector of a `Pair`."""
    register_class: ClassVar[str]
    """LLVM's inline assembly constraint for a vector register."""

    def __init__(self, e: Emitter) -> None:
        self._e, self._b = e, e.late
        constants = table(self._b.module, "constants", K)
        # If LLVM knew the constants, it would hoist them into registers that the streams need.
        self._constants = pin(self._b, constants, "r")

    def compress(self, state: Sequence[Word], block: Sequence[Word], whole: bool = True) -> State:
        """Return the hash values after one more block; `whole` makes no difference here."""
        e = self._e
        # Rounds before the first varying word are computed before the loop.
        first_varying = next(at for at, word in enumerate([*state, *block]) if isinstance(word, Lanes))
        hoisted = max(0, first_varying - len(state))
        hoisted -= hoisted % self.rounds_per_instruction
        variables = tuple(state)
        for t in range(hoisted):
            variables = SHA256.round(e, variables, e.add(block[t], K[t]), t)
        pairs = self._pair_variables(variables)
        # Rolled versions hash one block from different states, so they share a schedule.
        width = max((len(word.parts) for word in block if isinstance(word, Lanes)), default=1)
        schedules = [
            [self._make_quad(block[at : at + 4], stream) for at in range(0, BLOCK_WORDS, 4)]
            for stream in range(width)
        ]
        for number in range(QUADS):
            t = 4 * number
            rounds = range(max(t, hoisted), t + 4, self.rounds_per_instruction)
            for stream, quads in enumerate(schedules):
                if len(quads) == number + 1 < QUADS:
                    quads.append(self._extend_schedule(quads[-4:]))
                quad = quads[number]
                if width > 1:
                    self._save_registers(quads, number, stream)
                if quad.vector is not None:
                    kw = self._b.add(quad.vector, self._load_quad(self._constants, t))
                    self._do_rounds(pairs, range(stream, e.streams, width), rounds, kw)
                elif stream == 0:
                    known: Any = quad.words
                    kw = self._pack([e.add(word, K[t + at]) for at, word in enumerate(known)])
                    self._do_rounds(pairs, range(e.streams), rounds, kw, is_known=True)
        return self._add_up(state, pairs)

    def compress_each(self, states: Sequence[Sequence[Word]], block: Sequence[Word]) -> list[State]:
        return [self.compress(state, block) for state in states]

    def compress_prepared(self, state: Sequence[Word], table: ir.Value, blocks: ir.Value) -> State:
        e, b = self._e, self._b
        with loop(b, I64(0), blocks, 1, e.flatten(state)) as iteration:
            before = e.unflatten(iteration.carried)
            pairs = self._pair_variables(before)
            block = locate(b, I32, table, b.mul(iteration.index, I64(len(K))))
            for t in range(0, len(K), 4):
                kw = load(b, QUAD, locate(b, I32, block, t), WORD_BYTES)
                self._do_rounds(pairs, range(e.streams), range(t, t + 4, self.rounds_per_instruction), kw)
            iteration.carried = e.flatten(self._add_up(before, pairs))
        return e.unflatten(iteration.carried)

    @abstractmethod
    def _do_rounds(
        self, pairs: list[Pair], streams: range, rounds: range, kw: ir.Value, is_known: bool = False
    ) -> None:
        """Advance `streams` by the `rounds` of one quad, given its K_t + W_t, which may be known before the loop."""

    @abstractmethod
    def _add_sigma0(self, w0: ir.Value, w1: ir.Value) -> ir.Value:
        """Return W_{t-16} + σ_0(W_{t-15}) for four t, from the oldest two of the last four quads."""

    @abstractmethod
    def _add_sigma1(self, total: ir.Value | None, known: Sequence[Word], w2: Quad, w3: Quad) -> ir.Value:
        """Return `total` + `known` + W_{t-7} + σ_1(W_{t-2}) for four t, from the last two quads."""

    @abstractmethod
    def _save_registers(self, quads: Sequence[Quad], number: int, stream: int) -> None:
        """Move older words of a stream's schedule to memory if necessary, before the rounds of quad `number`."""

    def _extend_schedule(self, quads: Sequence[Quad]) -> Quad:
        """Return the quad after these four. An instruction is emitted only if it has an unknown input."""
        e, (w0, w1, w2, w3) = self._e, quads
        words: list[Any] = [word for quad in quads for word in quad.words]
        for t in range(BLOCK_WORDS, BLOCK_WORDS + 4):
            unknown = None in (words[t - 16], words[t - 15], words[t - 7], words[t - 2])
            words.append(None if unknown else sha256_schedule(e, words, t))
        new = tuple(words[BLOCK_WORDS:])
        if None not in new:
            return Quad(new)
        if w0.spilled_with_sigma0 is not None:
            total, known = self._load_quad(w0.spilled_with_sigma0, 0), ZEROS
        elif None in words[:5]:
            total, known = self._add_sigma0(self._as_vector(w0), self._as_vector(w1)), ZEROS
        else:
            total, known = None, tuple(e.add(words[t], sigma0(e, words[t + 1])) for t in range(4))
        if None in words[14:18]:
            return Quad(new, self._add_sigma1(total, known, w2, w3))
        known = tuple(e.add(known[t], sigma1(e, words[14 + t])) for t in range(4))
        return Quad(new, self._add_seventh_last(total, known, w2, w3))

    def _add_seventh_last(
        self, total: ir.Value | None, known: Sequence[Word], w2: Quad, w3: Quad
    ) -> ir.Value:
        """Return `total` + `known` + W_{t-7} for four t."""
        words: Any = (*w2.words[1:], w3.words[0])
        if None not in words:
            return self._add_known(total, list(map(self._e.add, known, words, strict=False)))
        shifted = self._b.shuffle_vector(self._as_vector(w2), self._as_vector(w3), QUAD([1, 2, 3, 4]))
        return self._pin(self._add_known(shifted if total is None else self._b.add(shifted, total), known))

    def _add_known(self, total: ir.Value | None, known: Sequence[Word]) -> ir.Value:
        if total is None:
            return self._pack(known)
        return total if tuple(known) == ZEROS else self._b.add(total, self._pack(known))

    def _pair_variables(self, variables: Sequence[Word]) -> list[Pair]:
        first, second = ([variables[at] for at in half] for half in self.halves)
        return [(self._pack(first, stream), self._pack(second, stream)) for stream in range(self._e.streams)]

    def _add_up(self, before: Sequence[Word], pairs: list[Pair]) -> State:
        """Return the new hash values. They are added as vectors; LLVM turns extracting and repacking into shuffles."""
        b, initial, after = self._b, self._pair_variables(before), {}
        for half, order in enumerate(self.halves):
            totals = [b.add(new[half], old[half]) for new, old in zip(pairs, initial, strict=True)]
            for lane, at in enumerate(order):
                after[at] = Lanes(tuple(b.extract_element(total, I32(lane)) for total in totals))
        return tuple(after[at] for at in range(len(before)))

    def _make_quad(self, words: Sequence[Word], stream: int) -> Quad:
        known = tuple(None if isinstance(word, Lanes) else word for word in words)
        return Quad(known, self._pack(words, stream) if None in known else None)

    def _as_vector(self, quad: Quad) -> ir.Value:
        if quad.spilled is not None:
            return self._load_quad(quad.spilled, 0)
        return self._pack(quad.words) if quad.vector is None else quad.vector

    def _pack(self, words: Sequence[Any], stream: int = 0) -> ir.Value:
        """Return four words of a stream as one vector. Known words are inserted before the loop."""
        e, vector = self._e, QUAD(ir.Undefined)
        for builder, late in ((e.early, False), (e.late, True)):
            for at, word in enumerate(words):
                if isinstance(word, Lanes) == late:
                    vector = builder.insert_element(vector, e.get_vector(word, stream), I32(at))
        return vector

    def _load_quad(self, words: ir.Value, at: int) -> ir.Value:
        return load(self._b, QUAD, locate(self._b, I32, words, at), 16)

    def _call(self, name: str, *vectors: ir.Value, pinned: bool = True) -> ir.Value:
        result = self._b.call(declare(self._b, f"llvm.{name}", QUAD, *(QUAD for _ in vectors)), vectors)
        return self._pin(result) if pinned else result

    def _pin(self, vector: ir.Value) -> ir.Value:
        return pin(self._b, vector, self.register_class)


class X86Compressor(ShaCompressor):
    """Uses Intel's SHA extensions, which can address only 16 registers.

    A stream needs two for its working variables and four for its schedule. When two threads share a core, each load
    and store costs as much as any other instruction, so as little as possible is kept in memory:

    * Two streams need no memory.
    * Of three, the first two store their older two quads with σ_0 already added. The next addition reads them there.
    * Four streams keep only their newest quads in registers.
    """

    rounds_per_instruction = 2
    halves = (5, 4, 1, 0), (7, 6, 3, 2)
    register_class = "x"

    def __init__(self, e: Emitter) -> None:
        super().__init__(e)
        self._spills = self._b.alloca(I32, BLOCK_WORDS * e.streams)
        self._spills.align = 64

    def _do_rounds(
        self, pairs: list[Pair], streams: range, rounds: range, kw: ir.Value, is_known: bool = False
    ) -> None:
        for t in rounds:
            if t % 4:
                kw = (self._e.early if is_known else self._b).shuffle_vector(kw, kw, QUAD([2, 3, 2, 3]))
            for stream in streams:
                abef, cdgh = pairs[stream]
                # LLVM may drop the last two rounds: half of the digest does not depend on them.
                pairs[stream] = self._call("x86.sha256rnds2", cdgh, abef, kw, pinned=t < len(K) - 2), abef

    def _add_sigma0(self, w0: ir.Value, w1: ir.Value) -> ir.Value:
        return self._call("x86.sha256msg1", w0, w1)

    def _add_sigma1(self, total: ir.Value | None, known: Sequence[Word], w2: Quad, w3: Quad) -> ir.Value:
        return self._call("x86.sha256msg2", self._add_seventh_last(total, known, w2, w3), self._as_vector(w3))

    def _save_registers(self, quads: Sequence[Quad], number: int, stream: int) -> None:
        streams = self._e.streams
        quad = quads[number]
        place = locate(self._b, I32, self._spills, BLOCK_WORDS * stream + number % 4 * 4)
        if streams == 3 and stream < 2 and 0 < number <= QUADS - 4:
            previous = quads[number - 1]
            if previous.vector is not None:
                previous.spilled_with_sigma0 = place
                self._b.store(self._add_sigma0(previous.vector, self._as_vector(quad)), place, 16)
        elif streams > 3 and quad.vector is not None and number < QUADS - 2:
            quad.spilled = place
            self._b.store(quad.vector, place, 16)


class ArmCompressor(ShaCompressor):
    """Uses the SHA-256 instructions of the ARMv8 cryptographic extension."""

    rounds_per_instruction = 4
    halves = (0, 1, 2, 3), (4, 5, 6, 7)
    register_class = "w"

    def _do_rounds(
        self, pairs: list[Pair], streams: range, rounds: range, kw: ir.Value, is_known: bool = False
    ) -> None:
        for t in rounds:
            pinned = t < len(K) - 4  # of the last two instructions, one word of the digest needs only one
            for stream in streams:
                abcd, efgh = pairs[stream]
                pairs[stream] = (
                    self._call("aarch64.crypto.sha256h", abcd, efgh, kw, pinned=pinned),
                    self._call("aarch64.crypto.sha256h2", efgh, abcd, kw, pinned=pinned),
                )

    def _add_sigma0(self, w0: ir.Value, w1: ir.Value) -> ir.Value:
        return self._call("aarch64.crypto.sha256su0", w0, w1)

    def _add_sigma1(self, total: ir.Value | None, known: Sequence[Word], w2: Quad, w3: Quad) -> ir.Value:
        total = self._add_known(total, known)
        return self._call("aarch64.crypto.sha256su1", total, self._as_vector(w2), self._as_vector(w3))

    def _save_registers(self, quads: Sequence[Quad], number: int, stream: int) -> None:
        """Do nothing: 32 registers hold all quads of four streams."""


COMPRESSORS: dict[str, type[ShaCompressor]] = {"x86": X86Compressor, "arm": ArmCompressor}
"""By `Target.sha`."""
