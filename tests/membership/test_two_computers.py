"""Two computers in two lines, and nobody else gets in: machines with an address and a fresh home each.

Needs network namespaces (root in a container will do), and is skipped without them.
"""

import json
import os
import re
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

import pytest

from tests.support.namespaces import Machine, network
from tests.support.processes import ENOUGH_S, Peer, spawning
from tests.support.waiting import wait_until
from zlb.core.endpoints import parse, shown
from zlb.membership.grid_files import GridRecord
from zlb.membership.grid_membership import find_grid

pytestmark = pytest.mark.slow

MARKER = "a prefix that is nobody else's business"
CAPTURE = """
import socket, sys
packets = socket.socket(socket.AF_PACKET, socket.SOCK_RAW, socket.ntohs(3))
packets.bind((sys.argv[1], 0))
with open(sys.argv[2], "wb", 0) as file:
    print("ready", flush=True)
    while True:
        file.write(packets.recv(65536))
"""


@dataclass
class Grid:
    """Three machines; the first has founded a grid, the second has joined it."""

    machines: list[Machine]
    first: Peer
    second: Peer
    line: str


@pytest.fixture(scope="module")
def grid(environment: dict[str, str], tmp_path_factory: pytest.TempPathFactory) -> Iterator[Grid]:
    """One for all tests that leave it as it was: they may run in any order."""
    with founded(environment, tmp_path_factory) as made:
        yield made


@pytest.fixture
def own_grid(environment: dict[str, str], tmp_path_factory: pytest.TempPathFactory) -> Iterator[Grid]:
    """One to be changed."""
    with founded(environment, tmp_path_factory) as made:
        yield made


@contextmanager
def founded(environment: dict[str, str], tmp_path_factory: pytest.TempPathFactory) -> Iterator[Grid]:
    """A grid on a network of its own."""
    with network(3) as net, spawning(environment) as spawn:
        machines = [
            Machine(
                ("ip", "netns", "exec", net.namespace(number)),
                tmp_path_factory.mktemp(f"home{number}"),
                spawn,
            )
            for number in range(3)
        ]
        first = machines[0].start("grid", "create")
        line = first.wait_for("^zlb-peer --join '(zlb1:.*)'$")[1]
        first.wait_for("listening on")
        second = machines[1].start("peer", "--join", line)
        second.wait_for("joined")
        yield Grid(machines, first, second, line)


WORK = "submit", "-a", "sleep", "--param", "seconds=0.2", "--all", "--json", "-r"


def test_a_job_runs_on_both_machines(grid: Grid) -> None:
    answer = grid.machines[1].zlb(*WORK, ":50")
    assert answer.code == 0, answer.err
    assert len({credit["peer"].split(".")[0] for credit in answer.done["credit"]}) == 2, answer.done


def test_a_job_of_the_first_machine_reaches_one_that_only_dials_out(grid: Grid) -> None:
    answer = grid.machines[0].zlb(*WORK, ":50")
    assert (answer.code, answer.done["tested"]) == (0, "50"), answer.err
    grid.first.wait_for(f"passes job {answer.done['job']} on to ")


CALLS = """
import time, zlb
with zlb.Grid() as grid:
    futures = [grid.submit(time.sleep, 0.5) for _ in range(8)]
    for future in futures:
        future.result(60)
        print(future.where)
"""


def test_functions_run_on_both_machines_if_the_owner_of_the_other_lets_them(grid: Grid) -> None:
    one, other = grid.machines[:2]
    (key,) = one.zlb("keys", "show", "--json").events
    told = other.start("peer", "--join", grid.line, "--functions-from", key["fingerprint"])
    told.wait_for("joined")
    told.end(signal.SIGTERM)
    friend = other.start("peer")
    friend.wait_for("joined")
    script = [*one.where, sys.executable, "-P", "-c", CALLS]
    environment = {**os.environ, **one.environment}
    said = subprocess.run(
        script, env=environment, capture_output=True, text=True, timeout=ENOUGH_S, check=False
    )
    assert len({line.split(".")[0] for line in said.stdout.split()}) == 2, said.stdout + said.stderr
    friend.end(signal.SIGTERM)


def test_an_invitation_that_is_used_up_lets_nobody_in(grid: Grid) -> None:
    answer = grid.machines[2].zlb("grid", "join", grid.line)
    assert (answer.code, "used up" in answer.err) == (6, True), answer.err


def test_a_grid_is_not_created_where_its_peer_could_not_listen(grid: Grid) -> None:
    machine = grid.machines[0]
    again = machine.zlb("grid", "create", "--state-dir", str(machine.home / "other"))
    assert (again.code, "7401 is in use" in again.err) == (7, True), again.err
    there = "--state-dir", str(machine.home / "other"), "--listen", "tcp://127.0.0.1:7409"
    unreachable = machine.zlb("grid", "create", *there)
    assert (unreachable.code, "no other machine can reach" in unreachable.err) == (2, True), unreachable.err
    assert not (machine.home / "other").exists()


def test_the_doctor_finds_nothing_wrong_and_sees_who_came_in(grid: Grid) -> None:
    first, second = (machine.zlb("doctor", "--json") for machine in grid.machines[:2])
    assert (first.code, second.code) == (0, 0), first.out + second.out
    (port,) = (line["text"] for line in first.events if line["topic"] == "port")
    assert port.startswith("7401: 10.") and port.endswith(" came in")


def captured(grid: Grid, machine: int, device: str, file: Path, submit: Callable[[], object]) -> bytes:
    """What went over a device of a machine meanwhile."""
    inside = grid.machines[machine].where
    with subprocess.Popen(
        [*inside, sys.executable, "-c", CAPTURE, device, str(file)], stdout=subprocess.PIPE, text=True
    ) as capture:
        assert capture.stdout is not None and capture.stdout.readline() == "ready\n"
        submit()
        capture.kill()
    return file.read_bytes()


