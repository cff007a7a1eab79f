"""Mistaken steps and damaged state files get a message that names the cause, and leave the membership as it is."""

import socket
from pathlib import Path
from unittest.mock import Mock

import pytest
import zmq

import zlb
from tests.support.offline_grid import DAY_S
from tests.support.waiting import wait_until
from zlb.core.errors import ExitCode, ZlbError
from zlb.core.events import Notice
from zlb.core.limits import SECOND
from zlb.membership import connections, grid_membership, keyed_call, machine_checks, member_list, upkeep
from zlb.membership.added_hosts import HOSTS_FILE, warn_of_expiry
from zlb.membership.connections import open_bus
from zlb.membership.grid_files import GRID_FILE, MEMBERS_FILE
from zlb.membership.grid_membership import find_grid, leave_grid
from zlb.membership.grid_owner import create_grid, invite
from zlb.membership.renewal import renew
from zlb.membership.watch_grid import watch_grid
from zlb.protocols.membership.permissions import GridRole
from zlb.wire import codec
from zlb.wire.messages import ErrorReply


def refused(cause):
    return pytest.raises(ZlbError, match=cause, check=lambda error: error.exit_code == ExitCode.USAGE)


def create(state_dir):
    return create_grid(state_dir, "tcp://127.0.0.1:7401", None, "other", is_open=False)


def test_member_cannot_create_a_grid_or_invite(offline):
    member = offline.join("laptop")
    with refused("in a grid already"):
        create(member.state_dir)
    with refused("only the machine that created the grid"):
        invite(member, GridRole.WORKER, 1, DAY_S * SECOND, False)
    assert find_grid(member.state_dir).record == member.record


def test_machine_cannot_join_a_second_grid(offline):
    other = create(offline.folder / "other")
    with refused("is in another grid"):
        offline.join("other")
    assert find_grid(other.state_dir).record == other.record


def test_owner_who_pastes_an_invitation_does_not_use_it_up(offline, monkeypatch, caplog):
    monkeypatch.setattr(grid_membership, "list_own_addresses", lambda: ["10.0.0.1"])
    invitation = offline.invite()
    assert offline.join("owner", invitation).is_owner
    assert "it is for another machine" in caplog.text
    assert offline.join("laptop", invitation).role == GridRole.SUBMITTER


def test_renewal_does_not_undo_leaving(offline):
    member = offline.join("laptop")
    leave_grid(member.state_dir)
    offline.now_s += 350 * DAY_S
    assert renew(member) == "this machine has left the grid"
    assert find_grid(member.state_dir) is None


@pytest.mark.parametrize("step", [find_grid, leave_grid])
def test_directory_in_place_of_the_grid_file_is_named(tmp_path, step):
    (tmp_path / GRID_FILE).mkdir()
    with refused(GRID_FILE):
        step(tmp_path)


def test_unreadable_grid_file_does_not_pass_for_no_grid(offline, monkeypatch):
    read_bytes = Path.read_bytes

    def deny(path):  # file modes do not stop root
        if path.name == GRID_FILE:
            raise PermissionError
        return read_bytes(path)

    monkeypatch.setattr(Path, "read_bytes", deny)
    with refused("is not readable: if zlb was run with sudo"):
        find_grid(offline.owner.state_dir)


def test_damaged_list_of_members_causes_a_warning_about_revocations(offline, caplog):
    (offline.owner.state_dir / MEMBERS_FILE).write_text("[")
    offline.owner.unite_revocations()
    assert "some revocations may not take effect" in caplog.text


def test_damaged_list_of_hosts_is_reported_and_stops_no_command(offline, caplog):
    (offline.owner.state_dir / HOSTS_FILE).write_text("[")
    warn_of_expiry(offline.owner)
    assert f"{HOSTS_FILE} is damaged" in caplog.text
    (finding,) = machine_checks._check_added_hosts(offline.owner, [])
    assert finding.is_problem


@pytest.mark.parametrize(
    ("error", "advice"), [(ConnectionRefusedError, "start zlb-peer"), (TimeoutError, "open port 7401")]
)
def test_doctor_tells_a_closed_port_from_a_firewall(monkeypatch, error, advice):
    monkeypatch.setattr(socket, "create_connection", Mock(side_effect=error))
    assert advice in machine_checks._explain_silence("tcp://127.0.0.1:7401", "lab")[1]


def test_endpoint_that_can_never_be_dialled_is_refused(offline, tmp_path, monkeypatch):
    monkeypatch.setattr("zlb.membership.connections.Bus", Mock(side_effect=AssertionError("it would dial")))
    member = offline.join("laptop")
    with refused("only members of its grid can reach"):
        open_bus("u-1", tmp_path, member.peers)
    with refused(r"the public key of 192\.0\.2\.1 is unknown"):
        open_bus("u-1", member.state_dir, ["tcp://192.0.2.1:7401"])
    context = zmq.Context()
    with refused("tcp://"):
        open_bus("u-1", tmp_path, ["tcp://"], context=context)
    assert context.closed


