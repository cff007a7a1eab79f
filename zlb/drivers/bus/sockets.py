"""Creates and binds the ZeroMQ sockets of a bus, with the options and error messages that all of them share.

ZeroMQ's routing ids and heartbeats are not used. libzmq 4.3.5 aborts when a heartbeat meets a duplicate routing id or a
full queue.
"""

import zmq

from zlb.core import endpoints, limits
from zlb.core.errors import EndpointInUse, ExitCode, ZlbError
from zlb.core.ids import Endpoint
from zlb.drivers.bus.socket_poller import SocketPoller
from zlb.drivers.dns import resolve_now
from zlb.drivers.system.shell import quote
from zlb.drivers.system.sockets import can_limit_retransmission, choose_source_host, create_unix_socket
from zlb.drivers.system.tcp_buffers import choose_buffer_bytes

RECONNECT_MS = 100
RECONNECT_MS_MAX = 2_000
LINGER_MS = 300
"""How long a closing socket may still try to deliver a goodbye."""
KEEP_ALIVE_S = 10
"""An idle TCP connection is probed after this time, three times. ZeroMQ's own heartbeats are off: libzmq 4.3.5 aborts
if one is due on a connection that failed while its queue was full."""
DEAD_MS = 30_000
"""A connection on which sent data is not acknowledged for this long is cut."""


class PolledSockets:
    """The source of the sockets of one bus, which `poller` watches. See `open_socket` for `queue_max`."""

    def __init__(self, context: zmq.Context[zmq.Socket[bytes]], poller: SocketPoller, queue_max: int) -> None:
        self._context = context
        self.poller = poller
        self._queue_max = queue_max

    def open(self, kind: int) -> zmq.Socket[bytes]:
        socket = open_socket(self._context, kind, self._queue_max)
        self.watch(socket)
        return socket

    def open_router(self) -> zmq.Socket[bytes]:
        """Return a ROUTER that reports a message which it cannot send."""
        router = self.open(zmq.ROUTER)
        router.router_mandatory = 1
        return router

    def watch(self, socket: zmq.Socket[bytes]) -> None:
        if socket.type == zmq.DEALER:
            self.poller.register_link(socket, zmq.POLLIN)
        else:
            self.poller.register(socket, zmq.POLLIN)


def open_socket(context: zmq.Context[zmq.Socket[bytes]], kind: int, queue_max: int) -> zmq.Socket[bytes]:
    """Return a socket that queues at most `queue_max` messages for each connection."""
    socket = context.socket(kind)
    socket.linger = LINGER_MS
    socket.sndhwm, socket.rcvhwm = queue_max, limits.RECEIVE_QUEUE_MAX
    socket.maxmsgsize = limits.FRAME_BYTES_MAX
    socket.sndbuf, socket.rcvbuf = choose_buffer_bytes("wmem"), choose_buffer_bytes("rmem")
    socket.backlog = limits.BACKLOG
    socket.tcp_keepalive, socket.tcp_keepalive_cnt = 1, 3
    socket.tcp_keepalive_idle = socket.tcp_keepalive_intvl = KEEP_ALIVE_S
    socket.tcp_maxrt = DEAD_MS if can_limit_retransmission() else 0
    socket.reconnect_ivl, socket.reconnect_ivl_max = RECONNECT_MS, RECONNECT_MS_MAX
    return socket


def bind_socket(socket: zmq.Socket[bytes], endpoint: Endpoint) -> Endpoint:
    """Bind a valid endpoint, and return the one really bound, without a key. Raises `ZlbError` (BIND)."""
    parts = endpoints.parse(endpoint)
    if parts.transport == "ipc" and _is_served(parts.address):  # libzmq would take the path over silently
        raise ZlbError(f"{endpoint} is in use: another process listens there", ExitCode.BIND)
    where = resolve_now(Endpoint(endpoints.shown(endpoint)))
    if where is None:
        raise ZlbError(f"cannot listen on {endpoint}: {parts.host} is unknown", ExitCode.BIND)
    socket.ipv6 = "[" in where or parts.host == "*"  # * is both; 127.0.0.1 is no IPv6 address
    try:
        socket.bind(where)
    except zmq.ZMQError as error:
        if error.errno == zmq.EADDRINUSE:
            text = f"{endpoint} is in use, perhaps by another zlb process such as zlb peer or zlb grid create"
            if parts.transport == "tcp":
                text += "; for any free port write " + quote(f"tcp://{parts.host}:*")
            raise EndpointInUse(text, endpoint) from None
        raise ZlbError(f"cannot listen on {endpoint}: {error.strerror}", ExitCode.BIND) from None
    return Endpoint(socket.getsockopt_string(zmq.LAST_ENDPOINT))


def add_source(where: str) -> str:
    """Return what to pass to `connect` for a resolved endpoint without a key, so that no redial reaches itself."""
    host, _, port = where.removeprefix("tcp://").rpartition(":")
    source = choose_source_host(host, int(port)) if port.isdecimal() else ""
    return f"tcp://{source}:0;{host}:{port}" if source else where


def _is_served(path: str) -> bool:
    with create_unix_socket() as probe:
        return probe.connect_ex(path) == 0
