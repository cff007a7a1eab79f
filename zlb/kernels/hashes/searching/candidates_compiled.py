"""Calls the compiled search loop, and returns the numbers that its records stand for."""

import re
from array import array
from collections.abc import Sequence
from functools import lru_cache, reduce
from operator import and_
from typing import NamedTuple

from msgspec.structs import replace

from zlb.kernels.hashes.codegen import search_loop
from zlb.kernels.hashes.codegen.digest_filter import get_filter
from zlb.kernels.hashes.codegen.early_reject import can_gain
from zlb.kernels.hashes.codegen.message_rows import Layout, Rows
from zlb.kernels.hashes.codegen.search_loop import RECORD_HEAD_WORDS
from zlb.kernels.hashes.functions.hash_function import HashFunction
from zlb.kernels.hashes.functions.words import Words, get_address
from zlb.kernels.hashes.puzzles.chain import Chain
from zlb.kernels.hashes.puzzles.matching import ByteOrder, WordTest
from zlb.kernels.interface import Pattern
from zlb.kernels.stop_flags import StopFlag
from zlb.kernels.targets import compile_cache
from zlb.kernels.targets.native import is_deep
from zlb.kernels.targets.target import Target
from zlb.kernels.validation import PATTERNS_MAX

RECORDS_MAX = 512
"""A call begins no further batch once it has recorded more groups of lanes. Each has one candidate or more."""


class Candidates(NamedTuple):
    """The result of `CompiledFinder.find`. All numbers of its rows below `stopped_at` were tested.

    `passed[0]` are the candidates for hits, `passed[i]` the samples of pattern i, ascending. If the layout has P
    prefixes, number n with prefix p is reported as (n - rows.base) P + p. Mostly P is 1.
    """

    stopped_at: int
    passed: list[list[int]]


class CompiledFinder:
    """Finds candidates with the search loop that was compiled for a layout.

    If only one `digest` is a hit, searches without patterns skip the last steps of the hash.
    """

    def __init__(self, layout: Layout, chain: Chain, variant: Target, digest: bytes | None = None) -> None:
        self.layout = layout
        self.chain = chain
        last = chain.stages[-1].function
        self.tested_as = replace(layout.function, byteorder=last.byteorder)
        """The format of tested and recorded words: the first function's size, and the last one's byte order."""
        self.variant = variant
        self._arguments = {
            "columns": get_address(layout.columns),
            "column_words": len(layout.columns) // sum(map(len, layout.varying)),
            "tail": get_address(layout.prepared_tail),
            "tail_blocks": len(layout.tail),
            "more_hashes": chain.repeats,
        }
        if variant.sha1:
            self._arguments["quads"] = get_address(layout.schedule_quads)
        self._digest: Words | None = None
        if digest is not None and can_gain(last, variant):
            self._digest = last.read_words(digest)
            self._arguments["digest"] = get_address(self._digest)

    def find(
        self,
        rows: Rows,
        test: WordTest,
        patterns: Sequence[Pattern],
        stop_flag: StopFlag,
        enough: int,
    ) -> Candidates:
        """Test `rows`. Return early if the stop flag is set, after `enough` candidates, or if records run out."""
        layout = self.layout
        spec = self.choose_spec(test, patterns)
        loop = compile_cache.load(spec)
        tests = pack_tests(self.tested_as, test, patterns)
        records_max = RECORDS_MAX + spec.batch_groups
        records = array(layout.function.typecode, [0]) * (records_max * spec.record_words)
        frame = self._make_frame(
            rows,
            tests=get_address(tests),
            records=get_address(records),
            records_max=records_max,
            enough=enough,
            stop_flag=get_address(stop_flag) if isinstance(stop_flag, bytearray) else stop_flag.ctypes.data,
        )
        if test.listed:
            table = get_filter(test, self.tested_as.byteorder).table
            frame[search_loop.FRAME.index("filter")] = get_address(table)
        if spec.meeting_step is not None:
            undone = bytearray(self._arguments["column_words"] * layout.function.word_bytes)
            frame[search_loop.FRAME.index("undone")] = get_address(undone)
        count = loop.call(get_address(frame))
        row, index = (frame[search_loop.FRAME.index(name)] for name in ("stopped_row", "stopped_index"))
        stopped_at = min(rows.stop, rows.base + layout.span * row + index)
        if not count:
            return Candidates(stopped_at, [[] for _ in (test, *patterns)])
        del records[count * spec.record_words :]
        matches = _match_words(_list_places(spec, records), self.tested_as, test, patterns)
        return Candidates(stopped_at, [self._read_numbers(spec, rows, records, some) for some in matches])

    def choose_spec(self, test: WordTest, patterns: Sequence[Pattern] = ()) -> search_loop.LoopSpec:
        """Return the loop for a search with these tests."""
        layout = self.layout
        rejects_early = self._digest is not None and not patterns
        is_one_block = not layout.tail and self.chain.hash_count == 1 and layout.prefix_count == 1
        return search_loop.LoopSpec(
            layout.function,
            self.chain.stages[1:],
            layout.varying,
            len(layout.tail) > 0,
            test.word * 32 // layout.function.word_bits,
            layout.prefix_count,
            self.variant,
            rejects_early=rejects_early,
            meeting_step=layout.meeting_step if rejects_early and is_one_block else None,
            filtered_bit=find_shift(self.tested_as, test) if test.listed else None,
            is_deep=is_deep(self.variant),
        )

    def _make_frame(self, rows: Rows, **arguments: int) -> Words:
        """Return the arguments of a loop, see `search_loop.FRAME`. Those that are not given are 0."""
        values = {"rows": get_address(rows.table), "row_count": rows.height, **self._arguments, **arguments}
        return array("Q", [values.get(name, 0) for name in search_loop.FRAME])

    def _read_numbers(
        self, spec: search_loop.LoopSpec, rows: Rows, records: Words, matches: list[int]
    ) -> list[int]:
        """Return the numbers whose words are at these places of `records`, as in `Candidates.passed`.

        ```
         a record:  row │ first index │ set of versions │ place 0 │ place 1 │ … │ padding
        ```

        Each place holds the tested word of one digest: `step` consecutive numbers, then the same for the next version.
        """
        if not matches:
            return []
        size, step, streams, versions = spec.record_words, spec.step, spec.streams, spec.versions
        row_numbers, first_indices, version_sets = (records[at::size] for at in range(RECORD_HEAD_WORDS))
        places = streams * spec.lanes
        span = self.layout.span
        end = rows.stop - rows.base
        numbers = []
        for at in matches:
            record = at // places
            place = at % places
            index = first_indices[record] + place % step
            number = row_numbers[record] * span + index
            if index < span and number < end:  # the last group of a row also hashes numbers beyond its end
                version = version_sets[record] * streams + place // step
                numbers.append(number * versions + version)
        return sorted(numbers)


