"""Taking trust back takes effect, or says that it has not."""

import json
import shutil
import socket
from types import SimpleNamespace

import pytest
from click.testing import CliRunner

from tests.support.offline_grid import DAY_S, OfflineGrid
from tests.support.trust_sequences import Machines, Sequence
from zlb.cli.commands import service
from zlb.cli.main import zlb
from zlb.cli.output import invitations
from zlb.core.errors import ExitCode, ZlbError
from zlb.drivers.state_dir import State
from zlb.membership import connections, grid_owner, member_list
from zlb.membership.grid_files import GridRecord
from zlb.membership.grid_membership import find_grid, leave_grid
from zlb.membership.grid_owner import create_grid
from zlb.membership.peer_settings import read_settings
from zlb.membership.renewal import renew
from zlb.peer import member_peer
from zlb.protocols.membership.certificate_authority import Member, MembersRecord
from zlb.protocols.membership.permissions import GridRole
from zlb.wire.capabilities import CURRENT, Software
from zlb.wire.messages import Welcome

KEY = "abcd-efgh-2345-mnop"


@pytest.fixture
def machines(tmp_path, monkeypatch):
    """A grid in which `ann` is an own machine that trusts the owner."""
    machines = Machines(tmp_path, monkeypatch)
    machines.run("owner", "grid", "create", "--name", "owner", "--advertise", "127.0.0.1:7401")
    line = json.loads(machines.run("owner", "grid", "invite", "--own", "--json").stdout)["invitation"]
    machines.run("ann", "peer", "--join", line, "--name", "ann", "--trust-owner", "--beacon")
    return machines


def create_again(grid, is_open):
    return create_grid(grid.state_dir, "tcp://*:7401", None, "owner", is_open)


def read_format(grid, name):
    return json.loads((grid.state_dir / name).read_text())["format"]


@pytest.mark.sampled(3)
@pytest.mark.slow
@pytest.mark.parametrize("seed", range(8))
def test_who_may_run_code_where_equals_the_model(seed, tmp_path, monkeypatch):
    Sequence(seed, Machines(tmp_path, monkeypatch)).run()


# -- saved options


def test_install_replaces_the_trust_options_and_says_whose_code_runs(machines):
    output = machines.run("ann", "service", "install", "--sandbox", "--allow-network").output
    assert "code of its own account unconfined, and code of other submitters in the sandbox" in output
    assert "stay in force" not in output and "--sandbox" not in machines.services["ann"]
    machines.run("ann", "service", "install", "--functions-from", KEY)
    saved = read_settings(find_grid(machines.folder / "ann"))
    assert saved == type(saved)(functions_from=(KEY,), beacon=True)
    assert KEY in machines.run("ann", "service", "install", "--sandbox", "--save").output


def test_install_without_trust_options_says_that_the_saved_ones_stay(machines):
    output = machines.run("ann", "service", "install", "--idle-only").output
    assert "owner's machines unconfined" in output and "stay in force: --trust-owner;" in output
    assert "owner's machines" not in machines.run("ann", "service", "install", "--remember").output


@pytest.mark.parametrize("has_started", [False, True])
def test_a_failed_installation_keeps_the_saved_options(machines, has_started):
    def read_saved():
        return read_settings(find_grid(machines.folder / "ann"))

    def fail(arguments, undo):
        if has_started:
            undo()
            assert read_saved() == before  # the former peer starts now
        raise ZlbError("no session", ExitCode.FAILED)

    before = read_saved()
    service.find_login_service().install = fail
    assert machines.run("ann", "service", "install", "--sandbox").exit_code == 6
    assert read_saved() == before


def test_saving_options_says_that_a_running_peer_keeps_its_own(machines, caplog):
    with socket.create_server(("127.0.0.1", 0)) as listener:
        find_grid(machines.folder / "ann").note_peer(f"tcp://127.0.0.1:{listener.getsockname()[1]}")
        machines.run("ann", "peer", "--trust-owner", "--save")
        assert "restart" not in caplog.text
        machines.run("ann", "peer", "--remember")
    assert "keeps its own until you restart it" in caplog.text


# -- leaving and creating again


def test_leaving_warns_of_a_peer_that_does_not_stop(tmp_path, monkeypatch, caplog):
    monkeypatch.setattr(member_peer, "STOP_S", member_peer.STOP_POLL_S)
    with State(tmp_path) as second:
        with State(tmp_path) as first:
            first.claim_identity()
            second.claim_identity()
        member_peer.wait_for_peers_to_stop(tmp_path)
    member_peer.wait_for_peers_to_stop(tmp_path)
    assert ["still running" in message for message in caplog.messages] == [True]


def test_revocations_outlive_leave_and_create(offline):
    laptop = offline.join("laptop")
    offline.revoke("laptop")
    leave_grid(offline.owner.state_dir)
    create_again(offline.owner, is_open=False)
    owner = find_grid(offline.owner.state_dir)
    assert owner.make_keys().rules.is_revoked(laptop.curve.public)
    assert sorted(member.name for member in grid_owner.list_members(owner)) == ["laptop", "owner"]


def test_a_service_restores_revocations_that_an_earlier_release_dropped(offline, monkeypatch):
    laptop = offline.join("laptop")
    offline.revoke("laptop")  # only members.json has it
    monkeypatch.setattr(
        connections, "Bus", lambda me, context, listen, publish, keys, *_: SimpleNamespace(keys=keys)
    )
    keys = connections.open_bus("p-1", offline.owner.state_dir, listen="tcp://127.0.0.1:7401").keys
    assert keys.rules.is_revoked(laptop.curve.public)


