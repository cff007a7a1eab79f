"""What overnight runs cost: `zlb run` beside GNU parallel and HyperQueue, checkpoints, and large files.

All use two slots: local processes, or two one-slot peers over loopback TCP. Commands are timed as whole processes.
"""

import os
import shutil
import socket
import subprocess
import sys
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path

import click
import numpy as np
import psutil
from remote_calls import burn, start_peer
from support import common

import zlb

MB = 1_000_000
PEAK = "print(open('/proc/self/status').read().partition('VmHWM:')[2].split()[0])"
"""Prints kB. `ru_maxrss` would include the memory of the parent at the time of the fork."""
RESUME = f"""import sys, zlb
assert sum(1 for _ in zlb.Grid(2).map(str, range(int(sys.argv[1])), checkpoint="resume.db")) == int(sys.argv[1])
{PEAK}"""
SEND_FILE = f"""import os, sys, time, zlb
with zlb.Grid(sys.argv[1]) as grid:
    grid.submit(abs, 0).result()
    began = time.perf_counter()
    print(grid.submit(os.path.getsize, zlb.File("large")).result() / (time.perf_counter() - began))
{PEAK}"""
PRINT = """import resource, subprocess, sys
with subprocess.Popen(sys.argv[2:], stdout=subprocess.PIPE) as run:
    assert sum(map(len, iter(lambda: run.stdout.read(1 << 16), b""))) == int(sys.argv[1])
print(resource.getrusage(resource.RUSAGE_CHILDREN).ru_maxrss)"""
HYPERQUEUE = """import sys
from hyperqueue import Job, LocalCluster
from hyperqueue.cluster import WorkerConfig
with LocalCluster(worker_config=WorkerConfig(cores=2)) as cluster:
    client, job = cluster.client(), Job()
    for line in sys.stdin:
        job.program(["true", line.strip()], stdout=None, stderr=None)
    client.wait_for_jobs([client.submit(job)])"""
"""Unlike the others, it discards the output: by default it would write two files for each task."""


def run_python(source: str, *arguments: object) -> list[float]:
    output = subprocess.check_output([sys.executable, "-c", source, *map(str, arguments)])
    return list(map(float, output.split()))


@contextmanager
def start_peers(count: int, python: str = sys.executable) -> Iterator[list[str]]:
    with ExitStack() as stack:
        yield [
            stack.enter_context(start_peer("--slots", "1", "--listen", "tcp://127.0.0.1:*", python=python))
            for _ in range(count)
        ]


def measure_commands(count: int, other: Path | None, hyperqueue: str) -> dict[str, float]:
    lines = "".join(f"{number}\n" for number in range(count)).encode()

    def rate(*command: str) -> float:
        return count / common.time_call(
            partial(subprocess.run, command, input=lines, check=True, capture_output=True)
        )

    def rate_zlb(python: str) -> dict[str, float]:
        run = python, "-m", "zlb", "run"
        local = rate(*run, "-j2", "true")
        with start_peers(2, python) as (first, second):
            return {"local": local, "two peers": rate(*run, "--peer", first, "--peer", second, "true")}

    ours = rate_zlb(sys.executable)
    figures = {f"zlb run, {where}, items/s": value for where, value in ours.items()}
    for where, value in rate_zlb(str(other / ".venv/bin/python")).items() if other else ():
        figures[f"other checkout, {where}, items/s"] = value
        figures[f"zlb run / other checkout, {where}"] = ours[where] / value
    figures["xargs -P2, items/s"] = rate("xargs", "-P2", "-n1", "true")
    rivals = {}
    if shutil.which("parallel"):
        rivals["GNU parallel"] = rate("parallel", "--will-cite", "-j2", "true")
    if why := explain_no_hyperqueue(hyperqueue):
        click.echo(f"HyperQueue is left out: {why}", err=True)
    else:
        rivals["HyperQueue"] = rate(hyperqueue, "-c", HYPERQUEUE)
    for name, rival in rivals.items():
        figures[f"{name}, items/s"] = rival
        figures |= {f"zlb run, {where} / {name}": value / rival for where, value in ours.items()}
    return figures


def explain_no_hyperqueue(python: str) -> str:
    if subprocess.run([python, "-c", "import hyperqueue"], capture_output=True, check=False).returncode:
        return "pip install hyperqueue, or pass --hyperqueue"
    try:
        socket.gethostbyname(socket.gethostname())
    except OSError:
        return "its worker needs a host name that resolves"
    return ""


