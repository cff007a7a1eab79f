"""Some seeds of `bin/sweep --scenario jobs`, and bugs that they have to find."""

from collections import Counter

import pytest

from tests.sim_harness import jobs
from tests.sim_harness.scenario import ScenarioFailure
from zlb.protocols.jobs.collecting import Conclusion

pytestmark = pytest.mark.slow


def test_every_result_is_collected_once_whatever_crashes():
    counts = sum((jobs.run(seed).fault_counts for seed in range(12)), Counter())
    assert {"keeper crashes", "runner crashes", "collector crashes", "restores", "retry", "moves"} <= set(
        counts
    )


@pytest.mark.sampled(2)
@pytest.mark.parametrize("seed", [142261, 142339])
def test_an_interrupted_append_behind_that_of_a_lost_keeper_is_not_repeated(seed, monkeypatch):
    assert jobs.run(seed).fault_counts["moves"]
    monkeypatch.setattr("zlb.jobs.submitter.collected.Collected.restart_append", lambda *_: None)
    with pytest.raises(ScenarioFailure, match="appended twice"):
        jobs.run(seed)


def test_a_seed_always_gives_the_same_run():
    assert jobs.run(1) == jobs.run(1)


@pytest.mark.nightly
@pytest.mark.parametrize(
    ("name", "bug", "finding"),
    [
        ("jobs.submitter.collection.replaces", lambda new, held: True, "twice"),
        ("jobs.submitter.collection.replaces", lambda new, held: held is None, "not all arrived"),
        ("jobs.submitter.collection.conclude", lambda *_: Conclusion.RELEASE, "missing"),
        ("protocols.jobs.life.end_unused_grant", lambda current, control: control, "outlived"),
        (
            "protocols.jobs.life.end_unused_grant",
            lambda current, control: jobs.life.end_grant(control),
            "consent",
        ),
        ("jobs.stored.result_store.sync_outputs", lambda *_: None, "not all arrived"),
        ("jobs.submitter.user_files.sync_outputs", lambda *_: None, "lost"),
        ("jobs.submitter.user_files.UserFiles.begin_append", lambda _, __, size: size, "appended twice"),
        ("jobs.submitter.collected.Collected.add_retried", lambda *_: None, "appended twice"),
    ],
)
def test_planted_bug_is_found(monkeypatch, name, bug, finding):
    monkeypatch.setattr(f"zlb.{name}", bug)
    with pytest.raises(ScenarioFailure, match=finding):
        list(map(jobs.run, range(300)))
