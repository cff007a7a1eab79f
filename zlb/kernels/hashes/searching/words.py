"""Searches word lists for hits of a hash puzzle: compiled code finds candidates, and hashlib decides which are hits.

The compiler is imported only once a list has turned out to be long enough to gain from it.
"""

import threading
from collections.abc import Callable
from functools import lru_cache
from itertools import compress
from types import ModuleType
from typing import TYPE_CHECKING

from zlb.kernels.hashes.puzzle import Puzzle
from zlb.kernels.host import cpu_clock, measure_free_address_space
from zlb.kernels.targets import native
from zlb.kernels.targets.native import HASHLIB
from zlb.kernels.targets.target import Target
from zlb.log_once import log_once

if TYPE_CHECKING:
    from zlb.kernels.hashes.searching.words_compiled import TextScan, WordLoop


HASHLIB_S = 0.1
"""A process hashes a puzzle's words with hashlib for this much CPU time, which is about what loading a loop takes."""
LONG_PART_BYTES = 1 << 17
"""A part of this size belongs to a long list, so the loop is loaded at once."""
LOOP_ADDRESS_BYTES = 320 << 20
"""With less free address space, hashlib does the work. The compiler maps over 200 MiB, and may abort."""

PartResult = tuple[int, list[tuple[int, bytes, bytes]]]
"""The number of words in a part, and for each hit its index among them, the word and its digest."""

_loading = threading.RLock()
"""Held while a loop is imported, compiled and proven, so that only one thread does that."""


class WordFinder:
    """The search of words for one puzzle. Several threads may use it."""

    def __init__(self, puzzle: Puzzle) -> None:
        self._puzzle = puzzle
        self._hashlib_s = 0.0
        self._has_tried_loading = False
        self._loop: WordLoop | None = None

    def load(self) -> bool:
        """Load the compiled loop, unless that was tried. Return whether there is one."""
        with _loading:
            if not self._has_tried_loading:
                name = self._puzzle.chain.name
                self._loop = _load_proven(name, lambda loops, variant: loops.WordLoop(self._puzzle, variant))
                self._has_tried_loading = True
        return self._loop is not None

    def search(self, content: bytes, part: tuple[int, int]) -> PartResult:
        start, stop = part
        if content.endswith(b"\n", start, stop):
            stop -= 1
        if stop - start >= LONG_PART_BYTES or self._hashlib_s >= HASHLIB_S or native.is_chosen():
            self.load()
        if self._loop is None or stop - start > self._loop.text_bytes_max:
            return self._search_by_hashlib(content[start:stop])
        lines, places, words = self._loop.find(content, start, stop)
        digests = self._puzzle.hash_words(words)
        candidates = zip(places, words, digests, strict=True)
        return lines, list(compress(candidates, self._puzzle.rule.accept_each(digests)))

    def _search_by_hashlib(self, text: bytes) -> PartResult:
        started = cpu_clock()
        words = text.split(b"\n")
        hits = [(place, words[place], digest) for place, digest in self._puzzle.find_words(words)]
        self._hashlib_s += cpu_clock() - started
        return len(words), hits


get_finder = lru_cache(maxsize=16)(WordFinder)


def load_scan(patterns: tuple[bytes, ...]) -> TextScan | None:
    """Return the compiled scan for these patterns, or None if there is no compiler."""
    with _loading:
        scan: TextScan | None = _load_proven(
            "lines", lambda loops, variant: loops.TextScan(patterns, variant)
        )
    return scan


def _load_proven[L: ("TextScan", "WordLoop")](name: str, make: Callable[[ModuleType, Target], L]) -> L | None:
    """Return the loop of the best variant that passes its self-test. `make` gets the module `words_compiled`."""
    try:
        chosen = native.read_environment()
        if chosen == HASHLIB or measure_free_address_space() < LOOP_ADDRESS_BYTES:
            return None
        from zlb.kernels.hashes.searching import words_compiled  # imports llvmlite

        variants = sorted(native.list_by_preference(sha256=False), key=lambda one: one.name != chosen)
        successors = [variant.name for variant in variants[1:]] + [HASHLIB]
        for variant, successor in zip(variants, successors, strict=True):
            loop = make(words_compiled, variant)
            fault = loop.find_fault()
            if fault is None:
                return loop
            log_once(
                f"the {variant.name} loop for {name} failed its self-test (it missed {fault}); using {successor}"
            )
    except Exception as error:  # noqa: BLE001 - an llvmlite that does not suit zlb or this system may raise anything
        reason = str(error).strip().partition("\n")[0]
        log_once(
            f"the fastest loop for words cannot be compiled ({type(error).__name__}: {reason}); using {HASHLIB}"
        )
    return None
