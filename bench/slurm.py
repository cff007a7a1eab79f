"""Runs examples/slurm.sh under a real Slurm with one node, and checks what its comment promises.

A map and a `zlb run` start before the first allocation, which ends at its time limit. The second is drained, and the
third finishes the work. A further run is detached during the second, and collected when all have ended.
It needs root and Debian's slurm-wlm, and takes about two minutes:

    unshare --net sh -c 'ip link set lo up && ip address add 127.0.0.2/8 dev lo && python bench/slurm.py'

Without a second address, Slurm cannot even resolve 127.0.0.1.
"""

import os
import re
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path

import click
from support.common import HERE

ITEMS = 8
PATIENCE_S = 180
CONFIG = """\
ClusterName=bench
SlurmctldHost={host}(127.0.0.1)
AuthInfo=socket={home}/munge.socket
SlurmUser=root
StateSaveLocation={home}/slurm-state
SlurmdSpoolDir={home}/slurm-spool
SlurmctldPidFile={home}/slurmctld.pid
SlurmdPidFile={home}/slurmd.pid
ProctrackType=proctrack/linuxproc
TaskPlugin=task/none
MpiDefault=none
ReturnToService=2
WaitTime=1
KillOnBadExit=1
CommunicationParameters=NoInAddrAny
SlurmdParameters=config_overrides
NodeName={host} NodeAddr=127.0.0.1 CPUs=2
PartitionName=all Nodes=ALL Default=YES State=UP
"""
# Each allocation lets two items of each program pass. The others wait until there is a file `go-JOB`.
ITEM = """\
echo $SLURM_JOB_ID >> {home}/started
until [ -e {home}/go-$SLURM_JOB_ID ] || [ $1 -lt 2 ]; do sleep 1; done
echo $SLURM_JOB_ID
"""
PROGRAM = """\
import subprocess, zlb
def run(item):
    return int(subprocess.check_output(["sh", "{home}/item.sh", str(item)]))
with zlb.Grid() as grid:
    print(*grid.options(labels="slurm").map(run, range({items}), checkpoint="map.db"), sep="\\n")
"""


def call(*command: object) -> str:
    return subprocess.run(list(map(str, command)), stdout=subprocess.PIPE, text=True, check=True).stdout


def wait_until(what: str, is_done: Callable[[], object]) -> None:
    deadline = time.monotonic() + PATIENCE_S
    while not is_done():
        if time.monotonic() > deadline:
            raise click.ClickException(f"timed out waiting until {what}")
        time.sleep(1)
    click.echo(f"ok: {what}")


def check(what: str, is_true: object) -> None:
    if not is_true:
        raise click.ClickException(f"not true: {what}")
    click.echo(f"ok: {what}")


def start(stack: ExitStack, name: str, *command: object) -> subprocess.Popen[bytes]:
    """Start a process that writes to NAME.out and NAME.log, and ends with `stack`."""
    with open(f"{name}.out", "w") as out, open(f"{name}.log", "w") as log:
        process = stack.enter_context(subprocess.Popen(list(map(str, command)), stdout=out, stderr=log))
    stack.callback(process.terminate)
    return process


def start_slurm(stack: ExitStack, home: Path) -> None:
    (home / "slurm.conf").write_text(CONFIG.format(home=home, host=socket.gethostname().partition(".")[0]))
    os.environ["SLURM_CONF"] = str(home / "slurm.conf")
    call("mungekey", "--create", f"--keyfile={home}/munge.key")
    files = f"--key-file={home}/munge.key", f"--pid-file={home}/munge.pid", f"--seed-file={home}/munge.seed"
    start(stack, "munged", "munged", "--foreground", "--force", f"--socket={home}/munge.socket", *files)
    wait_until("munge runs", (home / "munge.socket").exists)
    start(stack, "slurmctld", "slurmctld", "-D")
    start(stack, "slurmd", "slurmd", "-D")
    wait_until("the node is idle", lambda: call("sinfo", "-h", "-o", "%t").strip() == "idle")
    stack.callback(call, "scancel", "--name=zlb")


def allocate(*options: str) -> str:
    """Submit the template, and return the job's id once all its slots have calls that wait."""
    script = HERE.parent / "examples" / "slurm.sh"
    job = call("sbatch", "--parsable", *options, script, "--label", "slurm", "--slots", 6).strip()
    wait_until(f"calls run in job {job}", lambda: Path("started").read_text().split().count(job) >= 6)
    return job


