"""A job at trackers, on volunteers around reachable members."""

import pytest
from msgspec.structs import replace

from tests.sim_harness.tracked_volunteers import TrackedVolunteers
from zlb.core.config import Method
from zlb.core.limits import SECOND
from zlb.sim.engine.world import WorldObserver
from zlb.sim.scenarios.volunteers import Fleet, Topology
from zlb.wire.messages import JobAdvert


class AdvertCounter(WorldObserver):
    count = 0

    def on_message(self, machine, src, message):
        self.count += isinstance(message, JobAdvert)


@pytest.mark.slow
def test_a_crowd_of_volunteers_neither_registers_nor_hears_of_every_returned_lease():
    fleet = Fleet(100, verify=Method.SHARES, topology=Topology.INVITATION)
    grid = TrackedVolunteers(fleet, fleet.estimate_tests(hours=3 / 3600), hits=[5, 70_000])
    grid.peer_config = replace(grid.peer_config, worker=replace(grid.peer_config.worker, slice_ns=SECOND))
    adverts = grid.world.observer = AdvertCounter()
    run = grid.run(20 * SECOND)
    assert (run.status, sorted(grid.found), grid.accused) == ("complete", [5, 70_000], [])
    peers = [grid.world.machines[name].node for name in fleet.names]
    assert sum(peer.registration.roster is not None for peer in peers) < 40
    assert adverts.count < 10 * fleet.peers