def test_closing_an_open_grid_is_refused_with_a_way_that_works(tmp_path, monkeypatch):
    owner = OfflineGrid(tmp_path, monkeypatch, is_open=True).owner
    leave_grid(owner.state_dir)
    with pytest.raises(ZlbError, match=r"delete grid\.pem and members\.json"):
        create_again(owner, is_open=False)
    assert find_grid(owner.state_dir) is None and read_format(owner, "members.json") == 2
    (owner.state_dir / "grid.pem").unlink()
    assert create_again(owner, is_open=False).record.grid != owner.record.grid


def test_creating_again_says_what_members_do_not_follow(offline, caplog):
    state_dir = offline.owner.state_dir
    (state_dir / "grid.json").unlink()  # as releases before 0.5.0 leave
    create_again(offline.owner, is_open=False)
    leave_grid(state_dir)
    create_again(offline.owner, is_open=False)
    leave_grid(state_dir)
    create_again(offline.owner, is_open=True)
    unknown, opened = caplog.messages
    assert "if this grid was open" in unknown and "admit no guests" in opened


# -- invitations and roles


def test_an_invitation_for_many_brings_none_for_own_machines(machines, monkeypatch):
    monkeypatch.setattr(invitations, "_is_output_merged", lambda: True)
    assert "--trust-owner" not in machines.run("owner", "grid", "invite", "--uses", "20").output
    issued = member_list.read_members(machines.folder / "owner").record.invitations
    assert [one.is_own for one in issued if one.uses == 20] == [False]


def test_an_own_machine_can_be_a_tracker_and_is_told_when_it_stops_being_own(machines, caplog):
    def change_role(*options):
        line = json.loads(machines.run("owner", "grid", "invite", *options, "--json").stdout)["invitation"]
        machines.run("ann", "grid", "join", line)
        return machines.find_rights("ann", "owner")

    assert change_role("--own", "--role", "tracker") == ("tracker", "unconfined") and not caplog.messages
    assert "own-tracker" in machines.run("owner", "grid", "members").stdout
    assert change_role("--role", "tracker") == ("tracker", "not at all")
    assert "no longer one of the owner's own" in caplog.text
    caplog.clear()
    change_role("--volunteer")
    assert ["zlb grid revoke" in message for message in caplog.messages] == [True]


def test_a_restored_owner_does_not_renew_a_role_that_it_had_ended(offline, tmp_path):
    state_dir = offline.owner.state_dir
    former = offline.join("lab", offline.invite(is_own=True)).read_membership()
    shutil.copytree(state_dir, tmp_path / "backup")
    offline.now_s += 1
    lab = offline.join("lab", offline.invite(GridRole.WORKER))
    shutil.copytree(tmp_path / "backup", state_dir, dirs_exist_ok=True)
    offline.now_s += 40 * DAY_S
    assert not renew(lab)
    assert (lab.role, lab.read_membership().is_own) == (GridRole.WORKER, False)
    assert not member_list.recall_member(state_dir, former)


def test_an_earlier_certificate_is_not_recalled_after_the_clock_was_set_back(offline):
    former = offline.join("lab", offline.invite(is_own=True)).read_membership()
    offline.now_s -= 60
    offline.join("lab", offline.invite(GridRole.WORKER))
    member_list.recall_member(offline.owner.state_dir, former)
    assert grid_owner.list_members(offline.owner)[-1].role == GridRole.WORKER


def test_the_owner_of_an_open_grid_is_told_what_stays_possible(tmp_path, monkeypatch):
    grid = OfflineGrid(tmp_path, monkeypatch, is_open=True)
    monkeypatch.setattr(grid_owner, "call_peers", lambda *_: {})
    grid.join("laptop", grid.invite(is_own=True))
    state = "--state-dir", grid.owner.state_dir
    assert "as a guest" in CliRunner().invoke(zlb, ["grid", "withdraw", grid.invite(), *state]).stdout
    revoked = CliRunner().invoke(zlb, ["grid", "revoke", "laptop", *state]).stdout
    assert "as a guest" in revoked and "the grid's key" in revoked


# -- processes of earlier releases


@pytest.mark.parametrize("software", [CURRENT, Software("0.14.0", 2, 2)])
def test_a_withdrawal_names_a_peer_to_restart(offline, monkeypatch, caplog, software):
    answer = Welcome("p-1", 1, "", "", "", (), software=software)
    monkeypatch.setattr(grid_owner, "call_peers", lambda *_: {"peer": answer})
    offline.join("lab")
    grid_owner.withdraw(offline.owner, offline.invite())
    assert ("until you restart it" in caplog.text) == (software != CURRENT)


def test_a_second_list_of_revocations_is_kept_beside_the_first(offline, tmp_path):
    lab, *_ = map(offline.join, ("lab", "ann", "bob"))
    shutil.copytree(offline.owner.state_dir, tmp_path / "backup")
    lab.save_revocation(offline.revoke("ann"))
    shutil.copytree(tmp_path / "backup", offline.owner.state_dir, dirs_exist_ok=True)
    lab.save_revocation(offline.revoke("bob"))
    assert read_format(lab, "grid.json") == 2 and len(find_grid(lab.state_dir).record.revocations) == 2


def test_a_new_stored_field_is_checked_for_whether_it_restricts_access():
    """If it does, raise the format in `grid_files`. Then update the count here."""
    assert [len(kind.__struct_fields__) for kind in (GridRecord, MembersRecord, Member)] == [21, 5, 12]
