"""Bulk data travels in pieces, by their hash, from all that have some, whatever is lost on the way."""

import random
from collections import Counter, deque

import pytest

from zlb.core.effects import Effect, Emit, Send
from zlb.core.events import DataFetched
from zlb.core.ids import NodeId
from zlb.core.limits import FILE_PIECE_BYTES, SECOND
from zlb.core.message import Message
from zlb.protocols.transfer.bulk_data import KEEP_NS, BulkData
from zlb.wire.function_messages import (
    DataHeld,
    DataPiece,
    name_data,
    write_manifest,
)
from zlb.wire.messages import Goodbye

ME, HOLDER = NodeId("me"), NodeId("holder")
DATA = random.Random(1).randbytes(3 * FILE_PIECE_BYTES + 5)
MANIFEST = write_manifest(DATA)
NAME = name_data(MANIFEST)


def new(seed: int = 3, **limits: int) -> BulkData:
    return BulkData(random.Random(seed), lambda node: True, **limits)


class Room:
    """Nodes by name, whose messages arrive in turns; `loss` of them never do. `sent` counts pieces by sender."""

    def __init__(self, *names: str, loss: float = 0.0) -> None:
        self.nodes = {NodeId(name): new(seed) for seed, name in enumerate(names)}
        self.fetched: dict[str, DataFetched] = {}
        self.sent: Counter[str] = Counter()
        self.now = 0
        self._rng, self._loss = random.Random(2), loss
        self._waiting: deque[tuple[NodeId, NodeId, Message]] = deque()

    def perform(self, node: str, effects: list[Effect]) -> None:
        for effect in effects:
            if isinstance(effect, Send):
                self._waiting.append((NodeId(node), NodeId(effect.to), effect.message))
            elif isinstance(effect, Emit) and isinstance(effect.event, DataFetched):
                self.fetched[node] = effect.event

    def deliver(self, count: int = 1_000_000) -> None:
        """Deliver so many messages, or all that follows until every fetch has ended."""
        for _ in range(count):
            if not self._waiting:
                if not any(node._fetches for node in self.nodes.values()):
                    return
                self.now = min(node.deadline() for node in self.nodes.values())
                for name, node in self.nodes.items():
                    self.perform(name, node.on_tick(self.now))
                continue
            src, to, message = self._waiting.popleft()
            if to in self.nodes and self._rng.random() >= self._loss:
                self.sent[src] += isinstance(message, DataPiece)
                self.perform(to, self.nodes[to].on_message(self.now, src, message) or [])

    def fetch(self, node: str, source: str = HOLDER) -> None:
        self.perform(node, self.nodes[NodeId(node)].fetch(self.now, NAME, NodeId(source)))

    def remove(self, lost: str) -> None:
        del self.nodes[NodeId(lost)]
        for name, node in self.nodes.items():
            self.perform(name, node.on_lost(self.now, NodeId(lost)))


def test_data_comes_in_pieces_though_some_are_lost() -> None:
    for loss in (0.0, 0.4):
        room = Room(ME, HOLDER, loss=loss)
        room.nodes[HOLDER].keep(0, MANIFEST, DATA)
        room.fetch(ME)
        room.deliver()
        assert room.fetched == {ME: DataFetched(NAME, True, len(DATA), 0)}
        assert room.nodes[ME].find(room.now, NAME) == DATA
        assert room.nodes[ME].fetch(room.now, NAME, HOLDER) == []


@pytest.mark.slow
def test_peers_that_fetch_the_same_get_pieces_from_each_other() -> None:
    data = random.Random(5).randbytes(60 * FILE_PIECE_BYTES)
    manifest = write_manifest(data)
    for loss in (0.0, 0.1):
        room = Room(HOLDER, "a", "b", "c", loss=loss)
        room.nodes[HOLDER].keep(0, manifest, data)
        for name in "abc":
            room.perform(name, room.nodes[NodeId(name)].fetch(0, name_data(manifest), HOLDER))
        room.deliver()
        assert [room.nodes[NodeId(name)].find(room.now, name_data(manifest)) == data for name in "abc"] == [
            True
        ] * 3
        assert all(event.size == len(data) and event.from_others for event in room.fetched.values())
        if not loss:
            assert room.sent.total() == 3 * 60  # each has fetched each piece once
            assert room.sent[HOLDER] < 90


