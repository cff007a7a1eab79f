"""A cheat among volunteers behind NAT, which reach the coordinator only through hubs."""

import pytest

from tests.support.hub_grids import HubGrid
from zlb.core.config import Method
from zlb.protocols.membership.permissions import LocalRole
from zlb.protocols.search.verification.coverage_rows import CoverageRows
from zlb.sim.scenarios.cheaters import SimulatedCheat
from zlb.sim.studies.cheats import LIES

pytestmark = pytest.mark.slow


@pytest.mark.sampled(3)
@pytest.mark.parametrize("layout", ["one hub", "nested hubs"])
@pytest.mark.parametrize(
    ("method", "cheat"),
    [
        (Method.NONE, SimulatedCheat(cell=100, forges_hits=1.0)),
        (Method.SHARES, LIES["skips half"]),
        (Method.SPOT, LIES["skips half"]),
        (Method.QUORUM, LIES["withholds hits"]),
    ],
)
def test_the_cheat_is_banned_by_name_and_the_search_completes(layout, method, cheat):
    grid = HubGrid(layout, method, {3: cheat})
    assert grid.finish() == (["p3"], "complete", True)
    assert grid.list_notices("has banned us"), "its hub has stopped serving it"


@pytest.mark.parametrize(
    ("layout", "method"),
    [("one hub", Method.SHARES), ("two hubs", Method.QUORUM), ("nested hubs", Method.SPOT)],
)
def test_a_stalled_volunteer_neither_hangs_the_search_nor_gets_its_hub_banned(layout, method):
    stalls = SimulatedCheat(stalls_at=0)
    grid = HubGrid(layout, method, {2: stalls, 3: stalls})
    assert grid.finish() == ([], "complete", True)
    assert not grid.list_notices("p0 is banned") + grid.list_notices("p1 is banned")


def test_a_certificate_names_the_volunteers_behind_a_hub():
    grid = HubGrid("one hub", Method.SHARES, {})

    def keep_rows(grid):
        supervisor = grid.submitter.coordinator.supervisor
        supervisor.coverage = supervisor.coverage or CoverageRows()

    assert grid.finish(keep_rows) == ([], "complete", True)
    rows = grid.submitter.coordinator.supervisor.coverage.rows()
    assert {row.worker for row in rows} == {f"p{number}" for number in range(5)}


def test_an_untrusted_hub_answers_for_all_that_it_passes_on():
    def distrust(grid):
        grid.submitter.neighbours.role_of = lambda _: LocalRole.OTHER_ACCOUNT

    grid = HubGrid("one hub", Method.SHARES, {3: LIES["skips half"]})
    assert grid.finish(distrust) == (["p0"], "failed", False)
