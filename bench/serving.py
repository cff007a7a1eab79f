"""How fast and how evenly does the balancer serve requests, beside Celery with Redis and Ray Serve?

Celery takes part if `celery[redis]` and `redis-server` are installed, and Ray Serve if `ray[serve]` is. The script
starts all servers on loopback.
"""

import itertools
import math
import multiprocessing
import random
import shutil
import statistics
import time
from collections.abc import Callable
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor
from contextlib import AbstractContextManager, suppress
from functools import partial
from importlib.util import find_spec
from typing import Any

import click
import psutil
from support import common
from support.request_batches import HAS_RAY_SERVE, measure_batches, measure_lone_request
from support.request_overload import measure_overload
from support.request_servers import Submit, connect, running_celery, running_peers

import zlb

Figures = dict[str, float]
Servers = dict[str, AbstractContextManager[str]]
HAS_CELERY = bool(find_spec("celery") and find_spec("redis") and shutil.which("redis-server"))
BURST = 1_000
CLIENTS, REPLICAS, UTILISATION = 4, 8, 0.8
MEAN_S, SIGMA = 0.2, 1.0
QUEUEING_FACTOR = 20
"""The experiment on queueing lasts this many times `--seconds`."""
OVERLOAD_FACTOR = 10
PARTS = "speed", "queueing", "broken", "growth", "overload", "batches", "lone"
THREADS = 48
"""More than a client ever has requests in flight, so that arrivals never wait for results."""
SPAWN = multiprocessing.get_context("spawn")
"""Clients are processes of their own, because one of Celery cannot outlive its Redis server."""
_seeds = itertools.count()


def send_burst(submit: Submit, count: int = BURST) -> None:
    for number, wait in enumerate([submit("echo", number) for number in range(count)]):
        assert wait() == number


def measure_speed(seconds: float) -> Figures:
    """Two workers. Celery gets both of its usual layouts, and each ratio is against the better one."""
    servers: Servers = {"zlb": running_peers([(), ()])}
    if HAS_CELERY:  # its manual advises a high multiplier for short tasks
        servers["Celery, prefork"] = running_celery(1, "--concurrency=2", "--prefetch-multiplier=64")
        servers["Celery, solo"] = running_celery(2, "--pool=solo", "--prefetch-multiplier=64")
    times, rates = {}, {}
    for name, running in servers.items():
        with running as where, ProcessPoolExecutor(1, SPAWN) as client:
            times[name], rates[name] = client.submit(time_client, where, seconds).result()
    figures = {f"round trip, ms: {name}": value for name, value in times.items()}
    figures |= {f"requests/s: {name}": value for name, value in rates.items()}
    if HAS_CELERY:
        figures["round trip, of Celery's"] = times.pop("zlb") / min(times.values())
        figures["requests/s, of Celery's"] = rates.pop("zlb") / max(rates.values())
    return figures


def time_client(where: str, seconds: float) -> tuple[float, float]:
    """Return the median round trip in ms, and the requests per second in bursts."""
    with connect(where) as submit:
        send_burst(submit)
        round_trips = _repeat(partial(send_burst, submit, 1), seconds)
        bursts = _repeat(partial(send_burst, submit), seconds)
    return 1000 * statistics.median(round_trips), BURST / statistics.mean(bursts)


def _repeat(action: Callable[[], None], seconds: float) -> list[float]:
    durations: list[float] = []
    goes_on = common.open_window(seconds)
    while goes_on(len(durations)):
        began = time.perf_counter()
        action()
        durations.append(time.perf_counter() - began)
    return durations


def draw_arrivals(seed: int, seconds: float) -> list[tuple[float, float]]:
    """Return Poisson arrival times with lognormal run times, scaled so that the utilisation is exact."""
    rng = random.Random(seed)
    count = max(2, round(seconds * UTILISATION * REPLICAS / MEAN_S / CLIENTS))
    durations = [rng.lognormvariate(0, SIGMA) for _ in range(count)]
    scale = MEAN_S / statistics.mean(durations)
    return sorted((rng.uniform(0, seconds), scale * duration) for duration in durations)


