"""`zlb-tracker --cluster lab1,lab2,lab3`, and what a tracker says instead of waiting in silence."""

import re
import signal
from unittest.mock import Mock

import pytest
from click.testing import CliRunner

from tests.support.namespaces import Machine, network
from tests.support.offline_grid import OfflineGrid
from tests.support.tracker_room import Room, at
from zlb.cli.commands.tracker import tracker
from zlb.core.errors import ZlbError
from zlb.core.events import Notice
from zlb.core.limits import SECOND
from zlb.core.replica import Configuration, Saved
from zlb.protocols.membership.permissions import GridRole
from zlb.protocols.tracker.cluster_start import make_first_snapshot
from zlb.tracker.named_cluster import claim_log
from zlb.tracker.run_tracker import found_cluster

LABS = "lab1", "lab2", "lab3"
CLUSTER = "--cluster", ",".join(LABS)


@pytest.fixture
def machines(tmp_path, spawn):
    """The labs have each other in /etc/hosts, and themselves on loopback, as on Debian. The laptop knows no names."""
    with network(4) as lan:
        found = {}
        for number, name in enumerate((*LABS, "laptop")):
            home = tmp_path / name
            home.mkdir()
            known = dict(zip(LABS, lan.hosts, strict=False)) if name in LABS else {}
            known |= {name: "127.0.1.1", "localhost": "127.0.0.1"}
            (home / "hosts").write_text("".join(f"{address} {host}\n" for host, address in known.items()))
            setup = f'hostname {name} && mount --bind "$HOME/hosts" /etc/hosts && exec "$@"'
            where = "ip", "netns", "exec", lan.namespace(number), "unshare", "-mu", "sh", "-c", setup, "-"
            found[name] = Machine(where, home, spawn)
        yield found


def create_grid(laptop, role):
    peer = laptop.start("grid", "create", "--slots", "1", "--nice", "0")
    peer.wait_for("listening")
    invited = laptop.zlb("grid", "invite", "--own", "--role", role, "--uses", "3")
    return peer, re.search(r"zlb1:[\w=-]+", invited.out)[0]


@pytest.mark.slow
def test_one_join_and_one_command_on_each_machine_survive_the_leader(machines):
    laptop = machines["laptop"]
    peer, invitation = create_grid(laptop, "tracker")
    trackers = {}
    for name in LABS:
        assert machines[name].zlb("grid", "join", invitation).code == 0
        trackers[name] = machines[name].start("tracker", *CLUSTER)
        if name == "lab1":
            trackers[name].wait_for("no member called lab3")
            trackers[name].wait_for("waits for lab2, lab3")
    peer.wait_for("enrolled with")
    submitted = laptop.zlb("submit", "--range", "0:2**32", "--difficulty", "20", "--detach")
    assert submitted.code == 0, submitted.err
    leader = laptop.zlb("tracker", "status", "--json").events[0]["leader"]
    trackers[leader].end(signal.SIGKILL)
    waited = laptop.zlb("wait", submitted.out.strip())
    assert waited.integers == [828028], waited.err

    peer.end(signal.SIGTERM)
    machines[leader].start("tracker", *CLUSTER).wait_for("follows|leads")


@pytest.mark.slow
def test_files_and_gateways_are_reached_by_name_even_after_the_owner_has_left(machines):
    server, client, outsider, laptop = machines.values()
    peer, invitation = create_grid(laptop, "submitter")
    for machine in (server, client):
        assert machine.zlb("grid", "join", invitation).code == 0
    (server.home / "data").mkdir()
    (server.home / "data" / "a.csv").touch()
    server.start("files", "serve", str(server.home / "data"), "--listen", "tcp://*:7201").wait_for(
        "zlb://lab1/"
    )
    listed = client.zlb("files", "ls", "zlb://lab1/")
    assert (listed.out, listed.err) == ("a.csv\n", "")

    peer.end(signal.SIGTERM)
    gateway = "gateway", "--backend", "127.0.0.1:8000", "--slots", "4"
    server.start(*gateway, "--gossip", "tcp://*:7501").wait_for("--peer lab1:7501")
    client.start(*gateway, "--peer", "lab1:7501").wait_for("lab1.* shares these servers")
    outsider.start("submit", "--range", ":10", "--difficulty", "1", "--peer", "lab1:7501").wait_for(
        "invitation"
    )


@pytest.mark.slow
def test_a_client_without_a_peer_sends_nothing_to_a_server_that_was_revoked(machines):
    server, client, _, laptop = machines.values()
    _, invitation = create_grid(laptop, "submitter")
    for machine in (server, client):
        assert machine.zlb("grid", "join", invitation).code == 0
    (data := server.home / "data").mkdir()
    serving = server.start("files", "serve", str(data), "--writable", "--listen", "tcp://*:7201")
    with_key = serving.wait_for(r"zlb://\S+@\S+")[0]
    for url in (f"{with_key}a", "zlb://lab1/b"):
        assert client.zlb("files", "put", __file__, url).code == 0
    assert laptop.zlb("grid", "revoke", "lab1").code == 0
    (grid_file,) = client.home.rglob("grid.json")
    uninformed = grid_file.read_bytes()
    for url, why in (("zlb://lab1/c", "no member called lab1"), (f"{with_key}d", "removed")):
        grid_file.write_bytes(uninformed)
        assert why in client.zlb("files", "put", __file__, url).err
    assert sorted(path.name for path in data.iterdir()) == ["a", "b"]


