"""Requests a path from every backend, to find those that are down."""

from __future__ import annotations

import asyncio
import ssl
import time

from aiohttp import ClientError, ClientSession, ClientTimeout, DummyCookieJar, TCPConnector
from yarl import URL

from zlb.core.limits import GATEWAY_HEADER_BYTES_MAX
from zlb.drivers.async_waits import wait_until
from zlb.gateway.proxy.server import Proxy
from zlb.protocols.gateway.backend import Backend

CHECK_EVERY_S = 2.0
CHECK_TIMEOUT_S = 2.0
CHECKS_AT_ONCE = 100
"""With more servers than answer within `CHECK_EVERY_S`, each is asked less often."""


async def check_servers(proxy: Proxy, path: str, stopped: asyncio.Event) -> None:
    """Request `path` from every server every two seconds, until `stopped`. Status codes below 400 are good."""
    turns = asyncio.Semaphore(CHECKS_AT_ONCE)
    session = ClientSession(
        connector=TCPConnector(limit=0),
        cookie_jar=DummyCookieJar(),
        auto_decompress=False,
        max_field_size=GATEWAY_HEADER_BYTES_MAX,
        timeout=ClientTimeout(CHECK_TIMEOUT_S),
        skip_auto_headers=("User-Agent", "Accept", "Accept-Encoding"),
    )

    async def check(backend: Backend) -> None:
        scheme = "https" if backend.is_tls else "http"
        url = URL(f"{scheme}://{backend.address}{path}", encoded=True)
        try:
            async with turns, session.get(url, allow_redirects=False) as answer:
                is_ok = answer.status < 400
        except (ClientError, OSError, UnicodeError) as error:
            is_ok = False
            if isinstance(error.__cause__, ssl.SSLError):
                proxy.report_tls_error(backend.address, error.__cause__)
        backend.on_check(time.monotonic_ns(), is_ok)

    async with session:
        while not stopped.is_set():
            pause = wait_until(stopped, CHECK_EVERY_S)
            await asyncio.gather(pause, *map(check, proxy.router.backends.values()))
