"""Opens connections with backends, and keeps them for further requests."""

import asyncio
import socket
import ssl
from collections import defaultdict, deque
from contextlib import suppress
from functools import cached_property
from typing import Protocol
from weakref import WeakKeyDictionary

from zlb.core import endpoints
from zlb.core.limits import SECOND
from zlb.drivers.tls import make_client_context
from zlb.gateway.proxy.addresses import HostAddresses
from zlb.gateway.proxy.connection import READ_BYTES, ProxyConnection
from zlb.gateway.proxy.messages import MalformedMessage
from zlb.gateway.proxy.responses import ResponseReader
from zlb.protocols.gateway.backend import Backend

CONNECT_S = 2.0
"""An address that takes no connection for this long has failed."""
IDLE_NS = 15 * SECOND
"""A connection without a request for longer is not used again: the backend may be about to close it."""
FRESH_NS = SECOND
"""A request that cannot be repeated gets no connection that was idle for longer: some servers close them after 2 s,
many after 5 s, perhaps while the request is on its way."""


class ResponseReceiver(Protocol):
    """The exchange that uses a connection."""

    def on_response(self, reader: ResponseReader) -> None: ...

    def on_upload(self) -> None: ...

    def on_backend_failure(self, why: str) -> None: ...

    def on_backend_closed(self, connection: BackendConnection, is_reset: bool) -> None: ...


class BackendConnection(ProxyConnection):
    """A connection with a backend. It belongs to one exchange at a time, and closes if it gets bytes without one."""

    def __init__(self, is_tls: bool) -> None:
        super().__init__()
        self.is_tls = is_tls
        self.exchange: ResponseReceiver | None = None
        """The receiver of the response. An `HttpExchange`, `HealthCheck` or `AbandonedRequest` enters itself here."""
        self.idle_since = 0
        """When its last response ended; 0 during its first exchange."""
        self.is_open = True
        self.has_login = False
        """Whether it has carried credentials that authenticate the connection. No other client may then use it.
        `HttpExchange` sets it when it sends such a request."""
        self._unparsed = b""
        self._loop = asyncio.get_running_loop()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        super().connection_made(transport)
        self.reader = ResponseReader()
        self._socket = transport.get_extra_info("socket")

    def data_received(self, data: bytes) -> None:
        if self.exchange is None:
            self.close()
            return
        self._unparsed += data
        if len(self._unparsed) > READ_BYTES:
            self._take_input()
        else:
            self._loop.call_soon(self._take_input)

    def _take_input(self) -> None:
        data = self._unparsed
        self._unparsed = b""
        if not data or self.exchange is None:
            return
        try:
            self.reader.feed(data)
        except MalformedMessage as error:
            self.exchange.on_backend_failure(f"the server's response is malformed: {error}")
        else:
            self.exchange.on_response(self.reader)

    def eof_received(self) -> bool:
        """A write that fails consumes the socket's reset, so a read sees EOF. libuv reports that write a turn later."""
        if not self.is_tls and self.transport.get_write_buffer_size():
            self.is_open = False
            self._loop.call_soon(self._confirm_eof)
            return True
        self._on_end(None)  # the transport would first try to send the rest of an upload
        return False

    def _confirm_eof(self) -> None:
        if not self.transport.is_closing():  # else `connection_lost` follows
            self._on_end(None)
            self.transport.close()

    def connection_lost(self, exc: Exception | None) -> None:
        self._on_end(exc)
        self.reader.close()

    def _on_end(self, exc: Exception | None) -> None:
        self.is_open = False
        self._unparsed += self.read_undelivered()
        self._take_input()
        if isinstance(exc, ConnectionError) and not self.is_tls:
            with suppress(OSError):  # reading may end with an error where nothing is left
                self._rescue_response()
                if isinstance(exc, BrokenPipeError):  # how Linux reports a reset that follows EOF
                    exc = None
        if self.exchange is not None:
            self.exchange.on_backend_closed(self, is_reset=exc is not None)

    def _rescue_response(self) -> None:
        """Read a response that came just before the connection broke.

        A server that refuses an upload often closes without reading it, which resets the connection. If our next write
        notices that first, the event loop closes the socket with the response unread.
        """
        with self._socket.dup() as rest:
            rest.setblocking(False)
            while self.exchange is not None and (data := rest.recv(READ_BYTES)):
                self._unparsed = data
                self._take_input()

    def on_congestion_change(self) -> None:
        if self.exchange is not None and not self.is_congested:
            self.exchange.on_upload()

    def half_close(self) -> None:
        """Send EOF, and go on reading. TLS transports cannot, so it is done below them."""
        if not self.is_open or self.transport.is_closing():
            return
        with suppress(OSError):  # it has ended, which `connection_lost` reports
            if self.transport.can_write_eof():
                self.transport.write_eof()
            else:
                with self._socket.dup() as duplicate:
                    duplicate.shutdown(socket.SHUT_WR)

    def close(self) -> None:
        """Close at once, so that the backend can stop working on a request."""
        self.exchange = None
        self.is_open = False
        self.abort_transport()


