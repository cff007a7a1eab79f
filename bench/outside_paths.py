"""Measures commands that name absolute paths, against release 0.6.0, which did not check such paths.

Each item copies a file of 10 kB with `zlb run --workdir ...`, on a peer with two slots. Start-up is included.

    own      only the peer has the directory
    shell    the same, in a line that needs a shell
    shared   both machines see the directory
    none     the command names no path

It needs root, for the peer's namespaces, and the git history.
"""

import os
import re
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from pathlib import Path

import click
from support import common

# mypy takes the folder of that name for the module.
from tests.compat.releases import CURRENT, RELEASE_0_6, check_out  # type: ignore[attr-defined]
from zlb.drivers.system.process_usage import list_processes

LINES = {
    "own": "cp /mnt/data/{} /mnt/data/{}.out",
    "shell": "cd; cp /mnt/data/{} /mnt/data/{}.out",
    "shared": "cp TOP/data/{} TOP/data/{}.out",
    "none": "true {}",
}
ZLB = sys.executable, "-P", "-m", "zlb"


@contextmanager
def start_peer(top: Path, variables: dict[str, str]) -> Iterator[str]:
    """Yield the endpoint of a peer that has another host name, and also sees `top` as /mnt."""
    set_up = 'hostname lab; mount --bind "$0" /mnt; exec "$@"'
    command = ["unshare", "-mu", "sh", "-ec", set_up, str(top), *ZLB, "peer"]
    command += "--slots", "2", "--nice", "0", "--listen", "tcp://127.0.0.1:*"
    with subprocess.Popen(command, env=variables, stdout=subprocess.PIPE, text=True) as peer:
        try:
            assert peer.stdout is not None
            found = re.search(r"listening on ([^\s,]+)", peer.stdout.readline())
            if found is None:
                raise click.ClickException("the peer has not started: this needs root")
            yield found[1]
        finally:
            peer.terminate()


def read_cpu_s() -> float:
    """Return the CPU time of this process and all its descendants, including those that have ended."""
    ticks = 0
    for pid in list_processes(os.getpid())[0]:
        with suppress(OSError):  # it has just ended
            fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
            ticks += sum(map(int, fields[11:15]))
    return ticks / os.sysconf("SC_CLK_TCK")


def time_run(
    top: Path, variables: dict[str, str], endpoint: str, part: str, items: int
) -> tuple[float, float]:
    """Return the elapsed seconds and the CPU seconds."""
    for output in top.glob("data/*.out"):
        output.unlink()
    line = LINES[part].replace("TOP", str(top))
    command = [*ZLB, "run", "-q", "--peer", endpoint, "--label", "lab", "--workdir", "...", line, ":::"]
    command += map(str, range(items))
    cpu_s = read_cpu_s()
    elapsed_s = common.time_call(
        partial(subprocess.run, command, env=variables, cwd=top / "work", check=True)
    )
    return elapsed_s, read_cpu_s() - cpu_s


@click.command(help=__doc__)
@click.argument("parts", nargs=-1, type=click.Choice(list(LINES)))
@click.option("--rounds", default=3, show_default=True)
@click.option("--items", default=2000, show_default=True)
@click.option("--against", default=RELEASE_0_6, show_default=True, help="The commit to compare with.")
def main(parts: Sequence[str], rounds: int, items: int, against: str) -> None:
    found: dict[str, list[dict[str, float]]] = {}
    with ExitStack() as stack:
        top = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        (top / "work").mkdir()
        (top / "data").mkdir()
        for number in range(items):
            (top / "data" / str(number)).write_bytes(os.urandom(10_000))
        runs = {}
        for release in (against, CURRENT):
            home = top / release
            home.mkdir()
            variables = {"PATH": os.defpath, "HOME": str(home), "PYTHONPATH": str(check_out(release, top))}
            endpoint = stack.enter_context(start_peer(top, variables))
            runs[release] = partial(time_run, top, variables, endpoint)
            runs[release]("shared", 2)  # compiles the modules
        for part in parts or LINES:
            for _ in range(rounds):
                before, cpu_before = runs[against](part, items)
                now, cpu_now = runs[CURRENT](part, items)
                figures = {
                    f"{part}: seconds with {against}": before,
                    f"{part}: ratio of times": now / before,
                    f"{part}: CPU seconds with {against}": cpu_before,
                    f"{part}: ratio of CPU times": cpu_now / cpu_before,
                }
                found.setdefault(part, []).append(figures)
    common.print_figures(found)


if __name__ == "__main__":
    main()
