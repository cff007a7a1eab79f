"""An HTTP proxy that asks a `Router` where to send each request. Bodies are streamed, and never stored."""

from __future__ import annotations

import asyncio
import re
import time
from collections.abc import AsyncIterator, Iterable, Mapping, Sequence
from email.utils import formatdate
from enum import StrEnum
from functools import lru_cache, partial
from typing import NamedTuple, cast

from aiohttp import (
    ClientConnectorError,
    ClientError,
    ClientSession,
    ClientTimeout,
    ConnectionTimeoutError,
    DummyCookieJar,
    HttpVersion11,
    StreamReader,
    TCPConnector,
    WSCloseCode,
    WSServerHandshakeError,
    web,
)
from aiohttp.http import RawResponseMessage
from multidict import CIMultiDict
from yarl import URL

from zlb.core.limits import GATEWAY_HEADER_BYTES_MAX, SECOND
from zlb.gateway.access_log import Log, Served
from zlb.gateway.forwarding import HOST, Network, Origin, find_origin
from zlb.gateway.upstream import (
    CONNECT_S,
    REPEATABLE,
    SILENCE_S,
    Answer,
    BrokenUpload,
    ServerRequest,
    ServerUnreachable,
    Upstream,
)
from zlb.gateway.websockets import dial_websocket, is_websocket, join_websockets
from zlb.protocols.gateway.router import Route, Router, name_session
from zlb.protocols.gateway.verdicts import Verdict, judge_status

ABSOLUTE_FORM = re.compile(rf"https?://(?=[^:/?])({HOST.pattern})([/?].*|)", re.ASCII | re.IGNORECASE)
"""A request target that is a whole URL (RFC 9112, 3.2.2), without user information."""
ONLY_HTTP_1 = "this gateway speaks HTTP/1.1"
HOP_BY_HOP = frozenset(
    (
        b"connection",
        b"keep-alive",
        b"proxy-connection",
        b"te",
        b"trailer",
        b"transfer-encoding",
        b"upgrade",
        b"expect",
    )
)
"""Headers that are about one connection (RFC 9110, 7.6.1)."""
FRAMING = HOP_BY_HOP | {b"content-length"}
REWRITTEN = FRAMING | {b"host", b"x-forwarded-for", b"x-forwarded-proto", b"x-forwarded-host"}
"""Headers that are replaced by our own."""
UNSENT_TRIES = 10
"""Servers that a request tries outside the retry budget while none accepts a connection. Such tries load nobody, but
each can take `CONNECT_S`."""
CLIENT_LEFT = 499
"""The status that nginx logs for a client that did not wait for its answer."""

SESSION_COOKIE = "zlb-server"


class Sticky(StrEnum):
    """How clients stay with their server: not at all, by a cookie, or by their address."""

    NO = "no"
    COOKIE = "cookie"
    ADDRESS = "address"


async def read_upload(request: web.BaseRequest, idle_timeout_s: float = SILENCE_S) -> AsyncIterator[bytes]:
    """Yield the body of a request. Raise `BrokenUpload` if the client falls silent, leaves or violates HTTP."""
    while True:
        try:
            async with asyncio.timeout(idle_timeout_s):
                chunk = await request.content.readany()
        except Exception as error:
            raise BrokenUpload from error
        if not chunk:
            return
        yield chunk


def _expects_invitation(request: web.BaseRequest) -> bool:
    is_expected = request.headers.get("Expect", "").lower() == "100-continue"
    return is_expected and request.version == HttpVersion11


def _invite_upload(request: web.BaseRequest) -> None:
    if request.transport is not None:
        request.transport.write(b"HTTP/1.1 100 Continue\r\n\r\n")


class PassedAnswer(NamedTuple):
    """A stand-in for a `StreamResponse` that was sent already: a real one would take 5 % of a request's time."""

    status: int
    body_length: int
    keep_alive: bool
    verdict: Verdict | None
    """None if the client did not take the whole answer."""

    async def prepare(self, request: web.BaseRequest) -> None:
        """Do nothing."""

    async def write_eof(self) -> None:
        """Do nothing."""


class _Stall:
    """The wait for the server in which a request ended, if any. It outlives the cancellation when a client leaves."""

    duration_ns = 0

    async def read(self, content: StreamReader) -> bytes:
        """Return the next part of a response body."""
        began = time.monotonic_ns()
        try:
            return await content.readany()
        except (asyncio.CancelledError, TimeoutError):
            self.duration_ns = time.monotonic_ns() - began
            raise


