"""What a leader of the tracker sees to, each duty one test. Its proposals go straight into a registry."""

import random
from functools import partial
from types import SimpleNamespace

from tests.support.leader_duties import AT, Throne
from tests.support.one_account import in_one_account
from zlb.core.config import NeighboursConfig
from zlb.core.ids import JobId, NodeId
from zlb.core.limits import SECOND
from zlb.core.load import Load
from zlb.core.node import Core
from zlb.core.timers import NEVER, Timers
from zlb.core.work import StopRule
from zlb.protocols.membership.links import Links
from zlb.protocols.membership.permissions import GridRole
from zlb.protocols.tracker.commands import (
    Assign,
    Finish,
    Join,
    Leave,
    Listen,
    Status,
    Steer,
    Submit,
)
from zlb.protocols.tracker.leader_duties import LeaderDuties, may_coordinate
from zlb.protocols.tracker.registry import Registry
from zlb.protocols.tracker.roster import RosterService, make_roster
from zlb.wire.capabilities import CURRENT
from zlb.wire.messages import Hello
from zlb.wire.tracker_messages import Beat, Heartbeat

LEASE_NS = 4 * SECOND


def test_a_peer_is_entered_when_it_is_first_heard_and_only_once() -> None:
    throne = Throne()
    throne.beat("p1", slots=3)
    throne.beat("p1", slots=3)
    assert throne.proposals() == [Join("p1", AT, 3, 1)]
    throne.beat("p1", slots=3)  # not committed yet
    assert throne.proposals() == []
    throne.commit(Join("p1", AT, 3, 1))
    throne.beat("p1", slots=3)
    assert throne.settle() == []


def test_a_peer_that_was_restarted_or_moved_is_entered_anew() -> None:
    throne = Throne()
    throne.beat("p1")
    throne.settle()
    throne.beat("p1", incarnation=2)
    assert throne.settle() == [Join("p1", AT, 1, 2)]
    throne.beat("p1", incarnation=2, slots=5)
    assert throne.settle() == [Join("p1", AT, 5, 2)]
    throne.beat("p1", incarnation=2, listen="tcp://127.0.0.1:9", slots=5)
    assert throne.settle() == [Join("p1", "tcp://127.0.0.1:9", 5, 2)]


def test_a_peer_silent_for_the_lease_is_taken_out_once() -> None:
    throne = Throne()
    throne.beat("p1")
    throne.settle()
    assert throne.duties.deadline() == LEASE_NS
    throne.now = LEASE_NS - 1
    assert throne.settle() == []
    throne.now = LEASE_NS
    assert throne.proposals() == [Leave(("p1",))]
    assert throne.proposals() == [] and throne.duties.deadline() == NEVER


def test_a_peer_that_is_heard_again_after_it_left_is_entered_again() -> None:
    throne = Throne()
    throne.beat("p1")
    throne.settle()
    throne.now = LEASE_NS
    throne.settle()
    throne.beat("p1")
    assert throne.settle() == [Join("p1", AT, 1, 1)]


def test_a_peer_silent_before_it_was_entered_may_come_back() -> None:
    throne = Throne()
    throne.beat("p1")
    (join,) = throne.proposals()
    throne.now = LEASE_NS
    (leave,) = throne.proposals()
    throne.commit(join, leave)
    throne.beat("p1")
    assert throne.proposals() == [join]


def test_a_new_leader_grants_every_peer_one_lease_more() -> None:
    before = Throne()
    before.beat("p1")
    before.beat("p2")
    before.settle()
    throne = Throne(before.registry, now=10 * SECOND)
    throne.beat("p3")
    assert throne.settle() == [Join("p3", AT, 1, 1)]
    throne.now += LEASE_NS - 1
    throne.beat("p2")
    assert throne.settle() == []
    throne.now += 1
    assert throne.settle() == [Leave(("p3", "p1"))]
    assert list(throne.registry.peers) == ["p2"]


def test_jobs_go_to_the_peers_that_coordinate_fewest() -> None:
    throne = Throne()
    for node in ("p1", "p2", "p3"):
        throne.beat(node)
        throne.settle()
    throne.submit("j1", "j2", "j3", "j4", "j5")
    assigned = throne.settle()
    assert all(isinstance(command, Assign) and command.epoch == 1 for command in assigned)
    assert sorted(throne.coordinators().count(node) for node in ("p1", "p2", "p3")) == [1, 2, 2]


def test_of_peers_that_coordinate_equally_few_the_least_busy_is_chosen() -> None:
    throne = Throne()
    throne.loads = {NodeId("p"): Load(5, 1.0, 1, 1), NodeId("q"): Load(3, 1.0, 1, 1)}
    for peer in ("q", "p"):  # without loads it would be the one that came last
        throne.beat(peer)
        throne.settle()
    throne.submit("j1", "j2", "j3")
    throne.settle()
    assert throne.coordinators() == ["q", "p", "q"]


