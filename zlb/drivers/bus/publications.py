"""Load and job adverts over PUB/SUB, between nodes of one machine that are in no grid.

These sockets check only accounts, so a member of a grid publishes over its links instead.
"""

from collections.abc import Callable
from contextlib import suppress

import zmq

from zlb.core import endpoints
from zlb.core.errors import ErrorCode, ExitCode, RemoteProtocolError, ZlbError
from zlb.core.ids import Endpoint, NodeId
from zlb.core.message import Advert, Message
from zlb.drivers.bus.frames import DONTWAIT
from zlb.drivers.bus.link_guard import Guard
from zlb.drivers.bus.sockets import add_source, bind_socket
from zlb.drivers.dns import Resolver
from zlb.wire import codec
from zlb.wire.messages import JobAdvert, LoadUpdate


class Publications:
    """The SUB socket of a bus, and after `bind` its XPUB socket. The bus polls, reads and closes both."""

    def __init__(
        self, open_socket: Callable[[int], zmq.Socket[bytes]], resolver: Resolver, guard: Guard
    ) -> None:
        self._open_socket, self._resolver, self._guard = open_socket, resolver, guard
        self.xpub: zmq.Socket[bytes] | None = None
        self.sub = open_socket(zmq.SUB)
        for kind in (LoadUpdate, JobAdvert):
            self.sub.subscribe(codec.topic(kind))
        self.publishers: dict[NodeId, str] = {}
        self._end_check: dict[NodeId, Callable[[], None]] = {}
        """For each publisher, what ends the checks of its account."""
        self._newest: dict[bytes, bytes] = {}
        """What we have published last, by topic."""

    def bind(self, endpoint: Endpoint) -> Endpoint:
        """Publish at a local endpoint. Raises `ZlbError`."""
        if endpoints.needs_key(endpoint):
            why = f"cannot publish at {endpoint}: use a loopback address; other machines get adverts over their links"
            raise ZlbError(why, ExitCode.USAGE)
        self.xpub = self._open_socket(zmq.XPUB)
        self.xpub.xpub_verbose = 1  # else only a topic's first subscriber would hear the last value
        self._guard.protect_plain_listener(self.xpub, endpoint)
        return bind_socket(self.xpub, endpoint)

    def publish(self, message: Advert) -> bool:
        """Send to all subscribers. Return False if nobody can subscribe."""
        if self.xpub is None:
            return False
        frame = bytes(codec.encode(message))
        self._newest[frame[: codec.HEADER_BYTES]] = frame
        self.xpub.send(frame, DONTWAIT)
        return True

    def on_subscription(self, frame: bytes) -> None:
        """Send a new subscriber what was published last: a last-value cache."""
        if frame[:1] == b"\x01" and frame[1:] in self._newest and self.xpub is not None:
            self.xpub.send(self._newest[frame[1:]], DONTWAIT)

    def subscribe(self, node: NodeId, endpoint: str) -> bool:
        """Listen to the neighbour that publishes at `endpoint`. Return False if that is not on this machine."""
        try:
            where = self._resolver.resolve(Endpoint(endpoint)) if endpoints.is_local(endpoint) else None
            if where is None or where == self.publishers.get(node):
                return where is not None
            self.sub.ipv6 = "[" in where
            end_check = self._guard.protect_subscriber(self.sub, where)
            self.sub.connect(add_source(where))
        except ValueError, zmq.ZMQError:
            return False
        self.unsubscribe(node)
        self.publishers[node], self._end_check[node] = where, end_check
        return True

    def unsubscribe(self, node: NodeId) -> None:
        if node in self.publishers:
            # An inproc endpoint ends with its socket, so nothing may be left to disconnect.
            with suppress(zmq.ZMQError):
                self.sub.disconnect(add_source(self.publishers.pop(node)))
            self._end_check.pop(node)()

    def find_source(self, message: Message) -> NodeId:
        """Return the neighbour that a publication names. Raises `RemoteProtocolError` if we listen to no such node."""
        if not isinstance(message, Advert) or message.node not in self.publishers:
            raise RemoteProtocolError(
                ErrorCode.MALFORMED, "the publication is not an advert of a subscribed node"
            )
        return NodeId(message.node)
