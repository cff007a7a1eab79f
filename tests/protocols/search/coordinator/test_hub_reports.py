"""What a coordinator believes of a worker that speaks for others, and what it holds against a hub."""

import pytest

from tests.support.checked_job import A, B, Bench, C, bare
from zlb.core.config import Method
from zlb.wire.messages import SubworkerBan, SubworkerInterval, TaskReport


@pytest.mark.parametrize(("is_trusted", "accused"), [(False, [A]), (True, [C, B])])
def test_only_a_trusted_hub_can_put_the_blame_on_others(is_trusted, accused):
    bench = Bench()
    bench.core.supervisor.is_trusted_hub = lambda _: is_trusted
    (lease,) = bench.lease(A)
    false = bench.part(lease, hits=[1], subworkers=(SubworkerInterval(0, lease.size, B),))
    bench.do(bench.core.on_task_report(0, A, TaskReport("j", 1, 9, (false,), 0, (SubworkerBan(C, "lied"),))))
    assert bench.accused() == accused


@pytest.mark.parametrize("is_trusted", [False, True])
def test_an_invented_team_makes_no_quorum(is_trusted):
    bench = Bench(Method.QUORUM, size=100, copies=2)
    bench.core.supervisor.is_trusted_hub = lambda _: is_trusted
    bench.work(A)
    assert bool(bench.lease(A, team=(A, B))) == is_trusted


@pytest.mark.parametrize(("team", "rounds"), [((), 1), ((A, C), 3)])
def test_leases_of_a_hub_that_are_late_together_are_one_failure(team, rounds):
    bench = Bench(Method.QUORUM, size=300, copies=2)
    bench.core.supervisor.is_trusted_hub = lambda _: True
    bench.work(B, want=3)
    for _ in range(rounds):
        assert len(bench.lease(A, want=3, team=team)) == 3
        assert not bench.lease(C)
        for _ in range(5):
            bench.report(A, *map(bare, bench.workers[A].leases))
            bench.pass_time(1)
    assert "did not finish 3 subjobs" in bench.workers[A].banned


@pytest.mark.parametrize(("neighbours", "is_banned"), [((A, C), False), ((A, B, C), True)])
def test_late_worker_is_banned_only_if_the_quorum_can_spare_it(neighbours, is_banned):
    bench = Bench(Method.QUORUM, size=300, copies=2)
    bench.work(B, want=3)
    assert len(bench.lease(A, want=3)) == 3
    assert not bench.lease(C)
    bench.core.supervisor.neighbours = dict.fromkeys(neighbours)
    for _ in range(5):
        bench.report(A, *map(bare, bench.workers[A].leases))
        bench.pass_time(1)
    assert bench.workers[A].failures == 3
    assert bool(bench.workers[A].banned) == is_banned
