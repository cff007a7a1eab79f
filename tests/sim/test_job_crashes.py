"""Some seeds of `bin/sweep --scenario jobs`, and bugs that they have to find."""

from collections import Counter

import pytest

from tests.simulated import jobs
from tests.simulated.scenario import ScenarioFailure


def test_every_result_is_collected_once_whatever_crashes():
    counts = sum((jobs.run(seed).fault_counts for seed in range(150)), Counter())
    assert {"keeper crashes", "runner crashes", "collector crashes", "restores", "retry"} <= set(counts)


def test_a_seed_always_gives_the_same_run():
    assert jobs.run(1) == jobs.run(1)


@pytest.mark.parametrize(
    ("name", "bug", "finding"),
    [
        ("collecting.replaces", lambda new, held: True, "twice"),
        ("collecting.replaces", lambda new, held: held is None, "not all arrived"),
        ("collecting.conclude", lambda *_: jobs.Conclusion.RELEASE, "missing"),
        ("life.end_unused_grant", lambda current, control: control, "outlived"),
        ("life.end_unused_grant", lambda current, control: jobs.life.end_grant(control), "consent"),
    ],
)
def test_planted_bug_is_found(monkeypatch, name, bug, finding):
    monkeypatch.setattr(f"zlb.protocols.jobs.{name}", bug)
    with pytest.raises(ScenarioFailure, match=finding):
        list(map(jobs.run, range(300)))
