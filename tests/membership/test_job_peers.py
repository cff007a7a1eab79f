"""A machine's place in its grid: where its jobs may go, and what happens if its disk is full."""

import errno
import os
import random
from contextlib import ExitStack
from pathlib import Path

import pytest

from zlb.core import endpoints
from zlb.core.ids import Endpoint
from zlb.core.limits import SECOND
from zlb.drivers.running_nodes import NAMED_ONLY, NodeEntry
from zlb.membership import grid_files
from zlb.membership.grid_membership import GridMembership, find_grid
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


PLACES = "tcp://[::]:7401", "tcp://[::]:7403", "tcp://127.0.0.1:7001", "tcp://127.0.0.1:7021"


@pytest.mark.parametrize("seed", range(20))
def test_commands_find_a_running_peer_however_others_come_and_go(tmp_path, seed):
    rng = random.Random(seed)
    owner = create_grid(tmp_path, PLACES[0], None, "otter", is_open=False)
    running, public = {}, PLACES[0]
    with ExitStack() as stack:
        for place in rng.choices(PLACES, k=12):
            if place in running:
                running.pop(place).close()
            else:
                if "[::]" in place and public not in running:
                    public = place
                group = "" if place.endswith("01") else NAMED_ONLY
                running[place] = stack.enter_context(ExitStack())
                entry = running[place].enter_context(NodeEntry(tmp_path, "peer", group=group))
                listen = endpoints.with_key(place, owner.curve.public) if "[::]" in place else place
                entry.publish(find_grid(tmp_path).note_peer(listen), owner.id)
            grid = find_grid(tmp_path)
            assert grid.record.listen == public
            ports = {endpoints.parse(one).port for one in ([public] if public in running else running)}
            assert not running or endpoints.parse(grid.job_peers[0]).port in ports
