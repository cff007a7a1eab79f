"""The numba kernel, with which peers search SHA-256 and double SHA-256. To understand zlb's kernels, start here.

The task: among a range of numbers, find those whose message has a digest of a wanted kind, such as one that begins with
20 zero bits. In plain Python that is `for n in range(start, stop): test(sha256(message(n)))`. `search` is that loop,
with three changes that make it fast:

* Numbers that differ only in their last digits form a *row*. What their messages share is prepared once.
* A *batch* of numbers is hashed in one call of `hash_batch`, several at a time in the CPU's vector registers.
* Only one 32-bit word of each digest is kept and tested. That leaves few matches, which `search.py` confirms with
  hashlib.

Read `search` and `any_matches` first. The rest connects them to zlb: `hash_batch` calls the vector code that `codegen/`
generates, and `NumbaFinder` prepares the arguments.

SHA-256's rounds are `sha256_round` in `zlb/kernels/hashes/functions/fips180.py`. They are written once, for any kind of
word: `codegen/` runs them on LLVM vectors to obtain that code.

Importing this module compiles the kernel, or loads it from numba's cache. That is slow, so a peer does it in the
background, and a local search only with `--simd numba`.
"""

from collections.abc import Sequence
from typing import Any

import numpy as np
from llvmlite import ir
from msgspec.structs import replace
from numba import njit, types
from numba.extending import intrinsic

from zlb.kernels.hashes.codegen.llvm import I64, POINTER, declare
from zlb.kernels.hashes.codegen.message_rows import Rows
from zlb.kernels.hashes.codegen.search_loop import LoopSpec
from zlb.kernels.hashes.functions.words import get_address
from zlb.kernels.hashes.puzzles.matching import WordTest
from zlb.kernels.hashes.searching.candidates_compiled import Candidates, CompiledFinder
from zlb.kernels.interface import Pattern
from zlb.kernels.stop_flags import StopFlag
from zlb.kernels.targets import compile_cache

BATCH_BLOCKS = 4096
"""A batch hashes about so many blocks, the 64-byte units of SHA-256's input. That is enough to hide the cost of the
call, while the batch's words still fit the first-level cache."""
MATCHES_MAX = 1 << 14
"""`search` returns after the batch that reaches this many matches, which bounds its memory."""
FIRST_INDEX, INDEX_COUNT = -2, -1
"""The last two columns of a row say which of its numbers to test. The others are only for `hash_batch`."""
HIT_TEST = 0
"""The first test selects possible hits. The others select samples, which prove to a coordinator that we searched."""


@njit(nogil=True, cache=True)
def search(
    code: Any, rows: Any, span: int, batch: int, order: Any, tests: Any, stop_flag: Any, enough: int
) -> tuple[int, list[tuple[int, int]]]:
    """Test the numbers of `rows`. Return the first untested number, and a (test, position) for each match.

    code        the generated code for `hash_batch`
    rows, span  index i of row r stands for the number `r * span + i`
    batch       how many numbers to hash at once
    order       word i of a batch belongs to the position `order[i]`, counted from the start of the batch
    tests       pairs (mask, value); a word matches if `word & mask == value`
    stop_flag   another thread sets its only byte to end the search
    enough      the search ends with the batch that reaches this many possible hits

    All numbers count from the start of the first row, which is `Rows.base` in the job's range.

    A number has one message, except in mining: there it has one for each version of the block header. The *position*
    of a message is `number * versions + version`, so outside mining it is just the number.
    """
    words = np.empty(len(order), np.uint32)
    versions = len(order) // batch
    matches: list[tuple[int, int]] = []
    possible_hits = 0
    for row_number in range(len(rows)):
        row = rows[row_number]
        start: Any = np.int64(row[FIRST_INDEX])
        stop = start + row[INDEX_COUNT]
        for index in range(start, stop, batch):
            number = row_number * span + index
            if stop_flag[0] or possible_hits >= enough or len(matches) >= MATCHES_MAX:
                return number, matches

            count = min(batch, stop - index)
            word_count = hash_batch(code, row, index, count, words)
            hashed = words[:word_count]

            for test, (mask, value) in enumerate(tests):
                if not any_matches(hashed, mask, value):
                    continue  # nearly always
                for i, word in enumerate(hashed):
                    is_in_range = order[i] < count * versions  # the last vector may reach beyond `stop`
                    if word & mask == value and is_in_range:
                        matches.append((test, number * versions + order[i]))
                        if test == HIT_TEST:
                            possible_hits += 1
    return len(rows) * span, matches


