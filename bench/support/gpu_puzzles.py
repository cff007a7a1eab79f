"""The users' kernels of the benchmarks, as a GPU gets them."""

from collections import Counter
from typing import Any, NamedTuple

from support import own_puzzles, own_text_puzzles
from zlb.kernels.function_kernel import FunctionKernel
from zlb.kernels.functions.gpu.launches import Translation
from zlb.kernels.functions.gpu.search import GpuChoice, GpuLoop
from zlb.kernels.functions.native_loop import NativeLoop
from zlb.kernels.functions.twin import Twin
from zlb.kernels.targets.target import Target

TEXT_START = 10**12
"""A GPU passes the shorter integers within seconds."""
SAMPLE = 300


class Puzzle(NamedTuple):
    """A kernel, and where it is measured."""

    kernel: FunctionKernel
    start: int
    stop: int

    @property
    def algo(self) -> str:
        return f"{self.kernel.place[0]}:{self.kernel.name}"


def list_puzzles() -> dict[str, Puzzle]:
    puzzles = {}
    for module, start in (own_puzzles, 10**6), (own_text_puzzles, TEXT_START):
        for name, kernel in vars(module).items():
            if isinstance(kernel, FunctionKernel):
                puzzles[f"text {name}" if name in puzzles else name] = Puzzle(kernel, start, 10**13)
    puzzles["block_header"] = puzzles["block_header"]._replace(start=0, stop=2**32)
    return puzzles


def translate(puzzle: Puzzle, target: Target) -> Translation | None:
    """Return the translation on which a search would settle; None if the CPU would take over."""
    never_asked: Any = None
    choice = GpuChoice(puzzle.kernel, (), target, never_asked)
    while isinstance(loop := choice.find_loop(puzzle.start)[0], GpuLoop):
        _, threads, module, tables = loop.translation
        twin = Twin(NativeLoop(module, tables, threads.arena_bytes).compile())
        results = twin.repeat(range(puzzle.start, puzzle.start + SAMPLE)).results
        given_up = Counter(result for result in results.values() if result < 0)
        if not given_up:
            return loop.translation
        if not choice.improve(loop.reasons[-1 - given_up.most_common(1)[0][0]], is_essential=False):
            break
    return None
