"""What a coordinator believes of a worker that speaks for others, and what it holds against a hub."""

import pytest

from tests.support.checked_job import A, B, Bench, C, bare
from tests.support.link_facts import MEMBER
from zlb.core.config import Method
from zlb.wire.messages import SubworkerBan, SubworkerInterval, TaskReport


@pytest.mark.parametrize(("is_trusted", "accused"), [(False, [A]), (True, [C, B])])
def test_only_a_trusted_hub_can_put_the_blame_on_others(is_trusted, accused):
    bench = Bench()
    bench.core.supervisor.links = MEMBER._replace(is_trusted_hub=lambda _: is_trusted)
    (lease,) = bench.lease(A)
    false = bench.part(lease, hits=[1], subworkers=(SubworkerInterval(0, lease.size, B),))
    bench.do(bench.core.on_lease_report(0, A, TaskReport("j", 1, 9, (false,), 0, (SubworkerBan(C, "lied"),))))
    assert bench.accused() == accused


@pytest.mark.parametrize("is_trusted", [False, True])
def test_an_invented_team_makes_no_quorum(is_trusted):
    bench = Bench(Method.QUORUM, size=100, copies=2)
    bench.core.supervisor.links = MEMBER._replace(is_trusted_hub=lambda _: is_trusted)
    bench.work(A)
    assert bool(bench.lease(A, team=(A, B))) == is_trusted


def stall(bench, team=()):
    """A takes three leases and only renews them, while C is idle."""
    assert len(bench.lease(A, want=3, team=team)) == 3
    assert not bench.lease(C)
    for _ in range(7):
        bench.report(A, *map(bare, bench.workers[A].leases))
        bench.pass_time(1)
    assert not bench.workers[A].leases


@pytest.mark.parametrize("team", [(), (A, C)])
def test_leases_that_are_late_together_are_one_failure(team):
    bench = Bench(Method.QUORUM, size=300, copies=2)
    bench.core.supervisor.links = MEMBER._replace(is_trusted_hub=lambda _: True)
    bench.work(B, want=3)
    for _ in range(3):
        stall(bench, team)
    assert not bench.lease(A, team=team)
    assert bench.lease(C)


@pytest.mark.parametrize(("neighbours", "gets_more"), [((A, C), True), ((A, B, C), False)])
def test_late_worker_is_banned_only_if_the_quorum_can_spare_it(neighbours, gets_more):
    bench = Bench(Method.QUORUM, size=300, copies=2)
    bench.work(B, want=3)
    bench.core.supervisor.neighbours = dict.fromkeys(neighbours)
    for _ in range(3):
        stall(bench)
    assert bool(bench.lease(A)) == gets_more