def wait_for_end(job: str, state: str) -> None:
    wait_until(f"job {job} is {state}", lambda: f"JobState={state}" in call("scontrol", "show", "job", job))


def run_programs(stack: ExitStack, home: Path) -> None:
    start(stack, "owner", "zlb", "grid", "create", "--advertise", "tcp://127.0.0.1:7401", "--slots", 1)
    wait_until("the owner's peer listens", lambda: "listening" in Path("owner.out").read_text())
    (invitation,) = re.findall("zlb1:[^']*", call("zlb", "grid", "invite", "--own"))
    call("zlb", "grid", "join", "--state-dir", home / "zlb-cluster", invitation)
    Path("started").touch()
    Path("item.sh").write_text(ITEM.format(home=home))
    Path("program.py").write_text(PROGRAM.format(home=home, items=ITEMS))
    options = "--label", "slurm", "--checkpoint", "run.db", "--send", "item.sh"
    programs = {
        "map": start(stack, "map", sys.executable, "program.py"),
        "run": start(stack, "run", "zlb", "run", *options, "sh item.sh {}", ":::", *range(ITEMS)),
    }
    logs = [Path(f"{name}.log") for name in programs]
    wait_until("both programs wait for a node", lambda: all("waiting" in log.read_text() for log in logs))

    first = allocate("--time=1", "--signal=B:URG@1")  # without the warning
    shown = call("ps", "-eww", "-o", "args") + call("squeue", "-o", "%all")
    check("neither ps nor squeue shows the invitation", invitation not in shown)
    wait_for_end(first, "TIMEOUT")

    second = allocate("--time=60")
    detach = "zlb", "run", "--detach", "--label", "slurm", "--joblog", "detached.tsv"
    detached = call(*detach, "sh item.sh {}", ":::", *range(ITEMS)).strip()  # in the shared directory
    call("scancel", "--batch", "--signal=USR1", second)
    wait_until("the peer drains", lambda: any("is finishing" in log.read_text() for log in logs))
    Path(f"go-{second}").touch()
    wait_for_end(second, "COMPLETED")

    Path(f"go-{int(second) + 1}").touch()
    os.environ["ZLB_IDLE"] = "10s"
    third = call("sbatch", "--parsable", HERE.parent / "examples" / "slurm.sh", "--label", "slurm").strip()
    wait_for_end(third, "COMPLETED")
    jobs = []
    for name, program in programs.items():
        results = Path(f"{name}.out").read_text().split() if program.wait(PATIENCE_S) == 0 else []
        check(f"the {name} has all its results, from the jobs {' '.join(results)}", len(results) == ITEMS)
        jobs += results
    check("every allocation has contributed", set(jobs) == {first, second, third})
    results = call("zlb", "wait", "--timeout", f"{PATIENCE_S}s", detached).split()
    is_whole = len(results) == ITEMS and set(results) <= {second, third}
    check(
        f"the detached run has outlived the nodes, with results from the jobs {' '.join(results)}", is_whole
    )
    check("its --joblog has every item", len(Path("detached.tsv").read_text().splitlines()) == 1 + ITEMS)
    check("the grid has two members", len(call("zlb", "grid", "members", "--json").splitlines()) == 2)
    check("no copy of the keys is left", not list(home.glob("tmp/zlb-*/key.pem")))


@click.command(help=__doc__)
def main() -> None:
    with tempfile.TemporaryDirectory(prefix="zlb-slurm-") as directory, ExitStack() as stack:
        home = Path(directory)
        (home / "tmp").mkdir()
        os.chdir(home)
        os.environ.update(HOME=directory, TMPDIR=f"{home}/tmp", XDG_STATE_HOME=f"{home}/state")
        os.environ["PATH"] = f"{Path(sys.executable).parent}:{os.environ['PATH']}:/usr/sbin"
        try:
            start_slurm(stack, home)
            run_programs(stack, home)
        except Exception:
            for log in sorted([*home.glob("*.log"), *home.glob("*.out")]):
                click.echo(f"== {log.name}\n{log.read_text()[-1500:]}", err=True)
            raise


if __name__ == "__main__":
    main()
