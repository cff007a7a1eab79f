"""Serves the lending page of one search, in a thread of the process that runs or follows it."""

import asyncio
import logging
import socket
import threading
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack
from pathlib import Path

from aiohttp import web
from aiohttp.typedefs import Handler
from msgspec.structs import replace

from zlb.browsers.assets import Assets
from zlb.browsers.offer import Offer, OfferedWork
from zlb.browsers.offered_job import OfferedJob
from zlb.browsers.page import LendingPage
from zlb.browsers.record import LendingRecord
from zlb.browsers.sessions import NOT_RUNNING, SearchLender
from zlb.browsers.site import Site, WebOptions
from zlb.protocols.tracker.job_state import State

CLOSE_S = 3.0
ENDED = "Lending has ended. Thank you. While this tab stays open, it helps again if the search is repeated."
EXPIRED = "the lending link has expired, and the search goes on without browsers; see --expires"

log = logging.getLogger("zlb")


class LendingServer:
    """A server without a dashboard or an API. Its methods are for other threads than its own."""

    def __init__(self, options: WebOptions, job: OfferedJob, state_dir: Path, subject: str) -> None:
        """`job` is shown until there is a lender. `subject` is as for `LendingRecord`. Raise `ZlbError`."""
        self.has_ended = False
        """Set it if the search will not continue. Otherwise its tabs keep trying after `close`."""
        self._site = Site(options)
        self._record = LendingRecord(options, state_dir, subject)
        self._job = replace(job, state=State.WAITING)
        self._lender: SearchLender | None = None
        owner = options.owner or socket.gethostname()
        self._page = LendingPage(owner, self._site.origin, self._record, Assets())
        self._publish()
        self.url = self._page.url
        self.expires_at = self._record.link.expires_at
        self._has_expired = False
        self._stack = AsyncExitStack()
        self._stopping = asyncio.Event()
        self._loop = asyncio.SelectorEventLoop()
        self._thread = threading.Thread(target=self._run, name="zlb-lending", daemon=True)
        self._thread.start()

    def lend(self, lender: SearchLender) -> None:
        """Give all tabs to this lender."""
        self._loop.call_soon_threadsafe(self._replace, lender)

    def open_lender(self, open_it: Callable[[AsyncExitStack], Awaitable[SearchLender]]) -> None:
        """Like `lend`, for a lender that must be made in the event loop. The stack ends with the server."""

        async def open_there() -> None:
            self._replace(await open_it(self._stack))

        asyncio.run_coroutine_threadsafe(open_there(), self._loop).result()

    def close(self) -> None:
        self._loop.call_soon_threadsafe(self._stopping.set)
        self._thread.join(CLOSE_S)
        if not self._thread.is_alive():
            self._loop.close()

    def _run(self) -> None:
        with self._site.listener:
            self._loop.run_until_complete(self._serve())

    async def _serve(self) -> None:
        async with self._stack:
            await self._site.start(self._site.make_app(self._page.routes, self._guard), self._stack)
            await self._site.repeat([self._refresh, self._record.save_if_due], self._stopping)
            await self._follow()
            self._job = replace(self._job, state=State.ENDED if self.has_ended else State.STOPPED)
            self._publish()
            await asyncio.sleep(0)  # which sends the final credit
            self._page.close(ENDED if self.has_ended else NOT_RUNNING, self.has_ended)
            await self._record.save_or_warn()

    @web.middleware
    async def _guard(self, request: web.Request, handler: Handler) -> web.StreamResponse:
        self._site.access.check_source(request)
        return await handler(request)

    def _replace(self, lender: SearchLender) -> None:
        self._lender = lender
        self._publish()

    async def _refresh(self) -> None:
        if not (self._page.url or self._has_expired):
            self._has_expired = True
            log.warning(EXPIRED)
        await self._follow()
        self._publish()

    async def _follow(self) -> None:
        if self._lender is not None:
            self._job = await self._lender.follow(self._record.credit)

    def _publish(self) -> None:
        self._page.update(Offer((OfferedWork(self._job, self._lender),)))
