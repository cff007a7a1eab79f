"""Policies choose as their papers say."""

import random
from collections import Counter

import pytest
from hypothesis import given
from hypothesis import strategies as st

from zlb.protocols.balancing import moving_policies as moving
from zlb.protocols.balancing import routing_policies as routing
from zlb.protocols.balancing.policy import Candidate, Choose, Position, Queue
from zlb.protocols.balancing.policy_names import POLICIES, find_policy

CHOOSERS: list[Choose] = [
    routing.choose_at_random,
    routing.choose_in_turn,
    routing.choose_least_loaded,
    routing.choose_of_two,
    routing.choose_by_water_level,
    routing.choose_idle,
]


def at(*waits: int) -> list[Candidate]:
    return [Candidate(wait) for wait in waits]


def route(name: str, position: Position, cost: int = 1, seed: int = 1) -> int:
    found = POLICIES[name].route
    assert found is not None
    return found(position, cost, random.Random(seed))


def test_old_reports_are_discounted_and_own_work_is_added() -> None:
    assert Candidate(1_000, age_ns=400, sent_ns=50).wait_ns == 650
    assert Candidate(1_000, age_ns=4_000, sent_ns=50).wait_ns == 50


@pytest.mark.parametrize("choose", CHOOSERS)
def test_the_only_candidate_is_chosen(choose: Choose) -> None:
    assert choose([Candidate(7)], 1, random.Random(1)) == 0


@pytest.mark.parametrize("name", [name for name, policy in POLICIES.items() if policy.route])
@pytest.mark.parametrize("hops", range(5))
def test_routes_lead_to_a_peer_and_end(name: str, hops: int) -> None:
    for seed in range(20):
        position = Position(at(5, 0, 9, 3, 3, 8, 1), seed % 7, hops)
        assert 0 <= route(name, position, seed=seed) < 7
        if hops == 4:
            assert route(name, position, seed=seed) == position.me


def test_two_choices_avoids_the_busiest_and_spreads_over_the_others() -> None:
    rng, candidates = random.Random(1), at(9, 1, 2, 3)
    chosen = Counter(routing.choose_of_two(candidates, 1, rng) for _ in range(6_000))
    assert chosen[0] == 0 and set(chosen) == {1, 2, 3}
    # The least loaded of four is in half of all pairs.
    assert chosen[1] == pytest.approx(3_000, rel=0.1)


def test_least_loaded_breaks_ties_at_random() -> None:
    rng, candidates = random.Random(1), at(1, 5, 1)
    assert {routing.choose_least_loaded(candidates, 1, rng) for _ in range(50)} == {0, 2}


def test_round_robin_gives_each_its_turn() -> None:
    candidates, order = at(9, 0, 4), []
    for turn in range(1, 7):
        index = routing.choose_in_turn(candidates, 1, random.Random(1))
        candidates[index] = candidates[index]._replace(chosen_at=turn)
        order.append(index)
    assert order == [0, 1, 2, 0, 1, 2]


def test_water_rises_to_one_level() -> None:
    # Level 4 takes 3 + 1 + 0 units: (4 - 1) + (4 - 3) = 4.
    assert routing.fill_to_one_level([1, 3, 7], 4) == [0.75, 0.25, 0.0]
    assert routing.fill_to_one_level([2, 2], 10) == [0.5, 0.5]


@given(st.lists(st.floats(0, 1e6), min_size=1, max_size=20), st.floats(1, 1e6))
def test_water_is_neither_lost_nor_added(loads: list[float], arriving: float) -> None:
    chances = routing.fill_to_one_level(loads, arriving)
    assert sum(chances) == pytest.approx(1)
    levels = [load + chance * arriving for load, chance in zip(loads, chances, strict=True) if chance > 1e-9]
    assert max(levels) == pytest.approx(min(levels), abs=1e-3)


def test_an_idle_candidate_is_joined() -> None:
    assert routing.choose_idle(at(5, 0, 1, 1), 1, random.Random(1)) == 1


def test_tasks_stay_while_the_own_queue_is_short() -> None:
    for name in ("sender-initiated", "random-threshold", "bidding"):
        assert route(name, Position(at(1, 1, 1), 1), cost=1) == 1


def test_a_long_queue_sends_new_tasks_to_a_short_one() -> None:
    waits = at(9, 9, 0, 9)
    assert route("sender-initiated", Position(waits, 0)) == 2
    assert route("bidding", Position(waits, 0)) == 2
    assert {route("random-threshold", Position(waits, 0), seed=seed) for seed in range(30)} == {1, 2, 3}


