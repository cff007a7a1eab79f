"""Grids built from one invitation: how volunteers spread over the reachable members, and what a job costs those."""

from collections import Counter

import pytest
from msgspec.structs import replace

from tests.support.held_leases import find_lessors
from zlb.core.limits import MS, SECOND
from zlb.protocols.search.worker import lease_requests
from zlb.sim.engine.protocol_thread import COLD_NS_MAX, RECEIVE_NS, SEND_NS, STEP_NS, ProtocolThread
from zlb.sim.engine.world import WorldObserver
from zlb.sim.scenarios.volunteers import Fleet, Topology, Volunteers
from zlb.wire.messages import TaskTransfer


def invite(peers, reachable=1, slots=1, links=1024, seconds=3600):
    """Return a grid whose nodes have at most `links` links. Long slices make it cheaper to simulate."""
    fleet = Fleet(peers, slots=slots, topology=Topology.INVITATION, reachable=reachable)
    grid = Volunteers(fleet, fleet.estimate_tests(seconds / 3600))
    config = grid.peer_config
    neighbours, worker = (
        replace(config.neighbours, neighbours_max=links),
        replace(config.worker, slice_ns=SECOND),
    )
    grid.peer_config = replace(config, neighbours=neighbours, worker=worker)
    return grid


def count_parents(grid):
    """Count the volunteers that hold leases of each reachable member."""
    volunteers = (grid.world.machines[name].node for name in grid.fleet.names[grid.fleet.reachable :])
    return Counter(parent for node in volunteers for parent in find_lessors(node.worker).values())


def test_messages_wait_for_the_thread_of_their_node():
    thread = ProtocolThread()
    assert thread.enqueue(0) == 0
    thread.add_step(0, sent=2, measured_ns=None)
    assert thread.enqueue(1) == RECEIVE_NS + STEP_NS + 2 * SEND_NS
    at = thread.free_at
    thread.add_step(at, sent=0, measured_ns=5 * MS)
    assert thread.enqueue(at) == at + 5 * MS and thread.enqueue(SECOND) == SECOND


@pytest.mark.parametrize(("pause_ns", "extra_ns"), [(0, 0), (MS, MS // 10), (SECOND, COLD_NS_MAX)])
def test_a_step_after_a_pause_takes_longer(pause_ns, extra_ns):
    thread = ProtocolThread()
    thread.add_step(pause_ns, sent=0, measured_ns=None)
    assert thread.busy_ns == STEP_NS + extra_ns


@pytest.mark.nightly
@pytest.mark.parametrize("dead", ["p0", "p2"])
def test_volunteers_spread_over_reachable_members_and_move_when_one_dies(dead):
    grid = invite(64, reachable=4, links=32)
    grid.run(14 * SECOND)
    parents = count_parents(grid)
    assert parents.total() == 60 and len(parents) == 4 and max(parents.values()) < 28
    grid.kill(grid.world.now, dead)
    grid.run(32 * SECOND)
    parents = count_parents(grid)
    assert parents.total() == 60 and dead not in parents


@pytest.mark.nightly
def test_a_hub_of_many_slots_gets_few_large_leases(monkeypatch):
    monkeypatch.setattr(lease_requests, "PRESENTED_SLOTS_MAX", 8)
    grid, held = invite(9, slots=8, seconds=40), []

    class Observer(WorldObserver):
        def on_message(self, machine, src, message):
            if machine.name == "p0" and isinstance(message, TaskTransfer):
                held.append(len(grid.submitter.coordinator.ledger.leases))

    grid.world.observer = Observer()
    run = grid.run(100 * SECOND)
    assert run.status == "complete" and run.efficiency > 0.85 and run.recomputed < run.size / 100
    assert sorted(held)[len(held) // 2] <= 2 * (8 + 8)
