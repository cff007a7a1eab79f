"""Writes the kernel that searches messages of one layout, in OpenCL C. CUDA compiles the same text.

The device produces all digits, so a launch needs only its range. A work item writes the digits of one message, and then
iterates over the values of a few digits that share a word:

    | prefix | row digits | column digits | place digits | suffix, padding |
               work item    the loop        work item

Everything that does not depend on the column is computed once per work item, and what a column adds to its word is
looked up. Usually the column digits are the last ones. They are earlier ones if the last word has too few digits for a
long loop, or if more rounds can then be undone (`early_reject`).

A *line* is the `Shape.width` consecutive integers with the same row and column. Dimension 0 of a launch goes over rows
and places, and dimension 1 cuts the columns into runs, so that a short launch has enough work items too. Its range
is given as a line and a place at each end, counted from `first_row`.

Puzzles come from strangers. Their bytes reach the device as data, and only sizes and padding become source code.
"""

import math
from collections.abc import Sequence
from functools import lru_cache, partial
from typing import NamedTuple

from msgspec import Struct

from zlb.kernels.devices.interface import RECORDS_MAX
from zlb.kernels.hashes.codegen.chain_code import begin_stage
from zlb.kernels.hashes.codegen.digest_filter import OPENCL_MACROS
from zlb.kernels.hashes.codegen.early_reject import solve_backwards
from zlb.kernels.hashes.codegen.partial_evaluation import Lanes, Word
from zlb.kernels.hashes.functions.hash_function import HashFunction, State, compress, expand_block
from zlb.kernels.hashes.gpu.emitter import TYPES, FusingEmitter, SourceEmitter
from zlb.kernels.hashes.puzzles.chain import Stage
from zlb.kernels.targets.gpus import MULTIPLY_FUNCTIONS
from zlb.kernels.targets.target import Target
from zlb.kernels.validation import PATTERNS_MAX

TESTS = 2 + PATTERNS_MAX
"""The patterns that a loop compares each digest with: the rule's, those of the samples, and the host's canary."""
DIGESTS = 2
"""What a loop that rejects early looks for instead: the rule's digest, and the host's canary."""
SHORT_LOOP_STEPS = 400
GROUP = 4
"""Shorter loops, which are those of MD5, hash this many columns at once: counting and branching would take 6 %."""
DIGIT_STEPS = 15
"""About as many instructions convert a 64-bit number into one more digit."""

KERNEL = """\
typedef {word} word;
#define ROTR32(x, n) rotate((uint)(x), (uint)(32 - (n)))
#define ROTR64(x, n) rotate((ulong)(x), (ulong)(64 - (n)))
{macros}

__kernel void search(
    __global ulong *restrict found,
    __global const word *restrict words,
    __global const uchar *restrict alphabet,
    __global const {column_type} *restrict columns,
    __global const word *restrict tail,
    __global const uint *restrict filter,
    ulong first_row, int first_line, uint first_place, ulong end_line, uint end_place, int run,
    uint tail_blocks, uint more_hashes, uint one,
    {tests})
{{
    uint row = (uint)get_global_id(0) / {width}u;
    uint place = (uint)get_global_id(0) % {width}u;
    ulong line = (ulong)row * {span}u;
    int first = (int)get_global_id(1) * run;
    int end = first + run < {span} ? first + run : {span};
    ulong first_in_range = first_line + (place < first_place);
    ulong end_of_range = end_line + (place < end_place);
    if (line + first < first_in_range) first = first_in_range - line;
    if (line + end > end_of_range) end = end_of_range - line;
    if (first >= end) return;
    uint place_digits = place / {versions}u;
    ulong row_digits = first_row + row;
    {prologue}
    {loop}
}}
"""
LOOP = """\
#pragma unroll 1
for (int column = {first}; {goes_on}; column++) {{
    {body}
}}"""
GROUP_LOOP = """\
#pragma unroll 1
for (int group = first; group < end; group += {group}) {{
    bool passes = false;
    #pragma unroll
    for (int member = 0; member < {group}; member++) {{
        int column = group + member;
        {filter}
        passes |= {test};
    }}
    if (passes) {{
        {loop}
    }}
}}"""
"""Hashes several columns without a branch, and hashes them again one by one if any passes the test."""
RECORD = """\
uint slot = atomic_inc((__global uint *)found);
if (slot < {records_max}u) found[1 + slot] = (line + column - first_line) * {width}u + place - first_place;"""


