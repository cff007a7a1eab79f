"""One node of a pull tree, driven by hand: docs/protocol.md, "FEED_POLL, FEED_VALUE, FEED_UNCHANGED, FEED_REFERRAL"."""

import random

import pytest

from zlb.core.config import FeedConfig, Polling
from zlb.core.effects import Effect, Emit, Send
from zlb.core.events import FeedUpdated
from zlb.core.ids import PROGRAM_MARKS, Endpoint, NodeId
from zlb.core.limits import FEED_VALUE_BYTES_MAX, MS, SECOND
from zlb.core.message import Message
from zlb.protocols.feeds.pull_sink import FeedSink
from zlb.protocols.feeds.pull_source import FeedSource
from zlb.wire.codec import encode
from zlb.wire.feed_messages import FeedPoll, FeedReferral, FeedUnchanged, FeedValue, Hop, TreePlace

SOURCE = NodeId("source")
AT_SOURCE = Endpoint("inproc://source")
SLOW = FeedConfig(children_max=2, period_ns=SECOND, polling=Polling.RANDOM)


def poll(
    every_ns: int = SECOND, version: int = 0, size: int = 1, place: int = 0, wait_ns: int = 0
) -> FeedPoll:
    return FeedPoll("t", 7 if version else 0, version, every_ns, size, 0, 1, 0, 2, place, wait_ns)


def sent(effects: list[Effect]) -> list[tuple[str, Message]]:
    return [(effect.to, effect.message) for effect in effects if isinstance(effect, Send)]


def shown(effects: list[Effect]) -> list[bytes]:
    events = [effect.event for effect in effects if isinstance(effect, Emit)]
    return [event.value for event in events if isinstance(event, FeedUpdated)]


def source(config: FeedConfig = SLOW) -> FeedSource:
    made = FeedSource(SOURCE, 7, "t", config)
    made.on_publish(0, b"42", 1)
    return made


def attached(config: FeedConfig = SLOW, place: TreePlace | None = None) -> FeedSink:
    """A sink that has just become a child of the source, and has version 1."""
    sink = FeedSink(NodeId("me"), 1, "t", config, random.Random(1), [AT_SOURCE])
    sink.on_start(0)
    assert sink.asked == AT_SOURCE
    sink.on_reached(0, SOURCE)
    assert shown(
        sink.on_value(0, SOURCE, FeedValue("t", 7, 1, 1, b"42", False, 0, place or TreePlace(1, ())))
    ) == [b"42"]
    return sink


def test_a_full_node_names_its_children_and_takes_no_more() -> None:
    node = source()
    for name in ("a", "b"):
        ((to, answer),) = sent(node.on_poll(0, NodeId(name), f"at-{name}", poll()))
        assert (to, answer) == (name, FeedValue("t", 7, 1, 1, b"42", False, 0, TreePlace(2, ())))
    assert sent(node.on_poll(0, NodeId("c"), "at-c", poll())) == [("c", FeedReferral("t", ("at-a", "at-b")))]
    assert sent(node.on_poll(0, NodeId("d"), "at-d", poll())) == [("d", FeedReferral("t", ("at-b", "at-a")))]
    assert list(node.children.by_node) == ["a", "b"]


def test_a_sink_that_nobody_can_dial_makes_room_for_one_that_relays() -> None:
    node = source()
    for name in ("a", "b"):
        node.on_poll(0, NodeId(name), "", poll())
    answers = sent(node.on_poll(0, NodeId("c"), "at-c", poll()))
    assert answers == [
        ("a", FeedReferral("t", ("at-c",))),
        ("c", FeedValue("t", 7, 1, 1, b"42", False, 0, TreePlace(2, ()))),
    ]


def test_unchanged_costs_thirty_bytes() -> None:
    node = FeedSource(SOURCE, 7, "temperature", SLOW)
    node.on_publish(0, b"x" * 1000, 1)
    node.on_poll(0, NodeId("a"), "", poll())
    ((_, answer),) = sent(node.on_poll(SECOND, NodeId("a"), "", poll(version=1, place=2)))
    assert answer == FeedUnchanged("temperature")
    assert len(encode(answer)) <= 30


def test_a_poll_can_wait_for_news_but_not_for_ever() -> None:
    node = source()
    node.on_poll(0, NodeId("a"), "", poll())
    assert not sent(node.on_poll(0, NodeId("a"), "", poll(version=1, place=2, wait_ns=SECOND)))
    assert sent(node.on_publish(5, b"43", 2)) == [("a", FeedValue("t", 7, 2, 2, b"43"))]
    assert not sent(node.on_publish(6, b"44", 3))  # it has not asked again
    assert not sent(node.on_poll(7, NodeId("a"), "", poll(version=3, place=2, wait_ns=SECOND)))
    assert not sent(node.on_tick(node.deadline()))  # that of the first poll
    assert node.deadline() == SECOND + 7
    assert sent(node.on_tick(node.deadline())) == [("a", FeedUnchanged("t"))]


def test_a_child_that_falls_silent_loses_its_place() -> None:
    node = source()
    node.on_poll(0, NodeId("a"), "", poll())
    node.on_tick(3 * SECOND - 1)
    assert node.children.by_node
    node.on_tick(3 * SECOND)
    assert not node.children.by_node


