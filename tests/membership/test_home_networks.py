"""Real processes behind NAT, on slow and distant links."""

import json
import random
import signal
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from tests.support.grid_machines import GridMachines, Machine
from tests.support.internet import Internet, explain_unavailable
from tests.support.processes import Peer
from zlb.protocols.membership.admission import GridRole

pytestmark = pytest.mark.slow

Start = Callable[..., Peer]
CALL = """
import os, sys, zlb
data = os.urandom(int(sys.argv[1]))
with zlb.Grid(*sys.argv[2:]) as grid:
    future = grid.submit(bytes.upper, data)
    assert future.result() == data.upper()
    print(future.where.split(".")[0])
"""
STARVED = """
import time
from zlb.calls.runners.run_records import RunRecord
set_route = RunRecord.set_route  # between a peer's acceptance and the report of it
RunRecord.set_route = lambda *arguments: time.sleep(1) or set_route(*arguments)
"""
SEARCH = "-m", "zlb", "submit", "-a", "sleep", "--param", "seconds=0.02", "--all", "--json", "-r", ":500"


@pytest.fixture
def machines(tmp_path: Path) -> Iterator[GridMachines]:
    if why := explain_unavailable():
        pytest.skip(why)
    with Internet() as internet:
        yield GridMachines(internet, tmp_path)


@pytest.fixture
def start(spawn: Start) -> Start:
    def start(machine: Machine, *words: str, until: str = "listening") -> Peer:
        more = {"ZLB_STATE_DIR": str(machine.state_dir)}
        process = spawn(Peer, "zlb.cli.main", *words, prefix=machine.host.command(), more=more)
        process.wait_for(until)
        return process

    return start


def sum_by_machine(credit: list[dict[str, str]]) -> dict[str, int]:
    return {line["peer"].split(".")[0]: int(line["integers"]) for line in credit}


def test_a_peer_relays_calls_and_searches_between_two_nats(machines: GridMachines, start: Start) -> None:
    hub = machines.add("hub")
    home = machines.add("home", peers=(hub.endpoint(7401),), nat=True, rtt_ms=50)
    laptop = machines.add("laptop", peers=(hub.endpoint(7401),), nat=True, rtt_ms=50, uplink="1mbit")
    start(hub, "peer", "--slots", "1", "--listen", "tcp://*:7401")
    start(home, "peer", "--slots", "1", "--functions-from", laptop.fingerprint, until="integers a second")

    credit = sum_by_machine(json.loads(laptop.run(*SEARCH).splitlines()[-1])["credit"])
    assert (set(credit), sum(credit.values())) == ({"hub", "home"}, 500)
    assert laptop.run("-c", CALL, "200000") == "home\n"


def test_a_named_task_reaches_a_nat_through_a_peer_that_lacks_it(
    machines, start, words_package, environment, monkeypatch
):
    hub = machines.add("hub")
    home, laptop = (machines.add(name, peers=(hub.endpoint(7401),), nat=True) for name in ("home", "laptop"))
    start(hub, "peer", "--slots", "1", "--listen", "tcp://*:7401")
    monkeypatch.setitem(environment, "PYTHONPATH", words_package)
    start(home, "peer", "--slots", "1")
    assert (
        laptop.run("-c", "import zlb; print(zlb.Grid().submit('words:count_words', 'to be').result())")
        == "2\n"
    )


def test_the_first_count_of_slots_includes_a_distant_peer(machines: GridMachines, start: Start) -> None:
    hub, laptop = machines.add("hub"), machines.add("laptop")
    far = machines.add("far", peers=(hub.endpoint(7401),), nat=True, rtt_ms=100)
    options = "--slots", "1", "--listen", "tcp://*:7401", "--functions-from", laptop.fingerprint
    for machine in (hub, far):
        start(machine, "peer", *options, until="integers a second")
    laptop.run(*SEARCH, "--peer", hub.endpoint(7401))  # by its end the peers are linked
    assert laptop.run("-c", f"import zlb; print(zlb.Grid({hub.endpoint(7401)!r}).count_slots())") == "2\n"


def test_a_distant_peer_is_awaited_while_the_connections_thread_is_starved(machines, start):
    hub, laptop = machines.add("hub"), machines.add("laptop")
    far = machines.add("far", peers=(hub.endpoint(7401),), nat=True, rtt_ms=100)
    start(hub, "peer", "--slots", "1", "--listen", "tcp://*:7401")  # it refuses the laptop's functions
    start(far, "peer", "--slots", "1", "--functions-from", laptop.fingerprint).wait_for("hub joined")
    assert laptop.run("-c", STARVED + CALL, "1", hub.endpoint(7401)) == "far\n"


