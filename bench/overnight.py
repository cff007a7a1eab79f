"""What overnight runs cost: `zlb run` beside GNU parallel, checkpoints, and large input files.

All use two slots: local processes, or two one-slot peers over loopback TCP. Commands are timed as whole processes.
"""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, chdir, contextmanager
from functools import partial
from pathlib import Path

import click
import common
import numpy as np
import psutil
from remote_calls import burn, start_peer

import zlb

MB = 1_000_000
PEAK = "print(open('/proc/self/status').read().partition('VmHWM:')[2].split()[0])"
"""Prints kB. `ru_maxrss` would include the memory of the parent at the time of the fork."""
RESUME = f"""import sys, zlb
assert sum(1 for _ in zlb.Grid(2).map(str, range(int(sys.argv[1])), checkpoint="resume.db")) == int(sys.argv[1])
{PEAK}"""
SEND_FILE = f"""import os, sys, time, zlb
with zlb.Grid(sys.argv[1]) as grid:
    grid.submit(abs, 0).result()
    began = time.perf_counter()
    print(grid.submit(os.path.getsize, zlb.File("large")).result() / (time.perf_counter() - began))
{PEAK}"""


def time_call(function: Callable[[], object]) -> float:
    began = time.perf_counter()
    function()
    return time.perf_counter() - began


def run_python(source: str, *arguments: object) -> list[float]:
    output = subprocess.check_output([sys.executable, "-c", source, *map(str, arguments)])
    return list(map(float, output.split()))


@contextmanager
def start_peers(count: int) -> Iterator[list[str]]:
    with ExitStack() as stack:
        yield [
            stack.enter_context(start_peer("--slots", "1", "--listen", "tcp://127.0.0.1:*"))
            for _ in range(count)
        ]


def measure_commands(count: int) -> dict[str, float]:
    lines = "".join(f"{number}\n" for number in range(count)).encode()

    def rate(*command: str) -> float:
        return count / time_call(
            partial(subprocess.run, command, input=lines, check=True, capture_output=True)
        )

    run = sys.executable, "-m", "zlb", "run"
    figures = {"zlb run, local, items/s": rate(*run, "-j2", "true")}
    with start_peers(2) as (first, second):
        figures["zlb run, two peers, items/s"] = rate(*run, "--peer", first, "--peer", second, "true")
    figures["xargs -P2, items/s"] = rate("xargs", "-P2", "-n1", "true")
    if shutil.which("parallel"):
        rival = figures["GNU parallel, items/s"] = rate("parallel", "--will-cite", "-j2", "true")
        for where in ("local", "two peers"):
            figures[f"zlb run, {where} / GNU parallel"] = figures[f"zlb run, {where}, items/s"] / rival
    return figures


def measure_checkpoint(seconds: float, results: int) -> dict[str, float]:
    items = [0.01 + number * 1e-9 for number in range(max(2, int(seconds * 200)))]
    with zlb.Grid(2) as grid:
        list(grid.map(burn, items[:20], checkpoint="warm.db"))
        plain, stored = (
            time_call(lambda path=path: list(grid.map(burn, items, checkpoint=path)))  # type: ignore[misc]
            for path in (None, "sweep.db")
        )
    figures = {"10 ms calls, time with a checkpoint / without": stored / plain}
    for count in (results // 10, results):
        run_python(RESUME, count)
        began = time.perf_counter()
        figures[f"resuming {count:,} results, peak MB"] = run_python(RESUME, count)[0] / 1000
        figures[f"resuming {count:,} results, s"] = time.perf_counter() - began
    return figures


def measure_file(size: int) -> dict[str, float]:
    data = np.random.default_rng(1).integers(0, 256, size, np.uint8)
    data.tofile("large")
    os.sync()
    with start_peers(1) as (endpoint,):
        (peer,) = psutil.Process().children()
        file_rate, submitter_kb = run_python(SEND_FILE, endpoint)
        peer_kb = int(Path(f"/proc/{peer.pid}/status").read_text().partition("VmHWM:")[2].split()[0])
        with zlb.Grid(endpoint) as grid:
            grid.submit(len, data[:1]).result()
            argument_rate = size / time_call(lambda: grid.submit(len, data).result())
    return {
        "input file, MB/s": file_rate / MB,
        "input file / array argument": file_rate / argument_rate,
        "input file, submitter's peak MB": submitter_kb / 1000,
        "input file, peer's peak MB": peer_kb / 1000,
    }


@click.command(help=__doc__)
@common.options(3, 5.0, "How long each map of 10 ms calls takes.")
@click.argument("parts", nargs=-1, type=click.Choice(["commands", "checkpoint", "file"]))
@click.option("--items", default=5_000, show_default=True, help="Commands to run.")
@click.option("--results", default=1_000_000, show_default=True, help="Results to resume.")
@click.option("--megabytes", default=2_000, show_default=True, help="The size of the input file.")
def main(
    rounds: int, seconds: float, save: bool, parts: Sequence[str], items: int, results: int, megabytes: int
) -> None:
    measures = {
        "commands": partial(measure_commands, items),
        "checkpoint": partial(measure_checkpoint, seconds, results),
        "file": partial(measure_file, megabytes * MB),
    }
    found: dict[str, list[dict[str, float]]] = {part: [] for part in parts or measures}
    for _ in range(rounds):
        for part, figures in found.items():
            with tempfile.TemporaryDirectory() as directory, chdir(directory):
                os.environ["ZLB_STATE_DIR"] = os.environ["PARALLEL_HOME"] = directory
                figures.append(measures[part]())
    summary = common.summarize_rounds(found)
    common.print_table(
        ("", "median", "min", "max"),
        [
            (name, *(f"{value:,.{3 if value < 10 else 0}f}" for value in spread.values()))
            for part in summary.values()
            for name, spread in part.items()
        ],
    )
    if save:
        common.record("overnight", {"items": items, "results": results, "megabytes": megabytes}, found)


if __name__ == "__main__":
    main()
