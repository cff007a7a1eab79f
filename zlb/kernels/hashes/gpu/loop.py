"""Chooses the loop for a message layout, and computes the arguments of its kernel (`source.KERNEL`)."""

import math
from collections.abc import Iterator, Sequence
from functools import cached_property
from itertools import groupby
from typing import Any

import numpy as np
import numpy.typing as npt
from msgspec.structs import replace

from zlb.kernels.devices.interface import LaunchArguments, Program
from zlb.kernels.hashes.codegen.digest_filter import DigestFilter, get_filter
from zlb.kernels.hashes.codegen.message_rows import SHORT_ROWS, Layout, columns
from zlb.kernels.hashes.codegen.numpy_tables import make_schedule_columns
from zlb.kernels.hashes.gpu.source import DIGESTS, GROUP, TESTS, Shape, Source, write_source
from zlb.kernels.hashes.puzzles.chain import Chain
from zlb.kernels.hashes.puzzles.matching import NOWHERE, WordTest
from zlb.kernels.hashes.searching.candidates_compiled import find_shift
from zlb.kernels.interface import Pattern
from zlb.kernels.targets.target import Target

SPAN_MAX = SHORT_ROWS[-1]
"""The most columns. Longer loops save little, and SHA-1's table of 256 bytes a column would leave the cache."""
LINES_MIN = 16
"""A launch must have this many lines, because even the shortest one starts a work item for each place."""
ITEMS_MAX = 1 << 30
WIDTH_MAX = 1 << 29
"""A launch has up to a line's work items more at each end. With these limits, their numbers fit 31 bits."""
TABLE_COUNT = 5
COMMON_TYPES = "u8", "i4", "u4", "u8", "u4", "i4", "u4", "u4", "u4"
"""Those of the arguments from `first_row` to `one`."""


