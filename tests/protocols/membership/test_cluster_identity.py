"""Which clusters are one, and which are not, whatever they are called."""

import random

import pytest

from zlb.core.limits import CLUSTER_IDS_MAX, NODE_ID_BYTES_MAX
from zlb.protocols.membership.cluster_identity import (
    NO_CLUSTER,
    ClusterIdentity,
    draw_history,
    explain_conflict,
)


@pytest.mark.parametrize(
    ("one", "other"),
    [
        (("zlb", "1"), ("zlb", "1")),
        (("zlb", "1"), ("zlb", "")),
        (("zlb", ""), ("zlb", "")),
        (("zlb", "1"), ("", "")),
    ],
)
def test_no_conflict(one: tuple[str, str], other: tuple[str, str]) -> None:
    assert explain_conflict(ClusterIdentity(*one), ClusterIdentity(*other)) == ""
    assert explain_conflict(ClusterIdentity(*other), ClusterIdentity(*one)) == ""


@pytest.mark.parametrize(
    ("one", "other", "words"),
    [
        (("main", "1"), ("other", "1"), "'main' and 'other' are different clusters"),
        (("main", ""), ("other", ""), "'main' and 'other' are different clusters"),
        (("zlb", "2"), ("zlb", "1"), "two different clusters are called 'zlb', 1 and 2"),
        (("zlb", "0.1"), ("zlb", "0.2"), "two different clusters are called 'zlb', 1 and 2"),
    ],
)
def test_conflict_in_the_same_words_from_both_sides(
    one: tuple[str, str], other: tuple[str, str], words: str
) -> None:
    assert explain_conflict(ClusterIdentity(*one), ClusterIdentity(*other)) == words
    assert explain_conflict(ClusterIdentity(*other), ClusterIdentity(*one)) == words


def test_a_cluster_is_continued_by_what_was_made_of_its_remains_and_not_the_other_way_round() -> None:
    rng = random.Random(1)
    histories = [draw_history(rng)]
    for _ in range(3 * CLUSTER_IDS_MAX):
        histories.append(draw_history(rng, histories[-1]))
        assert len(histories[-1]) <= NODE_ID_BYTES_MAX
    clusters = [ClusterIdentity("zlb", history) for history in histories]
    assert len({cluster.id for cluster in clusters}) == len(clusters)
    for number, cluster in enumerate(clusters):
        later = [other.id for other in clusters if cluster.is_continued_by(other)]
        assert later == [other.id for other in clusters[number : number + CLUSTER_IDS_MAX]]


def test_no_cluster_is_continued_by_nothing_but_itself() -> None:
    sibling = ClusterIdentity("zlb", "1.2")
    assert not sibling.is_continued_by(ClusterIdentity("zlb", "1.3"))
    assert not sibling.is_continued_by(ClusterIdentity("other", "1.2"))
    assert not sibling.is_continued_by(NO_CLUSTER)
