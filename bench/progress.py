"""What progress reporting costs Python calls on two one-slot peers.

off       no calls are counted and nothing is reported
reported  the default: the tally, and its reports to the peers
bar       also `progress=True`, on a pseudo-terminal

The modes take turns on one grid, and each is compared with `off` in the same round.
"""

import os
import statistics
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, nullcontext
from unittest.mock import patch

import click
from remote_calls import burn, noop, start_peer
from support import common

import zlb
from zlb.calls.client.tally import CallTally
from zlb.protocols.calls.progress import ProgressSender

Workload = Callable[[zlb.Grid, int, bool], object]
WORKLOADS: dict[str, tuple[Workload, int]] = {
    "map of empty calls": (lambda grid, count, bar: list(grid.map(noop, range(count), progress=bar)), 20_000),
    "map of 10 ms calls": (lambda grid, count, bar: list(grid.map(burn, [0.01] * count, progress=bar)), 20),
    "submit of empty calls": (
        lambda grid, count, _: [future.result() for future in [grid.submit(noop, n) for n in range(count)]],
        500,
    ),
}
"""Each with the number of calls for the warm-up, which also estimates its speed."""


@contextmanager
def switch_off(grid: zlb.Grid) -> Iterator[None]:
    with (
        patch.object(CallTally, "add", lambda *_: None),
        patch.object(grid._calls, "is_remote", False),
        patch.object(ProgressSender, "send", lambda *_: None),
    ):
        yield


@contextmanager
def redirect_to_terminal() -> Iterator[None]:
    """Make stderr a terminal whose output is discarded."""
    (reader, writer), saved = os.openpty(), os.dup(2)
    with (
        subprocess.Popen(["cat"], stdin=reader, stdout=subprocess.DEVNULL) as drain,
        patch.dict(os.environ, TERM="xterm"),
    ):
        os.dup2(writer, 2)
        try:
            yield
        finally:
            os.dup2(saved, 2)
            drain.kill()
    for descriptor in (reader, writer, saved):
        os.close(descriptor)


def measure(grid: zlb.Grid, workload: Workload, count: int, mode: str) -> float:
    """Return calls per second."""
    with switch_off(grid) if mode == "off" else redirect_to_terminal() if mode == "bar" else nullcontext():
        began = time.perf_counter()
        workload(grid, count, mode == "bar")
        return count / (time.perf_counter() - began)


@click.command(help=__doc__)
@common.options(rounds=15, seconds=2.0, of="Of each measurement.")
def main(rounds: int, seconds: float, save: bool) -> None:
    rows, results = [], {}
    with ExitStack() as stack:
        os.environ["ZLB_STATE_DIR"] = stack.enter_context(tempfile.TemporaryDirectory())
        peers = [
            stack.enter_context(start_peer("--slots", "1", "--listen", "tcp://127.0.0.1:*")) for _ in range(2)
        ]
        grid = stack.enter_context(zlb.Grid(*peers))
        for name, (workload, count) in WORKLOADS.items():
            modes = ["off", "reported", "bar"] if name.startswith("map") else ["off", "reported"]
            measure(grid, workload, count, modes[-1])
            calls = max(1, int(measure(grid, workload, count, "off") * seconds))
            speeds: dict[str, list[float]] = {mode: [] for mode in modes}
            for number in range(rounds):
                for mode in modes[::-1] if number % 2 else modes:
                    speeds[mode].append(measure(grid, workload, calls, mode))
            for mode in modes[1:]:
                costs = [100 * (1 - on / off) for on, off in zip(speeds[mode], speeds["off"], strict=True)]
                cost = "{median:.1f} ({min:.1f} to {max:.1f})".format(**common.median_spread(costs))
                rows.append((name, mode, f"{statistics.median(speeds[mode]):,.0f}", cost))
            results[name] = speeds
    common.print_table(("workload", "mode", "calls/s", "cost, %"), rows)
    if save:
        common.record("progress", {"rounds": rounds, "seconds": seconds}, results)


if __name__ == "__main__":
    main()