def test_a_pause_is_waited_for_once_and_a_slow_link_is_not_asked_twice() -> None:
    me, pieces = (
        new(),
        [DATA[start : start + FILE_PIECE_BYTES] for start in range(0, len(DATA), FILE_PIECE_BYTES)],
    )
    me.fetch(0, NAME, HOLDER)
    me.on_message(0, HOLDER, DataHeld(NAME, (), MANIFEST))
    for at in (1, 3, 7):  # nothing comes: it is asked again, later each time
        assert me.deadline() == at * SECOND
        assert len(me.on_tick(at * SECOND)) == len(pieces)
    me.on_message(8 * SECOND, HOLDER, DataPiece(NAME, 0, pieces[0]))
    assert me.deadline() == 40 * SECOND  # four times what this one took
    me.on_message(8 * SECOND + 1, HOLDER, DataPiece(NAME, 1, pieces[1]))
    assert me.deadline() == 9 * SECOND + 1


def test_a_newcomer_gets_data_from_others_when_its_source_dies() -> None:
    room = Room(HOLDER, "a", "b")
    room.nodes[HOLDER].keep(0, MANIFEST, DATA)
    room.fetch("a")
    room.deliver()
    room.fetch("b")
    room.deliver(8)  # it has the manifest, and knows what the other one has
    room.remove(HOLDER)
    room.deliver()
    assert room.fetched["b"].is_here
    assert room.nodes[NodeId("b")].find(room.now, NAME) == DATA


def test_data_that_the_other_side_lacks_forges_or_takes_with_it_cannot_be_had() -> None:
    failed = DataFetched(NAME, False, 0, 0)
    room = Room(ME, HOLDER)
    room.fetch(ME)
    room.deliver()
    assert room.fetched.pop(ME) == failed
    me = room.nodes[ME]
    for manifest, content in ((write_manifest(b"other data"), b""), (MANIFEST, b"forged")):
        me.fetch(0, NAME, HOLDER)
        room.perform(ME, me.on_message(0, HOLDER, DataHeld(NAME, (), manifest)) or [])
        room.perform(ME, me.on_message(0, HOLDER, DataPiece(NAME, 0, content)) or [])
        assert room.fetched.pop(ME) == failed
    room.fetch(ME)
    room.remove(HOLDER)
    assert room.fetched == {ME: failed}
    assert me.on_message(0, HOLDER, Goodbye("")) is None


def test_a_neighbour_that_forges_pieces_is_done_without() -> None:
    room = Room(ME, HOLDER)
    room.nodes[HOLDER].keep(0, MANIFEST, DATA)
    room.fetch(ME)
    room.deliver(2)
    liar = NodeId("liar")
    room.perform(ME, room.nodes[ME].on_message(0, liar, DataHeld(NAME, (0, 1, 2, 3, 99))) or [])
    room.perform(ME, room.nodes[ME].on_message(0, liar, DataPiece(NAME, 3, b"forged")) or [])
    room.deliver()
    assert room.fetched == {ME: DataFetched(NAME, True, len(DATA), 0)}


def test_what_is_kept_is_bounded_in_bytes_and_time() -> None:
    data = new(bytes_max=10)
    parts = [b"12345", b"23456", b"34567"]
    first, second, third = (name_data(write_manifest(part)) for part in parts)
    data.keep(0, write_manifest(parts[0]), parts[0])
    data.keep(1, write_manifest(parts[1]), parts[1])
    data.find(2, first)
    data.keep(3, write_manifest(parts[2]), parts[2])
    assert [data.find(3, name) is not None for name in (first, second, third)] == [True, False, True]
    assert data.deadline() == 3 + KEEP_NS
    data.on_tick(3 + KEEP_NS)
    assert data.find(3 + KEEP_NS, first) is None
