"""Measures a detached kernel file on a tracker and two peers of one slot: its rate, and what it accumulates."""

import json
import os
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from unittest.mock import patch

import click
import psutil

from tests.support.ports import free_ports
from zlb.core.errors import ExitCode
from zlb.core.held_searches import name_folder
from zlb.core.ids import Endpoint
from zlb.jobs.folder import JobFolder
from zlb.membership.grid_owner import create_grid

ZLB = sys.executable, "-P", "-m", "zlb"
PEERS = 2
SOURCE = """
import hashlib, zlb
@zlb.kernel
def puzzle(n):
    return hashlib.sha256(str(n).encode()).hexdigest().startswith("0000000")
"""
SINGLE_LEASES = """
import sys
if "zlb.sent.held.runner" in sys.orig_argv:
    from unittest.mock import patch
    patch("zlb.protocols.search.worker.work_queue.WorkQueue._take_neighbours", lambda *_: None).start()
"""
"""A `sitecustomize.py`. Without it, the keeper would join hundreds of short subjobs into one slice."""
SEARCH = "submit", "--algo=puzzle.py", "--all", "--quiet", "--json"
WARM_UP_S = 5
"""By then, the peers have the compiled kernel in their cache."""
WARM_SHARE = 0.02
"""Growth is counted from this share of the slices, when all processes have loaded their code."""


def compare_rates(seconds: float) -> dict[str, float]:
    """Both searches test the same integers. Each is timed from the start of its first command."""
    with _start_servers() as (tracker, _):
        _run_attached(tracker, min(WARM_UP_S, seconds))
        size = _run_attached(tracker, seconds)
        began = time.perf_counter()
        _run(*SEARCH, f"--range=:{size}", tracker)
        attached_s = time.perf_counter() - began
        began = time.perf_counter()
        _run(*SEARCH, f"--range=:{size}", "--detach", tracker)
        _run("wait", "--json", tracker)
        detached_s = time.perf_counter() - began
    return {"detached: rate / the attached rate": attached_s / detached_s, "attached: s": attached_s}


def measure_growth(slices: int) -> dict[str, float]:
    """Return the most by which the tracker, the keeper and their files have grown, with one integer in each slice."""
    Path("sitecustomize.py").write_text(SINGLE_LEASES)
    paths = os.pathsep.join(filter(None, [os.getcwd(), os.environ.get("PYTHONPATH")]))
    with patch.dict(os.environ, PYTHONPATH=paths), _start_servers() as (tracker, servers):
        accepted = _run(*SEARCH, f"--range=:{2 * slices + 10**5}", "--chunk=1", "--detach", tracker)
        samples: list[tuple[int, int]] = []
        done = 0
        while done < slices:
            time.sleep(min(10, slices / 1000))
            status = json.loads(_run("status", "--json", tracker))
            if status["status"] != "running":
                raise click.ClickException(f"the search has ended early: {status}")
            done = int(status["done"])
            if done >= WARM_SHARE * slices:
                if not samples:
                    servers.append(_find_runner(json.loads(accepted)["job"]))
                samples.append((_measure_memory(servers), _measure_disk()))
        _run("cancel", tracker)
    memory, disk = zip(*samples, strict=True)
    return {
        f"growth in {slices:,} slices, memory: MB": (max(memory) - memory[0]) / 1e6,
        f"growth in {slices:,} slices, disk: MB": (max(disk) - disk[0]) / 1e6,
    }


@contextmanager
def _start_servers() -> Iterator[tuple[str, list[psutil.Process]]]:
    """Yield the option that names the tracker, and the servers. Their state lies in the current directory."""
    Path("puzzle.py").write_text(SOURCE)
    first, *others = (f"tcp://127.0.0.1:{port}" for port in free_ports(1 + PEERS))
    create_grid(Path.cwd(), Endpoint(others[0]), None, "bench", is_open=False)
    tracker = f"--tracker={first}"
    with ExitStack() as stack:
        servers = [stack.enter_context(_serve("leads", "tracker", f"--listen={first}"))]
        for endpoint in others:
            peer = _serve("enrolled", "peer", f"--listen={endpoint}", "--slots=1", tracker)
            servers.append(stack.enter_context(peer))
        yield tracker, servers


@contextmanager
def _serve(ready: str, *arguments: str) -> Iterator[psutil.Process]:
    log = Path(f"{len(os.listdir())}.log")
    with (
        log.open("w") as output,
        subprocess.Popen([*ZLB, *arguments], stdout=output, stderr=output) as process,
    ):
        try:
            while ready not in (said := log.read_text()):
                if process.poll() is not None:
                    raise click.ClickException(f"zlb {arguments[0]} has ended: {said}")
                time.sleep(0.1)
            yield psutil.Process(process.pid)
        finally:
            process.terminate()


def _run(*arguments: str) -> str:
    ended = subprocess.run([*ZLB, *arguments], capture_output=True, text=True, check=False)
    if ended.returncode not in (ExitCode.FOUND, ExitCode.EXHAUSTED, ExitCode.TIMEOUT):
        raise click.ClickException(f"zlb {arguments[0]} has failed: {ended.stderr}")
    return ended.stdout


def _run_attached(tracker: str, seconds: float) -> int:
    """Return how many integers it has tested in that time, and at least one."""
    events = _run(*SEARCH, "--range=:2**62", f"--timeout={seconds}s", tracker).splitlines()
    return max(1, int(json.loads(events[-1])["tested"]))


def _find_runner(search: str) -> psutil.Process:
    """Both peers start one, because they share a state directory. Only the one that holds the search has threads."""
    words = {"zlb.sent.held.runner", str(JobFolder.locate(Path.cwd(), name_folder(search)).path)}
    processes = psutil.process_iter(["cmdline", "num_threads"])
    runners = [process for process in processes if words <= set(process.info["cmdline"] or ())]
    return max(runners, key=lambda process: process.info["num_threads"])


def _measure_memory(processes: list[psutil.Process]) -> int:
    """Leave out mapped files, whose pages the system may drop at any time."""
    return sum(memory.rss - memory.shared for memory in (process.memory_info() for process in processes))


def _measure_disk() -> int:
    listing = subprocess.run(
        ["du", "-sb", "."], capture_output=True, text=True, check=False
    )  # files come and go
    return int(listing.stdout.split()[0])
