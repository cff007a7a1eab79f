"""The studies in small: their numbers within the tolerance of the reference, and what they write."""

import csv
import io
from collections.abc import Sequence
from math import erf, exp, pi, sqrt
from statistics import fmean

import numpy as np
import pytest
from msgspec.structs import replace

from zlb.core.config import Method, NeighboursConfig, PeerConfig, Scheme, WorkerConfig
from zlb.core.timers import NEVER
from zlb.sim.engine.faults import stream
from zlb.sim.scenarios.churn import Churn
from zlb.sim.scenarios.membership import MembershipSimulation
from zlb.sim.scenarios.volunteers import Fleet, Volunteers
from zlb.sim.studies import (
    balancer,
    cheats,
    chunks,
    churn,
    experts,
    failures,
    gateways,
    gossip,
    loss,
    membership,
    queueing,
    thresholds,
    trust,
)
from zlb.sim.studies.rows import as_csv

pytestmark = pytest.mark.nightly

TOLD: list[str] = []


def calculate_dropped(popularity: Sequence[float], factor: float, tokens: int = experts.TOKENS) -> float:
    """Return the share of tokens that are dropped if each goes to its first choice.

    Tokens of an expert are binomial. This uses the normal approximation, whose error is below 0.2 % here.
    """
    room, excess = factor * tokens / len(popularity), 0.0
    for share in popularity:
        mean, deviation = tokens * share, sqrt(tokens * share * (1 - share))
        over = (mean - room) / deviation
        excess += (mean - room) * (1 + erf(over / sqrt(2))) / 2 + deviation * exp(-(over**2) / 2) / sqrt(
            2 * pi
        )
    return excess / tokens


def missing_deviation(row: cheats.CheatRow) -> float:
    """Return the standard deviation of `missing`, which is binomial if the formula is right."""
    chance = row.formula or 0.0
    return sqrt(chance * (1 - chance) / max(row.due, 1))


def leases_deviation(row: cheats.CheatRow, expected: float) -> float:
    """Return the standard deviation of the mean number of leases, which is geometric."""
    return sqrt(expected * (expected - 1) / max(row.accused, 1))


def test_the_tree_loses_what_the_formula_says() -> None:
    # 1 - (1 - 1/k)^h, also as sum of (k-1)^(i-1) / k^i over the levels.
    assert [100 * loss.calculate_tree(k, h) for k, h in ((5, 6), (100, 2), (100, 6))] == pytest.approx(
        [73.79, 1.99, 5.85], abs=0.005
    )
    assert loss.calculate_tree(5, 6) == pytest.approx(sum(4 ** (i - 1) / 5**i for i in range(1, 7)))
    row = loss.measure_tree(5, 6, paths=20_000)
    assert row.loss == pytest.approx(row.reference, abs=3 * 0.32)  # three standard errors


