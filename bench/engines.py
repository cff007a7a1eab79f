"""zlb on two Dask workers with one thread each: the traffic of files and `put`, and the rates of calls and searches.

Each worker has a store of its own, as on separate machines. Rates are ratios within one round: to Dask's own `map`, to
a local search, and to the previous release on a cluster of that release.
"""

import json
import os
import re
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from importlib.util import find_spec
from pathlib import Path
from typing import NamedTuple

import click
from support import common

# mypy takes the folder of that name for the module.
from tests.compat.releases import CURRENT, PREVIOUS, check_out  # type: ignore[attr-defined]
from zlb.drivers.extras import describe_missing

WORKERS = 2
FILES = 20
PUT_BYTES = 8_000_000
PROGRAM = """\
import distributed, json, os, socket, sys, time, psutil, zlb
from pathlib import Path
task, scheduler_file, amount = sys.argv[1], sys.argv[2], float(sys.argv[3])
client = distributed.Client(scheduler_file=scheduler_file)
client.wait_for_workers(2)
engine = "dask:" + client.scheduler.address

def burn(seconds):
    end = time.thread_time() + seconds
    while time.thread_time() < end:
        pass

def count_received():  # tcpi_bytes_received of the connections, which Dask keeps open
    total = 0
    for connection in psutil.Process().net_connections("tcp"):
        with socket.fromfd(connection.fd, socket.AF_INET, socket.SOCK_STREAM) as copy:
            total += int.from_bytes(copy.getsockopt(6, socket.TCP_INFO, 136)[128:], sys.byteorder)
    return total

def measure_rate(run, count):
    run(4)
    began = time.perf_counter()
    run(count)
    return count / (time.perf_counter() - began)

if task == "files":
    with zlb.Grid(engine=engine, project=True) as grid:
        list(grid.map(lambda n: len(Path(f"{n % 20}.dat").read_bytes()), range(int(amount))))
    answer = max(client.run(count_received).values())
elif task == "put":
    with zlb.Grid(engine=engine) as grid:
        table = grid.put(os.urandom(int(amount)))
        list(grid.map(lambda data, seconds: burn(seconds), [table] * 30, [0.1] * 30))
    answer = max(client.run(count_received).values())
elif task == "dask":
    answer = measure_rate(lambda n: client.gather(client.map(burn, [0.1] * n, pure=False)), 4 + int(20 * amount))
elif task == "project":
    with zlb.Grid(engine=engine, project=True) as grid:
        answer = measure_rate(lambda n: list(grid.map(burn, [0.1] * n)), 4 + int(20 * amount))
elif task == "plain":
    import model
    model.RATE = 2
    with zlb.Grid(engine=engine) as grid:
        submit_all = lambda n: [future.result() for future in [grid.submit(model.scale, i) for i in range(n)]]
        answer = measure_rate(submit_all, 4 + int(60 * amount))
else:
    with zlb.Grid(engine=engine) if task == "search" else zlb.Grid(2) as grid:
        search = lambda count: grid.search("sha256", range(count), difficulty=60, until="all").result()
        search(1 << 24)
        answer = measure_rate(search, int(amount))
print(json.dumps(answer))
"""


class DaskCluster(NamedTuple):
    """A running cluster, and the environment of the programs that use it."""

    scheduler_pid: int
    scheduler_file: Path
    environment: dict[str, str]

    def run(self, task: str, amount: float) -> float:
        words = [sys.executable, "-P", "-c", PROGRAM, task, str(self.scheduler_file), str(amount)]
        ended = subprocess.run(words, env=self.environment, cwd="project", capture_output=True, check=False)
        if ended.returncode:
            raise click.ClickException(ended.stderr.decode())
        return float(json.loads(ended.stdout))


