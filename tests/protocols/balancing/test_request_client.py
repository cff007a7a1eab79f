"""A client of requests by itself, with many peers and many combinations of labels."""

import itertools
import random

import pytest
from msgspec.structs import replace

from tests.support.one_account import in_one_account
from zlb.core.effects import Emit, Send
from zlb.core.limits import PEERS_KNOWN_MAX, SECOND
from zlb.core.work import Ending
from zlb.nodes.request_submitter import RequestSubmitter
from zlb.protocols.balancing.requests.batches import find_kind
from zlb.protocols.balancing.requests.client import Request, RequestClient, RequestEnded
from zlb.protocols.balancing.requests.replicas import Wanted
from zlb.wire.capabilities import CURRENT
from zlb.wire.messages import Welcome
from zlb.wire.request_messages import (
    RequestReply,
    RequestsDone,
    RequestsOffer,
    RequestsSent,
    SentRequest,
    ServiceState,
)

PEERS = 20
PAIRS = [f"e{one}|e{other}" for one, other in itertools.combinations(range(PEERS), 2)]


def make_offer(label, session=7):
    return RequestsOffer(1, session, session, ServiceState.READY, ("predict",), (label,), 1, 0, True, "")


class Client:
    """A `RequestClient` whose peer `pN` has the label `eN`."""

    def __init__(self):
        self.core, self.now, self.numbers = RequestClient(random.Random(1)), 0, itertools.count()
        self.core.on_start(0)
        for number in range(PEERS):
            self.join(f"p{number}", f"e{number}")

    def join(self, node, label, session=7):
        self.core.on_peer(node)
        self.core.on_message(self.now, node, make_offer(label, session))

    def submit(self, label):
        """Return the peer and the number of the attempt."""
        request = Request(next(self.numbers), Wanted("predict", (label,)), b"x")
        (send,) = (one for one in self.core.submit(self.now, [request]) if isinstance(one, Send))
        assert isinstance(send.message, RequestsSent)
        return send.to, send.message.requests[-1].number

    def call(self, label, broken=""):
        """Return the peer that has answered."""
        node, number = self.submit(label)
        self.now += 1
        reply = RequestReply(number, Ending.RAISED if node == broken else Ending.RETURNED)
        self.core.on_message(self.now, node, RequestsDone((reply,), 0))
        return node

    def rest(self):
        self.now += SECOND // 2
        self.core.on_tick(self.now)


@pytest.fixture
def matches(monkeypatch):
    """Each comparison of what requests want with what a peer offers."""
    made, suits = [], Wanted.suits
    monkeypatch.setattr(Wanted, "suits", lambda *pair: made.append(pair) or suits(*pair))
    return made


def test_a_change_of_a_peer_costs_nothing_for_labels_without_requests(matches):
    client = Client()
    for pair in PAIRS:
        client.call(pair)
    client.rest()
    matches.clear()
    client.core.on_lost(client.now, "p0", "silent")
    client.join("new", "e0")
    assert not matches
    assert {client.call("e0|e1") for _ in range(20)} == {"new", "p1"}
    client.rest()
    matches.clear()
    client.call("e0|e1")
    assert not matches


def test_a_change_of_a_peer_is_not_compared_with_the_other_peers(matches):
    client = Client()
    for pair in PAIRS:
        client.submit(pair)
    matches.clear()
    client.core.on_lost(client.now, "p0", "silent")
    assert not matches
    client.join("new", "e0")
    assert len(matches) == len(PAIRS)


@pytest.mark.parametrize("has_restarted", [False, True])
def test_failures_outlast_a_time_without_requests_but_not_their_session(has_restarted):
    client = Client()
    for _ in range(200):
        client.call("e0|e1", broken="p0")
    client.rest()
    client.join("other", "e2")
    if has_restarted:
        client.core.on_lost(client.now, "p0", "restarted")
        client.join("p0", "e0", session=8)
    used = [client.submit("e0|e1")[0] for _ in range(10)]
    assert (used.count("p0") > 1) == has_restarted


