"""Python calls on two one-slot peers over loopback TCP, beside Dask, Ray and `ProcessPoolExecutor`.

Each system has two workers and is used as its manual recommends. Ray's workers share a node, and so their memory.
In each round the systems take turns, in fresh processes, and each measurement follows a warm-up.
"""

import json
import math
import os
import re
import statistics
import subprocess
import sys
import tempfile
import time
import warnings
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from functools import partial
from importlib.util import find_spec
from typing import Any, NamedTuple

import click
import numpy as np
from local_ray import start_ray
from support import common

import zlb

FLOATS = 12_500_000
"""100 MB."""
CHUNKS = 8
"""Rivals get tiny calls in batches, which zlb forms by itself."""
RATIOS = (
    ("round_trip_ms", "zlb", "ray"),
    ("submits_per_s", "zlb", "ray"),
    ("argument_MB_s", "zlb", "dask"),
    ("put_argument_MB_s", "zlb", "dask"),
    ("result_MB_s", "zlb", "dask"),
    ("table_20_calls_s", "zlb", "dask"),
    ("submits_per_s", "zlb-local", "pool"),
    ("map_per_s", "zlb-local", "pool"),
)


def noop(value: Any) -> Any:
    return value


def noop_all(values: Sequence[Any]) -> list[Any]:
    return list(map(noop, values))


def burn(seconds: float) -> None:
    end = time.thread_time() + seconds
    while time.thread_time() < end:
        pass


def pick(table: Any, index: int) -> float:
    return float(table[index])


def ones(count: int) -> Any:
    return np.ones(count)


class System(NamedTuple):
    submit: Callable[..., Any]
    map: Callable[[Any, Sequence[Any]], object]
    put: Callable[[Any, bool], Any]
    """The flag says that all workers will need the object."""
    result: Callable[[Any], Any] = lambda future: future.result()


@contextmanager
def start_peer(*options: str, python: str = sys.executable) -> Iterator[str]:
    """Yield its endpoint, once it has measured its hash rate and is idle."""
    nice = str(max(0, os.nice(0)))
    command = [python, "-u", "-m", "zlb", "peer", "--nice", nice, *options]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True) as peer:
        try:
            assert peer.stdout is not None
            endpoint = re.findall(
                r"listening on ([^\s,]+)", next(line for line in peer.stdout if "listening" in line)
            )
            next(line for line in peer.stdout if "integers a second" in line)
            yield endpoint[0]
        finally:
            peer.terminate()


def open_zlb(stack: ExitStack, peers: int) -> System:
    os.environ["ZLB_STATE_DIR"] = stack.enter_context(tempfile.TemporaryDirectory())
    endpoints = [
        stack.enter_context(start_peer("--slots", "1", "--listen", "tcp://127.0.0.1:*")) for _ in range(peers)
    ]
    grid = stack.enter_context(zlb.Grid(*endpoints) if peers else zlb.Grid(2))
    return System(
        grid.submit, lambda function, items: list(grid.map(function, items)), lambda value, _: grid.put(value)
    )