class _ClientConnection(web.RequestHandler):
    """A client's connection to a `ProxyServer`."""

    def handle_error(
        self,
        request: web.BaseRequest,
        status: int = 500,
        exc: BaseException | None = None,
        message: str | None = None,
    ) -> web.StreamResponse:
        if message and message.startswith("Pause on PRI"):  # how the parser reports the preface
            status = 505
            message = f"{ONLY_HTTP_1}\n"
        return super().handle_error(request, status, exc, message)


class ProxyServer(web.Server):
    """An HTTP server that answers the HTTP/2 connection preface with 505.

    aiohttp rejects it with 400 before any handler runs.
    """

    def __call__(self) -> web.RequestHandler:
        """Return the protocol for a new connection."""
        return _ClientConnection(self, loop=self._loop, **self._kwargs)


class Proxy:
    """A handler that forwards requests to the servers that `router` chooses. If they fail, it answers itself.

    `log` gets each request once it is answered. The `X-Forwarded-*` headers of `trusted_proxies` are believed.
    """

    session: ClientSession
    """For WebSockets and health checks. Set by `start`."""
    upstream: Upstream
    """For all other requests."""

    def __init__(
        self,
        router: Router,
        log: Log,
        sticky: Sticky = Sticky.NO,
        idle_timeout_s: float = SILENCE_S,
        trusted_proxies: Sequence[Network] = (),
    ) -> None:
        self._idle_timeout_s = idle_timeout_s
        self._trusted_proxies = trusted_proxies
        self.router = router
        self._log = log
        self._sticky = sticky
        self._websockets: set[web.WebSocketResponse] = set()

    async def start(self) -> None:
        """Open pools of connections. Has to be called in the event loop that handles requests."""
        self.upstream = Upstream(self._idle_timeout_s)
        self.session = ClientSession(
            connector=TCPConnector(limit=0),
            auto_decompress=False,
            cookie_jar=DummyCookieJar(),
            max_field_size=GATEWAY_HEADER_BYTES_MAX,
            timeout=ClientTimeout(total=None, sock_connect=CONNECT_S, sock_read=self._idle_timeout_s),
            skip_auto_headers=("User-Agent", "Accept", "Accept-Encoding", "Content-Type"),
        )

    async def close_websockets(self) -> None:
        """Close all WebSockets, as this gateway ends."""
        for client in list(self._websockets):
            await client.close(code=WSCloseCode.GOING_AWAY, message=b"the gateway ends")

    async def close(self) -> None:
        """Close all connections with servers."""
        self.upstream.close()
        await self.session.close()

    async def handle(self, request: web.BaseRequest) -> web.StreamResponse:
        """Answer one request. aiohttp cancels this if the client leaves."""
        began = time.monotonic_ns()
        tried: list[str] = []
        status = CLIENT_LEFT
        size = 0
        origin = find_origin(request, self._trusted_proxies)
        try:
            answer = _check(request) or await self._forward(request, origin, tried)
            status = answer.status
            size = max(0, answer.body_length)
            return answer
        finally:
            took_ns = time.monotonic_ns() - began
            self._log(Served(request, status, size, tried[-1] if tried else "-", took_ns, origin.client))

    async def _forward(
        self, request: web.BaseRequest, origin: Origin, tried: list[str]
    ) -> web.StreamResponse:
        """Return the answer of a server, or our own if all fail. Servers that were asked are added to `tried`."""
        failure: web.Response | None = None
        preferred = self._find_preferred(request, origin)
        while True:
            route = self.router.begin(time.monotonic_ns(), request.method, request.path, tried, preferred)
            if route is None:
                why = "all servers are busy" if self.router.backends else "there is no server yet"
                return failure or _refuse(503, why)
            tried.append(route.address)
            try:
                return await self._ask(request, origin, route, is_new=route.address != preferred)
            except WSServerHandshakeError as error:
                return _refuse(error.status, "the server refuses the WebSocket")
            except BrokenUpload:
                return _refuse(408, "the request is incomplete")
            except (ServerUnreachable, ClientConnectorError, ConnectionTimeoutError):
                # Nothing was sent and the body is still unread, so any request can go elsewhere.
                failure = _refuse(502, "the server cannot be reached")
                if len(tried) >= UNSENT_TRIES and not self.router.may_retry():
                    return failure
            except TimeoutError:
                return _refuse(504, "the server did not answer")
            except ClientError:
                failure = _refuse(502, "the server closed the connection early")
                if request.body_exists or request.method not in REPEATABLE or not self.router.may_retry():
                    return failure

    def _find_preferred(self, request: web.BaseRequest, origin: Origin) -> str | None:
        """Return the server that this client has to stay with; None if it has none, or that one cannot answer."""
        now = time.monotonic_ns()
        if self._sticky is Sticky.COOKIE:
            return self.router.find_session(now, request.cookies.get(SESSION_COOKIE, ""))
        return self.router.find_hashed(now, origin.client) if self._sticky is Sticky.ADDRESS else None

    async def _ask(
        self, request: web.BaseRequest, origin: Origin, route: Route, is_new: bool
    ) -> web.StreamResponse:
        """Have a server answer. `is_new`: the client was not at that server before.

        Raise `ServerUnreachable`, `ClientError` or `TimeoutError` if the server fails before its answer begins,
        `BrokenUpload` if the client does.
        """
        if is_websocket(request):
            return await self._open_websocket(request, origin, route)
        extra = []
        if is_new and self._sticky is Sticky.COOKIE:
            safe = "; Secure" if origin.scheme == "https" else ""
            cookie = f"{SESSION_COOKIE}={name_session(route.address)}; Path=/; HttpOnly; SameSite=Lax{safe}"
            extra.append((b"Set-Cookie", cookie.encode()))
        verdict = answer = None
        stall = _Stall()
        try:
            asked = _make_request(request, origin, route.address, self._idle_timeout_s)
            answer = await self.upstream.ask(route.address, asked)
            if not answer.content.is_eof():
                self.router.begin_body(time.monotonic_ns(), route)
            passed = await _pass_back(request, answer, extra, self._idle_timeout_s, stall)
            verdict = passed.verdict
            return cast(web.StreamResponse, passed)
        except (ServerUnreachable, ClientError, TimeoutError) as error:
            verdict = Verdict.FAILED
            if isinstance(error, TimeoutError):
                stall.duration_ns = round(self._idle_timeout_s * SECOND)
            raise
        finally:
            if verdict is None and not request.content.is_eof():
                verdict = Verdict.INCOMPLETE
            self.router.end(time.monotonic_ns(), route, verdict, stall.duration_ns)
            if answer is not None:
                answer.close()

    async def _open_websocket(
        self, request: web.BaseRequest, origin: Origin, route: Route
    ) -> web.StreamResponse:
        """Connect a client with a server. Raise as `_ask` does, or `WSServerHandshakeError` if the server refuses."""
        verdict = None
        url = URL(f"http://{route.address}{_split_target(request)[1]}", encoded=True)
        headers = CIMultiDict(
            (name.decode(), value.decode(errors="surrogateescape"))
            for name, value in list_request_headers(request, origin, route.address)
        )
        try:
            server = await dial_websocket(self.session, url, headers)
            verdict = Verdict.OK
        except WSServerHandshakeError as error:
            verdict = judge_status(error.status)
            raise
        except (ClientError, TimeoutError):
            verdict = Verdict.FAILED
            raise
        finally:  # an open WebSocket is no work that ends: it does not count
            self.router.end(time.monotonic_ns(), route, verdict)
        joined = asyncio.create_task(join_websockets(request, server, self._websockets))
        try:
            return await asyncio.shield(joined)
        except asyncio.CancelledError:
            # the client's connection has ended, and the server still has to learn why
            return await joined