def test_a_peer_that_cannot_be_dialled_coordinates_nothing() -> None:
    throne = Throne()
    throne.beat("p1", listen="")
    throne.submit("j1")
    assert throne.settle() == [Join("p1", "", 1, 1)]
    throne.beat("p2")
    throne.settle()
    assert throne.coordinators() == ["p2"]


def test_a_job_waits_for_the_first_peer() -> None:
    throne = Throne()
    throne.submit("j1")
    assert throne.settle() == []
    throne.beat("p1")
    throne.settle()
    assert throne.coordinators() == ["p1"]


def test_a_peer_that_comes_back_where_it_can_be_dialled_may_coordinate() -> None:
    throne = Throne()
    throne.beat("p1", listen="")
    throne.submit("j1")
    throne.settle()
    throne.beat("p1", incarnation=2)
    throne.settle()
    throne.now += SECOND
    throne.beat("p1", incarnation=2)
    throne.settle()
    assert throne.coordinators() == ["p1"]


def test_a_peer_that_takes_the_place_of_another_at_once_may_coordinate() -> None:
    throne = Throne()
    throne.beat("p1", listen="")
    throne.submit("j1")
    throne.settle()
    throne.beat("p2")
    throne.commit(*throne.proposals(), Leave(("p1",)))
    throne.settle()
    throne.now += SECOND
    throne.beat("p2")
    throne.settle()
    assert throne.coordinators() == ["p2"]


def test_the_jobs_of_a_peer_that_left_go_to_another_in_the_next_epoch() -> None:
    throne = Throne()
    throne.beat("p1")
    throne.submit("j1")
    throne.settle()
    throne.now = SECOND
    throne.beat("p2")
    throne.settle()
    throne.now = LEASE_NS
    assert throne.settle() == [Leave(("p1",)), Assign("j1", "p2", 2)]


def test_the_jobs_of_a_peer_that_was_restarted_are_assigned_anew() -> None:
    throne = Throne()
    throne.beat("p1")
    throne.submit("j1")
    throne.settle()
    throne.beat("p1", incarnation=2)
    assert throne.settle() == [Join("p1", AT, 1, 2), Assign("j1", "p1", 2)]


def test_a_job_is_not_assigned_again_before_the_log_holds_it() -> None:
    throne = Throne()
    throne.beat("p1")
    throne.settle()
    throne.submit("j1")
    (assign,) = throne.proposals()
    throne.submit("j2")
    assert throne.proposals() == [Assign("j2", "p1", 1)]
    assert isinstance(assign, Assign) and assign.job == "j1"


def test_a_denied_assignment_is_made_anew() -> None:
    throne = Throne()
    throne.beat("p1")
    throne.settle()
    throne.submit("j1")
    (assign,) = throne.proposals()
    throne.commit(Leave(("p1",)), assign)  # it left meanwhile
    assert throne.registry.jobs[JobId("j1")].coordinator == ""
    throne.now = SECOND
    throne.beat("p2")
    throne.settle()
    assert throne.coordinators() == ["p2"]


def test_a_paused_job_without_a_coordinator_waits_and_an_ended_one_is_left_alone() -> None:
    throne = Throne()
    throne.submit("j1", "j2")
    throne.commit(Steer("j1", Status.PAUSED), Steer("j2", Status.CANCELLED))
    throne.beat("p1")
    assert throne.settle() == [Join("p1", AT, 1, 1)]
    throne.commit(Steer("j1", Status.RUNNING))
    assert throne.settle() == [Assign("j1", "p1", 1)]
    throne.commit(Finish("j1", 1, Status.COMPLETE, ""))
    assert throne.settle() == []


def test_what_the_log_does_not_take_now_is_proposed_again() -> None:
    throne = Throne()
    throne.beat("p1")
    (join,) = throne.proposals()
    throne.duties.retry(join)
    assert throne.proposals() == [join] and throne.proposals() == []


# -- where trackers listen


def test_members_are_told_with_where_they_listen_and_once() -> None:
    throne = Throne()
    listens = {NodeId("t1"): AT, NodeId("t2"): "tcp://127.0.0.1:7002"}
    throne.duties.on_members(listens)
    throne.duties.on_members(listens)
    assert throne.proposals() == [Listen("t1", AT), Listen("t2", "tcp://127.0.0.1:7002")]
    throne.duties.on_members(listens)
    assert throne.settle() == []


def test_a_member_that_moved_is_told_anew_and_one_that_left_is_taken_out() -> None:
    throne = Throne()
    throne.duties.on_members({NodeId("t1"): AT, NodeId("t2"): "tcp://127.0.0.1:7002"})
    throne.settle()
    throne.duties.on_members({NodeId("t1"): "tcp://127.0.0.1:9"})
    throne.settle()
    assert throne.registry.trackers == {"t1": "tcp://127.0.0.1:9"}


