"""Compares each integer's result in a search with that of plain Python. It runs with the zlb that is tested.

Each line of stdin is a `KernelRun`, and gets a line of JSON on stdout.
"""

import json
import math
import os
import random
import runpy
import sys
import warnings
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from importlib import import_module
from pathlib import Path
from tempfile import TemporaryDirectory
from unittest.mock import patch

import numpy as np

from tests.modes.kernels.programs import DrawnKernel, draw_kernel
from zlb.kernels.functions import loop_choice
from zlb.kernels.functions.compiler import module
from zlb.kernels.targets.native import list_supported
from zlb.search.copies.kernel_snapshots import take_snapshot

ROUNDS_MAX = 8
"""The spans are searched again for as long as Python's part shrinks, so that widened code is compared too."""


def try_call(function: Callable, *arguments) -> object:
    """Return a result, or the class of an exception."""
    try:
        return function(*arguments)
    except Exception as error:  # noqa: BLE001 - it is compared
        return type(error)


def load_puzzle(drawn: DrawnKernel, folder: Path):
    (folder / "drawn.py").write_text(drawn.source)
    return runpy.run_path(str(folder / "drawn.py"))["puzzle"]


def find_fault(search, expected: dict[int, object], start: int, stop: int) -> str:
    """An exception ends a search, so each integer that raises one is searched alone."""
    flag = np.zeros(1, np.uint8)
    while start < stop:
        raising = next((n for n in range(start, stop) if isinstance(expected[n], type)), stop)
        end = max(raising, start + 1)
        found = try_call(search.search, start, end, flag, end - start + 1)
        results = dict.fromkeys(range(start, end), found if isinstance(found, type) else None)
        if not isinstance(found, type):
            results |= dict(found.hits)
            if found.stopped_at != end:
                return f"the search of [{start}, {end}) stopped at {found.stopped_at}"
        for n, result in results.items():
            if result != expected[n]:
                return f"for {n}, Python has {expected[n]!r} and the search has {result!r}"
        start = end
    return ""


def count_python_calls(action: Callable[[], object], name: str = "puzzle") -> tuple[object, int]:
    """Return the result of `action`, and how often Python has run the kernel of that name for its result."""
    calls = []

    def note(frame, event, _):
        if event == "call" and frame.f_code.co_name == name and frame.f_back.f_code.co_name != "_store_for":
            calls.append(1)

    sys.setprofile(note)
    try:
        return action(), len(calls)
    finally:
        sys.setprofile(None)


@contextmanager
def using(vectors: str) -> Iterator[None]:
    """Give all code with text these vectors, even if its loops would make zlb keep it scalar."""
    with ExitStack() as patches:
        if vectors:
            patches.enter_context(patch.object(module, "wants_lanes", lambda _: vectors != "scalar"))
        supported = [variant.name for variant in list_supported()]
        is_emulated = vectors == "emulated" or (vectors == "shani" and vectors not in supported)
        if is_emulated and "sse2" in supported:
            patches.enter_context(import_module("tests.modes.kernels.sha_emulation").emulating_sha())
        elif vectors in supported:
            patches.enter_context(patch.dict(os.environ, ZLB_SIMD=vectors))
        yield


def find_side_effect(search, spans: list[tuple[int, int]], is_all_compiled: bool) -> str:
    """Search again as a job does, with races. The program counts in the kernel's dicts meanwhile, as a thread could."""
    stores = search._choice.stores
    wholes = [owner.object for owner, _ in stores.private if owner not in stores.spelled]
    wholes = [whole for whole in wholes if type(whole) is dict]  # a list has no place for the count
    beats = [0]

    def beat(frame, event, _):
        if event == "return" and frame.f_code.co_name == "puzzle":
            beats[0] += 1
            for whole in wholes:
                whole["beats"] = beats[0]

    generator = random.getstate()
    race = search._choice._race
    with patch.object(search, "_is_prompt", True), patch.object(race, "_due_ns", 0):
        sys.setprofile(beat)
        try:
            for start, stop in spans:
                try_call(search.search, start, stop, np.zeros(1, np.uint8), stop - start)
                if any(whole.get("beats", 0) != beats[0] for whole in wholes):
                    return f"the search of [{start}, {stop}) has undone a store of the program"
        finally:
            sys.setprofile(None)
    if is_all_compiled and random.getstate() != generator:
        return "the search has seeded the program's generator"
    return ""


def play(drawn: DrawnKernel) -> dict:
    """Return the first fault, the search's warnings, and how many integers Python computed that raise nothing."""
    with TemporaryDirectory() as folder, warnings.catch_warnings(action="ignore"), using(drawn.vectors):
        puzzle = load_puzzle(drawn, Path(folder))
        check = puzzle.checker(drawn.params)
        names = puzzle.function.__globals__
        reset_state, read_state = (names.get(name, str) for name in ("reset_state", "read_state"))
        expected, states = {}, {}
        for span in drawn.spans:
            reset_state()
            snapshot = take_snapshot(puzzle)
            check_copy = snapshot.kernel.checker(drawn.params)
            copied = {n: try_call(check_copy, n) for n in range(*span) if snapshot.copy}
            expected |= {n: try_call(check, n) for n in range(*span)}
            if differing := [n for n in copied if copied[n] != expected[n]]:
                return {"fault": f"its copy has another result for {differing[0]}", "warnings": [], "left": 0}
            states[span] = read_state()
        reset_state()
        raising = sum(isinstance(result, type) for result in expected.values())
        try:
            if drawn.is_swept:
                has_scale = "scale: float" in drawn.source
                puzzle.prepare({"key": 12345, "scale": 0.125} if has_scale else {"key": 12345})
            search = puzzle.prepare(drawn.params)
        except Exception as error:  # noqa: BLE001 - the fault
            return {"fault": f"it was refused: {error!r}", "warnings": [], "left": 0}

        def compare() -> str:
            for span, state in states.items():
                reset_state()
                if fault := find_fault(search, expected, *span):
                    return fault
                if read_state() != state:
                    return f"after {span}, Python has left {state} and the search {read_state()}"
            return ""

        left = math.inf
        for _ in range(ROUNDS_MAX):
            fault, calls = count_python_calls(compare)
            left, was_left = calls - raising, left
            if fault or left <= 0 or left >= was_left:
                break
        if not fault:
            fault = find_side_effect(search, drawn.spans, is_all_compiled=not calls)
        return {"fault": fault, "warnings": list(getattr(search, "warnings", ())), "left": left}


def review_at_once(assign: Callable = setattr) -> None:
    """Make searches compile again after the first integer that Python computes, however fast that is."""
    for name in "REVIEW_NS", "PYTHON_SHARE_MAX", "TEXT_SHARE_MAX":
        assign(loop_choice, name, 0)


def main() -> None:
    review_at_once()
    for line in sys.stdin:
        print(json.dumps(play(draw_kernel(**json.loads(line)))), flush=True)
