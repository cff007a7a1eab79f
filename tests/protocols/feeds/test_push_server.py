"""A server of a pushed feed, without a driver: what it says to sinks and to other servers."""

import random
from itertools import pairwise

import pytest

from zlb.core.config import PushConfig
from zlb.core.effects import Effect, Multicast, Send
from zlb.core.events import FeedUpdated
from zlb.core.ids import Endpoint, NodeId
from zlb.core.limits import FEED_REPLAY_MAX, SECOND
from zlb.core.message import Message
from zlb.core.timers import NEVER
from zlb.protocols.feeds.pace import Pace
from zlb.protocols.feeds.pull_source import Update
from zlb.protocols.feeds.push_server import PushServer
from zlb.protocols.feeds.push_sink import PushSink
from zlb.protocols.feeds.subscriptions import SubscriptionTable, find_moves, share_sinks
from zlb.wire.feed_messages import FeedPush, FeedReferral, FeedSubscribe, FeedTable, Subscription

ME, SINK = NodeId("r1"), NodeId("s1")


def sent(effects: list[Effect], kind: type[Message] = FeedPush) -> list[Message]:
    messages = [effect.message for effect in effects if isinstance(effect, Send | Multicast)]
    return [message for message in messages if type(message) is kind]


def server() -> PushServer:
    made = PushServer(ME, "at-r1", "t", PushConfig(), random.Random(1))
    made.on_tick(0)
    return made


def ask(version: int = 0, at: str = "", insists: bool = False) -> FeedSubscribe:
    return FeedSubscribe("t", SECOND, 1, version, 1 if at else 0, at, insists)


def update(version: int) -> Update:
    return Update(1, version, version, b"%d" % version)


def test_a_sink_that_reads_nothing_gets_no_more_until_it_does() -> None:
    node = server()
    node.on_subscribe(0, SINK, ask())
    pushed = [version for version in range(1, 100) if sent(node.on_update(version * SECOND, update(version)))]
    assert pushed == [*range(1, FEED_REPLAY_MAX + 1)]
    late = sent(node.on_subscribe(100 * SECOND, SINK, ask(FEED_REPLAY_MAX, ME)))
    assert [message.version for message in late if isinstance(message, FeedPush)] == [*range(65, 100)]


def test_a_sink_that_reads_says_so() -> None:
    node, sink, shown = server(), PushSink("t", SECOND, random.Random(1)), 0
    sink.on_reached(0, ME, Endpoint("at-r1"))
    node.on_subscribe(0, SINK, ask())
    for version in range(1, 200):
        for message in sent(node.on_update(version * SECOND, update(version))):
            assert isinstance(message, FeedPush)
            effects = sink.on_push(ME, message)
            shown += any(isinstance(getattr(effect, "event", None), FeedUpdated) for effect in effects)
            for answer in sent(effects, FeedSubscribe):
                assert isinstance(answer, FeedSubscribe)
                assert not node.on_subscribe(version * SECOND, SINK, answer)
    assert shown == 199


def test_sinks_that_had_the_same_update_before_get_one_message() -> None:
    node = server()
    sinks = [NodeId(f"s{number}") for number in range(4)]
    for sink in sinks:
        node.on_subscribe(0, sink, ask())
    node.on_update(SECOND, update(1))
    slow = NodeId("s4")
    node.on_subscribe(SECOND, slow, FeedSubscribe("t", 5 * SECOND, 0, 0, 0, ""))
    node.on_update(2 * SECOND, update(2))
    first, second = node.on_update(6 * SECOND, update(3))
    assert first == Multicast(sinks, FeedPush("t", 1, 2, *update(3)))
    assert second == Multicast([slow], FeedPush("t", 1, 1, *update(3)))


