"""Times ordinary uses of zlb beside what a user would otherwise write, and sorts them by the gap.

Each pair of programs runs on a small and a large input. A figure is the CPU time of all processes, servers included.
The gap is the ratio of what the large input adds, so it leaves out the start. The two programs must print the same.
"""

import ctypes
import os
import re
import shutil
import socket
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack, chdir, contextmanager, suppress
from pathlib import Path
from typing import NamedTuple

import click
import psutil
from support import common
from support.grids import running_peers
from support.sweep_cases import CASES, KERNELS, Case

PR_SET_CHILD_SUBREAPER = 36
LEAST_S = 0.005
"""A difference of CPU times counts as at least this. Less is noise."""


class Cost(NamedTuple):
    """What one program has taken. The peak is that of its largest process."""

    cpu_s: float
    elapsed_s: float
    peak_mb: float


def count_cpu_s() -> float:
    """Return the CPU time of all processes below this one. Those that outlive their parent become its children."""
    total = sum(os.times()[2:4])
    for process in psutil.Process().children(recursive=True):
        with suppress(psutil.NoSuchProcess):
            total += sum(process.cpu_times()[:4])
    return total


def run(program: str, size: int) -> Cost:
    """Run it with its output in the file `out`."""
    if program.startswith("$ "):
        command = ["bash", "-c", f'zlb() {{ "{sys.executable}" -m zlb "$@"; }}; N={size}; {program[2:]}']
    else:
        Path("program.py").write_text(f"N = {size}\n{program}\n")
        command = [sys.executable, "program.py"]
    with open("out", "wb") as out, open("err", "wb") as err:
        before_s, began = count_cpu_s(), time.perf_counter()
        process = subprocess.Popen(command, stdout=out, stderr=err)
        _, status, usage = os.wait4(process.pid, 0)
        process.returncode = os.waitstatus_to_exitcode(status)
        cost = Cost(0, time.perf_counter() - began, usage.ru_maxrss / 1024)
    if process.returncode:
        raise click.ClickException(f"{program}\nhas failed: {Path('err').read_text()[-2000:]}")
    return cost._replace(cpu_s=count_cpu_s() - before_s)


def digest_output(case: Case) -> int:
    """Return a number that depends on the lines, but not on their order. Little memory is used: a child inherits it."""
    with open("out") as out:
        if not case.compared:
            return sum(map(hash, out))
        find = re.compile(case.compared).findall
        return sum(
            sum(map(hash, find(block))) for block in map("".join, iter(lambda: out.readlines(1 << 20), []))
        )


def run_pair(case: Case, size: int) -> tuple[Cost, Cost]:
    costs, outputs = [], set()
    for program in (case.ours, case.rival):
        if case.prepare and (program is case.ours or case.prepare.startswith("$ rm -rf")):
            run(case.prepare, size)
        costs.append(run(program, size))
        outputs.add(digest_output(case))
    if len(outputs) > 1:
        raise click.ClickException(f"{case.name}: the outputs differ for N = {size}")
    return costs[0], costs[1]


def measure(case: Case, share: float) -> dict[str, float]:
    small, rival_small = run_pair(case, case.small)
    large, rival_large = run_pair(case, max(case.small, int(case.large * share)))
    return {
        "gap": max(LEAST_S, large.cpu_s - small.cpu_s) / max(LEAST_S, rival_large.cpu_s - rival_small.cpu_s),
        "small s": small.cpu_s,
        "rival, small s": rival_small.cpu_s,
        "large s": large.cpu_s,
        "rival, large s": rival_large.cpu_s,
        "large CPU ratio": large.cpu_s / max(LEAST_S, rival_large.cpu_s),
        "elapsed ratio": large.elapsed_s / rival_large.elapsed_s,
        "peak MB": large.peak_mb,
        "load": os.getloadavg()[0],
    }


@contextmanager
def serving_files() -> Iterator[str]:
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = free.getsockname()[1]
    command = sys.executable, "-m", "zlb", "files", "serve", "shared", "--listen", f"127.0.0.1:{port}"
    with subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as server:
        try:
            yield f"zlb://127.0.0.1:{port}"  # a client waits for it
        finally:
            server.terminate()


def measure_rounds(case: Case, rounds: int, share: float) -> dict[str, float]:
    """Return the medians. Servers run only for the cases that name them, so that no other case finds them."""
    with ExitStack() as stack:
        stack.enter_context(chdir(stack.enter_context(tempfile.TemporaryDirectory())))
        Path("shared").mkdir()
        Path("kernels.py").write_text(KERNELS)
        Path("third.py").write_text("@zlb.kernel".join(KERNELS.split("@zlb.kernel")[:2]))
        if "PEERS" in case.ours:
            peers = stack.enter_context(running_peers(2, 1, Path(os.environ["ZLB_STATE_DIR"])))
            os.environ["PEERS"] = " ".join(f"--peer {peer.endpoint}" for peer in peers)
        if "FILES" in case.ours:
            os.environ["FILES"] = stack.enter_context(serving_files())
        run_pair(case, case.small)  # fills the caches
        found = [measure(case, share) for _ in range(rounds)]
    return {name: statistics.median(one[name] for one in found) for name in found[0]}


@click.command(help=__doc__)
@click.argument("patterns", nargs=-1)
@common.options(
    rounds=3, seconds=1, of="The large inputs are scaled by this. At 1, most take about a second."
)
def main(patterns: tuple[str, ...], rounds: int, seconds: float, save: bool) -> None:
    ctypes.CDLL(None).prctl(PR_SET_CHILD_SUBREAPER, 1)
    os.environ.pop("PYTHONUNBUFFERED", None)
    cases = [case for case in CASES if re.search("|".join(patterns), case.name)]
    found = {}
    for case in cases:
        if case.rival_name == "GNU parallel" and not shutil.which("parallel"):
            continue
        with tempfile.TemporaryDirectory() as kernels:
            os.environ["ZLB_KERNEL_DIR"] = kernels
            found[f"{case.name} / {case.rival_name}"] = measure_rounds(case, rounds, seconds)
    if not found:
        raise click.UsageError("no case has such a name")
    by_gap = sorted(found.items(), key=lambda item: -item[1]["gap"])
    rows = [(name, *(f"{value:.2f}" for value in figures.values())) for name, figures in by_gap]
    common.print_table(("zlb / rival", *by_gap[0][1]), rows)
    if save:
        common.record("sweep", {"rounds": rounds, "seconds": seconds}, found)


if __name__ == "__main__":
    main()
