"""How long does a job take, by its size and the number of threads? How many threads are in use, by the number of jobs?

* Elapsed time: a job without hits in one process, with 1 to 16 slots, a thread each; four input
  sizes, each four times the one before it. Kernels are warm; a job lasts from the first request for a lease to its end.
* Threads in use: 0 to 8 jobs at once on one peer process with a slot for each core. A thread is in use while it runs or
  waits for a core; the mean over all that time is told, of all threads of the peer (from /proc, so on Linux only).
"""

import statistics
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from math import log2
from pathlib import Path
from typing import Any

import click
from support import common, grids

from zlb.core.ids import Endpoint
from zlb.drivers.runtime import count_cores

THREADS = (1, 2, 4, 8, 16)
JOBS = (0, 1, 2, 4, 8)
INPUTS = 4


def elapsed(powers: list[int], state_dir: Path, slot_per_s: float) -> dict[tuple[int, int], float]:
    """Seconds by threads and power of two, each once."""
    found = {}
    for threads in THREADS:
        with grids.running_grid(grids.Shape(0, threads), state_dir, slot_per_s) as run:
            run(2 ** powers[0])  # warm
            for power in powers:
                found[threads, power] = run(2**power)
                print(f"{threads} threads, 2^{power}: {found[threads, power]:.3f} s", file=sys.stderr)
    return found


def in_use(size: int, state_dir: Path) -> dict[int, float]:
    """Threads of a peer in use by the number of jobs at once, which share `size` integers."""
    found = {}
    with grids.running_peers(1, count_cores(), state_dir) as (peer,):
        grids.run_job((peer.endpoint,), size // 4)  # warm
        for jobs in JOBS:
            began, before = time.monotonic(), wanted_s(peer.process.pid)
            run_together(jobs, size, peer.endpoint)
            found[jobs] = (wanted_s(peer.process.pid) - before) / (time.monotonic() - began)
            print(f"{jobs} jobs: {found[jobs]:.2f} threads in use", file=sys.stderr)
    return found


def run_together(jobs: int, size: int, endpoint: Endpoint) -> None:
    """Run so many jobs at once; none of them is a second of nothing."""
    if not jobs:
        time.sleep(1)
        return
    with ThreadPoolExecutor(jobs) as pool:
        list(pool.map(lambda _: grids.run_job((endpoint,), size // jobs), range(jobs)))


def wanted_s(pid: int) -> float:
    """Seconds that threads of a process have run, or waited for a core, so far."""
    texts = []
    for task in Path(f"/proc/{pid}/task").iterdir():
        with suppress(FileNotFoundError, ProcessLookupError):  # the thread has just ended
            texts.append((task / "schedstat").read_text())
    return sum(int(ran) + int(waited) for ran, waited, _ in map(str.split, texts)) / 1e9


def fill(plt: Any, seconds: dict[tuple[int, int], float], used: dict[int, float]) -> Any:
    """Draw both with pyplot."""
    figure, (left, right) = plt.subplots(1, 2, figsize=(12, 5), width_ratios=(3, 2))
    for power in sorted({power for _, power in seconds}):
        (line,) = left.plot(
            THREADS, [seconds[n, power] for n in THREADS], "o-", ms=4, label=f"$2^{{{power}}}$ integers"
        )
        ideal = [seconds[1, power] / min(n, count_cores()) for n in THREADS]
        left.plot(THREADS, ideal, ":", color=line.get_color(), lw=1)
    left.axvline(count_cores(), color="grey", lw=0.5)
    left.text(count_cores(), 0.01, " cores", color="grey", transform=left.get_xaxis_transform())
    left.set_xscale("log", base=2)
    left.set_yscale("log")
    left.set_xticks(THREADS, map(str, THREADS))
    left.set_xlabel("threads   (dotted: one thread's time, divided among the cores)")
    left.set_ylabel("elapsed time of the job, s")
    left.legend(fontsize=8)
    if used:
        right.plot(list(used), list(used.values()), "o-", ms=4, label="threads in use")
        right.plot(
            list(used)[1:], [n / jobs for jobs, n in used.items() if jobs], "s--", ms=4, label="... per job"
        )
        right.set_ylim(bottom=0)
        right.legend(fontsize=8)
    right.set_xlabel("active jobs on one peer")
    for axes in (left, right):
        axes.grid(alpha=0.3)
    figure.tight_layout()
    return figure


@click.command(help=__doc__)
@common.options(rounds=5, seconds=8.0, of="Of the largest input on one thread, about.")
def main(rounds: int, seconds: float, save: bool) -> None:
    """Measure, print, draw, record."""
    slot_per_s = grids.bare_rate(1, min(seconds, 1.0))
    largest = round(log2(slot_per_s * seconds))
    powers = [largest - 2 * step for step in reversed(range(INPUTS))]
    with tempfile.TemporaryDirectory() as directory:
        state_dir = Path(directory)
        times = [elapsed(powers, state_dir, slot_per_s) for _ in range(rounds)]
        has_proc = Path("/proc/self/schedstat").exists()
        uses = [in_use(2**largest, state_dir) for _ in range(rounds if has_proc else 0)]
    medians = {point: statistics.median(one[point] for one in times) for point in times[0]}
    used = {jobs: statistics.median(one[jobs] for one in uses) for jobs in JOBS} if uses else {}
    rows = []
    for threads in THREADS:
        spreads = [common.median_spread([one[threads, power] for one in times]) for power in powers]
        rows.append(
            [str(threads), *(f"{s['median']:.3f} ({s['min']:.3f} - {s['max']:.3f})" for s in spreads)]
        )
    common.print_table(("threads", *(f"2^{power}, s" for power in powers)), rows)
    print()
    per_job = [(str(jobs), f"{n:.2f}", f"{n / jobs:.2f}" if jobs else "") for jobs, n in used.items()]
    common.print_table(("active jobs", "threads in use", "per job"), per_job)
    common.draw("threads", save, lambda plt: fill(plt, medians, used))
    if save:
        parameters = {"rounds": rounds, "seconds": seconds, "cores": count_cores(), "kernel": grids.KERNEL}
        found = [{f"{threads}, 2^{power}": s for (threads, power), s in one.items()} for one in times]
        common.record("threads", parameters, {"seconds": found, "in_use": uses})


if __name__ == "__main__":
    main()
