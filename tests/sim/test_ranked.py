"""Searches for the best and for records, through lost messages, crashes and new coordinators."""

import pytest

from tests.sim_harness import grid, tracker, tracker_jobs
from zlb.core.work import StopRule

pytestmark = pytest.mark.slow
SEEDS = [*range(3), *(pytest.param(seed, marks=pytest.mark.nightly) for seed in range(3, 40))]


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize("harness", [grid, tracker], ids=["direct", "tracked"])
def test_the_result_is_exact(monkeypatch, harness, seed):
    for drawing in grid, tracker_jobs:
        monkeypatch.setattr(drawing, "RULES", (StopRule.BEST, StopRule.RECORDS))
    assert "found" not in harness.run(seed).ended.values()
