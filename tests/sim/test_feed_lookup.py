"""Followers find feeds through a peer, and know whether the publisher is alive."""

import re
from collections import defaultdict

import pytest

from zlb.core.config import QUIET_LINKS, FeedConfig, PeerConfig
from zlb.core.effects import Send
from zlb.core.endpoints import with_key
from zlb.core.errors import ErrorCode
from zlb.core.events import FeedMissing, FeedState, FeedWarning, Stopped
from zlb.core.limits import MS, SECOND
from zlb.nodes.feed import FeedNode
from zlb.nodes.feed_follower import FollowerPart, Whereabouts
from zlb.nodes.feed_host import FeedHost
from zlb.nodes.peer import Peer
from zlb.protocols.feeds.pull_source import FeedSource
from zlb.protocols.membership.links import Links
from zlb.sim.engine.cpu import Cpu
from zlb.sim.engine.world import World
from zlb.wire.feed_messages import FeedOffer, FeedPoll
from zlb.wire.messages import ErrorReply


def at(name):
    if name == "private":
        return "tcp://127.0.0.1:1"
    return with_key(f"tcp://{name}:1", name.encode().ljust(32))


class Scene:
    """A grid with one peer. Each publisher's value is its name."""

    def __init__(self):
        self.events = defaultdict(list)
        self.local = ()
        self.world = World(1, None, lambda node, event: self.events[node, type(event)].append(event))
        self.add("hub", lambda rng: Peer("hub", 1, at("hub"), "", (), PeerConfig(measure_kernel=""), rng, {}))

    def add(self, name, make):
        self.world.add(
            name, lambda _n, _kept, rng: make(rng), lambda: Cpu(1, 1.0, {}), at(name), returns=False
        )
        self.run(1)

    def publish(self, name, feed="t"):
        def make(rng):
            node = FeedNode(name, 1, at(name), (), FeedSource(name, self.world.now, feed, FeedConfig(1)), rng)
            node.on_publish(0, name.encode(), 0)
            if name != "private":
                node.offer(FeedOffer(feed, (at(name),), False), lambda: (at("hub"),))
            return node

        self.add(name, make)

    def follow(self, name, *peers):
        def make(rng):
            links = Links(name, 1, at(name), "", (), QUIET_LINKS, rng)
            return FeedHost(links, FollowerPart("t", links, peers, None, FeedConfig(1), self.locate, rng))

        self.add(name, make)

    def locate(self):
        return Whereabouts(self.local, False, (at("hub"),))

    def run(self, seconds):
        self.world.run(self.world.now + seconds * SECOND)

    def kill(self, name):
        self.world.crash(self.world.machines[name])
        self.run(12)

    def read(self, name):
        state = self.events[name, FeedState][-1]
        return state.newest.value.decode(), state.is_alive


@pytest.fixture
def scene():
    return Scene()


def test_loss_and_return_reach_every_level(scene):
    scene.publish("east")
    scene.publish("unrelated", feed="u")
    for name in "abc":
        scene.follow(name)
    scene.kill("east")
    assert {scene.read(name) for name in "abc"} == {("east", False)}
    scene.publish("west")
    scene.run(3)
    assert {scene.read(name) for name in "abc"} == {("west", True)}
    lost, back = scene.events["c", FeedWarning]
    assert "lost" in lost.text and "back" in back.text


def test_a_refused_follower_is_told_the_reason(scene):
    scene.publish("east")
    scene.world.call(scene.world.now, "east", lambda node, now: refuse_polls(node))
    scene.follow("a")
    scene.run(12)
    (missing,) = scene.events["a", FeedMissing]
    assert missing[1].endswith("refused: no volunteers")


def refuse_polls(node):
    """Do what its bus would. The simulator has no roles."""
    on_message = node.on_message

    def refuse(now, src, message):
        if isinstance(message, FeedPoll):
            return [Send(src, ErrorReply(ErrorCode.DENIED, "no volunteers"))]
        return on_message(now, src, message)

    node.on_message = refuse
    return []


def test_a_change_of_parent_is_no_loss(scene):
    scene.publish("east")
    for name in "ab":
        scene.follow(name)
    scene.world.call(scene.world.now, "a", lambda node, now: node.remove(now, "t"))
    scene.run(5)
    assert scene.read("b") == ("east", True)
    assert not scene.events["b", FeedWarning]


def test_followers_know_of_a_close_before_it_returns(scene):
    scene.publish("east")
    scene.follow("a")
    scene.world.network.get_latency_ns = lambda *_: 50 * MS
    scene.world.call(scene.world.now, "east", lambda node, now: node.on_stop(now))
    while not scene.events["east", Stopped]:
        scene.world.run(scene.world.now + 10 * MS)
    assert scene.read("a") == ("east", False)


def test_an_ambiguous_name_is_refused_until_one_publisher_is_left(scene):
    scene.publish("east")
    scene.publish("west")
    scene.follow("a")
    scene.run(10)
    why = scene.events["a", FeedMissing][0].why
    assert re.search(r"published at [\w-]{43}@east:1 and [\w-]{43}@west:1", why)
    assert "also published by east" in scene.events["west", FeedWarning][0].text
    scene.kill("east")
    assert scene.read("a") == ("west", True)


@pytest.mark.parametrize("is_named", [False, True])
def test_a_namesake_replaces_neither_a_private_nor_a_named_feed(scene, is_named):
    scene.publish("east")
    scene.publish("private")
    if is_named:
        scene.follow("a", at("private"))
    else:
        scene.local = (at("private"),)
        scene.follow("a")
    scene.local = ()
    scene.kill("private")
    assert scene.read("a") == ("private", False)


def test_a_slow_way_down_the_tree_is_no_missing_feed(scene):
    scene.publish("east")
    for name in "abcde":
        scene.follow(name, at("east"))
    scene.world.network.get_latency_ns = lambda *_: 170 * MS
    scene.follow("far", at("east"))
    scene.run(10)
    assert scene.read("far") == ("east", True)
    assert not scene.events["far", FeedMissing]


def test_a_named_peer_stands_for_its_grid(scene):
    scene.publish("east")
    scene.follow("a", at("hub"))
    assert scene.read("a") == ("east", True)


def test_a_feed_outlives_the_peer_and_warns_that_its_name_does_not(scene):
    scene.publish("east")
    scene.follow("a")
    scene.kill("hub")
    assert scene.read("a") == ("east", True)
    assert "cannot be found by name" in scene.events["east", FeedWarning][0].text


def test_a_namesake_does_not_stand_in_for_a_stalled_publisher_of_this_machine(scene):
    scene.publish("east")
    scene.local = (at("stalled"),)
    scene.follow("a")
    scene.run(12)
    assert not scene.events["a", FeedState]
    assert "nobody answers" in scene.events["a", FeedMissing][0].why


def test_a_peer_takes_no_node_of_a_feed_for_another_peer(scene):
    scene.publish("east")
    scene.follow("a")
    links = scene.world.machines["hub"].node.neighbours
    assert {node: links.listen_of(node) for node in links.linked} == {"east": "", "a": ""}
