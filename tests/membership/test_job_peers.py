"""A machine's place in its grid: where its jobs may go, and what happens if its disk is full."""

import errno
import os
from pathlib import Path

import pytest

from zlb.core.ids import Endpoint
from zlb.core.limits import SECOND
from zlb.membership import grid_files
from zlb.membership.grid_membership import GridMembership
from zlb.membership.grid_owner import create_grid, invite, list_members
from zlb.protocols.membership.admission import GridRole
from zlb.protocols.membership.invitation_text import read_invitation
from zlb.wire.membership_messages import JoinRequest

LOCAL, OTHER = Endpoint("tcp://127.0.0.1:7001"), Endpoint("tcp://10.0.0.1:7401")


def test_jobs_go_where_this_machine_may_submit_them(tmp_path: Path) -> None:
    owner = create_grid(tmp_path, LOCAL, None, "otter", is_open=True)
    owner.change(lambda record: (setattr(record, "peers", (OTHER,)), setattr(record, "local", LOCAL)))
    assert owner.job_peers == (LOCAL, OTHER)
    owner.record.certificate = None
    guest = GridMembership(tmp_path, owner.record, owner.curve)
    assert guest.job_peers == (LOCAL,)


def test_a_peer_goes_on_though_its_disk_is_full_when_somebody_joins(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    owner = create_grid(tmp_path, LOCAL, None, "otter", is_open=False)
    invitation = read_invitation(invite(owner, GridRole.WORKER, 1, 60 * SECOND)).invitation

    def fail(*_: object) -> None:
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    monkeypatch.setattr(grid_files, "replace_file", fail)
    answer = owner.make_keys().on_join(bytes(32), JoinRequest(invitation, "newt", bytes(32)))
    assert isinstance(answer, str) and "cannot save" in answer
    assert owner.note_peer(LOCAL) == owner.record.local == LOCAL
    assert [member.name for member in list_members(owner)] == ["otter"]
    assert [os.strerror(errno.ENOSPC) in line for line in caplog.messages] == [True, True]
