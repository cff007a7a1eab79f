"""Checks `tests.support.tracker_room`, on which the tests of trackers rely."""

from tests.support.tracker_room import at, led
from zlb.core.ids import NodeId
from zlb.core.limits import SECOND

ME = NodeId("client")


def test_three_trackers_elect_one_and_know_where_all_of_them_are() -> None:
    room, leader, _ = led()
    for node in room.nodes.values():
        assert node.replica.known_leader == leader
        assert node.registry.trackers == {name: at(name) for name in "abc"}
    assert room.now < 3 * SECOND
