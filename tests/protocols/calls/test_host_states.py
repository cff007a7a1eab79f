"""The states of sessions and blobs on a peer, as its submitter and its driver see them."""

import itertools

import pytest

from tests.sim_harness.call_hosts import CheckedHost
from zlb.core.effects import Emit, Send
from zlb.core.limits import RUN_GRACE_NS
from zlb.protocols.calls.host.driver import StartBatches
from zlb.wire.call_batches import Recalled
from zlb.wire.call_messages import (
    BatchEnded,
    BlobCached,
    BlobNearby,
    BlobOffered,
    BlobStored,
    BlobWanted,
    CallBatch,
    CallFrame,
    ReleaseBlobs,
    RunOpen,
    RunStatus,
    SmallBlob,
)
from zlb.wire.function_messages import name_data, write_manifest

BLOB = 5
BATCH = CallBatch(1, 0, (BLOB,), (), b"")
CONTENT = b"content"
MANIFEST = write_manifest(CONTENT)
NAME = name_data(MANIFEST)
SENT = SmallBlob(BLOB, CONTENT)
OFFERED = BlobOffered(BLOB, NAME)
CACHED = BlobCached(BLOB, bytes(32), len(CONTENT))
RELEASED = ReleaseBlobs((BLOB,))
STORED = BlobStored(BLOB, "here")
NOT_STORED = BlobStored(BLOB, "")
LOST = BlobWanted(BLOB)


class OpenSession:
    """Plays the submitter and the driver of a session."""

    def __init__(self, host=None, number=1):
        self.host = host or CheckedHost()
        self.number = number
        self.node = f"s{number}"
        self.host.on_message(0, self.node, RunOpen(bytes([number]) * 16, bytes(32), "3.11", bytes(64)))
        self.token = self.host.find_terms(number).token
        self.sequence = itertools.count()

    def play(self, *items):
        effects = []
        for item in items:
            if isinstance(item, BlobStored | BlobWanted):
                effects += self.host.on_reports(0, [(self.number, item, None)])
            else:
                frame = CallFrame(self.token, next(self.sequence), 0, [item])
                effects += self.host.on_message(0, self.node, frame)
        return effects


def has_started(effects):
    return any(isinstance(effect, Emit) and isinstance(effect.event, StartBatches) for effect in effects)


def list_sent(effects, kind):
    messages = [effect.message for effect in effects if isinstance(effect, Send)]
    return [item for message in messages for item in getattr(message, "items", ()) if isinstance(item, kind)]


@pytest.mark.parametrize(
    ("history", "is_present", "requests"),
    [
        ([SENT], True, 0),
        ([SENT, RELEASED], False, 0),
        ([SENT, LOST, LOST], False, 1),
        ([SENT, LOST, SENT], True, 1),
        ([CACHED], False, 0),
        ([CACHED, STORED], True, 0),
        ([CACHED, NOT_STORED, SENT], True, 1),
        ([CACHED, RELEASED, STORED], False, 0),
        ([CACHED, RELEASED, NOT_STORED], False, 0),
        ([OFFERED], False, 0),
    ],
)
def test_batch_starts_only_if_its_blob_is_present(history, is_present, requests):
    effects = OpenSession().play(*history, BATCH)
    assert has_started(effects) == is_present
    assert len(list_sent(effects, BlobWanted)) == requests


def test_released_blob_can_be_sent_whatever_has_happened_to_it():
    events = SENT, OFFERED, CACHED, BlobNearby(BLOB, "there"), STORED, NOT_STORED, LOST
    for history in itertools.product(events, repeat=2):
        session = OpenSession()
        assert not has_started(session.play(*history, RELEASED, BATCH)), history
        assert has_started(session.play(SENT)), history


def test_copy_for_other_peers_lasts_as_long_as_any_session_has_its_blob():
    host = CheckedHost()
    host.data.keep(0, MANIFEST, CONTENT)
    first, second = OpenSession(host, 1), OpenSession(host, 2)
    first.play(OFFERED, OFFERED)
    second.play(OFFERED, RELEASED)
    assert host.data.find(0, NAME) == CONTENT
    host.on_gone(0, first.node)
    assert host.data.find(0, NAME) is None


def test_blob_that_is_released_during_its_fetch_leaves_no_copy():
    host = CheckedHost()
    OpenSession(host).play(OFFERED, RELEASED)
    host.data.keep(0, MANIFEST, CONTENT)
    host.on_fetched(0, NAME)
    assert host.data.find(0, NAME) is None


@pytest.mark.parametrize("returns", [False, True])
def test_detached_session_expires_unless_its_link_returns(returns):
    session = OpenSession()
    host = session.host
    host.on_link(0, session.node, is_up=False)
    assert host.deadline() == RUN_GRACE_NS
    if returns:
        host.on_link(1, session.node, is_up=True)
    host.on_tick(RUN_GRACE_NS)
    assert bool(host.find_terms(1)) == returns


def test_end_of_a_pause_revokes_neither_a_drain_nor_a_stop():
    session = OpenSession()
    host = session.host
    effects = host.on_pause(0, "in use") + host.on_drain(0) + host.on_pause(0, "")
    effects += host.on_stop(0) + host.on_pause(0, "")
    statuses = list_sent(effects, RunStatus)
    assert [status.is_frozen for status in statuses] == [True, True, False, False, False]
    assert [status.is_draining for status in statuses] == [False, False, True, False, False]
    assert list_sent(session.play(SENT, BATCH), BatchEnded) == [BatchEnded(1, Recalled())]
