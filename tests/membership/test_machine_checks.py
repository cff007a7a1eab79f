"""`zlb doctor` finds what keeps a machine out of its grid."""

from pathlib import Path
from types import SimpleNamespace

import pytest

from zlb.core.endpoints import with_key
from zlb.core.ids import Endpoint, NodeId
from zlb.membership import machine_checks
from zlb.membership.grid_owner import create_grid
from zlb.membership.machine_checks import Finding, check_machine, list_visitors
from zlb.nodes.peer_survey import PeerSeen
from zlb.wire.membership_messages import ReachReply


def find_problems(state_dir: Path) -> list[Finding]:
    return [one for one in check_machine(state_dir) if one.is_problem]


@pytest.mark.slow
def test_a_machine_without_a_grid_has_no_problem(tmp_path: Path) -> None:
    assert not find_problems(tmp_path)
    assert not any(tmp_path.iterdir()), "and looking leaves nothing behind"


def test_keys_that_others_may_read_are_a_problem(tmp_path: Path) -> None:
    (tmp_path / "key.pem").touch(0o644)
    (problem,) = find_problems(tmp_path)
    assert problem.topic == "keys" and f"chmod 600 {tmp_path}/key.pem" in problem.remedy


def test_a_state_directory_that_cannot_be_used_is_a_problem(tmp_path: Path) -> None:
    (tmp_path / "file").touch()
    (problem,) = find_problems(tmp_path / "file")
    assert "cannot be used: Not a directory" in problem.text


def test_an_owner_without_a_running_peer_has_no_problem(tmp_path: Path) -> None:
    create_grid(tmp_path, Endpoint("tcp://127.0.0.1:7401"), None, "brave-otter", False)
    findings = list(check_machine(tmp_path))
    assert not any(one.is_problem for one in findings)
    assert any(one.text == "brave-otter, its owner" for one in findings)


@pytest.mark.slow
def test_a_machine_that_answers_at_one_of_its_addresses_is_no_problem(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    one, other = (with_key(f"tcp://{host}:7401", bytes(32)) for host in ("127.0.0.1", "[::1]"))
    grid = create_grid(tmp_path, Endpoint("tcp://127.0.0.1:7401"), None, "brave-otter", False)
    grid.change(lambda record: setattr(record, "peers", (one, other)))
    seen = PeerSeen(other, NodeId("otter"), 1000, publishes=False)
    monkeypatch.setattr(machine_checks, "survey", lambda *_, **__: [seen])
    monkeypatch.setattr(machine_checks, "_watch", lambda peers, state_dir, missing: ([], missing))
    assert [finding.text for finding in check_machine(tmp_path) if finding.topic == "peer"] == [
        "otter answers at [::1]:7401 in 1 µs"
    ]
    seen.full_at = 1024
    (full,) = [finding for finding in check_machine(tmp_path) if finding.topic == "peer"]
    assert full.is_problem and "1024 links" in full.text and "zlb grid invite" in str(full)


@pytest.mark.parametrize("advertise", ["", "tcp://lab.example.org:7401"])
def test_any_member_tests_the_port_and_nat_is_no_problem_unless_advertised(offline, monkeypatch, advertise):
    other, member = with_key("tcp://10.0.0.2:7401", bytes(32)), offline.join("lab")
    member.record.listen, member.record.advertise, member.record.addresses = (
        "tcp://*:7401",
        advertise,
        (other,),
    )

    def call_peers(curve, peers, **_):
        return {other: ReachReply(7401, "10.0.0.200", False)} if other in peers else {}

    monkeypatch.setattr(machine_checks, "call_peers", call_peers)
    monkeypatch.setattr(machine_checks, "list_visitors", lambda port: set())
    monkeypatch.setattr(machine_checks, "find_listening", lambda candidates, _: candidates)
    finding = machine_checks._check_reach(member)
    assert finding.text == "7401: 10.0.0.2:7401 cannot connect to this machine at 10.0.0.200"
    assert finding.is_problem == bool(advertise)


def test_a_damaged_membership_is_one_line(tmp_path: Path) -> None:
    (tmp_path / "grid.json").write_text("{")
    (tmp_path / "grid.json").chmod(0o600)
    (problem,) = find_problems(tmp_path)
    assert "damaged" in problem.text


@pytest.mark.parametrize(
    ("remote", "address"),
    [("10.0.2.2", {"10.0.2.2"}), ("::ffff:10.0.2.2", {"10.0.2.2"}), ("::ffff:127.0.0.1", set())],
)
def test_sees_which_machines_are_connected_to_a_port(
    monkeypatch: pytest.MonkeyPatch, remote: str, address: set[str]
) -> None:
    connections = [
        SimpleNamespace(laddr=SimpleNamespace(port=port), raddr=SimpleNamespace(ip=remote), status=status)
        for port, status in ((7401, "ESTABLISHED"), (7402, "TIME_WAIT"))
    ]
    monkeypatch.setattr("psutil.net_connections", lambda _: connections)
    assert list_visitors(7401) == address
    assert not list_visitors(7402)
