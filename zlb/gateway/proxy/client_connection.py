"""Serves the requests of one client's connection, one after the other."""

import asyncio
import socket
import struct
from contextlib import suppress
from enum import Enum, auto
from time import monotonic_ns

from zlb.core.limits import GATEWAY_BUFFER_BYTES_MAX, SECOND
from zlb.drivers.system.sockets import has_hung_up
from zlb.gateway.proxy.backend_connection import Logins
from zlb.gateway.proxy.connection import ProxyConnection
from zlb.gateway.proxy.exchange import HttpExchange
from zlb.gateway.proxy.forwarding import Origin
from zlb.gateway.proxy.requests import RequestReader
from zlb.gateway.proxy.server import GREETING_S, Proxy

IDLE_NS = 75 * SECOND
"""How long a connection may take to send a whole request head, or to close."""
TLS_LINGER_S = 5.0
"""TLS connections cannot be half-closed, so one whose client is still sending is closed after this time."""
DRAINING_IDLE_NS = SECOND // 2
"""`IDLE_NS` while the gateway shuts down. A busy client's next request may already be on its way."""


class ClientState(Enum):
    """What happens to a client's input."""

    SERVING = auto()
    """It is parsed. The first request has an exchange, or gets one when the client has read the last response."""
    SKIPPING = auto()
    """The first request was answered early, and the rest of its body is dropped."""
    CLOSING = auto()
    """It is all dropped, and no further response follows."""


SERVING, SKIPPING, CLOSING = ClientState  # looking a member up in its class is slow


