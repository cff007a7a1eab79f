"""Searches, tasks and Python calls share the capacity of a peer, in the simulator."""

import pytest

from tests.sim_harness.calls import Call
from tests.sim_harness.mixed_work import (
    HOURS_NS,
    RATE,
    BusyScenario,
    MixedScenario,
    run,
    run_beside_long_calls,
    run_under_faults,
)
from zlb.core.capacity import Capacity
from zlb.core.limits import MS, SECOND
from zlb.protocols.search.coordinator.waits import BUSY


def make(count, duration_ns, peers=1, slots=1, **fields):
    return MixedScenario(1, [Call(duration_ns, 2, **fields) for _ in range(count)], peers=peers, slots=slots)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(4))
@pytest.mark.sampled(2)
def test_running_work_never_exceeds_the_capacity(seed):
    run(seed)


def test_the_scenario_finds_a_peer_without_an_account(monkeypatch):
    monkeypatch.setattr("zlb.nodes.peer.Capacity", lambda slots, *rest: Capacity(slots + 1, *rest))
    with pytest.raises(AssertionError, match=r"p\d runs \d"):
        run_under_faults(0)


def test_the_scenario_finds_calls_that_share_a_gpu(monkeypatch):
    monkeypatch.setattr("zlb.core.devices.DeviceAccount.add", lambda *_: None)
    with pytest.raises(AssertionError, match="has overbooked GPU"):
        list(map(run_under_faults, range(4)))


@pytest.mark.slow
def test_no_kind_starves_another():
    scenario = make(1000, 20 * MS)
    scenario.add_search("search", 5 * RATE)
    scenario.add_tasks(50)
    scenario.world.run(18 * SECOND)
    assert set(scenario.ended_at) == {"search", "tasks"}
    assert min(scenario.ended_at.values()) > 12 * SECOND
    assert 200 < sum(call.outcome is not None for call in scenario.calls) < 500


def test_a_call_waits_for_one_slice_of_a_search_and_the_one_behind_it():
    scenario = make(1, MS)
    scenario.world.machines["s"].paused_until = 3 * SECOND
    scenario.add_search("search", 100 * RATE)
    scenario.world.run(3400 * MS)
    assert scenario.calls[0].outcome


def test_calls_that_were_expected_to_be_short_make_way():
    scenario = make(20, 5 * SECOND, expected_ns=MS)
    scenario.add_search("search", RATE, at=SECOND)
    scenario.world.run(13 * SECOND)
    assert "search" in scenario.ended_at
    scenario.finish()
    assert {call.starts for call in scenario.calls} == {1}


@pytest.mark.parametrize("kernel", ["sha256", "task:square"])
@pytest.mark.parametrize("depth", [0, 1])
def test_only_a_job_from_within_a_call_runs_beside_it(kernel, depth):
    scenario = make(1, 100 * SECOND)
    scenario.add_search("outer", RATE, SECOND)
    scenario.add_search("job", RATE, 2 * SECOND, kernel, depth)
    scenario.world.run(10 * SECOND)
    assert list(scenario.ended_at) == ["job"] * depth


def test_a_peer_with_a_long_call_does_not_delay_searches_or_tasks():
    scenario = make(1, 1000 * SECOND, peers=2)
    scenario.add_search("search", 10 * RATE, SECOND)
    scenario.add_tasks(30, SECOND)
    scenario.world.run(20 * SECOND)
    assert not +scenario.unfinished


def test_the_load_report_includes_calls():
    scenario = make(1, 10 * SECOND, peers=2, slots=4, cores=3)
    scenario.world.run(3 * SECOND)
    loads = [load for pool in scenario.pools.values() for load in pool.node.gossip.view(3 * SECOND).values()]
    assert sorted((load.state, load.busy_slots, load.left_ns > 0) for load in loads) == [
        ("busy", 3, True),
        ("idle", 0, False),
    ]


def test_short_calls_do_not_queue_behind_a_wide_one():
    scenario = make(50, 20 * MS, slots=4)
    scenario.calls[0].cores, scenario.calls[0].duration_ns = 3, SECOND
    scenario.finish()


def test_a_named_task_does_not_queue_behind_a_search():
    scenario = make(0, 0)
    scenario.add_search("search", 3 * RATE)
    scenario.add_search("named", 3 * RATE, kernel="task:square")
    scenario.finish()
    assert max(scenario.ended_at.values()) > 6 * SECOND


def test_a_program_that_exits_frees_its_slots():
    scenario = make(1, 100 * SECOND)
    scenario.add_search("search", RATE, SECOND)
    scenario.world.call(3 * SECOND, "s", lambda node, now: node.on_stop(now))
    scenario.world.run(5 * SECOND)
    assert "search" in scenario.ended_at


@pytest.mark.slow
def test_work_never_waits_beside_an_idle_peer():
    for seed in *range(4, 14), 47, 449:
        run_beside_long_calls(seed)


def occupy(*durations_ns):
    calls = [Call(ns, 2, labels=(f"p{number}",)) for number, ns in enumerate(durations_ns)]
    return BusyScenario(1, calls, peers=len(calls), slots=1)


@pytest.mark.slow
def test_busy_peers_do_not_use_up_the_moves_of_a_task():
    scenario = occupy(*[HOURS_NS] * 6)
    scenario.add_tasks(6, SECOND)
    scenario.add_peer("late", 4 * SECOND)
    scenario.world.run(4 * SECOND)
    scenario.finish_beside(scenario.peers)


@pytest.mark.slow
@pytest.mark.parametrize("freed", range(3))
def test_a_single_integer_finds_the_peer_that_comes_free(freed):
    scenario = occupy(*(12 * SECOND if number == freed else HOURS_NS for number in range(3)))
    scenario.add_search("search", 1, SECOND)
    scenario.world.run(12 * SECOND)
    assert scenario.waits == [BUSY]
    scenario.finish_beside([name for name in scenario.peers if name != f"p{freed}"])


@pytest.mark.slow
@pytest.mark.parametrize("helper", ["hub", "volunteer"])
def test_a_hub_recalls_from_a_busy_subworker(helper):
    scenario = occupy(8 * SECOND if helper == "hub" else HOURS_NS)
    scenario.add_peer("busy", 0, listens=False)
    scenario.world.run(SECOND)
    scenario.occupy("busy")
    scenario.add_search("search", 1, SECOND)
    if helper == "volunteer":
        scenario.add_peer("late", 8 * SECOND, listens=False)
    scenario.world.run(9 * SECOND)  # it halts when the last call ends
    scenario.world.run(13 * SECOND)
    assert scenario.waits[0] == BUSY
    assert "search" in scenario.ended_at


@pytest.mark.slow
def test_a_search_gets_its_turn_between_long_calls():
    scenario = make(9, 8 * SECOND)
    scenario.add_search("search", 1, SECOND)
    scenario.world.run(10 * SECOND)
    assert "search" in scenario.ended_at


@pytest.mark.slow
def test_a_free_slot_beside_a_long_call_takes_tasks():
    calls = [Call(HOURS_NS, 2, cores=2, labels=("p0",))]
    calls += [Call(6 * SECOND, 2, labels=("p1",)), Call(HOURS_NS, 2, labels=("p1",))]
    scenario = MixedScenario(1, calls, peers=2, slots=2)
    scenario.add_tasks(12, SECOND)
    scenario.world.run(10 * SECOND)
    assert not +scenario.unfinished


@pytest.mark.slow
def test_calls_return_to_a_peer_that_restarted_while_it_rested():
    run_under_faults(3017)
