"""Mine Bitcoin on two peers, and show how a block's reward is split between them.

    python examples/mine_regtest.py

It starts a bitcoind on a private regtest chain, without a network, and stops it at the end. Mining needs btclib (the
`mining` extra). In the .venv of a clone, the first run installs it.
"""

import json
import shutil
import socket
import subprocess
import sys
import time
from contextlib import ExitStack
from importlib.util import find_spec
from pathlib import Path

from zlb.drivers.temporary_state import temporary_state

ZLB = sys.executable, "-m", "zlb"
CPU_PERCENT = {"Ada": 100, "Ben": 40}
NO_BITCOIND = """\
This example needs bitcoind and bitcoin-cli on your PATH. Unpack Bitcoin Core from https://bitcoincore.org/en/download/
and add its bin directory. On Debian, you can instead run this in the clone:
  .ci/unpack-bitcoind && export PATH="$PATH:${XDG_CACHE_HOME:-$HOME/.cache}/zlb-tests/bitcoin"\
"""


def start(cleanup: ExitStack, *command: str) -> subprocess.Popen[str]:
    """Start a process, which is stopped when `cleanup` closes."""
    process = cleanup.enter_context(subprocess.Popen(command, stdout=subprocess.PIPE, text=True))
    cleanup.callback(process.terminate)
    return process


class Node:
    """A bitcoind with an empty chain and a wallet."""

    def __init__(self, cleanup: ExitStack, directory: Path) -> None:
        with socket.create_server(("127.0.0.1", 0)) as probe:
            port = probe.getsockname()[1]
        self.url = f"http://127.0.0.1:{port}"
        self.cookie = directory / "regtest" / ".cookie"
        self.options = "-regtest", f"-datadir={directory}", f"-rpcport={port}"
        offline = "-networkactive=0", "-listen=0", "-natpmp=0"
        process = start(cleanup, "bitcoind", *self.options, *offline, "-printtoconsole=0", "-keypool=3")
        while not self.cookie.exists():
            if process.poll() is not None:
                sys.exit("bitcoind did not start.")
            time.sleep(0.1)
        self.ask("-rpcwait", "-rpcwaittimeout=60", "createwallet", "example")

    def ask(self, *words: str) -> str:
        """Return what bitcoin-cli prints."""
        return subprocess.check_output(["bitcoin-cli", *self.options, *words], text=True).strip()

    def read_payouts(self, block_hash: str) -> dict[str, float]:
        """Return the bitcoins that a block's coinbase pays to each address."""
        coinbase = json.loads(self.ask("getblock", block_hash, "2"))["tx"][0]
        paying = [output for output in coinbase["vout"] if output["value"]]
        return {output["scriptPubKey"]["address"]: output["value"] for output in paying}


def start_peer(cleanup: ExitStack, address: str, percent: int) -> str:
    """Start a peer that is paid at `address`, and return its endpoint."""
    options = "--listen=tcp://127.0.0.1:*", "--slots=1", f"--max-cpu={percent}", f"--pay-to={address}"
    peer = start(cleanup, *ZLB, "peer", *options, "--json")
    assert peer.stdout is not None
    started = peer.stdout.readline()
    if not started:
        sys.exit("A peer did not start.")
    return json.loads(started)["endpoint"]


def mine(cleanup: ExitStack, node: Node) -> None:
    """Mine until a block pays both peers."""
    operator = node.ask("getnewaddress")
    names = {operator: "operator"}
    options = [f"--rpc={node.url}", f"--cookie={node.cookie}", f"--address={operator}"]
    for name, percent in CPU_PERCENT.items():
        address = node.ask("getnewaddress")
        names[address] = name
        options += "--peer", start_peer(cleanup, address, percent)
        print(f"Peer {name} lends {percent} % of a core, and is paid at {address}.")

    print(
        "A reward is split by the hashes verified before its block. Until there are any, the operator gets it."
    )
    miner = start(cleanup, *ZLB, "mine", *options, "--every=3s", "--quiet")
    assert miner.stdout is not None
    for line in miner.stdout:
        height, block_hash = line.split()
        payouts = {names[address]: paid for address, paid in node.read_payouts(block_hash).items()}
        print(f"bitcoind has accepted block {height}, {block_hash}. It pays:")
        for name, paid in payouts.items():
            print(f"  {name:8} {paid:11.8f} BTC  {100 * paid / sum(payouts.values()):5.1f} %")
        if payouts.keys() >= CPU_PERCENT.keys():
            return
    sys.exit("zlb mine has ended early.")


if not (shutil.which("bitcoind") and shutil.which("bitcoin-cli")):
    sys.exit(NO_BITCOIND)

clone = Path(__file__).resolve().parents[1]
is_made_by_clone = Path(sys.prefix).resolve() == clone / ".venv" and (clone / ".venv/zlb-place").exists()
if find_spec("btclib") is None and is_made_by_clone:
    exit_code = subprocess.call([sys.executable, "-I", clone / "bin/bootstrap.py", "mining"])
    if exit_code != 0:
        sys.exit(exit_code)

with temporary_state() as directory, ExitStack() as cleanup:
    node = Node(cleanup, directory)
    print(f"bitcoind runs an empty regtest chain at {node.url}.")
    mine(cleanup, node)
