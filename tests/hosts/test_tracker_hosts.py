"""What `zlb grid add` and `remove` decide about trackers that do not answer."""

from unittest.mock import MagicMock

import pytest

from tests.support.offline_grid import OfflineGrid
from zlb.api.catalog.tracker_source import TrackerSource
from zlb.core.endpoints import with_key
from zlb.core.errors import NobodyAnswers, ZlbError
from zlb.hosts import tracker_hosts
from zlb.hosts.dialogue import TrackerReport
from zlb.hosts.tracker_hosts import MajorityAtStake, TrackerHost, TrackerRemoval, set_up_trackers
from zlb.membership.added_hosts import AddedHost
from zlb.protocols.membership.permissions import GridRole
from zlb.search.search_notes import SearchNote, SearchNotes
from zlb.tracker.known_clusters import ClusterRecorder


@pytest.fixture
def grid(tmp_path, monkeypatch):
    monkeypatch.setattr(tracker_hosts, "Trackers", MagicMock(side_effect=NobodyAnswers("tracker", ())))
    return OfflineGrid(tmp_path, monkeypatch)


@pytest.fixture
def hosts(grid, monkeypatch):
    """Three hosts that may run a tracker. The first two are the cluster."""
    added = []
    for name in ("lab1", "lab2", "lab3"):
        key = grid.join(name, grid.invite(GridRole.TRACKER)).curve.public
        added.append(AddedHost(name, name, name, key, 0, (with_key(f"tcp://{name}:7101", key),)))
    monkeypatch.setattr(
        tracker_hosts, "find_shared_trackers", lambda _: added[0].endpoints + added[1].endpoints
    )
    return added


def test_even_force_does_not_revoke_a_part_of_a_cluster_without_a_majority(grid, hosts):
    removal = TrackerRemoval(grid.owner, hosts[1:], force=True)
    removal.release(MagicMock(), hosts[2])
    with pytest.raises(MajorityAtStake):
        removal.release(MagicMock(), hosts[1])


def test_a_whole_silent_cluster_is_given_up_only_with_force(grid, hosts):
    with pytest.raises(ZlbError, match="cannot leave"):
        TrackerRemoval(grid.owner, hosts, force=False).release(MagicMock(), hosts[0])
    removal, visit = TrackerRemoval(grid.owner, hosts, force=True), MagicMock()
    for host in hosts:
        removal.release(visit, host)
    visit.report.notes.append.assert_called_once()


@pytest.mark.parametrize("is_remembered", [True, False])
def test_no_cluster_is_founded_while_another_may_only_be_down(grid, hosts, monkeypatch, is_remembered):
    if not is_remembered:
        monkeypatch.setattr(tracker_hosts, "find_shared_trackers", lambda _: ())
    visit = MagicMock()
    visit.session.receive.return_value = TrackerReport(error="its tracker did not come up")
    host = TrackerHost(visit, hosts[2], is_installed=not is_remembered)
    set_up_trackers(grid.owner, [host], adds_trackers=True)
    assert host.error and "found" not in [call.args[0].action for call in visit.session.send.call_args_list]


@pytest.fixture
def dissolved(grid, hosts, monkeypatch):
    ClusterRecorder(grid.owner.state_dir, grid.owner.id).record("old", hosts[0].endpoints)
    grid.owner.save_revocation(grid.revoke("lab1"))
    monkeypatch.setattr(tracker_hosts, "find_shared_trackers", lambda _: ())


def test_a_former_member_does_not_revive_a_cluster_that_was_removed(grid, hosts, dissolved):
    visit = MagicMock()
    visit.session.receive.return_value = TrackerReport()
    host = TrackerHost(visit, hosts[1], is_installed=True)
    set_up_trackers(grid.owner, [host], adds_trackers=False)
    assert not host.error and [call.args[0].action for call in visit.session.send.call_args_list] == ["drop"]


def test_nobody_waits_for_a_search_of_a_cluster_that_was_removed(grid, dissolved, caplog):
    notes = SearchNotes(grid.owner.state_dir)
    notes.write(SearchNote("j-1", "", "sha256", 1, 0, ("tcp://127.0.0.1:1",), cluster="old"))
    listing = TrackerSource(grid.owner.state_dir, (), False, None).list_jobs(notes.list_open())
    assert not listing.silences and not notes.list_open() and "j-1 were removed" in caplog.text
