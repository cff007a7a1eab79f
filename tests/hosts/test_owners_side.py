"""What `zlb grid add` and `remove` decide on the owner's machine."""

import io
import json
import os
from unittest.mock import Mock
from zipfile import ZipFile

import msgspec
import pytest
from click.testing import CliRunner
from msgspec.structs import replace

from tests.support.offline_grid import DAY_S, OfflineGrid
from zlb.cli.main import zlb
from zlb.core import endpoints
from zlb.core.errors import ZlbError
from zlb.drivers.curve import new_curve_key
from zlb.hosts import adding, checking, removing
from zlb.hosts.destinations import check_destination, read_destinations
from zlb.hosts.dialogue import (
    NO_INVITATION,
    AgentReady,
    HostApplication,
    HostDone,
    HostFailure,
    HostHello,
    UnreleasedJob,
    UnreleasedJobs,
)
from zlb.hosts.remote.owner_line import MARK
from zlb.hosts.removing import is_collected
from zlb.hosts.ssh import REMOTE_COMMAND
from zlb.hosts.visits import HostReport
from zlb.hosts.wheel import build_wheel
from zlb.membership import grid_owner, machine_checks
from zlb.membership.added_hosts import AddedHost, read_hosts, store_host, warn_of_expiry
from zlb.membership.grid_membership import find_grid
from zlb.membership.member_list import read_members
from zlb.membership.missing_nodes import NONE_MISSING
from zlb.protocols.membership.permissions import GridRole


@pytest.fixture
def offline(tmp_path, monkeypatch):
    monkeypatch.setattr(grid_owner, "call_peers", lambda *_, **__: {})
    return OfflineGrid(tmp_path, monkeypatch)


@pytest.fixture
def ssh(tmp_path, monkeypatch):
    """Replace ssh by a script that notes its arguments, and by default cannot connect."""

    def install(script="echo 'Connection refused' >&2; exit 255"):
        start = '#!/bin/sh\n[ $1 = -G ] && exec printf "connecttimeout 5\\nserveraliveinterval 0"\n'
        (tmp_path / "ssh").write_text(f"{start}printf '%s\\n' \"$@\" >{tmp_path}/arguments\n{script}\n")
        (tmp_path / "ssh").chmod(0o700)

    monkeypatch.setenv("PATH", str(tmp_path), prepend=os.pathsep)
    install()
    return install


@pytest.fixture
def grid(tmp_path, ssh):
    state = {"ZLB_STATE_DIR": str(tmp_path / "owner")}
    return lambda *words: CliRunner().invoke(zlb, ["grid", *words], env=state, catch_exceptions=False)


@pytest.fixture
def lab1(offline, ssh):
    member = offline.join("lab1", offline.invite(GridRole.TRACKER, is_own=True))
    key = member.curve.public
    where = (endpoints.with_key("tcp://127.0.0.1:1", key),)
    store_host(
        offline.owner, AddedHost("me@box", "lab1", "lab1", key, member.read_membership().expires_s, where)
    )
    return member


def say(*messages):
    """Return a script that answers as a host."""
    return "echo ZLB-READY\n" + "\n".join(
        f"echo '{MARK}{msgspec.json.encode(message).decode()}'" for message in messages
    )


def admit(offline, member, **changes):
    request = replace(member.make_request(member.record.certificate), **changes)
    return grid_owner.admit_own(offline.owner, member.curve.public, request)[0]


@pytest.mark.parametrize(
    "text", ["lab-1.example.org", "a@b.org@gpu_box", "me@fd00::1", "ssh://me@[::1]:2222"]
)
def test_the_usual_spellings_of_a_host_are_accepted(text):
    assert check_destination(text) == text


@pytest.mark.parametrize(
    "text", ["-v", "me@-v", "ssh://-v", "a;b", "$(a)", "a b", "a\n", "lab1:22", "a,b", ""]
)
def test_a_host_is_never_an_option_or_shell_code(text):
    with pytest.raises(ValueError, match="not a valid host"):
        check_destination(text)


def test_a_file_of_hosts_has_comments_and_its_errors_name_the_line():
    text = "# room 4\r\nlab1  # old\r\n\r\n me@lab2"
    assert read_destinations(io.BytesIO(text.encode("utf-16"))) == ["lab1", "me@lab2"]
    with pytest.raises(ZlbError, match="line 2: 'lab2 slots=4'"):
        read_destinations(io.BytesIO(b"lab1\nlab2 slots=4"))


@pytest.mark.parametrize(
    "words",
    [
        "",
        "a;b",
        "a -- b",
        "a --package x@file:///y",
        "a --package=-e.",
        "a --install-dir $X",
        "a -- --slot 1",
        "a -- --slots x",
        "a -- --join x",
        "a b -- --advertise a:1",
    ],
)
def test_mistakes_are_refused_before_anything_is_changed(words, grid, tmp_path):
    assert grid("add", *words.split()).exit_code == 2
    assert os.listdir(tmp_path) == ["ssh"]


