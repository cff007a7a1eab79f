"""A large argument and result on a link with keys: speed against a bare CURVE socket, and peak memory.

The time is from `submit` to the result, less the function's own. The bare socket discards what it receives. The first
round is a warm-up. Memory is the growth of each process's peak RSS as a multiple of the array, which itself counts as
1. Mapped files are included.
"""

import os
import re
import statistics
import tempfile
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import bulk
import click
import numpy as np
from remote_calls import start_peer
from support import common

import zlb
from zlb.core.endpoints import with_key
from zlb.core.ids import Endpoint
from zlb.drivers.curve import own_curve_key
from zlb.membership.grid_owner import create_grid

ASSUMED_MB_S = 500
FLOATS_PER_MB = 125_000


def call_timed(function: Callable[[Any], object], argument: object) -> tuple[object, float]:
    began = time.perf_counter()
    return function(argument), time.perf_counter() - began


def read_peak_mb(pid: int) -> float:
    return int(re.findall(r"VmHWM:\s*(\d+)", Path(f"/proc/{pid}/status").read_text())[0]) * 1024 / 1e6


def measure(grid: zlb.Grid, megabytes: int, is_argument: bool) -> list[float]:
    """Return MB/s, and the memory of submitter, peer and worker."""
    pids = os.getpid(), grid.submit(os.getppid).result(), grid.submit(os.getpid).result()
    grid.submit(np.ones, 1).result()
    for pid in pids:
        Path(f"/proc/{pid}/clear_refs").write_text("5")  # resets the peak
    before = list(map(read_peak_mb, pids))
    floats = megabytes * FLOATS_PER_MB
    call: tuple[Any, object] = (
        (np.max, np.random.default_rng().random(floats)) if is_argument else (np.ones, floats)
    )
    began = time.perf_counter()
    _, busy_s = grid.submit(call_timed, *call).result()
    seconds = time.perf_counter() - began - busy_s
    return [
        megabytes / seconds,
        *((read_peak_mb(pid) - mb) / megabytes for pid, mb in zip(pids, before, strict=True)),
    ]


@click.command(help=__doc__)
@common.options(rounds=7, seconds=0.4, of=f"The length of one transfer at {ASSUMED_MB_S} MB/s.")
def main(rounds: int, seconds: float, save: bool) -> None:
    megabytes = max(1, round(ASSUMED_MB_S * seconds))
    measured: dict[str, list[list[float]]] = {"argument": [], "result": []}
    with tempfile.TemporaryDirectory() as folder:
        os.environ["ZLB_STATE_DIR"], anywhere = folder, Endpoint("tcp://127.0.0.1:*")
        create_grid(Path(folder), anywhere, None, "bench", is_open=False)
        key = own_curve_key(Path(folder)).public
        with (
            start_peer("--slots", "1", "--listen", with_key(anywhere, key)) as endpoint,
            zlb.Grid(with_key(endpoint, key)) as grid,
        ):
            for _ in range(1 + rounds):
                bare = bulk.measure("loopback, keys", "bare", Path(folder), megabytes)
                for name, figures in measured.items():
                    speed, *memory = measure(grid, megabytes, name == "argument")
                    figures.append([speed, speed / bare, *memory])
    common.print_table(
        ["", "MB/s", "of bare", "submitter", "peer", "worker"],
        (
            [name, *(f"{statistics.median(column):.2f}" for column in zip(*rows[1:], strict=True))]
            for name, rows in measured.items()
        ),
    )
    if save:
        common.record("keyed_calls", {"megabytes": megabytes}, measured)


if __name__ == "__main__":
    main()
