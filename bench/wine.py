"""Is hashing as fast on Windows? Alternates one SHA-256 thread on Linux and under Wine. Run `.ci/wine-setup` first."""

from __future__ import annotations

import os
import statistics
import subprocess
import sys
import tempfile
from pathlib import Path

import click
import common

WINE = Path(os.environ.get("ZLB_TEST_WINE") or Path.home() / ".cache/zlb/wine") / "wine"
ROOT = Path(__file__).resolve().parent.parent
MEASURE = """
import sys
from zlb.drivers.benchmark import measure
from zlb.wire import values
for _ in sys.stdin:
    print(measure("sha256", values.pack({"difficulty": 256}), 1, 100_000_000), flush=True)
"""


def start(command: list[str], kernel_dir: str) -> subprocess.Popen[str]:
    pipe, env = subprocess.PIPE, os.environ | {"ZLB_KERNEL_DIR": kernel_dir}
    return subprocess.Popen([*command, "-c", MEASURE], stdin=pipe, stdout=pipe, text=True, env=env, cwd=ROOT)


def measure(process: subprocess.Popen[str]) -> float:
    assert process.stdout is not None
    print(file=process.stdin, flush=True)
    return float(process.stdout.readline())


@click.command(help=__doc__)
@click.option("--rounds", default=21, show_default=True)
def main(rounds: int) -> None:
    with (
        tempfile.TemporaryDirectory() as kernels,
        start([sys.executable], kernels) as linux,
        start([str(WINE), "python"], f"Z:{kernels}") as wine,
    ):
        pairs = [(measure(linux), measure(wine)) for _ in range(rounds)]
    rates = [f"{statistics.median(column) / 1e6:.1f}" for column in zip(*pairs, strict=True)]
    ratio = statistics.median(on_wine / on_linux for on_linux, on_wine in pairs)
    common.print_table(("Linux MH/s", "Wine MH/s", "median ratio"), [(*rates, f"{ratio:.2f}")])


if __name__ == "__main__":
    main()
