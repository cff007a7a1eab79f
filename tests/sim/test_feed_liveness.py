"""Followers end up with the current value after restarts, new settings, restored files, failed sources and a close."""

from collections import Counter

import pytest

from tests.sim_harness import feeds
from tests.sim_harness.scenario import ScenarioFailure
from zlb.protocols.feeds.current_value import CurrentValue
from zlb.protocols.feeds.pull_source import FeedSource
from zlb.protocols.feeds.push_server import PushServer

SEEDS = range(25)
pytestmark = pytest.mark.slow


@pytest.mark.sampled(2)
@pytest.mark.parametrize(
    ("run", "kinds"),
    [(feeds.run_replicas, feeds.REPLICA_DISTURBANCES), (feeds.run_tree, feeds.TREE_DISTURBANCES)],
)
def test_followers_end_up_with_the_current_value(run, kinds) -> None:
    counts = sum((run(seed).fault_counts for seed in SEEDS), Counter[str]())
    assert all(counts[kind] for kind in kinds), counts


@pytest.mark.nightly
@pytest.mark.parametrize(
    ("run", "owner", "method"),
    [
        (feeds.run_replicas, CurrentValue, "correct"),
        (feeds.run_replicas, PushServer, "_forward"),
        (feeds.run_replicas, PushServer, "on_stop"),
        (feeds.run_tree, FeedSource, "send_to_lagging"),
        (feeds.run_tree, FeedSource, "_on_higher_incarnation"),
    ],
)
def test_a_missing_remedy_is_found(monkeypatch: pytest.MonkeyPatch, run, owner, method) -> None:
    monkeypatch.setattr(owner, method, lambda *_: [])
    with pytest.raises(ScenarioFailure, match="is not b'"):
        list(map(run, SEEDS))
