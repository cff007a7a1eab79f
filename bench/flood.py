"""What does an honest job lose while another process floods its peer with messages, of each kind in turn?

A peer works for one job after the other. Beside it runs a process that sends one valid message as fast as it can (and
reads nothing), or, to compare, a process that only burns the same CPU. Also how much memory the peer keeps after the
flood, five times as long as a job.
"""

import signal
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import click
import zmq
from support import common, grids

from zlb.wire import codec
from zlb.wire.capabilities import CURRENT
from zlb.wire.messages import Hello, LeaseReport, TaskReport, WireHit, WireInterval

GOLDEN = Path(__file__).parent.parent / "tests" / "golden" / "wire.txt"
"""One message of each kind, at least, as bytes."""
LARGE = "TaskReport, 300 KB"


def frames() -> dict[str, bytes]:
    """One encoded message of each kind, and a large one."""
    found: dict[str, bytes] = {}
    for line in GOLDEN.read_text().splitlines():
        name, frame, _ = line.split(" ", 2)
        found.setdefault(name.partition("/")[0], bytes.fromhex(frame))
    hits = tuple(WireHit(n, bytes(32)) for n in range(4096))
    parts = tuple(LeaseReport(lease, False, (WireInterval(0, 4096),), hits, 0, "") for lease in (1, 2))
    found[LARGE] = bytes(codec.encode(TaskReport("j", 1, 1, parts)))
    return {
        name: found[name]
        for name in [*(kind.__name__ for kind in codec.KINDS.values()), LARGE]
        if name in found
    }


def flood(endpoint: str, kind: str) -> None:
    """Say HELLO, then that message for ever."""
    socket: zmq.Socket[bytes] = zmq.Context.instance().socket(zmq.DEALER)
    socket.connect(endpoint)
    socket.send(codec.encode(Hello("flooder", time.time_ns(), endpoint, "", "", software=CURRENT)))
    socket.recv()
    frame, dontwait = frames()[kind], int(zmq.DONTWAIT)
    while True:
        with suppress(zmq.Again):
            socket.send(frame, dontwait)


@contextmanager
def beside(*arguments: str) -> Iterator[None]:
    """Meanwhile this script runs as another process."""
    process = subprocess.Popen([sys.executable, __file__, *arguments])
    try:
        yield
    finally:
        process.kill()
        process.wait()


def memory_mb(pid: int) -> float:
    """What the process holds now."""
    status = Path(f"/proc/{pid}/status").read_text()
    return int(status.partition("VmRSS:")[2].split()[0]) / 1024


def run_job(endpoint: str, size: int) -> float:
    """Seconds that an honest job takes, as its own summary says."""
    began = time.monotonic()
    command = [sys.executable, "-m", "zlb.cli.commands.submit", "-q", "-r", f"0:{size}", "-d", "40", "--all"]
    ended = subprocess.run([*command, "--peer", endpoint], capture_output=True, text=True, check=False)
    if ended.returncode not in (0, 3):
        raise SystemExit(f"the job failed: {ended.stderr}")
    return time.monotonic() - began


@click.group(invoke_without_command=True, help=__doc__)
@common.options(rounds=3, seconds=2.0, of="Of a job, if nothing disturbs it.")
@click.option("--kind", multiple=True, help="Only these messages.")
@click.pass_context
def main(ctx: click.Context, rounds: int, seconds: float, kind: tuple[str, ...], save: bool) -> None:
    if ctx.invoked_subcommand:
        return
    size = int(grids.bare_rate(1, min(seconds, 0.5)) * seconds)
    rows, result = [], {}
    with tempfile.TemporaryDirectory() as state:
        command = [sys.executable, "-m", "zlb.cli.commands.peer", "--state-dir", state, "--slots", "1"]
        peer = subprocess.Popen(
            [*command, "--listen", "tcp://127.0.0.1:*"],
            stdout=subprocess.PIPE,
            stderr=subprocess.DEVNULL,
            text=True,
        )
        assert peer.stdout is not None
        endpoint = next(word.rstrip(",") for word in peer.stdout.readline().split() if "://" in word)
        try:
            run_job(endpoint, size)  # compiles and measures
            for name in kind or frames():
                ratios, held = [], []
                for _ in range(rounds):
                    with beside("burn"):
                        calm_s = run_job(endpoint, size)
                    before = memory_mb(peer.pid)
                    with beside("flood", endpoint, name):
                        ratios.append(run_job(endpoint, size) / calm_s)
                    time.sleep(5 * seconds)
                    held.append(memory_mb(peer.pid) - before)
                result[name] = {"ratio": common.median_spread(ratios), "held_mb": max(held)}
                rows.append(
                    (name, f"{statistics.median(ratios):.2f}", f"{max(ratios):.2f}", f"{max(held):.0f}")
                )
                print(*rows[-1], file=sys.stderr, flush=True)
        finally:
            peer.send_signal(signal.SIGTERM)
            peer.wait()
    common.print_table(("message", "time, median", "worst", "MB kept"), rows)
    if save:
        common.record("flood", {"rounds": rounds, "size": size}, {"kinds": result})


@main.command("flood")
@click.argument("endpoint")
@click.argument("kind")
def _flood(endpoint: str, kind: str) -> None:
    flood(endpoint, kind)


@main.command("burn")
def _burn() -> None:
    while True:
        pass


if __name__ == "__main__":
    main()
