"""Revocations, certificates and addresses reach processes that are already running."""

import os
import random
import re
import signal
import time

import pytest

from tests.support.offline_grid import DAY_S
from tests.support.one_account import in_one_account
from tests.support.ports import free_ports
from tests.support.processes import Peer
from tests.support.waiting import wait_until
from zlb.core import limits
from zlb.core.effects import Emit, Send
from zlb.core.endpoints import parse, with_key
from zlb.core.events import Stopped
from zlb.drivers.bus.link_guard import CUT_NS
from zlb.files import FileClient
from zlb.membership import upkeep
from zlb.membership.connections import open_bus
from zlb.membership.grid_membership import find_grid, join_grid, leave_grid
from zlb.membership.grid_owner import invite
from zlb.membership.upkeep import Upkeep
from zlb.nodes.grid_contact import GridContact
from zlb.protocols.membership.permissions import GridRole
from zlb.wire.capabilities import CURRENT
from zlb.wire.messages import Hello

BOUND_NS = 5 * limits.SECOND


def follow(member):
    return Upkeep(member, member.peers, open_contact=None).keys


def test_an_idle_bus_learns_of_a_revocation_in_time_to_disconnect_within_5_s(offline):
    """On a virtual clock, by the deadlines that the bus itself gives to its reactor."""
    mallet, now = offline.join("mallet"), time.monotonic_ns()
    bus = open_bus("files", offline.owner.state_dir, (), "tcp://127.0.0.1:*")
    try:
        bus.resume(now)
        offline.owner.save_revocation(offline.revoke("mallet"))
        assert not bus.keys.rules.is_revoked(mallet.curve.public)
        assert bus.deadline() + CUT_NS <= now + BOUND_NS
        bus.resume(bus.deadline())
        assert bus.keys.rules.is_revoked(mallet.curve.public)
    finally:
        bus.close()


def test_a_running_process_takes_over_a_new_certificate_and_address(offline):
    keys = follow(offline.join("lab", offline.invite(GridRole.WORKER)))
    keys.refresh()
    offline.owner.record.advertise = "tcp://10.0.7.7:7401"
    joined = offline.join("lab")
    keys.refresh()
    assert keys.rules.certificate == joined.record.certificate
    assert keys.hosts["10.0.7.7"] == offline.owner.curve.public


def test_it_keeps_what_it_knows_if_the_file_is_damaged_gone_or_for_another_key(offline, caplog):
    member = offline.join("lab")
    keys, certificate = follow(member), member.record.certificate
    (member.state_dir / "grid.json").write_text("{")
    keys.refresh()
    keys.refresh()
    assert len(caplog.messages) == 1 and "damaged" in caplog.text
    leave_grid(member.state_dir)
    keys.refresh()
    (member.state_dir / "curve.key").unlink()
    offline.join("lab")
    keys.refresh()
    assert keys.rules.certificate == certificate


def test_opening_a_connection_in_the_last_30_days_renews_or_warns_first(offline, caplog):
    reaching, cut_off = offline.join("reaching"), offline.join("cut-off")
    offline.now_s += 340 * DAY_S
    keys = follow(reaching)
    assert reaching.read_certificate(keys.rules.certificate).expires_s == int(offline.now_s) + 365 * DAY_S
    assert not caplog.messages
    offline.is_up = False
    follow(cut_off), follow(cut_off)
    assert len(caplog.messages) == 1 and "expires in 25 d" in caplog.text


def test_only_the_peers_of_other_members_are_remembered(offline):
    owner, member = offline.owner, offline.join("lab")
    keys = follow(owner)
    keys.rules.on_credential(member.curve.public, member.record.certificate)
    keys.rules.is_open = True
    greetings = (member, "p-1"), (member, "files"), (owner, "p-2"), (None, "p-3")
    for port, (sender, node) in enumerate(greetings, 7401):
        key = sender.curve.public if sender else bytes(32)
        keys.on_greeting(
            key, Hello(f"a.b.{node}", 1, "", with_key(f"tcp://10.0.0.2:{port}", key), "", software=CURRENT)
        )
    assert [parse(known).port for known in find_grid(owner.state_dir).record.addresses] == ["7401"]


def test_workers_do_not_displace_the_addresses_of_reachable_members(offline):
    owner = offline.owner
    keys = follow(owner)
    for host, role in enumerate((GridRole.SUBMITTER, GridRole.WORKER, GridRole.SUBMITTER), 2):
        member = offline.join(f"lab{host}", offline.invite(role))
        keys.rules.on_credential(member.curve.public, member.record.certificate)
        listen = with_key(f"tcp://10.0.0.{host}:7401", member.curve.public)
        keys.on_greeting(member.curve.public, Hello("a.b.p-1", 1, "", listen, "", software=CURRENT))
    hosts = [parse(known).host for known in find_grid(owner.state_dir).record.addresses]
    assert hosts == ["10.0.0.4", "10.0.0.2", "10.0.0.3"]


def test_only_a_members_service_without_peers_keeps_a_contact(offline, monkeypatch):
    kept, member = [], offline.join("lab")
    monkeypatch.setattr(upkeep, "CONTACT_DELAY_S", 0)
    monkeypatch.setattr(upkeep._Contact, "keep", lambda _, wanted, __: kept.append(wanted))
    for grid, dialled in ((member, member.peers), (offline.owner, ()), (member, ())):
        Upkeep(grid, dialled, open_contact=None).refresh()
    assert kept == [list(member.peers)]


