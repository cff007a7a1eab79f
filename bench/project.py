"""Measures `zlb run --project` on two hosts with OpenSSH servers, with both kinds of copy.

    rate     trivial commands per second, with and without a project that the hosts have already; start-up included
    start    the time until a second run's first item starts, against `rsync -a` to both hosts and GNU parallel
    disk     what a large project takes on a host while all its slots are busy

It needs root, rsync, GNU parallel and Debian's openssh-server. `tests/support/ssh_lab.py` describes the machines.
"""

import os
import shlex
from collections.abc import Sequence
from functools import partial

import click
from support import common

from tests.support.ssh_lab import LabMachine, SshLab, explain_unavailable

MB = 1_000_000
HOSTS = "lab1", "lab2"
KINDS = {"overlay": "", "portable": "ZLB_OVERLAY=0"}
CLOCK = "date +%s.%N"
SLOTS = 16
ZLB = "PATH=/usr/bin:/bin $(command -v zlb)"
"""With this environment on the path, the hosts would have to install its test tools."""


def write_project(laptop: LabMachine, name: str, files: int, size: int) -> None:
    for number in range(files):
        path = laptop.home / name / f"d{number // 100}" / str(number)
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(os.urandom(size // files))


def check_kinds(laptop: LabMachine) -> None:
    """Send the project, and make sure that the hosts run it in the kind of copy that the figures name."""
    for kind, variable in KINDS.items():
        item = "sleep 1; echo $(hostname) $(stat -fc %T .) {}"
        for line in laptop.run(
            f"cd project; {variable} {ZLB} run -q --project '{item}' ::: 1 2 3 4"
        ).splitlines():
            host, file_system, _ = line.split()
            if host not in HOSTS or (file_system == "overlayfs") != (kind == "overlay"):
                raise click.ClickException(f"expected a host with the {kind} copy, but got: {line}")


def measure_rate(laptop: LabMachine, items: int) -> dict[str, float]:
    commands = {"no project": f"{ZLB} run --workdir ..."}
    commands |= {kind: f"{variable} {ZLB} run --project" for kind, variable in KINDS.items()}
    figures = {}
    for name, command in commands.items():
        seconds = common.time_call(partial(laptop.run, f"cd project; seq {items} | {command} -q true"))
        figures[f"commands per second, {name}"] = items / seconds
    return figures


def measure_start(laptop: LabMachine) -> dict[str, float]:
    """One file has changed since the run before. rsync serves both hosts at once."""
    items = f"'{CLOCK}; : {{}}' ::: 1 2"
    commands = {kind: f"{variable} {ZLB} run -q --project {items}" for kind, variable in KINDS.items()}
    copies = " ".join(f"rsync -a ./ {host}:mirror &" for host in HOSTS)
    commands["rsync and parallel"] = (
        f"{copies} wait; parallel --will-cite -S {','.join(HOSTS)} --wd mirror {items}"
    )
    figures = {}
    for name, command in commands.items():
        laptop.run(f"cd project; {command}")
        began, *starts = map(float, laptop.run(f"cd project; echo >>d0/0; {CLOCK}; {command}").split())
        figures[f"seconds to the first item, {name}"] = min(starts) - began
    return figures


def measure_disk(laptop: LabMachine, host: LabMachine) -> dict[str, float]:
    """The first item measures once all have started, and the others wait for it."""
    steps = (
        "cat d0/0 >/dev/null; touch /tmp/began-{}",
        f"until [ $(ls /tmp/began-* | wc -l) = {SLOTS} ]; do sleep 1; done",
        "[ {} != 1 ] || (du -scB1 ~/.cache/zlb /tmp | tail -1; touch /tmp/measured)",
        "until [ -e /tmp/measured ]; do sleep 1; done",
    )
    item = "; ".join(steps)
    figures = {}
    for kind, variable in KINDS.items():
        host.run("rm -rf /tmp/began-* /tmp/measured ~/.cache/zlb/zlb-store-*/space-*")
        command = f"{variable} {ZLB} run -q --project --label {host.name} {shlex.quote(item)}"
        used = laptop.run(f"cd large; seq {SLOTS} | {command}").split()[0]
        figures[f"MB on {SLOTS} slots, {kind}"] = int(used) / MB
    return figures


@click.command(help=__doc__)
@click.argument("parts", nargs=-1, type=click.Choice(["rate", "start", "disk"]))
@click.option("--rounds", default=3, show_default=True, help="Of rate and start.")
@click.option("--files", default=5000, show_default=True, help="Of 20 kB each, for rate and start.")
@click.option("--items", default=3000, show_default=True, help="For rate.")
@click.option("--megabytes", default=2000, show_default=True, help="The size of the large project.")
@click.option("--large-files", default=200, show_default=True, help="The number of its files.")
def main(parts: Sequence[str], rounds: int, files: int, items: int, megabytes: int, large_files: int) -> None:
    if why := explain_unavailable():
        raise click.ClickException(why)
    parts = parts or ("rate", "start", "disk")
    found = {}
    with SshLab() as lab:
        laptop = lab.laptop
        measures = {"rate": partial(measure_rate, laptop, items), "start": partial(measure_start, laptop)}
        if timed := [part for part in parts if part in measures]:
            write_project(laptop, "project", files, files * 20_000)
            for name in HOSTS:
                lab.add_machine(name)
            laptop.change_grid("add", f"{' '.join(HOSTS)} -- --slots 1 --nice 0")
            check_kinds(laptop)
            found = {part: [measures[part]() for _ in range(rounds)] for part in timed}
        if "disk" in parts:
            write_project(laptop, "large", large_files, megabytes * MB)
            host = lab.add_machine("wide")
            laptop.change_grid("add", f"{host.name} -- --slots {SLOTS} --nice 0")
            found["disk"] = [measure_disk(laptop, host)]
    common.print_figures(found)


if __name__ == "__main__":
    main()
