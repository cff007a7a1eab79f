"""A held search in the simulator: only its holder coordinates it, through crashes of any machine."""

from dataclasses import replace

import pytest

from tests.sim_harness.held_grid import JOB, VOLUNTEERS, HeldGrid
from tests.sim_harness.scenario import report_failure
from tests.sim_harness.tracker import draw_tracker_faults
from zlb.core.ids import NodeId
from zlb.core.interval_set import IntervalSet
from zlb.core.limits import SECOND
from zlb.protocols.tracker import commands
from zlb.protocols.tracker.commands import Status
from zlb.sim.engine.known_hits import KnownHits
from zlb.wire.tracker_messages import AskKind


def test_without_its_holder_a_search_waits_and_is_stored_as_paused():
    grid = HeldGrid(1)
    grid.run(10)
    assert (grid.entry.status, grid.entry.standing, grid.entry.epoch) == (
        Status.PAUSED,
        (Status.RUNNING, ""),
        0,
    )
    grid.add_holder(JOB, 1)
    grid.finish()
    assert set(grid.entry.credit) >= set(VOLUNTEERS) == set(grid.entry.finders)


def test_a_later_holder_replaces_one_that_is_still_registered():
    grid = HeldGrid(2)
    first = grid.add_holder(JOB, 9)
    grid.run(8)
    second = grid.add_holder(JOB, 2)
    grid.finish()
    assert (grid.coordinators, grid.entry.epoch) == ({first.name, second.name}, 2)


def test_a_holder_that_is_stopped_saves_its_results_first():
    grid = HeldGrid(3)
    holder = grid.add_holder(JOB, 1)
    grid.run(8)
    node = holder.node
    grid.world.call(grid.world.now, holder.name, lambda node, now: node.on_stop(now))
    grid.run(1)
    assert holder.stopped
    assert sum(count for _, count in grid.entry.done) == node.coordinator.ledger.done.measure > 0


@pytest.fixture
def forgotten_authors(monkeypatch):
    """As in a search with more ranges than the trackers keep authors for."""
    monkeypatch.setattr("zlb.protocols.search.verification.authorship.AUTHORED_SPANS_MAX", 0)


def test_a_volunteer_that_is_caught_after_a_restart_costs_only_its_own_work():
    grid = HeldGrid(4)
    first = grid.add_holder(JOB, 1)
    grid.run(10)
    grid.world.crash(first)
    second = grid.add_holder(JOB, 2)
    grid.world.call(grid.world.now + 1, second.name, lambda node, now: node.on_caught(now, "ada", "lied"))
    grid.run(120)
    entry = grid.entry
    ((_, size),) = entry.done
    assert (entry.status, entry.credit["ada"], sum(entry.credit.values())) == (Status.COMPLETE, 0, size)
    assert entry.accused[0].again > 0


def test_a_caught_volunteer_whose_ranges_are_forgotten_fails_the_search_and_voids_them(forgotten_authors):
    grid = HeldGrid(4)
    first = grid.add_holder(JOB, 1)
    grid.run(10)
    assert grid.entry.credit["ada"] > 0
    grid.world.crash(first)
    second = grid.add_holder(JOB, 2)
    grid.world.call(grid.world.now + 1, second.name, lambda node, now: node.on_caught(now, "ada", "lied"))
    grid.run(120)
    assert [accusation.node for accusation in grid.entry.accused] == ["ada"]
    assert (grid.entry.status, grid.entry.done, sum(grid.entry.credit.values())) == (Status.FAILED, [], 0)


