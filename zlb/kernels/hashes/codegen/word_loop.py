"""Emits the loop that hashes the lines of a text in vector lanes, and lists those that may be hits.

    split the text                    compare 64 bytes at once with LF, and note where each line starts
    for each group of lines           consecutive lines, one in each lane of each stream
        for each block                as many as the longest message has; the other lanes keep their final state
            copy a row for each line  the bytes of the line that lie in this block, followed by those of the tail
            transpose the rows        into one vector for each word of the block
            compress
        hash the later stages, and test one word of each digest

A message is head + line + tail + zeros + length. The *head* is what remains of the prefix after its whole blocks, and
the *tail* is the suffix with the first byte of the padding. All lengths are arguments, so one loop serves any list and
salt. As in the rest of this package, a "word" is a 32- or 64-bit number; the words of a list are "lines" here.
"""

from functools import partial, reduce

from llvmlite import ir
from msgspec import Struct

from zlb.kernels.hashes.codegen.chain_code import begin_stage, resize_digest
from zlb.kernels.hashes.codegen.digest_filter import emit_lookup
from zlb.kernels.hashes.codegen.llvm import (
    I8,
    I32,
    I64,
    POINTER,
    declare,
    load,
    load_element,
    locate,
    loop,
    table,
)
from zlb.kernels.hashes.codegen.partial_evaluation import Emitter, Lanes, Word
from zlb.kernels.hashes.codegen.search_loop import make_compressor
from zlb.kernels.hashes.codegen.text_scan import SCAN_BYTES, count_bits, match_bytes
from zlb.kernels.hashes.functions.hash_function import HashFunction, State
from zlb.kernels.hashes.functions.registry import name_chain
from zlb.kernels.hashes.puzzles.chain import Stage
from zlb.kernels.targets.target import Target

MARGIN = 256
"""The zero bytes that must lie before and after the text and the tail. It is more than a row has."""
FRAME = (
    "text",
    "text_bytes",
    "starts",
    "passed",
    "midstate",
    "hashed_bytes",
    "head",
    "head_bytes",
    "tail",
    "suffix_bytes",
    "more_hashes",
    "tests",
    "filter",
    "lines",
)
"""The arguments of the compiled function `search`, which gets a pointer to them. Each has 64 bits.

    text, text_bytes        at least one line, and then `WordLoopSpec.step` empty ones, which fill the last group
    starts                  output: the 32-bit offset of each line, and of the end of the text
    passed                  output: the 32-bit indices of the lines that pass the test, ascending, even of filling ones
    midstate, hashed_bytes  the state after the whole blocks of the prefix, and their length
    head, head_bytes        a block of words with the head, and then one that has ones in all other bytes
    tail, suffix_bytes      the bytes of the tail
    more_hashes             `Chain.repeats`
    tests, filter           as in `search_loop.FRAME`, without samples
    lines                   output: the number of lines, without the filling ones

`search` returns the length of `passed`.
"""


class WordLoopSpec(Struct, frozen=True):
    """Everything that a compiled loop for word lists depends on. The fields mean the same as in `LoopSpec`."""

    stages: tuple[Stage, ...]
    word: int
    filtered_bit: int | None
    variant: Target
    """It must use plain vectors, without SHA instructions or bit slices."""

    @property
    def name(self) -> str:
        return name_chain(tuple(stage.name for stage in self.stages))

    @property
    def lanes(self) -> int:
        return self.variant.lanes * 32 // max(stage.function.word_bits for stage in self.stages)

    @property
    def streams(self) -> int:
        return min(stage.function.streams or self.variant.streams for stage in self.stages)

    @property
    def step(self) -> int:
        """The number of lines in a group."""
        return self.lanes * self.streams

    def build(self) -> ir.Module:
        module = ir.Module("zlb")
        search = ir.Function(module, ir.FunctionType(I64, [POINTER]), "search")
        search.attributes.alignstack = 64
        _WordEmitter(self, search).emit()
        return module


def make_tail(function: HashFunction, suffix: bytes) -> bytes:
    """Return the tail between its margins."""
    return bytes(MARGIN) + suffix + function.padding(0)[:1] + bytes(MARGIN)


def _count_padding_bytes(function: HashFunction) -> int:
    """Return the length of the shortest padding."""
    return min(len(function.padding(length)) for length in range(function.block_bytes + 1))


