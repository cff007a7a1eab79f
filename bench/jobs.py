"""What journals and detaching cost, and whether a job of a million items stays cheap to keep and to ask about.

All use two local slots, so the keeper is a background process. Commands are timed as whole processes, and a detached
run from its submission until `zlb wait` has collected it.
"""

import os
import subprocess
import sys
import time
from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from unittest import mock

import click
import psutil
from remote_calls import burn
from support import common

import zlb
from zlb.drivers.system.cores import count_cores
from zlb.jobs.folder import JobFolder

ZLB = sys.executable, "-m", "zlb"
WITHOUT_JOURNAL = """import runpy, zlb.jobs.attached
zlb.jobs.attached.AttachedMap._open_journal = lambda *_: None
runpy.run_module("zlb", run_name="__main__")"""
SAMPLE_S = 0.2
SETTLE_S = 1.0


def run(*command: str, lines: bytes = b"") -> str:
    return subprocess.run(command, input=lines, check=True, stdout=subprocess.PIPE).stdout.decode().strip()


def measure_commands(count: int) -> dict[str, float]:
    lines = "".join(f"{number}\n" for number in range(count)).encode()
    words = "run", "--quiet", "-j2", "true"
    attached = common.time_call(partial(run, *ZLB, *words, lines=lines))
    bare = common.time_call(partial(run, sys.executable, "-c", WITHOUT_JOURNAL, *words, lines=lines))

    def detach() -> None:
        run(*ZLB, "wait", "--quiet", run(*ZLB, words[0], "--detach", *words[1:], lines=lines))

    return {
        "trivial commands, items/s": count / attached,
        "trivial commands, time with a journal / without": attached / bare,
        "trivial commands, rate detached / attached": attached / common.time_call(detach),
    }


def measure_calls(seconds: float) -> dict[str, float]:
    """A map has a journal only with a checkpoint, so both have one."""
    items = [0.01 + number * 1e-9 for number in range(max(2, int(seconds * 200)))]
    with zlb.Grid(2) as grid:
        list(grid.map(burn, items[:20], checkpoint="warm.db"))
        attached = common.time_call(lambda: list(grid.map(burn, items, checkpoint="with.db")))
        with mock.patch("zlb.jobs.attached.AttachedMap._open_journal", return_value=None):
            bare = common.time_call(lambda: list(grid.map(burn, items, checkpoint="without.db")))
        detached = common.time_call(lambda: grid.map(burn, items, detach=True).result())
    return {
        "10 ms calls, time with a journal / without": attached / bare,
        "10 ms calls, rate detached / attached": attached / detached,
    }


def measure_size(count: int) -> dict[str, float]:
    figures = {}
    for size in (count // 10, count):
        job = zlb.Grid(2).map(abs, range(size), detach=True)
        figures[f"{size:,} items, keeper's peak MB"] = watch_runner(job) / 1e6
    for words in (("status",), ("logs", "--failed")):
        figures[f"{count:,} items, zlb {' '.join(words)}, s"] = common.time_call(
            partial(run, *ZLB, *words, job.id)
        )
    folder = JobFolder.locate(Path(os.environ["ZLB_STATE_DIR"]), job.id)
    figures[f"{count:,} items, bytes per item on disk"] = folder.measure() / count
    assert sum(job) == sum(range(count))
    return figures


def measure_queue(count: int) -> dict[str, float]:
    """Jobs wait behind one that holds all cores. A few of them are then let through."""
    grid = zlb.Grid()
    jobs = [grid.map(time.sleep, [3600] * count_cores(), detach=True)]
    try:
        jobs.extend(grid.map(abs, [number], detach=True) for number in range(count))
        time.sleep(SETTLE_S)
        processes = list_keeping_processes()
        memory = sum(process.memory_info().rss for process in processes)
        before = sum(sum(process.cpu_times()[:2]) for process in processes)
        time.sleep(SETTLE_S)
        busy = sum(sum(process.cpu_times()[:2]) for process in processes) - before
        jobs[0].cancel()
        passed = min(count, 10)
        seconds = common.time_call(jobs[passed].result)
    finally:
        for job in reversed(jobs):
            with suppress(zlb.ZlbError):  # it has ended
                job.cancel()
    return {
        f"{count} waiting jobs, MB of runners and starter": memory / 1e6,
        f"{count} waiting jobs, % of a core": 100 * busy / SETTLE_S,
        "queued jobs, s from one start to the next": seconds / passed,
    }


def list_keeping_processes() -> list[psutil.Process]:
    found = []
    for process in psutil.process_iter(["cmdline"]):
        line = " ".join(process.info["cmdline"] or ())
        if "-m zlb.jobs." in line and os.environ["ZLB_STATE_DIR"] in line:
            found.append(process)
    return found


def watch_runner(job: zlb.DetachedJob) -> int:
    """Wait for the job's end, and return the most memory that its runner was seen to use."""
    peak = 0
    while not job.done():
        for child in psutil.Process().children():
            with suppress(psutil.NoSuchProcess):
                if "zlb.jobs.runner" in child.cmdline():
                    peak = max(peak, child.memory_info().rss)
        time.sleep(SAMPLE_S)
    return peak


@click.command(help=__doc__)
@common.options(3, 15.0, "How long each map of 10 ms calls takes.")
@click.argument("parts", nargs=-1, type=click.Choice(["commands", "calls", "size", "queue"]))
@click.option("--items", default=20_000, show_default=True, help="Commands to run.")
@click.option("--many", default=1_000_000, show_default=True, help="Items of the large job.")
@click.option("--waiting", default=300, show_default=True, help="Jobs in the queue.")
def main(
    rounds: int, seconds: float, save: bool, parts: Sequence[str], items: int, many: int, waiting: int
) -> None:
    measures = {
        "commands": partial(measure_commands, items),
        "calls": partial(measure_calls, seconds),
        "size": partial(measure_size, many),
        "queue": partial(measure_queue, waiting),
    }
    found = common.measure_parts(measures, parts, rounds)
    common.print_figures(found)
    if save:
        common.record("jobs", {"items": items, "many": many, "waiting": waiting, "seconds": seconds}, found)


if __name__ == "__main__":
    main()
