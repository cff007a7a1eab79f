"""How long does a named task of 0.2 s take at ten calls a second, and how fast is a burst of empty ones?

The same function, sent as an ordinary call, is the yardstick. To measure another version of zlb, copy this file into
its checkout.
"""

import os
import statistics
import sys
import tempfile
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path

import click
from support import common, grids

import zlb

TASK_S = 0.2
INTERVAL_S = 0.1
WARM_UP_CALLS = 16
BURST_CALLS_PER_SECOND = 2_000
"""The size of the burst for each of `--seconds`."""


def install_task(site: Path) -> None:
    """Give the peers and this process `time.sleep` as the named task `nap`."""
    metadata = site / "naps-1.dist-info"
    metadata.mkdir()
    (metadata / "METADATA").write_text("Metadata-Version: 2.1\nName: naps\nVersion: 1\n")
    (metadata / "entry_points.txt").write_text("[zlb.tasks]\nnap = time:sleep\n")
    sys.path.append(str(site))
    os.environ["PYTHONPATH"] = os.pathsep.join(filter(None, (os.getenv("PYTHONPATH"), str(site))))


def measure(grid: zlb.Grid, task: str | Callable[[float], None], seconds: float) -> dict[str, float]:
    list(grid.map(task, [TASK_S] * WARM_UP_CALLS))  # starts the workers
    latencies: list[float] = []

    def note_end(began: float, _future: object) -> None:
        latencies.append(time.perf_counter() - began)

    futures = []
    for _ in range(max(2, round(seconds / INTERVAL_S))):
        began = time.perf_counter()
        futures.append(grid.submit(task, TASK_S))
        futures[-1].add_done_callback(partial(note_end, began))
        time.sleep(max(0, began + INTERVAL_S - time.perf_counter()))
    for future in futures:
        future.result()

    began = time.perf_counter()
    burst = [grid.submit(task, 0) for _ in range(1 + int(seconds * BURST_CALLS_PER_SECOND))]
    for future in burst:
        future.result()
    kind = "named task" if isinstance(task, str) else "function"
    return {
        f"{kind}: median, ms": 1000 * statistics.median(latencies),
        f"{kind}: slowest, ms": 1000 * max(latencies),
        f"{kind}: burst, calls/s": len(burst) / (time.perf_counter() - began),
    }


@click.command(help=__doc__)
@common.options(3, 3.0, "How long each series of calls lasts.")
@click.option("--peers", "count", default=2, show_default=True, type=click.IntRange(1))
@click.option("--slots", default=4, show_default=True, type=click.IntRange(1), help="Of each peer.")
def main(count: int, slots: int, rounds: int, seconds: float, save: bool) -> None:
    with tempfile.TemporaryDirectory() as directory:
        install_task(Path(directory))
        state_dir = Path(directory, "state")
        with (
            grids.running_peers(count, slots, state_dir) as peers,
            zlb.Grid(*[peer.endpoint for peer in peers], state_dir=state_dir) as grid,
        ):
            measures = {
                "named task": partial(measure, grid, "nap", seconds),
                "function": partial(measure, grid, time.sleep, seconds),
            }
            found = common.measure_parts(measures, list(measures), rounds)
    common.print_figures(found)
    if save:
        common.record("named_tasks", {"peers": count, "slots": slots, "seconds": seconds}, found)


if __name__ == "__main__":
    main()
