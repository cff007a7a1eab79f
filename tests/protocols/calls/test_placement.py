"""Where calls run when peers or calls are not alike, in the simulator."""

import pytest

from tests.sim_harness.calls import MEMORY, Call, CallsScenario
from zlb.core.limits import MS, SECOND
from zlb.protocols.calls.call_times import STALE_CALLS, CallTimes
from zlb.protocols.calls.placement import AVOID_NS
from zlb.protocols.calls.scheduler_config import SchedulerConfig
from zlb.wire.call_batches import Finished, NotRun


def make(count, duration_ns=SECOND, peers=2, slots=1, retries=2, **fields):
    calls = [Call(duration_ns, retries, **fields) for _ in range(count)]
    return CallsScenario(1, calls, peers=peers, slots=slots)


def finish(scenario):
    scenario.finish()
    assert all(isinstance(call.outcome, Finished) for call in scenario.calls)
    return [call.where for call in scenario.calls]


def time_warm_map(peers, slots, duration_ns):
    scenario = make(64, duration_ns, peers, slots)
    scenario.slowness["p2"] = 10
    finish(scenario)
    began = scenario.world.now
    scenario.submit([Call(duration_ns, 2) for _ in range(64)])
    finish(scenario)
    assert {call.starts for call in scenario.calls} == {1}
    return scenario.world.now - began


@pytest.mark.sampled(3)
@pytest.mark.parametrize("slots", [1, 2, 4])
@pytest.mark.parametrize("duration_ns", [20 * MS, 200 * MS])
@pytest.mark.slow
def test_a_slow_peer_does_not_lengthen_a_warm_map(slots, duration_ns):
    assert time_warm_map(3, slots, duration_ns) <= 1.05 * time_warm_map(2, slots, duration_ns)


@pytest.mark.slow
def test_a_slow_peer_does_its_share_of_a_long_map():
    scenario = make(110, 200 * MS)
    scenario.slowness["p1"] = 10
    assert 8 <= finish(scenario).count("p1") <= 10


def test_a_slow_peer_gets_a_call_that_would_otherwise_wait_for_long():
    scenario = make(22, 200 * MS)
    scenario.slowness["p1"] = 10
    finish(scenario)
    scenario.submit([Call(100 * SECOND, 2), Call(200 * MS, 2)])
    scenario.world.run(scenario.world.now + 8 * SECOND)
    assert scenario.calls[-1].where == "p1"


def test_retries_avoid_the_peer_on_which_they_died():
    scenario = make(12, uses=MEMORY)
    scenario.memory["p0"] = 1
    assert set(finish(scenario)) == {"p1"}
    assert max(call.attempts for call in scenario.calls) == 2


@pytest.mark.slow
def test_only_the_last_retry_waits_for_another_peer_without_limit():
    scenario = make(2, 10 * AVOID_NS, uses=MEMORY)
    scenario.memory["p0"] = 1
    scenario.world.run(2 * AVOID_NS)
    assert max(call.attempts for call in scenario.calls) == 2
    assert finish(scenario) == ["p1", "p1"]


@pytest.mark.parametrize("retries", [1, 2])
def test_a_killed_call_is_retried_with_fewer_neighbours(retries):
    scenario = make(12, peers=1, slots=4, retries=retries, uses=400)
    finish(scenario)
    assert max(call.attempts for call in scenario.calls) == 2


def test_reserved_memory_prevents_kills_and_uses_all_peers():
    scenario = make(12, slots=4, retries=0, uses=400, memory=400)
    finish(scenario)
    assert scenario.world.now < 3.5 * SECOND


def test_a_wide_call_is_not_starved_by_narrow_ones():
    scenario = make(40, peers=1, slots=4)
    scenario.calls[5].cores = 4
    scenario.world.run(4 * SECOND)
    assert scenario.calls[5].outcome


def test_a_call_goes_to_the_only_peer_that_it_fits():
    scenario = make(4, peers=3, memory=2 * MEMORY)
    scenario.memory["p1"] = 2 * MEMORY
    assert set(finish(scenario)) == {"p1"}


@pytest.mark.parametrize(
    ("needs", "why"),
    [
        ({"cores": 2}, "cores=2 exceeds the number of its slots (1)"),
        ({"memory": 1001}, "memory=1,001 exceeds its memory (1,000 bytes)"),
    ],
)
def test_a_call_that_fits_no_peer_fails(needs, why):
    scenario = make(1, peers=1, **needs)
    scenario.world.run(3 * SECOND)
    assert scenario.calls[0].outcome == NotRun(f"it fits no peer: p0: {why}")


@pytest.mark.parametrize("full", [["p0"], ["p0", "p1"]])
def test_a_result_that_does_not_fit_a_disk_is_computed_on_another_peer(full):
    scenario = make(4)
    scenario.full_disks = full
    finish(scenario)
    assert {call.outcome.store_failed for call in scenario.calls} == {len(full) == 2}
    assert max(call.attempts for call in scenario.calls) == 2


def test_batches_go_to_the_least_loaded_peer():
    scenario = make(0, peers=3, slots=2)
    scenario.world.run(SECOND)
    scenario.submit([Call(SECOND, 2) for _ in range(3)])
    assert sorted(finish(scenario)) == scenario.peers


def test_a_program_learns_why_it_waits_and_gets_the_slot_of_a_silent_one():
    scenario = make(1, 100 * SECOND, peers=1, retries=0)
    scenario.world.run(SECOND)
    scenario.add_program("t")
    scenario.submit([short := Call(SECOND, 0)])
    scenario.world.run(10 * SECOND)
    assert (scenario.reasons, short.starts) == (["p0: its slots are busy with other programs"], 0)
    scenario.world.machines["s"].paused_until = 60 * SECOND
    while not short.starts:
        scenario.world.run(scenario.world.now + 100 * MS)
    assert scenario.world.now < 20 * SECOND and scenario.list_running("p0") == [short]
    scenario.world.run(30 * SECOND)
    assert scenario.list_running("p0") == scenario.calls[:1]
    finish(scenario)


def test_only_one_call_waits_on_a_peer_for_memory():
    scenario = make(4, peers=1, slots=4, memory=MEMORY)
    scenario.world.run(SECOND // 2)
    assert scenario.pools["p0"].node.calls.unfinished == 2


def test_a_workers_first_call_is_compared_with_first_calls():
    def measure(*samples_ns):
        times = CallTimes(samples_ns[0], slots=1)
        for sample_ns in samples_ns:
            times.add(0, sample_ns, sample_ns)
        return times

    warm = measure(SECOND, MS, MS, MS)
    assert not measure(SECOND).is_slower_than(warm)
    assert measure(3 * SECOND).is_slower_than(warm)
    assert measure(SECOND, SECOND).is_slower_than(warm)


def test_a_peer_that_was_slow_is_tried_again_later():
    scenario = make(22, 200 * MS)
    scenario.slowness["p1"] = 10
    finish(scenario)
    for pause_ns, peers in (0, {"p0"}), (STALE_CALLS * 2 * SECOND, {"p0", "p1"}):
        scenario.world.run(scenario.world.now + pause_ns)
        scenario.submit([Call(200 * MS, 2) for _ in range(2)])
        assert set(finish(scenario)[-2:]) == peers


def test_no_more_batches_run_at_once_than_the_program_allows():
    scenario = CallsScenario(1, [Call(SECOND, 1) for _ in range(5)], peers=2)
    scenario.config = SchedulerConfig(scenario.config.signer, batches_max=3)
    scenario.world.run(900 * MS)
    assert sum(call.starts for call in scenario.calls) == 3
    scenario.finish()
