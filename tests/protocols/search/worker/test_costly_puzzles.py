"""A puzzle may cost a thousand times what the kernel's rate suggests."""

import pytest

from tests.support.workers import Bench
from zlb.core.limits import MS, SECOND
from zlb.core.work import Searched
from zlb.wire.messages import JobSpec, LeaseGrant

LEASE = LeaseGrant(0, 10**9, 1)


def tick_until_stop(bench):
    bench.stopped.clear()
    began = bench.now
    while not bench.stopped and bench.now < began + 5 * SECOND:
        bench.tick(max(bench.core.deadline() - bench.now, 0))
    return bench.now - began


def count_newest(bench):
    run = bench.out[max(bench.out)]
    return run.stop - run.start


def test_first_runs_that_take_too_long_are_stopped_reported_and_resized():
    bench = Bench(rate=1e6)
    bench.lease(LEASE)
    assert tick_until_stop(bench) == 400 * MS and bench.stopped == [0, 1]
    bench.finish(0, stopped_at=400)
    assert bench.report().parts[0].done[0].span == (0, 400)
    assert count_newest(bench) == 100
    tick_until_stop(bench)
    assert not bench.stopped, "the new run was sized by a measurement"


def test_runs_get_longer_until_one_integer_fits():
    bench = Bench(rate=1e6)
    bench.lease(LEASE)
    for expected_ms in (400, 800, 1600):
        assert tick_until_stop(bench) == expected_ms * MS
        for run_id in bench.stopped:
            bench.finish(run_id, stopped_at=bench.out[run_id].start)


def test_a_run_that_did_little_but_compile_does_not_keep_later_ones_short():
    bench = Bench(rate=1e6)
    bench.lease(LEASE)
    bench.finish(0, outcome=Searched(1000, (), SECOND))
    bench.finish(2, outcome=Searched(bench.out[2].stop, (), MS // 10))
    assert count_newest(bench) == 40_000


@pytest.mark.parametrize(("kernel", "rate"), [("task:slow", 1e6), ("k", 1.0)])
def test_named_tasks_and_single_integers_are_not_interrupted(kernel, rate):
    bench = Bench(spec=JobSpec(kernel, b"", 0))
    bench.core.rates[kernel] = rate
    bench.lease(LEASE)
    tick_until_stop(bench)
    assert bench.out and not bench.stopped


def test_stopped_leases_go_on_in_their_order():
    bench = Bench(rate=1e6)
    bench.lease(LeaseGrant(0, 50_000, 1), LeaseGrant(50_000, 50_000, 2))
    tick_until_stop(bench)
    bench.finish(0, stopped_at=400)
    bench.finish(1, stopped_at=50_000)
    assert [run.start for run in bench.out.values()] == [400, 500]
