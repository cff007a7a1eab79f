"""Holds what the connections of a gateway share."""

import asyncio
import errno
import ssl
from collections.abc import Callable, Sequence
from time import monotonic_ns
from typing import Protocol
from weakref import WeakSet

from zlb.core import humanize
from zlb.core.complaint import Complaint
from zlb.core.limits import DESCRIPTORS_RESERVED
from zlb.drivers.system.file_descriptors import read_limit
from zlb.gateway.access_log import Log
from zlb.gateway.proxy.backend_connection import BackendConnections
from zlb.gateway.proxy.forwarding import Network
from zlb.gateway.proxy.models import BodyBudget
from zlb.gateway.proxy.sessions import Sticky
from zlb.gateway.queue_driver import QueueDriver
from zlb.gateway.status import AnswerCounts
from zlb.protocols.gateway.backend import Backend
from zlb.protocols.gateway.router import Route, Router
from zlb.protocols.gateway.settings import RequestMatch
from zlb.protocols.gateway.verdicts import Verdict

DRAIN_POLL_S = 0.05
GREETING_S = 3.0
"""While the gateway shuts down, how long a new client has for its TLS handshake, and for its first request."""
OUT_OF_FILES = errno.EMFILE, errno.ENFILE


class WatchedConnection(Protocol):
    """A client's connection, a tunnel or an abandoned request, which the proxy times out and drains."""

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
        """What a drain waits for: clients, WebSocket tunnels and abandoned requests. Each removes itself when it
        ends."""
        self.arriving: WeakSet[WatchedConnection] = WeakSet()
        """Clients in their TLS handshake. Nobody is told if one fails."""
        self.slotless_probes: set[RequestMatch] = set()
        """The pools in which a client's health probe is under way without a slot."""
        self.body_budget = BodyBudget()
        self.backend_connections = BackendConnections()
        self.is_draining = False
        self._complain = complain
        self._complain_of_files = Complaint(complain)
        self._backend_complaints: dict[str, Complaint] = {}
        limit = read_limit()
        self._descriptors_max = limit - min(DESCRIPTORS_RESERVED, limit // 4)

    def admit(self, connection: WatchedConnection, transport: asyncio.BaseTransport) -> None:
        """Watch a connection, and warn if descriptors run out: uvloop would then drop clients without an error."""
        self.connections.add(connection)
        self.arriving.discard(connection)
        accepted = transport.get_extra_info("socket")
        if (
            accepted is not None and accepted.fileno() >= self._descriptors_max
        ):  # each gets the lowest free number
            self.report_lack_of_files()

    def report_lack_of_files(self) -> None:
        self._complain_of_files("too many connections: this process may not open more files; raise ulimit -n")

    def report_unreachable(self, backend: Backend, error: OSError) -> None:
        """Log each new reason. Queued requests wait for the backend, unless it runs and its TLS is wrong."""
        complain = self._backend_complaints.setdefault(backend.address, Complaint(self._complain))
        if isinstance(error, ssl.SSLError):
            backend.on_check_status(monotonic_ns(), None)
            why = getattr(error, "verify_message", None) or error.reason or str(error)
            complain(f"no TLS connection with {backend.address}: {why}")
        else:
            backend.on_unreachable(monotonic_ns())
            complain(f"cannot connect to {backend.address}: {error.strerror or str(error) or 'no answer'}")

    def end_route(self, now: int, route: Route, verdict: Verdict | None, stalled_ns: int = 0) -> None:
        """End an attempt at a backend, and pass its slot on."""
        self.router.end(now, route, verdict, stalled_ns)
        if self.router.limits_digest:
            self.queue.core.note_change()
            self.queue.schedule()

    def expire(self) -> None:
        """Enforce all timeouts."""
        now = monotonic_ns()
        for connection in list(self.connections):
            connection.expire(now)
        self.backend_connections.expire(now)

    async def drain(self, timeout_s: float) -> None:
        """Close each connection after its current request, and abort those that are left after `timeout_s`."""
        self.is_draining = True
        began = self.loop.time()
        while (waited_s := self.loop.time() - began) < timeout_s:
            if not self.connections and (not self.arriving or waited_s > GREETING_S):
                break
            self.expire()
            await asyncio.sleep(DRAIN_POLL_S)
        if self.connections:
            self._complain(
                f"--drain-timeout is over: aborting {humanize.count(len(self.connections), 'connection')}"
            )
        for connection in list(self.connections):
            connection.abort()
        self.backend_connections.expire(monotonic_ns(), idle_ns=0)
