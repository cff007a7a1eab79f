"""Calls the compiled loops for word lists. Each must first pass a test, for the reasons in `loop_proof`."""

import ctypes
import mmap
import threading
from array import array
from bisect import bisect_left

from msgspec.structs import replace

from zlb.kernels.hashes.codegen.digest_filter import DigestFilter
from zlb.kernels.hashes.codegen.message_rows import compute_midstate
from zlb.kernels.hashes.codegen.text_scan import SCAN_BYTES, ScanSpec
from zlb.kernels.hashes.codegen.word_loop import FRAME, MARGIN, WordLoopSpec, make_tail
from zlb.kernels.hashes.functions.words import Words, get_address
from zlb.kernels.hashes.puzzle import Puzzle
from zlb.kernels.hashes.puzzles.matching import WordTest
from zlb.kernels.hashes.searching.candidates_compiled import find_shift, pack_tests
from zlb.kernels.hashes.searching.loop_proof import MASK, REPEATS_MAX
from zlb.kernels.interface import Pattern
from zlb.kernels.targets import compile_cache
from zlb.kernels.targets.target import Target

TEXT_BYTES_MAX = 1 << 22
"""The longest text of one call. A part of a list is longer only if one of its words has megabytes."""
UNUSED = 0
"""The address of the table that a loop does not read: it has either `tests` or a `filter`."""


class _Scratch(threading.local):
    """The memory for the calls of one thread. It is mapped, so that only the pages that are used cost anything."""

    def __init__(self) -> None:
        size = TEXT_BYTES_MAX + 3 * MARGIN  # two margins, and the filling lines
        self.text = self._map(size)
        self.starts = self._map(4 * size).cast("I")
        self.passed = self._map(4 * size).cast("I")

    @staticmethod
    def _map(size: int) -> memoryview:
        return memoryview(mmap.mmap(-1, size, access=mmap.ACCESS_COPY))


_scratch = _Scratch()


