"""Negotiation, reassembly and bounds of the bulk lane. Its pacing is tested in tests/sim/test_slow_links.py."""

import random

import pytest

from zlb.core import limits
from zlb.core.errors import RemoteProtocolError
from zlb.core.files import Lookup
from zlb.core.message import Message
from zlb.wire.bulk_lane import BulkLanes, Reassembled
from zlb.wire.capabilities import CURRENT
from zlb.wire.file_messages import FileRequest
from zlb.wire.messages import Hello
from zlb.wire.transport_messages import Fragment

LARGE = bytes(limits.BULK_DATA_BYTES_MAX)


def make_lanes() -> tuple[BulkLanes[str], list[Message]]:
    sent: list[Message] = []
    return BulkLanes(lambda _, message: sent.append(message) or True), sent


@pytest.mark.parametrize(
    ("first", "has_lane"),
    [
        (Hello("a", 1, "", "", ""), False),
        (Hello("a", 1, "", "", "", software=CURRENT), True),
        (FileRequest("a", 1, 0, Lookup(b"")), False),
        (FileRequest("a", 1, 0, Lookup(b""), has_bulk_lane=True), True),
    ],
)
def test_older_releases_get_whole_messages(first: Message, has_lane: bool) -> None:
    lanes, sent = make_lanes()
    lanes.on_unlinked("a", first)
    assert lanes.takes("a", LARGE, b"") == has_lane
    assert has_lane or not sent


@pytest.mark.parametrize("loss", [0, 0.1])
@pytest.mark.parametrize("seed", range(10))
def test_messages_arrive_intact_or_not_at_all_and_the_lane_drains(seed: int, loss: float) -> None:
    rng, (sender, fragments), (receiver, acks) = random.Random(seed), make_lanes(), make_lanes()
    frames = [bytes([rng.randrange(7)]) * 4 + rng.randbytes(rng.randrange(40_000)) for _ in range(30)]
    arrived = []
    for frame in frames:
        assert sender.send(1, "b", Message(), frame, b"")
    for now in range(1, 100 * limits.SECOND, 200 * limits.MS):
        while acks:
            sender.on_ack(now, "b", acks.pop(0))
        sender.on_tick(now)
        for _ in range(min(3, len(fragments))):
            fragment = fragments.pop(0)
            if rng.random() >= loss and isinstance(
                result := receiver.on_fragment(now, "a", fragment), Reassembled
            ):
                arrived.append(bytes(result.frame))
    assert not sender.backlogged
    expected = [frame for frame in frames if not loss or frame in arrived]
    assert sorted(arrived, key=lambda frame: frame[3]) == sorted(expected, key=lambda frame: frame[3])


def test_the_queue_is_bounded_and_copies_nothing() -> None:
    lanes, sent = make_lanes()
    queued = sum(lanes.send(1, "b", Message(), b"head%d" % number, LARGE) for number in range(300))
    assert queued == limits.BULK_QUEUE_BYTES_MAX // len(LARGE) - 1
    assert sent[-1].data.obj is LARGE


def test_incomplete_messages_are_bounded_and_expire(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "BULK_PARTIAL_BYTES_MAX", 25)
    lanes, acks = make_lanes()
    start = Fragment(1, 65, 1, 100, 0, b"", bytes(10))
    for route in "abc":
        lanes.on_fragment(0, route, start)
    lanes.on_tick(limits.BULK_IDLE_NS)
    lanes.on_fragment(limits.BULK_IDLE_NS, "c", start)
    assert [ack.is_dropped for ack in acks] == [False, False, True, False]


def test_a_fragment_must_fit_its_message() -> None:
    with pytest.raises(RemoteProtocolError, match="beyond"):
        make_lanes()[0].on_fragment(0, "a", Fragment(1, 65, 1, 100, 95, b"", bytes(10)))
