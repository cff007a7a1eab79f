"""Starts and stops the web server."""

from __future__ import annotations

import asyncio
import logging
import secrets
import socket
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack
from pathlib import Path
from typing import NamedTuple

from aiohttp import web
from aiohttp.http import HttpProcessingError

from zlb.core.endpoints import join_address
from zlb.core.errors import ExitCode, ZlbError
from zlb.core.ids import Endpoint
from zlb.drivers.async_waits import wait_until
from zlb.drivers.dns import list_own_addresses
from zlb.drivers.stop_token import StopToken
from zlb.gateway.certificate import CertificateFiles
from zlb.membership.grid_membership import find_grid
from zlb.membership.grid_target import GridTarget
from zlb.protocols.membership.permissions import GridRole, Operation, permits
from zlb.web.access import IDLE_S, BoundedListener, LendingLink, WebAccess
from zlb.web.grid_link import GridLink
from zlb.web.routes import WebApp
from zlb.web.volunteers import FIRST_RATES

log = logging.getLogger(__name__)
# A malformed request is answered with 400. Its traceback would let anyone fill the terminal.
log.addFilter(
    lambda record: (
        not (record.exc_info and isinstance(record.exc_info[1], HttpProcessingError | ConnectionError))
    )
)
REFRESH_S, RELOAD_S = 1, 60
WILDCARDS = {"0.0.0.0": "127.0.0.1", "::": "::1"}


class WebOptions(NamedTuple):
    listen: tuple[str, int]
    hosts: tuple[str, ...] = ()
    """Names under which others reach the server. Links use the first."""
    token: str = ""
    certificate: Path | None = None
    key: Path | None = None
    lend_s: float = 0
    """The lifetime of a lending link; 0 disables lending."""
    offers: tuple[str, ...] = ()
    owner: str = ""
    public_url: str = ""
    """Where browsers reach the server through a proxy, without a trailing slash. It overrides `hosts` in links."""
    possible_trackers: tuple[Endpoint, ...] = ()
    """Where a tracker may start later."""


def serve(
    target: GridTarget, options: WebOptions, on_start: Callable[[str, WebApp], None], stop: StopToken
) -> None:
    """Block until `stop` is requested. `on_start` gets the dashboard's URL. Raise `ZlbError` (USAGE or BIND)."""
    host, port = options.listen
    try:
        listener = BoundedListener(host, port)
    except OSError as error:
        reason = str(error.strerror or error).partition(" (while")[0]
        message = (
            f"cannot listen on {join_address(host, port)}: {reason}; choose another address with --listen"
        )
        raise ZlbError(message, ExitCode.BIND) from None
    # Only the selector loop calls `BoundedListener.accept`.
    with listener, asyncio.Runner(loop_factory=asyncio.SelectorEventLoop) as runner:
        runner.run(_serve(target, options, listener, on_start, stop))


async def _serve(
    target: GridTarget,
    options: WebOptions,
    listener: BoundedListener,
    on_start: Callable[[str, WebApp], None],
    stop: StopToken,
) -> None:
    loop, stopping = asyncio.get_running_loop(), asyncio.Event()

    def request_stop() -> None:
        if not loop.is_closed():
            loop.call_soon_threadsafe(stopping.set)

    async def repeat(step: Callable[[], Awaitable[None]], period_s: float) -> None:
        while not stopping.is_set():
            await step()
            await wait_until(stopping, period_s)

    tls = (
        CertificateFiles(options.certificate, options.key or options.certificate)
        if options.certificate
        else None
    )
    local, public = _find_origins(options, listener.getsockname()[1])
    app = _make_app(target, options, options.public_url or public)
    stop.on_request(request_stop)
    async with AsyncExitStack() as stack:
        app.grid.start(app.volunteers, app.volunteers.on_event, request_stop)
        stack.callback(app.grid.close)
        stack.callback(app.runs.close)
        await app.refresh()
        runner = web.AppRunner(
            app.build(),
            access_log=None,
            logger=log,
            keepalive_timeout=IDLE_S,
            shutdown_timeout=2,
            auto_decompress=False,
        )
        await runner.setup()
        stack.push_async_callback(runner.cleanup)
        await web.SockSite(runner, listener, ssl_context=tls.context if tls else None).start()
        on_start(f"{local}/#token={app.access.token}", app)
        async with asyncio.TaskGroup() as group:
            steps = app.refresh, app.grid.poll_trackers, app.runs.poll
            tasks = [group.create_task(repeat(step, REFRESH_S)) for step in steps]
            if tls is not None:
                tasks.append(group.create_task(repeat(lambda: _reload(tls), RELOAD_S)))
            await stopping.wait()
            for task in tasks:
                task.cancel()


def _make_app(target: GridTarget, options: WebOptions, origin: str) -> WebApp:
    membership = find_grid(target.state_dir)
    is_closed = membership is not None and not membership.record.is_open
    if options.lend_s and membership is not None:
        role = GridRole.OWNER if membership.is_owner else membership.role
        if is_closed and not permits(role, Operation.ADMIT):
            raise ZlbError("in a closed grid, only the owner can enable lending", ExitCode.USAGE)
        if not permits(role, Operation.LEND):
            raise ZlbError("lending needs an invitation as submitter", ExitCode.USAGE)
    grid = GridLink(target, FIRST_RATES if options.lend_s else {})
    grid.node.possible_trackers = options.possible_trackers
    grid.node.offers_by_default = not (is_closed or options.offers)
    grid.node.offers = dict.fromkeys(options.offers, True)
    token = options.token or secrets.token_urlsafe(16)
    access = WebAccess(token, (options.listen[0], *options.hosts), options.public_url)
    owner = options.owner or (membership.record.name if membership else socket.gethostname())
    return WebApp(grid, access, owner, origin, LendingLink(options.lend_s) if options.lend_s else None)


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


async def _reload(tls: CertificateFiles) -> None:
    try:
        tls.reload()
    except ZlbError as error:
        log.warning("keeping the previous certificate: %s", error)
