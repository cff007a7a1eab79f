"""Grids with a tracker and hundreds of peers: what each peer has to hear and say, and how soon all find a job."""

from dataclasses import replace
from statistics import median

import pytest

from tests.sim_harness.fault_mixes import (
    FAULT_MIX,
)
from tests.support.large_grid import LargeGrid
from zlb.core.limits import SECOND
from zlb.protocols.tracker.roster import ROSTER_NS, ROSTERS_PER_PERIOD

pytestmark = pytest.mark.nightly


def measure(peers: int) -> tuple[float, float]:
    """Return the messages a second that come to most peers during a job, and seconds until all work on it."""
    grid = LargeGrid(peers)
    grid.heard.clear()
    began = grid.world.now
    grid.submit("j")
    grid.run(2)
    assert len(grid.working) >= peers - 1, "all but the coordinator, which may lease to itself"
    heard = median(grid.heard[name] for name in grid.peers if name not in grid.coordinators)
    return heard / 2, (max(grid.working.values()) - began) / SECOND


def test_in_a_larger_grid_a_peer_hears_no_more_and_finds_a_job_as_soon() -> None:
    (few, soon), (many, as_soon) = measure(24), measure(72)
    assert many < 1.2 * few
    assert as_soon < soon + 0.1


def test_jobs_are_found_in_spite_of_loss_and_deaths() -> None:
    grid = LargeGrid(40, replace(FAULT_MIX, loss=0.1, late=0.0))
    for name in grid.peers[::8]:
        grid.world.crash(grid.world.machines[name])
    grid.submit("j")
    grid.run(8)
    living = [name for name in grid.peers if grid.world.machines[name].node is not None]
    assert len(living) == 35 and len(grid.working.keys() & set(living)) >= 34


def test_a_tracker_sends_no_more_rosters_to_many_peers_than_to_few() -> None:
    grid = LargeGrid(96)
    grid.rosters = 0
    for number in range(20):
        grid.submit(f"j{number}")
        grid.run(0.05)
    on_heartbeats = 2 * 96
    assert grid.rosters <= 96 + SECOND // ROSTER_NS * ROSTERS_PER_PERIOD + on_heartbeats
