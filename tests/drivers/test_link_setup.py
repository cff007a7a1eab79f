"""How the first connection of a DEALER ends, and how long it is waited for."""

import socket
from types import SimpleNamespace

import pytest
import zmq

from tests.support.ports import free_ports
from zlb.drivers.bus import link_setup
from zlb.drivers.bus.link_setup import Setup, SetupWatch, await_setups
from zlb.drivers.curve import new_curve_key

SERVER, CLIENT = new_curve_key(), new_curve_key()
DEALERS = []
"""Keeps them open until the context closes them."""


@pytest.fixture
def context(monkeypatch):
    monkeypatch.setattr(link_setup, "CONNECT_S", 60)
    context = zmq.Context()
    yield context
    context.destroy(0)
    DEALERS.clear()


def dial(context, port, key=SERVER.public):
    DEALERS.append(dealer := context.socket(zmq.DEALER))
    dealer.curve_serverkey = key
    dealer.curve_publickey, dealer.curve_secretkey = CLIENT
    watch = SetupWatch(dealer)
    dealer.connect(f"tcp://127.0.0.1:{port}")
    return watch


@pytest.fixture
def port(context):
    with context.socket(zmq.ROUTER) as router:
        router.curve_server, router.curve_secretkey = 1, SERVER.secret
        yield router.bind_to_random_port("tcp://127.0.0.1")


def test_failures_end_the_wait_and_are_told_apart(context, port):
    watches = [dial(context, *free_ports(1)), dial(context, port, CLIENT.public)]
    assert not await_setups(watches, busy_s=600)
    assert [watch.state for watch in watches] == [Setup.CLOSED_PORT, Setup.WRONG_KEY]


def test_one_handshake_is_enough(context, port):
    with socket.create_server(("127.0.0.1", 0)) as suspended:
        watches = [dial(context, suspended.getsockname()[1]), dial(context, port)]
        assert await_setups(watches, busy_s=600)
    assert [watch.state for watch in watches] == [Setup.PENDING, Setup.DONE]


@pytest.mark.parametrize(("round_trip_s", "least_s", "most_s"), [(0.001, 0, 0.2), (0.7, 6 * 0.7, 10)])
def test_the_wait_grows_with_the_round_trip(context, monkeypatch, round_trip_s, least_s, most_s):
    times = iter((0, round_trip_s))
    monkeypatch.setattr(link_setup, "time", SimpleNamespace(monotonic=lambda: next(times)))
    with socket.create_server(("127.0.0.1", 0)) as suspended:
        watch = dial(context, suspended.getsockname()[1])
        watch.read_event(link_setup.NEARBY_S)
        watch.close()
    assert least_s < watch.until < most_s
