"""Where an HTTP server listens, and under which URLs browsers reach it."""

import asyncio
import logging
import secrets
from collections.abc import Awaitable, Callable, Iterable
from contextlib import AsyncExitStack
from pathlib import Path
from typing import NamedTuple

from aiohttp import web
from aiohttp.http import HttpProcessingError
from aiohttp.typedefs import Middleware

from zlb.browsers.access import IDLE_S, SECURITY_HEADERS, BoundedListener, WebAccess
from zlb.core.endpoints import join_address
from zlb.core.errors import ExitCode, ZlbError
from zlb.core.ids import Endpoint
from zlb.core.limits import WEB_MESSAGE_BYTES_MAX
from zlb.drivers.async_waits import wait_until
from zlb.drivers.dns import list_own_addresses
from zlb.gateway.certificate import CertificateFiles

log = logging.getLogger(__name__)
# A malformed request is answered with 400. Its traceback would let anyone fill the terminal.
log.addFilter(
    lambda record: (
        not (record.exc_info and isinstance(record.exc_info[1], HttpProcessingError | ConnectionError))
    )
)
REFRESH_S, RELOAD_S = 1, 60
WILDCARDS = {"0.0.0.0": "127.0.0.1", "::": "::1"}
Step = Callable[[], Awaitable[None]]


class WebOptions(NamedTuple):
    listen: tuple[str, int]
    hosts: tuple[str, ...] = ()
    """Names under which others reach the server. Links use the first."""
    token: str = ""
    certificate: Path | None = None
    key: Path | None = None
    lend_s: float = 0
    """The lifetime of a lending link; 0 disables lending."""
    is_lifetime_chosen: bool = False
    """Whether `lend_s` also applies to a link that is kept from an earlier server."""
    offers: tuple[str, ...] = ()
    owner: str = ""
    public_url: str = ""
    """Where browsers reach the server through a proxy, without a trailing slash. It overrides `hosts` in links."""
    possible_trackers: tuple[Endpoint, ...] = ()
    """Where a tracker may start later."""


class Site:
    """A listening socket. Only a `SelectorEventLoop` calls `BoundedListener.accept`, so no other may serve it."""

    def __init__(self, options: WebOptions) -> None:
        """Raise `ZlbError` (USAGE or BIND)."""
        host, port = options.listen
        try:
            self.listener = BoundedListener(host, port)
        except OSError as error:
            reason = str(error.strerror or error).partition(" (while")[0]
            advice = "choose another address with --listen"
            raise ZlbError(
                f"cannot listen on {join_address(host, port)}: {reason}; {advice}", ExitCode.BIND
            ) from None
        self._tls = None
        if options.certificate:
            self._tls = CertificateFiles(options.certificate, options.key or options.certificate)
        self.local, public = _find_origins(options, self.listener.getsockname()[1])
        self.origin = options.public_url or public
        """The server's URL for other machines."""
        token = options.token or secrets.token_urlsafe(16)
        self.access = WebAccess(token, (host, *options.hosts), options.public_url)

    def make_app(self, routes: Iterable[web.RouteDef], guard: Middleware) -> web.Application:
        app = web.Application(middlewares=[guard], client_max_size=WEB_MESSAGE_BYTES_MAX)
        app.on_response_prepare.append(_add_headers)
        # A proxy may strip the path of the public URL, or pass it on.
        prefixes = dict.fromkeys(("", self.access.public.path))
        app.add_routes(
            web.route(one.method, prefix + one.path, one.handler) for one in routes for prefix in prefixes
        )
        return app

    async def start(self, app: web.Application, stack: AsyncExitStack) -> None:
        runner = web.AppRunner(
            app,
            access_log=None,
            logger=log,
            keepalive_timeout=IDLE_S,
            shutdown_timeout=2,
            auto_decompress=False,
        )
        await runner.setup()
        stack.push_async_callback(runner.cleanup)
        await web.SockSite(
            runner, self.listener, ssl_context=self._tls.context if self._tls else None
        ).start()

    async def repeat(self, steps: Iterable[Step], stopping: asyncio.Event) -> None:
        """Take each step every second, and reload the certificate, until `stopping` is set."""

        async def repeat_one(step: Step, period_s: float) -> None:
            while not stopping.is_set():
                await step()
                await wait_until(stopping, period_s)

        async with asyncio.TaskGroup() as group:
            tasks = [group.create_task(repeat_one(step, REFRESH_S)) for step in steps]
            tasks.append(group.create_task(repeat_one(self._reload, RELOAD_S)))
            await stopping.wait()
            for task in tasks:
                task.cancel()

    async def _reload(self) -> None:
        try:
            if self._tls is not None:
                self._tls.reload()
        except ZlbError as error:
            log.warning("keeping the previous certificate: %s", error)


def _find_origins(options: WebOptions, port: int) -> tuple[str, str]:
    """Return the server's URL for its owner, and for other machines."""
    host = options.listen[0]
    local = public = WILDCARDS.get(host, host)
    if options.hosts:
        public = options.hosts[0]
        local = public if options.certificate else local
    elif host in WILDCARDS:
        addresses = (address for address in list_own_addresses() if (":" in address) == (":" in host))
        public = next(addresses, local).strip("[]")
    scheme = "https" if options.certificate else "http"
    return f"{scheme}://{join_address(local, port)}", f"{scheme}://{join_address(public, port)}"


async def _add_headers(_request: web.Request, response: web.StreamResponse) -> None:
    response.headers.update(SECURITY_HEADERS)
