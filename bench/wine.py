"""Is hashing as fast on Windows? Alternates one SHA-256 thread on Linux and under Wine. Run `.ci/wine-setup` first."""

import os
import statistics
import subprocess
import sys
import tempfile
from pathlib import Path

import click
from support import common

WINE = Path(os.environ.get("ZLB_TEST_WINE") or Path.home() / ".cache/zlb/wine") / "wine"
ROOT = Path(__file__).resolve().parent.parent
MEASURE = """
import sys
from zlb.drivers.benchmark import measure
from zlb.wire import values
for line in sys.stdin:
    print(measure("sha256", values.pack({"difficulty": 256}), 1, int(line)), flush=True)
"""


def start(command: list[str], kernel_dir: str) -> subprocess.Popen[str]:
    pipe, env = subprocess.PIPE, os.environ | {"ZLB_KERNEL_DIR": kernel_dir}
    return subprocess.Popen([*command, "-c", MEASURE], stdin=pipe, stdout=pipe, text=True, env=env, cwd=ROOT)


def measure(process: subprocess.Popen[str], seconds: float) -> float:
    assert process.stdout is not None
    print(int(seconds * 1e9), file=process.stdin, flush=True)
    return float(process.stdout.readline())


@click.command(help=__doc__)
@common.options(rounds=21, seconds=0.1, of="The length of one measurement.")
def main(rounds: int, seconds: float, save: bool) -> None:
    with (
        tempfile.TemporaryDirectory() as kernels,
        start([sys.executable], kernels) as linux,
        start([str(WINE), "python"], f"Z:{kernels}") as wine,
    ):
        pairs = [(measure(linux, seconds), measure(wine, seconds)) for _ in range(rounds)]
    rates = [f"{statistics.median(column) / 1e6:.1f}" for column in zip(*pairs, strict=True)]
    ratio = statistics.median(on_wine / on_linux for on_linux, on_wine in pairs)
    common.print_table(("Linux MH/s", "Wine MH/s", "median ratio"), [(*rates, f"{ratio:.2f}")])
    if save:
        common.record("wine", {"seconds": seconds}, {"rounds": pairs})


if __name__ == "__main__":
    main()
