"""Calls the compiled search loop, and returns the numbers that its records stand for."""

from __future__ import annotations

from collections.abc import Sequence
from functools import reduce
from operator import and_
from typing import NamedTuple

import numpy as np
import numpy.typing as npt
from msgspec.structs import replace

from zlb.kernels.hashes import compile_cache, search_loop
from zlb.kernels.hashes.chain import Chain
from zlb.kernels.hashes.cpu_variants import SHANI_SHA1, CpuVariant
from zlb.kernels.hashes.digest_filter import get_filter
from zlb.kernels.hashes.early_reject import can_gain
from zlb.kernels.hashes.hash_function import HashFunction
from zlb.kernels.hashes.matching import WordTest
from zlb.kernels.hashes.message_rows import Layout, Rows
from zlb.kernels.hashes.words import Words
from zlb.kernels.interface import Pattern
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

    def __init__(
        self, layout: Layout, chain: Chain, variant: CpuVariant, digest: bytes | None = None
    ) -> None:
        self.layout = layout
        self.chain = chain
        last = chain.stages[-1].function
        self.tested_as = replace(layout.function, byteorder=last.byteorder)
        """The format of tested and recorded words: the first function's size, and the last one's byte order."""
        self.variant = variant
        self._arguments = {
            "columns": layout.columns.ctypes.data,
            "column_words": layout.columns.shape[1],
            "tail": layout.prepared_tail.ctypes.data,
            "tail_blocks": len(layout.tail),
            "more_hashes": chain.repeats,
        }
        if variant == SHANI_SHA1:
            self._arguments["quads"] = layout.schedule_quads.ctypes.data
        self._digest: Words | None = None
        if digest is not None and can_gain(last, variant):
            self._digest = last.read_words(digest)
            self._arguments["digest"] = self._digest.ctypes.data

    def find(
        self,
        rows: Rows,
        test: WordTest,
        patterns: Sequence[Pattern],
        stop_flag: npt.NDArray[np.uint8],
        enough: int,
    ) -> Candidates:
        """Test `rows`. Return early if the stop flag is set, after `enough` candidates, or if records run out."""
        layout = self.layout
        spec = self.choose_spec(test, patterns)
        loop = compile_cache.load(spec)
        tests = pack_tests(self.tested_as, test, patterns)
        records = np.empty((RECORDS_MAX + spec.batch_groups, spec.record_words), layout.function.dtype)
        frame = self._make_frame(
            rows,
            tests=tests.ctypes.data,
            records=records.ctypes.data,
            records_max=len(records),
            enough=enough,
            stop_flag=stop_flag.ctypes.data,
        )
        if test.listed:
            table = get_filter(test, self.tested_as.byteorder).table
            frame[search_loop.FRAME.index("filter")] = table.ctypes.data
        count = loop.call(frame.ctypes.data)
        row, index = (int(frame[search_loop.FRAME.index(name)]) for name in ("stopped_row", "stopped_index"))
        stopped_at = min(rows.stop, rows.base + layout.span * row + index)
        if not count:
            return Candidates(stopped_at, [[] for _ in (test, *patterns)])
        records = records[:count]
        words = records[:, 3 : 3 + spec.streams * spec.lanes]
        matches = _match_words(words, self.tested_as, test, patterns)
        record, place = np.nonzero(np.any(matches, axis=0))
        numbers = self._read_numbers(spec, records[record, :3], place)
        # The last group of a row also hashes numbers beyond its end.
        row_ends = np.minimum((records[record, 0].astype(np.int64) + 1) * layout.span, rows.stop - rows.base)
        passed = matches[:, record, place] & (numbers < row_ends * spec.versions)
        return Candidates(stopped_at, [sorted(numbers[chosen].tolist()) for chosen in passed])

    def choose_spec(self, test: WordTest, patterns: Sequence[Pattern] = ()) -> search_loop.LoopSpec:
        """Return the loop for a search with these tests."""
        layout = self.layout
        return search_loop.LoopSpec(
            layout.function,
            self.chain.stages[1:],
            layout.varying,
            len(layout.tail) > 0,
            test.word * 32 // layout.function.word_bits,
            layout.prefix_count,
            self.variant,
            rejects_early=self._digest is not None and not patterns,
            filtered_bit=find_shift(self.tested_as, test) if test.listed else None,
        )

    def _make_frame(self, rows: Rows, **arguments: int) -> npt.NDArray[np.uint64]:
        return compile_cache.make_frame(rows.table, len(rows.table), **self._arguments, **arguments)

    def _read_numbers(
        self, spec: search_loop.LoopSpec, groups: Words, place: npt.NDArray[np.int64]
    ) -> npt.NDArray[np.int64]:
        """Return the numbers whose words are at `place` in the records `groups`, as in `Candidates.passed`."""
        row, index, version_set = groups.astype(np.int64).T
        stream, lane = np.divmod(place, spec.lanes)
        if spec.versions == 1:
            index, prefix = index + place, 0
        else:
            index, prefix = index + lane, version_set * spec.streams + stream
        return (row * self.layout.span + index) * spec.versions + prefix


def _match_words(
    words: Words, function: HashFunction, test: WordTest, patterns: Sequence[Pattern]
) -> npt.NDArray[np.bool_]:
    """Return which of the recorded words pass the rule's test, and which match each pattern."""
    tested = (words >> words.dtype.type(find_shift(function, test))).astype(np.uint32)
    if test.byteorder != function.byteorder:
        tested = tested.byteswap()
    masks, values = np.array([test.pattern, *patterns], np.uint32).T[..., None, None]
    matches = tested & masks == values
    if test.listed:
        matches[0] = [[word in test.listed for word in record] for record in tested.tolist()]
    return matches


def pack_tests(function: HashFunction, test: WordTest, patterns: Sequence[Pattern]) -> Words:
    """Return the masks and values that the loop compares words with, see `tests` in `search_loop.FRAME`.

    The loop has one mask for all patterns. So if theirs differ, it also reports words that match none.
    """
    samples = patterns or [test.pattern]
    shared = reduce(and_, (pattern.mask for pattern in samples))
    # A pattern whose value has bits outside its mask matches nothing: these bits are kept.
    values = [pattern.value & ~(pattern.mask ^ shared) for pattern in samples]
    values += values[:1] * (PATTERNS_MAX - len(values))
    words = np.array([*test.pattern, shared, *values], np.uint32)
    if test.byteorder != function.byteorder:
        words = words.byteswap()
    tests: Words = words.astype(function.dtype)
    return tests << tests.dtype.type(find_shift(function, test))


def find_shift(function: HashFunction, test: WordTest) -> int:
    """Return at which bit of the hash function's word the tested 32 bits begin."""
    if function.word_bits == 32:
        return 0
    is_first_half = test.word % 2 == 0
    if function.byteorder == "big":
        return 32 if is_first_half else 0
    return 0 if is_first_half else 32