def _check(request: web.BaseRequest) -> web.Response | None:
    """Return an error for a request that must not reach a server, else None."""
    if request.headers.get("Upgrade", "").lower() == "tcp":
        return _refuse(501, "this gateway upgrades connections to WebSockets only")
    if request.version > HttpVersion11:
        return _refuse(505, ONLY_HTTP_1)
    if not HOST.fullmatch(request.headers.get("Host", "")):
        return _refuse(400, "the Host header is malformed")
    _, target = _split_target(request)
    if not target.startswith("/") and (request.method, target) != ("OPTIONS", "*"):
        return _refuse(400, "the request path must begin with /")
    return None


def _split_target(request: web.BaseRequest) -> tuple[str, str]:
    """Return the host of an absolute URL (else ""), and the target to forward. The host never selects a server."""
    target = request.raw_path
    if target.startswith("/") or not (url := ABSOLUTE_FORM.fullmatch(target)):
        return "", target
    host, path = url.groups()
    if not path and request.method == "OPTIONS":  # RFC 9112, 3.2.4
        return host, "*"
    return host, "/" + path.removeprefix("/")


def list_request_headers(request: web.BaseRequest, origin: Origin, address: str) -> list[tuple[bytes, bytes]]:
    """Return the headers for the server at `address`: those of the client, and its origin (RFC 7239)."""
    host = _split_target(request)[0] or request.headers.get("Host", address)
    client = origin.client or "unknown"
    public_host = origin.host or host
    shown = f'"[{client}]"' if ":" in client else client
    path = ", ".join((*request.headers.getall("X-Forwarded-For", ()), request.remote or "unknown"))
    return [
        (b"Host", _encode(host)),
        *_select_headers(request, REWRITTEN),
        (b"Forwarded", _encode(f'for={shown};host="{public_host}";proto={origin.scheme}')),
        (b"X-Forwarded-For", _encode(path)),
        (b"X-Forwarded-Proto", origin.scheme.encode()),
        (b"X-Forwarded-Host", _encode(public_host)),
    ]


