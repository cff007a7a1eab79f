"""The routes of the lending page. Its link opens nothing but these."""

import asyncio
import zlib

import msgspec
from aiohttp import web

from zlb.browsers.access import presents_token
from zlb.browsers.assets import Assets
from zlb.browsers.credit import CreditBook
from zlb.browsers.dispatcher import LINK_ENDED, Dispatcher
from zlb.browsers.offer import Offer
from zlb.browsers.record import LendingRecord
from zlb.browsers.sessions import name_browser
from zlb.core.ids import NodeId
from zlb.core.limits import BROWSER_SLOTS_MAX
from zlb.core.machine_names import short_name
from zlb.drivers.async_waits import wait_until

UNCHANGED_S = 5.0
"""How long a request for news waits for some. So a page also hears of the end of a server that lasts for one search."""
LINK_REFUSED = "This link is incomplete, expired or revoked. Ask for a new one."


class LendingPage:
    """The lending side of a server. `origin` is its URL for other machines. Without a `record`, lending is off."""

    def __init__(self, owner: str, origin: str, record: LendingRecord | None, assets: Assets) -> None:
        self.owner, self.origin, self.record = owner, origin, record
        self.dispatcher = Dispatcher(record.credit if record else CreditBook())
        self.routes = [
            web.get("/lend", self._get_page),
            web.get("/static/{name}", self._get_asset),
            web.get("/lend/info", self._get_info),
            web.get("/lend/programs/{name}", self._get_program),
            web.get("/lend/socket", self._serve_tab),
        ]
        """Each checks its own token, if it needs one."""
        self._assets = assets
        self._changed = asyncio.Event()
        """Set and replaced when there is news. It stays set once the server stops."""
        self._version = ""
        """Of the offer that visitors are shown."""

    @property
    def url(self) -> str:
        """Empty unless the link is valid."""
        if self.record is None or not self.record.link.is_valid:
            return ""
        return f"{self.origin}/lend#token={self.record.link.token}"

    def require_record(self) -> LendingRecord:
        if self.record is None:
            raise web.HTTPNotFound(text="Lending is off. The grid's owner can start zlb web with --lend.")
        return self.record

    def update(self, offer: Offer) -> None:
        """Call it every second."""
        if not self.url:
            self.dispatcher.dismiss_all(LINK_ENDED)
        self.dispatcher.update(offer)
        version = str(zlib.crc32(msgspec.json.encode([self._describe_offer(), bool(self.url)])))
        if version != self._version and not self._changed.is_set():
            self._changed.set()
            self._changed = asyncio.Event()
        self._version = version

    def close(self, reason: str, is_over: bool = False) -> None:
        """Unless lending `is_over`, the tabs keep trying to reconnect."""
        self._changed.set()
        self.dispatcher.dismiss_all(reason, not is_over, is_over)

    def _describe_offer(self) -> dict[str, object]:
        offer = self.dispatcher.offer
        return {
            "owner": self.owner,
            "jobs": [work.job for work in offer.works],
            "mining": offer.mining,
            "own_code": any(work.job.own_code for work in offer.works),
            "takes_more": offer.takes_more,
            "cores_max": BROWSER_SLOTS_MAX,
        }

    def _has_link(self, request: web.Request) -> bool:
        link = self.require_record().link
        return link.is_valid and presents_token(request, link.token)

    def _admit(self, request: web.Request) -> None:
        if not self._has_link(request):
            # A visitor's last slices are credited after the link has ended. Only its secret leads to that figure.
            integers = self.require_record().credit.count(_name_visitor(request))
            raise web.HTTPForbidden(text=LINK_REFUSED, headers={"X-Zlb-Credit": str(integers)})

    async def _get_page(self, _request: web.Request) -> web.Response:
        return self._assets.serve("lend.html")

    async def _get_asset(self, request: web.Request) -> web.Response:
        return self._assets.serve(request.match_info["name"])

    async def _get_info(self, request: web.Request) -> web.Response:
        self._admit(request)
        if request.headers.get("X-Zlb-Known") == self._version:
            await wait_until(self._changed, UNCHANGED_S)
            self._admit(request)
        visitor = _name_visitor(request)
        integers = self.require_record().credit.count(visitor)
        own = {"version": self._version, "name": short_name(visitor), "integers": integers}
        body = msgspec.json.encode(self._describe_offer() | own)
        return web.Response(body=body, content_type="application/json")

    async def _get_program(self, request: web.Request) -> web.Response:
        self._admit(request)
        for lender in self.dispatcher.list_lenders():
            if body := await lender.get_program(request.match_info["name"]):
                return web.Response(body=body, content_type="application/json")
        raise web.HTTPNotFound

    async def _serve_tab(self, request: web.Request) -> web.WebSocketResponse:
        self._admit(request)
        return await self.dispatcher.serve(request, lambda: self._has_link(request))


def _name_visitor(request: web.Request) -> NodeId:
    secret = request.headers.get("X-Zlb-Visitor", "")
    return name_browser(secret if secret.isascii() else "")