def test_only_two_dashes_replace_the_options_of_a_peer(grid, monkeypatch):
    seen = []
    monkeypatch.setattr(adding, "add_hosts", lambda *arguments: seen.append(arguments[3].options) or [])
    for words in ("a", "a --", "a -- --allow-read /only/there --label x --idle-only"):
        assert grid("add", *words.split()).exit_code == 0
    assert seen == [None, (), ("--allow-read", "/only/there", "--label", "x", "--idle-only")]


@pytest.mark.slow
def test_ssh_gets_a_constant_command_and_a_failure_leaves_no_grid(grid, tmp_path):
    result = grid("add", "lab1")
    assert result.exit_code == 5 and "lab1: Connection refused" in result.stderr
    arguments = (tmp_path / "arguments").read_text().splitlines()
    assert arguments[-4:] == ["-oserveraliveinterval=20", "--", "lab1", REMOTE_COMMAND]
    assert "connecttimeout" not in str(arguments) and find_grid(tmp_path / "owner") is None


@pytest.mark.slow
def test_a_missing_python_is_explained_and_an_existing_grid_stays(offline, grid, ssh):
    ssh("exit 127")
    result = grid("add", "lab1")
    assert result.exit_code == 6 and "it needs python3" in result.stderr
    assert find_grid(offline.owner.state_dir)


@pytest.mark.slow
def test_the_wheel_has_data_files_and_dependencies_and_is_reproducible(offline):
    wheel = build_wheel()
    archive = ZipFile(io.BytesIO(wheel.content))
    names = archive.namelist()
    assert "zlb/py.typed" in names and not any(name.endswith(".pyc") for name in names)
    assert b"Requires-Dist: pyzmq" in archive.read(next(name for name in names if name.endswith("METADATA")))
    offline.now_s += DAY_S
    assert build_wheel() == wheel


def test_adding_again_renews_a_membership_even_after_its_end(offline, lab1):
    for days, invitations in ((100, 1), (400, 2)):
        offline.now_s += days * DAY_S
        member = admit(offline, lab1)
        assert member.expires_s == offline.now_s + 365 * DAY_S
        assert (member.name, member.role, member.is_own) == ("lab1", GridRole.TRACKER, True)
        assert len(read_members(offline.owner.state_dir).record.invitations) == invitations


def test_a_host_cannot_take_anothers_membership_or_return_with_revoked_keys(offline, lab1):
    impostor = replace(offline.join("lab2"), curve=lab1.curve)
    with pytest.raises(ZlbError, match="signing key"):
        admit(offline, impostor, invitation=NO_INVITATION)
    offline.revoke("lab1")
    with pytest.raises(ZlbError, match="removed"):
        admit(offline, lab1)


def test_the_owner_is_warned_until_an_expiring_host_is_renewed(offline, lab1, caplog):
    warn_of_expiry(offline.owner)
    offline.now_s += 340 * DAY_S
    warn_of_expiry(offline.owner)
    admit(offline, lab1)
    warn_of_expiry(offline.owner)
    (warning,) = caplog.messages
    assert warning.endswith("zlb grid add me@box")


@pytest.mark.slow
def test_doctor_names_a_host_whose_peer_is_silent(offline, lab1):
    findings = [one for one in machine_checks._check_peers(offline.owner, NONE_MISSING) if one.is_problem]
    assert [one.remedy for one in findings] == ["run zlb grid add me@box"]


@pytest.mark.slow
def test_an_unreachable_host_is_revoked_only_by_force(offline, lab1, grid):
    assert grid("remove", "--force", "lab1", "unknown").exit_code == 2
    assert grid("remove", "me@box").exit_code == 5
    assert "removed" not in grid("members").stdout
    assert json.loads(grid("remove", "--force", "--json", "lab1").stdout)["outcome"] == "revoked"
    assert "removed" in grid("members").stdout and not read_hosts(offline.owner)


def test_remove_does_not_touch_another_host_behind_the_same_name(lab1, grid, ssh):
    ssh(say(HostHello("lab9"), HostDone()))
    result = grid("remove", "lab1")
    assert result.exit_code == 6 and "leads to lab9" in result.stderr


@pytest.mark.parametrize(
    ("curve", "jobs", "why"),
    [(bytes(32), [], "another member"), (b"", [UnreleasedJob("r-W5MWEC", True, 0)], "uncollected results")],
)
def test_remove_spares_another_member_and_a_keeper(curve, jobs, why, lab1, grid, ssh):
    ssh(say(HostHello("lab1"), UnreleasedJobs(curve, jobs), HostDone()))
    result = grid("remove", "lab1")
    assert result.exit_code == 6 and why in result.stderr


