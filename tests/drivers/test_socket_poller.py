"""Polling more sockets than `zmq.Poller` is given."""

import socket
import time
from contextlib import ExitStack

import pytest
import zmq

from zlb.drivers.bus.socket_poller import POLLED_MAX, SocketPoller


@pytest.fixture
def links():
    """A poller with the near ends of many pairs of sockets, and the pairs."""
    with ExitStack() as stack:
        context, poller, pairs = stack.enter_context(zmq.Context()), SocketPoller(), []
        for number in range(POLLED_MAX + 3):
            near, far = (stack.enter_context(context.socket(zmq.DEALER)) for _ in range(2))
            near.linger = far.linger = 0
            far.bind(f"inproc://{number}")
            poller.register_link(near)
            near.connect(f"inproc://{number}")
            pairs.append((near, far))
        stack.callback(poller.close)
        assert not poller.poll(0)
        yield poller, pairs


def wait(poller):
    until = time.monotonic() + 10
    while not (ready := poller.poll(100)) and time.monotonic() < until:
        pass
    return ready


def test_each_socket_is_reported_until_it_is_empty(links):
    poller, pairs = links
    for near, far in pairs:
        for _ in range(3):
            far.send(b"x")
        for _ in range(3):
            assert wait(poller) == [(near, zmq.POLLIN)]
            near.recv()
        assert not poller.poll(0)


def test_a_message_is_reported_although_sending_has_consumed_its_signal(links):
    poller, pairs = links
    near, far = pairs[-1]
    far.send(b"x")
    time.sleep(0.01)  # libzmq looks for signals at most once a millisecond when it sends
    near.send(b"y")
    poller.used.add(near)
    assert wait(poller) == [(near, zmq.POLLIN)]


def test_a_socket_that_was_paused_is_reported_afterwards(links):
    poller, pairs = links
    near, far = pairs[-1]
    far.send(b"x")
    assert wait(poller)
    poller.unregister(near)
    assert not poller.poll(0)
    poller.register_link(near)
    assert wait(poller) == [(near, zmq.POLLIN)]


def test_a_descriptor_can_change_its_events(links):
    poller, _ = links
    near, far = socket.socketpair()
    with near, far:
        poller.register_link(near.fileno())
        assert not poller.poll(0)
        poller.register_link(near.fileno(), zmq.POLLOUT)
        assert wait(poller) == [(near.fileno(), zmq.POLLOUT)]
        far.send(b"x")
        poller.register_link(near.fileno(), 0)
        assert not poller.poll(0)
        poller.register_link(near.fileno())
        assert wait(poller) == [(near.fileno(), zmq.POLLIN)]
        poller.unregister(near.fileno())