class WordLoop:
    """The compiled loop for a puzzle, with its arguments. Several threads may call it at once."""

    text_bytes_max = TEXT_BYTES_MAX

    def __init__(self, puzzle: Puzzle, variant: Target) -> None:
        stages = puzzle.chain.stages
        function = stages[0].function
        self._puzzle = puzzle
        self._test = test = puzzle.rule.word_test()
        self._tested_as = replace(function, byteorder=stages[-1].function.byteorder)
        self.spec = WordLoopSpec(
            stages,
            word=test.word * 32 // function.word_bits,
            filtered_bit=find_shift(self._tested_as, test) if test.listed else None,
            variant=replace(variant, slices=False),
        )
        self._loop = compile_cache.load(self.spec)
        size = function.block_bytes
        hashed = len(puzzle.prefix) // size * size
        if function.counts_bytes and hashed and hashed == len(puzzle.prefix):
            hashed -= size  # with an empty word, this is the last block, which BLAKE2b hashes differently
        head = puzzle.prefix[hashed:]
        self._tail = bytearray(make_tail(function, puzzle.suffix))
        self._tables: dict[str, Words] = {
            "midstate": array(function.typecode, compute_midstate(function, puzzle.prefix[:hashed])),
            "head": function.read_words(head.ljust(size, b"\0") + bytes(len(head)).ljust(size, b"\xff")),
        }
        self._numbers = {
            "hashed_bytes": hashed,
            "head_bytes": len(head),
            "tail": get_address(self._tail) + MARGIN,
            "suffix_bytes": len(puzzle.suffix),
            "more_hashes": puzzle.chain.repeats,
        }
        self._use_test(test)

    def _use_test(self, test: WordTest) -> None:
        if test.listed:
            self._tables["filter"] = DigestFilter(test, self._tested_as.byteorder).table
            self._numbers["tests"] = UNUSED
        else:
            self._tables["tests"] = pack_tests(self._tested_as, test, ())
            self._numbers["filter"] = UNUSED

    def find(self, content: bytes, start: int, stop: int) -> tuple[int, list[int], list[bytes]]:
        """Return the number of words in `content[start:stop]`, the indices of those that may be hits, and these.

        LF separates the words; none follows the last.
        """
        size = stop - start
        assert 0 <= start <= stop <= len(content) and size <= TEXT_BYTES_MAX
        text = _scratch.text[MARGIN:]
        starts = _scratch.starts
        passed = _scratch.passed
        ctypes.memmove(get_address(text), _locate(content) + start, size)  # it releases the interpreter lock
        filling = b"\n" * (1 + self.spec.step)
        text_bytes = size + len(filling)
        text[size : text_bytes + MARGIN] = filling + bytes(MARGIN)
        tables = self._tables | {"text": text, "starts": starts, "passed": passed}
        values = {name: get_address(table) for name, table in tables.items()}
        values.update(self._numbers, text_bytes=text_bytes, lines=0)
        frame = array("Q", [values[name] for name in FRAME])
        count = self._loop.call(get_address(frame))
        lines = frame[FRAME.index("lines")]
        indices = passed[: bisect_left(passed, lines, hi=count)].tolist()
        end = start - 1  # without the LF
        return lines, indices, [content[start + starts[at] : end + starts[at + 1]] for at in indices]

    def find_fault(self) -> str | None:
        """Test the loop, and return what it has missed; None if it passes.

        One digest is planted at a time, in each lane and for each place in a block at which a word can end.
        """
        puzzle = self._puzzle
        size = self._tested_as.block_bytes
        chain = replace(puzzle.chain, repeats=min(puzzle.chain.repeats, REPEATS_MAX))
        prefix = puzzle.prefix[: size + len(puzzle.prefix) % size]
        suffix = puzzle.suffix[: size + len(puzzle.suffix) % size]
        tried = WordLoop(replace(puzzle, chain=chain, prefix=prefix, suffix=suffix), self.spec.variant)
        assert tried.spec == self.spec, "the proof must run the search's own loop"
        words = [bytes(range(200 - length, 200)) for length in range(max(size, self.spec.step) + 2)]
        text = b"\n".join(words)
        for at, digest in enumerate(chain.digests(prefix, [word + suffix for word in words])):
            tested = self._test.word_of(digest)
            if self._test.listed:
                tried._use_test(self._test._replace(listed=frozenset({tested})))
            else:
                tried._use_test(self._test._replace(pattern=Pattern(MASK, tested & MASK)))
            lines, indices, found = tried.find(text, 0, len(text))
            if lines != len(words) or (at, words[at]) not in zip(indices, found, strict=True):
                return f"a word of {at} bytes"
        return None


class TextScan:
    """The compiled loop that counts lines and looks for patterns of up to `SCAN_BYTES` bytes."""

    def __init__(self, patterns: tuple[bytes, ...], variant: Target) -> None:
        self._patterns = patterns
        self._loop = compile_cache.load(ScanSpec(patterns, variant))

    def __call__(self, content: bytes, start: int, stop: int) -> tuple[int, set[bytes]]:
        """Return the number of LFs in `content[start:stop]`, and the patterns that it contains."""
        assert 0 <= start <= stop <= len(content)
        scanned = max(0, (stop - start) // SCAN_BYTES - 1) * SCAN_BYTES
        frame = array("Q", [_locate(content) + start, scanned] + [0] * len(self._patterns))
        rest = content[start + scanned : stop]
        lines = rest.count(b"\n")
        if scanned:
            lines += self._loop.call(get_address(frame))
        outputs = zip(self._patterns, frame[2:], strict=True)
        return lines, {pattern for pattern, is_seen in outputs if is_seen or pattern in rest}

    def find_fault(self) -> str | None:
        """Test the loop with a line end and a pattern in each lane. Return what it has missed; None if it passes."""
        for lane in range(SCAN_BYTES):
            pattern = self._patterns[lane % len(self._patterns)]
            text = b"x" * lane + b"\n".ljust(SCAN_BYTES, b"x") + pattern.ljust(3 * SCAN_BYTES, b"x")
            lines, seen = self(text, 0, len(text))
            if lines != text.count(b"\n") or pattern not in seen:
                return f"a byte in lane {lane}"
        return None


def _locate(content: bytes) -> int:
    """Return the address of the first byte. `get_address` takes only writable buffers."""
    return ctypes.c_size_t.from_buffer(ctypes.c_char_p(content)).value