@pytest.mark.slow
def test_a_failed_start_revokes_only_a_new_member(offline, lab1, grid, ssh, tmp_path):
    new = replace(lab1, state_dir=tmp_path / "new", curve=new_curve_key())
    for host in (lab1, new):
        application = HostApplication(host.curve.public, host.make_request(NO_INVITATION))
        ssh(say(HostHello("lab1"), AgentReady("3.99"), application, HostFailure("no room")))
        result = grid("add", "lab1")
        assert (
            result.exit_code == 6 and "no room" in result.stderr and "functions need Python" in result.stderr
        )
    assert [one.curve for one in grid_owner.list_members(offline.owner) if one.is_revoked] == [
        new.curve.public
    ]


def test_the_ended_job_of_another_submitter_counts_as_uncollected(tmp_path):
    assert not is_collected(tmp_path, UnreleasedJob("r-W5MWEC", is_open=False, retries=0))


def test_an_own_job_is_collected_only_if_it_has_ended_and_its_last_round_is_here(tmp_path, monkeypatch):
    folder = Mock()
    folder.read_summary().retries = 1
    monkeypatch.setattr(removing.JobFolder, "locate", lambda *_: folder)
    monkeypatch.setattr(removing, "is_uncollected", lambda _: False)
    job = UnreleasedJob("r-W5MWEC", is_open=False, retries=1)
    assert is_collected(tmp_path, job)
    assert not is_collected(tmp_path, replace(job, is_open=True))
    assert not is_collected(tmp_path, replace(job, retries=2))
    monkeypatch.setattr(removing, "is_uncollected", lambda _: True)
    assert not is_collected(tmp_path, job)


def test_the_list_of_hosts_belongs_to_one_grid_and_has_a_version(offline, lab1):
    owner = offline.owner
    assert not read_hosts(replace(owner, record=replace(owner.record, grid=bytes(32))))
    path = owner.state_dir / "hosts.json"
    path.write_text(path.read_text().replace('"format":1', '"format":2'))
    with pytest.raises(ZlbError, match="newer zlb"):
        read_hosts(owner)


def test_remove_says_that_the_logs_of_a_collected_job_are_deleted(lab1, grid, ssh, monkeypatch):
    monkeypatch.setattr("zlb.hosts.removing.is_collected", lambda *_: True)
    ssh(say(HostHello("lab1"), UnreleasedJobs(b"", [UnreleasedJob("r-W5MWEC", False, 0)]), HostDone()))
    result = grid("remove", "lab1")
    assert result.exit_code == 0 and "the logs of r-W5MWEC are deleted" in result.stderr


@pytest.mark.parametrize("needs_ssh", [True, False])
@pytest.mark.slow
def test_only_hosts_with_a_silent_port_are_told_of_a_new_one(needs_ssh, offline, lab1, ssh, tmp_path):
    (host,) = read_hosts(offline.owner)
    store_host(offline.owner, replace(host, needs_ssh=needs_ssh))
    received = tmp_path / "received"
    received.touch()
    ssh(f"{say(HostHello('lab1'), AgentReady('3'), HostDone())}; cat >{received}")
    new = Mock(report=HostReport("lab2", "added"))
    adding.HostAddition(offline.owner, adding.PeerWishes(), tmp_path).tell_closed_hosts([new], Mock())
    assert (host.endpoints[0] in received.read_text()) == needs_ssh and not new.report.notes


@pytest.mark.slow
def test_add_without_names_visits_all_hosts_except_revoked_ones(offline, lab1, grid):
    assert "me@box: Connection refused" in grid("add").stderr
    grid_owner.revoke(offline.owner, "lab1")
    assert grid("add").exit_code == 2


@pytest.mark.slow
def test_a_shell_that_runs_no_command_gets_no_program_and_its_banner_is_shown(
    grid, ssh, tmp_path, monkeypatch
):
    clock = Mock(monotonic=lambda: 1000 * len(shown))
    monkeypatch.setattr("zlb.hosts.ssh.time", clock)
    shown = []
    monkeypatch.setattr("zlb.hosts.visits.HostVisit._on_remark", lambda _, remark: shown.append(remark.text))
    ssh(f"exec 3>&1 >{tmp_path}/received; echo 'Approve this login' >&2; exec cat")
    result = grid("add", "lab1")
    assert result.exit_code == 6 and "runs another shell" in result.stderr
    assert shown == ["Approve this login"] and not (tmp_path / "received").read_text()


@pytest.mark.parametrize(
    ("answer", "why"), [(HostFailure("it has ended"), "it has ended"), (HostDone(), "peer runs")]
)
def test_a_silent_host_is_asked_whether_its_peer_lives(answer, why, offline, lab1, ssh):
    ssh(say(HostHello("lab1"), answer))
    (error,) = checking.diagnose(offline.owner, dict.fromkeys(read_hosts(offline.owner), ""), Mock()).values()
    assert why in str(error) and error.exit_code == 5


def test_a_host_that_is_down_is_shown_and_stays_a_member_in_json(lab1, grid, monkeypatch):
    monkeypatch.setattr(checking, "CONNECT_S", 0)
    assert " down " in grid("members").stdout
    rows = map(json.loads, grid("members", "--json").stdout.splitlines())
    assert [(row["state"], row["is_down"]) for row in rows] == [("member", False), ("member", True)]
