"""A ban covers all peer ids of a machine, and outlives the job's coordinator."""

import pytest

from tests.support.assigned_jobs import J, Office, W
from tests.support.checked_job import Bench
from tests.support.coordinators import part
from zlb.core.config import CoordinatorConfig
from zlb.protocols.search.coordinator.machine_bans import MachineBans
from zlb.protocols.search.verification.trust import STRANGER
from zlb.protocols.tracker.commands import Assign
from zlb.wire.messages import TaskReport

FIRST, SECOND, THIRD, HONEST = "eve.key.p-1", "eve.key.p-2", "bob.key.p-3", "ann.other.p-4"
BROWSER = "browser-1.key.1"
FAILED = STRANGER.add_failure()


def cheat(bench, node):
    (lease,) = bench.lease(node)
    bench.report(node, bench.part(lease, hits=[lease.span[0] + 1]))


def test_the_other_peers_of_a_cheat_lose_their_work_and_get_no_more():
    bench = Bench(nodes=(FIRST, SECOND, HONEST))
    bench.work(SECOND)
    cheat(bench, FIRST)
    assert bench.accused() == [FIRST] and not bench.core.ledger.done.measure
    assert not bench.lease(SECOND) and not bench.lease(THIRD) and bench.lease(HONEST)


@pytest.mark.parametrize("is_lent", [True, False])
def test_only_a_real_browser_spares_the_machine_in_its_id(is_lent):
    bench = Bench(nodes=(BROWSER, FIRST, HONEST))
    bench.core.supervisor.bans.dashboards.update(["key"] * is_lent)
    cheat(bench, BROWSER)
    assert bool(bench.lease(FIRST)) == is_lent


@pytest.mark.parametrize(
    ("known", "gets_work"),
    [
        ({"banned": ("key",)}, False),
        ({"trust": {SECOND: FAILED}}, False),
        ({"trust": {BROWSER: FAILED}}, True),
        ({"trust": {FIRST: FAILED}, "pardoned": ("key",)}, True),
    ],
)
def test_earlier_jobs_ban_a_machine_unless_the_submitter_has_lifted_that(known, gets_work):
    assert bool(Bench(nodes=(FIRST, HONEST), **known).lease(FIRST)) == gets_work


def test_a_coordinator_does_not_ban_its_own_machine():
    bans = MachineBans(THIRD, CoordinatorConfig(), {FIRST: FAILED})
    bans.add(FIRST, is_browser=False)
    assert bans.covers(FIRST) and not bans.covers(SECOND)


def test_trackers_pass_an_accusation_to_the_next_coordinator():
    office = Office()
    office.begin()
    office.report(*office.lease())
    ((lease, start, stop),) = office.lease(sequence=10)
    office.hear(TaskReport(J, 1, 11, (part(lease, start, stop, hits=[start]),), 1))
    office.answer()
    office.answer()
    entry = office.registry.jobs[J]
    assert [(one.node, one.why) for one in entry.accused] == [(W, "reported a false hit")] and not entry.done
    office.registry.restore(office.registry.snapshot())
    office.commit(Assign(J, "me", 2))
    office.roster()
    office.answer()
    assert office.core.coordinator(J).supervisor.bans.covers(W)
