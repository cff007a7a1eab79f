"""Starts and stops the web server."""

import asyncio
import socket
from collections.abc import Callable
from contextlib import AsyncExitStack

from zlb.browsers.record import WHOLE_GRID, LendingRecord
from zlb.browsers.site import Site, WebOptions
from zlb.core.errors import ExitCode, ZlbError
from zlb.drivers.stop_token import StopToken
from zlb.membership.grid_membership import explain_no_lending, find_grid
from zlb.membership.grid_target import GridTarget
from zlb.web.grid_link import GridLink
from zlb.web.routes import WebApp
from zlb.web.volunteers import FIRST_RATES


def serve(
    target: GridTarget, options: WebOptions, on_start: Callable[[str, WebApp], None], stop: StopToken
) -> None:
    """Block until `stop` is requested. `on_start` gets the dashboard's URL. Raise `ZlbError` (USAGE or BIND)."""
    site = Site(options)
    with site.listener, asyncio.Runner(loop_factory=asyncio.SelectorEventLoop) as runner:
        runner.run(_serve(target, options, site, on_start, stop))


async def _serve(
    target: GridTarget,
    options: WebOptions,
    site: Site,
    on_start: Callable[[str, WebApp], None],
    stop: StopToken,
) -> None:
    loop, stopping = asyncio.get_running_loop(), asyncio.Event()

    def request_stop() -> None:
        if not loop.is_closed():
            loop.call_soon_threadsafe(stopping.set)

    app = _make_app(target, options, site)
    stop.on_request(request_stop)
    async with AsyncExitStack() as stack:
        app.grid.start(app.volunteers, app.volunteers.on_event, request_stop)
        stack.callback(app.grid.close)
        stack.callback(app.runs.close)
        steps = [app.refresh, app.grid.poll_trackers, app.runs.poll]
        if record := app.page.record:
            steps += [app.offers.poll_relays, record.save_if_due]
            stack.push_async_callback(record.save_or_warn)
        await app.refresh()
        await site.start(app.build(), stack)
        on_start(f"{site.local}/#token={app.access.token}", app)
        await site.repeat(steps, stopping)


def _make_app(target: GridTarget, options: WebOptions, site: Site) -> WebApp:
    membership = find_grid(target.state_dir)
    is_closed = membership is not None and not membership.record.is_open
    if options.lend_s and (refusal := explain_no_lending(membership)):
        raise ZlbError(refusal, ExitCode.USAGE)
    record = LendingRecord(options, target.state_dir, WHOLE_GRID) if options.lend_s else None
    grid = GridLink(target, FIRST_RATES if options.lend_s else {})
    grid.node.possible_trackers = options.possible_trackers
    grid.node.offers_by_default = not (is_closed or options.offers)
    grid.node.offers = dict.fromkeys(options.offers, True) | (record.choices if record else {})
    owner = options.owner or (membership.record.name if membership else socket.gethostname())
    return WebApp(grid, site, owner, record, options.offers)