@contextmanager
def start_cluster(release: str = CURRENT) -> Iterator[DaskCluster]:
    top = Path.cwd()
    project = top / "project"
    project.mkdir(exist_ok=True)
    (project / "model.py").write_text("RATE = 1\ndef scale(x):\n    return RATE * x\n")
    file = top / f"scheduler-{release}.json"
    environment = os.environ | {"PYTHONPATH": f"{check_out(release, top)}{os.pathsep}{project}"}
    local = (
        f"--scheduler-file={file}",
        "--host=127.0.0.1",
        "--no-dashboard",
        "--dashboard-address=127.0.0.1:0",
    )
    with ExitStack() as stack:

        def start(name: str, program: str, *options: str) -> int:
            words = [sys.executable, "-P", "-m", f"distributed.cli.dask_{program}", *local, *options]
            variables = environment | {"ZLB_STORE_DIR": str(top / f"store-{name}")}
            process = subprocess.Popen(words, env=variables, cwd=project, stderr=subprocess.DEVNULL)
            stack.enter_context(process)
            stack.callback(process.kill)
            return process.pid

        scheduler = start("scheduler", "scheduler", "--port=0")
        for number in range(WORKERS):
            start(str(number), "worker", "--nthreads=1", "--no-nanny")
        yield DaskCluster(scheduler, file, environment | {"ZLB_STORE_DIR": str(top / "store")})


def read_memory_mb(pid: int, field: str) -> float:
    return int(re.findall(rf"{field}:\s*(\d+)", Path(f"/proc/{pid}/status").read_text())[0]) * 1024 / 1e6


def measure_files(items: int, megabytes: int) -> dict[str, float]:
    with start_cluster() as cluster:
        for number in range(FILES):
            Path(f"project/{number}.dat").write_bytes(os.urandom(megabytes * 10**6 // FILES))
        cluster.run("dask", 0)
        before = read_memory_mb(cluster.scheduler_pid, "VmRSS")
        received = cluster.run("files", items)
        growth = read_memory_mb(cluster.scheduler_pid, "VmHWM") - before
    return {
        "a worker receives, of the project": received / megabytes / 1e6,
        "the scheduler grows, MB": growth,
    }


def measure_put() -> dict[str, float]:
    with start_cluster() as cluster:
        return {
            "a worker receives, of a put of 8 MB in a map of 30": cluster.run("put", PUT_BYTES) / PUT_BYTES
        }


def measure_project(seconds: float) -> dict[str, float]:
    with start_cluster() as cluster:
        ratio = cluster.run("project", seconds) / cluster.run("dask", seconds)
    return {"calls of 100 ms with a project, of Dask's map": ratio}


def measure_search(seconds: float) -> dict[str, float]:
    with start_cluster() as cluster:
        count = max(1 << 20, 2 * seconds * cluster.run("local", 1 << 27))
        ratio = cluster.run("search", count) / cluster.run("local", count)
    return {"a search, of the local rate": ratio}


def measure_plain(seconds: float) -> dict[str, float]:
    """The releases take turns, because the machine's speed drifts."""
    rates = dict.fromkeys((CURRENT, PREVIOUS), 0.0)
    with start_cluster() as current, start_cluster(PREVIOUS) as earlier:
        clusters = {CURRENT: current, PREVIOUS: earlier}
        for release in (CURRENT, PREVIOUS, PREVIOUS, CURRENT):
            rates[release] += clusters[release].run("plain", seconds / 2)
    return {"submits without a project, of the previous release": rates[CURRENT] / rates[PREVIOUS]}


@click.command(help=__doc__)
@click.argument("parts", nargs=-1, type=click.Choice(["files", "put", "project", "search", "plain"]))
@click.option("--items", default=200, show_default=True, help="Of the part `files`.")
@click.option("--megabytes", default=100, show_default=True, help="Of its project.")
@common.options(rounds=3, seconds=10, of="Of each measurement of calls. A search takes twice as long.")
def main(parts: tuple[str, ...], items: int, megabytes: int, rounds: int, seconds: float, save: bool) -> None:
    if find_spec("distributed") is None:
        raise click.ClickException(describe_missing("test-engines", "distributed"))
    measures: dict[str, Callable[[], dict[str, float]]] = {
        "files": partial(measure_files, items, megabytes),
        "put": measure_put,
        "project": partial(measure_project, seconds),
        "search": partial(measure_search, seconds),
        "plain": partial(measure_plain, seconds),
    }
    found = common.measure_parts(measures, parts, rounds)
    common.print_figures(found)
    if save:
        common.record("engines", {"items": items, "megabytes": megabytes, "seconds": seconds}, found)


if __name__ == "__main__":
    main()
