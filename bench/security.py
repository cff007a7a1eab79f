"""What do keys cost? Links with CURVE (encrypted, authenticated) against links outside a grid, which have none.

* messages: as in bus.py, small typed messages between two processes, with keys and without, in turn, and the CPU time
  that the dialler needs for each that it gets;
* handshakes: connections made one after the other, from `connect` to the answer to a HELLO, and the CPU time that the
  listener needs for each;
* a job: a peer with two slots runs subjobs of a second that only sleep, so that all CPU time is overhead. What it and
  the submitter take more with keys, as a share of the slots' time, is what keys cost a job.
"""

import json
import multiprocessing
import os
import statistics
import subprocess
import sys
import tempfile
import time
from functools import partial
from multiprocessing.connection import Connection
from pathlib import Path
from typing import Any

import bus as messages
import click
from support import common

from zlb.core.endpoints import with_key
from zlb.core.ids import Endpoint, NodeId
from zlb.drivers.bus import link_guard
from zlb.drivers.bus.bus import Bus
from zlb.drivers.reactor import Reactor
from zlb.membership.grid_membership import GridMembership, find_grid
from zlb.membership.grid_owner import create_grid
from zlb.wire.capabilities import CURRENT
from zlb.wire.messages import Hello, Welcome

vars(link_guard)["MESSAGES_PER_WINDOW_MAX"] = 10**9
"""Here we ask what links carry, not what a node may say."""
LOCAL = Endpoint("tcp://127.0.0.1:*")
SLOTS = 2
SIDES = ("without", "with")
MODES = list(messages.WINDOW)


def open_side(side: str, name: str, state_dir: Path, listens: bool) -> tuple[Bus, NodeId]:
    """Open a bus with the keys in `state_dir`, or without any; return it and its node."""
    listen = LOCAL if listens else None
    if side == "without":
        return Bus(NodeId(name), None, listen, None), NodeId(name)
    grid = _find(state_dir)
    me = grid.name_node(NodeId(name))
    keyed = with_key(LOCAL, grid.curve.public) if listens else None
    return Bus(me, None, keyed, None, keys=grid.make_keys()), me


def _find(state_dir: Path) -> GridMembership:
    grid = find_grid(state_dir)
    assert grid is not None, "main has created it"
    return grid


# --- messages


def listen(side: str, state_dir: Path, mode: str, pipe: Connection) -> None:
    """Answer as bus.py does, in a process of its own; at the end say how many messages were lost, and the CPU time."""
    bus, me = open_side(side, "listener", state_dir, listens=True)
    pipe.send(bus.listen)
    Reactor(messages.TinyListener(me, mode), bus, lambda event: None).run()
    pipe.send(bus.counts["lost"])


def dial(
    side: str, state_dir: Path, cpu_us: list[float], mode: str, endpoint: Endpoint, clock: messages.Clock
) -> int:
    """Be the measuring end; return how many messages were lost. `cpu_us` gets the CPU time for each that came."""
    bus, me = open_side(side, "dialler", state_dir, listens=False)
    node, began = messages.TinyDialler(me, mode, endpoint, clock), time.process_time()
    Reactor(node, bus, lambda event: None).run()
    cpu_us.append(1e6 * (time.process_time() - began) / node.came)
    return bus.counts["lost"]


# --- handshakes


def greet(side: str, state_dir: Path, pipe: Connection) -> None:
    """Answer each HELLO until told to stop; then tell the CPU time."""
    bus, me = open_side(side, "listener", state_dir, listens=True)
    pipe.send(bus.listen)
    began = time.process_time()
    while not pipe.poll():
        for socket, _ in bus.poller.poll(10):
            for src, message in bus.receive(socket):
                if isinstance(message, Hello):
                    bus.send(src, Welcome(me, 1, "", "", "", (), software=CURRENT))
    pipe.send(time.process_time() - began)


def measure_handshakes(side: str, state_dir: Path, seconds: float) -> dict[str, float]:
    """Connect, greet, hang up, again and again."""
    ours, theirs = multiprocessing.Pipe()
    process = multiprocessing.get_context("spawn").Process(target=greet, args=(side, state_dir, theirs))
    process.start()
    endpoint = ours.recv()
    bus, me = open_side(side, "dialler", state_dir, listens=False)
    began, count, is_open = time.monotonic(), 0, common.open_window(seconds)
    while is_open(count):
        bus.send(endpoint, Hello(me, 1, endpoint, "", "", software=CURRENT))
        while not any(
            isinstance(message, Welcome)
            for socket, _ in bus.poller.poll()
            for _, message in bus.receive(socket)
        ):
            pass
        bus.hang_up(endpoint)
        count += 1
    took = time.monotonic() - began
    bus.close()
    ours.send("stop")
    cpu_s = ours.recv()
    process.join()
    return {"per_s": count / took, "listener_cpu_us": 1e6 * cpu_s / count}


