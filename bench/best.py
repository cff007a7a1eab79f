"""Compares the rate of `--best`, after its first second, with that of a search without hits.

Each is a command, run locally and on two peers. A kernel's rival compares its result with a bound that none reaches.
"""

import json
import os
import statistics
import subprocess
import sys
import tempfile
from pathlib import Path

import click
from support import common, grids

from zlb.drivers.runtime import count_cores

KERNELS = """
import hashlib, zlb

def mix(n):
    n = (n ^ n >> 30) * 0xBF58476D1CE4E5B9 & 0xFFFFFFFFFFFFFFFF
    n = (n ^ n >> 27) * 0x94D049BB133111EB & 0xFFFFFFFFFFFFFFFF
    return (n ^ n >> 31) >> 1

def collatz(n):
    steps = 0
    while n > 1:
        n = 3 * n + 1 if n % 2 else n // 2
        steps += 1
    return steps

def md5(n):
    return int.from_bytes(hashlib.md5(str(n).encode()).digest()[:7])

@zlb.kernel
def best(n):
    return {name}(n)

@zlb.kernel
def quiet(n):
    return {name}(n) > {bound}
"""
BOUNDS = {"mix": 2**63 - 100, "collatz": 5000, "md5": 2**56 - 10}
RANGE = "--range=10**12:10**13"


def measure(options: list[str], seconds: float, folder: Path) -> float:
    """Return integers a second between the second report of progress and the last."""
    command = sys.executable, "-P", "-m", "zlb", "submit", RANGE, "--json", "-v", f"--timeout={seconds}s"
    variables = os.environ | {"ZLB_STATE_DIR": str(folder)}
    ended = subprocess.run([*command, *options], env=variables, capture_output=True, text=True, check=False)
    progress = [event for event in map(json.loads, ended.stdout.splitlines()) if event["event"] == "progress"]
    if len(progress) < 3:
        raise click.ClickException(f"the search has ended too soon: {ended.stderr}")
    _, first, *_, last = progress
    return float((int(last["done"]) - int(first["done"])) / (last["elapsed_s"] - first["elapsed_s"]))


def list_rivals(name: str, folder: Path) -> tuple[list[str], list[str]]:
    if name == "sha256":
        return ["--best"], ["--difficulty=60", "--match=leading"]
    file = folder / f"{name}_kernels.py"
    file.write_text(KERNELS.format(name=name, bound=BOUNDS[name]))
    return [f"--algo={file}:best", "--best"], [f"--algo={file}:quiet"]


@click.command(help=__doc__)
@click.argument("names", nargs=-1, type=click.Choice(["sha256", *BOUNDS]))
@common.options(rounds=3, seconds=6.0, of="Of each search; at least 3.")
def main(names: tuple[str, ...], rounds: int, seconds: float, save: bool) -> None:
    seconds = max(seconds, 3.0)
    ratios = {}
    with (
        tempfile.TemporaryDirectory() as temporary,
        grids.running_peers(2, max(1, count_cores() // 2), folder := Path(temporary)) as peers,
    ):
        places = {"local": ["--local"], "two peers": [f"--peer={peer.endpoint}" for peer in peers]}
        for name in names or ("sha256", *BOUNDS):
            rivals = list_rivals(name, folder)
            for place, where in places.items():
                rates = [
                    [measure([*rival, *where], seconds, folder) for rival in rivals] for _ in range(rounds)
                ]
                ratios[f"{name}, {place}"] = statistics.median(best / quiet for best, quiet in rates)
    common.print_table(("", "best / no hits"), ([name, f"{ratio:.2f}"] for name, ratio in ratios.items()))
    if save:
        common.record("best", {"rounds": rounds, "seconds": seconds}, {"ratios": ratios})


if __name__ == "__main__":
    main()
