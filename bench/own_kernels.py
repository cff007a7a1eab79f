"""Users' own kernels: their rates against C, hand-written numba and an earlier release; their start and memory; whole
searches in Python and on peers.

The first rates are those of one thread, in CPU time. The part `c` needs gcc, `hashcat` that program, `power` gmpy2,
and `release` an earlier checkout:

    mkdir old && git archive COMMIT zlb | tar x -C old && python bench/own_kernels.py --against old
"""

import ctypes
import json
import os
import shutil
import statistics
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterable
from functools import partial
from importlib.util import find_spec
from pathlib import Path

import click
from support import (
    common,
    detached_kernels,
    hashcat,
    own_kernel_grids,
    own_puzzles,
    own_puzzles_numba,
    own_text_puzzles,
)

FAST_IN_NUMBA = (
    "collatz",
    "trial_division",
    "digit_sum",
    "negative_divisors",
    "shuffle",
    "queue",
)
TEXT_IN_NUMBA = ("palindrome", "truncatable", "seeded")
PARTS = (
    "c",
    "text",
    "keys",
    "recursion",
    "hashcat",
    "power",
    "short",
    "release",
    "start",
    "memory",
    "python",
    "peers",
    "text-peers",
    "detached",
    "slices",
)
NEEDS = {"c": "gcc", "hashcat": "hashcat", "power": "gmpy2", "release": "--against"}
HASHCAT_TWINS = {"md5_zeros": "md5", "sha256_zeros": "sha256", "below_target": "sha256"}
"""Each kernel hashes one block for an integer, like that attack for a candidate."""
SCRIPT = Path(own_puzzles.__file__)
CHECKOUT = common.HERE.parent


def run_puzzle(checkout: Path, name: str, *arguments: float) -> dict[str, float]:
    """Search in a new process. Its compiled code is cached in the current directory."""
    cache = os.path.abspath(f"cache-of-{checkout.name}")
    variables = os.environ | {"PYTHONPATH": str(checkout), "ZLB_KERNEL_DIR": cache}
    command = [sys.executable, "-P", str(SCRIPT), name, *map(str, arguments)]
    figures: dict[str, float] = json.loads(subprocess.check_output(command, env=variables))
    return figures


def compare_with_c(seconds: float) -> dict[str, float]:
    flags = ["-O3", "-march=native", "-shared", "-fPIC"]
    subprocess.run(["gcc", *flags, SCRIPT.with_suffix(".c"), "-o", "twins.so"], check=True)
    library = ctypes.CDLL(os.path.abspath("twins.so"))
    figures = {}
    for name in own_puzzles.WITH_TWINS:
        in_c, in_numba = getattr(library, name), getattr(own_puzzles_numba, name)
        in_c.argtypes = [ctypes.c_uint64]
        ours = run_puzzle(CHECKOUT, name, seconds)
        if not ours["hits"] == in_c(int(ours["stop"])) == in_numba(int(ours["stop"])):
            raise click.ClickException(f"the hits of {name} differ")
        c_rate = own_puzzles.measure_rate(in_c, seconds)[0]
        figures[f"{name}: M/s"] = ours["rate"] / 1e6
        figures[f"{name}: zlb / C"] = ours["rate"] / c_rate
        figures[f"{name}: numba / C"] = own_puzzles.measure_rate(in_numba, seconds)[0] / c_rate
    for rival in ("zlb", "numba"):
        shares = [figures[f"{name}: {rival} / C"] for name in own_puzzles.WITH_TWINS]
        figures[f"geometric mean: {rival} / C"] = statistics.geometric_mean(shares)
    return figures


def compare_with_rivals(names: Iterable[str], seconds: float) -> dict[str, float]:
    """Each kernel of `own_text_puzzles` has a new process and an empty cache."""
    figures: dict[str, float] = {}
    for name in names:
        with tempfile.TemporaryDirectory() as cache:
            command = [sys.executable, "-P", own_text_puzzles.__file__, name, str(seconds)]
            found = json.loads(subprocess.check_output(command, env=os.environ | {"ZLB_KERNEL_DIR": cache}))
        figures |= {f"{name}: {what}": value for what, value in found.items()}
    return figures


def compare_with_hashcat(seconds: float) -> dict[str, float]:
    figures = {}
    for name, attack in HASHCAT_TWINS.items():
        ours = compare_with_rivals([name], seconds)[f"{name}: M/s"] * 1e6
        figures[f"{name}: zlb / hashcat"] = ours / hashcat.measure(hashcat.ATTACKS[attack])
    return figures


def measure_short_search() -> dict[str, float]:
    seconds = own_kernel_grids.time_short_search(own_text_puzzles.block_header)
    return {"a search that a plain loop ends in 1 s: s": seconds}


