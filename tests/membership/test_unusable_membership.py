"""A machine that cannot act as the member it was asked to be says so."""

import os
from contextlib import closing
from pathlib import Path

import pytest
from click.testing import CliRunner

from tests.support.accounts import NOBODY, needs_root
from tests.support.processes import Process
from zlb.cli.commands.top import top
from zlb.core.endpoints import with_key
from zlb.core.errors import ExitCode, ZlbError
from zlb.membership.connections import open_bus
from zlb.membership.grid_target import find_grid_peers
from zlb.membership.upkeep import Upkeep
from zlb.protocols.membership.permissions import GridRole, Operation

LOOPBACK, PUBLIC = "tcp://127.0.0.1:*", "tcp://*:*"


def open_as_nobody(state_dir, monkeypatch):
    open_bus("imports", state_dir / "none", listen=LOOPBACK).close()  # nobody may not read Python's files
    state_dir.parent.chmod(0o755)
    monkeypatch.chdir(state_dir.parent)
    os.seteuid(NOBODY)
    try:
        open_bus("files", Path(state_dir.name), listen=LOOPBACK).close()
    finally:
        os.seteuid(0)


@needs_root
def test_a_member_that_cannot_read_its_grid_file_does_not_listen_without_keys(offline, monkeypatch):
    state_dir = offline.join("lab").state_dir
    for path in (state_dir, *state_dir.iterdir()):
        os.chown(path, 0 if path.name == "grid.json" else NOBODY, -1)
    with pytest.raises(ZlbError, match=r"grid\.json is not readable.*chown"):
        open_as_nobody(state_dir, monkeypatch)


@needs_root
@pytest.mark.parametrize("directory_owner", [NOBODY, 0])
def test_root_leaves_the_grid_file_to_the_owner_of_its_directory(offline, directory_owner):
    member = offline.join("lab")
    file = member.state_dir / "grid.json"
    os.chown(member.state_dir, directory_owner, -1)
    os.chown(file, NOBODY, -1)
    member.note_peer("tcp://127.0.0.1:7001")
    assert file.stat().st_uid == directory_owner


@needs_root
def test_the_state_directory_of_another_account_is_reported(offline, monkeypatch, caplog):
    state_dir = offline.join("private").state_dir
    state_dir.chmod(0o700)
    open_as_nobody(state_dir, monkeypatch)
    assert caplog.messages == [
        "state directory private is not accessible: running outside any grid, without keys"
    ]


@pytest.mark.parametrize(
    ("role", "listen", "is_warned"),
    [
        (GridRole.WORKER, PUBLIC, True),
        (GridRole.WORKER, LOOPBACK, False),
        (GridRole.SUBMITTER, PUBLIC, False),
    ],
)
def test_a_service_that_other_members_would_refuse_warns(offline, caplog, role, listen, is_warned):
    member = offline.join("lab", offline.invite(role))
    with closing(open_bus("feed", member.state_dir, listen=listen, offers=Operation.PUBLISH_FEEDS)):
        assert ("a worker may not publish" in caplog.text) == is_warned


def test_a_running_process_reports_its_own_removal_once(offline, caplog):
    member = offline.join("lab")
    offline.join("other")
    buses = [Upkeep(member, member.peers, open_contact=None) for _ in range(2)]
    for name, expected in (("other", 0), ("lab", 1)):
        member.save_revocation(offline.revoke(name))
        for bus in buses:
            bus.refresh()
        assert caplog.text.count("this machine was removed from the grid") == expected


def test_the_old_join_line_does_not_claim_success_after_removal(offline):
    member = offline.join("lab", line := offline.invite())
    member.save_revocation(offline.revoke("lab"))
    with pytest.raises(ZlbError, match=r"removed from the grid.*curve\.key"):
        offline.join("lab", line)


@pytest.mark.parametrize("role", [GridRole.WORKER, GridRole.SUBMITTER])
def test_a_worker_is_told_that_its_jobs_stay_local(offline, caplog, monkeypatch, role):
    monkeypatch.setattr("zlb.membership.addresses.locate_peers", lambda grid: grid.job_peers)
    peers = find_grid_peers(offline.join("lab", offline.invite(role)).state_dir)
    assert ("on this machine only" in caplog.text) == (not peers) == (role == GridRole.WORKER)


@pytest.mark.slow
def test_top_shows_the_grid_to_a_worker_and_the_refusal_to_a_stranger(offline, spawn, tmp_path, monkeypatch):
    monkeypatch.setattr("zlb.membership.watch_grid.CONNECT_S", 5.0)
    worker = offline.join("lab", offline.invite(GridRole.WORKER))
    options = "--state-dir", str(offline.owner.state_dir), "--listen", LOOPBACK, "--slots", "1"
    endpoint = spawn(Process, "zlb.cli.main", "peer", *options).wait_for(r"listening on (\S+),")[1]
    worker.change(lambda record: setattr(record, "peers", (with_key(endpoint, offline.owner.curve.public),)))
    seen = CliRunner().invoke(top, ["--once", "--state-dir", str(worker.state_dir)])
    assert "owner" in seen.stdout, seen.output
    refused = CliRunner().invoke(top, ["--once", "--state-dir", str(tmp_path / "none"), "--peer", endpoint])
    assert refused.exit_code == ExitCode.UNREACHABLE and "members of its grid only" in refused.stderr
