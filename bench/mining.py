"""`zlb mine` on a real regtest node: hash rate, the time to switch to a new block, and memory of the Stratum server.

    .ci/unpack-bitcoind && python bench/mining.py --cpuminer PATH

zlb's rate is the verified work in its ledger, from a peer that gets a new template every 5 s. cpuminer-opt gets the
same templates over Stratum, and is taken at the rate that it reports itself.
"""

import json
import multiprocessing
import re
import socket
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any
from unittest.mock import patch

import click
import psutil
from support import common
from support.grids import measure_search

from tests.support.bitcoind import MISSING, PROGRAM, Bitcoind
from tests.support.ports import free_ports
from zlb.core.ids import Endpoint
from zlb.drivers.process_setup import prepare_process
from zlb.drivers.runtime import count_cores
from zlb.kernels import load_kernel
from zlb.kernels.hashes.bitcoin import header_params
from zlb.kernels.hashes.searching.search import HashSearch
from zlb.membership.open_ports import find_listening
from zlb.mining.rig import STATUS_S
from zlb.mining.store import read_reports

ADDRESS = "bcrt1qw508d6qejxtdg4y5r3zarvary0c5xw7kygt080"
SERVE = "--serve", "127.0.0.1:0", "--serve-only"
SWITCHES, CONNECTIONS = 15, 1000


class MinerProcess:
    """`zlb mine`, paced so that it never ends a template by finding a block."""

    def __init__(self, node: Bitcoind, *options: str) -> None:
        self.state_dir = Path(tempfile.mkdtemp(dir=node.cookie.parent))
        usual = (
            "--address",
            ADDRESS,
            "--every",
            "1h",
            "--refresh",
            "5s",
            "--json",
            "--state-dir",
            str(self.state_dir),
        )
        command = sys.executable, "-m", "zlb", "mine", *node.options, *usual, *options
        self.process = subprocess.Popen(command, stdout=subprocess.PIPE)

    def __enter__(self) -> MinerProcess:
        return self

    def __exit__(self, *error: object) -> None:
        self.process.terminate()
        self.process.communicate()

    def wait_for(self, name: str) -> Any:
        return next(event for event in map(json.loads, self.process.stdout or ()) if event["event"] == name)


def run_observed_peer(endpoint: str, state_dir: Path, starts: Any) -> None:
    """Be `zlb peer`, and put the time into `starts` whenever the kernel is ready to hash on a new parent block."""
    from zlb.cli.commands.peer import peer

    make_finder, parents = HashSearch._make_finder, set()

    def observed(search: HashSearch, *arguments: Any) -> Any:
        finder = make_finder(search, *arguments)
        if (parent := search._puzzle.prefix[4:36]) not in parents:
            parents.add(parent)
            starts.put(time.monotonic())
        return finder

    with patch.object(HashSearch, "_make_finder", observed):
        peer(
            [
                "--listen",
                endpoint,
                "--slots",
                "1",
                "--nice",
                "0",
                "--pay-to",
                ADDRESS,
                "--state-dir",
                str(state_dir),
                "-q",
            ]
        )


@contextmanager
def start_peers(count: int, folder: Path) -> Iterator[tuple[list[str], Any]]:
    context = multiprocessing.get_context("spawn")
    starts, endpoints = context.Queue(), [f"127.0.0.1:{port}" for port in free_ports(count)]
    with ExitStack() as cleanup:
        for endpoint in endpoints:
            process = context.Process(target=run_observed_peer, args=(endpoint, folder, starts))
            process.start()
            cleanup.callback(process.join)
            cleanup.callback(process.terminate)
            # `zlb mine` gives up after a few seconds, and a busy machine takes longer to start a peer.
            while not find_listening([Endpoint(f"tcp://{endpoint}")], 1):
                process.join(0.1)
                if process.exitcode is not None:
                    raise click.ClickException(f"a peer has exited with code {process.exitcode}")
        yield [f"--peer={endpoint}" for endpoint in endpoints], starts


def measure_switches(node: Bitcoind, peers: list[str], starts: Any) -> list[float]:
    """Return the milliseconds from asking the node to make a block until the last peer hashes on top of it."""
    delays = []
    with MinerProcess(node, *peers):
        for _ in peers:
            starts.get(timeout=60)
        for _ in range(SWITCHES):
            time.sleep(0.23)
            began = time.monotonic()
            node("generatetoaddress", 1, ADDRESS)
            delays.append(1e3 * (max(starts.get(timeout=60) for _ in peers) - began))
    return delays


def measure_kernel(threads: int, seconds: float) -> float:
    params = header_params(bytes(72) + bytes.fromhex("ffff001d") + bytes(4)) | {"versions": 1 << 16}
    return measure_search(load_kernel("sha256d").prepare(params), [range(1 << 48)] * threads, seconds)


