"""A cluster whose log is older than the commands for reopening switches them on."""

from tests.support.replica_records import fold
from tests.support.tracker_room import Room
from zlb.core.limits import SECOND
from zlb.core.replica import Configuration, Saved
from zlb.protocols.raft.sessions import Sessions
from zlb.protocols.tracker.cluster_start import make_first_snapshot
from zlb.protocols.tracker.registry import Registry


def list_switched(room: Room) -> str:
    """Return the trackers whose saved snapshot has the switch."""
    switched = ""
    for name, saved in room.saved.items():
        registry = Registry()
        if saved.snapshot is not None:
            Sessions(registry).restore(saved.snapshot.data)
        switched += name * registry.reopens
    return switched


def test_each_member_saves_the_switch_and_none_waits_for_one_that_is_away() -> None:
    room = Room(away={"c"})
    for name in "abc":  # a cluster that an older release has founded
        room.saved[name] = fold(Saved(), make_first_snapshot(Configuration(tuple("abc")), "id"))
        room.start(name, incarnation=2)
    room.elect()
    assert list_switched(room) == "ab"
    room.away.clear()
    room.run(6 * SECOND)
    assert list_switched(room) == "abc"
