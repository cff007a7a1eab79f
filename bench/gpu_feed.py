"""Whether the host and the grid keep up with GPUs of 20 billion hashes a second. No GPU is needed.

    .venv/bin/python bench/gpu_feed.py host      a local search on `support/fast_device.py`; it needs OpenCL
    .venv/bin/python bench/gpu_feed.py grid      two such devices and 20 CPU peers for a minute, in the simulator

The host's CPU time is that of the coordinator, the worker and the driver's process, including OpenCL's own threads.
"""

import os
import sys
import tempfile
import time
from functools import partial
from pathlib import Path

import click
import psutil
from support import common, fast_device

from zlb.core.config import Method
from zlb.core.events import Event, JobProgress
from zlb.core.limits import SECOND
from zlb.core.work import StopRule
from zlb.drivers.devices import messages
from zlb.drivers.devices.choice import choose_devices
from zlb.drivers.stop_token import StopToken
from zlb.membership.grid_target import GridTarget
from zlb.search.request import SearchRequest
from zlb.search.start import open_search
from zlb.sim.scenarios.volunteers import Fleet, Volunteers

FIRST = 10**14
WARM_S = 4.0
"""Compiling, and the growth of the first leases, are left out."""
CPU_RATE = 70e6


def read_cpu_s() -> float:
    processes = os.getpid(), *(child.pid for child in psutil.Process().children())
    return sum(map(common.read_cpu_s, processes))


def feed(verify: Method, seconds: float) -> tuple[float, float]:
    """Return the integers a second that the coordinator has accepted, and the CPU time per second."""
    choice = choose_devices(["opencl:0"])
    stop = StopToken()
    marks: list[tuple[float, int, float]] = []
    done = 0
    warm_at = time.perf_counter() + WARM_S

    def watch(event: Event) -> None:
        """Take the time when a report has just arrived."""
        nonlocal done
        if not isinstance(event, JobProgress) or event.done == done or stop.requested:
            return
        done = event.done
        now = time.perf_counter()
        if now >= (marks[0][0] + seconds if marks else warm_at):
            marks.append((now, done, read_cpu_s()))
        if len(marks) == 2:
            stop.request()

    with tempfile.TemporaryDirectory() as directory:
        target = GridTarget(Path(directory), 0, is_named=True, hash_on=choice)
        request = SearchRequest.create(
            target, "sha256", {"difficulty": 70}, ((FIRST, 9 * FIRST),), StopRule.ALL
        )
        with open_search(request.with_options(verify=verify)) as search:
            ended = search.run(watch, stop)
    if len(marks) < 2:
        raise click.ClickException(f"the search ended early: {ended.detail}")
    took_s, count, cpu_s = (after - before for before, after in zip(*marks, strict=True))
    return count / took_s, cpu_s / took_s


def measure_host(seconds: float) -> dict[str, float]:
    figures = {}
    for verify in (Method.NONE, Method.SHARES, Method.SPOT):
        per_s, cores = feed(verify, seconds)
        figures[f"--verify {verify}: G/s"] = per_s / 1e9
        figures[f"--verify {verify}: % of a core"] = 100 * cores
    return figures


def measure_grid(seeds: list[int]) -> dict[str, float]:
    seeds.append(len(seeds) + 1)
    figures = {}
    for verify in (Method.SHARES, Method.SPOT):
        fleet = Fleet(22, seeds[-1], CPU_RATE, verify=verify, gpus=2, gpu_rate=fast_device.RATE)
        run = Volunteers(fleet, fleet.estimate_tests(1 / 60)).run(600 * SECOND)
        figures[f"--verify {verify}: efficiency, %"] = 100 * run.efficiency
    return figures


@click.command(help="Measure how well GPUs of 20 G/s are fed.")
@click.argument("parts", nargs=-1)
@common.options(rounds=3, seconds=10, of="each search on the host")
def main(parts: tuple[str, ...], rounds: int, seconds: float, save: bool) -> None:
    fast_device.replace_tested_word()
    messages.CHILD_COMMAND[:] = [sys.executable, "-P", fast_device.__file__]
    measures = {"host": partial(measure_host, seconds), "grid": partial(measure_grid, [])}
    found = common.measure_parts(measures, parts, rounds)
    common.print_figures(found)
    if save:
        common.record("gpu_feed", {"seconds": seconds}, found)


if __name__ == "__main__":
    main()
