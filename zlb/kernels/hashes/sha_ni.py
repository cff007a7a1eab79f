"""Emits the compression function of SHA-256 with the SHA instructions of x86 (Intel, "SHA Extensions", 2013).

A vector has four words of one message, and each stream is another message. `sha256rnds2` does two rounds on the working
variables, which it takes as (f, e, b, a) and (h, g, d, c). `sha256msg1` and `sha256msg2` compute four schedule words.

`sha256rnds2` takes four cycles, but a CPU can start one in each cycle. So several streams are hashed at the same time,
four rounds of each in turn.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from llvmlite import ir
from msgspec import Struct

from zlb.kernels.hashes.blocks import PARTIAL, ROLLED_FROM
from zlb.kernels.hashes.fips180 import SHA256, sha256_schedule, sigma0, sigma1
from zlb.kernels.hashes.hash_function import BLOCK_WORDS, State
from zlb.kernels.hashes.llvm import I32, I64, WORD_BYTES, declare, load, locate_word, loop, store, table
from zlb.kernels.hashes.partial_evaluation import Emitter, Lanes, Word

QUAD = ir.VectorType(I32, 4)
K = SHA256.constants
UNDEFINED = ir.Constant(QUAD, ir.Undefined)
ROLLED_UNTIL = len(K) - PARTIAL
ABEF, CDGH = (5, 4, 1, 0), (7, 6, 3, 2)
"""The numbers of the working variables in each of the two vectors."""
NOTHING: tuple[Word, ...] = (0, 0, 0, 0)


class Quad(Struct):
    """Four schedule words of one message, as the sum of the vector `lanes`, if there is one, and the words `known`.

    As in `partial_evaluation`, terms that do not depend on the integer are added before the loop.
    """

    words: tuple[Word | None, ...]
    """The words whose value is known before the loop starts, and None for each other one."""
    known: tuple[Word, ...]
    lanes: ir.Value | None = None


Pair = tuple[ir.Value, ir.Value]


class ShaCompressor:
    """Emits the compression of blocks. Has the methods of `blocks.LaneCompressor`."""

    def __init__(self, e: Emitter) -> None:
        self._e = e
        b = e.late
        self._constants = b.bitcast(table(b.module, "constants", K), I32.as_pointer())
        self._sums = b.alloca(I32, len(K) * e.streams)
        """Memory for W_{t-16} + sigma_0(W_{t-15}), by round and message. They are computed eight rounds ahead."""
        self._sums.align = 64

    def compress(self, state: Sequence[Word], block: Sequence[Word], whole: bool = True) -> State:
        """Return the hash values after one more block; `whole` makes no difference here."""
        e = self._e
        # Rounds before the first word in lanes are computed before the loop. There is an even number of them, as an
        # instruction does two.
        lanes_from = next(at for at, word in enumerate([*state, *block]) if isinstance(word, Lanes))
        folded = max(0, lanes_from - len(state)) // 2 * 2
        variables = tuple(state)
        for t in range(folded):
            variables = SHA256.round(e, variables, e.add(block[t], K[t]), t)
        pairs = self._pair_variables(variables)
        # All streams share a schedule if they hash the same message from different states.
        width = max((len(word.parts) for word in block if isinstance(word, Lanes)), default=1)
        messages = [
            [self._make_quad(block[at : at + 4], part) for at in range(0, BLOCK_WORDS, 4)]
            for part in range(width)
        ]
        for t in range(0, ROLLED_FROM, 4):
            for part, quads in enumerate(messages):
                if t >= BLOCK_WORDS:
                    quads.append(self._extend_schedule(quads[-4:], part))
                quad = quads[t // 4]
                if quad.lanes is not None:
                    self._do_four_rounds(pairs, part, width, self._round_inputs(quad, t, part), folded - t)
                elif part == 0:
                    self._do_four_rounds(pairs, 0, 1, self._round_inputs(quad, t, part), folded - t)
        self._do_rolled_rounds(
            pairs,
            [[self._as_vector(quad, part) for quad in quads[-4:]] for part, quads in enumerate(messages)],
        )
        return self._add_up(state, pairs)

    def compress_each(self, states: Sequence[Sequence[Word]], block: Sequence[Word]) -> list[State]:
        """Return the hash values after one more block, for each of several states."""
        return [self.compress(state, block) for state in states]

    def compress_prepared(self, state: Sequence[Word], table: ir.Value, blocks: ir.Value) -> State:
        e, b = self._e, self._e.late
        with loop(b, I64(0), blocks, 1, e.flatten(state)) as iteration:
            before = e.unflatten(iteration.carried)
            pairs = self._pair_variables(before)
            first = b.mul(iteration.index, I64(len(K)))
            for t in range(0, len(K), 4):
                quad = load(b, QUAD, locate_word(b, table, b.add(first, I64(t))), WORD_BYTES)
                self._do_four_rounds(pairs, 0, 1, self._split_halves(quad))
            iteration.carried = e.flatten(self._add_up(before, pairs))
        return e.unflatten(iteration.carried)

    def _pair_variables(self, variables: Sequence[Word]) -> list[Pair]:
        """Return the working variables of each stream in the two vectors that the instructions take."""
        return [
            (
                self._pack([variables[at] for at in ABEF], stream),
                self._pack([variables[at] for at in CDGH], stream),
            )
            for stream in range(self._e.streams)
        ]

    def _do_four_rounds(self, pairs: list[Pair], part: int, width: int, kws: Pair, folded: int = 0) -> None:
        """Emit four rounds of the streams that hash message `part` of `width`; leave out the first `folded` rounds."""
        for first, kw in zip((0, 2), kws, strict=True):
            for stream in range(part, len(pairs), width):
                if first >= folded:
                    abef, cdgh = pairs[stream]
                    pairs[stream] = self._call("sha256rnds2", cdgh, abef, kw), abef

    def _do_rolled_rounds(self, pairs: list[Pair], messages: list[list[ir.Value]]) -> None:
        """Emit the rounds from `ROLLED_FROM` on. Most are in a loop: unrolled, LLVM would spill registers."""
        b, ends = self._e.late, []
        for part, (w0, w1, w2, w3) in enumerate(messages):
            store(b, self._call("sha256msg1", w0, w1), self._sum_place(part, I64(ROLLED_FROM)), 16)
            store(b, self._call("sha256msg1", w1, w2), self._sum_place(part, I64(ROLLED_FROM + 4)), 16)
            ends.append((w2, w3))
        carried = [value for pair in (*pairs, *ends) for value in pair]
        with loop(b, I64(ROLLED_FROM), I64(ROLLED_UNTIL), 8, carried) as iteration:
            both = list(zip(iteration.carried[::2], iteration.carried[1::2], strict=True))
            pairs[:], ends = both[: len(pairs)], both[len(pairs) :]
            for t in (0, 4):
                self._do_scheduled_rounds(pairs, ends, b.add(iteration.index, I64(t)), True)
            iteration.carried = [value for pair in (*pairs, *ends) for value in pair]
        for t in range(ROLLED_UNTIL, len(K), 4):
            self._do_scheduled_rounds(pairs, ends, I64(t), False)

    def _do_scheduled_rounds(self, pairs: list[Pair], ends: list[Pair], t: ir.Value, more: bool) -> None:
        """Emit rounds `t` to `t` + 3, given the last eight schedule words of each message."""
        b = self._e.late
        constants = load(b, QUAD, locate_word(b, self._constants, t), 16)
        for part, (w2, w3) in enumerate(ends):
            place = self._sum_place(part, t)
            total = b.add(self._shuffle(w2, w3, 1, 2, 3, 4), load(b, QUAD, place, 16))
            if more:
                store(b, self._call("sha256msg1", w2, w3), locate_word(b, place, 8), 16)
            new = self._call("sha256msg2", total, w3)
            ends[part] = w3, new
            self._do_four_rounds(pairs, part, len(ends), self._split_halves(b.add(new, constants)))

    def _sum_place(self, part: int, t: ir.Value) -> ir.Value:
        return locate_word(self._e.late, locate_word(self._e.late, self._sums, t), len(K) * part)

    def _add_up(self, before: Sequence[Word], pairs: list[Pair]) -> State:
        """Return the new hash values. They are added as vectors, and LLVM turns what is taken out into shuffles."""
        e, after = self._e, {}
        for half, order in enumerate((ABEF, CDGH)):
            totals = [
                e.late.add(pair[half], self._pack([before[at] for at in order], stream))
                for stream, pair in enumerate(pairs)
            ]
            for place, at in enumerate(order):
                after[at] = Lanes(tuple(e.late.extract_element(total, I32(place)) for total in totals))
        return tuple(after[at] for at in range(len(before)))

    def _round_inputs(self, quad: Quad, t: int, part: int) -> Pair:
        """Return K_t + W_t for two rounds, and for the next two."""
        if quad.lanes is not None:
            return self._split_halves(
                self._e.late.add(self._as_vector(quad, part), ir.Constant(QUAD, list(K[t : t + 4])))
            )
        kw = [self._e.add(word, k) for word, k in zip(quad.known, K[t : t + 4], strict=True)]
        return self._pack(kw[:2], part), self._pack(kw[2:], part)

    def _make_quad(self, words: Sequence[Word], stream: int) -> Quad:
        known = tuple(None if isinstance(word, Lanes) else word for word in words)
        return Quad(known, NOTHING, self._pack(words, stream)) if None in known else Quad(known, tuple(words))

    def _extend_schedule(self, quads: Sequence[Quad], stream: int) -> Quad:
        """Return the next four schedule words. An instruction is emitted only where it works on an unknown word."""
        e, (w0, w1, w2, w3) = self._e, quads
        words: list[Any] = [word for quad in quads for word in quad.words]
        for t in range(BLOCK_WORDS, BLOCK_WORDS + 4):
            unknown = None in (words[t - 16], words[t - 15], words[t - 7], words[t - 2])
            words.append(None if unknown else sha256_schedule(e, words, t))
        new = tuple(words[BLOCK_WORDS:])
        if None not in new:
            return Quad(new, new)
        quad = Quad(new, NOTHING)
        if None in words[:5]:
            quad.lanes = self._call("sha256msg1", self._as_vector(w0, stream), self._as_vector(w1, stream))
        else:
            self._add_known(quad, words[:4])
            self._add_known(quad, [sigma0(e, word) for word in words[1:5]])
        if None in words[9:13]:
            earlier = self._shuffle(self._as_vector(w2, stream), self._as_vector(w3, stream), 1, 2, 3, 4)
            quad.lanes = earlier if quad.lanes is None else e.late.add(quad.lanes, earlier)
        else:
            self._add_known(quad, words[9:13])
        if None in words[14:18]:
            total = self._call("sha256msg2", self._as_vector(quad, stream), self._as_vector(w3, stream))
            quad.lanes, quad.known = total, NOTHING
        else:
            self._add_known(quad, [sigma1(e, word) for word in words[14:18]])
        return quad

    def _add_known(self, quad: Quad, terms: Sequence[Word]) -> None:
        quad.known = tuple(self._e.add(word, term) for word, term in zip(quad.known, terms, strict=True))

    def _as_vector(self, quad: Quad, stream: int) -> ir.Value:
        """Return a quad as one vector."""
        if quad.lanes is None:
            return self._pack(quad.known, stream)
        if quad.known != NOTHING:
            quad.lanes, quad.known = self._e.late.add(quad.lanes, self._pack(quad.known, stream)), NOTHING
        return quad.lanes

    def _split_halves(self, quad: ir.Value) -> tuple[ir.Value, ir.Value]:
        return quad, self._shuffle(quad, quad, 2, 3, 2, 3)

    def _pack(self, words: Sequence[Word], stream: int) -> ir.Value:
        """Return up to four words of a stream as one vector. Words known early are inserted before the loop."""
        e, vector = self._e, UNDEFINED
        for builder, late in ((e.early, False), (e.late, True)):
            for at, word in enumerate(words):
                if isinstance(word, Lanes) == late:
                    vector = builder.insert_element(vector, e.get_vector(word, stream), I32(at))
        return vector

    def _shuffle(self, x: ir.Value, y: ir.Value, *order: int) -> ir.Value:
        return self._e.late.shuffle_vector(x, y, ir.Constant(QUAD, list(order)))

    def _call(self, name: str, *vectors: Any) -> ir.Value:
        instruction = declare(self._e.late, f"llvm.x86.{name}", QUAD, *(QUAD for _ in vectors))
        return self._e.late.call(instruction, vectors)
