"""Users' kernels in browsers.

kernels  one Web Worker of Chromium against one native thread and plain Python
serving  the CPU time that one tab of Chromium costs the search, as a share of its own
crowd    simulated tabs that come and go: the hits, and the search's memory
"""

import asyncio
import json
import random
import secrets
import signal
import statistics
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from functools import partial
from importlib.resources import files
from pathlib import Path
from typing import Any

import click
import msgspec
import psutil
from support import common, own_puzzles, own_text_puzzles

from tests.support.browsers import open_chromium
from tests.support.lent_searches import ENDLESS, PLANTED, STEP, count_by_browsers, list_planted, write_kernel
from tests.support.simulated_tabs import SharedWorker, SimulatedTab
from zlb.kernels.functions.browser.lent_kernel import LentKernel
from zlb.kernels.lent_orders import Accepted, KernelResult, Prepared

INTEGER_KERNELS = ("java_random", "splitmix64", "fnv32", "fermat", "collatz", "crc32_table", "xorshift32")
RARE_STEP = 100 * STEP
ROUND_TRIP_S, TAB_PER_S = 0.1, 20_000
"""One node process computes for all simulated tabs, so each is slow."""
IN_WORKER = """([program, slice]) => new Promise((resolve) => {
  if (program) {
    window.worker?.terminate();
    window.worker = new Worker("/static/worker.js", {type: "module"});
  }
  worker.onmessage = ({data}) => resolve(data.result);
  worker.postMessage({program: program && JSON.parse(program), slice});
})"""
Figures = dict[str, float]


@contextmanager
def lend() -> Iterator[tuple[psutil.Process, str]]:
    """Yield a search with one slot of its own, and its link. Its events are in `events.jsonl` afterwards."""
    kernel = write_kernel(Path.cwd(), PLANTED.replace(str(STEP), str(RARE_STEP)))
    command = [sys.executable, "-P", "-m", "zlb", "submit", kernel, f"--range={ENDLESS.start}:{ENDLESS.stop}"]
    command += ["--all", "--local=1", "--json", "--quiet", "--lend", "--listen=127.0.0.1:0"]
    events = Path("events.jsonl")
    with events.open("w") as out, subprocess.Popen(command, stdout=out, stderr=subprocess.DEVNULL) as search:
        try:
            while "\n" not in (text := events.read_text()):
                if search.poll() is not None:
                    raise click.ClickException("the search has failed")
                time.sleep(0.05)
            yield psutil.Process(search.pid), json.loads(text.splitlines()[0])["lend_url"]
        finally:
            search.send_signal(signal.SIGINT)


def measure_in_worker(page: Any, kernel: Any, start: int, seconds: float) -> float:
    """Return the best rate of three slices, after those that grow to that length or change the program."""
    lent, count, loaded = LentKernel(kernel, {}), 4096, ""
    rates: list[float] = []
    while len(rates) < 3:
        prepared = lent.prepare(start)
        if not isinstance(prepared, Prepared):
            raise click.ClickException(f"{kernel.name}: {prepared}")
        work = prepared.cut(start, start + count, count)
        program = None if prepared.name == loaded else prepared.json.decode()
        loaded = prepared.name
        answer = page.evaluate(IN_WORKER, [program, msgspec.structs.asdict(work) | {"start": str(start)}])
        verdict = lent.review(work, msgspec.convert(answer, KernelResult))
        if not isinstance(verdict, Accepted):
            raise click.ClickException(f"{kernel.name}: {verdict}")
        if program or verdict.is_outdated:
            rates.clear()
        elif answer["stopped"] == count and answer["busy_ms"] < 1000 * seconds / 3:
            count *= 2
        else:
            rates.append(1000 * answer["stopped"] / max(answer["busy_ms"], 1))
    return max(rates)


def compare_kernel(page: Any, kernel: Any, start: int, seconds: float) -> tuple[float, float]:
    """Return a worker's rate over the native one, and over Python's."""
    native = own_text_puzzles.make_searcher(kernel.prepare({}))
    own_text_puzzles.measure_rate(native, start, seconds)  # widens its arithmetic
    in_worker = measure_in_worker(page, kernel, start, seconds)

    def in_python(first: int, stop: int) -> list[int]:
        return list(filter(kernel.function, range(first, stop)))

    native_rate, python_rate = (
        own_text_puzzles.measure_rate(one, start, seconds / 3) for one in (native, in_python)
    )
    return in_worker / native_rate, in_worker / python_rate


def compare_kernels(seconds: float) -> Figures:
    trials = [(getattr(own_puzzles, name), 0) for name in INTEGER_KERNELS]
    trials += [(trial.kernel, trial.start) for trial in own_text_puzzles.TEXT_TRIALS.values()]
    figures: Figures = {}
    shares = []
    with open_chromium() as browser:
        page = browser.new_page()
        page.context.route("**/*", serve_file)
        page.goto("http://127.0.0.1/static/icon.svg")
        for kernel, start in trials:
            share, gain = compare_kernel(page, kernel, start, seconds)
            shares.append(share)
            figures |= {f"{kernel.name}: tab / native": share, f"{kernel.name}: tab / Python": gain}
    return figures | {"geometric mean: tab / native": statistics.geometric_mean(shares)}


