"""Adverts: only the greatest (incarnation, sequence) of a node counts, and none for ever."""

import msgpack
import pytest
from hypothesis import given
from hypothesis import strategies as st

from zlb.core.config import GossipConfig, PeerConfig
from zlb.core.effects import Publish
from zlb.core.errors import ErrorCode, RemoteProtocolError
from zlb.core.ids import NodeId
from zlb.core.limits import HEARSAY_MAX, LOAD_NS_MAX, MS, SECOND
from zlb.core.load import Load
from zlb.protocols.membership.load_gossip import AdvertFilter, Gossip
from zlb.wire.codec import decode, encode
from zlb.wire.messages import Hearsay, LoadUpdate

LOAD = Load(5, 2.0, 1, 1)


def update(node: str = "a", incarnation: int = 1, sequence: int = 1, load: Load = LOAD) -> LoadUpdate:
    return LoadUpdate(node, incarnation, sequence, *load[:5])


@pytest.mark.slow
@given(st.lists(st.tuples(st.sampled_from("ab"), st.integers(0, 3), st.integers(0, 3))))
def test_load_update_only_the_greatest_of_a_node_is_new(stamps: list[tuple[str, int, int]]) -> None:
    fresh, newest = AdvertFilter(2), dict[str, tuple[int, int]]()
    for node, incarnation, sequence in stamps:
        stamp = incarnation, sequence
        assert fresh.is_new(update(node, *stamp)) == (stamp > newest.get(node, (-1, -1)))
        newest[node] = max(stamp, newest.get(node, (-1, -1)))


def test_freshness_is_bounded_and_makes_room_when_told_to_forget() -> None:
    fresh = AdvertFilter(1)
    assert fresh.is_new(update("a")) and not fresh.is_new(update("b"))
    fresh.forget(NodeId("a"))
    assert fresh.is_new(update("b"))


