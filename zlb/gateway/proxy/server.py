"""Holds what the connections of a gateway share."""

from __future__ import annotations

import asyncio
import ssl
from collections.abc import Callable, Sequence
from time import monotonic_ns
from typing import Protocol

from zlb.core.complaint import Complaint
from zlb.core.limits import DESCRIPTORS_RESERVED
from zlb.drivers.system.file_descriptors import read_limit
from zlb.gateway.access_log import Log
from zlb.gateway.proxy.backend_connection import BackendConnections
from zlb.gateway.proxy.forwarding import Network
from zlb.gateway.proxy.sessions import Sticky
from zlb.gateway.queue_driver import QueueDriver
from zlb.gateway.status import AnswerCounts
from zlb.protocols.gateway.router import Router

DRAIN_POLL_S = 0.05


class WatchedConnection(Protocol):
    """A client's connection or a tunnel, which the proxy times out and drains."""

    def expire(self, now: int) -> None: ...

    def abort(self) -> None: ...


class Proxy:
    """An HTTP proxy in front of the backends of `router`. It has to be created in its event loop.

    Each of `logs` gets every answered request. The `X-Forwarded-*` headers of `trusted_proxies` are believed.
    """

    def __init__(
        self,
        router: Router,
        queue: QueueDriver,
        logs: Sequence[Log],
        sticky: Sticky,
        idle_timeout_ns: int,
        trusted_proxies: Sequence[Network],
        complain: Callable[[str], None],
    ) -> None:
        self.loop = asyncio.get_running_loop()
        self.router = router
        self.queue = queue
        self.logs = logs
        self.sticky = sticky
        self.is_sticky = sticky is not Sticky.NO
        self.idle_timeout_ns = idle_timeout_ns
        self.trusted_proxies = trusted_proxies
        self.counts = AnswerCounts()
        self.connections: set[WatchedConnection] = set()
        self.backend_connections = BackendConnections()
        self.is_draining = False
        self._complain = complain
        self._complain_of_files = Complaint(complain)
        self._tls_complaints: dict[str, Complaint] = {}
        limit = read_limit()
        self._descriptors_max = limit - min(DESCRIPTORS_RESERVED, limit // 4)

    def admit(self, connection: WatchedConnection, transport: asyncio.BaseTransport) -> None:
        """Watch a connection, and warn if descriptors run out: uvloop would then drop clients without an error."""
        self.connections.add(connection)
        accepted = transport.get_extra_info("socket")
        if (
            accepted is not None and accepted.fileno() >= self._descriptors_max
        ):  # each gets the lowest free number
            self.report_lack_of_files()

    def report_lack_of_files(self) -> None:
        self._complain_of_files("too many connections: this process may not open more files; raise ulimit -n")

    def report_tls_error(self, address: str, error: ssl.SSLError) -> None:
        why = getattr(error, "verify_message", None) or error.reason or str(error)
        complain = self._tls_complaints.setdefault(address, Complaint(self._complain))
        complain(f"no TLS connection with {address}: {why}")

    def expire(self) -> None:
        """Enforce all timeouts."""
        now = monotonic_ns()
        for connection in list(self.connections):
            connection.expire(now)
        self.backend_connections.expire(now)

    async def drain(self, timeout_s: float) -> None:
        """Close each connection after its current request, and abort those that are left after `timeout_s`."""
        self.is_draining = True
        deadline = self.loop.time() + timeout_s
        while self.connections and self.loop.time() < deadline:
            self.expire()
            await asyncio.sleep(DRAIN_POLL_S)
        for connection in list(self.connections):
            connection.abort()
        self.backend_connections.expire(monotonic_ns(), idle_ns=0)