@njit(nogil=True, cache=True)
def any_matches(words: Any, mask: Any, value: Any) -> bool:
    """Return `any(word & mask == value for word in words)`, written so that the compiler vectorises it.

    So it has no early exit, and keeps a minimum: that stays in 32-bit lanes, whereas Booleans would need packing.
    """
    least: Any = np.uint32(1)
    for i in range(len(words)):
        wrong_bits = np.uint32((words[i] & mask) ^ value)
        least = min(least, wrong_bits)
    return bool(least == 0)


def _hash_batch(typing: Any, code: Any, row: Any, first: Any, count: Any, words: Any) -> Any:
    """Give numba the signature of `hash_batch`, and a function that emits a call of it as LLVM instructions."""

    def emit(context: Any, b: ir.IRBuilder, signature: Any, values: Any) -> ir.Value:
        def point_to(array_type: Any, array: ir.Value) -> ir.Value:
            return context.make_array(array_type)(context, b, array).data

        addresses, row_array, first_index, index_count, words_array = values
        entry = b.extract_value(addresses, 0)
        frame = b.inttoptr(b.extract_value(addresses, 1), POINTER)
        arguments = frame, point_to(row, row_array), first_index, index_count, point_to(words, words_array)
        # llvmlite cannot call through an opaque pointer, so take the type that it gives to such a function.
        prototype = declare(b, "zlb.hash_batch", I64, *(argument.type for argument in arguments))
        return b.call(b.inttoptr(entry, prototype.type), arguments)

    return types.int64(code, row, types.int64, types.int64, words), emit


hash_batch: Any = intrinsic(_hash_batch)
"""Hashes `count` numbers of `row` from index `first` on, stores one word of each digest, and returns how many.

It calls generated code, see `LoopSpec.only_hashes`. `code` is the address of that code and of its fixed arguments.
Inlining it would gain nothing at this batch size, and numba would have to compile `search` for every message layout.
"""

# Compile now, and for no other types later: the first call is made by a slot that holds a lease.
search.compile(
    "(UniTuple(int64, 2), uint32[:, ::1], int64, int64, int64[::1], uint32[:, ::1], uint8[:], int64)"
)
search.disable_compile()


class NumbaFinder(CompiledFinder):
    """A finder that loops and tests in `search`, and uses generated code only to hash."""

    def choose_spec(self, test: WordTest, patterns: Sequence[Pattern] = ()) -> LoopSpec:
        return replace(super().choose_spec(test, patterns), only_hashes=True)

    def find(
        self,
        rows: Rows,
        test: WordTest,
        patterns: Sequence[Pattern],
        stop_flag: StopFlag,
        enough: int,
    ) -> Candidates:
        layout, spec = self.layout, self.choose_spec(test, patterns)
        frame = self._make_frame(rows)
        code = compile_cache.load(spec).address, get_address(frame)
        # A group is the `spec.step` numbers that the generated code hashes at the same time.
        # A number costs about one block for each hash of the chain, plus the constant blocks that end a long message.
        blocks_per_group = spec.step * (self.chain.hash_count + len(layout.tail))
        groups = max(1, BATCH_BLOCKS // blocks_per_group)
        batch = groups * spec.step
        order = _order_messages(groups, spec)
        tests = np.array([test.pattern, *patterns], np.uint32)
        if test.byteorder == "little":
            # `hash_batch` gives words as SHA-256 reads them, big-endian. Swapping the tests saves swapping every word.
            tests = tests.byteswap()
        table = np.asarray(rows.table).reshape(rows.height, -1)

        tested, matches = search(code, table, layout.span, batch, order, tests, np.asarray(stop_flag), enough)

        passed: list[list[int]] = [[] for _ in tests]
        for test_number, position in sorted(matches):
            passed[test_number].append(position)
        return Candidates(min(rows.stop, rows.base + tested), passed)


def _order_messages(groups: int, spec: LoopSpec) -> Any:
    """Return the position of each word of a batch. With one version, that is 0, 1, 2, ...

    Positions count by number, then by version. Words come by group, then by version, then by number.
    """
    positions = np.arange(groups * spec.step * spec.versions, dtype=np.int64)
    by_number = positions.reshape(groups, spec.step, spec.versions)
    by_version = by_number.swapaxes(1, 2)
    return by_version.ravel()
