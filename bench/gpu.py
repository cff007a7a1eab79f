"""How fast a real GPU hashes with zlb, beside hashcat. It needs the extra `gpu`, and for the rival hashcat 8 on `PATH`.

    .venv/bin/python bench/gpu.py                         every puzzle: a quarter of an hour
    .venv/bin/python bench/gpu.py md5 sha256              three minutes

Both programs search the mask `?a` × 8 for digests that no candidate has, one after the other, by the clock. zlb runs as
`zlb submit`, and its rate is that of the work which its coordinator has accepted. Each round has these searches:

    local      with an empty cache, and once more for the start from the cache
    one pipe   without the work that NVIDIA's multiply pipe takes, to show what `gpu_model.py` assumes
    peer       through a peer on the same machine, with the default checks

The *start* is the time that a search has lost against one at its full rate from the moment of the command.
"""

import json
import os
import re
import shutil
import subprocess
import sys
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import NamedTuple

import click
import psutil
from support import common, hashcat

from zlb.drivers.devices.choice import choose_devices

ZLB = sys.executable, "-m", "zlb"
CHILD_WITH_ONE_PIPE = (
    "import sys; from zlb.kernels.targets import gpus; gpus.VOLTA = sys.maxsize; "
    "from zlb.drivers.devices import child; child.main(sys.argv[1:])"
)
ZLB_WITH_ONE_PIPE = (
    sys.executable,
    "-c",
    "import sys; from zlb.drivers.devices import messages; "
    f"messages.CHILD_COMMAND[1:] = ['-c', {CHILD_WITH_ONE_PIPE!r}]; "
    "from zlb.cli.start import main; main()",
)
WARM_REPORTS = 3
"""The reports of progress, a second apart, that are left out. Leases grow meanwhile, and a better loop compiles."""


class Mark(NamedTuple):
    """A moment at which a program has reported progress."""

    wall_s: float
    done: int
    cpu_s: float


class Timing(NamedTuple):
    """A program at its full rate. `cores` is the host's CPU time per second."""

    per_s: float
    start_s: float
    cores: float


def time_program(
    command: Sequence[str], seconds: float, others: Sequence[int] = (), warm_reports: int = WARM_REPORTS
) -> Timing:
    """Run zlb or hashcat until it is measured. The CPU time includes that of its children and of `others`."""
    marks: list[Mark] = []
    printed = ""
    began = time.perf_counter()
    with subprocess.Popen(
        command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True
    ) as program:
        assert program.stdout is not None
        try:
            for line in program.stdout:
                done = read_progress(line)
                if done is None:
                    printed += line
                elif done > (marks[-1].done if marks else 0):
                    marks.append(Mark(time.perf_counter() - began, done, read_cpu_s([program.pid, *others])))
                warm = marks[warm_reports:]
                if len(warm) > 1 and warm[-1].wall_s - warm[0].wall_s >= seconds:
                    break
            else:
                raise click.ClickException(f"{command[0]} ended before it was measured: {printed[-300:]!a}")
        finally:
            program.terminate()
    if " failed: " in printed:
        raise click.ClickException(f"the CPU has taken over: {printed[-300:]!a}")
    took_s, count, cpu_s = (last - first for first, last in zip(warm[0], warm[-1], strict=True))
    per_s = count / took_s
    return Timing(per_s, warm[0].wall_s - warm[0].done / per_s, cpu_s / took_s)


def read_progress(line: str) -> int | None:
    if not line.startswith("{"):
        return None
    fields = json.loads(line)
    if "event" not in fields:
        return hashcat.read_progress(line)
    return int(fields["done"]) if fields["event"] == "progress" else None


def read_cpu_s(pids: Sequence[int]) -> float:
    family = [child.pid for pid in pids for child in psutil.Process(pid).children(recursive=True)]
    return sum(map(common.read_cpu_s, (*pids, *family)))


@contextmanager
def start_peer(device: str | None) -> Iterator[tuple[str, int]]:
    """Yield its endpoint and its process id. Without a device to hash on, it only lends its GPUs to functions."""
    command = [*ZLB, "peer", "--hash-on", device or "cpu", "--listen", "tcp://127.0.0.1:*"]
    sign = f"/s on {device}" if device else "lends the GPUs"
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True) as peer:
        assert peer.stdout is not None
        try:
            printed = ""
            while sign not in printed:
                line = peer.stdout.readline()
                printed += line
                if not line or " failed: " in line:
                    raise click.ClickException(f"the peer does not use the GPU: {printed[-300:]!a}")
            yield re.findall(r"listening on ([^\s,]+)", printed)[0], peer.pid
        finally:
            peer.terminate()


def measure(name: str, device: str, hashcat_options: Sequence[str], seconds: float) -> dict[str, float]:
    attack = hashcat.GPU_ATTACKS[name]
    search = ["submit", "--algo", attack.kernel, "--mask", str(attack.mask), "--json", "-v"]
    search += [f"--digest={digest.hex()}" for digest in attack.digests]
    if attack.then:
        search += ["--then", attack.then]
    local = [*search, "--hash-on", device]
    cold = time_program([*ZLB, *local], seconds)
    cached = time_program([*ZLB, *local], seconds)
    one_pipe = time_program([*ZLB_WITH_ONE_PIPE, *local], seconds)
    with start_peer(device) as (endpoint, pid):
        on_peer = time_program([*ZLB, *search, "--peer", endpoint], seconds, [pid])
    figures = {
        "G/s": cached.per_s / 1e9,
        "two pipes / one": cached.per_s / one_pipe.per_s,
        "peer / local": on_peer.per_s / cached.per_s,
        "host, % of a core": 100 * cached.cores,
        "host with a peer, % of a core": 100 * on_peer.cores,
        "start, s": cold.start_s,
        "start from the cache, s": cached.start_s,
    }
    if shutil.which("hashcat"):
        rival = time_program(attack.make_command(Path.cwd(), hashcat_options), seconds)
        figures |= {"hashcat, G/s": rival.per_s / 1e9, "zlb / hashcat": cached.per_s / rival.per_s}
    return {f"{name}: {figure}": value for figure, value in figures.items()}


@click.command(help="Measure a GPU with zlb and with hashcat.")
@click.argument("puzzles", nargs=-1, type=click.Choice(list(hashcat.GPU_ATTACKS)))
@click.option("--device", default="gpu", help="A name of zlb kernels.  [default: the first GPU]")
@click.option("--hashcat-device", default=1, show_default=True, help="Its number in hashcat --backend-info.")
@common.options(rounds=1, seconds=5, of="each measurement")
def main(
    puzzles: tuple[str, ...], device: str, hashcat_device: int, rounds: int, seconds: float, save: bool
) -> None:
    os.environ.pop("ZLB_KERNEL_DIR", None)  # each puzzle begins with an empty cache
    os.environ["CUDA_CACHE_DISABLE"] = "1"  # NVRTC has one too
    info = choose_devices([device]).devices[0]
    print(f"{info.name}: {info.describe()}")
    if shutil.which("hashcat"):
        print("hashcat", subprocess.check_output(["hashcat", "--version"], text=True))
    else:
        print("hashcat is not compared, because it is not on PATH.\n")
    options = [f"--backend-devices={hashcat_device}", *(() if info.is_gpu else hashcat.ON_CPU)]
    measures = {name: partial(measure, name, info.name, options, seconds) for name in hashcat.GPU_ATTACKS}
    found = common.measure_parts(measures, puzzles, rounds)
    common.print_figures(found)
    if save:
        common.record("gpu", {"seconds": seconds, "device": info.describe()}, found)


if __name__ == "__main__":
    main()
