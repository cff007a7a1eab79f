"""Bounds what the connections of strangers and guests can cost, from outside libzmq.

libzmq limits the size of a frame and the number of complete messages, but not the frames in one message, and it shows
us nothing of a message until its last frame has come. So one endless message would fill the memory unseen. Refusing
unknown keys in the handshake is no way out: a member's certificate arrives only after it, and so does an invitation.

Instead every TCP connection is on probation from `accept` until it has proved to be a member's. A socket monitor tells
us its descriptor. The kernel counts the bytes received there, and if too many have come since the last complete
message, we shut the connection down, upon which libzmq frees the partial message. Only Linux reports that count;
elsewhere the limits on time and on the number of connections remain.
"""

import os
import socket
import struct
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from itertools import islice
from typing import NamedTuple

import zmq

from zlb.core import limits
from zlb.core.timers import NEVER
from zlb.drivers.system.sockets import name_remote_host

MONITOR_EVENT = struct.Struct("=HI")
"""The kind of an event, and the descriptor."""
BYTES_RECEIVED = struct.Struct("=128xQ")
"""`tcpi_bytes_received` in Linux's `struct tcp_info`."""


class Accepted(NamedTuple):
    """A TCP connection that libzmq owns. Descriptors are reused, so the addresses of both ends identify it."""

    descriptor: int
    remote: tuple[str, int]
    local: tuple[str, int]

    @property
    def host(self) -> str:
        return name_remote_host(self.remote[0])

    def count_received(self) -> int | None:
        """Return the bytes received so far, or 0 if the system does not say; None if the connection is closed."""
        with suppress(OSError), _borrow(self.descriptor) as connection:
            if _describe(connection) == self:
                return _count_received(connection)
        return None

    def shut_down(self) -> None:
        """End the connection. libzmq notices, and closes it."""
        with suppress(OSError), _borrow(self.descriptor) as connection:
            if _describe(connection) == self:
                connection.shutdown(socket.SHUT_RDWR)


def watch_accepted(listener: zmq.Socket[bytes]) -> zmq.Socket[bytes]:
    """Return a socket that receives a `MONITOR_EVENT` for each connection that `listener` accepts."""
    address = f"inproc://zlb-accepted-{os.urandom(8).hex()}"
    listener.monitor(address, zmq.EVENT_ACCEPTED)
    events: zmq.Socket[bytes] = listener.context.socket(zmq.PAIR)
    events.linger = events.rcvhwm = 0  # A full queue would block libzmq's I/O thread.
    events.connect(address)
    return events


def find_accepted(descriptor: int) -> Accepted | None:
    """Return the TCP connection with that descriptor; None if it is closed, or of another transport."""
    with suppress(OSError), _borrow(descriptor) as connection:
        return _describe(connection)
    return None


@dataclass(slots=True, eq=False)
class Watched:
    """A connection on probation. Whoever reads its messages sets the two flags."""

    connection: Accepted
    accepted_at: int
    is_guest: bool = False
    """It may stay for any time."""
    is_heard: bool = False
    """A complete message has come since the last check."""
    completed: int = 0
    """Bytes received up to the check that followed the last message."""
    backlog: int = 0
    """Bytes received since then."""


