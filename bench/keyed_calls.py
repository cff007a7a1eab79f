"""A 200 MB argument and result on a link with keys: speed against a bare CURVE socket, and peak memory.

Memory is the growth of each process's peak RSS as a multiple of the array, which itself counts as 1. Mapped files are
included.
"""

from __future__ import annotations

import os
import re
import statistics
import tempfile
import time
from pathlib import Path

import bulk
import click
import common
import numpy as np
from remote_calls import start_peer

import zlb
from zlb.core.endpoints import with_key
from zlb.core.ids import Endpoint
from zlb.drivers.curve import own_curve_key
from zlb.membership.grid_owner import create_grid

MEGABYTES = 200
FLOATS = MEGABYTES * 125_000


def read_peak_mb(pid: int) -> float:
    return int(re.findall(r"VmHWM:\s*(\d+)", Path(f"/proc/{pid}/status").read_text())[0]) * 1024 / 1e6


def measure(grid: zlb.Grid, is_argument: bool) -> list[float]:
    """Return MB/s, and the memory of submitter, peer and worker."""
    pids = os.getpid(), grid.submit(os.getppid).result(), grid.submit(os.getpid).result()
    grid.submit(np.ones, 1).result()
    for pid in pids:
        Path(f"/proc/{pid}/clear_refs").write_text("5")  # resets the peak
    before = list(map(read_peak_mb, pids))
    array = np.random.default_rng().random(FLOATS * is_argument)
    began = time.perf_counter()
    (grid.submit(np.max, array) if is_argument else grid.submit(np.ones, FLOATS)).result()
    seconds = time.perf_counter() - began
    return [
        MEGABYTES / seconds,
        *((read_peak_mb(pid) - mb) / MEGABYTES for pid, mb in zip(pids, before, strict=True)),
    ]


@click.command(help=__doc__)
@click.option("--no-save", is_flag=True, help="Do not record the results.")
def main(no_save: bool) -> None:
    rounds: dict[str, list[list[float]]] = {"argument": [], "result": []}
    with tempfile.TemporaryDirectory() as folder:
        os.environ["ZLB_STATE_DIR"], anywhere = folder, Endpoint("tcp://127.0.0.1:*")
        create_grid(Path(folder), anywhere, None, "bench", is_open=False)
        key = own_curve_key(Path(folder)).public
        with (
            start_peer("--slots", "1", "--listen", with_key(anywhere, key)) as endpoint,
            zlb.Grid(with_key(endpoint, key)) as grid,
        ):
            for _ in range(3):
                bare = bulk.measure("loopback, keys", "bare", Path(folder), MEGABYTES)
                for name, figures in rounds.items():
                    speed, *memory = measure(grid, name == "argument")
                    figures.append([speed, speed / bare, *memory])
    common.print_table(
        ["", "MB/s", "of bare", "submitter", "peer", "worker"],
        (
            [name, *(f"{statistics.median(column):.2f}" for column in zip(*rows, strict=True))]
            for name, rows in rounds.items()
        ),
    )
    if not no_save:
        common.record("keyed_calls", {"megabytes": MEGABYTES}, rounds)


if __name__ == "__main__":
    main()
