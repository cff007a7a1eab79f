"""Peers that give each other tasks in the simulator: none is lost, and policies differ as they should."""

from dataclasses import replace
from functools import partial

import pytest

from tests.sim_harness.fault_mixes import (
    FAULT_MIX,
)
from zlb.core.limits import SECOND, TASK_HOPS_MAX
from zlb.protocols.balancing.policy_names import POLICIES, find_policy
from zlb.sim.engine.faults import stream
from zlb.sim.scenarios.balancing import (
    BalancingPeer,
    BalancingResult,
    BalancingSettings,
    BalancingSimulation,
    find_ideal,
)
from zlb.sim.scenarios.balancing_rounds import RoundsModel
from zlb.sim.scenarios.topologies import TOPOLOGIES, build_graph

SMALL = BalancingSettings(peers=8, duration_ns=6 * SECOND)
BURST = replace(SMALL, load=0.0, burst=200)


def run(setting: BalancingSettings, policy: str) -> BalancingResult:
    return BalancingSimulation(setting, policy, find_policy(policy)).run()


@pytest.mark.parametrize("policy", [*POLICIES, "two-choices+stealing+trust"])
def test_whatever_the_policy_all_tasks_end(policy: str) -> None:
    setting = replace(BURST, duration_ns=40 * SECOND, burst=100)
    result = run(setting, policy)
    assert result.finished == result.submitted == 100
    assert result.transfers <= TASK_HOPS_MAX + 1


def test_the_same_seed_gives_the_same_run() -> None:
    first, again, other = (run(replace(SMALL, seed=seed), "two-choices+stealing") for seed in (1, 1, 2))
    assert first == again and first.digest != other.digest


def test_tasks_that_all_come_to_one_peer_are_shared_at_once() -> None:
    result = run(BURST, "two-choices+stealing")
    assert result.balanced_after is not None and result.balanced_after < 0.5
    assert result.response < 1.1 * result.ideal


@pytest.mark.parametrize("seed", range(3))
def test_messages_that_are_lost_doubled_and_late_cost_no_task(seed: int) -> None:
    room = BalancingSimulation(
        replace(BURST, seed=seed, burst=60), "all", find_policy("two-choices+stealing")
    )
    room.world.faults = room.world.network.faults = FAULT_MIX
    room.run()
    room.world.run(60 * SECOND)
    assert room.count_unfinished() == 0 and room.world.network.lost > 0


def test_tasks_of_a_peer_that_forgot_them_are_done_again() -> None:
    room = BalancingSimulation(replace(BURST, burst=60, task_ns=SECOND), "all", find_policy("two-choices"))
    tasks = [room.make_task(0) for _ in range(60)]
    room.world.call(0, room.names[0], partial(BalancingPeer.submit, tasks=tasks))
    room.world.run(SECOND)
    machine = room.world.machines[room.names[3]]
    room.world.crash(machine)
    room.world.start(2 * SECOND, machine.name)
    room.world.run(60 * SECOND)
    assert room.count_unfinished() == 0


def test_many_tasks_at_once_reach_peers_that_are_no_neighbours() -> None:
    def submit(hearsay: int) -> int:
        setting = BalancingSettings(peers=30, topology="regular", load=0, hearsay=hearsay)
        room = BalancingSimulation(setting, "all", find_policy("two-choices"))
        room.world.run(2 * SECOND)
        tasks = [room.make_task(room.world.now) for _ in range(400)]
        room.world.call(room.world.now, room.names[0], partial(BalancingPeer.submit, tasks=tasks))
        while room.count_unfinished():
            room.world.run(room.world.now + SECOND // 10)
        return room.world.now - 2 * SECOND

    assert submit(hearsay=8) < 0.7 * submit(hearsay=0)


@pytest.mark.nightly
def test_a_hundred_peers_by_rounds_do_as_whole_ones_do() -> None:
    setting = BalancingSettings(peers=120, topology="regular", duration_ns=4 * SECOND)
    whole = run(setting, "two-choices+stealing")
    model = RoundsModel(setting, "two-choices+stealing").run()
    assert model.response == pytest.approx(whole.response, rel=0.08)
    assert model.response_p99 == pytest.approx(whole.response_p99, rel=0.1)
    assert model.variance == pytest.approx(whole.variance, rel=0.2)
    assert model.transfers == pytest.approx(whole.transfers, rel=0.05)
    assert model.messages == pytest.approx(whole.messages, rel=0.1)


@pytest.mark.nightly
@pytest.mark.parametrize(
    "policy", ["random", "two-choices", "least-loaded", "stealing", "two-choices+stealing"]
)
@pytest.mark.sampled(2)
def test_the_model_by_rounds_loses_no_task(policy: str) -> None:
    setting = BalancingSettings(peers=100, topology="ring", load=0.7, duration_ns=3 * SECOND, sigma=0.5)
    first, again = (RoundsModel(setting, policy) for _ in range(2))
    found = first.run()
    waiting = int(first.grid.peers["length"].sum())
    running = int((first.grid.peers["ends"] > 3).sum())
    # some results are on their way
    assert found.finished + waiting + running == pytest.approx(found.submitted, abs=3)
    assert found == again.run()


@pytest.mark.parametrize(
    ("policy", "burst", "why"),
    [
        ("bidding", 0, "supported policies"),
        ("random+two-choices", 0, "supported policies"),
        ("random", 5, "burst"),
    ],
)
def test_what_the_model_by_rounds_lacks_is_refused(policy: str, burst: int, why: str) -> None:
    with pytest.raises(ValueError, match=why):
        RoundsModel(replace(SMALL, burst=burst), policy)


def test_the_ideal_is_one_queue_for_all() -> None:
    # Two equal peers; the third task waits for the first to be free.
    assert find_ideal([(0, 4), (0, 6), (1, 3)], [1.0, 1.0], 100) == pytest.approx((4 + 6 + 6) / 3)


@pytest.mark.parametrize(
    ("name", "count", "degrees"),
    [
        *(
            ("pair", 2, {1}),
            ("path", 5, {1, 2}),
            ("ring", 5, {2}),
            ("grid", 16, {2, 3, 4}),
            ("torus", 16, {4}),
        ),
        *(("hypercube", 8, {3}), ("regular", 50, {5}), ("complete", 6, {5}), ("hubs", 6, {2, 5})),
    ],
)
def test_graphs_have_the_degrees_of_their_kind(name: str, count: int, degrees: set[int]) -> None:
    graph = build_graph(name, count, stream(1, "graph"))
    assert {len(near) for near in graph} == degrees
    assert all(one in graph[other] for one, near in enumerate(graph) for other in near)
    reached, edge = {0}, [0]
    while edge:
        edge = [other for one in edge for other in graph[one] if other not in reached]
        reached |= set(edge)
    assert len(reached) == count


@pytest.mark.parametrize(
    ("name", "count"), [("star", 5), ("pair", 3), ("grid", 5), ("hypercube", 6), ("regular", 7), ("path", 1)]
)
def test_impossible_graphs_are_refused(name: str, count: int) -> None:
    with pytest.raises(ValueError, match=name if name not in TOPOLOGIES else str(count)):
        build_graph(name, count, stream(1, "graph"))
