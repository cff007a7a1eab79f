"""Pull trees of whole nodes in virtual time: they stay as flat as they can be while sinks come, leave and die."""

import random

import pytest

from zlb.core.config import FeedConfig, Polling
from zlb.core.effects import Emit
from zlb.core.errors import ErrorCode
from zlb.core.events import Stopped
from zlb.core.limits import MS, SECOND
from zlb.sim.scenarios.feeds import FEED, SOURCE, FeedTree, least_depth
from zlb.sim.studies import tree as tree_study
from zlb.wire.feed_messages import FeedPoll


def most_children(tree: FeedTree) -> int:
    """Return the greatest number of children of any node."""
    return max(len(tree.node(node).tree.children.by_node) for node in (SOURCE, *tree.sinks))


def test_the_least_depth() -> None:
    assert [least_depth(n, 3) for n in (0, 1, 3, 4, 12, 13, 1000, 10_000)] == [0, 1, 1, 2, 2, 3, 6, 9]


def test_joins_in_parallel_never_overfill_a_node() -> None:
    tree = FeedTree(1, FeedConfig(children_max=3, period_ns=10 * SECOND))
    for _ in range(300):
        tree.join()
    for _ in range(100):
        tree.run(MS // 10)
        assert most_children(tree) <= 3
    assert tree.is_minimal()


@pytest.mark.nightly
def test_after_a_thousand_joins_and_leaves_the_tree_is_minimal() -> None:
    tree, rng = (
        FeedTree(2, FeedConfig(children_max=3, period_ns=SECOND, polling=Polling.RANDOM)),
        random.Random(2),
    )
    for _ in range(1000):
        if len(tree.sinks) < 10 or rng.random() < 0.55:
            tree.join()
        else:
            tree.leave(rng.choice([*tree.sinks]))
        tree.run(rng.randrange(10 * MS))
        assert most_children(tree) <= 3
    assert len(tree.sinks) > 50
    assert tree.settle() <= 30 * SECOND
    assert most_children(tree) <= 3


@pytest.mark.parametrize("polling", Polling)
def test_sinks_below_a_node_that_dies_are_back_within_three_periods(polling: Polling) -> None:
    tree = FeedTree(3, FeedConfig(children_max=3, period_ns=SECOND, polling=polling))
    for _ in range(40):
        tree.join()
    tree.run(3 * SECOND)
    tree.kill(next(iter(tree.node(SOURCE).tree.children.by_node)))
    tree.run(3 * SECOND)
    assert len(tree.depths()) == 39
    tree.publish(b"43")
    assert tree.settle() <= 20 * SECOND
    tree.run(5 * SECOND)
    assert {arrival.node for arrival in tree.arrivals if arrival.version == 1} == {*tree.sinks}


def test_one_fast_leaf_makes_the_nodes_above_it_fast_as_long_as_it_is_there() -> None:
    tree = FeedTree(4, FeedConfig(children_max=1, period_ns=SECOND, polling=Polling.RANDOM))
    above = [tree.join() for _ in range(3)]
    tree.run(2 * SECOND)
    leaf = tree.join(100 * MS)
    tree.run(SECOND)
    assert [tree.tree(node).period_ns for node in above] == [100 * MS] * 3
    tree.leave(leaf)
    tree.run(3 * SECOND)
    assert [tree.tree(node).period_ns for node in above] == [SECOND] * 3
    polls = tree.tree(above[0]).polls_sent
    tree.run(10 * SECOND)
    assert tree.tree(above[0]).polls_sent - polls in (9, 10, 11)


def test_a_poll_that_arrives_after_the_source_has_left_is_refused() -> None:
    tree = FeedTree(5, FeedConfig())
    child = tree.join()
    tree.run(SECOND)
    source, now = tree.node(SOURCE), tree.world.now
    assert Emit(Stopped()) in source.on_stop(now)
    (answer,) = source.on_message(now, child, FeedPoll(FEED, 0, 0, SECOND, 1, 0, 1, 0, 1, 0, 0))
    assert answer.message.code == ErrorCode.NOT_LINKED


def test_random_polls_cost_half_a_period_a_level() -> None:
    took = tree_study.measure(Polling.RANDOM, trees=30, depth=2)
    for depth, values in took.items():
        assert sum(values) / len(values) == pytest.approx(
            tree_study.calculate_mean_s(Polling.RANDOM, depth), rel=0.2
        )


def test_locked_polls_cost_half_a_period_once_and_then_a_round_trip_a_level() -> None:
    first, _, last = (sum(values) for values in tree_study.measure(Polling.LOCKED, trees=4, depth=3).values())
    assert 0 < (last - first) / (4 * tree_study.UPDATES) <= 2 * 0.030 + 0.011


def test_a_poll_that_waits_for_news_costs_no_more_than_a_round_trip_a_level() -> None:
    for depth, values in tree_study.measure(Polling.LONG, trees=4, depth=3).items():
        assert sum(values) / len(values) <= tree_study.calculate_mean_s(Polling.LONG, depth)
