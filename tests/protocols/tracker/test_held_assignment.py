"""What the registry, its leader and an ordinary peer do with a held search. `tests/sim` runs them together."""

import pytest

from tests.support.assigned_jobs import Office
from tests.support.leader_duties import Throne
from tests.support.registry_commands import submit
from zlb.core.held_searches import find_held_search, name_holder, name_kernel
from zlb.protocols.tracker import queries
from zlb.protocols.tracker.commands import CANCELLING, Leave, Status, Steer
from zlb.wire.tracker_messages import Beat

JOB = "j-AAAAAA"
HOLDER = f"lab.{'a' * 16}.{name_holder(JOB, 1)}"


@pytest.fixture
def throne():
    throne = Throne()
    throne.commit(submit(JOB, kernel="sent:puzzle"))
    throne.beat("p")
    return throne


def ask(throne, query):
    return query.read(queries.answer(throne.registry, queries.msgspec.msgpack.encode(query)))


def test_names_fit_the_protocol():
    assert find_held_search(HOLDER) == JOB
    assert len(f"{'n' * 32}.{'a' * 16}.{name_holder(JOB, 1 << 20)}") <= 64
    assert name_kernel("größe <locals>") == "sent:gr__e__locals_"
    assert len(name_kernel("x" * 99)) == 64


def test_a_volunteer_that_calls_itself_a_holder_gets_nothing(throne):
    throne.duties.on_beat(0, Beat(HOLDER, 1, "", 0, may_coordinate=False))
    throne.settle()
    assert throne.coordinators() == [""]


def test_a_holder_is_no_peer_and_is_never_missing(throne):
    throne.beat(HOLDER, listen="", slots=0)
    throne.settle()
    assert throne.coordinators() == [HOLDER]
    assert [peer.node for peer in ask(throne, queries.ListPeers())] == ["p"]
    throne.commit(Leave((HOLDER,)))
    assert throne.registry.departures.list_recent(0) == ()


def test_a_resumed_search_is_parked_again_and_shown_as_running(throne):
    throne.settle()
    throne.commit(Steer(JOB, Status.PAUSED))
    assert ask(throne, queries.WatchJob(JOB, 0)).line.status is Status.PAUSED
    throne.commit(Steer(JOB, Status.RUNNING))
    throne.settle()
    line = ask(throne, queries.WatchJob(JOB, 0)).line
    assert (throne.registry.jobs[JOB].status, line.status, line.detail) == (Status.PAUSED, Status.RUNNING, "")


@pytest.mark.parametrize("is_cancelling", [False, True])
def test_late_parking_does_not_undo_a_pause(throne, is_cancelling):
    proposed = throne.proposals()
    throne.commit(Steer(JOB, Status.PAUSED, is_cancelling), *proposed)
    assert throne.registry.jobs[JOB].standing == (Status.PAUSED, CANCELLING if is_cancelling else "")


def test_a_peer_that_an_older_leader_appoints_leaves_the_search_open():
    office = Office()
    office.begin(kernel="sent:puzzle")
    office.answer()
    assert (office.core.jobs, office.registry.jobs["j"].status) == ([], Status.RUNNING)


def test_a_holder_needs_the_permission_for_its_kernel(throne):
    throne.duties._may_coordinate = lambda node, kernel: not kernel
    throne.beat(HOLDER, listen="", slots=0)
    throne.settle()
    assert throne.coordinators() == [""]
