"""What all benchmarks share: their options, the machine in words, medians, tables, results."""

import ctypes
import json
import os
import platform
import statistics
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import chdir
from datetime import UTC, datetime
from importlib import metadata
from pathlib import Path
from typing import Any

import click

from support import RESULTS
from zlb.drivers.extras import install_command
from zlb.drivers.runtime import count_cores

HERE = Path(__file__).resolve().parents[1]
LIBRARIES = ("pyzmq", "msgpack", "msgspec", "numpy", "numba", "llvmlite")
SAMPLES_MIN = 2
"""The least that `statistics.quantiles` accepts."""
SILENCE_S = 60


def options[F: Callable[..., Any]](rounds: int, seconds: float, of: str) -> Callable[[F], F]:
    """Add `--rounds`, `--seconds` and `--no-save`, which every script has. `of` is what lasts so many seconds."""

    def add(command: F) -> F:
        save = f"Keep all rounds and the plot in {RESULTS}."
        command = click.option("--save/--no-save", default=True, show_default=True, help=save)(command)
        command = click.option("--seconds", default=float(seconds), show_default=True, help=of)(command)
        return click.option("--rounds", default=rounds, show_default=True, type=click.IntRange(1))(command)

    return add


def open_window(seconds: float) -> Callable[[int], bool]:
    """Start a measurement. The result takes the number of samples so far, and says whether to go on.

    A busy machine can let `seconds` pass without any, so the window stays open until it has enough.
    """
    until = time.monotonic() + seconds

    def is_open(samples: int) -> bool:
        overdue_s = time.monotonic() - until
        if samples < SAMPLES_MIN and overdue_s > SILENCE_S:
            raise TimeoutError(f"only {samples} samples in {seconds + overdue_s:.0f} s")
        return overdue_s < 0 or samples < SAMPLES_MIN

    return is_open


def time_call(function: Callable[[], object]) -> float:
    began = time.perf_counter()
    function()
    return time.perf_counter() - began


def measure_parts(
    measures: Mapping[str, Callable[[], dict[str, float]]], parts: Sequence[str], rounds: int
) -> dict[str, list[dict[str, float]]]:
    """Return the figures of each round for the named `parts`, or for all if none is named.

    Each measurement runs in a new directory, which also takes the state and caches of zlb and GNU parallel.
    """
    found: dict[str, list[dict[str, float]]] = {part: [] for part in parts or measures}
    for _ in range(rounds):
        for part, figures in found.items():
            with tempfile.TemporaryDirectory() as directory, chdir(directory):
                for variable in ("ZLB_STATE_DIR", "XDG_CACHE_HOME", "PARALLEL_HOME"):
                    os.environ[variable] = directory
                figures.append(measures[part]())
    return found


def read_cpu_s(pid: int) -> float:
    """Return the CPU time of a process. /proc counts in ticks of 10 ms, in which a short measurement reads zero."""
    clock = ctypes.c_int()
    if error := ctypes.CDLL(None).clock_getcpuclockid(pid, ctypes.byref(clock)):
        raise OSError(error, os.strerror(error))
    return time.clock_gettime(clock.value)


def commit() -> str:
    """The commit measured; `+` behind it: with changes to zlb/ that are in no commit."""
    try:
        name = _git("rev-parse", "--short=12", "HEAD").strip()
        return name + ("+" if _git("status", "--porcelain", "--", "../zlb").strip() else "")
    except OSError, subprocess.CalledProcessError:
        return "unknown"


def machine() -> dict[str, Any]:
    """What a number means nothing without."""
    return {
        "cpu": _cpu_model(),
        "cores": count_cores(),
        "system": f"{platform.system()} {platform.release().split('-')[0]}",
        "python": platform.python_version(),
        "libraries": {name: metadata.version(name) for name in LIBRARIES},
    }


def median_spread(rounds: Sequence[float]) -> dict[str, float]:
    """Median, least and greatest."""
    return {"median": statistics.median(rounds), "min": min(rounds), "max": max(rounds)}


def summarize_rounds(
    results: Mapping[str, Sequence[Mapping[str, float]]],
) -> dict[str, dict[str, dict[str, float]]]:
    """Return the median and spread of each figure, for each name."""
    return {
        name: {key: median_spread([one[key] for one in found]) for key in found[0]}
        for name, found in results.items()
    }


def record(name: str, parameters: Mapping[str, Any], result: Mapping[str, Any]) -> None:
    """Append one line to NAME.jsonl in `RESULTS`: when, what, where, how, and every round."""
    RESULTS.mkdir(parents=True, exist_ok=True)
    line = {
        "at": datetime.now(UTC).isoformat(timespec="seconds"),
        "commit": commit(),
        "machine": machine(),
        "parameters": dict(parameters),
        **result,
    }
    with (RESULTS / f"{name}.jsonl").open("a") as file:
        file.write(json.dumps(line) + "\n")


def print_table(head: Sequence[str], rows: Iterable[Sequence[str]]) -> None:
    """A Markdown table that lines up: fit for a terminal and for docs/performance.md alike."""
    table = [tuple(head), *(tuple(row) for row in rows)]
    widths = [max(len(row[column]) for row in table) for column in range(len(head))]
    table.insert(1, tuple("-" * width for width in widths))
    for row in table:
        print("| " + " | ".join(cell.ljust(width) for cell, width in zip(row, widths, strict=True)) + " |")


def print_figures(found: dict[str, list[dict[str, float]]]) -> None:
    summary = summarize_rounds(found)
    print_table(
        ("", "median", "min", "max"),
        [
            (name, *(f"{value:,.{3 if value < 10 else 0}f}" for value in spread.values()))
            for part in summary.values()
            for name, spread in part.items()
        ],
    )


def draw(name: str, save: bool, fill: Callable[[Any], Any]) -> None:
    """Write the figure that `fill` makes with pyplot; without `save` among temporary files, without matplotlib not."""
    try:
        import matplotlib as mpl
        import matplotlib.pyplot as plt
    except ImportError:
        print(f"no figure: matplotlib is missing; run: {install_command('matplotlib')}")
        return
    mpl.use("Agg")
    path = locate_figure(f"{name}.png", save)
    fill(plt).savefig(path, dpi=130)
    print(f"figure: {path}")


def locate_figure(file_name: str, save: bool) -> Path:
    """Return where to write a figure: among the results, or without `save` among temporary files."""
    folder = RESULTS if save else Path(tempfile.gettempdir())
    folder.mkdir(parents=True, exist_ok=True)
    return folder / file_name


def _git(*words: str) -> str:
    return subprocess.run(("git", *words), cwd=HERE, check=True, capture_output=True, text=True).stdout


def _cpu_model() -> str:
    try:
        for line in Path("/proc/cpuinfo").read_text().splitlines():
            if line.startswith("model name"):
                return line.partition(":")[2].strip()
    except OSError:
        pass
    return platform.processor() or platform.machine()
