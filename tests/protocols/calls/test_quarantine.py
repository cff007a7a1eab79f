"""Peers and items that fail, in the simulator."""

import pytest

from tests.sim_harness.calls import MEMORY, Call, CallsScenario
from zlb.core.limits import MS, SECOND
from zlb.nodes.peer import Peer
from zlb.protocols.calls.quarantine import HOLD_NS, SUSPECT_FAILURES, TRIALS

EVERYWHERE = "p0", "p1", "p2"


def make(failing, duration_ns=SECOND, retries=2):
    """`failing` has, for each call, the peers on which it raises."""
    scenario = CallsScenario(1, [], slots=1)
    scenario.world.run(SECOND)
    scenario.submit([Call(duration_ns, retries, fails_on=peers) for peers in failing])
    return scenario


def list_failed(scenario):
    scenario.finish()
    return [number for number, call in enumerate(scenario.calls) if call.outcome.failed]


def count_repeats(scenario):
    return sum(call.starts - 1 for call in scenario.calls)


def list_warnings(scenario):
    return [reason for reason in scenario.reasons if "succeed elsewhere" in reason]


@pytest.mark.slow
@pytest.mark.parametrize("duration_ns", [5 * MS, 3 * SECOND])
@pytest.mark.parametrize("broken", [["p0"], ["p0", "p2"]])
def test_a_broken_peer_fails_no_call_and_is_named_once(broken, duration_ns):
    scenario = make([broken] * 40, duration_ns)
    assert list_failed(scenario) == []
    assert sorted(warning[:2] for warning in list_warnings(scenario)) == broken
    assert list_warnings(scenario)[0].endswith("its first error: OSError: no mount")
    assert duration_ns < SECOND or count_repeats(scenario) <= 8 * len(broken)


@pytest.mark.slow
def test_a_peer_that_takes_seconds_to_fail_fails_no_call_either():
    scenario = make([["p0"]] * 12, 10 * SECOND)
    scenario.failure_ns = 2 * HOLD_NS
    assert list_failed(scenario) == []


@pytest.mark.slow
@pytest.mark.parametrize("is_volunteer", [False, True])
def test_a_broken_peer_is_found_although_its_failures_have_large_results(is_volunteer):
    scenario = make([])
    if is_volunteer:
        scenario.world.machines["s"].node.calls.sessions["p0"].distrust()
    scenario.submit([Call(SECOND, 2, result_bytes=20_000, fails_on=["p0"]) for _ in range(30)])
    assert len(list_failed(scenario)) == (SUSPECT_FAILURES if is_volunteer else 0)
    assert len(list_warnings(scenario)) == 1


def test_an_item_that_fails_everywhere_does_not_clear_a_broken_peer():
    scenario = make([EVERYWHERE] + [["p0"]] * 20)
    assert list_failed(scenario) == [0]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("bad", "repeats_max"), [(range(60), 0), (range(0, 60, 4), 0), ([0], 0), (range(10, 40), 6)]
)
def test_items_that_fail_everywhere_put_no_peer_out_and_are_rarely_repeated(bad, repeats_max):
    scenario = make([EVERYWHERE if number in bad else () for number in range(60)])
    assert list_failed(scenario) == list(bad)
    assert count_repeats(scenario) <= repeats_max
    assert not list_warnings(scenario)
    assert sum("to compare" in reason for reason in scenario.reasons) == min(count_repeats(scenario), 1)
    assert scenario.world.now < (60 - len(bad)) * SECOND / 3 + 8 * SECOND


@pytest.mark.parametrize(("may_hold", "delay_ns"), [(True, HOLD_NS + SECOND), (False, 100 * MS)])
def test_a_single_failure_does_not_wait_for_long_calls(may_hold, delay_ns):
    scenario = make([EVERYWHERE, (), (), ()], 100 * SECOND)
    scenario.calls[0].may_hold = may_hold
    scenario.world.run(SECOND + delay_ns)
    assert scenario.calls[0].outcome.failed


def test_a_held_failure_is_reported_at_once_when_its_call_is_withdrawn():
    def withdraw_first_call(node, now):
        node.calls.withdraw(1, running=False)
        return node.dispatch(now)

    scenario = make([EVERYWHERE, (), (), ()], 100 * SECOND)
    scenario.world.run(SECOND + 100 * MS)
    assert scenario.calls[0].outcome is None
    scenario.world.call(scenario.world.now, "s", withdraw_first_call)
    scenario.world.run(SECOND + 200 * MS)
    assert scenario.calls[0].outcome.failed


def test_a_suspect_is_cleared_when_its_trials_fail_elsewhere_too():
    scenario = make([(), (), EVERYWHERE], 3 * SECOND)
    scenario.submit([Call(3 * SECOND, 2, fails_on=EVERYWHERE) for _ in range(SUSPECT_FAILURES - 1)])
    scenario.submit([Call(3 * SECOND, 2) for _ in range(4)])
    assert len(list_failed(scenario)) == SUSPECT_FAILURES
    assert count_repeats(scenario) == TRIALS


@pytest.mark.slow
def test_the_failures_of_a_suspect_that_leaves_are_still_compared():
    scenario = make([["p0"]] * 8, 10 * SECOND)
    scenario.world.call(2 * SECOND, "p0", Peer.on_stop)
    assert list_failed(scenario) == []


def test_calls_without_retries_are_never_repeated():
    scenario = make([["p0"]] * 20, retries=0)
    assert list_failed(scenario)
    assert count_repeats(scenario) == 0


def test_a_peer_whose_workers_crash_is_out_too():
    scenario = CallsScenario(1, [Call(SECOND, 2, uses=MEMORY) for _ in range(40)], slots=1)
    scenario.memory["p0"] = 1
    assert list_failed(scenario) == []
    assert len(list_warnings(scenario)) == 1 and count_repeats(scenario) < 10


def test_a_call_from_before_a_peer_broke_does_not_clear_it():
    scenario = CallsScenario(1, [Call(3 * SECOND, 2)], peers=2, slots=2)
    scenario.world.run(SECOND)
    broken = [name for name in scenario.peers if scenario.list_running(name)]
    scenario.submit([Call(10 * SECOND, 2, fails_on=broken) for _ in range(12)])
    assert list_failed(scenario) == []


@pytest.mark.slow
def test_a_repaired_peer_gets_work_again():
    scenario = make([broken := ["p0"]] * 90)
    scenario.world.run(10 * SECOND)
    broken.clear()
    assert list_failed(scenario) == []
    assert sum(call.where == "p0" for call in scenario.calls) > 10


def test_a_peer_that_is_out_gets_the_calls_only_when_they_have_waited_for_the_others():
    scenario = make([["p0"]] * 40)
    for name in ("p1", "p2"):
        scenario.world.call(6 * SECOND, name, Peer.on_stop)
    scenario.world.run(30 * SECOND)
    assert not any(call.outcome and call.outcome.failed for call in scenario.calls)
    assert list_failed(scenario)