def open_pool(stack: ExitStack) -> System:
    from concurrent.futures import ProcessPoolExecutor

    pool = stack.enter_context(ProcessPoolExecutor(2))
    return System(
        pool.submit,
        lambda function, items: list(pool.map(function, items, chunksize=1 + (len(items) - 1) // CHUNKS)),
        lambda value, _: value,
    )


def open_dask(stack: ExitStack) -> System:
    from distributed import Client

    warnings.filterwarnings("ignore", "Sending large graph")  # `put_argument_MB_s` follows its advice
    client = stack.enter_context(
        Client(n_workers=2, threads_per_worker=1, dashboard_address=None, host="127.0.0.1")
    )
    return System(
        partial(client.submit, pure=False),
        lambda function, items: client.gather(client.map(function, items, pure=False)),
        lambda value, to_all: client.scatter(value, broadcast=to_all, hash=False),
    )


def open_ray(stack: ExitStack) -> System:
    ray = stack.enter_context(start_ray(2))
    remote = {function: ray.remote(function).remote for function in (noop, noop_all, burn, pick, ones)}
    return System(
        lambda function, *arguments: remote[function](*arguments),
        lambda function, items: ray.get(list(map(remote[function], items))),
        lambda value, _: ray.put(value),
        ray.get,
    )


SYSTEMS: dict[str, Callable[[ExitStack], System]] = {
    "zlb": partial(open_zlb, peers=2),
    "dask": open_dask,
    "ray": open_ray,
    "zlb-local": partial(open_zlb, peers=0),
    "pool": open_pool,
}


def time_once(action: Callable[..., object], *arguments: object) -> float:
    start = time.perf_counter()
    action(*arguments)
    return time.perf_counter() - start


def repeat_for(seconds: float, sample: Callable[[], float]) -> float:
    """Return the median of samples that add up to `seconds`, after a warm-up of half that time."""
    for length in (seconds / 2, seconds):
        samples, left = [], length
        while left > 0:
            samples.append(sample())
            left -= samples[-1]
    return statistics.median(samples)


def measure(name: str, system: System, seconds: float) -> dict[str, float]:
    submit, map_all, put, result = system
    map_all(burn, [0.05] * 20)
    items, submits, burns = range(200_000), 300 if name == "dask" else 2_000, 2 * math.ceil(100 * seconds)
    chunks = [items[start::CHUNKS] for start in range(CHUNKS)]
    mapped = (noop_all, chunks) if name in ("dask", "ray") else (noop, items)

    def timed(action: Callable[[], object]) -> float:
        return repeat_for(seconds, partial(time_once, action))

    figures = {
        "round_trip_ms": 1e3 * timed(lambda: result(submit(noop, 1))),
        "submits_per_s": submits
        / timed(lambda: list(map(result, [submit(noop, n) for n in range(submits)]))),
        "map_per_s": len(items) / timed(lambda: map_all(*mapped)),
        "efficiency_10ms": burns * 0.01 / 2 / timed(lambda: map_all(burn, [0.01] * burns)),
    }
    if name == "pool":  # it cannot share data
        return figures

    def timed_with_array(action: Callable[[Any], object]) -> float:
        return repeat_for(seconds, lambda: time_once(action, np.random.default_rng().random(FLOATS)))

    def use_table(calls: int, array: Any) -> object:
        table = put(array, calls > 1)
        return list(map(result, [submit(pick, table, n) for n in range(calls)]))

    return figures | {
        "argument_MB_s": 100 / timed_with_array(lambda array: result(submit(pick, array, 0))),
        "put_argument_MB_s": 100 / timed_with_array(partial(use_table, 1)),
        "result_MB_s": 100 / timed(lambda: result(submit(ones, FLOATS))),
        "table_20_calls_s": timed_with_array(partial(use_table, 20)),
    }


@click.command(help=__doc__)
@click.argument("names", nargs=-1, type=click.Choice(list(SYSTEMS)))
@common.options(rounds=3, seconds=1.0, of="The least length of one measurement.")
@click.option("--child", is_flag=True, hidden=True)
def main(names: Sequence[str], rounds: int, seconds: float, save: bool, child: bool) -> None:
    if child:
        with ExitStack() as stack:
            print(json.dumps(measure(names[0], SYSTEMS[names[0]](stack), seconds)))
        return
    names = names or [name for name in SYSTEMS if name not in ("dask", "ray") or find_spec(name)]
    measured: dict[str, list[dict[str, float]]] = {name: [] for name in names}
    for name in [*names] * rounds:
        output = subprocess.check_output([sys.executable, __file__, "--child", f"--seconds={seconds}", name])
        measured[name].append(json.loads(output.splitlines()[-1]))
    results = {
        name: {key: spread["median"] for key, spread in figures.items()}
        for name, figures in common.summarize_rounds(measured).items()
    }
    rows = (
        [
            key,
            *(
                f"{float(f'{figures[key]:.3g}'):,.8g}" if key in figures else ""
                for figures in results.values()
            ),
        ]
        for key in max(results.values(), key=len)
    )
    common.print_table(["", *results], rows)
    for key, ours, rival in RATIOS:
        if ours in results and rival in results:
            print(f"{key}: {ours} / {rival} = {results[ours][key] / results[rival][key]:.2f}")
    if save:
        common.record("remote_calls", {"seconds": seconds}, {"rounds": measured})


if __name__ == "__main__":
    main()
