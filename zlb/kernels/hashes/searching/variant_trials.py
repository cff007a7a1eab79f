"""Measures which CPU variant is the fastest for a hash function, once on each machine, and remembers it in a file.

Trials measure the CPU time of their thread, which does not grow while other programs use the core. Variants take turns,
and the least time of each counts, so that a short disturbance does not decide.
"""

import json
import logging
from collections.abc import Callable, Sequence

from zlb.kernels.hashes.codegen.message_rows import Layout
from zlb.kernels.hashes.functions.hash_function import HashFunction
from zlb.kernels.hashes.puzzles.chain import read_chain
from zlb.kernels.hashes.puzzles.encoding import ENCODINGS
from zlb.kernels.hashes.puzzles.matching import WordTest
from zlb.kernels.hashes.searching.candidates_compiled import CompiledFinder
from zlb.kernels.host import cpu_clock
from zlb.kernels.interface import Pattern
from zlb.kernels.targets import compile_cache, native
from zlb.kernels.targets.native import VARIANTS
from zlb.kernels.targets.target import Target

log = logging.getLogger(__name__)

FIRST, COUNT = 10**9, 1 << 16
"""The numbers that a trial searches, in two milliseconds. They have as many digits as those of most jobs, which can
then use the loop that was compiled for the trial."""
ROUNDS_MIN, ROUNDS_MAX = 10, 40
"""A busy neighbour on the same core may slow down half of all trials, but hardly ever all ten of one variant."""
LEAD = 1.1
"""Trials end when one variant is faster by this factor, or after `ROUNDS_MAX` rounds, when it hardly matters."""


def find_fastest(function: HashFunction) -> Target:
    """Return the fastest variant for a function: the one that `ZLB_SIMD` names, the remembered one, or measure it."""
    sha256 = function.name == "sha256"
    variants = native.choose_for_trials(sha256)
    name = native.read_environment()
    if name in VARIANTS and (sha256 or not VARIANTS[name].sha):
        return VARIANTS[name]
    if len(variants) == 1:
        return variants[0]
    made_by = repr(native.host())
    file = compile_cache.directory() / f"fastest-{function.name}-{compile_cache.fingerprint(made_by)}.json"
    try:
        remembered = VARIANTS[json.loads(file.read_text())["variant"]]
        if remembered in variants:
            return remembered
    except OSError, ValueError, KeyError, TypeError:
        pass  # measure again, and replace the file
    seconds = try_by_turns([_make_trial(function, variant) for variant in variants])
    best = variants[seconds.index(min(seconds))]
    log.debug("the fastest CPU variant for %s is %s", function.name, best.name)
    tried = {variant.name: least for variant, least in zip(variants, seconds, strict=True)}
    compile_cache.write_file(file, json.dumps({"variant": best.name, "seconds": tried}).encode())
    return best


def try_by_turns(trials: Sequence[Callable[[], float]]) -> list[float]:
    """Repeat trials in turns until one is clearly the fastest. Return the least time of each, in seconds."""
    rounds: list[list[float]] = []
    while len(rounds) < ROUNDS_MAX:
        rounds.append([trial() for trial in trials])
        least = [min(times) for times in zip(*rounds, strict=True)]
        first, second, *_ = sorted(least)
        if len(rounds) >= ROUNDS_MIN and second >= LEAD * first:
            break
    return least


def _make_trial(function: HashFunction, variant: Target) -> Callable[[], float]:
    """Return a function that searches `COUNT` numbers and returns the CPU time that it took, in seconds."""
    layout = Layout(function, [b""], ENCODINGS["dec"], len(str(FIRST)), b"")
    finder = CompiledFinder(layout, read_chain(function.name), variant)
    rows = layout.rows(FIRST, FIRST + COUNT)
    no_hits = WordTest(function.digest_words - 1, "little", Pattern(0, 1))
    go_on = bytearray(1)

    def trial() -> float:
        started = cpu_clock()
        finder.find(rows, no_hits, (), go_on, COUNT)
        return cpu_clock() - started

    trial()  # compiles
    return trial
