"""Asks peers one question over links with keys, without a node: to join a grid, renew, or spread a revocation."""

import sys
import time
from collections.abc import Callable, Collection
from contextlib import suppress

import zmq

from zlb.core import endpoints
from zlb.core.errors import ErrorCode, RemoteProtocolError
from zlb.core.ids import Endpoint
from zlb.core.limits import MESSAGE_BYTES_MAX
from zlb.core.message import Message
from zlb.drivers.bus.green_poller import make_poller
from zlb.drivers.bus.link_setup import WATCHES_MAX, Setup, SetupWatch, await_setups
from zlb.drivers.bus.sockets import add_source
from zlb.drivers.curve import CurveKey
from zlb.drivers.dns import resolve_now
from zlb.protocols.membership.certificate_authority import REMOVED
from zlb.wire import codec
from zlb.wire.membership_messages import Credential, SignedByGrid
from zlb.wire.messages import ErrorReply, KeepAlive

REFUSED = ErrorReply(ErrorCode.DENIED, REMOVED)
LAST_MESSAGE_MS = 200
"""How long the message `last` may take to leave."""
BUSY_S = 3.0
"""How long a node that has accepted a connection may take to show its certificate."""
REPEAT_S = 1.0
"""The time after which a question is repeated, as it or its answer may be lost."""


def _open_dealer(
    context: zmq.Context[zmq.Socket[bytes]], curve: CurveKey, peer: Endpoint, where: Endpoint
) -> zmq.Socket[bytes]:
    socket = context.socket(zmq.DEALER)
    socket.linger, socket.maxmsgsize, socket.ipv6 = 0, MESSAGE_BYTES_MAX, "[" in where
    socket.curve_serverkey = endpoints.parse(peer).key
    socket.curve_publickey, socket.curve_secretkey = curve
    return socket


def proves_key(curve: CurveKey, peer: Endpoint, patience_s: float) -> bool:
    """Return whether a node of any kind completes a handshake with the endpoint's key. Raise `OSError`."""
    where = resolve_now(Endpoint(endpoints.shown(peer)))
    if where is None:
        return False
    try:
        with zmq.Context() as context, _open_dealer(context, curve, peer, where) as socket:
            with socket.get_monitor_socket(zmq.EVENT_HANDSHAKE_SUCCEEDED | zmq.EVENT_DISCONNECTED) as monitor:
                socket.connect(add_source(where))
                event = monitor.recv()[:2] if monitor.poll(int(1_000 * patience_s)) else b""
                socket.disable_monitor()
            return int.from_bytes(event, sys.byteorder) == zmq.EVENT_HANDSHAKE_SUCCEEDED
    except zmq.ZMQError as error:
        raise OSError(error.errno, error.strerror) from None


def fetch_certificate(
    curve: CurveKey, own: SignedByGrid | None, node: Endpoint
) -> tuple[Setup, SignedByGrid | None]:
    """Return how the handshake with a node of any kind ends, and the certificate that it shows.

    Nodes answer a KEEP_ALIVE without a link with an error, and show their certificate first. They log nothing.
    """
    where = resolve_now(Endpoint(endpoints.shown(node)))
    if where is None:
        return Setup.CLOSED_PORT, None
    with zmq.Context() as context, _open_dealer(context, curve, node, where) as socket:
        watch = SetupWatch(socket)
        socket.connect(add_source(where))
        with suppress(zmq.Again):  # it has refused our key already
            for message in (*([Credential(own)] if own else []), KeepAlive()):
                socket.send(codec.encode_keyed(message), zmq.DONTWAIT)
        await_setups([watch], BUSY_S)
        if watch.state is Setup.DONE and socket.poll(int(1_000 * BUSY_S)):
            with suppress(RemoteProtocolError):
                if isinstance(answer := codec.decode(socket.recv()), Credential):
                    return watch.state, answer.certificate
        return watch.state, None


def call_peers(
    curve: CurveKey,
    peers: Collection[Endpoint],
    question: Collection[Message],
    answers: tuple[type[Message], ...],
    patience_s: float,
    is_one_enough: bool = False,
    on_other: Callable[[Message], None] = lambda message: None,
    last: Message | None = None,
    find_detour: Callable[[Endpoint], Endpoint | None] = lambda peer: None,
) -> dict[Endpoint, Message]:
    """Send all messages of `question` to all `peers`. Return the first answer of each whose type is in `answers`.

    Return when all have answered, or with `is_one_enough` the first, and at the latest `patience_s` after the first
    handshake. Messages that are no answers go to `on_other`. Those who have answered are sent `last` at the end.
    """
    context: zmq.Context[zmq.Socket[bytes]] = zmq.Context()
    poller, sockets = make_poller(), dict[zmq.Socket[bytes], Endpoint]()
    watches: list[SetupWatch] = []
    for peer in peers:
        where = find_detour(peer) or resolve_now(Endpoint(endpoints.shown(peer)))
        if where is None:
            continue
        socket = _open_dealer(context, curve, peer, where)
        if len(watches) < WATCHES_MAX:
            watches.append(SetupWatch(socket))
        socket.connect(add_source(where))
        poller.register(socket, zmq.POLLIN)
        sockets[socket] = peer
    began = time.monotonic()  # after DNS, which may take longer than `patience_s`
    if await_setups(watches):
        began = time.monotonic()
    found: dict[Endpoint, Message] = {}
    by, repeat_at = began + patience_s, 0.0
    wanted = min(len(sockets), 1) if is_one_enough else len(sockets)
    while len(found) < wanted and (now := time.monotonic()) < by:
        if now >= repeat_at:
            repeat_at = now + REPEAT_S
            for socket, peer in sockets.items():
                try:
                    for message in question if peer not in found else ():
                        socket.send(codec.encode_keyed(message), zmq.DONTWAIT)
                except zmq.Again:  # libzmq does not dial again who has refused our key
                    if isinstance(REFUSED, answers):
                        found[peer] = REFUSED
        for socket, _ in poller.poll(int(1_000 * min(repeat_at - now, by - now)) + 1):
            try:
                message = codec.decode(socket.recv())
            except RemoteProtocolError:
                continue
            if isinstance(message, answers):
                found.setdefault(sockets[socket], message)
            else:
                on_other(message)
    for socket, peer in sockets.items():
        if last is not None and peer in found:
            socket.linger = LAST_MESSAGE_MS
            with suppress(zmq.Again):  # it has refused our key
                socket.send(codec.encode_keyed(last), zmq.DONTWAIT)
    context.destroy()
    return found
