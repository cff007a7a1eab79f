"""A member searches just after the grid's trackers have started."""

from types import SimpleNamespace
from unittest.mock import MagicMock

import pytest

from zlb.core.limits import SECOND
from zlb.membership.grid_target import GridTarget
from zlb.protocols.tracker.queries import PeerLine
from zlb.search import default_target
from zlb.tracker.lookup import FoundTrackers

PEER, TRACKER = "ipc://peer", "ipc://tracker"
COORDINATOR = PeerLine("a", PEER, 1, 0, ())
NEW_WORKER = PeerLine("b", "", 1, 0, ())
OLD_WORKER = PeerLine("b", "", 1, 60 * SECOND, ())


@pytest.mark.parametrize(
    ("rosters", "local_peers", "peer_listens", "expected", "waited_s"),
    [
        ([[COORDINATOR]], (), True, TRACKER, 0),
        ([[], [NEW_WORKER], [NEW_WORKER, COORDINATOR]], (), True, TRACKER, 2),
        ([[]] * 9, (), True, PEER, default_target.REGISTER_S),
        ([[]], (), False, PEER, 0),
        ([[OLD_WORKER]], (), True, PEER, 0),
        ([[COORDINATOR], [COORDINATOR, NEW_WORKER]], (PEER, "ipc://second"), True, TRACKER, 1),
    ],
)
def test_a_search_waits_only_while_a_needed_peer_may_be_about_to_register(
    tmp_path, monkeypatch, rosters, local_peers, peer_listens, expected, waited_s
):
    trackers = MagicMock()
    trackers().__enter__().list_peers.side_effect = rosters
    monkeypatch.setattr("zlb.tracker.tracker_client.Trackers", trackers)
    sleeps = []
    clock = SimpleNamespace(sleep=sleeps.append, monotonic=lambda: len(sleeps))  # each sleep takes a second
    monkeypatch.setattr(default_target, "time", clock)
    monkeypatch.setattr(default_target, "_may_use_trackers", lambda *_: True)
    monkeypatch.setattr(default_target, "find_trackers", lambda _: FoundTrackers((TRACKER,), "running"))
    monkeypatch.setattr(default_target, "find_grid_peers", lambda _: (PEER,))
    monkeypatch.setattr(default_target, "find_local_peers", lambda _: local_peers)
    monkeypatch.setattr(default_target, "listens", lambda *_: peer_listens)
    target, _ = default_target.find_default_target(GridTarget(tmp_path, 0), bypass="")
    assert (target.endpoints, len(sleeps)) == ((expected,), waited_s)
