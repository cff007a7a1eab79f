"""The HTTP routes of `zlb web` (docs/reference/web.md)."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from functools import partial
from importlib.resources import files
from pathlib import PurePath
from typing import cast

import msgspec
import segno
from aiohttp import WSMsgType, web
from aiohttp.typedefs import Handler
from prometheus_client import generate_latest

from zlb.core.errors import ExitCode, ZlbError
from zlb.core.job_summary import JobAction
from zlb.core.limits import BROWSER_SLOTS_MAX, WEB_MESSAGE_BYTES_MAX, WEB_VIEWERS_MAX
from zlb.kernels.hashes.functions.registry import HASHES
from zlb.membership.host_routes import list_down_hosts
from zlb.nodes.dashboard import MINING
from zlb.protocols.tracker.commands import Status
from zlb.web.access import SECURITY_HEADERS, LendingLink, WebAccess, open_websocket, read_body
from zlb.web.grid_link import GridLink
from zlb.web.items import ItemsForm, read_items
from zlb.web.live_feed import LiveFeed
from zlb.web.metrics import SnapshotCollector
from zlb.web.run_link import RunLink
from zlb.web.searches import SearchForm
from zlb.web.snapshot import Row, SnapshotBuilder, hit_fields
from zlb.web.volunteers import VolunteerRuns

CONTENT_TYPES = {".html": "text/html", ".css": "text/css", ".js": "text/javascript", ".svg": "image/svg+xml"}
STEERING = {"pause": Status.PAUSED, "resume": Status.RUNNING, "cancel": Status.CANCELLED}
LINK_ENDED = "The lending link has expired or was revoked."


class WebApp:
    """The request handlers of one web server.

    `origin` is this server's URL for other machines. Without a `link`, lending is off.
    """

    def __init__(
        self, grid: GridLink, access: WebAccess, owner: str, origin: str, link: LendingLink | None
    ) -> None:
        self.grid = grid
        self.access = access
        self.owner = owner
        self.origin = origin
        self.link = link
        self.runs = RunLink(grid.target)
        self.volunteers = VolunteerRuns(grid)
        self.viewers: dict[web.WebSocketResponse, asyncio.Event] = {}
        self._snapshots = SnapshotBuilder()
        self._feed = LiveFeed()
        self._compiling = asyncio.Lock()
        self._assets = {
            asset.name: asset.read_bytes()
            for asset in (files("zlb.web") / "static").iterdir()
            if PurePath(asset.name).suffix in CONTENT_TYPES
        }

    @property
    def lending_url(self) -> str:
        return f"{self.origin}/lend#token={self.link.token}" if self.link and self.link.is_valid else ""

    def build(self) -> web.Application:
        app = web.Application(middlewares=[self._guard], client_max_size=WEB_MESSAGE_BYTES_MAX)
        app.on_response_prepare.append(_add_headers)
        app.on_shutdown.append(self._disconnect)
        # A proxy may strip the path of the public URL, or pass it on.
        for prefix in dict.fromkeys(("", self.access.public.path)):
            app.add_routes(
                web.route(route.method, prefix + route.path, route.handler) for route in self._list_routes()
            )
        return app

    def _list_routes(self) -> list[web.RouteDef]:
        return [
            web.get("/", self._get_dashboard),
            web.get("/lend", self._get_lending_page),
            web.get("/static/{name}", self._get_asset),
            web.get("/healthz", self._get_health),
            web.get("/metrics", self._get_metrics),
            web.get("/api/{table:peers|jobs|calls|trackers|mining|credit}", self._get_table),
            web.get("/api/jobs/{job}", self._get_job),
            web.get("/api/jobs/{job}/hits", self._get_hits),
            web.get("/api/jobs/{job}/items", self._get_items),
            web.get("/api/session", self._get_session),
            web.get("/api/live", self._stream),
            web.post("/api/jobs", self._submit),
            web.post("/api/jobs/{job}/{action:pause|resume|cancel|retry|offer|withdraw}", self._change_job),
            web.post("/api/lending/{action:renew|revoke}", self._change_link),
            web.get("/lend/info", self._get_lending_info),
            web.get("/lend/programs/{name}", self._get_program),
            web.get("/lend/socket", self.volunteers.serve),
        ]

    async def refresh(self) -> None:
        seen = await self.grid.observe()
        self.runs.notice(seen)
        down = list_down_hosts(self.grid.target.state_dir, [peer.node for peer in seen.peers])
        self._snapshots.update(
            seen, self.grid.tracked, self.grid.hosted, self.runs.summaries, self.runs.uncollected, down
        )
        self._feed.update(self._snapshots.latest, self.grid.make_examples())
        for changed in self.viewers.values():
            changed.set()
        self.volunteers.on_tick(self._snapshots.credit)
        if not self.lending_url:
            self.volunteers.dismiss_all(LINK_ENDED)

    @web.middleware
    async def _guard(self, request: web.Request, handler: Handler) -> web.StreamResponse:
        """Authorise by the matched route, so that a new route is protected by default."""
        self.access.check_source(request)
        matched = request.match_info.handler
        if request.method not in ("GET", "HEAD"):
            if reason := self.access.explain_read_only(request):
                raise web.HTTPForbidden(text=reason)
        elif matched in (self._get_lending_info, self._get_program, self.volunteers.serve):
            self._require_link().require(request)
        elif matched not in (self._get_dashboard, self._get_lending_page, self._get_asset):
            self.access.require_reader(request)
        try:
            return await handler(request)
        except ZlbError as error:
            return web.Response(
                status=503 if error.exit_code is ExitCode.UNREACHABLE else 409, text=str(error)
            )
        except (ValueError, msgspec.MsgspecError) as error:
            return web.Response(status=400, text=str(error))

    def _require_link(self) -> LendingLink:
        if self.link is None:
            raise web.HTTPNotFound(text="Lending is off. The grid's owner can start zlb web with --lend.")
        return self.link

    def _find_job(self, request: web.Request) -> Row:
        for job in self._snapshots.latest.jobs:
            if job["job"] == request.match_info["job"]:
                return job
        raise web.HTTPNotFound(text="There is no such job.")

    async def _get_dashboard(self, _request: web.Request) -> web.Response:
        return self._serve_file("dashboard.html")

    async def _get_lending_page(self, _request: web.Request) -> web.Response:
        return self._serve_file("lend.html")

    async def _get_asset(self, request: web.Request) -> web.Response:
        return self._serve_file(request.match_info["name"])

    def _serve_file(self, name: str) -> web.Response:
        if name not in self._assets:
            raise web.HTTPNotFound
        return web.Response(
            body=self._assets[name], content_type=CONTENT_TYPES[PurePath(name).suffix], charset="utf-8"
        )

    async def _get_health(self, _request: web.Request) -> web.Response:
        problem = self._snapshots.latest.problem
        return web.Response(status=503 if problem else 200, text=f"{problem or 'ok'}\n")

    async def _get_metrics(self, _request: web.Request) -> web.Response:
        body = generate_latest(SnapshotCollector(self._snapshots.latest))
        return web.Response(body=body, headers={"Content-Type": "text/plain; version=0.0.4; charset=utf-8"})

    async def _get_table(self, request: web.Request) -> web.Response:
        return _json(getattr(self._snapshots.latest, request.match_info["table"]))

    async def _get_job(self, request: web.Request) -> web.Response:
        return _json(self._find_job(request))

    async def _get_items(self, request: web.Request) -> web.Response:
        self.access.require_token(request)
        job = self._find_job(request)
        form = ItemsForm.parse(request.query)
        if not job["calls"]:
            raise ZlbError("a search has hits, not items", ExitCode.FAILED)
        return _json(await self.runs.ask(job["job"], partial(read_items, form)))

    async def _get_hits(self, request: web.Request) -> web.Response:
        job = self._find_job(request)["job"]
        return _json(hit_fields(await self.grid.fetch_hits(job), await self.grid.fetch_goal(job)))

    async def _get_session(self, request: web.Request) -> web.Response:
        read_only = self.access.explain_read_only(request)
        lending = None
        if self.link is not None and not read_only:
            url = self.lending_url
            lending = {
                "url": url,
                "expires_at": self.link.expires_at,
                "qr": [list(row) for row in segno.make_qr(url).matrix] if url else [],
                "by_default": self.grid.node.offers_by_default,
            }
        return _json(
            {"owner": self.owner, "read_only": read_only, "kernels": list(HASHES), "lending": lending}
        )

    async def _stream(self, request: web.Request) -> web.WebSocketResponse:
        if len(self.viewers) >= WEB_VIEWERS_MAX:
            raise web.HTTPServiceUnavailable(text="Too many dashboards are open.")
        websocket = await open_websocket(request, 1024)
        changed = self.viewers[websocket] = asyncio.Event()
        sender = asyncio.create_task(self._push(websocket, changed))
        try:
            await websocket.receive()  # the page sends nothing, so this waits for the end
        finally:
            sender.cancel()
            del self.viewers[websocket]
        return websocket

    async def _push(self, websocket: web.WebSocketResponse, changed: asyncio.Event) -> None:
        """A slow viewer skips snapshots instead of queueing them."""
        sent: Row = {}
        with suppress(ConnectionError):
            while True:
                changed.clear()
                patch = self._feed.encode_since(sent)
                sent = self._feed.view
                await websocket.send_frame(patch, WSMsgType.TEXT)
                await changed.wait()

    async def _submit(self, request: web.Request) -> web.Response:
        job = await self.grid.submit(msgspec.json.decode(await read_body(request), type=SearchForm))
        await self.grid.poll_trackers()
        await self.refresh()
        return _json({"job": job}, 201)

    async def _change_job(self, request: web.Request) -> web.Response:
        job = self._find_job(request)
        action = request.match_info["action"]
        if job["calls"] and action in (*STEERING, "retry"):
            await self.runs.ask(job["job"], lambda run: run.control(cast("JobAction", action)))
            self.runs.expect_change()
        elif action == "retry":
            raise ZlbError("a search repeats failed work by itself", ExitCode.FAILED)
        elif action in STEERING:
            await self.grid.steer(job["job"], STEERING[action])
            await self.grid.poll_trackers()
        else:
            self._require_link()
            self.grid.offer(job["job"], action == "offer")
        await self.refresh()
        return _json({"job": job["job"]})

    async def _change_link(self, request: web.Request) -> web.Response:
        link = self._require_link()
        if request.match_info["action"] == "renew":
            link.renew()
        else:
            link.revoke()
        self.volunteers.dismiss_all(LINK_ENDED)
        return await self._get_session(request)

    async def _get_lending_info(self, _request: web.Request) -> web.Response:
        offered = [job for job in self._snapshots.latest.jobs if job["offered"]]
        return _json(
            {
                "owner": self.owner,
                "jobs": [{"name": job["name"] or job["job"], "kernel": job["kernel"]} for job in offered],
                "mining": self.grid.node.offers.get(MINING, False),
                "cores_max": BROWSER_SLOTS_MAX,
            }
        )

    async def _get_program(self, request: web.Request) -> web.Response:
        if (program := self.volunteers.programs.get(request.match_info["name"])) is None:
            raise web.HTTPNotFound
        async with self._compiling:
            body = await asyncio.to_thread(lambda: program.json)
        return web.Response(body=body, content_type="application/json")

    async def _disconnect(self, _app: web.Application) -> None:
        self.volunteers.dismiss_all("The grid's web server has stopped.")
        await asyncio.gather(*(websocket.close(drain=False) for websocket in self.viewers))


async def _add_headers(_request: web.Request, response: web.StreamResponse) -> None:
    response.headers.update(SECURITY_HEADERS)


def _json(value: object, status: int = 200) -> web.Response:
    return web.Response(status=status, body=msgspec.json.encode(value), content_type="application/json")
