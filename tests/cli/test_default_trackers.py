"""Which trackers the job commands of a grid member ask without --tracker."""

import pytest

from zlb.cli.options.types import DEFAULT_TRACKER
from zlb.core.work import Contacts
from zlb.drivers.state_dir import State
from zlb.membership import grid_membership, open_ports

KNOWN = "tcp://192.0.2.1:7101"


@pytest.mark.parametrize(
    ("is_member", "runs_here", "options", "asked"),
    [
        (True, False, (), KNOWN),
        (True, True, (), DEFAULT_TRACKER),
        (True, False, ("--tracker", DEFAULT_TRACKER), DEFAULT_TRACKER),
        (False, False, (), DEFAULT_TRACKER),
    ],
)
@pytest.mark.slow
def test_a_member_asks_the_trackers_of_its_peer(
    call, tracked, monkeypatch, tmp_path, is_member, runs_here, options, asked
) -> None:
    with State(tmp_path, (KNOWN,)) as state:
        state.save([Contacts((KNOWN,), (), ())])
    monkeypatch.setattr(grid_membership, "find_grid", lambda state_dir: is_member or None)
    monkeypatch.setattr(open_ports, "find_listening", lambda local, patience_s: list(local) * runs_here)
    assert call("jobs", "--state-dir", str(tmp_path), *options).exit_code == 0
    assert tracked.endpoints == (asked,)