class Probation:
    """Watches the connections of a TCP `listener`. Poll `socket`. `on_cut` gets the host of a connection, and why."""

    def __init__(self, listener: zmq.Socket[bytes], on_cut: Callable[[str, str], None]) -> None:
        self._listener, self._on_cut = listener, on_cut
        self.socket = watch_accepted(listener)
        self._watched: dict[int, Watched] = {}
        """By descriptor, the next to be checked first."""
        self._by_host: dict[str, dict[int, Watched]] = {}
        """The same, the oldest first."""
        self._backlog = 0
        self.tick_at = NEVER
        """The time in ns at which to call `on_tick`."""

    def on_accepted(self, now: int) -> None:
        """Put the connections on probation that the monitor has reported."""
        port = self._listener.getsockopt_string(zmq.LAST_ENDPOINT).rpartition(":")[2]
        while self.socket.poll(0):
            _, descriptor = MONITOR_EVENT.unpack(self.socket.recv_multipart()[0])
            if descriptor in self._watched:  # That connection has closed.
                self.release(self._watched[descriptor])
            connection = find_accepted(descriptor)
            if connection is not None and str(connection.local[1]) == port:
                self._make_room(connection.host)
                watched = self._watched[descriptor] = Watched(connection, now)
                self._by_host.setdefault(connection.host, {})[descriptor] = watched
                self.tick_at = min(self.tick_at, now + limits.PROBATION_CHECK_NS)

    def find(self, connection: Accepted | None) -> Watched | None:
        watched = None if connection is None else self._watched.get(connection.descriptor)
        return watched if watched is not None and watched.connection == connection else None

    def release(self, watched: Watched) -> None:
        """Stop watching a connection."""
        descriptor, host = watched.connection.descriptor, watched.connection.host
        if self._watched.get(descriptor) is watched:
            del self._watched[descriptor], self._by_host[host][descriptor]
            self._backlog -= watched.backlog
            if not self._by_host[host]:
                del self._by_host[host]

    def on_tick(self, now: int) -> None:
        """Check the connections whose turn it is."""
        for descriptor, watched in list(islice(self._watched.items(), limits.PROBATION_CHECKS_MAX)):
            self._watched[descriptor] = self._watched.pop(descriptor)
            self._check(now, watched)
        self.tick_at = now + limits.PROBATION_CHECK_NS if self._watched else NEVER

    def close(self) -> None:
        """Call this before closing the listener: an event that nobody can take would block libzmq's I/O thread."""
        if not self._listener.closed:
            self._listener.monitor(None, 0)
        self.socket.close()

    def _check(self, now: int, watched: Watched) -> None:
        received = watched.connection.count_received()
        if received is None:
            self.release(watched)
            return
        if watched.is_heard:
            watched.is_heard, watched.completed = False, received
        self._backlog += received - watched.completed - watched.backlog
        watched.backlog = received - watched.completed
        is_short = self._backlog > limits.PROBATION_TOTAL_BYTES_MAX
        fair_share = limits.PROBATION_TOTAL_BYTES_MAX // len(self._watched)
        if watched.backlog > limits.PROBATION_BYTES_MAX or (is_short and watched.backlog > fair_share):
            self._cut(watched, "it sent an oversized message without a certificate")
        elif not watched.is_guest and now - watched.accepted_at > limits.PROBATION_NS_MAX:
            self.release(watched)  # Not worth a line: an idle member's socket may have reconnected.
            watched.connection.shut_down()

    def _make_room(self, host: str) -> None:
        """Close an older connection rather than the new one, which may be a member's behind the same NAT."""
        crowd = self._by_host.get(host, {})
        if len(crowd) < limits.PROBATION_PER_HOST_MAX:
            if len(self._watched) < limits.PROBATION_MAX:
                return
            crowd = max(self._by_host.values(), key=len)
        strangers = (watched for watched in crowd.values() if not watched.is_guest)
        oldest = next(strangers, None) or next(iter(crowd.values()))
        self._cut(oldest, "it has too many connections without a certificate")

    def _cut(self, watched: Watched, why: str) -> None:
        self.release(watched)
        watched.connection.shut_down()
        self._on_cut(watched.connection.host, why)


@contextmanager
def _borrow(descriptor: int) -> Iterator[socket.socket]:
    connection = socket.socket(fileno=descriptor)
    try:
        yield connection
    finally:
        connection.detach()


def _describe(connection: socket.socket) -> Accepted | None:
    if connection.family not in (socket.AF_INET, socket.AF_INET6):
        return None
    return Accepted(connection.fileno(), connection.getpeername()[:2], connection.getsockname()[:2])


def _count_received(connection: socket.socket) -> int:
    received = 0
    if sys.platform == "linux":
        info = connection.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, BYTES_RECEIVED.size)
        # Old kernels return less.
        (received,) = BYTES_RECEIVED.unpack(info.ljust(BYTES_RECEIVED.size, b"\0"))
    return int(received)
