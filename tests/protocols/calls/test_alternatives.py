"""Calls with alternative labels, in the simulator. Each peer has one slot, and its name as a label."""

import itertools
from unittest.mock import Mock

import pytest

from tests.sim_harness.calls import Call, CallsScenario
from tests.sim_harness.fault_mixes import draw_faults
from zlb.core.capacity import ONE_SLOT
from zlb.core.limits import MS, SECOND
from zlb.protocols.calls.session import bind_batch
from zlb.wire.call_batches import Finished, NotRun
from zlb.wire.call_messages import CallBatch


def make(*labels, duration_ns=10 * MS):
    return Call(duration_ns, 99, labels=labels)


def start(peers):
    scenario = CallsScenario(1, [], peers=peers, slots=1)
    scenario.world.run(3 * SECOND)
    return scenario


def advance(scenario, duration_ns):
    scenario.world.run(scenario.world.now + duration_ns)


def occupy(scenario, name, duration_ns, after_ns=0):
    """Let another program have the slot of a peer, if it is free by then."""

    def acquire(node, now):
        if node.capacity.has_free(ONE_SLOT):
            node.capacity.acquire("rival", ONE_SLOT)
            scenario.world.call(now + duration_ns, name, release)
        return node.on_call_reports(now, [])

    def release(node, now):
        node.capacity.release("rival", ONE_SLOT)
        return node.on_call_reports(now, [])

    scenario.world.call(scenario.world.now + after_ns, name, acquire)


def test_a_call_needs_a_match_for_each_label():
    calls = [make("p0|p1", "p1|p2"), make("absent|p2"), make("x|y")]
    CallsScenario(1, calls).finish()
    assert [call.where for call in calls[:2]] == ["p1", "p2"]
    assert isinstance(calls[2].outcome, NotRun)
    assert "p0: it has none of the labels x|y" in calls[2].outcome.why


@pytest.mark.parametrize("first", ["p0", "p1", "p2"])
@pytest.mark.parametrize("is_own_work", [True, False])
def test_the_peer_that_is_free_first_takes_the_call(first, is_own_work):
    scenario = start(4)
    for name in "p0", "p1", "p2":
        duration_ns = 200 * MS if name == first else 60 * SECOND
        if is_own_work:
            scenario.submit([make(name, duration_ns=duration_ns)])
        else:
            occupy(scenario, name, duration_ns)
    scenario.submit([call := make("p0|p1|p2")])
    advance(scenario, 250 * MS)
    assert (call.where, call.starts) == (first, 1)


def test_a_backlog_does_not_leave_a_call_behind_another_program():
    scenario = start(2)
    occupy(scenario, "p0", 60 * SECOND)
    scenario.submit([make("p0|p1", duration_ns=100 * MS) for _ in range(50)])
    advance(scenario, 3 * SECOND)
    assert {call.where for call in scenario.calls[:5]} == {"p1"}


@pytest.mark.parametrize("gap_ns", [3 * MS, 5 * MS + 1])
def test_a_call_does_not_chase_the_gaps_between_calls_of_other_programs(gap_ns):
    scenario = start(2)
    occupy(scenario, "p1", SECOND // 2 - gap_ns)
    for turn in range(20):
        occupy(scenario, f"p{turn % 2}", SECOND - gap_ns, after_ns=turn * SECOND // 2)
    scenario.submit([call := make("p0|p1")])
    advance(scenario, 3 * SECOND)
    assert call.outcome


def test_a_call_that_returns_to_a_peer_asks_for_a_longer_vacancy():
    attempt = Mock(batch=CallBatch(1, 1, (1,), (), b"", labels=("a|b",)), visited=())
    sent = [bind_batch(attempt, Mock(node=name, status=Mock(labels=(name,)))) for name in "abaaaa"]
    assert [batch.labels for batch in sent[:2]] == [("a",), ("b",)]
    assert [batch.vacancy_ns // MS for batch in sent] == [5, 5, 40, 300, 1000, 1000]


def test_many_waiting_combinations_do_not_hide_a_call_for_a_free_peer():
    scenario = start(8)
    busy = scenario.peers[:7]
    scenario.submit([make(name, duration_ns=60 * SECOND) for name in busy])
    scenario.submit([make("|".join(pair)) for pair in itertools.combinations(busy, 2)])
    scenario.submit([call := make("p0|p7")])
    advance(scenario, 50 * MS)
    assert call.where == "p7"


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(6))
def test_calls_of_two_programs_reach_their_peers_despite_faults(seed):
    calls = [make(pair, duration_ns=700 * MS) for pair in ("p0|p1", "p0|p2", "p1|p2") * 20]
    scenario = CallsScenario(seed, calls, draw_faults(seed), slots=1)
    scenario.add_program("t")
    scenario.cause_chaos()
    scenario.finish()
    for call in calls:
        assert isinstance(call.outcome, Finished) and call.where in call.labels[0]


def test_a_waiting_call_fails_when_its_peers_are_gone_for_good():
    scenario = start(2)
    scenario.submit([make("p1", duration_ns=600 * SECOND), call := make("p1|absent")])
    advance(scenario, SECOND)
    scenario.isolate("p1")
    scenario.world.call(scenario.world.now, "s", lambda node, now: node.calls.on_gone(now, "p1") or [])
    advance(scenario, 45 * SECOND)
    assert isinstance(call.outcome, NotRun)