def test_zlb_loses_what_a_device_does_between_reports_and_in_a_slice() -> None:
    config = WorkerConfig()
    assert (config.report_ns, config.slice_ns) == (10**9, 10**8)
    assert loss.calculate_most(loss.SIZE, loss.RATE, config) == pytest.approx(0.0640, abs=5e-5)
    assert loss.calculate_most(loss.SIZE // 2, loss.RATE, config) == pytest.approx(2 * 0.0640, abs=1e-4)


@pytest.mark.parametrize(("devices", "size", "deaths"), [(5, 1 << 27, range(5)), (40, 1 << 28, range(3))])
def test_zlb_loses_no_more_than_that(devices: int, size: int, deaths: range) -> None:
    row = loss.measure_zlb(devices, deaths, size=size)
    assert row.reference == loss.calculate_most(size, loss.RATE, WorkerConfig())
    assert row.worst is not None
    assert 0 < row.loss <= row.worst <= row.reference  # the mean: a device that has just begun loses nothing
    assert row.samples == len(deaths)


@pytest.mark.parametrize("m", [1, 2, 3, 4])
def test_m_round_trips_cost_100_over_m_per_cent(m: int) -> None:
    assert chunks.ChunkModel(chunks.round_trips(m), 60.0, False, 1).overhead() == pytest.approx(
        100 / m, abs=1.0
    )


def test_prefetching_hides_the_round_trip_in_the_model_as_in_the_real_coordinator() -> None:
    def choose(config: PeerConfig) -> PeerConfig:
        return replace(config, coordinator=replace(config.coordinator, scheme=Scheme.ROUND_TRIP))

    fleet = Fleet(3, 2, rate=1e6, rtt_sigma=0.0)
    run = Volunteers(fleet, fleet.estimate_tests(15 / 3600), configure=choose).run(100 * 10**9)
    assert 100 * (1 / run.efficiency - 1) < 5
    assert chunks.ChunkModel(chunks.round_trips(1, prefetches=True), 15.0, False, 1, 3).overhead() < 5


def overheads(rule: chunks.SizingRule, ideal_s: float = 60.0) -> tuple[float, float]:
    steady, volatile = chunks.run(TOLD.append, [rule], [ideal_s], chunks.SEEDS)
    return steady.overhead, volatile.overhead


@pytest.mark.parametrize("rule", chunks.RULES[6:], ids=lambda rule: rule.name)
def test_rules_cost_what_they_did_in_the_reference(rule: chunks.SizingRule) -> None:
    reference = chunks.REFERENCE.get(rule.name)
    steady, volatile = overheads(rule)
    if rule.name == "zlb":
        assert steady <= 1.0  # what is asked of the default
        assert volatile <= 6.0
    elif rule.name == "GSS":
        # a single slow worker decides: 36 % on average over 20 seeds, with a deviation of 14
        assert 15 < steady < 80
    else:
        assert reference is not None
        assert steady == pytest.approx(reference[0], rel=0.25)
        assert volatile == pytest.approx(reference[1], rel=0.25)


def test_zlb_costs_at_most_a_fifth_of_a_per_cent_of_six_minutes() -> None:
    assert overheads(chunks.production(), 343.0)[0] <= 0.2


def test_static_shares_are_ruined_by_the_worst_estimate() -> None:
    assert 40 < overheads(chunks.static())[0] < 80  # 59 in the reference


def test_volunteers_who_come_and_go_are_used_well_and_miss_nothing() -> None:
    rows = churn.run(TOLD.append, peers=8, hours=0.02, often=Churn(scale=1 / 600))
    assert [row.fleet for row in rows] == ["stay", "SETI@home", "600 times as often", "the same, disturbed"]
    assert all(row.covered and row.status == "complete" for row in rows)
    assert rows[0].departures == 0
    assert all(row.departures >= 5 for row in rows[2:])
    assert all(row.efficiency >= row.reference == 95 for row in rows)


@pytest.mark.parametrize(
    ("lie", "method"),
    [
        ("skips all", Method.SHARES),
        ("skips half", Method.SHARES),
        ("skips a tenth", Method.SHARES),
        ("skips a tenth", Method.SPOT),
    ],
)
def test_who_skips_is_found_out_as_soon_as_the_formula_says(lie: str, method: Method) -> None:
    (row,) = cheats.run(TOLD.append, [lie], [method], peers=20, minutes=0.2, seeds=[1])
    assert (row.cheats, row.honest_accused, row.missed, row.escaped) == (10, 0, 0, 0)
    assert row.accused == row.cheats
    assert row.formula == cheats.LIES[lie].skips
    assert row.missing == pytest.approx(row.formula, abs=3 * missing_deviation(row))
    assert row.soonest is not None
    assert row.longest is not None
    assert row.leases >= row.soonest - 3 * leases_deviation(row, row.soonest)
    assert row.leases <= row.longest + 3 * leases_deviation(row, row.longest)


def test_the_formula_of_cheats() -> None:
    seldom = cheats.LIES["skips half of a fifth"]
    assert cheats.leases(seldom, 3) == pytest.approx(1 / (1 - (1 - 0.5 * 0.2) ** 3))
    assert cheats.leases(cheats.LIES["boasts"], 3) is None
    assert [cheats.count_planted(method) for method in (Method.SHARES, Method.SPOT)] == [3, 2]
    row = cheats.CheatRow("", "", 9, 9, 4.0, 1.0, 4.0, 100, 0.1, 0.1, 0.0, 0, 0)
    assert missing_deviation(row) == pytest.approx(0.03)
    assert leases_deviation(row, 4.0) == pytest.approx(12**0.5 / 3)


def test_what_checks_cannot_see_is_not_hidden() -> None:
    (row,) = cheats.run(TOLD.append, ["withholds hits"], [Method.SHARES], peers=6, minutes=0.1, seeds=[1])
    assert row.accused == 0 and row.missed > 0 and row.formula is None


def test_two_choices_even_loads_out_five_times_better_than_chance() -> None:
    rows = [balancer.measure(16, "regular", 10, 0.8, policy) for policy in ("random", "two-choices+stealing")]
    assert rows[1].variance < rows[0].variance / 5


def test_random_routing_is_measured_as_slow_as_theory_says() -> None:
    row = balancer.measure(6, "complete", 120, 0.6, "random")
    assert row.response == pytest.approx(0.1 / (1 - 0.6), rel=0.15), "M/M/1"


def test_tasks_that_outlast_the_run_are_measured_too() -> None:
    row = balancer.measure(2, "pair", 0.5, None, "random")
    assert row.response > 0.5


def test_a_burst_converges_also_where_it_is_worked_off_while_it_spreads() -> None:
    assert 0.1 < balancer.measure(30, "regular", 6, None, "two-choices+stealing").balanced < 3


@pytest.mark.parametrize(("peers", "topology"), [(12, "ring"), (10, "regular")])
def test_a_burst_that_a_few_peers_work_off_never_converges(peers: int, topology: str) -> None:
    row = balancer.measure(peers, topology, 12, None, "least-loaded")
    assert balancer.STUDY.cells(row)[-1] == "never"


@pytest.mark.parametrize("load", [0.5, 0.8, 0.9])
def test_tasks_that_go_to_peers_known_to_be_idle_wait_as_theory_says(load: float) -> None:
    response = queueing.measure("join idle queue", load, time=400)
    assert response == pytest.approx(queueing.calculate("join idle queue", load), rel=0.1)


@pytest.mark.parametrize("policy", ["random", "two choices", "stealing"])
def test_tasks_wait_as_long_as_theory_says(policy: str) -> None:
    response = queueing.measure(policy, 0.8, peers=300, time=1_000)
    assert response == pytest.approx(queueing.calculate(policy, 0.8), rel=0.08)


def test_formulas_of_queueing_give_the_published_numbers() -> None:
    found = [
        queueing.calculate(policy, 0.9)
        for policy in ("random", "two choices", "three choices", "stealing", "join idle queue")
    ]
    assert found == pytest.approx([10, 2.6141, 2.0279, 3.5414, 1.8182], abs=5e-4)


def test_to_go_where_least_was_is_worse_than_anywhere_if_that_is_old() -> None:
    old = {policy: queueing.measure(policy, 0.9, 10, 100, 500) for policy in queueing.OLD}
    assert old["least loaded"] > 15 > 10 > old["two choices"]
    assert old["two choices"] == pytest.approx(5.05, rel=0.1)


def test_discovery_shortens_a_chain_and_survives_the_death_of_most_peers() -> None:
    chain, deaths = (membership.measure(event, 16) for event in (membership.CHAIN, "three quarters die"))
    assert 1 < chain.after < 10 and chain.diameter <= 3 and chain.fixed_diameter == 15
    assert deaths.diameter == 1 and deaths.fixed_diameter is None


def test_a_peer_that_was_stopped_accuses_fifty_times_fewer_if_it_doubts_itself() -> None:
    doubts, never = (
        failures.count_accusations(pause_ns, peers=12, stops=2)
        for pause_ns in (NeighboursConfig().pause_ns, NEVER)
    )
    assert never[0] >= 5 and doubts[0] <= never[0] / 50
    assert doubts[1] >= 5, "its neighbours take it for dead all the same"


def test_deaths_are_noticed_as_soon_as_calculated() -> None:
    noticed = failures.measure_detection(NeighboursConfig().pause_ns, peers=12, deaths=6)
    assert noticed == pytest.approx(3.5, rel=0.1)
    assert failures.measure_probes(40, 3_000) == pytest.approx(1.58, rel=0.1)


@pytest.mark.parametrize("loss", gossip.LOSSES)
def test_news_reaches_10_000_peers_no_later_than_by_serf(loss: float) -> None:
    for how in gossip.HOWS:
        rows = [gossip.measure(how, peers, loss, seeds=2) for peers in gossip.PEERS]
        assert all(row.seconds <= row.serf for row in rows)
    assert gossip.calculate_serf(10_000, loss) == pytest.approx(3.27 if loss else 2.46, abs=0.01)


def test_links_of_whole_peers_carry_news_as_far_as_those_of_the_model() -> None:
    grid = MembershipSimulation([[], *([0] for _ in range(60))])
    grid.run(12)
    others = {name: number for number, name in enumerate(grid.names[1:])}  # the first knows everybody
    linked = [
        (others[one], others[other]) for one in others for other in grid.links_of(one) if other in others
    ]
    rng = np.random.default_rng(1)
    real, model = (
        gossip.flood(links, 60, 0.0, rng)[0] for links in (np.array(linked).T, gossip.draw_links(60, rng))
    )
    assert real == pytest.approx(model, abs=1.01 * gossip.HOP_S)


def test_each_peer_is_fooled_once_by_each_bad_one_if_it_remembers() -> None:
    rows = [trust.measure(policy, 0.7, peers=10, seconds=10) for policy in trust.POLICIES[2:]]
    assert rows[0].wrong > 0.25, "as many as if they did not seem idle"
    assert 0 < rows[1].wrong <= 1.2 * 8 * 2 / 700, "8 honest peers, 2 bad ones, some 700 tasks"


@pytest.mark.parametrize(
    ("policy", "seconds", "deviation"),
    [("round-robin", 12, 1.0), ("least-loaded", 12, 0.5), ("peak-ewma", 60, 0.1)],
)
def test_success_rates_with_a_slow_backend_match_linkerds_measurements(
    policy: str, seconds: float, deviation: float, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Linkerd has measured the policies alone, without avoiding a silent backend."""
    monkeypatch.setattr("zlb.protocols.gateway.silence.UNANSWERED_MAX", 1 << 62)
    row = gateways.measure_slow(policy, seconds)
    assert row.within == pytest.approx(row.reference, abs=deviation)


def test_even_round_robin_avoids_a_server_whose_clients_give_up() -> None:
    assert gateways.measure_slow("round-robin", 12).within > 99


@pytest.mark.parametrize(("count", "ratio"), [(1, 1.02), (4, 0.9), (16, 0.95)])
def test_the_default_gateway_policy_is_at_least_as_good_as_least_loaded(count: int, ratio: float) -> None:
    default, baseline = (
        gateways.measure(count, 0.5, 2_500, policy) for policy in ("cooperative", "least-loaded")
    )
    assert default.mean < ratio * baseline.mean


def test_stale_gossip_is_no_worse_than_none() -> None:
    assert gateways.measure(16, 10.0, 4_000).mean < gateways.REFERENCE[16]


def test_the_default_gateway_policy_notices_a_slow_server_among_concurrent_ones() -> None:
    assert gateways.measure_slow("cooperative", 12).within > 99.4, "least-loaded has 99.1"


def test_gateways_that_know_what_requests_cost_are_faster_than_those_that_count() -> None:
    by_number, by_time = (
        gateways.measure_mixed(policy, requests=4_000) for policy in ("least-loaded", "cooperative")
    )
    assert by_time.mean < 0.95 * by_number.mean


@pytest.mark.parametrize("gap", [0.0, 0.2, 1.0])
def test_one_exchange_leaves_what_the_formula_says(gap: float) -> None:
    formula = 1 / 3 - (1 - gap) ** 2 * (1 + gap) / 4
    assert thresholds.measure_once(gap, 20_000) == pytest.approx(formula, abs=0.01)


def test_thresholds_that_are_further_apart_move_less_and_leave_more() -> None:
    rows = [thresholds.measure_two(gap, 150) for gap in (0.0, 0.2, 1.0)]
    left, moves = [row.left for row in rows], [row.moves for row in rows]
    assert left == sorted(left) and moves == sorted(moves, reverse=True) and moves[-1] == 0


def test_a_long_path_is_not_balanced_and_a_random_graph_is() -> None:
    path, regular = (thresholds.measure_network(name, 32, 0.0, 40) for name in ("path", "regular"))
    assert (path.diameter, path.left > 0.7) == (31, True) and regular.left < 0.15


def test_the_links_between_the_halves_decide_and_not_the_diameter() -> None:
    cliques, path = (
        thresholds.measure_network(name, 32, 0.0, 40) for name in ("two cliques", "alternating path")
    )
    assert (cliques.diameter, cliques.cut, path.diameter, path.cut) == (3, 1, 31, 31)
    assert cliques.left > 0.7 and path.left < 0.15


def test_tokens_are_dropped_as_the_study_says() -> None:
    rows = {
        (row.policy, row.reports, row.factor): row
        for row in experts.run(
            TOLD.append, ["first choice", "two-choices", "least-loaded", "sender-initiated"], batches=5
        )
    }
    drawn = [experts.draw_batch(stream(number, "experts"))[1] for number in range(5)]
    for factor in experts.FACTORS:  # binomial numbers over the room: a formula
        expected = fmean(calculate_dropped(popularity, factor) for popularity in drawn)
        assert rows["first choice", 0, factor].dropped == pytest.approx(expected, abs=0.005)
    assert rows["two-choices", 15, 1.25].dropped == pytest.approx(0.09, abs=0.02)
    least = [rows["least-loaded", reports, 1.25].dropped for reports in (0, 3, 15)]
    assert least[0] < 0.01 and least[2] < 0.01 < 0.03 < least[1]  # a few old reports are worse than none
    kept = rows["sender-initiated", 3, 1.25]
    assert kept.first > 0.7 and kept.dropped < 0.4 * rows["first choice", 0, 1.25].dropped


@pytest.mark.parametrize(
    "study",
    [
        balancer,
        membership,
        loss,
        chunks,
        churn,
        cheats,
        queueing,
        thresholds,
        failures,
        gossip,
        trust,
        experts,
    ],
    ids=lambda module: module.__name__.rpartition(".")[2],
)
def test_a_study_can_be_shown_and_kept(study: object) -> None:
    asked = study.STUDY  # type: ignore[attr-defined]
    rows = {
        "loss": lambda: [loss.measure_tree(5, 2, paths=10)],
        "chunks": lambda: chunks.run(TOLD.append, [chunks.factoring(2)], [2.0], [1], workers=3),
        "cheats": lambda: cheats.run(
            TOLD.append, ["boasts"], [Method.SHARES], peers=2, minutes=0.02, seeds=[1]
        ),
        "membership": lambda: membership.run(TOLD.append, [3], [membership.CHAIN]),
        "balancer": lambda: balancer.run(TOLD.append, [(2, "pair", 1)], [0.5], ["random"], ()),
        "queueing": lambda: queueing.run(TOLD.append, [0.5], [1], peers=10, time=5),
        "thresholds": lambda: thresholds.run(TOLD.append, [0.2], [("path", 4)], draws=10, lives=50),
        "failures": lambda: failures.run(TOLD.append, peers=3, stops=1, deaths=1),
        "gossip": lambda: gossip.run(TOLD.append, [30], [0.0]),
        "trust": lambda: trust.run(TOLD.append, [0.5], ["random"], peers=5, seconds=1),
        "experts": lambda: experts.run(TOLD.append, ["random"], batches=1),
        "churn": lambda: churn.run(TOLD.append, peers=2, hours=0.002),
    }[study.__name__.rpartition(".")[2]]()
    assert all(len(asked.cells(row)) == len(asked.columns) for row in rows)
    parsed = list(csv.DictReader(io.StringIO(as_csv(rows))))
    assert len(parsed) == len(rows) and set(asked.columns) <= set(parsed[0])
