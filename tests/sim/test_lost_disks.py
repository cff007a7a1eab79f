"""Trackers that lose their disks, and restores, under faults."""

from collections import Counter

import pytest

from tests.sim_harness import lost_disks
from tests.sim_harness.scenario import ScenarioFailure
from zlb.nodes import tracker


@pytest.mark.slow
def test_no_accepted_job_is_lost_in_silence() -> None:
    counts = sum((lost_disks.run(seed).fault_counts for seed in range(12)), Counter[str]())
    assert all(counts[kind] for kind in ("lost disks", "recovered", "restores")), counts


@pytest.mark.slow
def test_trackers_that_vote_with_an_empty_log_are_found(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(tracker, "must_abstain", lambda saved: False)
    with pytest.raises(ScenarioFailure, match=r"are lost|second cluster"):
        list(map(lost_disks.run, range(40)))
