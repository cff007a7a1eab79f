"""How well `zlb peer --max-cpu 30` limits a command that has left its worker's process group, and what that costs.

The command is a loop under `timeout`. The peer's own CPU time is compared with that of a peer without a limit.
"""

import os
import subprocess
import sys
import tempfile
import time

import click
import psutil
from remote_calls import start_peer
from support import common

LOOP = ["sh", "-c", "while :; do :; done"]
KINDS = {
    "no limit": (),
    "--max-cpu 30": ("--max-cpu", "30"),
    "--sandbox": ("--sandbox",),
    "--max-cpu 30 --sandbox": ("--max-cpu", "30", "--sandbox"),
}
SECONDS_MIN = 0.2
START_S = 120


def find_loop() -> psutil.Process:
    deadline = time.monotonic() + START_S
    while time.monotonic() < deadline:
        ours = {child.pid for child in psutil.Process().children(recursive=True)}
        for process in psutil.process_iter(["cmdline"]):
            if process.pid in ours and process.info["cmdline"] == LOOP:
                return process
        time.sleep(0.2)
    raise click.ClickException("the command has not started")


def measure(kind: str, seconds: float) -> dict[str, float]:
    options = KINDS[kind]
    with tempfile.TemporaryDirectory() as of_peer, tempfile.TemporaryDirectory() as of_stranger:
        os.environ["ZLB_STATE_DIR"] = of_peer
        with start_peer("--slots", "1", "--listen", "tcp://127.0.0.1:*", *options) as endpoint:
            (peer,) = psutil.Process().children()
            if "--sandbox" in options:  # it confines only the code of other keys
                os.environ["ZLB_STATE_DIR"] = of_stranger
            line = f"timeout {{}} sh -c '{LOOP[-1]}'; true"
            command = [sys.executable, "-m", "zlb", "run", "-q", "--peer", endpoint, line, ":::", "3600"]
            with subprocess.Popen(command) as run:
                try:
                    pids = {"command, %": find_loop().pid, "peer, %": peer.pid}
                    before = {name: common.read_cpu_s(pid) for name, pid in pids.items()}
                    elapsed_s = common.time_call(lambda: time.sleep(max(seconds, SECONDS_MIN)))
                    used = {name: common.read_cpu_s(pid) - before[name] for name, pid in pids.items()}
                finally:
                    run.terminate()
    return {f"{kind}: {name}": 100 * used_s / elapsed_s for name, used_s in used.items()}


@click.command(help=__doc__)
@common.options(rounds=3, seconds=10.0, of="The length of each measurement.")
def main(rounds: int, seconds: float, save: bool) -> None:
    measured = {kind: [measure(kind, seconds) for _ in range(rounds)] for kind in KINDS}
    common.print_figures(measured)
    if save:
        common.record("lending", {"seconds": seconds}, measured)


if __name__ == "__main__":
    main()