def _make_request(
    request: web.BaseRequest, origin: Origin, address: str, idle_timeout_s: float
) -> ServerRequest:
    """Return the request for the server at `address`."""
    headers = list_request_headers(request, origin, address)
    is_chunked = "Transfer-Encoding" in request.headers
    if is_chunked:
        headers.append((b"Transfer-Encoding", b"chunked"))
    elif length := request.headers.get("Content-Length"):
        headers.append((b"Content-Length", b"%d" % int(length)))  # 010 is 8 for some servers
    line = _encode(f"{request.method} {_split_target(request)[1]} HTTP/1.1")
    upload = read_upload(request, idle_timeout_s) if request.body_exists else None
    invite_upload = None
    if upload is not None and _expects_invitation(request):
        headers.append((b"Expect", b"100-continue"))
        invite_upload = partial(_invite_upload, request)
    return ServerRequest(request.method, _join_head(line, headers), upload, is_chunked, invite_upload)


def _select_headers(
    message: web.BaseRequest | RawResponseMessage, dropped: frozenset[bytes]
) -> list[tuple[bytes, bytes]]:
    """Return the headers that are neither in `dropped` nor about the connection itself."""
    for value in message.headers.getall("Connection", ()):
        dropped |= {name.strip().lower().encode() for name in value.split(",")}
    return [field for field in message.raw_headers if field[0].lower() not in dropped]


def _join_head(line: bytes, headers: Iterable[tuple[bytes, bytes]]) -> bytes:
    return b"\r\n".join((line, *[b"%b: %b" % field for field in headers], b"", b""))


@lru_cache(1)
def _format_date(seconds: int) -> bytes:
    return formatdate(seconds, usegmt=True).encode()


def _encode(text: str) -> bytes:
    return text.encode("utf-8", "surrogateescape")


async def _pass_back(
    request: web.BaseRequest,
    answer: Answer,
    extra: Iterable[tuple[bytes, bytes]],
    idle_timeout_s: float,
    stall: _Stall,
) -> PassedAnswer:
    """Stream an answer to the client, with `extra` headers.

    If the server breaks off, so do we: the client must not take the answer for whole.
    """
    message = answer.message
    content = answer.content
    writer = request.writer
    headers = [*_select_headers(message, FRAMING), *extra]
    keep_alive = request.keep_alive
    body = b""
    if message.code >= 300 and not request.content.is_eof():
        keep_alive = False  # the client may not send the rest, and its next request would be taken for it
    is_empty = request.method == "HEAD" or message.code in (204, 304)
    length = message.headers.get("Content-Length")
    if content.is_eof() and not is_empty:  # a short answer is here already: it goes out in one packet
        body = content.read_nowait()
        length = str(len(body))
    if length is not None and message.code != 204:
        headers.append((b"Content-Length", length.encode()))
    elif not is_empty and request.version == HttpVersion11:
        headers.append((b"Transfer-Encoding", b"chunked"))
        writer.enable_chunking()
    elif not is_empty:
        keep_alive = False  # the end of the connection is that of the answer
    if "Date" not in message.headers:
        headers.append((b"Date", _format_date(int(time.time()))))
    if keep_alive != (request.version == HttpVersion11):
        headers.append((b"Connection", b"keep-alive" if keep_alive else b"close"))
    head = _join_head(_encode(f"HTTP/1.1 {message.code} {message.reason}"), headers)
    if head.count(b"\n") != len(headers) + 2 or head.count(b"\r") != len(headers) + 2 or b"\0" in head:
        raise ClientError("malformed headers")
    size = len(body)
    transport = request.transport
    assert transport is not None
    transport.write(head + body)
    verdict: Verdict | None = None
    try:
        while not content.at_eof():
            verdict = Verdict.FAILED  # an error while reading is the server's
            async with asyncio.timeout(idle_timeout_s):
                chunk = await stall.read(content)
                verdict = None  # one while writing is the client's
                await writer.write(chunk)
            size += len(chunk)
        verdict = judge_status(message.code)
        if not is_empty and not body:
            await writer.write_eof()
    except TimeoutError:  # a quiet event stream is no failure
        verdict = None
        transport.abort()
    except ClientError:
        transport.abort()
    return PassedAnswer(message.code, size, keep_alive, verdict)


def _refuse(status: int, why: str) -> web.Response:
    headers: Mapping[str, str] = {"Retry-After": "1"} if status == 503 else {}
    return web.Response(status=status, text=f"{why}\n", headers=headers)
