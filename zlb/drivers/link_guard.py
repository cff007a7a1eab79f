"""Encrypts links (CURVE), authenticates both ends (ZAP), and checks by the rules of the grid which messages may pass.

libzmq asks for each incoming connection at an `inproc` endpoint whether its key may connect (ZeroMQ RFC 27). The answer
names the key, which then comes with every message of that connection. See docs/reference/security.md.
"""

from __future__ import annotations

import logging
import socket as posix
import time
from collections import Counter
from collections.abc import Callable, Mapping, Set
from contextlib import suppress
from types import MappingProxyType
from typing import NamedTuple, Protocol

import msgspec
import zmq

from zlb.core import endpoints
from zlb.core.errors import ErrorCode, RemoteProtocolError
from zlb.core.ids import Endpoint, NodeId
from zlb.core.limits import (
    BYTES_PER_WINDOW_MAX,
    CONNECTIONS_KNOWN_MAX,
    DENIALS_LOGGED_MAX,
    HANDSHAKES_PER_S_MAX,
    MESSAGES_PER_WINDOW_MAX,
    SECOND,
)
from zlb.core.message import Message
from zlb.drivers.curve import CurveKey, wants_key
from zlb.drivers.port_probe import PortProbe
from zlb.wire.function_messages import DataPiece
from zlb.wire.membership_messages import (
    Credential,
    JoinReply,
    JoinRequest,
    ReachReply,
    ReachRequest,
    SignedByGrid,
)
from zlb.wire.messages import ErrorReply, Hello, Welcome

log = logging.getLogger(__name__)

ZAP_ENDPOINT = "inproc://zeromq.zap.01"
PIECE_DISCOUNT = 16
"""Reading another message of the same length takes this many times as long as a piece of data, which is only copied."""
HANDSHAKE_MS = 10_000
"""A connection that has not proved its key by then is closed."""

Socket = zmq.Socket[bytes]


class Tunnelled(NamedTuple):
    """A connection that was made to us through a relay. It always has keys, and never an address."""

    routing_id: bytes


Route = Socket | bytes | Tunnelled
"""A connection: a DEALER of ours, or a routing id of one of the two ROUTERs."""


class Rules(Protocol):
    """What the guard needs of `protocols.membership.admission.Admission`. Times are in seconds since 1970."""

    certificate: SignedByGrid | None
    revocation: SignedByGrid | None

    def is_revoked(self, key: bytes) -> bool:
        """Return whether the machine with that key was removed from the grid."""

    def on_credential(self, key: bytes, certificate: SignedByGrid) -> None:
        """Take in the certificate of the machine with that key."""

    def on_revoked(self, revocation: SignedByGrid) -> bool:
        """Take in a list of revoked keys. Return whether it is new."""

    def explain_denial(self, key: bytes, now_s: int, message: Message) -> str:
        """Say why a message is denied; empty if it is allowed."""

    def list_allowed(self, key: bytes, now_s: int) -> Set[type[Message]]:
        """Return the kinds of messages that the machine with that key may send."""


def _refuse_to_join(key: bytes, request: JoinRequest) -> JoinReply | str:
    return "this peer lets nobody in: use the address in the invitation"


class Keys(NamedTuple):
    """What a bus needs for links with keys."""

    own: CurveKey
    rules: Rules
    hosts: Mapping[str, bytes] = MappingProxyType({})
    """Whose key to expect at an endpoint that names none."""
    on_join: Callable[[bytes, JoinRequest], JoinReply | str] = _refuse_to_join
    """Answers the owner of a key that asks to be let in, or says why not."""
    on_revoked: Callable[[SignedByGrid], None] = lambda revocation: None
    """Called with a list of revoked keys that is news."""


class _Visitor(NamedTuple):
    """The other end of a connection: its key; if it has dialled us, also our file descriptor and its address."""

    key: bytes
    descriptor: int = -1
    address: object = None


class _Linked:
    """A node linked over a connection with keys, and how much it has sent since `began_ns`."""

    __slots__ = ("allowed", "began_ns", "key", "size", "times")

    def __init__(self, key: bytes, allowed: Set[type[Message]]) -> None:
        self.key, self.allowed = key, allowed
        self.times = self.size = self.began_ns = 0


