"""Grids in which a few peers are hundreds of times faster than the others."""

import pytest

from zlb.core.config import Method
from zlb.core.limits import SECOND
from zlb.sim.scenarios.volunteers import Fleet, Volunteers

pytestmark = pytest.mark.slow
CPU_RATE = 70e6


@pytest.mark.nightly
@pytest.mark.parametrize("seed", [1, 2])
def test_two_gpus_and_twenty_cpus_are_used_well_in_a_search_of_one_minute(seed):
    fleet = Fleet(22, seed, CPU_RATE, verify=Method.SHARES, gpus=2)
    grid = Volunteers(fleet, fleet.estimate_tests(1 / 60))
    run = grid.run(100 * SECOND)
    assert (run.status, grid.accused) == ("complete", [])
    assert run.efficiency >= 0.95


def test_the_end_does_not_wait_for_a_cpu_that_checks_a_gpu():
    fleet = Fleet(3, 1, CPU_RATE / 20, verify=Method.SPOT, gpus=1)
    grid = Volunteers(fleet, fleet.estimate_tests(20 / 3600))
    run = grid.run(25 * SECOND)
    assert (run.status, grid.accused) == ("complete", [])


@pytest.mark.sampled(3)
@pytest.mark.parametrize("verify", [Method.SHARES, Method.SPOT, Method.QUORUM])
def test_a_crashed_driver_costs_only_its_device(verify):
    fleet = Fleet(4, 1, CPU_RATE, verify=verify, gpus=3)
    size = fleet.estimate_tests(8 / 3600)
    hits = list(range(7, size, size // 50))
    grid = Volunteers(fleet, size, hits)
    grid.run(5 * SECOND)
    grid.volunteers["p3"].cpu.is_lost = True
    before = grid.count_reported("p3")
    run = grid.run(30 * SECOND)
    assert (run.status, grid.ended.hits, grid.accused) == ("complete", len(hits), [])
    assert grid.submitter.coordinator.supervisor.find_eligible().count("p3") == 1
    assert grid.count_reported("p3") > before + CPU_RATE