def play_client(where: str, barrier: Any, arrivals: list[tuple[float, float]]) -> list[float]:
    """Return the response time of each request, from when it was due."""
    with connect(where) as submit, ThreadPoolExecutor(THREADS) as threads:

        def ask(due_at: float, duration: float) -> float:
            submit("nap", duration)()
            return time.perf_counter() - due_at

        submit("echo", 0)()
        list(threads.map(partial(ask, 0), [MEAN_S / 2] * THREADS))  # each thread opens its connections
        barrier.wait()
        began = time.perf_counter()
        futures = []
        for at, duration in arrivals:
            time.sleep(max(0, began + at - time.perf_counter()))
            futures.append(threads.submit(ask, began + at, duration))
        return [future.result() for future in futures]


def measure_queueing(seconds: float) -> Figures:
    """All contenders get the same arrivals and run times."""
    plans = [draw_arrivals(next(_seeds), QUEUEING_FACTOR * seconds) for _ in range(CLIENTS)]
    servers: Servers = {
        "zlb": running_peers([()] * REPLICAS),
        "random placement": running_peers([["--policy=random"]] * REPLICAS),
    }
    if HAS_CELERY:
        servers["Celery"] = running_celery(REPLICAS, "--concurrency=1", "--prefetch-multiplier=1")
    figures = {}
    for name, running in servers.items():
        with running as where, SPAWN.Manager() as manager, ProcessPoolExecutor(CLIENTS, SPAWN) as clients:
            play = partial(play_client, where, manager.Barrier(CLIENTS))
            times = sorted(itertools.chain.from_iterable(clients.map(play, plans)))
        figures[f"mean response, ms: {name}"] = 1000 * statistics.mean(times)
        figures[f"p99, ms: {name}"] = 1000 * times[math.ceil(0.99 * len(times)) - 1]
    for rival in list(servers)[1:]:
        ratio = figures["mean response, ms: zlb"] / figures[f"mean response, ms: {rival}"]
        figures[f"mean response, of that with {rival}"] = ratio
    return figures


def measure_broken_replica() -> Figures:
    """One of three replicas raises at once, the others take 20 ms, and eight requests are in flight."""
    with running_peers([(), (), ["--label=broken"]]) as where, connect(where) as submit:

        def fails(_number: int) -> bool:
            try:
                submit("nap", 0.02)()
            except zlb.JobFailed:
                return True
            return False

        with ThreadPoolExecutor(8) as threads:
            return {"failed with a broken replica, %": sum(threads.map(fails, range(1000))) / 10}


def measure_growth(requests: int) -> Figures:
    """Compare each process after a tenth of the requests and after all."""
    with running_peers([(), ()]) as where, connect(where) as submit:
        sizes = []
        for count in (requests // 10, requests - requests // 10):
            for sent in range(0, count, BURST):
                send_burst(submit, min(BURST, count - sent))
            sizes.append(_measure_processes())
    before, after = sizes
    growth = max(size - before.get(pid, 0) for pid, size in after.items())
    return {"largest growth of a process, MB": growth / 1e6}


def _measure_processes() -> dict[int, int]:
    """Return the resident size of this process and of each descendant."""
    sizes = {}
    for process in psutil.Process(), *psutil.Process().children(recursive=True):
        with suppress(psutil.NoSuchProcess):  # a new peer measures its hash rate in a short-lived process
            sizes[process.pid] = process.memory_info().rss
    return sizes


@click.command(help=__doc__)
@common.options(
    3,
    3.0,
    f"How long a series of requests lasts; times {QUEUEING_FACTOR} for queueing, {OVERLOAD_FACTOR} for overload.",
)
@click.option("--requests", default=100_000, show_default=True, help="For the growth of memory.")
@click.argument("parts", nargs=-1, type=click.Choice(PARTS))
def main(parts: tuple[str, ...], requests: int, rounds: int, seconds: float, save: bool) -> None:
    if not HAS_CELERY:
        click.echo("Celery is left out: install celery[redis] and redis-server", err=True)
    if not HAS_RAY_SERVE:
        click.echo("Ray Serve is left out: install ray[serve]", err=True)
    measures: dict[str, Callable[[], Figures]] = {
        "speed": partial(measure_speed, seconds),
        "queueing": partial(measure_queueing, seconds),
        "broken": measure_broken_replica,
        "growth": partial(measure_growth, requests),
        "overload": partial(measure_overload, OVERLOAD_FACTOR * seconds),
        "batches": partial(measure_batches, seconds),
        "lone": partial(measure_lone_request, seconds),
    }
    found = common.measure_parts(measures, parts, rounds)
    common.print_figures(found)
    if save:
        common.record("serving", {"seconds": seconds, "requests": requests}, found)


if __name__ == "__main__":
    main()
