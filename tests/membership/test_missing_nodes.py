"""Who counts as missing. Real processes are in `tests/tracker/test_roll_call.py`."""

from types import SimpleNamespace

from tests.support.offline_grid import OfflineGrid
from zlb.membership.missing_nodes import MissingNodes
from zlb.membership.watch_grid import watch_grid
from zlb.protocols.membership.admission import name_node
from zlb.tracker.roll_call import ask_missing


def test_a_revoked_machine_is_not_missing_but_its_namesake_is(tmp_path, monkeypatch):
    grid = OfflineGrid(tmp_path, monkeypatch)
    state_dir = grid.owner.state_dir
    revoked, namesake = (name_node("lab", grid.join(name).curve.public, "p-1") for name in ("lab", "other"))
    grid.owner.save_revocation(grid.revoke("lab"))

    state = SimpleNamespace(members=(), leader="a", missing=(revoked, namesake))
    trackers = SimpleNamespace(state=lambda: state, state_dir=state_dir)
    assert ask_missing(trackers).peers == {namesake}
    with watch_grid((), state_dir, polls=True) as watch:
        assert watch.add_missing(MissingNodes(frozenset(state.missing))).peers == {namesake}
