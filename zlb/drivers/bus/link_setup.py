"""Waits for the handshakes of new connections, for as long as their distance requires.

TCP, ZMTP and CURVE take about five round trips together, which is more than most time limits allow on a satellite link.
Whoever starts its clock after this wait needs to allow only for its own messages. TCP's handshake gives the round trip,
so a nearby node that is suspended costs no time, and neither does a closed port.
"""

import sys
import time
from collections.abc import Collection
from enum import Enum, auto

import zmq

from zlb.drivers.bus.green_poller import make_poller

CONNECT_S = 1.0
"""The longest round trip that is waited for. A machine that is switched off costs this much."""
ROUND_TRIPS = 8
"""Allowed after TCP has connected, including some for lost packets."""
NEARBY_S = 0.1
"""Allowed besides, for the listener to get its turn."""
WATCHES_MAX = 16
"""Each takes two sockets. So many of a longer list of endpoints tell its distance well enough."""

Socket = zmq.Socket[bytes]


class Setup(Enum):
    """How far a connection has come."""

    PENDING = auto()
    DONE = auto()
    CLOSED_PORT = auto()
    WRONG_KEY = auto()
    """The listener has closed the connection without a word, as it does if we expect another key."""
    REFUSED = auto()
    """It does not accept our key, or uses none."""


ENDS = {
    zmq.EVENT_HANDSHAKE_SUCCEEDED: Setup.DONE,
    zmq.EVENT_CONNECT_RETRIED: Setup.CLOSED_PORT,
    zmq.EVENT_HANDSHAKE_FAILED_NO_DETAIL: Setup.WRONG_KEY,
    zmq.EVENT_HANDSHAKE_FAILED_PROTOCOL: Setup.REFUSED,
    zmq.EVENT_HANDSHAKE_FAILED_AUTH: Setup.REFUSED,
}


class SetupWatch:
    """Follows the first connection of one DEALER. Create it before connecting, and pass it to `await_setups`."""

    def __init__(self, dealer: Socket) -> None:
        self._dealer = dealer
        self.monitor = dealer.get_monitor_socket(sum(ENDS) | zmq.EVENT_CONNECTED)
        self.state = Setup.PENDING
        self._began = time.monotonic()
        self.until = self._began + CONNECT_S

    def read_event(self, busy_s: float) -> None:
        event = int.from_bytes(self.monitor.recv_multipart()[0][:2], sys.byteorder)
        if event == zmq.EVENT_CONNECTED:
            now = time.monotonic()
            self.until = now + busy_s + ROUND_TRIPS * (now - self._began)
        else:
            self.state = ENDS[zmq.Event(event)]

    def close(self) -> None:
        if not self._dealer.closed:
            self._dealer.disable_monitor()
        self.monitor.close(0)


def await_setups(watches: Collection[SetupWatch], busy_s: float = NEARBY_S) -> bool:
    """Return True when one is `DONE`, and False when all have failed or run out of time. Close the watches."""
    try:
        while all(watch.state is not Setup.DONE for watch in watches):
            now = time.monotonic()
            pending = {one.monitor: one for one in watches if one.state is Setup.PENDING and now < one.until}
            if not pending:
                return False
            timeout_s = min(watch.until for watch in pending.values()) - now
            poller = make_poller()
            for monitor in pending:
                poller.register(monitor, zmq.POLLIN)
            for monitor, _ in poller.poll(int(1_000 * timeout_s)):
                pending[monitor].read_event(busy_s)
        return True
    finally:
        for watch in watches:
            watch.close()