def test_a_tracker_relays_when_every_peer_is_behind_nat(machines: GridMachines, start: Start) -> None:
    hub, laptop = machines.add("hub", GridRole.TRACKER), machines.add("laptop", nat=True)
    tracker = "--tracker", hub.endpoint(7101)
    start(hub, "tracker", "--data", str(hub.state_dir / "log"), "--bootstrap", "--listen", "tcp://*:7101")
    for name in ("east", "west"):
        options = "--slots", "1", "--listen", "tcp://*:7401", "--functions-from", laptop.fingerprint
        start(machines.add(name, nat=True), "peer", *options, *tracker, until="enrolled")

    assert laptop.run("-c", CALL, "5000000", hub.endpoint(7101)) in ("east\n", "west\n")
    laptop.run(*SEARCH, *tracker)
    lines = laptop.run("-m", "zlb", "credit", "--json", *tracker).splitlines()
    credit = sum_by_machine([json.loads(line) for line in lines])
    assert (set(credit), sum(credit.values())) == ({"east", "west"}, 500)


def test_a_volunteer_behind_nat_reads_its_own_credit_and_nothing_else(
    machines: GridMachines, start: Start
) -> None:
    hub = machines.add("hub", GridRole.TRACKER)
    home = machines.add("home", GridRole.WORKER, peers=(hub.endpoint(7401),), nat=True)
    with pytest.raises(AssertionError, match="keeps no credit"):
        home.run("-m", "zlb", "credit")
    tracker = "--tracker", hub.endpoint(7101)
    start(hub, "tracker", "--data", str(hub.state_dir / "log"), "--bootstrap", "--listen", "tcp://*:7101")
    start(hub, "peer", "--slots", "1", "--listen", "tcp://*:7401", *tracker, until="enrolled")
    start(home, "peer", "--slots", "1", until="integers a second")
    credit = sum_by_machine(json.loads(hub.run(*SEARCH, *tracker).splitlines()[-1])["credit"])

    own = [json.loads(line) for line in home.run("-m", "zlb", "credit", "--json").splitlines()]
    assert sum_by_machine(own) == {"home": credit["home"]} and credit["hub"]
    with pytest.raises(AssertionError, match="a worker may not read the status"):
        home.run("-m", "zlb", "credit", "--reward", "100")
    with pytest.raises(AssertionError, match="cannot look up names"):
        home.run("-m", "zlb", "credit", "nightly")


@pytest.mark.nightly
def test_a_file_crosses_256_kbit_in_both_directions(
    machines: GridMachines, start: Start, tmp_path: Path
) -> None:
    server = machines.add("server")
    client = machines.add(
        "client", peers=(server.endpoint(7401),), uplink="256kbit", downlink="256kbit", rtt_ms=100
    )
    content = random.Random(1).randbytes(300_000)  # One message, which takes longer than any retry timer.
    (tmp_path / "original").write_bytes(content)
    (tmp_path / "shared").mkdir()
    start(
        server,
        "files",
        "serve",
        str(tmp_path / "shared"),
        "--writable",
        "--listen",
        "tcp://*:7201",
        until="zlb://",
    )

    url = f"zlb://{server.host.address}/file"
    client.run("-m", "zlb", "files", "put", str(tmp_path / "original"), url)
    client.run("-m", "zlb", "files", "get", url, str(tmp_path / "copy"))
    assert (tmp_path / "copy").read_bytes() == content


@pytest.mark.sampled(2)
@pytest.mark.parametrize("mistake", ["shorter list", "host name"])
def test_founders_with_keys_compare_their_lists(machines: GridMachines, start: Start, mistake: str) -> None:
    hosts = {name: machines.add(name, GridRole.TRACKER) for name in "abc"}
    correct = ",".join(f"{name}={machine.endpoint(7101)}" for name, machine in hosts.items())
    mistyped = correct.replace(hosts["c"].host.address, "localhost")

    def found(name: str, cluster: str) -> Peer:
        options = (
            "--data",
            str(hosts[name].state_dir / "log"),
            "--listen",
            "tcp://*:7101",
            "--cluster",
            cluster,
        )
        return start(hosts[name], "tracker", *options)

    first, second = (
        found("a", correct),
        found("b", mistyped if mistake == "host name" else correct.rpartition(",")[0]),
    )
    second.wait_for("assumed to be aliases" if mistake == "host name" else "accepts no jobs")
    if mistake == "shorter list":
        second.end(signal.SIGKILL)
        found("b", correct)
    third = found("c", correct)
    tracker = "--tracker", hosts["b"].endpoint(7101)
    third.wait_for("leads|follows")
    job = hosts["b"].run(*SEARCH, *tracker, "--detach")
    first.end(signal.SIGKILL)
    assert json.loads(job)["job"] in hosts["b"].run("-m", "zlb", "jobs", *tracker)
