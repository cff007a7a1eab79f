"""Rows and columns, put together again, are the padded messages, whatever their prefix, digits and suffix."""

import hashlib
from itertools import chain, product
from typing import NamedTuple

import numpy as np
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from zlb.kernels.hashes.codegen.message_rows import (
    COLUMN_SLACK,
    LOW_DIGITS_MAX,
    ROW_MAX,
    Layout,
    Rows,
    compute_midstate,
    count_low_digits,
)
from zlb.kernels.hashes.functions.blake2b import BLAKE2B
from zlb.kernels.hashes.functions.fips180 import SHA1, SHA256, SHA512
from zlb.kernels.hashes.functions.fips202 import SHA3_256
from zlb.kernels.hashes.functions.hash_function import HashFunction, compress
from zlb.kernels.hashes.functions.md5 import MD5
from zlb.kernels.hashes.functions.words import PLAIN
from zlb.kernels.hashes.puzzles.encoding import ENCODINGS, Encoding, read_encoding

BLOCK = 64
NAMES = [*sorted(ENCODINGS), "dec:6", "hex:11", "[01]:30", "[a-z]:5", "[A-Za-z0-9]:13"]


class Case(NamedTuple):
    """Numbers [start, stop) of `digits` digits in messages of one or more beginnings."""

    function: HashFunction
    prefixes: list[bytes]
    encoding: Encoding
    digits: int
    suffix: bytes
    start: int
    stop: int

    def message(self, beginning: int, n: int) -> bytes:
        return self.prefixes[beginning] + self.encoding.encode(n) + self.suffix

    def layout(self) -> Layout:
        return Layout(self.function, self.prefixes, self.encoding, self.digits, self.suffix)


@st.composite
def cases(draw: st.DrawFn) -> Case:
    encoding = read_encoding(draw(st.sampled_from(NAMES)))
    if encoding.width is not None:
        digits, lowest, end = encoding.width, 0, encoding.capacity
    else:
        digits = draw(st.integers(1, len(encoding.encode(encoding.capacity - 1))))
        lowest = encoding.base ** (digits - 1) if digits > 1 else 0
        end = min(encoding.capacity, encoding.base**digits)
    # Several beginnings differ in whole blocks only, as those of a block header do.
    beginnings = draw(st.sampled_from([1, 1, 1, 2, 4]))
    common = draw(st.binary(max_size=70 if beginnings > 1 else 200))
    function = draw(st.sampled_from([MD5, SHA1, SHA256, SHA512, SHA3_256]))
    size = function.block_bytes
    blocks = [draw(st.binary(min_size=size, max_size=size)) for _ in range(beginnings)]
    prefixes = [block + common for block in blocks] if beginnings > 1 else [common]
    start = draw(st.integers(lowest, end - 1) | st.integers(lowest, min(end - 1, lowest + 10**6)))
    stop = min(end, start + draw(st.integers(1, 200) | st.integers(1, 200_000)))
    return Case(function, prefixes, encoding, digits, draw(st.binary(max_size=200)), start, stop)


def lines(rows: Rows):
    return np.reshape(rows.table, (rows.height, -1))


def columns(layout: Layout):
    return np.reshape(layout.columns, (len(layout.columns_at), -1))


def rebuilt(layout: Layout, rows: Rows, beginning: int, n: int) -> tuple[list[int], list[int]]:
    """The hash values a number's message is hashed on from, and the words that are then hashed."""
    row, index = divmod(n - rows.base, layout.span)
    words = lines(rows)[row].tolist()
    hashes = len(layout.function.initial)
    state = words[beginning * hashes : (beginning + 1) * hashes]
    blocks = words[layout.prefix_count * hashes : -2]
    column = 0
    for block, varying in enumerate(layout.varying):
        for word in varying:
            assert (
                blocks[block * layout.function.block_words + word] & int(columns(layout)[column, index]) == 0
            )
            blocks[block * layout.function.block_words + word] += int(columns(layout)[column, index])
            column += 1
    assert column == len(columns(layout))
    return state, [*blocks, *chain(*layout.tail)]


@pytest.mark.slow
@settings(max_examples=150)
@given(case=cases(), data=st.data())
def test_rows_and_columns_are_the_padded_messages(case: Case, data: st.DataObject) -> None:
    layout, start, stop = case.layout(), case.start, case.stop
    rows = layout.rows(start, stop)
    edges = [n for row in range(1, rows.height) for n in (row * layout.span - 1, row * layout.span)]
    inside = data.draw(st.lists(st.integers(start, stop - 1), max_size=5))
    for n in (start, stop - 1, *(rows.base + at for at in edges[:4]), *inside):
        for beginning in range(layout.prefix_count):
            message = case.message(beginning, n)
            state, words = rebuilt(layout, rows, beginning, n)
            padded = case.function.read_words(message + case.function.padding(len(message))).tolist()
            before, hashed = padded[: -len(words)], padded[-len(words) :]
            assert words == hashed
            after: tuple[int, ...] = case.function.initial
            size = case.function.block_words
            for at in range(0, len(before), size):
                after = compress(case.function.plain, case.function, after, before[at : at + size])
            assert tuple(state) == after