class DeviceLoop:
    """A kernel with the tables for one layout; implements `Loop`. It counts integers from the layout's number 0."""

    def __init__(self, layout: Layout, chain: Chain, test: WordTest, shape: Shape) -> None:
        self.layout = layout
        self.chain = chain
        self.test = test
        self.shape = shape

    @property
    def blocks(self) -> int:
        """How many blocks are hashed for an integer."""
        with_digits = len(self.shape.padding) // self.shape.function.block_words
        return with_digits + len(self.layout.tail) + self.chain.hash_count - 1

    @property
    def cost_key(self) -> tuple[object, ...]:
        """Loops with the same key take about equally long for an integer."""
        return self.chain.stages, self.shape.rejects_early, self.shape.has_filter, self.blocks

    @property
    def count_max(self) -> int:
        """The most integers of a launch."""
        return ITEMS_MAX * self.shape.span

    @cached_property
    def program(self) -> Program:
        function = self.chain.stages[-1].function
        word_type = f"u{function.word_bytes}"
        tests = (
            [word_type] * DIGESTS * function.digest_words if self.shape.rejects_early else ["u4"] * 2 * TESTS
        )
        types = [*COMMON_TYPES, *tests, *[word_type] * len(self.source.constants)]
        return Program(self.shape.function.name, self.source.text, TABLE_COUNT, tuple(map(np.dtype, types)))

    @cached_property
    def source(self) -> Source:
        return write_source(self.shape)

    @cached_property
    def digest_filter(self) -> DigestFilter:
        """Without a list, nothing passes it."""
        return get_filter(self.test, self.chain.stages[-1].function.byteorder)

    @cached_property
    def tables(self) -> list[npt.NDArray[Any]]:
        """The arguments `words`, `alphabet`, `columns`, `tail` and `filter`."""
        layout = self.layout
        midstates = layout.midstates if layout.has_midstate else b""
        words = np.asarray(layout.function.read_words(midstates + layout.row_bytes))
        tail = layout.prepared_tail if self.shape.has_tail else words  # a buffer cannot be empty
        alphabet = np.frombuffer(b"".join(map(layout.encoding.get_digits, range(layout.digits))), np.uint8)
        return [
            words,
            alphabet,
            _make_columns(layout, self.shape)[1],
            np.ascontiguousarray(tail),
            np.asarray(self.digest_filter.table),
        ]

    def make_arguments(
        self, offsets: range, tests: Sequence[Pattern] | bytes, items_wanted: int
    ) -> LaunchArguments:
        """Describe a launch. `tests` are the joined digests if the loop rejects early, and otherwise patterns."""
        shape = self.shape
        first_row = offsets.start // (shape.span * shape.width)
        origin = first_row * shape.span * shape.width
        first, end = (divmod(offset - origin, shape.width) for offset in (offsets.start, offsets.stop))
        items = _round_up(offsets.stop - origin, shape.span * shape.width) // shape.span
        run = _round_up(max(1, min(shape.span, shape.span * items // items_wanted)), self.source.group)
        scalars = [first_row, *first, *end, run]
        scalars += [
            len(self.layout.tail),
            self.chain.repeats,
            1,
            *self._pack_tests(tests),
            *self.source.constants,
        ]
        return LaunchArguments(items, -(-shape.span // run), scalars)

    def _pack_tests(self, tests: Sequence[Pattern] | bytes) -> list[int]:
        function = self.chain.stages[-1].function
        if isinstance(tests, bytes):
            return function.read_words(tests).tolist()
        words = np.array([*tests, *[NOWHERE] * (TESTS - len(tests))], np.uint32)
        if self.test.byteorder != function.byteorder:
            words = words.byteswap()
        return list(words.ravel().tolist())


def list_loops(
    layout: Layout, chain: Chain, test: WordTest, rejects_early: bool, target: Target
) -> list[DeviceLoop]:
    """Return a loop for each word with digits, that of the least significant ones first."""
    return [
        DeviceLoop(layout, chain, test, shape)
        for shape in _list_shapes(layout, chain, test, rejects_early, target)
    ]


def choose_loop(loops: Sequence[DeviceLoop], launch_count: int) -> DeviceLoop:
    """Return the loop that needs the fewest operations for launches of so many integers."""

    def estimate_steps(loop: DeviceLoop) -> float:
        source = loop.source
        lines = max(1, launch_count // loop.shape.width)
        run = min(lines, loop.shape.span)
        item_steps = source.prologue_steps + source.loop_steps * _round_up(run, source.group)
        return item_steps / run

    fitting = [loop for loop in loops[1:] if loop.shape.width * LINES_MIN <= launch_count]
    return min([loops[0], *fitting], key=estimate_steps) if fitting else loops[0]


def _list_shapes(
    layout: Layout, chain: Chain, test: WordTest, rejects_early: bool, target: Target
) -> Iterator[Shape]:
    function = layout.function
    last = chain.stages[-1].function
    bases = tuple(len(layout.encoding.get_digits(place)) for place in range(layout.digits))
    digit_bytes = tuple(range(layout.digits_at, layout.digits_at + layout.digits))
    if not layout.encoding.little:
        digit_bytes = digit_bytes[::-1]
    words = function.read_words(layout.row_bytes).tolist()
    data_words = -(-layout.padding_at // function.word_bytes)
    needs_length = function.counts_bytes and not layout.has_midstate
    for _, group in groupby(range(layout.digits), lambda digit: digit_bytes[digit] // function.word_bytes):
        digits = list(group)
        while math.prod(bases[digit] for digit in digits) > SPAN_MAX:
            digits.pop()
        shape = Shape(
            function=function,
            later_stages=chain.stages[1:],
            versions=layout.prefix_count,
            has_midstate=layout.has_midstate,
            message_bytes=layout.padding_at if needs_length else 0,
            padding=tuple(None if at < data_words else word for at, word in enumerate(words)),
            has_tail=len(layout.tail) > 0,
            bases=bases,
            digit_bytes=digit_bytes,
            column_digits=range(digits[0], digits[-1] + 1),
            looked_up=(),
            word=test.word * 32 // last.word_bits,
            shift=find_shift(last, test),
            rejects_early=rejects_early,
            has_filter=bool(test.listed),
            target=target,
        )
        if shape.width > WIDTH_MAX:
            return
        if shape.span > 1:  # otherwise the word has only literal characters of a mask
            yield replace(shape, looked_up=_make_columns(layout, shape)[0])


def _make_columns(layout: Layout, shape: Shape) -> tuple[tuple[int, ...], npt.NDArray[Any]]:
    """Return `Shape.looked_up`, and the table that the loop reads."""
    function = layout.function
    first_byte = min(shape.digit_bytes[digit] for digit in shape.column_digits)
    word, byte = divmod(first_byte, function.word_bytes)
    added = columns(layout.encoding, shape.column_digits, byte, function)
    if not function.has_linear_schedule:
        return (), np.asarray(added)
    looked_up, schedule = make_schedule_columns(function, [word % function.block_words], added, len(added))
    table = np.zeros((shape.span + GROUP, _round_up(len(looked_up), 4)), function.typecode)
    table[: shape.span, : len(looked_up)] = (
        np.asarray(schedule).reshape(len(looked_up), -1)[:, : shape.span].T
    )
    return looked_up, table


def _round_up(number: int, factor: int) -> int:
    return -(-number // factor) * factor