@pytest.mark.parametrize("bound", [10, 50])
@pytest.mark.parametrize("cheat", VOLUNTEERS)
def test_no_range_of_a_caught_volunteer_counts_if_some_authors_are_forgotten(monkeypatch, bound, cheat):
    monkeypatch.setattr("zlb.protocols.search.verification.authorship.AUTHORED_SPANS_MAX", bound)
    grid = HeldGrid(4)
    first = grid.add_holder(JOB, 1)
    grid.run(10)
    ledger = first.node.coordinator.ledger
    searched = [span for work in ledger.unverified[cheat].values() for span in work.spans]
    searched += ledger.settled.spans.get(cheat, ())
    grid.world.crash(first)
    second = grid.add_holder(JOB, 2)
    grid.world.call(grid.world.now + 1, second.name, lambda node, now: node.on_caught(now, cheat, "lied"))
    grid.run(120)
    done = IntervalSet(commands.read_spans(grid.entry.done))
    assert (grid.entry.status, grid.entry.credit[cheat]) == (Status.FAILED, 0)
    assert done and not any(done.overlap(*span) for span in searched)


def test_a_search_that_a_cheat_has_failed_is_reopened_with_its_ban(forgotten_authors):
    grid = HeldGrid(4)
    first = grid.add_holder(JOB, 1)
    grid.run(10)
    grid.world.crash(first)
    second = grid.add_holder(JOB, 2)
    grid.world.call(grid.world.now + 1, second.name, lambda node, now: node.on_caught(now, "ada", "lied"))
    grid.run(120)
    grid.reopen()
    grid.run(5)
    assert grid.entry.open and second.node.coordinator.supervisor.bans.covers("ada")


@pytest.mark.parametrize(
    "seed", [*range(3), *(pytest.param(n, marks=pytest.mark.nightly) for n in range(3, 60))]
)
def test_a_holder_of_the_earlier_kernel_that_returns_gets_nothing(seed):
    grid = HeldGrid(seed, replace(draw_tracker_faults(seed), crash=0.001, end_ns=20 * SECOND))
    with report_failure(grid.world):
        first = grid.add_holder(JOB, 1)
        grid.await_progress()
        grid.tell(commands.Steer(JOB, Status.CANCELLED))
        grid.run(5)
        grid.world.end_faults()
        grid.run(120)
        grid.reopen(commands.NewKernel("sent:fixed", folder="r-CCCCCC"))
        grid.coordinators.clear()
        second = grid.add_holder(JOB, 2, "r-CCCCCC")
        grid.run(2)
        grid.world.crash(first)
        grid.add_holder(JOB, 3, hits=KnownHits([]))
        grid.finish()
        assert grid.coordinators == {second.name}


def test_a_newcomer_that_is_caught_after_a_restart_does_not_end_the_search():
    grid = HeldGrid(4)
    first = grid.add_holder(JOB, 1)
    grid.run(10)
    grid.world.crash(first)
    second = grid.add_holder(JOB, 2)
    grid.world.call(grid.world.now + 1, second.name, lambda node, now: node.on_caught(now, "eve", "lied"))
    grid.finish()
    assert [accusation.node for accusation in grid.entry.accused] == ["eve"]


def test_a_search_fails_if_its_holder_was_lost_between_an_accusation_and_its_consequences(forgotten_authors):
    grid = HeldGrid(4)
    first = grid.add_holder(JOB, 1)
    grid.run(10)
    grid.world.crash(first)

    def accuse(client, now):
        accused = (commands.Accusation("ada", "lied", 0, False),)
        checkpoint = commands.Checkpoint(JOB, grid.entry.epoch, (), (), 0, 0, accused=accused)
        client.tracker_client.ask(now, AskKind.COMMAND, commands.pack(checkpoint))
        return []

    grid.world.call(grid.world.now + 1, NodeId("c"), accuse)
    grid.run(1)
    grid.add_holder(JOB, 2)
    grid.run(120)
    assert (grid.entry.status, grid.entry.done) == (Status.FAILED, [])


@pytest.mark.parametrize(
    "seed", [*range(4), *(pytest.param(n, marks=pytest.mark.nightly) for n in range(4, 80))]
)
def test_hits_and_credit_are_exact_whatever_crashes(seed):
    faults = replace(draw_tracker_faults(seed), crash=0.001, end_ns=20 * SECOND)
    grid = HeldGrid(seed, faults)
    with report_failure(grid.world):
        grid.add_holder(JOB, 1)
        grid.run(20)
        grid.world.end_faults()
        grid.finish()