def test_a_dispatcher_decides_for_all() -> None:
    waits = at(5, 5, 1, 9)
    assert route("central", Position(waits, me=3, hops=0)) == 0
    assert route("central", Position(waits, me=0, hops=1)) == 2
    assert route("central", Position(waits, me=2, hops=2)) == 2


def test_managers_keep_tasks_in_their_group_unless_another_is_less_busy() -> None:
    calm = at(2, 2, 1, 2, 2, 2, 2, 2, 2)  # three groups of three
    assert [route("hierarchical", Position(calm, me, hops=0)) for me in (1, 5, 7)] == [0, 3, 6]
    assert route("hierarchical", Position(calm, 0, hops=1)) == 2
    busy = at(90, 90, 90, 50, 50, 50, 5, 4, 6)
    assert route("hierarchical", Position(busy, 0, hops=1)) == 6
    assert route("hierarchical", Position(busy, 6, hops=2)) == 7


@pytest.mark.slow
@given(
    st.lists(st.integers(1, 10**9), min_size=1, max_size=20),
    st.integers(0, 10**9),
    st.integers(0, 10**10),
)
def test_each_move_of_the_threshold_rule_evens_loads_out(costs: list[int], running: int, theirs: int) -> None:
    mine = running + sum(costs)
    for index in moving.use_thresholds(0, 0.1, saturated_ns=1).gives(Queue(mine, costs, 0), theirs):
        left, taken = mine - costs[index], theirs + costs[index]
        assert left > taken
        assert left**2 + taken**2 < mine**2 + theirs**2
        assert not any(2 * cost < mine - theirs for cost in costs if cost > costs[index])


def test_thresholds_say_who_offers_and_who_gives() -> None:
    asks, gives, asks_all, _ = moving.use_thresholds(0.4, 0.6, saturated_ns=100)
    assert asks_all and asks(Queue(39, [], 50)) and not asks(Queue(40, [], 50))
    assert gives(Queue(61, [5, 20, 9], 50), 30) == [2]
    assert gives(Queue(60, [5, 20, 9], 50), 30) == []


@pytest.mark.parametrize(("offer", "accept"), [(0.5, 0.5), (0.6, 0.4), (-0.1, 0.4), (float("nan"), 1)])
def test_thresholds_that_make_no_sense_are_refused(offer: float, accept: float) -> None:
    with pytest.raises(ValueError, match="T_accept"):
        moving.use_thresholds(offer, accept)


def test_half_of_what_waits_is_stolen() -> None:
    assert moving.STEALING.gives(Queue(50, [10] * 5, 30), 0) == [2, 3, 4]
    assert moving.STEALING.asks(Queue(3, [], 1)) and not moving.STEALING.asks(Queue(0, [], 0))


def test_load_diffuses_down_the_difference() -> None:
    assert moving.DIFFUSION.gives(Queue(60, [10] * 6, 30), 0) == [5]
    assert moving.DIFFUSION.gives(Queue(60, [10] * 6, 30), 60) == []


def test_candidates_that_are_not_trusted_are_left_out() -> None:
    candidates = [Candidate(0, trust=0.3), Candidate(9), Candidate(5)]
    found = find_policy("least-loaded+trust").route
    assert found is not None and found(Position(candidates, 1), 1, random.Random(1)) == 2


def test_a_name_may_combine_routing_and_moving() -> None:
    both = find_policy("two-choices+stealing")
    assert both.route is POLICIES["two-choices"].route and both.move is moving.STEALING


@pytest.mark.parametrize("name", ["", "fastest", "two-choices+random", "stealing+diffusion", "trust"])
def test_a_wrong_name_is_refused_with_one_line(name: str) -> None:
    with pytest.raises(ValueError, match="polic") as refused:
        find_policy(name)
    assert "\n" not in str(refused.value)


def test_the_thresholds_of_neighbour_can_be_set() -> None:
    move = find_policy("two-choices+neighbour:0.5:2+trust").move
    assert move is not None
    assert [move.asks(Queue(wait, (), 100)) for wait in (49, 50)] == [True, False]
    assert [move.gives(Queue(wait, [10], 100), 0) for wait in (200, 201)] == [[], [0]]


@pytest.mark.parametrize("thresholds", ["", "1", "a:b", "1:2:3", "2:1", "-1:1", "nan:1"])
def test_invalid_thresholds_are_refused(thresholds: str) -> None:
    with pytest.raises(ValueError, match=r"neighbour:OFFER:ACCEPT|T_accept"):
        find_policy(f"neighbour:{thresholds}")