# --- a job


def measure_job(side: str, state_dir: Path, subjobs: int) -> float:
    """Return the CPU time of peer and submitter, as a share of the time that the slots were lent."""
    where = str(LOCAL) if side == "without" else with_key(LOCAL, _find(state_dir).curve.public)
    home = state_dir if side == "with" else state_dir / "without"
    run = partial(
        subprocess.Popen, env=os.environ | {"ZLB_STATE_DIR": str(home)}, stdout=subprocess.PIPE, text=True
    )
    python = [sys.executable, "-m"]
    with run([*python, "zlb.cli.commands.peer", "--json", "--slots", str(SLOTS), "--listen", where]) as peer:
        assert peer.stdout is not None
        lines = map(json.loads, peer.stdout)
        endpoint = next(line["endpoint"] for line in lines if line["event"] == "listening")
        next(line for line in lines if "integers a second" in line.get("text", ""))  # its start is over
        before = common.read_cpu_s(peer.pid)
        words = f"-a sleep --param seconds=1 -r :{subjobs} --all --json -q --peer {endpoint}".split()
        with run([*python, "zlb.cli.commands.submit", *words]) as submitter:
            assert submitter.stdout is not None
            for line in map(json.loads, submitter.stdout):
                if line["event"] == "accepted":
                    before += common.read_cpu_s(submitter.pid)
                elif line["event"] == "done":
                    after = common.read_cpu_s(submitter.pid) + common.read_cpu_s(peer.pid)
        peer.terminate()
    return (after - before) / subjobs


@click.command(help=__doc__)
@common.options(rounds=5, seconds=2.0, of="Of each round of messages and handshakes.")
@click.option("--subjobs", default=20, show_default=True, help="Of a second each, in each round.")
@click.option("--mode", "modes", multiple=True, type=click.Choice(MODES), default=MODES, help="Of messages.")
def main(rounds: int, seconds: float, subjobs: int, modes: tuple[str, ...], save: bool) -> None:
    found: dict[str, dict[str, list[float]]] = {}

    def note(what: str, side: str, value: float) -> None:
        found.setdefault(what, {name: [] for name in SIDES})[side].append(value)

    with tempfile.TemporaryDirectory() as folder:
        state_dir = Path(folder)
        create_grid(state_dir, LOCAL, None, "bench", is_open=False)
        cpu_us: list[float] = []
        for side in SIDES:
            messages.SIDES[side] = (partial(listen, side, state_dir), partial(dial, side, state_dir, cpu_us))
        for _ in range(rounds):
            for side in SIDES:
                for mode in modes:
                    note(f"{mode}, messages/s", side, messages.measure(side, mode, seconds)["per_s"])
                    note(f"{mode}, CPU of the dialler for each, us", side, cpu_us.pop())
                for name, value in measure_handshakes(side, state_dir, seconds).items():
                    note({"per_s": "handshakes/s"}.get(name, "CPU of the listener for each, us"), side, value)
                note("CPU a second of a slot, us", side, 1e6 * measure_job(side, state_dir, subjobs))
    rows = []
    for what, sides in found.items():
        cells = [
            f"{statistics.median(sides[side]):,.0f} ({min(sides[side]):,.0f} - {max(sides[side]):,.0f})"
            for side in SIDES
        ]
        ratio = statistics.median(keyed / plain for plain, keyed in zip(*sides.values(), strict=True))
        rows.append((what, *cells, f"{ratio:.2f}"))
    common.print_table(("", "without keys", "with keys", "ratio"), rows)
    plain, keyed = found["CPU a second of a slot, us"].values()
    cost = (statistics.median(keyed) - statistics.median(plain)) / 1e6
    print(f"keys cost {100 * cost:.2f} % of a job with subjobs of a second")
    if save:
        summary: dict[str, Any] = {"rounds": found, "cost": cost}
        common.record("security", {"rounds": rounds, "seconds": seconds, "subjobs": subjobs}, summary)


if __name__ == "__main__":
    main()