def test_a_value_that_is_too_long_is_refused_and_changes_nothing() -> None:
    node = source()
    with pytest.raises(ValueError, match="exceeds the feed limit of 262144 bytes"):
        node.on_publish(0, b"x" * (FEED_VALUE_BYTES_MAX + 1), 2)
    assert node.update.value == b"42"


def test_a_node_polls_as_often_as_its_most_frequent_child_needs() -> None:
    sink = attached()
    assert sink.period_ns == SECOND
    sink.on_poll(0, NodeId("fast"), "", poll(every_ns=100 * MS))
    assert sink.deadline() <= 100 * MS
    ((to, asked),) = sent(sink.on_tick(sink.deadline()))
    assert to == SOURCE
    assert isinstance(asked, FeedPoll) and asked.every_ns == 100 * MS and asked.size == 2
    sink.on_lost(100 * MS, NodeId("fast"))
    assert sink.period_ns == SECOND


def test_two_polls_without_an_answer_end_a_parent_within_three_periods() -> None:
    place = TreePlace(1, (Hop(SOURCE, AT_SOURCE), Hop("above", "at-above")))
    sink = attached(place=place)
    sink.on_poll(0, NodeId("child"), "", poll())
    now = 0
    while sink.is_attached:
        now = sink.deadline()
        sink.on_tick(now)
    assert now < 3 * SECOND - 500 * MS
    assert sink.asked == "at-above"  # the grandparent; then the nodes above it
    assert sent(sink.on_poll(now, NodeId("new"), "", poll())) == [("new", FeedReferral("t", ()))]
    # it is still served
    assert isinstance(sent(sink.on_poll(now, NodeId("child"), "", poll()))[0][1], FeedValue)


def test_a_parent_below_us_is_left() -> None:
    sink = attached()
    sink.on_tick(sink.deadline())
    liar = TreePlace(2, (Hop("x", "at-x"), Hop("me", "at-me")))
    assert not shown(sink.on_value(SECOND, SOURCE, FeedValue("t", 7, 2, 2, b"lie", False, 0, liar)))
    assert not sink.is_attached
    assert sink.update.value == b"42"


def test_a_node_takes_none_that_it_hangs_below() -> None:
    sink = attached(place=TreePlace(1, (Hop("grandparent", "at-grandparent"),)))
    refused = sent(sink.on_poll(0, NodeId("grandparent"), "at-grandparent", poll()))
    assert refused == [("grandparent", FeedReferral("t", ()))]


def test_late_and_doubled_updates_are_not_shown_again() -> None:
    sink = attached()
    assert shown(sink.on_value(SECOND, SOURCE, FeedValue("t", 7, 3, 3, b"44"))) == [b"44"]
    assert not shown(sink.on_value(SECOND, SOURCE, FeedValue("t", 7, 3, 3, b"44")))
    assert not shown(sink.on_value(SECOND, SOURCE, FeedValue("t", 7, 2, 2, b"43")))
    assert not shown(sink.on_value(SECOND, NodeId("stranger"), FeedValue("t", 9, 9, 9, b"forged")))
    assert shown(sink.on_value(3 * SECOND, SOURCE, FeedValue("t", 8, 1, 4, b"0"))) == [
        b"0"
    ]  # the source restarted


def test_a_user_gets_updates_no_faster_than_asked() -> None:
    sink = attached()
    seen = []
    for number in range(1, 101):
        now = number * 100 * MS
        while sink.deadline() < now:
            seen += shown(sink.on_tick(sink.deadline()))
        seen += shown(sink.on_value(now, SOURCE, FeedValue("t", 7, 1 + number, 1, b"%d" % number)))
    assert 9 <= len(seen) <= 11


def test_a_locked_sink_polls_right_after_its_parent_has_news() -> None:
    locked = FeedConfig(children_max=2, period_ns=SECOND, polling=Polling.LOCKED, steady_ns=SECOND)
    node = source(locked)
    node.on_poll(300 * MS, NodeId("a"), "", poll())
    ((_, answer),) = sent(node.on_poll(300 * MS, NodeId("a"), "", poll(version=1, place=2)))
    assert answer == FeedUnchanged("t", 700 * MS)
    sink = attached(locked)
    sink.on_tick(sink.deadline())
    sink.on_unchanged(300 * MS, SOURCE, FeedUnchanged("t", 700 * MS))
    assert sink.deadline() == 1005 * MS


@pytest.mark.parametrize(("held", "next_incarnation"), [(9, 7 + PROGRAM_MARKS), (2**64 - 1, 7)])
def test_the_source_outnumbers_an_incarnation_that_is_held_below_a_relay(
    held: int, next_incarnation: int
) -> None:
    relay, origin = attached(), source()
    relay.on_poll(0, NodeId("child"), "", FeedPoll("t", held, 3, SECOND, 1, 0, 1, 0, 2, 0, 0))
    ((_, passed_on),) = sent(relay.on_tick(SECOND))
    origin.on_poll(SECOND, NodeId("me"), "", passed_on)
    assert (origin.update.incarnation, origin.update.value) == (next_incarnation, b"42")