@pytest.mark.parametrize("peers", [PEERS_KNOWN_MAX + 1, PEERS_KNOWN_MAX + 2])
def test_a_refusal_names_the_limit_of_links_if_peers_are_left_out(peers):
    endpoints = [f"tcp://10.0.0.1:{7000 + number}" for number in range(peers)]
    node = in_one_account(RequestSubmitter("c0", 1, endpoints[:1], random.Random(1)))
    node.on_start(0)
    for number, endpoint in enumerate(endpoints):
        mentioned = tuple(endpoints[number + 1 : number + 2])
        node.on_message(
            0, endpoint, Welcome(f"p{number}", 1, endpoint, endpoint, "", mentioned, software=CURRENT)
        )
        node.on_message(0, f"p{number}", make_offer("cpu"))
    node.requests.submit(0, [Request(1, Wanted("predict", ("gpu",)), b"x")])
    events = [effect.event for effect in node.on_tick(3 * SECOND) if isinstance(effect, Emit)]
    (why,) = (event.value.decode() for event in events if isinstance(event, RequestEnded))
    assert "lack these labels" in why
    assert (f"at most {PEERS_KNOWN_MAX}" in why) == (peers > PEERS_KNOWN_MAX + 1)


class Namesakes:
    """A `RequestClient` whose peers each serve a task `predict`, and have their name as a label."""

    def __init__(self, **origins):
        self.core, self.numbers = RequestClient(random.Random(1)), itertools.count()
        self.core.on_start(0)
        for node, origin in origins.items():
            self.core.on_peer(node)
            self.offer(node, origin)

    def offer(self, node, origin):
        number = next(self.numbers)
        offer = replace(make_offer(node), sequence=number, workers=100, origins=(origin,) if origin else ())
        return self.core.on_message(0, node, offer)

    def submit(self, origin, *labels):
        """Return the peers that get some of twenty requests."""
        requests = [Request(next(self.numbers), Wanted("predict", labels, origin), b"x") for _ in range(20)]
        return list_receivers(self.core.submit(0, requests))


def list_receivers(effects):
    return {one.to for one in effects if isinstance(one, Send) and isinstance(one.message, RequestsSent)}


def test_a_function_goes_only_to_the_peers_that_may_have_it():
    client = Namesakes(a="spam.model.predict", b="mood.model.predict", c="app.spam.model.predict", old="")
    assert client.submit("spam.model.predict") == {"a", "c", "old"}
    assert client.submit("model.predict") == set()


def test_a_name_with_two_origins_is_refused_unless_labels_choose():
    client = Namesakes(a="spam.predict", b="mood.predict")
    assert client.submit("", "b") == {"b"}
    assert client.submit("") == set()
    effects = client.core.on_tick(3 * SECOND)
    ended = [one.event for one in effects if isinstance(one, Emit) and isinstance(one.event, RequestEnded)]
    assert len(ended) == 20 and b"both mood.predict and spam.predict" in ended[0].value


def test_a_name_is_served_again_once_it_has_one_origin():
    client = Namesakes(a="spam.predict", b="spam.predict")
    assert client.submit("") == {"a", "b"}
    client.offer("b", "mood.predict")
    assert client.submit("") == set()
    assert list_receivers(client.offer("b", "spam.predict")) == {"a", "b"}


def test_requests_with_different_feed_versions_share_no_batch():
    sent = SentRequest(1, "predict", b"\x92\x91\x01\x80", 0, 0, True, ())
    assert find_kind(sent, 8) != find_kind(replace(sent, feeds=b"later"), 8)


def test_a_namesake_that_has_left_while_no_request_waited_is_forgotten():
    client = Namesakes(a="spam.predict", b="mood.predict")
    client.submit("")
    for seconds in 3, 4:  # the requests are refused, and then their lane is put aside
        client.core.on_tick(seconds * SECOND)
    client.core.on_lost(4 * SECOND, "b", "left")
    assert client.submit("") == {"a"}