def _list_places(spec: search_loop.LoopSpec, records: array[int]) -> Words:
    """Return the places of all records, without their heads and padding."""
    words = records[:]
    size = spec.record_words
    padding = range(RECORD_HEAD_WORDS + spec.streams * spec.lanes, size)
    for column in reversed((*range(RECORD_HEAD_WORDS), *padding)):
        del words[column::size]
        size -= 1
    return words


def _match_words(
    words: Words, function: HashFunction, test: WordTest, patterns: Sequence[Pattern]
) -> list[list[int]]:
    """Return the indices of the words that pass the rule's test, and of those that match each pattern."""
    data = function.write_words(words)
    size = function.word_bytes
    first = 4 * test.word % size
    columns = [data[at::size] for at in range(first, first + 4)]
    matches = [_match_columns(columns, pattern, test.byteorder) for pattern in (test.pattern, *patterns)]
    if test.listed:
        tested = (int.from_bytes(data[at : at + 4], test.byteorder) for at in range(first, len(data), size))
        matches[0] = [at for at, word in enumerate(tested) if word in test.listed]
    return matches


def _match_columns(columns: list[bytes], pattern: Pattern, byteorder: ByteOrder) -> list[int]:
    """Return the indices of the words that match. Each column has one of the four tested bytes of all words.

    A loop over the words would slow a search with many hits. So one scan of the most selective column leaves a few.
    """
    masks = pattern.mask.to_bytes(4, byteorder)
    values = pattern.value.to_bytes(4, byteorder)
    tests = sorted(zip(columns, masks, values, strict=True), key=lambda test: test[1].bit_count())
    column, mask, value = tests.pop()
    found = [match.start() for match in re.finditer(b"\1", column.translate(_tabulate(mask, value)))]
    for column, mask, value in tests:
        if mask or value:
            found = [at for at in found if column[at] & mask == value]
    return found


@lru_cache(1024)
def _tabulate(mask: int, value: int) -> bytes:
    """Return a table for `bytes.translate` that turns matching bytes into 1, and all others into 0."""
    return bytes(byte & mask == value for byte in range(256))


def pack_tests(function: HashFunction, test: WordTest, patterns: Sequence[Pattern]) -> Words:
    """Return the masks and values that the loop compares words with, see `tests` in `search_loop.FRAME`.

    The loop has one mask for all patterns. So if theirs differ, it also reports words that match none.
    """
    samples = patterns or [test.pattern]
    shared = reduce(and_, (pattern.mask for pattern in samples))
    # A pattern whose value has bits outside its mask matches nothing: these bits are kept.
    values = [pattern.value & ~(pattern.mask ^ shared) for pattern in samples]
    values += values[:1] * (PATTERNS_MAX - len(values))
    words = array("I", [*test.pattern, shared, *values])
    if test.byteorder != function.byteorder:
        words.byteswap()
    shift = find_shift(function, test)
    return array(function.typecode, [word << shift for word in words])


def find_shift(function: HashFunction, test: WordTest) -> int:
    """Return at which bit of the hash function's word the tested 32 bits begin."""
    if function.word_bits == 32:
        return 0
    is_first_half = test.word % 2 == 0
    if function.byteorder == "big":
        return 32 if is_first_half else 0
    return 0 if is_first_half else 32
