"""Requests a path from every backend, to find those that are down."""

import asyncio
import time
from contextlib import closing
from string import punctuation
from urllib.parse import quote

from zlb.drivers.async_waits import wait_until
from zlb.gateway.proxy.backend_connection import BackendConnection
from zlb.gateway.proxy.responses import ResponseReader
from zlb.gateway.proxy.server import OUT_OF_FILES, Proxy
from zlb.protocols.gateway.backend import Backend, Readiness

CHECK_EVERY_S = 2.0
CHECK_TIMEOUT_S = 2.0
CHECKS_AT_ONCE = 100
"""With more servers than answer within `CHECK_EVERY_S`, each is asked less often."""


class HealthCheck:
    """A check on its own connection. `status` is None unless a response head has come."""

    def __init__(self) -> None:
        self.status: int | None = None
        self._is_over = asyncio.Event()

    async def run(self, proxy: Proxy, backend: Backend, path: str) -> None:
        """Ask once. Raise `OSError` without a connection."""
        host = backend.first_host_header or backend.address.removesuffix(":443" if backend.is_tls else ":80")
        deadline = proxy.loop.time() + CHECK_TIMEOUT_S
        async with asyncio.timeout_at(deadline):
            connection = await proxy.backend_connections.connect(backend)
        with closing(connection):
            connection.exchange = self
            fields = f"Host: {host}\r\nUser-Agent: zlb\r\nAccept: */*\r\nConnection: close\r\n"
            head = f"GET {quote(path, punctuation)} HTTP/1.1\r\n{fields}\r\n"
            connection.write(head.encode())
            await wait_until(self._is_over, deadline - proxy.loop.time())

    def on_response(self, reader: ResponseReader) -> None:
        if reader.response is not None:
            self.status = reader.response.status
            reader.response.body.clear()
            if reader.response.is_complete:
                self._is_over.set()

    def on_upload(self) -> None:
        """A check has no body."""

    def on_backend_failure(self, why: str) -> None:
        self._is_over.set()

    def on_backend_closed(self, connection: BackendConnection, is_reset: bool) -> None:
        self._is_over.set()


async def check_servers(proxy: Proxy, path: str, stopped: asyncio.Event) -> None:
    """Request `path` from every server every two seconds, until `stopped`. Status codes below 400 are good."""
    turns = asyncio.Semaphore(CHECKS_AT_ONCE)

    async def check(backend: Backend) -> None:
        attempt = HealthCheck()
        try:
            async with turns:
                await attempt.run(proxy, backend, path)
        except OSError as error:
            if error.errno in OUT_OF_FILES:
                proxy.report_lack_of_files()
                return
            may_be_busy = isinstance(error, TimeoutError) and not backend.is_down
            if not may_be_busy or backend.readiness is Readiness.UNCHECKED:
                proxy.report_unreachable(backend, error)
        else:
            backend.on_check_status(time.monotonic_ns(), attempt.status)
        backend.on_check(time.monotonic_ns(), attempt.status is not None and attempt.status < 400)

    while not stopped.is_set():
        pause = wait_until(stopped, CHECK_EVERY_S)
        await asyncio.gather(pause, *map(check, proxy.router.backends.values()))
