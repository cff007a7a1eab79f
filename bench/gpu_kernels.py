"""How fast a real NVIDIA GPU searches with users' kernels. It needs the extra `gpu`, and for that rival hashcat 8.

    .venv/bin/python bench/gpu_kernels.py                        every kernel: ten minutes
    .venv/bin/python bench/gpu_kernels.py magic_hash collatz

Each kernel runs on the GPU, with the checks of a search, and on one core. Seven have twins in CUDA C. The three whose
hash hashcat has also run as `zlb submit`: with an empty cache, from the cache, and through a peer. See `gpu.py` for
those figures.
"""

import os
import shutil
import time
from collections.abc import Callable
from contextlib import closing
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

import click
import gpu
import numpy as np
from support import common, cuda_twins, gpu_puzzles, hashcat, own_text_puzzles
from support.own_puzzles import WITH_TWINS

from zlb.core.work import DeviceDeclined, Searched
from zlb.drivers.devices.choice import choose_devices
from zlb.drivers.devices.kernel_search import DeviceKernelSearch
from zlb.drivers.devices.on_demand import OnDemandDevice
from zlb.kernels.devices.description import DeviceInfo
from zlb.kernels.devices.interface import GROUP_ITEMS, LaunchArguments, Program
from zlb.kernels.devices.runtimes import open_device

PUZZLES = gpu_puzzles.list_puzzles()
HASHCAT_ATTACKS = {"md5_zeros": "md5", "magic_hash": "md5", "sha256_zeros": "sha256"}
WARM_REPORTS = 12
"""The CPU makes the first of them, while the GPU's code compiles."""
POLL_S = 0.001
HITS_MAX = 10**9


class TwinLoop(NamedTuple):
    """A twin in CUDA C; implements the runtime's `Loop`."""

    program: Program
    tables: tuple[()] = ()
    blocks: int = 1
    cost_key: str = ""


def find_rate(time_range: Callable[[int], tuple[int, float]], seconds: float) -> float:
    """`time_range` searches about so many integers, and returns their number and its seconds."""
    wanted = 1 << 12
    while True:
        count, took_s = time_range(wanted)
        if took_s > seconds / 2 or count < wanted:
            return count / took_s
        wanted *= 2


def time_zlb(search: DeviceKernelSearch, puzzle: gpu_puzzles.Puzzle, count: int) -> tuple[int, float]:
    """A wait for the compiler starts the range again."""
    start, stop = puzzle.start, min(puzzle.start + count, puzzle.stop)
    began_s = time.perf_counter()
    while start < stop:
        outcome = search.search(start, stop, bytearray(1), HITS_MAX)
        if isinstance(outcome, Searched):
            start = outcome.stopped_at
        elif outcome == DeviceDeclined():
            time.sleep(0.1)
            start, began_s = puzzle.start, time.perf_counter()
        else:
            raise click.ClickException(f"{puzzle.kernel.name} has left the GPU: {outcome[0]}")
    return stop - puzzle.start, time.perf_counter() - began_s


def measure_twin(name: str, info: DeviceInfo, seconds: float) -> float:
    text = cuda_twins.compile_twin(name, "compute_75").rstrip(b"\0").decode()
    loop = TwinLoop(Program(name, text, 0, (np.dtype(np.uint64),), is_ptx=True))
    device: Any = open_device(info)
    code = device.compile(loop.program)

    def time_range(count: int) -> tuple[int, float]:
        threads = max(count // cuda_twins.ROW, GROUP_ITEMS)
        launch = device.launch(code, loop, LaunchArguments(threads, 1, [PUZZLES[name].start]))
        while not launch.is_done:
            time.sleep(POLL_S)
        return threads * cuda_twins.ROW, launch.duration_s

    return find_rate(time_range, seconds)


def measure_commands(name: str, info: DeviceInfo, seconds: float) -> dict[str, float]:
    puzzle = PUZZLES[name]
    search = [*gpu.ZLB, "submit", "--algo", puzzle.algo, f"--range={10**14}:{10**15}", "--json", "-v"]
    search += ["--count", "1000000"]
    time_search = partial(gpu.time_program, warm_reports=WARM_REPORTS)
    cold = time_search([*search, "--hash-on", info.name], seconds)
    cached = time_search([*search, "--hash-on", info.name], seconds)
    with gpu.start_peer(None) as (endpoint, pid):
        on_peer = time_search([*search, "--peer", endpoint], seconds, [pid])
    figures = {
        "start, s": cold.start_s,
        "start from the cache, s": cached.start_s,
        "peer / local": on_peer.per_s / cached.per_s,
        "host, % of a core": 100 * cached.cores,
    }
    if shutil.which("hashcat"):
        attack = hashcat.GPU_ATTACKS[HASHCAT_ATTACKS[name]]
        rival = gpu.time_program(attack.make_command(Path.cwd(), []), seconds)
        figures["zlb / hashcat"] = cached.per_s / rival.per_s
    return figures


def measure(name: str, info: DeviceInfo, seconds: float) -> dict[str, float]:
    puzzle = PUZZLES[name]
    if gpu_puzzles.translate(puzzle, info.target) is None:
        return {}
    with closing(OnDemandDevice(info, lambda run_id, outcome: None, nice=0)) as device:
        search = DeviceKernelSearch(puzzle.kernel, {}, device)
        find_rate(partial(time_zlb, search, puzzle), seconds)  # this widens its arithmetic
        per_s = find_rate(partial(time_zlb, search, puzzle), seconds)
    on_cpu = own_text_puzzles.make_searcher(puzzle.kernel.prepare({}))
    own_text_puzzles.measure_rate(on_cpu, puzzle.start, seconds / 4)
    core_per_s = own_text_puzzles.measure_rate(on_cpu, puzzle.start, seconds / 4)
    figures = {"G/s": per_s / 1e9, "GPU / one core": per_s / core_per_s}
    if name in WITH_TWINS:
        figures["zlb / CUDA C"] = per_s / measure_twin(name, info, seconds)
    if name in HASHCAT_ATTACKS:
        figures |= measure_commands(name, info, seconds)
    return {f"{name}: {figure}": value for figure, value in figures.items()}


@click.command(help="Measure users' kernels on a GPU.")
@click.argument("names", nargs=-1, type=click.Choice(list(PUZZLES)))
@click.option("--device", default="cuda:0", show_default=True, help="A name of zlb kernels.")
@common.options(rounds=1, seconds=2, of="each measurement")
def main(names: tuple[str, ...], device: str, rounds: int, seconds: float, save: bool) -> None:
    os.environ.pop("ZLB_KERNEL_DIR", None)  # each kernel begins with an empty cache
    info = choose_devices([device]).devices[0]
    print(f"{info.name}: {info.describe()}")
    found = common.measure_parts(
        {name: partial(measure, name, info, seconds) for name in PUZZLES}, names, rounds
    )
    common.print_figures(found)
    if save:
        common.record("gpu_kernels", {"seconds": seconds, "device": info.describe()}, found)


if __name__ == "__main__":
    main()
