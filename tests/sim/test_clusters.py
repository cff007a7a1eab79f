"""Two clusters of one name under many seeds; and bugs planted in what keeps them apart, each found by some seed."""

from collections import Counter
from collections.abc import Callable

import pytest

from tests.sim_harness import two_clusters
from tests.sim_harness.scenario import ScenarioFailure, ScenarioOutcome
from zlb.core.errors import ErrorCode
from zlb.core.ids import NodeId
from zlb.core.replica import Configuration, Snapshot
from zlb.nodes.linked_node import LinkedNode
from zlb.nodes.tracker import Tracker
from zlb.protocols.membership import links as neighbours_module
from zlb.protocols.tracker.client import TrackerClient
from zlb.wire.messages import ErrorReply

SEEDS = 20
SEEDS_TO_FIND_A_BUG = 200


def test_seeds_pass_though_everything_befalls_them() -> None:
    counts = sum((two_clusters.run(seed).fault_counts for seed in range(SEEDS)), Counter[str]())
    assert (
        min(counts[fault] for fault in ("crashes", "pauses", "Add", "Remove", "started afresh", "lies")) > 0
    ), counts


# Seeds that found something, in the words of what was wrong.
FOUND = {
    47: "members of a cluster that had grown did not find each other after a restart: nothing of the log was committed",
    99: "a tracker that had just learned its cluster's id still had links with another one's, and sent them its log",
    198: "a client had answers of two clusters, as the WELCOME that told it the id of one was lost",
}


@pytest.mark.sampled(3)
@pytest.mark.parametrize("seed", FOUND)
def test_found_seeds_stay_mended(seed: int) -> None:
    two_clusters.run(seed)


# --- planted bugs --------------------------------------------------------------------------------------------------


def ids_are_not_compared(patch: pytest.MonkeyPatch) -> None:
    """Whoever has the same name is of the same cluster."""
    patch.setattr(neighbours_module, "explain_conflict", lambda one, other: "")


def anybody_has_a_say_in_the_log(patch: pytest.MonkeyPatch) -> None:
    """Whoever is linked and a tracker is taken for a member."""
    patch.setattr(Tracker, "_shares_our_log", lambda self, src: bool(self.neighbours.cluster_of(src)))


def removed_is_believed_from_anybody(patch: pytest.MonkeyPatch) -> None:
    """Whoever leads some cluster can end a tracker."""

    def on_refused(self: Tracker, now: int, src: NodeId, message: ErrorReply) -> None:
        if message.code == ErrorCode.REMOVED and self.me in self.replica.configuration.voters:
            self._end(now)
        else:
            LinkedNode._on_refused(self, now, src, message)

    patch.setattr(Tracker, "_on_refused", on_refused)


def the_id_is_not_in_the_log(patch: pytest.MonkeyPatch) -> None:
    """A founder alone has an id that those who join it never hear of."""

    def first(founders: Configuration, history: str = "") -> Snapshot:
        return founded(founders, history)._replace(last_index=0, trimmed=0, replaces_log=False)

    founded = two_clusters.make_first_snapshot
    patch.setattr(two_clusters, "make_first_snapshot", first)


def replies_are_taken_from_anybody(patch: pytest.MonkeyPatch) -> None:
    """Whoever was asked may answer, whatever cluster it turns out to be of."""
    patch.setattr(TrackerClient, "is_ours", lambda self, now, src, history: True)
    patch.setattr("zlb.protocols.tracker.client.explain_conflict", lambda one, other: "")


BUGS = {
    ids_are_not_compared: two_clusters.run,
    anybody_has_a_say_in_the_log: two_clusters.run_with_liar,
    removed_is_believed_from_anybody: two_clusters.run,
    the_id_is_not_in_the_log: two_clusters.run_growth,
    replies_are_taken_from_anybody: two_clusters.run,
}
"""Each bug with the scenario whose faults are aimed at it."""


@pytest.mark.slow
@pytest.mark.parametrize(
    ("run", "fault"), [(two_clusters.run_growth, "Add"), (two_clusters.run_with_liar, "lies")]
)
def test_trackers_without_planted_bugs_survive_targeted_faults(
    run: Callable[[int], ScenarioOutcome], fault: str
) -> None:
    assert sum(run(seed).fault_counts[fault] for seed in range(4)) > 0


@pytest.mark.nightly
@pytest.mark.parametrize("plant", BUGS)
def test_planted_bugs_are_found(
    plant: Callable[[pytest.MonkeyPatch], None], monkeypatch: pytest.MonkeyPatch
) -> None:
    plant(monkeypatch)
    for seed in range(SEEDS_TO_FIND_A_BUG):
        try:
            BUGS[plant](seed)
        except ScenarioFailure:
            return
    pytest.fail(f"{SEEDS_TO_FIND_A_BUG} seeds did not notice: {plant.__doc__}")
