"""Makes a compiled search loop find planted digests before a search relies on it.

hashlib confirms every hit, but nothing shows a hit that a loop has missed. A loop is generated for its message layout
and compiled for its CPU variant, so no test suite has run the very code that a machine gets.

The proof plants one digest at a time, in each lane of each stream, and for each version of a block header. If all lanes
held a hit at once, one working lane would hide the others, because the loop records whole groups. The digests come from
a library, or from the plain Python implementation of a hash that no installed library has.

Verdicts are never stored on disk. Each process proves the code that it has loaded, whether from the compiler or from a
file, which takes a few milliseconds.
"""

import threading
from collections.abc import Iterator, Sequence
from weakref import WeakKeyDictionary

from msgspec.structs import replace

from zlb.kernels.hashes.codegen.message_rows import Layout, Rows
from zlb.kernels.hashes.codegen.search_loop import LoopSpec
from zlb.kernels.hashes.puzzles.matching import WordTest
from zlb.kernels.hashes.searching.candidates_compiled import CompiledFinder
from zlb.kernels.interface import Pattern
from zlb.kernels.targets import compile_cache
from zlb.kernels.validation import PATTERNS_MAX

REPEATS_MAX = 2
"""How often a proof runs a repeated stage."""
MASK = 0x7FFF_FFFE
"""The bits of the tested word that a planted digest must match. Without a gap, a loop could ignore the mask."""
NOWHERE = Pattern(MASK, 1)
"""Matches no word, because its value lies outside the mask."""
GO_ON = bytearray(1)
"""A stop flag that is never set."""

_proving = threading.Lock()
_faults: WeakKeyDictionary[compile_cache.Loop, dict[tuple[int, int], str]] = WeakKeyDictionary()
"""The verdicts on each loop, by the tested word and the number of lanes that were tried. A layout with very short rows
uses only the first lanes of a loop that it shares with others."""


def find_fault(finder: CompiledFinder, test: WordTest, patterns: Sequence[Pattern]) -> str:
    """Prove the loop that `finder` uses for these tests, unless that is done. Return what it missed, or nothing."""
    spec = finder.choose_spec(test, patterns)
    loop = compile_cache.load(spec)
    scope = test.word, min(spec.step, finder.layout.span)
    with _proving:
        verdicts = _faults.setdefault(loop, {})
        if scope not in verdicts:
            verdicts[scope] = next(_list_misses(finder, spec, test), "")
        return verdicts[scope]


def _list_misses(finder: CompiledFinder, spec: LoopSpec, test: WordTest) -> Iterator[str]:
    """Plant each digest as a hit, and as a sample if the loop reports samples."""
    layout = finder.layout.shorten()
    chain = replace(finder.chain, repeats=min(finder.chain.repeats, REPEATS_MAX))
    rows, numbers = _choose_numbers(layout, spec)
    for place, number in enumerate(numbers):
        for version, digest in enumerate(chain.digests(b"", layout.write_messages(number))):
            tried = type(finder)(layout, chain, spec.variant, digest if spec.rejects_early else None)
            assert tried.choose_spec(test) == spec, "the proof must run the search's own loop"
            wanted = (number - rows.base) * spec.versions + version
            planted = Pattern(MASK, test.word_of(digest) & MASK)
            stream, lane = divmod(place, spec.lanes)
            for slot in (0,) if spec.rejects_early else (0, 1 + (place + version) % PATTERNS_MAX):
                # The other tests match nothing, or they would hide a fault in this one.
                tests = [NOWHERE] * (1 if spec.rejects_early else 1 + PATTERNS_MAX)
                tests[slot] = planted
                rule = test._replace(pattern=tests[0])
                if test.listed and slot == 0:
                    rule = test._replace(listed=frozenset({test.word_of(digest)}))
                found = tried.find(rows, rule, tests[1:], GO_ON, len(numbers))
                if wanted not in found.passed[slot]:
                    yield f"a {'sample' if slot else 'hit'} in lane {lane} of stream {stream + version}"


def _choose_numbers(layout: Layout, spec: LoopSpec) -> tuple[Rows, list[int]]:
    """Return the rows to search, and a number for each place in a group.

    The numbers lie in different groups, up to one beyond a batch. They follow a row of one number, if there is room.
    """
    step = spec.step
    start = layout.capacity // layout.span * 5 // 7 * layout.span  # a row with various leading digits
    groups = max(1, min(spec.batch_groups + 1, layout.span // step))
    places = range(min(step, layout.span))
    numbers = [start + (groups - 1 - place) % groups * step + place for place in places]
    return layout.rows(max(0, start - 1), start + min(groups * step, layout.span)), numbers
