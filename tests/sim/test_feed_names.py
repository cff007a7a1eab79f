"""Who is the source of a feed: two that claim it, and a parent that claims to have it from its own child."""

import random

import pytest

from tests.support.one_account import in_one_account
from zlb.core.config import FeedConfig, Polling
from zlb.core.events import Event, FeedTaken
from zlb.core.ids import Endpoint, NodeId
from zlb.core.limits import SECOND
from zlb.core.node import Node
from zlb.core.work import Record
from zlb.nodes.feed import FeedNode
from zlb.protocols.feeds.pull_sink import FeedSink
from zlb.protocols.feeds.pull_source import FeedSource
from zlb.sim.engine.cpu import Cpu
from zlb.sim.engine.world import World
from zlb.wire.capabilities import CURRENT
from zlb.wire.feed_messages import FeedServer, FeedValue, Hop, TreePlace
from zlb.wire.messages import Welcome

CONFIG = FeedConfig(period_ns=SECOND, polling=Polling.RANDOM)


@pytest.mark.parametrize(("ours", "theirs", "ended"), [(5, 9, ["theirs"]), (9, 5, ["theirs"])])
def test_a_source_that_came_later_hears_that_the_name_is_taken(
    ours: int, theirs: int, ended: list[str]
) -> None:
    """A follower of `ours` hears of `theirs`. Both are the times at which a source started."""
    taken: list[str] = []

    def watch(node: NodeId, event: Event) -> None:
        if isinstance(event, FeedTaken):
            taken.append(node)

    world = World(1, None, watch)

    def add(name: str, started: int, peers: tuple[Endpoint, ...], follows: bool = False) -> None:
        node, at = NodeId(name), Endpoint(f"inproc://{name}")

        def boot(_incarnation: int, _kept: list[Record], rng: random.Random) -> Node:
            about = node, started, "t", CONFIG
            tree = FeedSink(*about, rng, peers) if follows else FeedSource(*about)
            return FeedNode(node, started, at, peers, tree, rng)

        world.add(node, boot, lambda: Cpu(0, 1.0, {}), listen=at)

    add("ours", ours, ())
    world.call(0, NodeId("ours"), lambda node, now: node.on_publish(now, b"42", now))
    add("follower", 1, (Endpoint("inproc://ours"),), follows=True)
    world.run(2 * SECOND)
    add("theirs", theirs, (Endpoint("inproc://follower"),))
    before = world.network.sent
    world.run(4 * SECOND)
    assert taken == ended
    assert world.network.sent - before < 100


def test_a_follower_says_which_parent_claims_to_be_below_it() -> None:
    at, liar, rng = Endpoint("inproc://liar"), NodeId("liar"), random.Random(1)
    node = in_one_account(
        FeedNode(NodeId("me"), 1, "inproc://me", (at,), FeedSink(NodeId("me"), 1, "t", CONFIG, rng), rng)
    )
    node.on_start(0)
    node.on_message(0, at, Welcome(liar, 1, at, at, "", (), software=CURRENT))
    node.on_message(0, liar, FeedServer("t", liar, 1, 1, at))
    below_us = TreePlace(1, (Hop("source", at), Hop("me", "inproc://me")))
    node.on_message(0, liar, FeedValue("t", 1, 1, 0, b"false", False, 0, below_us))
    why = "liar claims to have t from this follower: give another node with --peer"
    assert node.feeds["t"].explain_missing() == why
