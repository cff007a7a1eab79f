"""Searches generated kernels as a tab does, under node, and compares the reviewed hits with plain Python's.

Each line of stdin is a `BrowserRun`, and gets a line of JSON on stdout.
"""

import json
import math
import sys
import warnings
from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from tempfile import TemporaryDirectory
from unittest.mock import patch

from tests.modes.kernels.player import load_puzzle, try_call, using
from tests.modes.kernels.programs import DrawnKernel, draw_kernel
from tests.support.node_tab import NodeTab
from zlb.kernels.functions.browser import lent_kernel
from zlb.kernels.lent_orders import Accepted, Caught, Prepared, Unusable

ROUNDS_MAX = 4
"""The spans are searched again while the programs change."""


class Comparison:
    """Raises `AssertionError` for a fault."""

    def __init__(self, lent: lent_kernel.LentKernel, tab: NodeTab, expected: dict[int, object]) -> None:
        self.lent, self.tab, self.expected = lent, tab, expected
        self.obstacle = ""
        self.left = 0
        self.is_outdated = False

    def compare(self, start: int, stop: int) -> None:
        while start < stop and not self.obstacle:
            prepared = self.lent.prepare(start)
            if isinstance(prepared, Unusable):
                self.obstacle = prepared.why
            else:
                start = self.compare_slice(prepared, start, stop)

    def compare_slice(self, prepared: Prepared, start: int, stop: int) -> int:
        work = prepared.cut(start, stop, stop - start + 1)
        result = self.tab.search(prepared, work)
        searched = range(start, start + result.stopped)
        records = {start + offset: int(text) for offset, text in result.records}
        raising = [n for n in searched if isinstance(self.expected[n], type)]
        for n in searched:
            got = records.get(n, 0)
            digest = got.to_bytes(8, "big") if got > 0 else None
            assert got < 0 or digest == self.expected[n], (
                f"for {n}, Python has {self.expected[n]!r}, not {got}"
            )
        self.left += sum(got < 0 for got in records.values()) - len(raising)
        for at in range(len(result.checksums)):  # a review would draw one
            with (
                patch.object(self.lent._random, "randrange", lambda _, at=at: at),
                patch.object(self.lent, "_finish", lambda *_: (None, [])),
            ):
                verdict = self.lent.review(work, result)
            assert not isinstance(verdict, Caught), f"an honest tab {verdict.why}"
        verdict = self.lent.review(work, result)
        if not isinstance(verdict, Accepted):
            assert raising, f"the review has ended with {verdict}"
            return searched.stop
        accepted = range(start, verdict.stopped_at)
        assert verdict.hits == [(n, self.expected[n]) for n in accepted if self.expected[n]], (
            "the hits differ"
        )
        self.is_outdated |= verdict.is_outdated
        return verdict.stopped_at


def play(drawn: DrawnKernel, tab: NodeTab) -> dict:
    """Return what `player.play` does. The warning says why browsers cannot help."""
    with TemporaryDirectory() as folder, warnings.catch_warnings(action="ignore"), using(drawn.vectors):
        puzzle = load_puzzle(drawn, Path(folder))
        check = puzzle.checker(drawn.params)
        expected = {n: try_call(check, n) for span in drawn.spans for n in range(*span)}
        comparison = Comparison(lent_kernel.LentKernel(puzzle, drawn.params), tab, expected)
        try:
            for _ in range(ROUNDS_MAX):
                comparison.left, comparison.is_outdated = 0, False
                for span in drawn.spans:
                    comparison.compare(*span)
                if not comparison.is_outdated:
                    break
        except AssertionError as fault:
            return {"fault": str(fault), "warnings": [], "left": 0}
        return {"fault": "", "warnings": list(filter(None, [comparison.obstacle])), "left": comparison.left}


def improve_at_once(assign: Callable = setattr) -> None:
    """Any integer that is given up changes the plan. Neither their share nor a constant trace ends the comparison."""
    assign(lent_kernel, "GIVEN_UP_MIN", 1)
    assign(lent_kernel, "IMPROVED_SHARE", 0)
    assign(lent_kernel, "UNUSABLE_SHARE", math.inf)
    assign(lent_kernel.BrowserTwin, "has_constant_trace", lambda *_: False)


def main() -> None:
    improve_at_once()
    with closing(NodeTab()) as tab:
        for line in sys.stdin:
            run = json.loads(line)
            print(json.dumps(play(draw_kernel(run["seed"], run["omitted"]), tab)), flush=True)
