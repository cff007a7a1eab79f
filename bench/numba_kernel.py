"""What the numba kernel of peers costs beside the direct loop: its rate, and the time and memory to load it.

The two take turns of a few hundredths of a second on one thread, timed by its CPU time. So both meet the same
disturbances, and the median of the ratios resolves a percent even on a busy machine.
"""

import os
import statistics
import tempfile
import time
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor
from importlib import import_module
from multiprocessing import get_context
from pathlib import Path
from typing import cast

import click
import numpy as np
import psutil
from support import common

from zlb.drivers.process_setup import prepare_process
from zlb.kernels import load_kernel
from zlb.kernels.hashes.searching.search import HashSearch
from zlb.kernels.interface import Pattern
from zlb.kernels.targets import native

PUZZLES: dict[str, tuple[str, dict[str, object]]] = {
    "sha256": ("sha256", {"difficulty": 120}),
    "sha256, one digest": ("sha256", {"digest": bytes(32)}),
    "sha256d, block header": (
        "sha256d",
        {"prefix": bytes(range(76)), "encoding": "u32le", "match": "bitcoin", "difficulty": 120},
    ),
}
SAMPLES = tuple(Pattern(0xFFFFFF, value) for value in range(4))
FIRST, TURN = 2**31, 2**20
TICK_S = 0.01


def prepare(puzzle: str) -> HashSearch:
    kernel, params = PUZZLES[puzzle]
    search = cast("HashSearch", load_kernel(kernel).prepare(params))
    search.expect_long_run()
    return search


def time_turn(search: HashSearch, patterns: tuple[Pattern, ...] = ()) -> float:
    started = time.thread_time()
    search.search(FIRST, FIRST + TURN, np.zeros(1, np.uint8), 1, patterns)
    return time.thread_time() - started


def compare_rates(puzzle: str, patterns: tuple[Pattern, ...], seconds: float) -> float:
    """Return the numba kernel's rate as a fraction of the direct loop's."""
    direct, in_numba = prepare(puzzle), prepare(puzzle)
    in_numba.move_to_numba()
    for search in (direct, in_numba):
        time_turn(search, patterns)  # compiles
    turns = 1 + int(seconds / time_turn(direct, patterns))
    return statistics.median(
        time_turn(direct, patterns) / time_turn(in_numba, patterns) for _ in range(turns)
    )


def measure_loading(cache: str) -> tuple[float, float, float]:
    """Return the CPU seconds, the added MB, and the longest pause of another thread. This needs a fresh process."""
    os.environ["NUMBA_CACHE_DIR"] = cache
    prepare_process(Path(cache))
    time_turn(prepare("sha256"))
    process = psutil.Process()
    rss, cpu_s, ticks = process.memory_info().rss, time.process_time(), [time.monotonic()]
    with ThreadPoolExecutor(1) as thread:
        loading = thread.submit(import_module, "zlb.kernels.hashes.searching.numba_search")
        while not loading.done():
            time.sleep(TICK_S)
            ticks.append(time.monotonic())
        loading.result()
    return time.process_time() - cpu_s, (process.memory_info().rss - rss) / 1e6, max(np.diff(ticks)) - TICK_S


@click.command(help=__doc__)
@common.options(rounds=5, seconds=0.5, of="Of each loop in a round.")
def main(rounds: int, seconds: float, save: bool) -> None:
    if native.is_chosen():
        raise click.UsageError("unset ZLB_SIMD and NUMBA_DISABLE_JIT: this compares the defaults")
    ratios = {}
    for puzzle in PUZZLES:
        for name, patterns in ((puzzle, ()), (f"{puzzle}, 4 patterns", SAMPLES)):
            ratios[name] = common.median_spread(
                [compare_rates(puzzle, patterns, seconds) for _ in range(rounds)]
            )
    rates = [(name, "{median:.3f} ({min:.3f} - {max:.3f})".format(**ratio)) for name, ratio in ratios.items()]
    common.print_table(("search", "numba / direct"), rates)
    loads = {}
    with tempfile.TemporaryDirectory() as cache:
        for name in ("first time", "cached"):
            with ProcessPoolExecutor(1, get_context("spawn")) as process:
                loads[name] = process.submit(measure_loading, cache).result()
    print()
    costs = [(name, *(f"{figure:.2f}" for figure in load)) for name, load in loads.items()]
    common.print_table(("loading numba", "CPU, s", "RSS, MB", "longest pause, s"), costs)
    if save:
        common.record(
            "numba_kernel", {"rounds": rounds, "seconds": seconds}, {"ratios": ratios, "loads": loads}
        )


if __name__ == "__main__":
    main()