def test_the_contact_follows_its_endpoints_and_stops_without_any():
    wanted = ["tcp://a:1"]
    node = in_one_account(GridContact("k", 1, lambda: wanted, random.Random(1)))
    effects = node.on_start(0)
    for now, wanted in ((10 * limits.SECOND, ["tcp://b:1"]), (20 * limits.SECOND, [])):  # noqa: B007 - read by the node
        while (due := node.deadline()) < now and Emit(Stopped()) not in effects:
            effects += node.on_tick(due)
    assert list(dict.fromkeys(effect.to for effect in effects if type(effect) is Send)) == [
        "tcp://a:1",
        "tcp://b:1",
    ]
    assert Emit(Stopped()) in effects


def succeeds(action):
    try:
        action()
    except OSError:
        return False
    return True


@pytest.mark.slow
def test_a_file_server_on_another_machine_follows_roles_and_revocations(spawn, zlb, tmp_path):
    """Its machine runs no peer, and the client keeps its connection open."""
    (port,), shared = free_ports(1), tmp_path / "shared"
    shared.mkdir()

    def start(machine, *words):
        return spawn(Peer, "zlb.cli.main", *words, "--state-dir", str(tmp_path / machine))

    def join(machine, role):
        return join_grid(
            invite(find_grid(tmp_path / "owner"), role, 1, 3600 * limits.SECOND), tmp_path / machine, machine
        )

    where = "--listen", f"tcp://*:{port}", "--advertise", f"127.0.0.1:{port}"
    owner = start("owner", "grid", "create", *where, "--slots", "1")
    owner.wait_for("listening on")
    server, _ = join("server", GridRole.WORKER), join("mallet", GridRole.WORKER)
    serving = start(
        "server", "files", "serve", str(shared), "--writable", "--volunteers", "--listen", "tcp://*:*"
    )
    files_port = serving.wait_for(r"zlb://\S+:(\d+)/")[1]
    address = re.sub("^tcp", "zlb", with_key(f"tcp://127.0.0.1:{files_port}", server.curve.public))
    with FileClient(address, 3 * limits.SECOND, tmp_path / "mallet") as client:
        wait_until(lambda: succeeds(lambda: client.stat("")))
        assert not succeeds(lambda: client.make_directory("denied"))
        join("mallet", GridRole.SUBMITTER)
        wait_until(lambda: succeeds(lambda: client.make_directory("allowed")))
        assert zlb("grid", "revoke", "mallet", "--state-dir", str(tmp_path / "owner")).code == 0
        wait_until(lambda: not succeeds(lambda: client.stat("")))
    assert find_grid(server.state_dir).record.revocation == find_grid(tmp_path / "owner").record.revocation
    with FileClient(address, state_dir=tmp_path / "owner") as client:
        assert [entry.name for entry in client.list("")] == [b"allowed"]


@pytest.mark.slow
@pytest.mark.parametrize("is_running", [True, False])
def test_a_server_that_was_revoked_without_a_link_learns_it_and_serves_only_its_own_machine(
    spawn, zlb, tmp_path, is_running
):
    (port,), shared = free_ports(1), tmp_path / "shared"
    shared.mkdir()

    def start(machine, *words):
        return spawn(Peer, "zlb.cli.main", *words, "--state-dir", str(tmp_path / machine))

    def serve():
        serving = start("server", "files", "serve", str(shared), "--writable", "--listen", "tcp://*:*")
        return serving, serving.wait_for(r"zlb://\S+:(\d+)/")[1]

    where = "--listen", f"tcp://*:{port}", "--advertise", f"127.0.0.1:{port}", "--slots", "1"
    owner = start("owner", "grid", "create", *where)
    owner.wait_for("listening on")
    line = invite(find_grid(tmp_path / "owner"), GridRole.SUBMITTER, 2, 3600 * limits.SECOND)
    server, desk = (join_grid(line, tmp_path / name, name) for name in ("server", "desk"))
    desk.change(lambda record: setattr(record, "peers", ()))  # so it never hears of the revocation
    owner.end(signal.SIGTERM)
    if is_running:
        serving, files_port = serve()
    assert zlb("grid", "revoke", "server", "--state-dir", str(tmp_path / "owner")).code == 0
    start("owner", "peer", "--slots", "1").wait_for("listening on")
    if is_running:
        serving.wait_for("this machine was removed")
    else:
        serving, files_port = serve()
    address = re.sub("^tcp", "zlb", with_key(f"tcp://127.0.0.1:{files_port}", server.curve.public))
    refusal = pytest.raises(OSError, match="the machine at the other end was removed")
    with FileClient(address, state_dir=desk.state_dir) as client, refusal:
        wait_until(lambda: not succeeds(lambda: client.stat("")))  # each bus of the server has its own timer
        client.make_directory("theirs")
    with FileClient(address, state_dir=server.state_dir) as client:
        client.make_directory("own")
    assert os.listdir(shared) == ["own"]


def test_a_running_process_renews_when_it_is_due_unless_it_was_revoked(offline):
    members = offline.join("lab"), offline.join("mallet")
    running = [follow(member) for member in members]
    members[1].save_revocation(offline.revoke("mallet"))
    offline.now_s += 31 * DAY_S
    for keys, member in zip(running, members, strict=True):
        keys.refresh()
        upkeep._SHARED[os.getpid(), member.state_dir][0].wait()
    running[0].refresh()
    assert running[0].rules.certificate != members[0].record.certificate
    assert offline.asked == len(members) + 1