def test_load_update_is_published_twice_a_second() -> None:
    core = Gossip(NodeId("me"), 4, GossipConfig())
    core.on_start(0)
    times = []
    for now in range(0, 2 * SECOND, 100 * MS):
        for effect in core.on_tick(now, LOAD):
            times.append(now // MS)
            assert effect == Publish(LoadUpdate("me", 4, len(times), *LOAD[:5]))
    assert times == [0, 500, 1000, 1500]


def test_load_update_older_than_four_seconds_says_nothing() -> None:
    core = Gossip(NodeId("me"), 1, GossipConfig())
    core.on_load_update(0, update())
    assert core.view(4 * SECOND) == {"a": LOAD} and core.view(4 * SECOND + 1) == {}


def test_load_update_of_ourselves_or_the_lost_is_not_kept() -> None:
    core = Gossip(NodeId("me"), 1, GossipConfig())
    core.on_load_update(0, update("me"))
    core.on_load_update(0, update("a", 1, 5))
    core.on_load_update(0, update("a", 1, 4, Load(9, 9.0, 9, 9)))
    assert core.view(0) == {"a": LOAD}
    core.on_lost(NodeId("a"))
    assert core.view(0) == {}


def published(core: Gossip, now: int, load: Load = LOAD) -> LoadUpdate:
    (effect,) = core.on_tick(now, load)
    assert isinstance(effect, Publish) and isinstance(effect.message, LoadUpdate)
    return effect.message


def test_hearsay_is_each_new_report_once_and_those_that_wait_longest_first() -> None:
    core = Gossip(NodeId("me"), 1, GossipConfig(hearsay=2))
    core.on_start(0)
    for at, name in enumerate("abc"):
        core.on_load_update(at, update(name, 3, 7, Load(9, 2.0, 1, 1, at)))
    core.on_load_update(9, update("resting", load=Load(0, 2.0, 0, 0)))
    assert published(core, 10).hearsay == (Hearsay("a", 3, 7, 0, 10), Hearsay("b", 3, 7, 1, 9))
    core.on_load_update(11, update("a", 3, 8))
    told = published(core, 500 * MS + 10).hearsay
    assert [(one.node, one.sequence) for one in told] == [("c", 7), ("a", 8)]
    assert published(core, SECOND + 10).hearsay == ()


def test_hearsay_is_believed_of_strangers_only() -> None:
    core = Gossip(NodeId("me"), 1, GossipConfig())
    core.on_load_update(0, update("b", 1, 5))
    stranger, old, mine = Hearsay("x", 1, 1, 0, 0), Hearsay("b", 1, 4, 99, 0), Hearsay("me", 0, 9, 99, 0)
    told = LoadUpdate("a", 1, 1, *LOAD[:5], (stranger, old, mine))
    assert core.on_load_update(0, told) == [stranger]
    assert core.on_load_update(0, told) == (), "a copy says nothing new"


@pytest.mark.parametrize(
    "false",
    [
        Hearsay("me", 1, 2, 0, 0),
        Hearsay("me", 2, 0, 0, 0),
        Hearsay("me", 1, 1, 9, 0),
        Hearsay("b", 1, 5, 9, 0),
    ],
    ids=["never said", "another life", "other load", "a neighbour's other load"],
)
def test_who_says_something_false_of_others_is_not_believed(false: Hearsay) -> None:
    core = Gossip(NodeId("me"), 1, GossipConfig())
    core.on_start(0)
    published(core, 0)
    core.on_load_update(0, update("b", 1, 5))
    stranger = Hearsay("x", 1, 1, 0, 0)
    assert core.on_load_update(0, LoadUpdate("a", 1, 1, *LOAD[:5], (false, stranger))) == ()
    assert core.on_load_update(0, LoadUpdate("a", 1, 2, *LOAD[:5], (stranger,))) == ()
    assert core.on_load_update(0, LoadUpdate("b", 1, 6, *LOAD[:5], (stranger,))) == [stranger]
    assert core.view(0)["a"] == LOAD, "its own load counts"


HEARD = ["x", 1, 1, 0, 0]


@pytest.mark.parametrize(
    ("field", "nonsense"),
    [
        *((3, -1), (3, LOAD_NS_MAX + 1), (3, float("nan")), (4, float("nan")), (4, -1.0), (4, float("inf"))),
        *((7, -1), (7, LOAD_NS_MAX + 1), (8, [HEARD] * (HEARSAY_MAX + 1)), (8, [["x", 1, 1, -1, 0]])),
        *((8, [["x", 1, 1, LOAD_NS_MAX + 1, 0]]), (8, [["", 1, 1, 0, 0]]), (8, [["tcp://x:1", 1, 1, 0, 0]])),
    ],
)
def test_a_load_that_is_nonsense_is_no_message(field: int, nonsense: object) -> None:
    fields = ["a", 1, 1, 5, 2.0, 1, 1, 0, [HEARD]]
    header = encode(update())[:4]
    assert decode(header + msgpack.packb(fields)) == LoadUpdate(
        "a", 1, 1, 5, 2.0, 1, 1, 0, (Hearsay(*HEARD),)
    )
    fields[field] = nonsense
    with pytest.raises(RemoteProtocolError) as refused:
        decode(header + msgpack.packb(fields))
    assert refused.value.code == ErrorCode.MALFORMED


def test_loads_take_less_than_20_kb_a_second_each_way() -> None:
    name, now = "p-0123456789abcdef-3ef4d1", 1_700_000_000 * SECOND
    heard = (Hearsay(name, now, 1 << 20, LOAD_NS_MAX, SECOND),) * HEARSAY_MAX
    largest = LoadUpdate(name, now, 1 << 20, LOAD_NS_MAX, 2.5e7, 1 << 16, 64, LOAD_NS_MAX, heard)
    a_second = SECOND / GossipConfig().period_ns * PeerConfig().links
    assert a_second * len(encode(largest)) < 20_000


def test_idle_gossip_is_a_heartbeat_until_the_load_changes_or_tasks_appear() -> None:
    core, idle = Gossip(NodeId("me"), 1, GossipConfig()), Load(0, 1.0, 0, 1)
    core.on_start(0)

    def tick(half_seconds: int, load: Load = idle, their_tasks_ns: int = 0) -> int | None:
        """Return how many loads of others were passed on; None if nothing was published."""
        now = half_seconds * SECOND // 2
        core.on_load_update(now, LoadUpdate("a", 1, half_seconds, 0, 1.0, 0, 1, their_tasks_ns))
        return next((len(effect.message.hearsay) for effect in core.on_tick(now, load)), None)

    assert [tick(number) for number in range(24)] == [1] * 20 + [None, None, 0, None]
    assert tick(24, idle._replace(slots=0)) == 0
    assert [tick(25, idle._replace(queue=1)), tick(26, idle._replace(queue=2, left_ns=5))] == [0, None]
    assert tick(27, idle._replace(queue=2, busy_slots=1)) == 0
    assert [tick(28, their_tasks_ns=1), tick(29)] == [1, 1]
    assert [tick(60), tick(61, idle._replace(tasks_ns=1))] == [0, 1]
