"""Python calls on two one-slot peers over loopback TCP, beside Dask, Ray and `ProcessPoolExecutor`.

Each system has two workers and is used as its manual recommends. Ray's workers share a node, and so their memory.
"""

from __future__ import annotations

import json
import os
import re
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from functools import partial
from importlib.util import find_spec
from pathlib import Path
from typing import Any, NamedTuple

import click
import common
import numpy as np

import zlb

FLOATS = 12_500_000
"""100 MB."""
RATIOS = (
    ("round_trip_ms", "zlb", "ray"),
    ("submits_per_s", "zlb", "ray"),
    ("argument_MB_s", "zlb", "dask"),
    ("result_MB_s", "zlb", "dask"),
    ("table_20_calls_s", "zlb", "dask"),
    ("submits_per_s", "zlb-local", "pool"),
    ("map_per_s", "zlb-local", "pool"),
)


def noop(value: Any) -> Any:
    return value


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
    put: Callable[[Any], Any]
    result: Callable[[Any], Any] = lambda future: future.result()


@contextmanager
def start_peer(*options: str) -> Iterator[str]:
    """Yield its endpoint, once it has measured its hash rate and is idle."""
    nice = str(max(0, os.nice(0)))
    command = [sys.executable, "-u", "-m", "zlb", "peer", "--nice", nice, *options]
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
    return System(grid.submit, lambda function, items: list(grid.map(function, items)), grid.put)


def open_pool(stack: ExitStack) -> System:
    from concurrent.futures import ProcessPoolExecutor

    pool = stack.enter_context(ProcessPoolExecutor(2))
    return System(
        pool.submit, lambda function, items: list(pool.map(function, items, chunksize=len(items) // 8)), noop
    )


def open_dask(stack: ExitStack) -> System:
    from distributed import Client

    client = stack.enter_context(
        Client(n_workers=2, threads_per_worker=1, dashboard_address=None, host="127.0.0.1")
    )
    return System(
        partial(client.submit, pure=False),
        lambda function, items: client.gather(client.map(function, items, pure=False)),
        partial(client.scatter, broadcast=True, hash=False),
    )


def open_ray(stack: ExitStack) -> System:
    home = stack.enter_context(tempfile.TemporaryDirectory(ignore_cleanup_errors=True))
    # Without this file, Ray queries cloud metadata services, even when usage statistics are off.
    Path(home, "ray_bootstrap_config.yaml").write_text("provider: {type: local}\n")
    os.environ.update(HOME=home, RAY_USAGE_STATS_ENABLED="0")
    os.environ["RAY_ENABLE_WINDOWS_OR_OSX_CLUSTER"] = "0"  # loopback only
    import ray

    ray.init(num_cpus=2, include_dashboard=False, _node_ip_address="127.0.0.1", log_to_driver=False)
    stack.callback(ray.shutdown)
    remote = {function: ray.remote(function).remote for function in (noop, burn, pick, ones)}
    return System(
        lambda function, *arguments: remote[function](*arguments),
        lambda function, items: ray.get(list(map(remote[function], items))),
        ray.put,
        ray.get,
    )


SYSTEMS: dict[str, Callable[[ExitStack], System]] = {
    "zlb": partial(open_zlb, peers=2),
    "dask": open_dask,
    "ray": open_ray,
    "zlb-local": partial(open_zlb, peers=0),
    "pool": open_pool,
}


def timed(action: Callable[[], object], rounds: int = 3) -> float:
    times = []
    for _ in range(rounds):
        start = time.perf_counter()
        action()
        times.append(time.perf_counter() - start)
    return statistics.median(times)


def measure(name: str, system: System) -> dict[str, float]:
    submit, map_all, put, result = system
    map_all(burn, [0.05] * 20)
    items, submits = {"dask": (300, 300), "ray": (1_000, 1_000)}.get(name, (200_000, 2_000))
    figures = {
        "round_trip_ms": 1e3 * timed(lambda: result(submit(noop, 1)), 100),
        "submits_per_s": submits
        / timed(lambda: list(map(result, [submit(noop, n) for n in range(submits)]))),
        "map_per_s": items / timed(lambda: map_all(noop, range(items))),
        "efficiency_10ms": 1 / timed(lambda: map_all(burn, [0.01] * 200)),
    }
    if name == "pool":  # it cannot share data
        return figures
    arrays = [np.random.default_rng(seed).random(FLOATS) for seed in range(6)]

    def use_table() -> object:
        table = put(arrays.pop())
        return list(map(result, [submit(pick, table, n) for n in range(20)]))

    return figures | {
        "argument_MB_s": 100 / timed(lambda: result(submit(pick, arrays.pop(), 0))),
        "result_MB_s": 100 / timed(lambda: result(submit(ones, FLOATS))),
        "table_20_calls_s": timed(use_table),
    }


@click.command(help=__doc__)
@click.argument("names", nargs=-1, type=click.Choice(list(SYSTEMS)))
@click.option("--no-save", is_flag=True, help="Do not record the results.")
@click.option("--child", is_flag=True, hidden=True)
def main(names: Sequence[str], no_save: bool, child: bool) -> None:
    if child:
        with ExitStack() as stack:
            print(json.dumps(measure(names[0], SYSTEMS[names[0]](stack))))
        return
    results = {
        name: json.loads(
            subprocess.check_output([sys.executable, __file__, "--child", name]).splitlines()[-1]
        )
        for name in names or [name for name in SYSTEMS if name not in ("dask", "ray") or find_spec(name)]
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
    if not no_save:
        common.record("remote_calls", {}, results)


if __name__ == "__main__":
    main()