class Guard:
    """Guards the links of one bus. `socket` is to be polled; `answer` reads it."""

    def __init__(self, keys: Keys, context: zmq.Context[Socket]) -> None:
        self.keys = keys
        self.linked: dict[NodeId, _Linked] = {}
        """Nodes at the other end of connections with keys; to be read only."""
        self.counts: Counter[str] = Counter()
        """Counts what was refused before it was a message."""
        self.socket = context.socket(zmq.ROUTER)
        self.socket.linger = 0
        self._listens = False
        """Whether the ROUTER for direct connections has keys."""
        self._probe = PortProbe()
        self._visitors: dict[Route, _Visitor] = {}
        """By connection, in the order of the last greetings."""
        self._handshakes, self._second = 0, 0
        self._logged: set[str] = set()

    # -- sockets

    def protect_listener(self, socket: Socket, is_tunnel: bool = False) -> None:
        """Have `socket` accept connections with keys only. Call this before binding it."""
        if not self.socket.last_endpoint:
            self.socket.bind(ZAP_ENDPOINT)  # before there is a connection to ask about
        self._listens |= not is_tunnel
        socket.curve_server = 1
        socket.curve_secretkey = self.keys.own.secret
        socket.zap_domain = b"zlb"
        socket.handshake_ivl = HANDSHAKE_MS

    def protect_dialler(self, socket: Socket, server: bytes) -> None:
        """Have `socket` connect only to the owner of the key `server`."""
        socket.curve_serverkey = server
        socket.curve_publickey, socket.curve_secretkey = self.keys.own
        self._visitors[socket] = _Visitor(server)

    def close(self) -> None:
        """Close the socket. Sockets that it protects have to be closed before."""
        self._probe.close()
        self.socket.close()

    def answer(self) -> None:
        """Tell libzmq which connections to accept: a limited number a second, none with revoked keys."""
        for _ in range(HANDSHAKES_PER_S_MAX):
            try:
                asker, empty, version, number, _, address, _, *credentials = self.socket.recv_multipart(
                    zmq.DONTWAIT
                )
            except zmq.Again:
                return
            key, second = credentials[-1], int(time.monotonic())
            host = address.decode().removeprefix("::ffff:")
            self._handshakes = self._handshakes + 1 if second == self._second else 1
            self._second, status = second, b"200"
            if self._handshakes > HANDSHAKES_PER_S_MAX:
                status = b"300"
                self._count("handshakes", host, "too many connections a second")
            elif self.keys.rules.is_revoked(key):
                status = b"400"
                self._count("revoked", key.hex(), f"{host} was removed from the grid")
            self.socket.send_multipart((asker, empty, version, number, status, b"", key.hex().encode(), b""))

    # -- messages

    def is_keyed(self, route: Route) -> bool:
        """Return whether the connection has keys."""
        return self._listens if type(route) is bytes else route in self._visitors or type(route) is Tunnelled

    def greet(self, route: Route, part: zmq.Frame, message: Message) -> Message:
        """Check a message that says who is there, or that comes over a connection that is no link yet.

        Raises `RemoteProtocolError` if the owner of that key may not say it.
        """
        visitor = self._visitors.pop(route, None)
        if visitor is None:
            visitor = _Visitor(bytes.fromhex(str(part.get("User-Id"))))
            if type(route) is not Tunnelled:
                descriptor = int(part.get(zmq.SRCFD))
                visitor = _Visitor(visitor.key, descriptor, _find_peer(descriptor))
        self._visitors[route] = visitor
        if len(self._visitors) > CONNECTIONS_KNOWN_MAX:
            del self._visitors[next(one for one in self._visitors if isinstance(one, bytes | Tunnelled))]
        if isinstance(message, Credential):
            self.keys.rules.on_credential(visitor.key, message.certificate)
        if isinstance(message, Hello | Welcome):
            linked = self.linked.get(NodeId(message.node))
            # its certificate may have changed, or expired
            if linked is not None and linked.key == visitor.key:
                linked.allowed = self.keys.rules.list_allowed(visitor.key, int(time.time()))
        self._check(visitor.key, message)
        return (
            _drop_foreign_endpoints(message, visitor.key) if isinstance(message, Hello | Welcome) else message
        )

    def answer_question(self, route: Route, message: Message) -> Message | None:
        """Return the answer to a request to join or to be dialled back; None if it is not known yet."""
        visitor = self._visitors[route]
        if isinstance(message, JoinRequest):
            answer = self.keys.on_join(visitor.key, message)
            return ErrorReply(ErrorCode.DENIED, answer) if isinstance(answer, str) else answer
        if isinstance(message, ReachRequest) and isinstance(visitor.address, tuple):
            host = str(visitor.address[0]).removeprefix("::ffff:")
            is_reached = self._probe.accepts_connections(host, message.port)
            return None if is_reached is None else ReachReply(message.port, host, is_reached)
        return None

    def check(self, node: NodeId, message: Message, size: int) -> None:
        """Raise `RemoteProtocolError` if a linked node may not send that, or not so much. Takes 0.2 µs if it may."""
        linked = self.linked.get(node)
        if linked is None:  # over a connection without keys
            return
        linked.times += 1
        linked.size += size // PIECE_DISCOUNT if type(message) is DataPiece else size
        if linked.times > MESSAGES_PER_WINDOW_MAX or linked.size > BYTES_PER_WINDOW_MAX:
            now = time.monotonic_ns()
            if now - linked.began_ns < SECOND:
                self._count("flood", node, f"{node} says too much")
                raise RemoteProtocolError(ErrorCode.FULL, "too many messages a second")
            linked.times, linked.size, linked.began_ns = 0, 0, now
        if type(message) not in linked.allowed:
            self._check(linked.key, message)

    def _check(self, key: bytes, message: Message) -> None:
        if why := self.keys.rules.explain_denial(key, int(time.time()), message):
            self._count(
                "denied", key.hex() + type(message).__name__, f"{type(message).__name__} denied: {why}"
            )
            raise RemoteProtocolError(ErrorCode.DENIED, why)

    # -- links

    def link(self, node: NodeId, route: Route) -> bool:
        """Note that `node` is at the other end of a connection. Return whether that has keys."""
        visitor = self._visitors.get(route)
        if visitor is None:
            self.linked.pop(node, None)
            return False
        allowed = self.keys.rules.list_allowed(visitor.key, int(time.time()))
        self.linked[node] = _Linked(visitor.key, allowed)
        return True

    def forget(self, who: NodeId | Socket) -> None:
        """Forget a node whose link has ended, or a socket that is closed."""
        if isinstance(who, str):
            self.linked.pop(who, None)
        else:
            self._visitors.pop(who, None)

    def silence_revoked(self) -> list[NodeId]:
        """Take no more messages from machines that were removed. Return the nodes that were linked there."""
        nodes = [node for node, one in self.linked.items() if self.keys.rules.is_revoked(one.key)]
        for node in nodes:
            self.linked[node].allowed = frozenset()
        return nodes

    def cut_revoked(self) -> None:
        """Close the connections of machines that were removed."""
        for visitor in self._visitors.values():
            if visitor.descriptor >= 0 and self.keys.rules.is_revoked(visitor.key):
                _shut_down(visitor)

    def _count(self, what: str, who: str, line: str) -> None:
        """Count a refusal. Log each kind once for each source, up to a bound."""
        self.counts[what] += 1
        if what + who not in self._logged and len(self._logged) < DENIALS_LOGGED_MAX:
            self._logged.add(what + who)
            log.warning("%s", line)