def test_a_newcomer_is_sent_to_the_server_with_the_least_load() -> None:
    node = server()
    node.on_subscribe(0, SINK, ask())
    node.on_table(0, NodeId("r2"), "at-r2", FeedTable("t", 0, 0))
    assert sent(node.on_subscribe(0, NodeId("s2"), ask()), FeedReferral) == [FeedReferral("t", ("at-r2",))]
    assert NodeId("s2") not in node.clients
    node.on_subscribe(0, NodeId("s2"), ask(insists=True))
    assert NodeId("s2") in node.clients


def test_a_server_leaves_a_sink_to_one_with_a_later_epoch() -> None:
    node = server()
    node.on_subscribe(0, SINK, ask())
    node.on_subscribe(0, SINK, FeedSubscribe("t", SECOND, 1, 1, 2, "r2"))
    assert not node.clients
    assert not sent(node.on_update(SECOND, update(1)))


def test_the_same_shares_come_out_in_any_order() -> None:
    rows = [Subscription(f"s{number}", 1, "dead", SECOND // (1 + number % 3)) for number in range(30)]
    loads = {"r1": 0, "r2": 36_000, "r3": 3_600}
    shares = share_sinks(rows, loads)
    assert share_sinks(rows[::-1], dict(reversed(loads.items()))) == shares
    for row in rows:
        loads[shares[row.sink]] += 3600 * SECOND // row.every_ns
    assert max(loads.values()) - min(loads.values()) <= 3 * 3600


def test_moves_make_loads_equal_with_few_sinks() -> None:
    table = SubscriptionTable()
    for number in range(40):
        table.merge(Subscription(f"s{number}", 1, f"r{number % 4}", SECOND))
    moves = find_moves(table, ["r0", "r1", "r2", "r3", "new"], 64)
    assert len(moves) == 8
    assert {server for _, server in moves} == {"new"}
    assert not find_moves(table, ["r0", "r1", "r2", "r3"], 64)


def show(every_ns: int, update_ns: int, first_at: int, count: int) -> list[tuple[int, int]]:
    """When updates come that a sink gets, and when it gets them."""
    pace, shown, timer = Pace(first_at), [], NEVER
    came_at = 0
    for number in range(count):
        now = number * update_ns
        if timer <= now and pace.is_due(timer, came_at, every_ns):
            shown.append((came_at, timer))
        came_at = now
        timer = NEVER
        if pace.is_due(now, came_at, every_ns):
            shown.append((came_at, now))
        else:
            timer = pace.next_at
    return shown


def test_updates_that_come_once_a_period_wait_at_most_once() -> None:
    shown = show(100, 100, first_at=60, count=10)
    assert [at - came_at for came_at, at in shown] == [60] + 9 * [0]


def test_a_sink_gets_one_update_a_period_if_there_are_more() -> None:
    shown = show(100, 10, first_at=0, count=1000)
    gaps = [later - earlier for (_, earlier), (_, later) in pairwise(shown)]
    assert sum(gaps) / len(gaps) == pytest.approx(100, abs=1)
    assert min(gaps) >= 85


def test_a_restarted_publisher_may_repeat_a_version() -> None:
    node = server()
    node.on_subscribe(0, SINK, ask())
    node.on_update(SECOND, update(1))
    again = Update(2, 1, 2, b"restarted")
    assert sent(node.on_update(3 * SECOND, again)) == [FeedPush("t", 1, 0, *again)]


def test_a_lost_last_push_is_repeated() -> None:
    node, sink = server(), PushSink("t", SECOND, random.Random(1))
    sink.on_reached(0, ME, Endpoint("at-r1"))
    node.on_subscribe(0, SINK, ask())
    sink.on_push(ME, *sent(node.on_update(SECOND, update(1))))
    assert sent(node.on_update(3 * SECOND, update(2)))  # lost
    (reminder,) = sent(sink.on_tick(5 * SECOND) + sink.on_tick(10 * SECOND), FeedSubscribe)
    assert sent(node.on_subscribe(10 * SECOND, SINK, reminder)) == [FeedPush("t", 1, 1, *update(2))]