@pytest.fixture
def offline(tmp_path, monkeypatch):
    monkeypatch.setattr("zlb.drivers.dns._look_up", lambda host: [])
    for module in ("drivers.dns", "membership.grid_membership"):
        monkeypatch.setattr(f"zlb.{module}.list_own_addresses", lambda: ["192.0.2.1"])
    monkeypatch.setattr("zlb.drivers.process_setup.prepare_process", lambda: None)
    monkeypatch.setattr("zlb.nodes.tracker.Tracker", Mock(side_effect=AssertionError("it would run")))
    return OfflineGrid(tmp_path, monkeypatch)


@pytest.fixture
def lab1(offline):
    return offline.join("lab1", offline.invite(GridRole.TRACKER)).state_dir


def start(state_dir, *words):
    return CliRunner().invoke(tracker, ["--state-dir", str(state_dir), *words])


def refusal(state_dir, *words):
    result = start(state_dir, *words)
    assert result.exit_code == 2, result
    return result.stderr


@pytest.mark.parametrize(
    ("words", "why"),
    [
        (("--cluster", "lab1,LAB1"), "named twice"),
        (("--cluster", "lab1,b=lab2:7101"), "is not ID=ENDPOINT"),
        ((*CLUSTER, "--id", "a"), "this machine's name: lab1"),
        ((*CLUSTER, "--listen", "127.0.0.1:7101"), "other machines can reach"),
        ((*CLUSTER, "--listen", "tcp://*:*"), "fixed port"),
    ],
)
def test_contradictions_are_refused(lab1, words, why):
    assert why in refusal(lab1, *words)
    assert not (lab1 / "tracker").exists()


def test_a_missing_membership_and_a_wrong_role_name_the_invitation(offline, tmp_path):
    assert "is not in one" in refusal(tmp_path / "outsider", *CLUSTER)
    own = offline.join("lab1", offline.invite(is_own=True))
    assert "zlb grid invite --own --role tracker, and join again\n" in refusal(own.state_dir, *CLUSTER)


def test_this_machine_under_another_id_is_refused_unless_it_replaces_that(lab1, monkeypatch):
    monkeypatch.setattr("zlb.tracker.run_tracker.run_tracker", Mock())
    words = "--data", str(lab1 / "log"), "--cluster", "b=192.0.2.2:7101,a=192.0.2.1:7101", "--listen"
    assert "write lab1=tcp://192.0.2.1:7101" in refusal(lab1, *words, "tcp://*:7101")
    assert start(lab1, *words, "tcp://*:7101", "--id", "lab1").exit_code == 0
    assert start(lab1, *words, "tcp://*:7102").exit_code == 0


@pytest.mark.parametrize("node", ["lab1", "tracker"])
def test_the_log_of_a_lone_tracker_is_refused_and_kept(lab1, node, monkeypatch):
    monkeypatch.setattr("zlb.tracker.run_tracker.open_bus", Mock())
    found_cluster(lab1 / "tracker", "zlb", node)
    log = (lab1 / "tracker" / "log.sqlite3").read_bytes()
    for _ in range(2):
        assert f"another cluster, with {node}" in refusal(lab1, *CLUSTER)
    assert (lab1 / "tracker" / "log.sqlite3").read_bytes() == log


def test_a_founder_with_an_address_is_looked_up_by_its_id(offline, tmp_path, monkeypatch):
    offline.join("lab2")
    monkeypatch.setattr("zlb.nodes.tracker.Tracker", Mock())
    monkeypatch.setattr("zlb.tracker.run_tracker.Reactor", lambda node, bus, *_, **__: bus)
    monkeypatch.setattr("zlb.tracker.run_tracker.run_reactor", lambda bus, stop: bus.close())
    words = "--data", str(tmp_path / "log"), "--id", "owner", "--listen", "127.0.0.1:*"
    result = start(offline.owner.state_dir, *words, "--cluster", "owner=192.0.2.1:7101,lab2=192.0.2.2:7101")
    assert "lab2 has the wrong role" in result.stdout


def test_a_list_can_be_corrected_until_the_cluster_forms_and_then_outlives_its_changes(tmp_path):
    def save(names, history=""):
        return Saved(
            snapshot=make_first_snapshot(Configuration(tuple(names)), history), first=2 if history else 1
        )

    claim_log(tmp_path, Saved(), "abx")
    claim_log(tmp_path, save("abx"), "abc")
    changed = save("abd", "id")
    claim_log(tmp_path, changed, "cba")
    with pytest.raises(ZlbError, match="another cluster, with a, b, d"):
        claim_log(tmp_path, changed, "abx")
    claim_log(tmp_path, changed, "abd")


def list_notices(room, name):
    return [event.text for node, event in room.events if node == name and isinstance(event, Notice)]


def test_a_tracker_says_that_it_waits_to_be_added_or_for_a_majority():
    room = Room("abcd", joining="d")
    room.elect()
    members = " ".join(f"--tracker {at(name)}" for name in "abc")
    assert list_notices(room, "d") == [
        f"d is not in its --cluster list, and waits for 'zlb tracker add d={at('d')} {members}'"
    ]
    room.run(SECOND)
    room.away = {"b", "c"}
    room.run(30 * SECOND)
    assert list_notices(room, "a") == ["no majority: a reaches 1 of 3 trackers, b, c missing"]


@pytest.mark.slow
def test_trackers_meet_by_their_list_after_all_addresses_have_changed():
    room = Room()
    for name in "abc":
        room.start(name, listen=at(f"old-{name}"), incarnation=2)
    room.elect()
    room.run(5 * SECOND)
    assert room.nodes["a"].registry.trackers["b"] == at("old-b")
    for name in "abc":
        room.start(name, incarnation=3)
    room.run(20 * SECOND)
    assert room.nodes["a"].registry.trackers["b"] == at("b")
