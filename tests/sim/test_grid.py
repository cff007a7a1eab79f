"""The whole grid under fifty mixes of faults: results are exact, jobs end, and a seed gives the same run twice."""

import pytest

from tests.sim_harness import grid
from tests.sim_harness.fault_mixes import (
    FAULT_MIX,
)
from tests.sim_harness.grid import Topology
from zlb.core.config import Method

SEEDS = 50
MIXED = 12
"""Seeds under `FAULT_MIX`; a thousand were swept."""


@pytest.mark.nightly
def test_seeds_pass_though_faults_differ_and_jobs_end_in_every_way() -> None:
    outcomes = [grid.run(seed) for seed in range(SEEDS)]  # a failure says which, and what happened last
    ended = {status for outcome in outcomes for status in outcome.ended.values()}
    assert {"found", "exhausted", "complete", "orphaned"} <= ended
    assert any(outcome.recomputed for outcome in outcomes)
    assert len({outcome.digest for outcome in outcomes}) == SEEDS


# Seeds that found something, in the words of what was wrong.
FOUND = {
    22: "a child whose report came twice was dismissed: it told of what it had told of before",
    223: "the same, when the word that a report is kept was lost",
    334: "the same, when the report was late",
    744: "two that had heard of the end of a job took it from each other, from old adverts, and handed each other for "
    "ever what they had finished",
    89: "the only peer that a submitter knew left for good: now one that stays is known",
    195: "the same",
    335: "the same",
    290: "a peer lost the submitter, which stood still, and that went on hearing its load: neither said HELLO again",
    828: "the same, with a single peer",
    1524: "five in a chain with round trips of 0.4 s: they were not given the time that takes",
    2193: "the slowest peer was left alone with two jobs: the same",
    3232: "a lease was taken for late that waited behind others its worker had been given before",
}
FOUND_MIXED = {
    1: "a child whose report came twice was dismissed",
    143: "the same",
    954: "three that had heard of the end of a job took it from each other in a circle",
}


@pytest.mark.sampled(3)
@pytest.mark.parametrize("seed", FOUND)
def test_a_seed_that_found_something(seed: int) -> None:
    grid.run(seed, lent_fully=True)


@pytest.mark.sampled(3)
@pytest.mark.parametrize("seed", FOUND_MIXED)
def test_a_seed_that_found_something_in_the_mix_of_faults(seed: int) -> None:
    grid.run(seed, faults=FAULT_MIX, lent_fully=True)


def test_a_resting_hub_is_not_banned_for_one_stall_below_it() -> None:
    grid.run(1, faults=FAULT_MIX)


def test_results_are_exact_though_a_fifth_of_all_messages_is_lost_doubled_or_overtaken() -> None:
    outcomes = [grid.run(seed, faults=FAULT_MIX) for seed in range(MIXED)]
    ended = {status for outcome in outcomes for status in outcome.ended.values()}
    assert ended <= {"found", "exhausted", "complete"}
    sent = sum(outcome.sent for outcome in outcomes)
    assert 0.18 < sum(outcome.lost for outcome in outcomes) / sent < 0.22
    # of those that arrive, a fifth of them twice
    assert 0.16 < sum(outcome.late for outcome in outcomes) / sent < 0.22


def test_half_of_all_grids_are_full_and_the_others_chains_stars_or_drawn() -> None:
    drawn = [grid.draw_known_nodes(seed, 5) for seed in range(600)]
    counts = {topology: sum(nodes.topology is topology for nodes in drawn) for topology in Topology}
    assert 250 < counts[Topology.FULL] < 350 and min(counts.values()) > 60
    for nodes in drawn:
        assert 0 in nodes.submitters, "the first stays, so that someone finishes the jobs"
        assert all(known and max(known) < i for i, known in enumerate(nodes.peers) if i), "all are reached"
    assert grid.draw_known_nodes(3, 5, Topology.CHAIN).peers == ((), (0,), (1,), (2,), (3,))
    assert grid.draw_known_nodes(3, 5, Topology.STAR).peers == ((), (0,), (0,), (2,), (1,))


@pytest.mark.sampled(2)
@pytest.mark.parametrize("topology", Topology)
@pytest.mark.parametrize(
    "seeds", [(100, 101, 103, 104, 105), pytest.param((102,), marks=pytest.mark.nightly)]
)
def test_every_topology_passes_whatever_the_faults(topology: Topology, seeds: tuple[int, ...]) -> None:
    """Seed 102 has thousands of subjobs, and takes as long as a hundred others."""
    outcomes = [grid.run(seed, topology=topology) for seed in seeds]
    assert {outcome.topology for outcome in outcomes} == {topology}
    assert any(outcome.kept for outcome in outcomes)


def test_honest_peers_are_believed_and_results_exact_where_some_is_searched_again() -> None:
    outcomes = [grid.run(seed, checked=True) for seed in range(12)]
    assert {outcome.checking.verify for outcome in outcomes} == {Method.SPOT, Method.QUORUM}


def test_no_lease_is_revoked_in_favour_of_a_resting_peer() -> None:
    """Three of five peers rest, and messages take up to 1.5 s. The run fails if one of the others is banned."""
    assert grid.run(382, checked=True).checking.verify is Method.QUORUM


@pytest.mark.sampled(3)
@pytest.mark.parametrize("seed", [100, 146, 286])
def test_an_honest_peer_that_rests_forgets_or_starts_anew_is_not_sent_away(seed: int) -> None:
    assert grid.run(seed, checked=True, lent_fully=True).checking.verify is Method.SPOT
