"""Opens connections with backends, and keeps them for further requests."""

from __future__ import annotations

import asyncio
import ssl
from collections import defaultdict, deque
from contextlib import suppress
from functools import cached_property
from typing import Protocol

from zlb.core import endpoints
from zlb.core.limits import SECOND
from zlb.gateway.proxy.connection import ProxyConnection
from zlb.gateway.proxy.messages import MalformedMessage
from zlb.gateway.proxy.responses import ResponseReader
from zlb.protocols.gateway.backend import Backend

CONNECT_S = 2.0
"""A backend that takes no connection for this long has failed."""
IDLE_NS = 15 * SECOND
"""A connection without a request for longer is not used again: the backend may be about to close it."""
FRESH_NS = SECOND
"""A request that cannot be repeated gets no connection that was idle for longer: some servers close them after 2 s,
many after 5 s, perhaps while the request is on its way."""
READ_BYTES = 1 << 16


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
        self.reader = ResponseReader()
        self.exchange: ResponseReceiver | None = None
        self.idle_since = 0
        """When its last response ended; 0 during its first exchange."""
        self.is_open = True
        self._unparsed = b""
        self._loop = asyncio.get_running_loop()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        super().connection_made(transport)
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
        except MalformedMessage:
            self.exchange.on_backend_failure("the server's response is malformed")
        else:
            self.exchange.on_response(self.reader)

    def eof_received(self) -> None:
        self.connection_lost(None)  # the transport would first try to send the rest of an upload

    def connection_lost(self, exc: Exception | None) -> None:
        self.is_open = False
        self._take_input()
        if isinstance(exc, ConnectionError) and not self.is_tls:
            self._rescue_response()
        if self.exchange is not None:
            self.exchange.on_backend_closed(self, is_reset=exc is not None)

    def _rescue_response(self) -> None:
        """Read a response that came just before the connection broke.

        A server that refuses an upload often closes without reading it, which resets the connection. If our next write
        notices that first, the event loop closes the socket with the response unread.
        """
        with (
            suppress(OSError),
            self._socket.dup() as rest,
        ):  # reading ends with an error where nothing is left
            rest.setblocking(False)
            while self.exchange is not None and (data := rest.recv(READ_BYTES)):
                self._unparsed = data
                self._take_input()

    def on_congestion_change(self) -> None:
        if self.exchange is not None and not self.is_congested:
            self.exchange.on_upload()

    def close(self) -> None:
        """Close at once, so that the backend can stop working on a request."""
        self.exchange = None
        self.is_open = False
        self.transport.abort()


class BackendConnections:
    """The pool of idle connections."""

    def __init__(self) -> None:
        self._idle: dict[Backend, deque[BackendConnection]] = defaultdict(deque)
        """The one that was used last is at the right."""

    @cached_property
    def tls(self) -> ssl.SSLContext:
        """Verifies the name and certificate of a backend against the system's store."""
        context = ssl.create_default_context()
        context.set_alpn_protocols(["http/1.1"])
        return context

    async def connect(self, backend: Backend) -> BackendConnection:
        """Return a new connection. Raise `OSError`, which includes timeouts and TLS errors, or `UnicodeError`."""
        connection = BackendConnection(backend.is_tls)
        host, port = endpoints.split_address(backend.address)
        tls = self.tls if backend.is_tls else None
        async with asyncio.timeout(CONNECT_S):
            await asyncio.get_running_loop().create_connection(lambda: connection, host, port, ssl=tls)
        return connection

    def take(self, now: int, backend: Backend, is_repeatable: bool) -> BackendConnection | None:
        """Return an idle connection that is recent enough for such a request."""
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

    def keep(self, now: int, backend: Backend, connection: BackendConnection) -> None:
        connection.exchange = None
        connection.idle_since = now
        if not connection.is_reading:
            connection.set_reading(True)
        self._idle[backend].append(connection)

    def expire(self, now: int, idle_ns: int = IDLE_NS) -> None:
        for backend, idle in list(self._idle.items()):
            while idle and idle[0].idle_since <= now - idle_ns:
                idle.popleft().close()
            if not idle:
                del self._idle[backend]
