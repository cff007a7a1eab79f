"""Founders with different `--cluster` lists, under faults."""

from collections import Counter

import pytest

from tests.sim_harness import founders
from tests.sim_harness.scenario import ScenarioFailure
from zlb.protocols.tracker.founding import Founding


@pytest.mark.slow
def test_a_wrong_list_is_reported_and_can_be_corrected() -> None:
    counts = sum((founders.run(seed).fault_counts for seed in range(40)), Counter[str]())
    assert all(counts[kind] for kind in (*founders.MISTAKES, "crashes")), counts


def test_founders_that_ignore_the_difference_are_found(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Founding, "excludes", lambda self, node: False)
    with pytest.raises(ScenarioFailure, match=r"counts a majority|wrong list"):
        list(map(founders.run, range(40)))


@pytest.mark.slow
def test_a_mistyped_host_name_loses_no_job() -> None:
    counts = sum((founders.run(seed, mistyped_hosts=True).fault_counts for seed in range(15)), Counter[str]())
    assert all(counts[kind] for kind in (*founders.HOST_MISTAKES, "crashes")), counts
