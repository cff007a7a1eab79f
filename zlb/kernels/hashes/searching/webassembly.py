"""Compiles the search loop to WebAssembly SIMD, and prepares its input for a browser.

LLVM's relocatable object is already a valid module, with its data at address 0. It only lacks an export section, so
no linker is needed. `browsers/static/search.js` calls the module and reads its records, as `CompiledFinder` does here.
"""

import hashlib
from collections.abc import Sequence
from functools import cached_property, lru_cache
from typing import Any, NamedTuple

import msgspec
import numpy as np
from llvmlite import binding

from zlb.kernels.hashes.codegen import search_loop
from zlb.kernels.hashes.codegen.digest_filter import get_filter
from zlb.kernels.hashes.codegen.message_rows import Layout
from zlb.kernels.hashes.puzzles.chain import Chain
from zlb.kernels.hashes.puzzles.matching import WordTest
from zlb.kernels.hashes.searching.candidates_compiled import (
    RECORDS_MAX,
    CompiledFinder,
    find_shift,
    pack_tests,
)
from zlb.kernels.hashes.searching.loop_tiers import LoopTiers
from zlb.kernels.hashes.searching.search import HashSearch, Segment
from zlb.kernels.interface import Found, Hit, Pattern
from zlb.kernels.targets.webassembly import TRIPLE, WASM, emit_sections, make_machine

EXPORT_SECTION = 7
EXPORT_SEARCH = b"\x07\x0a\x01\x06search\x00\x00"
"""A section that exports function 0. The loop calls nothing, so it is the only function."""
ROWS_MAX = 4096
"""Rows in one slice: over a second of work in every encoding, and about 30 KB."""


@lru_cache(maxsize=64)
def compile_module(spec: search_loop.LoopSpec) -> bytes:
    machine = make_machine(WASM)
    module = search_loop.build(spec)
    module.triple, module.data_layout = TRIPLE, str(machine.target_data)
    header, sections = emit_sections(machine, binding.parse_assembly(str(module)))
    sections.insert(sum(section[0] < EXPORT_SECTION for section in sections), EXPORT_SEARCH)
    return header + b"".join(sections)


class WasmProgram(CompiledFinder):
    """What all slices of one layout share. `name` is a hash of it, so jobs with the same layout share a download."""

    def __init__(self, layout: Layout, chain: Chain, test: WordTest) -> None:
        super().__init__(layout, chain, WASM)
        function = self.tested_as
        self._spec = spec = self.choose_spec(test)
        self._fields = {
            "frame": search_loop.FRAME,
            "columns": layout.columns.tobytes(),
            "tail": layout.prepared_tail.tobytes(),
            "constants": {
                name: self._arguments[name] for name in ("column_words", "tail_blocks", "more_hashes")
            },
            "span": layout.span,
            "lanes": spec.lanes,
            "streams": spec.streams,
            "versions": spec.versions,
            "record_words": spec.record_words,
            "records_max": RECORDS_MAX,
            "word_size": function.word_bits // 32,
            "tested_half": find_shift(function, test) // 32,
        }
        if test.listed:
            digest_filter = get_filter(test, function.byteorder)
            self._fields |= {"filter": digest_filter.table.tobytes(), "listed": digest_filter.words}
        self.name = hashlib.sha256(msgspec.msgpack.encode((repr(spec), self._fields))).hexdigest()[:32]

    @cached_property
    def json(self) -> bytes:
        """The first use compiles, which takes up to a few seconds."""
        return msgspec.json.encode({"module": compile_module(self._spec), **self._fields})


class WasmSlice(NamedTuple):
    """`fields` go to the browser, which counts from `base` because JavaScript numbers have only 53 bits."""

    program: WasmProgram
    fields: dict[str, Any]
    base: int
    integers: range


class WasmSearch(HashSearch):
    """Splits a search into `prepare_slice`, the browser's part, and `read_result`."""

    def prepare_slice(self, start: int, stop: int, hits_max: int, patterns: Sequence[Pattern]) -> WasmSlice:
        """Describe the beginning of [start, stop), as far as it has one layout and fits a message."""
        self._puzzle.require_fit(start, stop)
        segment = next(self._split_range(start, stop))
        program = self._get_finder(segment).fast
        assert isinstance(program, WasmProgram)
        layout = program.layout
        rows = layout.rows(segment.first, min(segment.end, segment.first + ROWS_MAX * layout.span))
        table = np.asarray(rows.table).reshape(rows.height, -1)[:, :-2].copy().view(np.uint32)
        varying = np.flatnonzero((table != table[0]).any(axis=0))
        wanted = np.array([self._test.pattern, *patterns], np.uint32)
        if self._test.byteorder != program.tested_as.byteorder:
            wanted = wanted.byteswap()
        fields = {
            "program": program.name,
            "first": rows.start - rows.base,
            "end": rows.stop - rows.base,
            "row": table[0].tobytes(),
            "varying": varying.tolist(),
            "values": table[:, varying].tobytes(),
            "tests": pack_tests(program.tested_as, self._test, patterns).tobytes(),
            "patterns": wanted.tolist(),
            "enough": hits_max,
        }
        integers = range(start, min(stop, self._to_integer(segment, rows.stop)))
        return WasmSlice(program, fields, self._to_integer(segment, rows.base), integers)

    def read_result(self, work: WasmSlice, stopped: int, passed: Sequence[Sequence[int]]) -> Found:
        """Convert a browser's offsets. Raise `ValueError` if they do not fit the slice.

        A candidate that the loop cannot have found is returned as a hit, for the coordinator to ban its sender.
        """
        searched = range(work.integers.start, min(work.integers.stop, work.base + stopped))
        if not searched or len(passed) != len(work.fields["patterns"]):
            raise ValueError("the result does not match its slice")
        candidates, *samples = (
            sorted({n for offset in offsets if (n := work.base + offset) in searched}) for offsets in passed
        )
        hits, stop = [], searched.stop
        for n in candidates:
            (digest,) = self._puzzle.digests([n])
            is_false = not self._test.passes(digest)
            if is_false or self._puzzle.rule.accepts(digest):
                hits.append(Hit(n, digest))
            if is_false or len(hits) == work.fields["enough"]:
                stop = n + 1
                break
        return Found(stop, tuple(hits), tuple(tuple(n for n in found if n < stop) for found in samples))

    def _make_finder(self, segment: Segment) -> LoopTiers:
        return LoopTiers(WasmProgram(self._make_layout(segment), self._chain, self._test))