def test_peer_must_be_text():
    with pytest.raises(ValueError, match="a peer must be an endpoint"):
        zlb.Grid([7401])


def test_process_that_cannot_reach_its_grid_says_that_it_misses_revocations(monkeypatch, caplog):
    monkeypatch.setattr(upkeep, "RETRY_S_MAX", 0)
    upkeep._Contact().keep(["inproc://lab"], Mock(side_effect=ZlbError("no sockets", ExitCode.FAILED)))
    wait_until(lambda: "cannot learn of revocations: no sockets" in caplog.text)


def test_inaccessible_state_directory_causes_one_warning(tmp_path, monkeypatch, caplog):
    with monkeypatch.context() as patch:
        patch.setattr(Path, "stat", Mock(side_effect=PermissionError))  # file modes do not stop root
        for _ in range(2):
            connections._warn_if_inaccessible(tmp_path)
    assert caplog.text.count("is not accessible: running outside any grid") == 1


def test_owner_is_told_of_an_invitation_that_an_old_revocation_has_left_valid(offline, caplog):
    def revoke_without_invitations(authority):
        (laptop,) = (member for member in authority.members if member.name == "laptop")
        laptop.is_revoked = True

    invitation = invite(offline.owner, GridRole.WORKER, 2, DAY_S * SECOND, False)
    offline.join("laptop", invitation)
    member_list.change_members(offline.owner.state_dir, revoke_without_invitations)
    offline.join("attic", invitation)
    assert "attic has joined with an invitation that the revoked machine laptop knows" in caplog.text


def test_greetings_cause_one_warning_about_a_damaged_list_of_members(offline, monkeypatch, caplog):
    member = offline.join("laptop")
    monkeypatch.setattr(upkeep, "_SHARED", {})
    monkeypatch.setattr(member_list, "_listed", {})
    keys = upkeep.Upkeep(offline.owner, (), Mock()).keys
    monkeypatch.setattr(keys.rules, "find_member", lambda _: member.read_membership())
    (offline.owner.state_dir / MEMBERS_FILE).write_text("[")
    for _ in range(2):
        keys.on_greeting(member.curve.public, Mock(node="u-1", listen=""))
    assert caplog.text.count("are not listed again") == 1


def test_notice_of_an_observer_is_logged(tmp_path, caplog):
    with watch_grid(("inproc://lab",), tmp_path) as watch:
        watch._reactor.on_event(Notice("100% of the links are down"))
    assert "100% of the links are down" in caplog.messages


def ask_over(link, monkeypatch, is_readable, is_set_up=True):
    """Return the answers to a question, with `link` in place of the socket."""
    ready = [(link, zmq.POLLIN)] if is_readable else []
    library = Mock(Again=zmq.Again, Socket=zmq.Socket)
    library.Context().socket.return_value = link
    library.Poller().poll.return_value = ready
    monkeypatch.setattr(keyed_call, "zmq", library)
    monkeypatch.setattr(keyed_call, "make_poller", library.Poller)
    monkeypatch.setattr(keyed_call, "await_setups", lambda watches: is_set_up)
    question = ErrorReply(keyed_call.REFUSED.code, "any message")
    return list(
        keyed_call.call_peers((b"", b""), ["tcp://127.0.0.1:7401"], [question], (ErrorReply,), 60).values()
    )


def test_peer_that_rejects_our_key_counts_as_a_refusal(monkeypatch):
    link = Mock(send=Mock(side_effect=zmq.Again))
    assert ask_over(link, monkeypatch, is_readable=False) == [keyed_call.REFUSED]


def test_slow_dns_does_not_use_up_the_time_for_an_answer(monkeypatch):
    clock = Mock(monotonic=Mock(return_value=0))

    def resolve_slowly(endpoint):
        clock.monotonic.return_value = 600
        return endpoint

    monkeypatch.setattr(keyed_call, "time", clock)
    monkeypatch.setattr(keyed_call, "resolve_now", resolve_slowly)
    link = Mock(send=Mock(side_effect=zmq.Again))
    assert ask_over(link, monkeypatch, is_readable=False, is_set_up=False) == [keyed_call.REFUSED]


def test_malformed_message_does_not_hide_the_answer_behind_it(monkeypatch):
    answer = ErrorReply(keyed_call.REFUSED.code, "not now")
    link = Mock(recv=Mock(side_effect=[b"\xc1", codec.encode_keyed(answer)]))
    assert ask_over(link, monkeypatch, is_readable=True) == [answer]