def test_who_listens_in_learns_nothing(grid: Grid, tmp_path: Path) -> None:
    one, other = grid.machines[:2]
    words = "submit", "-d", "16", "--lowest", "--prefix", MARKER

    def over_the_network() -> None:
        assert other.zlb(*words, "--peer", _keyed(one)).code == 0

    seen = captured(grid, 0, "eth0", tmp_path / "keyed", over_the_network)
    assert len(seen) > 2_000 and MARKER.encode() not in seen

    def on_loopback() -> None:
        assert other.zlb(*words, "--peer", "tcp://127.0.0.1:7001").code == 0

    seen = captured(grid, 1, "lo", tmp_path / "local", on_loopback)
    assert b"CURVE" in seen and MARKER.encode() not in seen


def _keyed(machine: Machine) -> str:
    """Where others reach the peer of that machine."""
    record = json.loads((machine.home / ".local/state/zlb/grid.json").read_text())
    host = re.search(r"inet (10\.\S+)/", subprocess.check_output([*machine.where, "ip", "addr"], text=True))
    assert host is not None
    return str(record["local"]).replace("127.0.0.1", host[1])


def test_a_removed_machine_is_cut_off_and_everybody_leaves_when_asked(
    own_grid: Grid,
) -> None:
    grid = own_grid
    name = json.loads((grid.machines[1].home / ".local/state/zlb/grid.json").read_text())["name"]
    grid.machines[0].start("peer", "--listen", "127.0.0.1:*").wait_for("listening on")
    answer = grid.machines[0].zlb("grid", "revoke", name)
    assert answer.code == 0 and not answer.err, answer.err
    grid.first.wait_for(rf"{name}\S* left: was removed from the grid")
    listed = {
        line["name"]: line["state"] for line in grid.machines[0].zlb("grid", "members", "--json").events
    }
    assert listed[name] == "removed"
    grid.second.wait_for("left: ")
    doctor = grid.machines[1].zlb("doctor")
    assert doctor.code == 6 and "was removed by the owner" in doctor.out, doctor.out
    assert "curve.key" in doctor.out
    assert "this machine was removed" in grid.machines[1].zlb("jobs").err
    assert [peer.end(signal.SIGTERM) for peer in (grid.first, grid.second)] == [0, 0]


def test_machines_that_have_moved_find_each_other_by_beacons(own_grid: Grid) -> None:
    assert [peer.end(signal.SIGTERM) for peer in (own_grid.second, own_grid.first)] == [0, 0]
    second = own_grid.machines[1].start("peer", "--beacon")
    second.wait_for("listening on")
    own_grid.machines[0].start("peer", "--beacon", "--listen", "tcp://*:7555")
    second.wait_for("joined")


def test_a_grid_survives_a_new_address_of_the_owner_through_another_member(own_grid: Grid) -> None:
    owner, public, laptop = own_grid.machines

    def read_record(machine: Machine) -> GridRecord:
        return find_grid(machine.home / ".local/state/zlb").record

    public.start("peer", "--listen", "tcp://*:7402", "--slots", "1").wait_for("joined")
    (line,) = owner.zlb("grid", "invite", "--role", "submitter", "--json").events
    assert laptop.zlb("grid", "join", line["invitation"], "--name", "laptop").code == 0
    wait_until(lambda: laptop.zlb("top", "--once").code == 0 and read_record(laptop).addresses)

    old = parse(read_record(public).peers[0]).host
    new = old.rpartition(".")[0] + ".99"
    for action, host in (("del", old), ("add", new)):
        subprocess.run([*owner.where, "ip", "addr", action, f"{host}/24", "dev", "eth0"], check=True)
    wait_until(lambda: new in read_record(public).peers[0])
    wait_until(lambda: laptop.zlb("top", "--once").code == 0 and new in read_record(laptop).peers[0])
    assert not any(f"{old}:" in peer for peer in read_record(laptop).peers)

    # The owner needs no key for a member that it has seen, and no peer of its own to revoke.
    own_grid.first.end(signal.SIGTERM)
    assert owner.zlb("top", "--once", "--peer", shown(read_record(owner).addresses[0])).code == 0
    assert owner.zlb("grid", "revoke", "laptop").code == 0
    wait_until(lambda: read_record(public).revocation)


def test_a_worker_is_told_once_what_services_deny_it(own_grid: Grid) -> None:
    owner, _, worker = own_grid.machines
    invitation = re.search("zlb1:[^']*", owner.zlb("grid", "invite").out)[0]
    assert worker.zlb("grid", "join", invitation).code == 0
    host = parse(find_grid(worker.home / ".local/state/zlb").peers[0]).host
    owner.start(
        "tracker", "--bootstrap", "--data", str(owner.home / "log"), "--listen", "tcp://*:7101"
    ).wait_for("leads")
    denied = worker.zlb("submit", "--difficulty", "9", "--tracker", f"{host}:7101")
    assert denied.code == 5 and "a worker may not" in denied.err
    assert "zlb cancel" not in denied.err

    serve = "feed", "serve", "clock", "--command", "date"
    owner.start(*serve, "--listen", "tcp://*:7301").wait_for("is served")
    worker.start(*serve, "--peer", f"{host}:7301").wait_for("refused: a worker may not publish")

    gateway = owner.start("gateway", "--accept-agents", "--gossip", "tcp://*:7501")
    gateway.wait_for("other gateways join")
    agent = worker.start("agent", "-v", "127.0.0.1:9001", "--peer", f"{host}:7501")
    agent.wait_for("refuses: a worker may not")
    for _ in range(2):  # a line of load each second, and ten reports
        assert "refuses" not in agent.next()