class _IndexList:
    """An array of 32-bit numbers, to which the emitted code appends. Create it in the entry block."""

    def __init__(self, b: ir.IRBuilder, array: ir.Value) -> None:
        self._b = b
        self._array = array
        self._length = b.alloca(I64)
        b.store(I64(0), self._length)

    def load_length(self) -> ir.Value:
        return self._b.load(self._length)

    def append_bits(self, bits: ir.Value, base: ir.Value) -> None:
        """Append `base` plus the position of each set bit. Up to eight elements after those are overwritten.

        A loop that stopped at the last bit would be mispredicted each time.
        """
        b = self._b
        count_zeros = declare(b, "llvm.cttz.i64", I64, I64, ir.IntType(1))
        first = self.load_length()
        end = b.add(first, count_bits(b, bits))
        b.store(end, self._length)
        with loop(b, first, end, 8, [bits]) as iteration:
            (bits,) = iteration.carried
            place = locate(b, I32, self._array, iteration.index)
            for at in range(8):
                position = b.call(count_zeros, [bits, ir.IntType(1)(0)])
                b.store(b.trunc(b.add(base, position), I32), locate(b, I32, place, at))
                bits = b.and_(bits, b.sub(bits, I64(1)))
            iteration.carried = [bits]


class _WordEmitter:
    """The emitter of the function `search`. Methods are in the order of the steps in the module's docstring."""

    def __init__(self, spec: WordLoopSpec, search: ir.Function) -> None:
        self.spec = spec
        self.function = function = spec.stages[0].function
        self.b = b = ir.IRBuilder(search.append_basic_block("entry"))
        self.frame = search.args[0]
        self.arguments = {name: load_element(b, I64, self.frame, at) for at, name in enumerate(FRAME)}
        self.e = e = Emitter(b, b, spec.lanes, spec.streams, spec.variant.ternary)
        self.compressors = {}
        for used in dict.fromkeys(stage.function for stage in spec.stages):
            e.use_words(used.plain)
            self.compressors[used] = make_compressor(e, used, spec.variant)
        e.use_words(function.plain)
        self.row_vectors = -(-function.block_words // spec.lanes)
        self.rows = b.alloca(e.type, self.row_vectors * spec.step)
        self.starts = _IndexList(b, self._get_pointer("starts"))
        self.passed = _IndexList(b, self._get_pointer("passed"))

    def emit(self) -> None:
        b = self.b
        lines = self._split_text()
        b.store(lines, locate(b, I64, self.frame, FRAME.index("lines")))
        with loop(b, I64(0), lines, self.spec.step) as group:
            digest = self._hash_messages(locate(b, I32, self._get_pointer("starts"), group.index))
            for number in range(1, len(self.spec.stages)):
                digest = self._apply_stage(number, digest)
            self._test(digest, group.index)
        b.ret(self.passed.load_length())

    def _split_text(self) -> ir.Value:
        """Fill `starts`, and return the number of lines."""
        b = self.b
        self.starts.append_bits(I64(1), I64(0))
        with loop(b, I64(0), self.arguments["text_bytes"], SCAN_BYTES) as scan:
            ends = match_bytes(b, locate(b, I8, self._get_pointer("text"), scan.index), b"\n")
            self.starts.append_bits(ends, b.add(scan.index, I64(1)))
        return b.sub(self.starts.load_length(), I64(1 + self.spec.step))

    def _hash_messages(self, starts: ir.Value) -> State:
        """Return the final state of the first stage, for the group whose offsets are at `starts`."""
        b = self.b
        e = self.e
        function = self.function
        distance = e.apply("subtract", self._load_offsets(starts, 1), self._load_offsets(starts, 0))
        affixes = b.add(self.arguments["head_bytes"], self.arguments["suffix_bytes"])
        unhashed = e.add(distance, self._broadcast(b.sub(affixes, I64(1))))  # without the LF
        length = e.add(unhashed, self._broadcast(self.arguments["hashed_bytes"]))
        padded = e.add(unhashed, _count_padding_bytes(function))
        midstate = tuple(
            e.load_for_all(self._get_pointer("midstate"), at) for at in range(len(function.initial))
        )
        state = function.note_length(midstate, length)
        with loop(
            b, I64(0), self._find_greatest(padded), function.block_bytes, e.flatten(state)
        ) as iteration:
            offset = iteration.index
            self._copy_rows(starts, offset)
            block = self._add_head(self._transpose_rows(), offset)
            goes_on = self._exceeds(padded, b.add(offset, I64(function.block_bytes)))
            for at, word in self._end_padding(length).items():
                block[at] = self._select(goes_on, block[at], e.add(block[at], word))
            before = e.unflatten(iteration.carried)
            after = self.compressors[function].compress(before, block, whole=True)
            # BLAKE2b hashes one block even of an empty message.
            is_first = b.icmp_unsigned("==", offset, I64(0))
            has_block = self._exceeds(padded, b.select(is_first, I64(-1), offset))
            iteration.carried = e.flatten(map(partial(self._select, has_block), after, before, strict=True))
        return e.unflatten(iteration.carried)

    def _copy_rows(self, starts: ir.Value, offset: ir.Value) -> None:
        """Store the block at `offset` of each message in `rows`. In place of the head, it has earlier text."""
        b = self.b
        e = self.e
        masks = locate(b, I8, table(b.module, "masks", [0xFF] * MARGIN + [0] * MARGIN, I8), MARGIN)
        in_line = b.sub(offset, self.arguments["head_bytes"])
        tail_bytes = b.add(self.arguments["suffix_bytes"], I64(1))
        with loop(b, I64(0), I64(self.spec.step), 1) as line:
            place = locate(b, I32, starts, line.index)
            start, following = (b.zext(load_element(b, I32, place, at), I64) for at in (0, 1))
            end = b.sub(following, I64(1))
            in_text = b.add(start, in_line)
            in_tail = self._choose(">", b.sub(in_text, end), I64(-MARGIN))
            sources = (
                locate(b, I8, self._get_pointer("text"), self._choose("<", in_text, end)),
                locate(b, I8, masks, self._choose("<", in_tail, I64(0))),
                locate(b, I8, self._get_pointer("tail"), self._choose("<", in_tail, tail_bytes)),
            )
            row = locate(b, e.type, self.rows, b.mul(line.index, I64(self.row_vectors)))
            for at in range(self.row_vectors):
                text, mask, tail = (load(b, e.type, locate(b, e.type, source, at), 1) for source in sources)
                words = b.or_(b.and_(text, mask), tail)
                if self.function.byteorder == "big":
                    words = b.call(declare(b, f"llvm.bswap.v{e.lanes}i{e.bits}", e.type, e.type), [words])
                b.store(words, locate(b, e.type, row, at))

    def _transpose_rows(self) -> list[Word]:
        e = self.e
        block: list[Word] = []
        for at in range(self.row_vectors):
            places = range(at, self.spec.step * self.row_vectors, self.row_vectors)
            rows = [load_element(self.b, e.type, self.rows, place) for place in places]
            streams = [
                _transpose(self.b, rows[first : first + e.lanes]) for first in range(0, len(rows), e.lanes)
            ]
            block += map(Lanes, zip(*streams, strict=True))
        return block[: self.function.block_words]

    def _add_head(self, block: list[Word], offset: ir.Value) -> list[Word]:
        b = self.b
        e = self.e
        size = len(block)
        empty = locate(
            b, e.word, table(b.module, "no_head", [0] * size + [e.plain.all_ones] * size, e.word), 0
        )
        head = b.select(b.icmp_unsigned("==", offset, I64(0)), self._get_pointer("head"), empty)
        return [
            e.ch(e.load_for_all(head, size + at), word, e.load_for_all(head, at))
            for at, word in enumerate(block)
        ]

    def _end_padding(self, length: Word) -> dict[int, Word]:
        """Return what `HashFunction.padding` adds to the end of the last block, by word. The length fits one word."""
        e = self.e
        if self.function.counts_bytes:
            return {}
        if self.function.sponge is not None:
            return {-1: 1 << (e.bits - 1)}
        low_word = -1 if self.function.byteorder == "big" else -2
        return {low_word: e.rotr(length, e.bits - 3)}

    def _apply_stage(self, number: int, digest: State) -> State:
        e = self.e
        if not self.spec.stages[number].is_repeated:
            return self._hash_digest(number, digest)
        with loop(self.b, I64(0), self.arguments["more_hashes"], 1, e.flatten(digest)) as iteration:
            iteration.carried = e.flatten(self._hash_digest(number, e.unflatten(iteration.carried)))
        return e.unflatten(iteration.carried)

    def _hash_digest(self, number: int, digest: State) -> State:
        previous, stage = self.spec.stages[number - 1 : number + 1]
        state, blocks = begin_stage(self.e, previous.function, digest, stage)
        for block in blocks:
            state = self.compressors[stage.function].compress(state, block, whole=True)
        return state

    def _test(self, digest: State, first: ir.Value) -> None:
        """Append the lines of a group that pass the test to `passed`."""
        b = self.b
        e = self.e
        word = resize_digest(e, self.spec.stages[-1].function, digest, self.function.plain)[self.spec.word]
        for stream, vector in enumerate(e.flatten([word])):
            passes = self._list_passing(vector, level=0)
            with b.if_then(b.icmp_unsigned("!=", passes, I64(0)), likely=False):
                passes = b.and_(passes, self._list_passing(vector, level=1))
                self.passed.append_bits(passes, b.add(first, I64(stream * e.lanes)))

    def _list_passing(self, vector: ir.Value, level: int) -> ir.Value:
        """Return a bit for each lane that passes a level of the filter, or without a filter the rule's test."""
        b = self.b
        e = self.e
        if self.spec.filtered_bit is None:
            mask, value = (e.load_for_all(self._get_pointer("tests"), at).parts[0] for at in (0, 1))
            fails = b.icmp_unsigned("!=", b.and_(vector, mask), value)
        else:
            tested = b.trunc(b.lshr(vector, e.constant(self.spec.filtered_bit)), ir.VectorType(I32, e.lanes))
            fails = emit_lookup(b, self._get_pointer("filter"), tested, level)
        return b.zext(b.not_(b.bitcast(fails, ir.IntType(e.lanes))), I64)

    def _load_offsets(self, starts: ir.Value, first: int) -> Lanes:
        b = self.b
        e = self.e
        places = [locate(b, I32, starts, first + at) for at in range(0, self.spec.step, e.lanes)]
        return Lanes(
            tuple(b.zext(load(b, ir.VectorType(I32, e.lanes), place, 4), e.type) for place in places)
        )

    def _find_greatest(self, word: Word) -> ir.Value:
        e = self.e
        of_lanes = declare(self.b, f"llvm.vector.reduce.smax.v{e.lanes}i{e.bits}", e.word, e.type)
        of_streams = reduce(partial(self._choose, ">"), e.flatten([word]))
        return self.b.zext(self.b.call(of_lanes, [of_streams]), I64)

    def _choose(self, comparison: str, x: ir.Value, y: ir.Value) -> ir.Value:
        """Return the minimum for "<", and the maximum for ">"."""
        return self.b.select(self.b.icmp_signed(comparison, x, y), x, y)

    def _exceeds(self, word: Word, bound: ir.Value) -> list[ir.Value]:
        (bounds,) = self._broadcast(bound).parts
        return [self.b.icmp_signed(">", vector, bounds) for vector in self.e.flatten([word])]

    def _select(self, conditions: list[ir.Value], then: Word, otherwise: Word) -> Lanes:
        return Lanes(
            tuple(
                map(
                    self.b.select,
                    conditions,
                    self.e.flatten([then]),
                    self.e.flatten([otherwise]),
                    strict=True,
                )
            )
        )

    def _broadcast(self, number: ir.Value) -> Lanes:
        return Lanes((self.e.splat(self.b, self.b.trunc(number, self.e.word)),))

    def _get_pointer(self, name: str) -> ir.Value:
        return self.b.inttoptr(self.arguments[name], POINTER)


def _transpose(b: ir.IRBuilder, rows: list[ir.Value]) -> list[ir.Value]:
    """Transpose a square of vectors. Each pass exchanges one bit of the row's number with that bit of the lane's."""
    size = len(rows)
    order = ir.VectorType(I32, size)
    rows = rows.copy()
    for bit in (1 << shift for shift in range(size.bit_length() - 1)):
        low = [lane - bit + size if lane & bit else lane for lane in range(size)]
        orders = order(low), order([lane + bit for lane in low])
        for at in range(size):
            if not at & bit:
                pair = rows[at], rows[at + bit]
                rows[at], rows[at + bit] = (b.shuffle_vector(*pair, lanes) for lanes in orders)
    return rows