def measure_output(size: int) -> dict[str, float]:
    """Of the submitter and its workers, the largest counts."""
    run = sys.executable, "-m", "zlb", "run", "--quiet"
    command = "head -c {} /dev/zero", ":::", str(size)
    with start_peers(1) as (endpoint,):
        places = {"local": ("--local",), "on a peer": ("--peer", endpoint)}
        return {
            f"{size // MB} MB of stdout, {where}, peak MB": run_python(PRINT, size, *run, *place, *command)[0]
            / 1000
            for where, place in places.items()
        }


def measure_reference(size: int) -> dict[str, float]:
    """Counts the bytes on the loopback interface, so nothing else should use that."""
    np.random.default_rng(1).integers(0, 256, size, np.uint8).tofile("reference")
    figures = {}
    with start_peers(1) as (endpoint,):
        run = sys.executable, "-m", "zlb", "run", "--peer", endpoint, "--send", "reference"
        for which in ("first", "second"):
            before = psutil.net_io_counters(pernic=True)["lo"].bytes_sent
            subprocess.run([*run, "wc -c < reference # {}", ":::", "a"], check=True, capture_output=True)
            sent = psutil.net_io_counters(pernic=True)["lo"].bytes_sent - before
            figures[f"{size // MB} MB reference, {which} run, % sent"] = 100 * sent / size
    return figures


def measure_checkpoint(seconds: float, results: int) -> dict[str, float]:
    items = [0.01 + number * 1e-9 for number in range(max(2, int(seconds * 200)))]
    with zlb.Grid(2) as grid:
        list(grid.map(burn, items[:20], checkpoint="warm.db"))
        plain, stored = (
            common.time_call(lambda path=path: list(grid.map(burn, items, checkpoint=path)))  # type: ignore[misc]
            for path in (None, "sweep.db")
        )
    figures = {"10 ms calls, time with a checkpoint / without": stored / plain}
    for count in (results // 10, results):
        run_python(RESUME, count)
        began = time.perf_counter()
        figures[f"resuming {count:,} results, peak MB"] = run_python(RESUME, count)[0] / 1000
        figures[f"resuming {count:,} results, s"] = time.perf_counter() - began
    return figures


def measure_file(size: int) -> dict[str, float]:
    data = np.random.default_rng(1).integers(0, 256, size, np.uint8)
    data.tofile("large")
    os.sync()
    with start_peers(1) as (endpoint,):
        (peer,) = psutil.Process().children()
        file_rate, submitter_kb = run_python(SEND_FILE, endpoint)
        peer_kb = int(Path(f"/proc/{peer.pid}/status").read_text().partition("VmHWM:")[2].split()[0])
        with zlb.Grid(endpoint) as grid:
            grid.submit(len, data[:1]).result()
            argument_rate = size / common.time_call(lambda: grid.submit(len, data).result())
    return {
        "input file, MB/s": file_rate / MB,
        "input file / array argument": file_rate / argument_rate,
        "input file, submitter's peak MB": submitter_kb / 1000,
        "input file, peer's peak MB": peer_kb / 1000,
    }


@click.command(help=__doc__)
@common.options(3, 5.0, "How long each map of 10 ms calls takes.")
@click.argument(
    "parts", nargs=-1, type=click.Choice(["commands", "checkpoint", "file", "output", "reference"])
)
@click.option("--items", default=5_000, show_default=True, help="Commands to run.")
@click.option("--results", default=1_000_000, show_default=True, help="Results to resume.")
@click.option(
    "--megabytes",
    default=2_000,
    show_default=True,
    help="The size of the input file. Stdout has a fifth of it, and the reference a quarter.",
)
@click.option(
    "--against",
    type=click.Path(exists=True, file_okay=False, resolve_path=True, path_type=Path),
    help="Another checkout, with a .venv, whose commands to time too.",
)
@click.option(
    "--hyperqueue", default=sys.executable, metavar="PYTHON", help="A Python that has this package."
)
def main(
    rounds: int,
    seconds: float,
    save: bool,
    parts: Sequence[str],
    items: int,
    results: int,
    megabytes: int,
    against: Path | None,
    hyperqueue: str,
) -> None:
    measures = {
        "commands": partial(measure_commands, items, against, hyperqueue),
        "checkpoint": partial(measure_checkpoint, seconds, results),
        "file": partial(measure_file, megabytes * MB),
        "output": partial(measure_output, megabytes * MB // 5),
        "reference": partial(measure_reference, megabytes * MB // 4),
    }
    found = common.measure_parts(measures, parts, rounds)
    common.print_figures(found)
    if save:
        common.record("overnight", {"items": items, "results": results, "megabytes": megabytes}, found)


if __name__ == "__main__":
    main()