class ClientConnection(ProxyConnection):
    """A client's connection. It has at most one exchange, so responses keep the order of their requests."""

    origin: Origin

    def __init__(self, proxy: Proxy) -> None:
        super().__init__()
        self._proxy = proxy
        self._reader = RequestReader()
        self._unparsed = b""
        """Input of this pass of the event loop, or behind a request which is still being answered."""
        self._state = SERVING
        self._exchange: HttpExchange | None = None
        self._idle_since = self._accepted_at = monotonic_ns()
        self.logins: Logins = {}
        proxy.arriving.add(self)

    # -- called by the transport

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        super().connection_made(transport)
        remote = transport.get_extra_info("peername")
        is_tls = transport.get_extra_info("sslcontext") is not None
        self.origin = Origin(remote[0] if remote else "", "https" if is_tls else "http")
        self._proxy.admit(self, transport)

    def data_received(self, data: bytes) -> None:
        if self._state is CLOSING:
            return
        self._unparsed += data
        if len(self._unparsed) > GATEWAY_BUFFER_BYTES_MAX:
            self._take_input()
        else:
            self._proxy.loop.call_soon(self._take_input)

    def _take_input(self) -> None:
        """Parse what can be parsed, and start or feed the exchange of the first request."""
        if self._state is CLOSING:
            return
        self._unparsed = self._reader.feed(self._unparsed)
        requests = self._reader.requests
        if self._exchange is not None:
            self._exchange.on_upload()
        elif self._state is SKIPPING:
            self._skip_upload()
        elif requests and not self.is_congested:
            self._exchange = HttpExchange(self._proxy, self, requests[0])
            self._exchange.dispatch()
        has_upload = requests and requests[0].body
        if self._unparsed or not self.is_reading or has_upload:
            self.limit_input()

    def eof_received(self) -> None:
        """A client that half-closes counts as gone: TCP does not tell the two apart."""
        self._take_input()
        self._abandon()

    def connection_lost(self, exc: Exception | None) -> None:
        self._abandon()
        self._release()

    def on_congestion_change(self) -> None:
        if self._exchange is not None:
            self._exchange.on_client_congestion()
        elif not self.is_congested:
            self._continue_soon()

    # -- called by the exchange

    def limit_input(self) -> None:
        """Read only while little input waits. Reading at all is what notices a client that leaves the queue."""
        waiting = len(self._unparsed)
        if self._reader.requests:
            waiting += sum(map(len, self._reader.requests[0].body))
        self.set_reading(waiting <= GATEWAY_BUFFER_BYTES_MAX or self._state is CLOSING)

    def has_left(self) -> bool:
        """Return whether a close waits behind input that has not been read."""
        accepted = None if self.transport.is_closing() else self.transport.get_extra_info("socket")
        return accepted is None or accepted.fileno() < 0 or has_hung_up(accepted.fileno())

    def end_response(self, now: int, rest: bytes, keep_alive: bool) -> None:
        """Write the rest of a response, and go on with the next request."""
        if self._state is CLOSING:
            return
        self.write(rest)
        self._exchange = None
        self._idle_since = now
        requests = self._reader.requests
        if not keep_alive:
            self._close()
        elif not requests[0].is_complete:
            self._state = SKIPPING
            self._continue_soon()
        else:
            requests.popleft()
            if requests or self._unparsed or not self.is_reading:
                self._continue_soon()

    def reset(self) -> None:
        """End the connection at once and with RST, which no client can take for the end of a body."""
        self._exchange = None
        self._state = CLOSING
        if not self.transport.is_closing():
            no_linger = struct.pack("ii", 1, 0)
            with suppress(OSError):  # the client has reset it first
                self.transport.get_extra_info("socket").setsockopt(
                    socket.SOL_SOCKET, socket.SO_LINGER, no_linger
                )
        self.abort_transport()

    def hand_over(self) -> bytes:
        """Leave the transport to a tunnel. Return the bytes that followed the handshake."""
        self._exchange = None
        self._state = CLOSING
        self._release()
        self.set_reading(True)
        return self._unparsed

    # -- called by the proxy

    def expire(self, now: int) -> None:
        idle_ns = now - self._idle_since
        if self._exchange is not None:
            self._exchange.expire(now)
        elif self._state is CLOSING:
            if idle_ns >= IDLE_NS:
                self.reset()
        elif idle_ns >= self._find_patience_ns():
            self._idle_since = now
            self._close()

    def abort(self) -> None:
        self._abandon()
        self.reset()

    def _find_patience_ns(self) -> float:
        if not self._proxy.is_draining:
            return IDLE_NS
        return GREETING_S * SECOND if self._idle_since == self._accepted_at else DRAINING_IDLE_NS

    def _release(self) -> None:
        if self in self._proxy.connections:
            self._proxy.connections.remove(self)
            self._reader.close()
            for connection in self.logins.values():
                connection.close()

    def _continue_soon(self) -> None:
        """Take up the waiting input in a later callback, or each pipelined request would deepen the stack."""
        self._proxy.loop.call_soon(self._take_input)

    def _skip_upload(self) -> None:
        request = self._reader.requests[0]
        request.body.clear()
        if request.is_complete or request.error:
            self._state = SERVING
            self.end_response(monotonic_ns(), b"", keep_alive=request.error is None)

    def _abandon(self) -> None:
        self._state = CLOSING
        exchange, self._exchange = self._exchange, None
        if exchange is not None:
            self._idle_since = monotonic_ns()
            exchange.on_client_left()

    def _close(self) -> None:
        """Close after the output is sent.

        Input that arrives at a closed socket causes a reset, which can destroy the response. So if more is likely to
        come, it is read and dropped until the client closes.
        """
        self._state = CLOSING
        requests = self._reader.requests
        is_sending = (
            len(requests) > 1 or self._unparsed or any(not request.is_complete for request in requests)
        )
        if self.transport.is_closing():
            return
        self.set_reading(True)
        if not is_sending:
            self.transport.close()
        elif self.transport.can_write_eof():
            with suppress(OSError):  # the client has reset it, which `connection_lost` reports
                self.transport.write_eof()
        else:
            self._proxy.loop.call_later(TLS_LINGER_S, self.transport.close)