def measure_text_on_peers(seconds: float) -> dict[str, float]:
    share = own_kernel_grids.measure_share_on_peers(own_text_puzzles.sha256_zeros, seconds)
    return {"SHA-256 on two new peers: rate / the local rate": share}


def compare_with_release(release: Path, seconds: float) -> dict[str, float]:
    figures = {}
    for name in dict.fromkeys((*own_puzzles.WITH_TWINS, *FAST_IN_NUMBA, *TEXT_IN_NUMBA)):
        now, then = (run_puzzle(checkout, name, seconds)["rate"] for checkout in (CHECKOUT, release))
        figures[f"{name}: rate / the release's"] = now / then
    return figures


def measure_start(release: Path | None) -> dict[str, float]:
    """Time `prepare` and the first integer, including the import of the compiler."""
    slowest_s = max(run_puzzle(CHECKOUT, name, 0)["start_s"] for name in own_puzzles.WITH_TWINS)
    figures = {"compiling, the slowest of seven: s": slowest_s}
    figures["from the cache: s"] = run_puzzle(CHECKOUT, "collatz", 0)["start_s"]
    if release is not None:
        figures["the release, compiling: s"] = run_puzzle(release, "collatz", 0)["start_s"]
        figures["the release, from the cache: s"] = run_puzzle(release, "collatz", 0)["start_s"]
    return figures


def measure_memory(overflows: int) -> dict[str, float]:
    return {
        f"growth in {overflows:,} overflows: MB": run_puzzle(CHECKOUT, "overflowing", 0.1, overflows)[
            "grown_mb"
        ]
    }


def measure_python(seconds: float) -> dict[str, float]:
    return {"in Python: rate / a plain loop's on each core": own_kernel_grids.measure_python_share(seconds)}


def measure_peers(seconds: float) -> dict[str, float]:
    kernel = own_puzzles.collatz
    return {
        "two new peers, a small search: s": own_kernel_grids.time_first_search(kernel, 10**6),
        "two new peers: rate / the local rate": own_kernel_grids.measure_share_on_peers(kernel, seconds),
    }


@click.command(help=__doc__)
@click.argument("parts", nargs=-1, type=click.Choice(PARTS))
@click.option(
    "--against",
    type=click.Path(exists=True, resolve_path=True, path_type=Path),
    help="Holds an earlier zlb/.",
)
@click.option("--overflows", default=10_000_000, show_default=True, help="For the part `memory`.")
@click.option("--slices", default=1_000_000, show_default=True, help="For the part `slices`.")
@click.option("--search-seconds", default=60.0, show_default=True, help="Of whole searches.")
@common.options(rounds=3, seconds=0.3, of="Of each rate.")
def main(
    parts: tuple[str, ...],
    against: Path | None,
    overflows: int,
    slices: int,
    search_seconds: float,
    rounds: int,
    seconds: float,
    save: bool,
) -> None:
    measures: dict[str, Callable[[], dict[str, float]]] = {}
    if shutil.which("gcc"):
        measures["c"] = partial(compare_with_c, seconds)
    measures["text"] = partial(compare_with_rivals, own_text_puzzles.TEXT_TRIALS, seconds)
    measures["keys"] = partial(compare_with_rivals, own_text_puzzles.KEY_TRIALS, seconds)
    measures["recursion"] = partial(compare_with_rivals, own_text_puzzles.RECURSION_TRIALS, seconds)
    if shutil.which("hashcat"):
        measures["hashcat"] = partial(compare_with_hashcat, seconds)
    if find_spec("gmpy2"):
        measures["power"] = partial(compare_with_rivals, own_text_puzzles.POWER_TRIALS, seconds)
    measures["short"] = measure_short_search
    if against is not None:
        measures["release"] = partial(compare_with_release, against, seconds)
    measures["start"] = partial(measure_start, against)
    measures["memory"] = partial(measure_memory, overflows)
    measures["python"] = partial(measure_python, search_seconds)
    measures["peers"] = partial(measure_peers, search_seconds)
    measures["text-peers"] = partial(measure_text_on_peers, search_seconds)
    measures["detached"] = partial(detached_kernels.compare_rates, search_seconds)
    measures["slices"] = partial(detached_kernels.measure_growth, slices)
    if missing := [part for part in parts if part not in measures]:
        raise click.UsageError(f"the part {missing[0]} needs {NEEDS[missing[0]]}")
    found = common.measure_parts(measures, parts, rounds)
    common.print_figures(found)
    if save:
        common.record("own_kernels", {"rounds": rounds, "seconds": seconds}, found)


if __name__ == "__main__":
    main()
