"""How long do the smallest program and the smallest command take as whole processes, and how fast is `submit`?

The rivals are `ProcessPoolExecutor` and GNU parallel. All contenders take turns, after one round that fills the caches.
A ratio is the median of the rounds' ratios. CPU time includes the workers. To add another version of zlb:

\b
    mkdir old && git archive COMMIT zlb | tar x -C old && python bench/first_call.py --against old
"""

import os
import resource
import shutil
import statistics
import subprocess
import sys
import tempfile
import time
from collections import defaultdict
from pathlib import Path
from typing import NamedTuple

import click
from support import common

ONE_CALL = """
def echo(x):
    return x

if __name__ == "__main__":
    with Executor() as executor:
        assert executor.submit(echo, 1).result() == 1
"""
SUBMITS = """
import sys, time

def echo(x):
    return x

def submit_many():
    return len([future.result() for future in [executor.submit(echo, n) for n in range(1000)]])

with Executor() as executor:
    submit_many()
    began, cpu_began = time.perf_counter(), time.process_time()
    count = submit_many()
    while time.perf_counter() - began < float(sys.argv[1]):
        count += submit_many()
    print((time.perf_counter() - began) * 1000 / count, (time.process_time() - cpu_began) * 1000 / count)
"""
SCRIPTS = {
    "with_pool.py": "from concurrent.futures import ProcessPoolExecutor as Executor" + ONE_CALL,
    "with_grid.py": "from zlb import Grid as Executor" + ONE_CALL,
    "submits.py": "from zlb import Grid as Executor" + SUBMITS,
}
CHECKOUT = Path(__file__).parent.parent


class Contender(NamedTuple):
    """One command. The first of a subject is the base of its ratios."""

    subject: str
    name: str
    command: tuple[str, ...]
    code: Path = CHECKOUT


def list_contenders(others: tuple[Path, ...], seconds: float) -> list[Contender]:
    python = sys.executable
    versions = {path.name: path for path in others} | {"this zlb": CHECKOUT}
    found = [Contender("one call", "ProcessPoolExecutor", (python, "with_pool.py"))]
    for name, code in versions.items():
        found.append(Contender("one call", name, (python, "with_grid.py"), code))
    if shutil.which("parallel"):
        found.append(Contender("one command", "GNU parallel", ("parallel", "true", ":::", "1")))
    for name, code in versions.items():
        if (code / "zlb/cli/commands/run.py").exists():
            found.append(
                Contender("one command", name, (python, "-m", "zlb", "run", "true", ":::", "1"), code)
            )
    for name, code in versions.items():
        found.append(Contender("1,000 submits", name, (python, "submits.py", str(seconds)), code))
    return found


def measure(contender: Contender, directory: Path) -> list[float]:
    """Return the wall time and the CPU time. The script for `submit` prints its own, without the workers' CPU."""
    environment = {
        name: value for name, value in os.environ.items() if not name.startswith(("ZLB_", "PYTHON"))
    }
    environment["ZLB_STORE_DIR"] = os.environ["ZLB_STORE_DIR"]
    environment["PYTHONPATH"] = str(contender.code.absolute())
    environment["ZLB_STATE_DIR"] = str(directory / f"state of {contender.name}")
    cpu_before = sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2])
    began = time.perf_counter()
    done = subprocess.run(contender.command, cwd=directory, env=environment, capture_output=True, check=False)
    wall_s = time.perf_counter() - began
    if done.returncode:
        raise RuntimeError(f"{contender}: {done.stderr.decode()}")
    if done.stdout:
        return list(map(float, done.stdout.split()))
    return [wall_s, sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2]) - cpu_before]


def describe(times: list[float], base_times: list[float]) -> tuple[str, str]:
    ratio = common.median_spread([own / base for own, base in zip(times, base_times, strict=True)])
    return (
        f"{statistics.median(times):.3f} s",
        f"{ratio['median']:.2f} ({ratio['min']:.2f} - {ratio['max']:.2f})",
    )


@click.command(help=__doc__)
@common.options(rounds=7, seconds=0.3, of="For which calls are submitted.")
@click.option(
    "--against",
    multiple=True,
    type=click.Path(exists=True, file_okay=False, path_type=Path),
    help="A directory with another version's package zlb.",
)
def main(rounds: int, seconds: float, save: bool, against: tuple[Path, ...]) -> None:
    for path in against:
        if not (path / "zlb/__init__.py").exists():
            raise click.UsageError(f"{path} has no package zlb")
    contenders = list_contenders(against, seconds)
    wall: dict[Contender, list[float]] = defaultdict(list)
    cpu: dict[Contender, list[float]] = defaultdict(list)
    with tempfile.TemporaryDirectory() as directory:
        for name, text in SCRIPTS.items():
            Path(directory, name).write_text(text)
        for contender in contenders:
            measure(contender, Path(directory))
        for contender in contenders * rounds:
            wall_s, cpu_s = measure(contender, Path(directory))
            wall[contender].append(wall_s)
            cpu[contender].append(cpu_s)
    rows = []
    results = {}
    for contender in contenders:
        base = next(other for other in contenders if other.subject == contender.subject)
        title = f"{contender.subject}: {contender.name}"
        rows.append((title, *describe(wall[contender], wall[base]), *describe(cpu[contender], cpu[base])))
        results[title] = {"wall_s": wall[contender], "cpu_s": cpu[contender]}
    common.print_table(("", "wall time", "ratio", "CPU time", "ratio"), rows)
    if save:
        common.record("first_call", {"rounds": rounds, "seconds": seconds}, {"rounds": results})


if __name__ == "__main__":
    main()