Logins = dict[Backend, BackendConnection]
"""The idle connections on which one client has logged in. They last as long as its own connection."""


class BackendConnections:
    """The pool of idle connections."""

    def __init__(self) -> None:
        self._idle: dict[Backend, deque[BackendConnection]] = defaultdict(deque)
        """The one that was used last is at the right."""
        self._addresses: WeakKeyDictionary[Backend, HostAddresses] = WeakKeyDictionary()

    @cached_property
    def tls(self) -> ssl.SSLContext:
        """Verifies the name and certificate of a backend against the system's store."""
        context = make_client_context()
        context.set_alpn_protocols(["http/1.1"])
        return context

    async def connect(self, backend: Backend) -> BackendConnection:
        """Return a new connection with any of its addresses. Raise `OSError`, also for timeouts and TLS errors."""
        host, port = endpoints.split_address(backend.address)
        addresses = self._addresses.setdefault(backend, HostAddresses(host))
        loop = asyncio.get_running_loop()
        tls, name = (self.tls, host) if backend.is_tls else (None, None)

        async def dial(address: str) -> BackendConnection:
            connection = BackendConnection(tls is not None)
            try:
                async with asyncio.timeout(CONNECT_S):
                    await loop.create_connection(
                        lambda: connection, address, port, ssl=tls, server_hostname=name
                    )
                if not connection.is_open:
                    raise ConnectionResetError("it has closed the connection at once")
            except OSError, asyncio.CancelledError:
                addresses.failed_at[address] = loop.time()
                raise
            backend.on_connected()
            return connection

        *others, last = await addresses.find()
        for address in others:
            with suppress(OSError):  # the last one's error is reported
                return await dial(address)
        return await dial(last)

    def take(
        self, now: int, backend: Backend, is_repeatable: bool, logins: Logins
    ) -> BackendConnection | None:
        """Return the client's own connection, or an idle one that is recent enough for such a request."""
        if logins and (own := logins.pop(backend, None)):
            if own.is_open and own.is_tls == backend.is_tls:
                return own
            own.close()
        idle = self._idle[backend]
        oldest = now - (IDLE_NS if is_repeatable else FRESH_NS)
        while idle and idle[-1].idle_since > oldest:
            connection = idle.pop()
            if (
                connection.is_open and connection.is_tls == backend.is_tls
            ):  # the list may have changed its scheme
                return connection
            connection.close()
        return None

    def keep(self, now: int, backend: Backend, connection: BackendConnection, logins: Logins) -> None:
        """Keep a connection for any client, or else among the `logins` of its own."""
        connection.exchange = None
        connection.idle_since = now
        if not connection.is_reading:
            connection.set_reading(True)
        if connection.has_login:
            logins[backend] = connection
        else:
            self._idle[backend].append(connection)

    def expire(self, now: int, idle_ns: int = IDLE_NS) -> None:
        for backend, idle in list(self._idle.items()):
            while idle and idle[0].idle_since <= now - idle_ns:
                idle.popleft().close()
            if not idle:
                del self._idle[backend]