def find_key(guard: Guard | None, endpoint: Endpoint, where: Endpoint) -> bytes:
    """Return the key to expect at `endpoint`, whose address is `where`; empty if the listener wants none.

    Raise `ValueError` if it is not known, if we have none to show, or if nobody on this machine listens there yet.
    """
    key, hosts = endpoints.parse(endpoint).key, guard.keys.hosts if guard is not None else {}
    if not key and endpoints.is_local(where):
        return guard.keys.own.public if guard is not None and wants_key(where) else b""
    key = key or hosts.get(endpoints.parse(endpoint).host) or hosts.get(endpoints.parse(where).host, b"")
    if guard is None or not key:
        raise ValueError("links beyond this machine need keys")
    return key


def _drop_foreign_endpoints(message: Hello | Welcome, key: bytes) -> Hello | Welcome:
    """Remove endpoints from a greeting that others cannot dial: those without the key of the sender."""
    try:
        listen = message.listen if endpoints.parse(message.listen).key == key else ""
    except ValueError:
        listen = ""
    return msgspec.structs.replace(message, listen=listen, publish="")


def _find_peer(descriptor: int) -> object:
    """Return the address at the other end of a socket; None if it is closed."""
    with suppress(OSError):
        connection = posix.socket(fileno=descriptor)
        try:
            return connection.getpeername()
        finally:
            connection.detach()
    return None


def _shut_down(visitor: _Visitor) -> None:
    """Shut a connection down that libzmq has accepted, which then closes it. By now its descriptor may be another's."""
    with suppress(OSError):
        connection = posix.socket(fileno=visitor.descriptor)
        try:
            if connection.getpeername() == visitor.address:
                connection.shutdown(posix.SHUT_RDWR)
        finally:
            connection.detach()
