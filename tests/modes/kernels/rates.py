"""Compares the rate of a search with that of a plain loop. Like `player.py`, it runs with the zlb that is tested.

The two take turns on the same integers, and only the CPU time of their thread counts, so the machine may be busy.
"""

import json
import sys
import warnings
from collections.abc import Callable
from functools import partial
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory
from time import thread_time

import numpy as np

from tests.modes.kernels.player import load_puzzle
from tests.modes.kernels.programs import DrawnKernel
from tests.modes.kernels.runs import RateRun

RATIO_MIN = 0.8
CLEAR_RATIO = 2
"""A search that is this fast has its final code."""
SETTLED_S = 1.5
"""So has one that has run this long."""
ROUND_S = 0.02
"""Python's time for the integers of a round."""
PATIENCE_S = 5.0
"""A search that is still too slow after this time has failed."""
ROUNDS = 5
"""The median of so many rounds counts."""
INTEGERS_MIN = 64
"""Fewer would only measure the cost of starting a search."""
START_MAX = 2**63 - 100_000
"""A round that began later would reach the last integer before its time is up."""


def list_quiet_integers(function: Callable[[int], object], start: int) -> range:
    """Return those from `start` that Python computes in `ROUND_S`, up to the first that would fail a search."""
    start = min(start, START_MAX)
    until, stop = thread_time() + ROUND_S, start
    while stop < 2**63 and (stop % INTEGERS_MIN or thread_time() < until or stop - start < INTEGERS_MIN):
        try:
            function(stop)
        except Exception:  # noqa: BLE001 - `player.py` compares exceptions
            break
        stop += 1
    return range(start, stop)


def run_plain_loop(function: Callable, values: tuple, integers: range) -> list[tuple[int, object]]:
    call = partial(function, **dict(zip(function.__code__.co_varnames[1:], values, strict=False)))
    call = function if values == (function.__defaults__ or ()) else call
    return [(n, result) for n in integers if (result := call(n))]


def compare_rates(drawn: DrawnKernel) -> dict:
    """Return a report like that of `player.play`, with the ratio of the rates unless the kernel raises too often."""
    with TemporaryDirectory() as folder, warnings.catch_warnings(action="ignore"):
        puzzle = load_puzzle(drawn, Path(folder))
        check = puzzle.checker(drawn.params)
        integers = max((list_quiet_integers(check, start) for start, _ in drawn.spans), key=len)
        if len(integers) < INTEGERS_MIN:
            return {"fault": "", "warnings": [], "ratio": None}
        search, flag = puzzle.prepare(drawn.params), np.zeros(1, np.uint8)
        search.search(integers.start, integers.start + 1, flag, 1)  # compiles
        ratios, searched_s = [], 0.0
        while True:
            began_s = thread_time()
            expected = run_plain_loop(puzzle.function, puzzle.read(drawn.params), integers)
            python_s = thread_time() - began_s
            found = search.search(integers.start, integers.stop, flag, len(integers) + 1)
            search_s = thread_time() - began_s - python_s
            report = {"fault": "", "warnings": list(search.warnings)}
            if list(found.hits) != [(n, puzzle.pack(result)) for n, result in expected]:
                return report | {"fault": f"the hits in {integers} are not Python's"}
            print(flush=True)  # the patience is for one round, as any may compile
            ratios.append(python_s / search_s)
            searched_s += min(search_s, ROUNDS * ROUND_S)  # a longer round may have compiled
            ratio = median(ratios[-ROUNDS:])
            is_settled = len(ratios) >= 2 * ROUNDS and (ratio > CLEAR_RATIO or searched_s > SETTLED_S)
            if is_settled and ratio >= RATIO_MIN:
                return report | {"ratio": ratio}
            if searched_s > PATIENCE_S:
                return report | {"fault": f"it stays at {ratio:.2f} of a plain loop's rate"}


def main() -> None:
    for line in sys.stdin:
        print(json.dumps(compare_rates(RateRun.from_json(line).draw())), flush=True)
