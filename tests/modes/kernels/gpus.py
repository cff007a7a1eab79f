"""Searches generated kernels on a GPU, and compares each integer's result with plain Python's.

It uses a real GPU if there is one, and else the stand-in driver. Some seeds then get a driver that is faulty, which the
search must notice. Every tenth seed also gets a whole search.

Each line of stdin is a `GpuRun`, and gets a line of JSON on stdout.
"""

import json
import os
import sys
import time
import warnings
from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from random import Random
from tempfile import TemporaryDirectory

from tests.modes.kernels.gpu_searches import play_whole
from tests.modes.kernels.player import count_python_calls, find_fault, load_puzzle, try_call
from tests.modes.kernels.programs import DrawnKernel, draw_kernel
from tests.support.cuda import StandIn, find_real_gpu
from zlb.core.work import DeviceDeclined, DeviceLost
from zlb.drivers.devices.choice import list_devices
from zlb.drivers.devices.kernel_search import DeviceKernelSearch
from zlb.drivers.devices.on_demand import OnDemandDevice
from zlb.kernels.functions.gpu import search as gpu_search
from zlb.kernels.interface import Found, Hits
from zlb.search.kernel_order import explain_order

ROUNDS_MAX = 4
"""The spans are searched again for as long as Python's part shrinks, so that widened code is compared too."""
FAULTS = "lost records", "false record", "sticky", "crash"
FAULTY_PERIOD, WHOLE_PERIOD = 25, 10
NOT_FOR_GPUS, NOTICED = "not for GPUs", "a faulty device was noticed"


class Refusal(BaseException):
    """Carries the outcome of a device that does not go on. It passes `try_call`."""


class PatientSearch:
    """Waits for the compiler, and searches whole ranges; implements `Search`."""

    def __init__(self, search: DeviceKernelSearch) -> None:
        self._search = search

    def search(self, start: int, stop: int, flag, hits_max: int) -> Found:
        hits = Hits()
        while start < stop and len(hits) < hits_max:
            outcome = self._search.search(start, stop, bytearray(1), hits_max - len(hits))
            if outcome == DeviceDeclined():
                time.sleep(0.02)
            elif isinstance(outcome, DeviceDeclined | DeviceLost):
                raise Refusal(outcome)
            else:
                hits.extend(outcome.hits)
                start = outcome.stopped_at
        return Found(start, hits)


def open_device() -> OnDemandDevice:
    info = next(device for device in list_devices() if device.runtime == "cuda")
    return OnDemandDevice(info, lambda *_: None, nice=0)


def play(drawn: DrawnKernel, device: OnDemandDevice, is_faulty: bool = False) -> dict:
    """Return what `player.play` does. The warning is a remark."""
    with TemporaryDirectory() as folder, warnings.catch_warnings(action="ignore"):
        puzzle = load_puzzle(drawn, Path(folder))
        if explain_order(puzzle):  # plain Python computes it
            return {"fault": "", "warnings": [NOT_FOR_GPUS], "left": 0}
        check = puzzle.checker(drawn.params)
        expected = {n: try_call(check, n) for span in drawn.spans for n in range(*span)}
        raising = sum(isinstance(result, type) for result in expected.values())
        search = PatientSearch(DeviceKernelSearch(puzzle, drawn.params, device))

        def compare() -> str:
            return next(filter(None, (find_fault(search, expected, *span) for span in drawn.spans)), "")

        left = len(expected) + 1
        try:
            for _ in range(ROUNDS_MAX):
                fault, calls = count_python_calls(compare)
                left, was_left = calls - raising, left
                if fault or left <= 0 or left >= was_left:
                    break
        except Refusal as refusal:
            device.release()
            return _judge_refusal(refusal.args[0], is_faulty)
        if is_faulty and not fault:
            fault = "the device's fault went unnoticed"
        return {"fault": fault, "warnings": [], "left": left}


def _judge_refusal(outcome: DeviceDeclined | DeviceLost, is_faulty: bool) -> dict:
    if isinstance(outcome, DeviceLost):
        fault, remark = "" if is_faulty else f"the device has failed: {outcome.detail}", NOTICED
    else:
        is_explained = outcome.obstacle.startswith("drawn.py, line ") and "internal" not in outcome.obstacle
        fault, remark = "" if is_explained else outcome.obstacle, NOT_FOR_GPUS
    return {"fault": fault, "warnings": [] if fault else [remark], "left": 0}


def improve_at_once(assign: Callable = setattr) -> None:
    """Any integer that is given up changes the plan, and nothing is compiled ahead."""
    for name in "REVIEW_NS", "PYTHON_SHARE_MAX", "AHEAD_NS":
        assign(gpu_search, name, 0)


def main() -> None:
    improve_at_once()
    stand_in = None
    if find_real_gpu() is None:
        stand_in = StandIn(Path.home() / "driver", Path.home() / "driver-cache")
        os.environ |= stand_in.variables
    with closing(open_device()) as device:
        for line in sys.stdin:
            run = json.loads(line)
            is_faulty = stand_in is not None and run["seed"] % FAULTY_PERIOD == 0
            if is_faulty:
                device.release()
                stand_in.configure(fault=Random(run["seed"]).choice(FAULTS))
            report = play(draw_kernel(run["seed"], run["omitted"]), device, is_faulty)
            if run["seed"] % WHOLE_PERIOD == 0 and not report["fault"] and not run["omitted"]:
                print(flush=True)  # a sign of progress
                with TemporaryDirectory() as folder, warnings.catch_warnings(action="ignore"):
                    report = play_whole(run["seed"], Path(folder), is_faulty)
            if is_faulty:
                device.release()
                stand_in.configure()
            print(json.dumps(report), flush=True)