def measure_zlb(node: Bitcoind, peers: list[str], seconds: float) -> tuple[float, dict[str, float]]:
    """Return the steady hash rate, and shares of the machine's CPU time.

    Credit arrives in steps, so the rate is the slope of a line fitted to the ledger's totals.
    """
    times: list[float] = []
    totals: list[int] = []
    usage = []
    with MinerProcess(node, *peers, "--window", str(1 << 60)) as miner:
        processes = {
            "zlb mine": psutil.Process(miner.process.pid),
            "bitcoind": psutil.Process(node.process.pid),
        }
        miner.wait_for("estimate")  # two seconds after the first credit
        while len(set(totals)) < 2 or times[-1] - times[0] < seconds:
            miner.wait_for("status")
            times.append(time.monotonic())
            used = {name: sum(process.cpu_times()[:2]) for name, process in processes.items()}
            usage.append(used | {"idle": psutil.cpu_times().idle})
            time.sleep(STATUS_S / 2)  # the ledger is saved just after each status
            totals.append(sum(line.hashes for line in read_reports(miner.state_dir)[0].credit))
    capacity = (times[-1] - times[0]) * (psutil.cpu_count() or 1)
    shares = {name: (usage[-1][name] - before) / capacity for name, before in usage[0].items()}
    return statistics.linear_regression(times, totals).slope, shares


def measure_cpuminer(node: Bitcoind, program: str, threads: int, seconds: float) -> float:
    with MinerProcess(node, *SERVE, "--share-difficulty", "0.1") as miner:
        login = "-o", miner.wait_for("listening")["url"], "-u", ADDRESS, "-p", "x"
        command = (
            program,
            "-a",
            "sha256d",
            "-t",
            str(threads),
            *login,
            "--cpu-priority",
            "5",
            "--hash-meter",
            "--no-color",
        )
        with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
            time.sleep(max(seconds, 6))  # it reports when a job ends
            process.terminate()
            output = process.communicate()[0]
    reports = re.findall(r"Thread (\d+).*?([\d.]+) ([kM])h/s", output)
    rates = {thread: float(rate) * {"k": 1e3, "M": 1e6}[unit] for thread, rate, unit in reports}
    if len(rates) != threads:
        raise click.ClickException(f"cpuminer did not report its rate:\n{output}")
    return sum(rates.values())


def measure_connections(node: Bitcoind) -> float:
    """Return the server's resident megabytes after every connection has had two jobs."""
    requests = {"mining.subscribe": [], "mining.authorize": [ADDRESS, "x"]}
    login = "".join(
        json.dumps({"id": 1, "method": name, "params": params}) + "\n" for name, params in requests.items()
    )
    with MinerProcess(node, *SERVE) as miner, ExitStack() as cleanup:
        port, streams = int(miner.wait_for("listening")["url"].rpartition(":")[2]), []
        for _ in range(CONNECTIONS):
            connection = cleanup.enter_context(socket.create_connection(("127.0.0.1", port), 60))
            connection.sendall(login.encode())
            streams.append(cleanup.enter_context(connection.makefile("rb")))
        for _ in range(2):
            for stream in streams:
                next(line for line in stream if json.loads(line).get("method") == "mining.notify")
            node("generatetoaddress", 1, ADDRESS)
        return float(psutil.Process(miner.process.pid).memory_info().rss / 1e6)


@click.command(help=__doc__)
@click.option("--cpuminer", type=click.Path(exists=True), help="The program of cpuminer-opt.")
@click.option(
    "--cores", default=count_cores(), show_default=True, help="Threads, and peers of one slot each."
)
@common.options(rounds=3, seconds=10.0, of="Of each hash rate.")
def main(cpuminer: str | None, cores: int, rounds: int, seconds: float, save: bool) -> None:
    if PROGRAM is None:
        raise click.ClickException(MISSING)
    rates: dict[str, list[float]] = {"zlb mine": [], "bare kernel": []}
    profiles = []
    with tempfile.TemporaryDirectory() as folder, Bitcoind(Path(folder, "node"), free_ports(1)[0]) as node:
        prepare_process(Path(folder))
        with start_peers(cores, Path(folder)) as (peers, starts):
            delays = measure_switches(node, peers, starts)
            for _ in range(rounds):
                rates["bare kernel"].append(measure_kernel(cores, seconds))
                rate, profile = measure_zlb(node, peers, seconds)
                rates["zlb mine"].append(rate)
                profiles.append(profile)
                if cpuminer:
                    rates.setdefault("cpuminer-opt", []).append(
                        measure_cpuminer(node, cpuminer, cores, seconds)
                    )
        megabytes = measure_connections(node)
    medians = {name: statistics.median(found) for name, found in rates.items()}
    rows = [
        (name, f"{rate / 1e6:.1f}", f"{medians['zlb mine'] / rate:.3f}") for name, rate in medians.items()
    ]
    common.print_table(("", "MH/s", "zlb mine / this"), rows)
    shares = {name: statistics.median(profile[name] for profile in profiles) for name in profiles[0]}
    print(
        "Share of all CPUs while mining:", ", ".join(f"{name} {share:.1%}" for name, share in shares.items())
    )
    print(
        f"{cores} peers on a new block: median {statistics.median(delays):.0f} ms, slowest {max(delays):.0f} ms"
    )
    print(f"{CONNECTIONS:,} Stratum connections: {megabytes:.0f} MB resident")
    if save:
        results = {"rates": rates, "cpu_shares": shares, "switch_ms": delays, "megabytes": megabytes}
        common.record("mining", {"cores": cores, "seconds": seconds}, results)


if __name__ == "__main__":
    main()
