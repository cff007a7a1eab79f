"""The numba kernel, with which peers search SHA-256 and double SHA-256. To understand zlb's kernels, start here.

`search` does in a few lines of Python what `search_loop` emits as LLVM instructions. The hashing is the intrinsic
`hash_batch`, which runs vector code from the same generator.

Importing this module compiles the kernel, or loads it from numba's cache. That is slow, so a peer does it in the
background, and a local search only with `ZLB_SIMD=numba`.
"""

from collections.abc import Sequence
from typing import Any

import numpy as np
from llvmlite import ir
from msgspec.structs import replace
from numba import njit, types
from numba.extending import intrinsic

from zlb.kernels.hashes.codegen import compile_cache
from zlb.kernels.hashes.codegen.llvm import I64, POINTER, declare
from zlb.kernels.hashes.codegen.message_rows import Rows
from zlb.kernels.hashes.codegen.search_loop import LoopSpec
from zlb.kernels.hashes.functions.words import get_address
from zlb.kernels.hashes.puzzles.matching import WordTest
from zlb.kernels.hashes.searching.candidates_compiled import Candidates, CompiledFinder
from zlb.kernels.interface import Pattern
from zlb.kernels.stop_flags import StopFlag

BATCH_BLOCKS = 4096
"""About so many blocks are hashed in a batch: enough to hide the call, while its words fit the first-level cache."""
MATCHES_MAX = 1 << 14
"""`search` returns after the batch that reaches this many matches, which bounds its memory."""


@njit(nogil=True, cache=True)
def search(
    code: Any, rows: Any, span: int, batch: int, order: Any, tests: Any, stop_flag: Any, enough: int
) -> tuple[int, list[tuple[int, int]]]:
    """Return the first untested number, and (test, message) for each digest word with `word & mask == value`.

    A row stands for up to `span` numbers with the same leading digits. Each number has a message for each version of a
    block header, otherwise one. Word i of a batch belongs to its message `order[i]`. Test 0 selects possible hits.
    """
    words = np.empty(len(order), np.uint32)
    versions = len(order) // batch
    matches = [(0, 0)][:0]  # numba needs the type
    for row in range(len(rows)):
        start: Any = np.int64(rows[row, -2])
        stop = start + rows[row, -1]
        for first in range(start, stop, batch):
            number = row * span + first
            if stop_flag[0] or enough <= 0 or len(matches) >= MATCHES_MAX:
                return number, matches
            count = min(batch, stop - first)
            hashed = words[: hash_batch(code, rows[row], first, count, words)]
            for test, (mask, value) in enumerate(tests):
                if any_matches(hashed, mask, value):
                    for i, word in enumerate(hashed):
                        if word & mask == value and order[i] < count * versions:
                            matches.append((test, number * versions + order[i]))
                            enough -= test == 0
    return len(rows) * span, matches


@njit(nogil=True, cache=True)
def any_matches(words: Any, mask: Any, value: Any) -> bool:
    """Has no early exit, so that it is vectorised. A minimum stays in 32-bit lanes, where Booleans need packing."""
    least: Any = np.uint32(1)
    for i in range(len(words)):
        least = min(least, np.uint32(words[i] & mask ^ value))
    return bool(least == 0)


def _hash_batch(typing: Any, code: Any, row: Any, first: Any, count: Any, words: Any) -> Any:
    def emit(context: Any, b: ir.IRBuilder, signature: Any, values: Any) -> ir.Value:
        entry, frame = (b.extract_value(values[0], at) for at in (0, 1))
        row, words = (context.make_array(signature.args[at])(context, b, values[at]).data for at in (1, 4))
        arguments = b.inttoptr(frame, POINTER), row, values[2], values[3], words
        # llvmlite cannot call through an opaque pointer, so take the type that it gives to such a function.
        prototype = declare(b, "zlb.hash_batch", I64, *(argument.type for argument in arguments))
        return b.call(b.inttoptr(entry, prototype.type), arguments)

    return types.int64(code, row, types.int64, types.int64, words), emit


hash_batch: Any = intrinsic(_hash_batch)
"""Calls generated code, see `LoopSpec.only_hashes`. `code` is its address and that of its frame.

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
        groups = max(1, BATCH_BLOCKS // (spec.step * (self.chain.hash_count + len(layout.tail))))
        # Words come by group, then by version, then by number; messages count by number, then by version.
        order = (
            np.arange(groups * spec.step * spec.versions, dtype=np.int64)
            .reshape(groups, spec.step, -1)
            .swapaxes(1, 2)
            .ravel()
        )
        tests = np.array([test.pattern, *patterns], np.uint32)
        if test.byteorder == "little":
            tests = tests.byteswap()
        batch = groups * spec.step
        table = np.asarray(rows.table).reshape(rows.height, -1)
        tested, matches = search(code, table, layout.span, batch, order, tests, np.asarray(stop_flag), enough)
        passed: list[list[int]] = [[] for _ in tests]
        for number, message in sorted(matches):
            passed[number].append(message)
        return Candidates(min(rows.stop, rows.base + tested), passed)