def serve_file(route: Any) -> None:
    route.fulfill(path=files("zlb.browsers") / "static" / route.request.url.rpartition("/")[2])


def read_serving_s(search: psutil.Process) -> dict[int, float]:
    """Return the CPU time of each thread of the search and its worker process."""
    processes = search, *search.children(recursive=True)
    return {one.id: one.user_time + one.system_time for process in processes for one in process.threads()}


def measure_serving(seconds: float) -> Figures:
    """All threads count but the busiest, which is the search's own slot."""
    with open_chromium() as browser, lend() as (search, url):
        page = browser.new_page()
        page.goto(url)
        page.select_option("#cores", "1")
        page.get_by_role("button", name="Start").click()
        page.wait_for_function("() => document.querySelector('#credit').textContent.includes('M')")
        time.sleep(seconds / 4)
        before, began = read_serving_s(search), time.monotonic()
        time.sleep(seconds)
        used = sorted(now - before.get(thread, 0) for thread, now in read_serving_s(search).items())
        return {
            "serving and checking one tab: % of its time": 100 * sum(used[:-1]) / (time.monotonic() - began)
        }


async def come_and_go(url: str, worker: SharedWorker, stay_s: float, visits: list[SimulatedTab]) -> None:
    secret = secrets.token_hex(8)
    while True:
        await asyncio.sleep(random.uniform(0, stay_s / 5))
        visits.append(SimulatedTab(url, worker, secret=secret, round_trip_s=ROUND_TRIP_S, per_s=TAB_PER_S))
        with suppress(TimeoutError):
            await asyncio.wait_for(visits[-1].visit(), random.uniform(0, 2 * stay_s))


async def watch_crowd(search: psutil.Process, url: str, tabs: int, seconds: float) -> Figures:
    visits: list[SimulatedTab] = []
    sizes_mb = []
    with closing(SharedWorker()) as worker:
        crowd = [asyncio.create_task(come_and_go(url, worker, seconds / 8, visits)) for _ in range(tabs)]
        for _ in range(3):
            before_s = sum(sorted(read_serving_s(search).values())[:-1])
            await asyncio.sleep(seconds / 3)
            sizes_mb.append(
                sum(one.memory_info().rss for one in (search, *search.children(recursive=True))) / 1e6
            )
        used_s = sum(sorted(read_serving_s(search).values())[:-1]) - before_s
        for task in crowd:
            task.cancel()
        await asyncio.wait(crowd)
    return {
        "visits": len(visits),
        "slices": sum(visit.answered for visit in visits),
        "memory after a third: MB": sizes_mb[0],
        "growth since then: MB": sizes_mb[-1] - sizes_mb[0],
        "serving and checking the crowd: % of its time": 100 * used_s / (tabs * seconds / 3),
    }


def measure_crowd(tabs: int, seconds: float) -> Figures:
    with lend() as (search, url):
        figures = asyncio.run(watch_crowd(search, url, tabs, seconds))
    *events, done = map(json.loads, Path("events.jsonl").read_text().splitlines())
    hits = {int(event["n"]) for event in events if event["event"] == "hit"}
    wanted = {n for n in list_planted(ENDLESS, done["remaining"]) if n % RARE_STEP == 7}
    if not hits >= wanted or any(n % RARE_STEP != 7 for n in hits):
        raise click.ClickException("the hits are wrong")
    if any(event["event"] == "accused" for event in events):
        raise click.ClickException("an honest tab was accused")
    return figures | {"searched by the crowd: M": count_by_browsers(done) / 1e6}


@click.command(help=__doc__)
@click.argument("parts", nargs=-1, type=click.Choice(["kernels", "serving", "crowd"]))
@click.option("--tabs", default=200, show_default=True, help="Of the crowd.")
@click.option("--search-seconds", default=60.0, show_default=True, help="Of the parts `serving` and `crowd`.")
@common.options(rounds=3, seconds=0.3, of="Of each rate.")
def main(
    parts: tuple[str, ...], tabs: int, search_seconds: float, rounds: int, seconds: float, save: bool
) -> None:
    measures = {
        "kernels": partial(compare_kernels, seconds),
        "serving": partial(measure_serving, search_seconds),
        "crowd": partial(measure_crowd, tabs, search_seconds),
    }
    found = common.measure_parts(measures, parts, rounds)
    common.print_figures(found)
    if save:
        common.record("tabs", {"rounds": rounds, "seconds": seconds, "tabs": tabs}, found)


if __name__ == "__main__":
    main()
