"""The cost of `zlb peer --sandbox`: the same calls on a confined and an unconfined one-slot peer over loopback TCP.

The two take turns in each round. Worker start is the time of a call when each one needs a new process.
"""

import math
import os
import statistics
import tempfile
from collections.abc import Callable
from contextlib import ExitStack
from functools import partial

import click
import numpy as np
from remote_calls import FLOATS, repeat_for, start_peer, time_once
from support import common

import zlb

KINDS = {"unconfined": (), "sandbox": ("--sandbox",)}


def measure(endpoint: str, is_confined: bool, seconds: float) -> dict[str, float]:
    def timed(action: Callable[[], object]) -> float:
        return repeat_for(seconds, partial(time_once, action))

    def burn(length: float) -> None:
        import time

        end = time.thread_time() + length
        while time.thread_time() < end:
            pass

    burns = math.ceil(100 * seconds)
    with zlb.Grid(endpoint) as grid:
        assert (grid.submit(os.getenv, "USER").result() == "zlb") == is_confined
        figures = {
            "round trip, ms": 1e3 * timed(lambda: grid.submit(abs, 1).result()),
            "10 ms efficiency": burns * 0.01 / timed(lambda: list(grid.map(burn, [0.01] * burns))),
            "result, MB/s": 100 / timed(lambda: grid.submit(np.ones, FLOATS).result()),
        }
    with zlb.Grid(endpoint, max_tasks_per_child=1) as grid:
        return figures | {"worker start, ms": 1e3 * timed(lambda: grid.submit(abs, 1).result())}


@click.command(help=__doc__)
@common.options(rounds=7, seconds=1.0, of="The length of each measurement.")
def main(rounds: int, seconds: float, save: bool) -> None:
    measured: dict[str, list[dict[str, float]]] = {kind: [] for kind in KINDS}
    with ExitStack() as stack:
        endpoints = {}
        for kind, options in reversed(KINDS.items()):  # this process keeps the key of the unconfined peer
            os.environ["ZLB_STATE_DIR"] = stack.enter_context(tempfile.TemporaryDirectory())
            peer = start_peer("--slots", "1", "--listen", "tcp://127.0.0.1:*", *options)
            endpoints[kind] = stack.enter_context(peer)
        for _ in range(rounds):
            for kind, results in measured.items():
                results.append(measure(endpoints[kind], kind == "sandbox", seconds))
    rows = []
    for name in measured["sandbox"][0]:
        plain, confined = (statistics.median(result[name] for result in measured[kind]) for kind in KINDS)
        rows.append(
            [name, *(f"{value:.3f}" for value in (plain, confined, confined / plain, confined - plain))]
        )
    common.print_table(["", *KINDS, "ratio", "difference"], rows)
    if save:
        common.record("sandbox", {"seconds": seconds}, measured)


if __name__ == "__main__":
    main()
