"""Volunteers behind hubs that rest, pause or are throttled."""

import pytest

from tests.sim_harness.lending import rest, resume
from tests.sim_harness.throttled_cpu import ThrottledCpu
from tests.support.hub_grids import HubGrid
from zlb.core.config import Method
from zlb.core.limits import MS, SECOND
from zlb.sim.scenarios.volunteers import PARAMS, Fleet, Topology, Volunteers

pytestmark = pytest.mark.slow


@pytest.mark.parametrize(("layout", "hubs"), [("one hub", ["p0"]), ("nested hubs", ["p0", "p1"])])
@pytest.mark.parametrize("method", [Method.SPOT, Method.QUORUM])
@pytest.mark.sampled(3)
def test_resting_hubs_pass_leases_on_and_search_nothing(layout, hubs, method):
    grid = HubGrid(layout, method, {})
    for hub in hubs:
        grid.world.call(SECOND, hub, rest)

    def look(_):
        assert grid.world.machines["p0"].node.worker.load().queue == 0, "it would be shown as busy"

    assert grid.finish(look) == ([], "complete", True)
    assert not any(map(grid.count_hashed, hubs))
    assert grid.outcome().elapsed_ns < (30 if method is Method.QUORUM else 20) * SECOND


def test_a_hub_that_rests_from_its_start_needs_no_measured_rate():
    def rest_unmeasured(peer, now):
        peer.worker.await_rate()
        peer.worker.rates.clear()
        return rest(peer, now)

    grid = HubGrid("one hub", Method.SHARES, {})
    grid.world.call(SECOND, "p0", rest_unmeasured)
    assert grid.finish() == ([], "complete", True)


def test_a_hub_that_pauses_again_and_again_has_nothing_searched_twice():
    grid = HubGrid("one hub", Method.SHARES, {})
    for second, step in enumerate([rest, resume, rest, resume, rest], 1):
        grid.world.call(grid.fleet.job_at + second * SECOND, "p0", step)
    assert grid.finish() == ([], "complete", True)
    assert grid.outcome().recomputed == 0


def test_a_resting_hub_without_working_volunteers_gets_no_lease():
    grid = HubGrid("one hub", Method.SHARES, {}, peers=2)
    for peer in ("p0", "p1"):
        grid.world.call(SECOND, peer, rest)
    grid.run(5 * SECOND)
    record = grid.submitter.coordinator.supervisor.workers["p0"]
    assert record.request > 0 and record.granted == ()


def test_a_resting_hub_returns_its_leases_when_its_volunteer_rests_too():
    grid = HubGrid("one hub", Method.SHARES, {}, peers=2)
    grid.world.call(SECOND, "p0", rest)
    grid.world.call(grid.fleet.job_at + 5 * SECOND, "p1", rest)
    assert grid.run(15 * SECOND).done > 0
    assert not grid.submitter.coordinator.ledger.leases


@pytest.mark.parametrize("method", [Method.SHARES, Method.SPOT])
def test_the_end_does_not_wait_for_the_pause_of_a_throttled_hub(method):
    fleet = Fleet(2, rate=1e6, verify=method, topology=Topology.INVITATION, gpus=1, gpu_rate=1e7)
    grid = Volunteers(fleet, 10**8)
    hits = {PARAMS: grid.known_hits}
    grid.world.machines["p0"].make_cpu = lambda: ThrottledCpu(1, 1e7, hits, 0.05, delay_ns=3 * SECOND)
    run = grid.run(25 * SECOND)
    assert (run.status, run.done / run.size) == ("complete", 1)


@pytest.mark.parametrize("seed", range(3))
def test_a_throttled_peer_gets_its_share_and_finishes_with_the_other(seed):
    grid = Volunteers(Fleet(2, seed, rate=1e6, sigma=0, rtt_ns=MS), 4 * 10**7)
    hits = {PARAMS: grid.known_hits}
    grid.world.machines["p0"].make_cpu = lambda: ThrottledCpu(1, 1e6, hits, 1 / 3, delay_ns=0)
    run = grid.run(60 * SECOND)
    assert run.status == "complete"
    assert grid.count_reported("p1") / grid.count_reported("p0") == pytest.approx(3, rel=0.05)
    assert run.elapsed_ns == pytest.approx(30 * SECOND, rel=0.03)
