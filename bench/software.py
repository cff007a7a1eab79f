"""Measures what a virtual environment of about 100 packages costs a project's runs on three offline hosts.

It needs root, Debian's openssh-server, and a package index for the laptop. The laptop reaches the hosts only through
SSH, and they reach each other. `tests/support/ssh_lab.py` describes the machines.

\b
upload   what the laptop sends in the first run and in the second, against what one host receives
start    the time until the first item of a later run starts, with and without the environment
pool     the CPU time of a new Pool with eight calls on all machines together, with and without a project
"""

import shlex
import time
from collections.abc import Sequence

import click
from support import common
from support.lab_software import create_virtual

from tests.support.ssh_lab import FROM_LAPTOP, NOT_SSH, LabMachine, SshLab, explain_unavailable

HOSTS = "lab1", "lab2", "lab3"
REQUIREMENTS = (
    "pandas",
    "matplotlib",
    "xarray",
    "openpyxl",
    "ipykernel",
    "nbconvert",
    "pytest",
    "requests",
    "rich",
    "flask",
    "httpx",
    "pydantic",
    "tqdm",
    "pyyaml",
    "tabulate",
)
MB = 1e6
SETTLE_S = 0.5
"""Peers end a run's workers after the submitter has exited."""
# Each item waits until all hosts have one, so that each host has to install the packages.
MEET = """
python -c 'import pandas' || exit
touch /srv/common/met/$(hostname)
until [ $(ls /srv/common/met | wc -l) = 3 ]; do sleep 0.2; done
"""
POOLS = """
import sys, pandas, zlb
for _ in range(int(sys.argv[1])):
    with zlb.Pool() as pool:
        assert pool.map(abs, range(8)) == list(range(8))
"""
LATER_POOLS = 3


class SoftwareBench:
    """A laptop with the environment and a project of `files` small files, and the hosts of its grid."""

    def __init__(self, lab: SshLab, files: int) -> None:
        self._laptop = lab.laptop
        self._activation = create_virtual(lab, *REQUIREMENTS)
        self._zlb = self._run_active("command -v zlb", directory=".").strip()
        self._hosts = [lab.add_machine(name) for name in HOSTS]
        self._laptop.change_grid("add", f"{' '.join(HOSTS)} -- --slots 1 --nice 0")
        for host in self._hosts:
            host.remove_index()
            host.block(FROM_LAPTOP, NOT_SSH)
        self._laptop.run(f"mkdir -p study/data; cd study/data; for n in $(seq {files}); do echo $n >$n; done")
        (self._laptop.home / "study/pools.py").write_text(POOLS)

    def measure_upload(self) -> dict[str, float]:
        began = time.monotonic()
        first, received = self._run_on_each_host()
        first_s = time.monotonic() - began
        second, _ = self._run_on_each_host()
        return {
            "packages": len(self._run_active("uv pip freeze").splitlines()),
            "first run, s": first_s,
            "first run: received by one host, MB": received / MB,
            "first run: uploaded, MB": first / MB,
            "first run: uploaded, copies": first / received,
            "second run: uploaded, % of the first": 100 * second / first,
        }

    def measure_start(self) -> dict[str, float]:
        without_s = self._time_start("PATH=/usr/bin:/bin VIRTUAL_ENV=")
        with_s = self._time_start("")
        return {
            "first item without the environment, s": without_s,
            "first item with it, s": with_s,
            "first item: difference, s": with_s - without_s,
        }

    def measure_pool(self) -> dict[str, float]:
        """The first Pool of a program also imports zlb and logs in to the hosts."""
        imports_s = self._count_cpu_s("python pools.py 0")
        first_s, later_s = [], []
        for variables in ("", "ZLB_PROJECT=."):
            one_s = self._count_cpu_s(f"{variables} python pools.py 1")
            several_s = self._count_cpu_s(f"{variables} python pools.py {1 + LATER_POOLS}")
            first_s.append(one_s - imports_s)
            later_s.append((several_s - one_s) / LATER_POOLS)
        figures = {}
        for name, (without_s, with_s) in (("first", first_s), ("later", later_s)):
            figures[f"{name} Pool without a project, CPU s"] = without_s
            figures[f"{name} Pool with one, CPU s"] = with_s
            figures[f"{name} Pool: ratio"] = with_s / without_s
        return figures

    def warm_up(self) -> None:
        """Let Python write its bytecode, and the hosts prepare for calls."""
        self._run_active("python pools.py 1 && ZLB_PROJECT=. python pools.py 2")

    def _run_active(self, line: str, directory: str = "study") -> str:
        return self._laptop.run(f"{self._activation}; cd {directory}; {line}")

    def _run_on_each_host(self) -> tuple[int, int]:
        """Return the bytes that the laptop has sent, and the fewest that a host has received."""
        self._laptop.run("rm -rf /srv/common/met; mkdir -m 777 /srv/common/met")
        sent = self._laptop.read_traffic().sent
        before = {host: host.read_traffic().received for host in self._hosts}
        self._run_active(f"zlb run --project {shlex.quote(MEET + ': {}')} ::: 1 2 3")
        received = [host.read_traffic().received - count for host, count in before.items()]
        return self._laptop.read_traffic().sent - sent, min(received)

    def _time_start(self, variables: str) -> float:
        time.sleep(SETTLE_S)
        said = self._run_active(f"date +%s.%N; {variables} {self._zlb} run --project date ::: +%s.%N")
        began, started = map(float, said.split())
        return started - began

    def _count_cpu_s(self, line: str) -> float:
        machines = self._laptop, *self._hosts
        before_s = sum(map(LabMachine.read_cpu_s, machines))
        said = self._run_active(f"TIMEFORMAT='%U %S'; {{ time {line}; }} 2>&1")
        time.sleep(SETTLE_S)
        own_s = sum(map(float, said.split()[-2:]))
        return own_s + sum(map(LabMachine.read_cpu_s, machines)) - before_s


@click.command(help=__doc__)
@click.argument("parts", nargs=-1, type=click.Choice(["upload", "start", "pool"]))
@click.option("--rounds", default=3, show_default=True, type=click.IntRange(1), help="Of start and pool.")
@click.option("--files", default=2000, show_default=True, help="In the project.")
def main(parts: Sequence[str], rounds: int, files: int) -> None:
    if why := explain_unavailable():
        raise click.ClickException(why)
    with SshLab() as lab:
        bench = SoftwareBench(lab, files)
        found = {"upload": [bench.measure_upload()]}  # the other parts need its installation
        bench.warm_up()
        for part, measure in (("start", bench.measure_start), ("pool", bench.measure_pool)):
            if part in parts or not parts:
                found[part] = [measure() for _ in range(rounds)]
        common.print_figures(found)  # removing the machines takes a while


if __name__ == "__main__":
    main()