def test_a_member_that_returns_is_told_again() -> None:
    throne = Throne()
    for listens in ({NodeId("t2"): AT}, {}, {NodeId("t2"): AT}):
        throne.duties.on_members(listens)
        throne.settle()
    assert throne.registry.trackers == {"t2": AT}


def test_the_heir_is_another_member_that_is_linked() -> None:
    throne = Throne()
    throne.duties.on_members({NodeId("t1"): AT, NodeId("t2"): AT})
    throne.settle()
    assert throne.duties.find_successor([NodeId("p1"), NodeId("t1"), NodeId("t2")]) == "t2"
    assert throne.duties.find_successor([NodeId("p1"), NodeId("t1")]) is None


def test_a_peer_whose_role_forbids_it_is_not_appointed_and_is_replaced() -> None:
    throne = Throne()
    throne.beat("p1")
    throne.duties.on_beat(0, Beat("worker", 1, AT, 1, may_coordinate=False))
    throne.submit("a", "b")
    throne.settle()
    assert throne.coordinators() == ["p1", "p1"]
    throne.duties.on_beat(0, Beat("p1", 1, AT, 1, may_coordinate=False))
    assert throne.settle() == [], "nobody may take over"
    throne.beat("worker")  # It has joined again, as a submitter.
    throne.settle()
    assert throne.coordinators() == ["worker", "worker"]


def test_a_worker_coordinates_nothing_although_it_is_appointed() -> None:
    throne = Throne()
    links = in_one_account(Links(NodeId("t1"), 1, AT, "", (), NeighboursConfig(), random.Random(1)))
    links.on_hello(0, "from p1", Hello("p1", 1, "", "", "", software=CURRENT))
    links.role_of = lambda _: GridRole.WORKER
    is_permitted = partial(may_coordinate, links)
    throne.duties = LeaderDuties(NodeId("t1"), throne.registry, may_coordinate=is_permitted)
    throne.beat("p1")
    throne.commit(Submit("task", "", "", "task:t", b"", ((0, 1),), StopRule.ALL, 0))
    throne.settle()
    assert throne.coordinators() == [""]
    throne.commit(Assign("task", "p1", 1))  # before it lost its role
    assert [job.node for job in make_roster(throne.registry, is_permitted).jobs] == [""]


def test_a_follower_tells_the_leader_who_may_not_coordinate() -> None:
    links, owner = (
        in_one_account(Links(NodeId("t2"), 1, AT, "", (), NeighboursConfig(), random.Random(1))),
        Core(),
    )
    links.on_hello(0, "from p1", Hello("p1", 1, "", "", "", software=CURRENT))
    links.role_of = lambda _: GridRole.WORKER
    service = RosterService(owner, links, SimpleNamespace(me="t2", known_leader="t1"), Registry(), Timers())
    service.on_heartbeat(0, NodeId("p1"), Heartbeat(1, AT, 1, 0), None)
    service.forward_heartbeats()
    assert owner.flush()[-1].message.beats == (Beat("p1", 1, AT, 1, False, ranks=True),)


# -- the queue of jobs


def list_started(throne: Throne) -> list[str]:
    return [command.job for command in throne.settle() if isinstance(command, Assign)]


def fill_queue(slots: int = 1) -> tuple[Throne, list[str]]:
    throne = Throne()
    throne.beat("p", slots=slots)
    throne.submit(*(f"j{number}" for number in range(100)))
    return throne, list_started(throne)


def test_queued_jobs_start_in_order_as_others_end() -> None:
    throne, started = fill_queue()
    assert started == [f"j{number}" for number in range(16)]
    assert len(make_roster(throne.registry, lambda *_: True).jobs) == 16
    throne.commit(Finish("j3", 1, Status.COMPLETE, ""), Steer("j4", Status.PAUSED))
    assert list_started(throne) == ["j16", "j17"]


def test_a_larger_grid_starts_more_jobs() -> None:
    assert len(fill_queue(slots=20)[1]) == 40


def test_long_jobs_do_not_hold_up_the_queue() -> None:
    throne, _ = fill_queue()
    assert throne.duties.deadline() == 3 * SECOND
    throne.now = 3 * SECOND
    assert list_started(throne) == [f"j{number}" for number in range(16, 32)]


def test_urgent_nested_and_orphaned_jobs_do_not_queue() -> None:
    throne, started = fill_queue()
    job = "", "", "k", b"", ((0, 100),), StopRule.ALL, 0
    throne.commit(Submit("nested", *job, depth=1), Submit("urgent", *job, priority=9))
    assert list_started(throne) == ["urgent", "nested"]
    throne.beat("p", incarnation=2)
    assert set(list_started(throne)) == {*started, "urgent", "nested"}