class Shape(Struct, frozen=True):
    """Everything that the source of a loop depends on."""

    function: HashFunction
    later_stages: tuple[Stage, ...]
    """The stages of the chain after `function`. The argument `more_hashes` is `Chain.repeats`."""
    versions: int
    """The prefixes of each number: 1, or up to 4 versions of a block header."""
    has_midstate: bool
    """Whether the argument `words` begins with a state for each version. The blocks with digits follow."""
    message_bytes: int
    """The length of the message if the function's initial state depends on it; otherwise 0."""
    padding: tuple[int | None, ...]
    """For each word of the blocks with digits: its value if it has only padding, otherwise None."""
    has_tail: bool
    bases: tuple[int, ...]
    """The base of each digit, the least significant first. `alphabet` has their characters in that order."""
    digit_bytes: tuple[int, ...]
    """The offset of each digit in those blocks, the least significant first."""
    column_digits: range
    """The digits that the loop iterates over, as indices of `digit_bytes`."""
    looked_up: tuple[int, ...]
    """The words of a linear schedule that `columns` has for each column. If empty, it has the word with the digits."""
    word: int
    shift: int
    """The word of the digest that is tested, and the bit at which the tested 32 bits begin."""
    rejects_early: bool
    """Whether the arguments are the words of `DIGESTS` digests, instead of `TESTS` patterns."""
    has_filter: bool
    """Whether the loop also reports the words that pass `filter`; see `digest_filter`."""
    target: Target

    @property
    def span(self) -> int:
        """The number of columns."""
        return math.prod(self.bases[digit] for digit in self.column_digits)

    @property
    def width(self) -> int:
        """The number of integers in a line."""
        return math.prod(self.bases[: self.column_digits.start]) * self.versions

    @property
    def column_quads(self) -> int:
        """The vectors of four words that hold `looked_up`."""
        return -(-len(self.looked_up) // 4)


class Source(NamedTuple):
    """A kernel, and estimates of its cost in operations."""

    text: str
    constants: tuple[int, ...]
    """The last arguments of the kernel."""
    group: int
    """The columns that are hashed at once. The last group of a run may read beyond the last column."""
    loop_steps: int
    """For each integer. Inner loops count once."""
    prologue_steps: int
    """For each work item."""


@lru_cache(maxsize=64)
def write_source(shape: Shape) -> Source:
    return _KernelWriter(shape).write()


class _KernelWriter:
    """Writes the kernel for one shape. Methods are in the order of the code that they write."""

    def __init__(self, shape: Shape) -> None:
        self.shape = shape
        self.function = shape.function
        """The function of the stage that is being written."""
        functions = shape.function, *(stage.function for stage in shape.later_stages)
        may_fuse = shape.target.fuses_rotations and all(function.word_bits == 32 for function in functions)
        self.e = (FusingEmitter if may_fuse else SourceEmitter)(shape.function, shape.target)
        self.inputs: list[Word] = []
        """K_t + W_t of the last block, which `early_reject` may use."""

    def write(self) -> Source:
        shape = self.shape
        e = self.e
        digest = self._hash_later_stages(self._hash_message())
        if shape.rejects_early:
            words = range(self.function.digest_words)
            tests = [f"{TYPES[e.bits]} wanted{which}_{at}" for which in range(DIGESTS) for at in words]
            test = self._write_early_test(digest)
        else:
            tests = [f"uint mask{at}, uint value{at}" for at in range(TESTS)]
            test = self._write_pattern_test(digest)
        loop_steps = e.count_steps([])
        group = GROUP if loop_steps < SHORT_LOOP_STEPS else 1
        loop = self._write_loop(digest, test, group)
        tests += [f"word constant{at}" for at in range(len(e.constants))]
        word = TYPES[shape.function.word_bits]
        macros = [OPENCL_MACROS]
        if shape.target.has_multiply_pipe:
            macros.append(MULTIPLY_FUNCTIONS)
        text = KERNEL.format(
            word=word,
            macros="\n".join(macros),
            column_type=f"{word}4" if shape.looked_up else word,
            tests=", ".join(tests),
            width=shape.width,
            span=shape.span,
            versions=shape.versions,
            prologue="\n    ".join(e.prologue),
            loop=loop,
        )
        prologue_steps = len(e.prologue) + DIGIT_STEPS * len(shape.digit_bytes)
        return Source(text, tuple(e.constants), group, loop_steps, prologue_steps)

    def _read_state(self) -> State:
        shape = self.shape
        if not shape.has_midstate:
            return self.function.note_length(self.function.initial, shape.message_bytes)
        size = len(self.function.initial)
        version = f"place % {shape.versions}u"
        return tuple(self.e.define_uniform(f"words[{version} * {size} + {at}]") for at in range(size))

    def _read_blocks(self) -> list[Word]:
        """Return the words of a work item's message. Its column digits are zero bytes."""
        shape = self.shape
        e = self.e
        size = self.function.word_bytes
        start = len(self.function.initial) * shape.versions if shape.has_midstate else 0
        terms = [[f"words[{start + at}]"] for at in range(len(shape.padding))]
        for digit, byte in enumerate(shape.digit_bytes):
            if digit in shape.column_digits:
                continue
            base = shape.bases[digit]
            rest = "place_digits" if digit < shape.column_digits.start else "row_digits"
            e.prologue.append(f"word digit{digit} = alphabet[{sum(shape.bases[:digit])} + {rest} % {base}u];")
            e.prologue.append(f"{rest} /= {base}u;")
            from_low_end = size - 1 - byte % size if self.function.byteorder == "big" else byte % size
            terms[byte // size].append(f"digit{digit} << {8 * from_low_end}")
        return [
            e.define_uniform(" | ".join(parts)) if known is None else known
            for known, parts in zip(shape.padding, terms, strict=True)
        ]

    def _hash_message(self) -> State:
        shape = self.shape
        e = self.e
        size = self.function.block_words
        state = self._read_state()
        words = self._read_blocks()
        varying = shape.digit_bytes[shape.column_digits.start] // self.function.word_bytes
        if not shape.looked_up:
            words[varying] = e.add(words[varying], e.define_lanes("columns[column]"))
        for start in range(0, len(words), size):
            block = words[start : start + size]
            if shape.looked_up and start <= varying < start + size:
                state = self._hash_with_schedule(state, self._look_up_schedule(block))
            else:
                state = self._hash_block(state, block)
        if shape.has_tail:
            self.inputs = []
            state = e.repeat("tail_blocks", state, self._hash_tail_block)
        return state

    def _look_up_schedule(self, block: Sequence[Word]) -> list[Word]:
        """Return a linear schedule as the xor of the work item's part and the column's."""
        e = self.e
        schedule = expand_block(e, self.function, block)
        for at, t in enumerate(self.shape.looked_up):
            column = e.define_lanes(
                f"columns[column * {self.shape.column_quads} + {at // 4}].{'xyzw'[at % 4]}"
            )
            schedule[t] = e.parity(schedule[t], column, 0)
        return schedule

    def _hash_block(self, state: State, block: Sequence[Word]) -> State:
        if self.function.schedule is None:
            return compress(self.e, self.function, state, block)
        return self._hash_with_schedule(state, expand_block(self.e, self.function, block))

    def _hash_with_schedule(self, state: State, schedule: Sequence[Word]) -> State:
        self.inputs = list(map(self.e.add, schedule, self.function.constants, strict=False))
        return self._do_rounds(state, self.inputs)

    def _do_rounds(self, state: State, inputs: Sequence[Word]) -> State:
        variables = state
        for t, kw in enumerate(inputs):
            variables = self.function.round(self.e, variables, kw, t)
        return tuple(map(self.e.add, state, variables, strict=False))

    def _hash_tail_block(self, state: State) -> State:
        """`tail` is `Layout.prepared_tail`."""
        function = self.function
        size = function.block_words if function.schedule is None else len(function.constants)
        words = [self.e.define_lanes(f"tail[turn * {size} + {at}]") for at in range(size)]
        if function.schedule is None:
            return compress(self.e, function, state, words)
        return self._do_rounds(state, words)

    def _hash_later_stages(self, digest: State) -> State:
        for stage in self.shape.later_stages:
            if stage.is_repeated:
                digest = self.e.repeat("more_hashes", digest, partial(self._hash_stage, stage))
            else:
                digest = self._hash_stage(stage, digest)
        return digest

    def _hash_stage(self, stage: Stage, digest: State) -> State:
        state, blocks = begin_stage(self.e, self.function, digest, stage)
        self.function = stage.function
        for block in blocks:
            state = self._hash_block(state, block)
        return state

    def _write_pattern_test(self, digest: State) -> str:
        """Return the condition that the tested word matches any pattern, or passes the filter."""
        e = self.e
        tested = digest[self.shape.word]
        e.write([tested])
        e.body.append(f"uint tested = (uint)({e.name(tested)} >> {self.shape.shift});")
        conditions = [f"((tested & mask{at}) == value{at})" for at in range(TESTS)]
        if self.shape.has_filter:
            conditions.append("MAY_BE_LISTED(tested)")
        return " | ".join(conditions)

    def _write_early_test(self, digest: State) -> str:
        """Return the cheapest condition that any of the wanted digests implies."""
        e = self.e
        forward = list(e.steps.values())
        solutions = []
        for which in range(DIGESTS):
            wanted: dict[Lanes, Word] = {
                word: e.define_uniform(f"wanted{which}_{at}")
                for at, word in enumerate(digest[: self.function.digest_words])
            }
            solutions.append(solve_backwards(e, wanted, set(self.inputs), forward))
        word = min(
            solutions[0], key=lambda word: e.count_steps([word, *(known[word] for known in solutions)])
        )
        values = [known[word] for known in solutions]
        e.write([word, *values])
        return " | ".join(f"({e.name(word)} == {e.name(value)})" for value in values)

    def _write_loop(self, digest: State, test: str, group: int) -> str:
        """Return the loop that records the integers which pass `test`. After an early test it finishes the hash."""
        shape = self.shape
        e = self.e
        until_test = "\n".join(e.body)
        record = RECORD.format(width=shape.width, records_max=RECORDS_MAX)
        e.body.append(f"if ({test}) {{")
        if shape.rejects_early:
            e.write([digest[shape.word]])
            matches = (
                f"{e.name(digest[shape.word])} == wanted{which}_{shape.word}" for which in range(DIGESTS)
            )
            record = f"if ({' || '.join(matches)}) {{\n{record}\n}}"
        body = "\n".join([*e.body, record, "}"])
        if group == 1:
            return LOOP.format(first="first", goes_on="column < end", body=body)
        again = LOOP.format(first="group", goes_on=f"column < group + {group} && column < end", body=body)
        return GROUP_LOOP.format(group=group, filter=until_test, test=test, loop=again)
