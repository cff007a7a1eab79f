"""Measure the bulk lane against a bare ZeroMQ socket: MB/s between two processes, in messages of 1 MiB.

The distant paths have a round trip of 100 ms at packet level, so they include TCP's buffer limits. They need network
namespaces. Each path is warmed up first. The bare socket is never relayed.
"""

import os
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import click
import zmq
from support import common

from tests.support.internet import Internet, explain_unavailable
from zlb.core import endpoints
from zlb.core.files import Content
from zlb.core.ids import Address, Endpoint, NodeId
from zlb.core.limits import BULK_DATA_BYTES_MAX
from zlb.core.message import Message
from zlb.drivers.bus.bus import Bus
from zlb.drivers.curve import own_curve_key
from zlb.drivers.system.this_process import keep_freed_memory
from zlb.membership.grid_membership import find_grid
from zlb.membership.grid_owner import create_grid
from zlb.wire.capabilities import CURRENT
from zlb.wire.file_messages import FileReply
from zlb.wire.messages import Hello, Welcome

PATHS = {"loopback": 1000, "loopback, keys": 250, "100 ms, keys": 60, "100 ms, relayed": 40}
"""The rough speed of each in MB/s, which sizes its transfer."""
AHEAD = 64
"""Messages that the sender keeps outstanding."""


class BareSocket:
    """One end of a transfer. The receiver `listens`, and confirms each message."""

    def __init__(self, endpoint: Endpoint, state_dir: Path, listens: bool) -> None:
        socket: zmq.Socket[bytes] = zmq.Context.instance().socket(zmq.DEALER)
        self._socket = socket
        if key := endpoints.parse(endpoint).key:
            socket.curve_publickey, socket.curve_secretkey = own_curve_key(state_dir)
            socket.set(*((zmq.CURVE_SERVER, 1) if listens else (zmq.CURVE_SERVERKEY, key)))
        (socket.bind if listens else socket.connect)(endpoints.shown(endpoint))
        self.endpoint = endpoints.with_key(socket.getsockopt_string(zmq.LAST_ENDPOINT), key)

    def send(self, sequence: int, data: bytes) -> None:
        self._socket.send(data, copy=False)

    def receive(self) -> None:
        self._socket.recv(copy=False)


class BulkLane:
    """The same over a link of the bus. A receiver that does not listen has the one at `endpoint` relay for it."""

    def __init__(self, endpoint: Endpoint, state_dir: Path, listens: bool) -> None:
        grid = find_grid(state_dir)
        assert grid is not None
        me = self._other = grid.name_node(NodeId(str(os.getpid())))
        keys = grid.make_keys() if endpoints.is_relayed(endpoint) or endpoints.needs_key(endpoint) else None
        self._bus = Bus(me, None, endpoint if listens else None, None, keys)
        self.endpoint = self._bus.listen or endpoint
        self._arrivals = self._read()
        if not listens:
            for relayed in self._dial(endpoint).relayed:
                if not relayed.endswith(me):
                    self._dial(Endpoint(relayed))

    def _dial(self, endpoint: Endpoint) -> Welcome:
        hello = Hello(
            self._bus.me, 1, endpoint, "", "", software=CURRENT, accepts_circuits=True, wants_circuits=True
        )
        self._bus.send(endpoint, hello)
        welcome = next(message for _, message in self._arrivals if isinstance(message, Welcome))
        self._other = NodeId(welcome.node)
        self._bus.link(self._other, endpoint, "")
        return welcome

    def send(self, sequence: int, data: bytes) -> None:
        self._bus.send(self._other, FileReply(sequence, 0, "", Content(memoryview(data), 0, 0)))

    def receive(self) -> None:
        for src, message in self._arrivals:
            if isinstance(message, FileReply):
                return
            if isinstance(message, Hello):
                self._other = NodeId(message.node)
                self._bus.link(self._other, src, "")
                self._bus.send(src, Welcome(self._bus.me, 1, message.dialled, "", "", (), software=CURRENT))

    def _read(self) -> Iterator[tuple[Address, Message]]:
        while True:
            for socket, _ in self._bus.poller.poll():
                yield from self._bus.receive(socket)


def run_end(side: str, endpoint: str, state_dir: str, count: str) -> None:
    """Send `count` messages and print MB/s; with a count of 0, print the endpoint and receive."""
    keep_freed_memory()  # As the file server and its commands do.
    kind = BulkLane if side == "zlb" else BareSocket
    end = kind(Endpoint(endpoint), Path(state_dir), listens=endpoint.endswith("*"))
    if count == "0":
        print(end.endpoint, flush=True)
        while True:
            end.receive()
            end.send(0, b"")
    data = os.urandom(BULK_DATA_BYTES_MAX)
    for total in (int(count) // 4, int(count)):
        began = time.perf_counter()
        for sequence in range(total + AHEAD):
            if sequence < total:
                end.send(sequence, data)
            if sequence >= AHEAD:
                end.receive()
    print(total * len(data) / 1e6 / (time.perf_counter() - began))


def measure(path: str, side: str, state_dir: Path, count: int) -> float:
    with ExitStack() as stack:
        sender: tuple[str, ...] = (
            sys.executable,
            "-c",
            "import sys, bulk; bulk.run_end(*sys.argv[1:])",
            side,
        )
        receiver, address = sender, "127.0.0.1"
        if "ms" in path:
            internet = stack.enter_context(Internet(mtu=65_000))
            near, far = internet.add_host(), internet.add_host(rtt_ms=100)
            sender, receiver, address = near.command(*sender), far.command(*receiver), far.address
        endpoint: str = endpoints.with_key(
            f"tcp://{address}:*", own_curve_key(state_dir).public if "keys" in path else b""
        )
        for _ in range(2 if "relayed" in path and side == "zlb" else 1):
            command = *receiver, endpoint, str(state_dir), "0"
            process = stack.enter_context(subprocess.Popen(command, stdout=subprocess.PIPE, text=True))
            stack.callback(process.kill)
            assert process.stdout is not None
            endpoint = process.stdout.readline().strip()
        return float(subprocess.check_output([*sender, endpoint, state_dir, str(count)], timeout=300))


@click.command(help=__doc__)
@common.options(rounds=3, seconds=2.0, of="The approximate length of one transfer.")
@click.option("--only", default="", help="Measure the paths whose name contains this.")
def main(rounds: int, seconds: float, only: str, save: bool) -> None:
    results: dict[str, dict[str, list[float]]] = {}
    with tempfile.TemporaryDirectory() as folder:
        create_grid(Path(folder), Endpoint("tcp://127.0.0.1:*"), None, "bench", is_open=False)
        for path in (path for path in PATHS if only in path):
            if "ms" in path and (why := explain_unavailable()):
                print(f"skipped {path}: {why}")
                continue
            results[path] = {"bare": [], "zlb": []}
            for side in ("bare", "zlb") * rounds:
                results[path][side].append(measure(path, side, Path(folder), 1 + int(PATHS[path] * seconds)))
    medians = {
        path: [statistics.median(rates) for rates in sides.values()] for path, sides in results.items()
    }
    rows = [
        (path, f"{bare:,.0f}", f"{ours:,.0f}", f"{ours / bare:.2f}") for path, (bare, ours) in medians.items()
    ]
    common.print_table(("MB/s", "bare socket", "bulk lane", "ratio"), rows)
    if save:
        common.record("bulk", {"rounds": rounds, "seconds": seconds}, {"rounds": results})


if __name__ == "__main__":
    main()