@given(case=cases())
@pytest.mark.slow
def test_what_is_laid_out_hashes_as_hashlib_does(case: Case) -> None:
    layout, n = case.layout(), case.start
    rows = layout.rows(n, case.stop)
    for beginning in range(layout.prefix_count):
        state, words = rebuilt(layout, rows, beginning, n)
        size = case.function.block_words
        for at in range(0, len(words), size):
            state = list(compress(case.function.plain, case.function, state, words[at : at + size]))
        digest = hashlib.new(case.function.name, case.message(beginning, n)).digest()
        wanted = case.function.read_words(digest).tolist()
        assert state[: len(wanted)] == wanted


@given(case=cases())
@pytest.mark.slow
def test_rows_cover_the_range_and_nothing_else(case: Case) -> None:
    layout = case.layout()
    rows = layout.rows(case.start, case.stop)
    assert rows.base % layout.span == 0
    firsts, counts = lines(rows)[:, -2].tolist(), lines(rows)[:, -1].tolist()
    at = case.start
    for row, (first, count) in enumerate(zip(firsts, counts, strict=True)):
        assert count > 0
        assert first + count <= layout.span
        assert rows.base + row * layout.span + first == at
        at += count
    assert at == case.stop


@pytest.mark.slow
@given(case=cases())
def test_columns_have_room_for_the_last_group_of_a_row(case: Case) -> None:
    layout = case.layout()
    assert columns(layout).shape[1] == layout.span + COLUMN_SLACK
    assert not columns(layout)[:, layout.span :].any()
    assert layout.varying[0]


@pytest.mark.slow
@given(case=cases())
def test_a_prepared_tail_is_the_schedule_with_its_constants(case: Case) -> None:
    layout, function = case.layout(), case.function
    if function.schedule is None:
        assert layout.prepared_tail.tolist() == list(chain(*layout.tail))
        return
    ones, size = function.plain.all_ones, function.block_words
    table = np.reshape(layout.prepared_tail, (len(layout.tail), len(function.constants)))
    for block, prepared in zip(layout.tail, table.tolist(), strict=True):
        assert prepared[:size] == [
            (word + k) & ones for word, k in zip(block, function.constants[:size], strict=True)
        ]
        variables: tuple[int, ...] = function.initial
        for t, word in enumerate(prepared):
            variables = function.round(function.plain, variables, word, t)
        sums = tuple((h + v) & ones for h, v in zip(function.initial, variables, strict=True))
        assert sums == compress(function.plain, function, function.initial, block)


@pytest.mark.slow
@given(data=st.binary(max_size=300))
def test_a_midstate_is_where_hashlib_goes_on_from(data: bytes) -> None:
    whole = data[: len(data) // BLOCK * BLOCK]
    last = SHA256.read_words(SHA256.padding(len(whole))).tolist()
    state = compress(PLAIN, SHA256, compute_midstate(SHA256, whole), last)
    assert np.array(state, ">u4").tobytes() == hashlib.sha256(whole).digest()


@pytest.mark.parametrize("name", NAMES)
def test_low_digits_stay_in_one_block_if_rows_stay_long(name: str) -> None:
    encoding = read_encoding(name)
    for prefix_bytes, digits in product(
        range(2 * BLOCK), (encoding.width,) if encoding.width else range(1, 17)
    ):
        low = count_low_digits(encoding, digits, prefix_bytes, BLOCK)
        most = max(low for low in range(min(digits, LOW_DIGITS_MAX) + 1) if encoding.base**low <= ROW_MAX)
        assert 1 <= low <= most
        first = prefix_bytes if encoding.little else prefix_bytes + digits - low
        if low < most:
            assert encoding.base**low >= 1000
            assert first // BLOCK == (first + low - 1) // BLOCK


def test_high_digits_carry_from_row_to_row() -> None:
    layout = Layout(MD5, [b""], ENCODINGS["dec"], 8, b"")
    rows = layout.rows(1987 * layout.span, 2123 * layout.span)
    assert [MD5.write_words([word]) for word in lines(rows)[:, 4]] == [b"%d" % n for n in range(1987, 2123)]


@pytest.mark.parametrize("function", [MD5, SHA512, SHA3_256, BLAKE2B], ids=lambda function: function.name)
def test_a_block_of_high_digits_is_hashed_for_each_row(function: HashFunction) -> None:
    prefixes = [letter * function.block_bytes + bytes(function.block_bytes - 4) for letter in (b"a", b"b")]
    layout = Layout(function, prefixes, ENCODINGS["dec"], 8, b"")
    numbers = range(12_339_999, 12_340_001)
    rows = layout.rows(numbers.start, numbers.stop)
    for beginning, n in product(range(2), numbers):
        state = compress(function.plain, function, *rebuilt(layout, rows, beginning, n))
        digest = hashlib.new(function.name, prefixes[beginning] + b"%d" % n).digest()
        assert function.write_words(state).startswith(digest)
