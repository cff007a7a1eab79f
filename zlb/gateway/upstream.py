"""Keeps connections with servers. Each carries one request after the other.

They consist of parts of aiohttp's client, whose `ClientSession` takes as long for a request as all else in a proxy.
"""

from __future__ import annotations

import asyncio
from collections import defaultdict, deque
from collections.abc import AsyncIterable, Callable
from contextlib import suppress
from functools import partial
from typing import NamedTuple

from aiohttp import ClientError, ClientOSError, ServerDisconnectedError, ServerTimeoutError, StreamReader
from aiohttp.client_proto import ResponseHandler
from aiohttp.http import HttpProcessingError, RawResponseMessage, StreamWriter

from zlb.core import endpoints
from zlb.core.limits import GATEWAY_HEADER_BYTES_MAX

CONNECT_S = 2.0
"""A server that takes no connection for this long has failed."""
SILENCE_S = 60.0
"""The default idle timeout: a request fails if its server or client transfers nothing for this long."""
IDLE_S = 15.0
"""A connection without a request for longer is not used again: the server may be about to close it."""
FRESH_S = 1.0
"""A request that cannot be repeated gets no connection that was idle for longer: some servers close them after 2 s,
many after 5 s, perhaps while the request is on its way."""
CONTINUE_S = 0.25
"""How long a server has to answer `Expect: 100-continue`. Some ignore it, so then we invite the upload ourselves."""
READ_BYTES = 1 << 16
REPEATABLE = frozenset(("GET", "HEAD", "OPTIONS", "PUT", "DELETE", "TRACE"))
"""Methods that may be sent twice (RFC 9110, 9.2.2). Here those with a body are sent once: it is not kept."""


class ServerUnreachable(Exception):
    """A server accepts no connection."""


class BrokenUpload(Exception):
    """The client did not send its whole request."""


class ServerRequest(NamedTuple):
    """A request for a server. `head` is everything before the body. `upload` may raise `BrokenUpload`."""

    method: str
    head: bytes
    upload: AsyncIterable[bytes] | None = None
    is_chunked: bool = False
    invite_upload: Callable[[], None] | None = None
    """If the client expects 100 Continue: sends that. It is called at most once, and not after a refusal."""


class _ServerConnection(ResponseHandler):
    """A connection with a server that still delivers an answer which came just before the connection broke.

    A server that refuses an upload often closes without reading it, which resets the connection. If our next write
    notices that first, asyncio closes the socket with the answer unread.
    """

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        super().connection_made(transport)
        self._socket = transport.get_extra_info("socket")

    def connection_lost(self, exc: BaseException | None) -> None:
        if isinstance(exc, ConnectionError):
            # Reading ends with an error where nothing is left; `exc` is then reported as usual.
            with suppress(OSError), self._socket.dup() as rest:
                rest.setblocking(False)
                while data := rest.recv(READ_BYTES):
                    self.data_received(data)
        super().connection_lost(exc)


class Answer:
    """The answer of a server, whose `content` may still be arriving. It has to be closed."""

    def __init__(
        self, message: RawResponseMessage, content: StreamReader, release: Callable[[bool], None]
    ) -> None:
        self.message = message
        self.content = content
        self._release = release

    def close(self) -> None:
        """Keep the connection if the answer was read; else close it, so that the server can stop working."""
        self._release(self.content.at_eof())


class Upstream:
    """The HTTP client that sends requests to servers. It has to be created in the event loop that uses it."""

    def __init__(self, idle_timeout_s: float = SILENCE_S) -> None:
        self._idle_timeout_s = idle_timeout_s
        self._loop = asyncio.get_running_loop()
        self._idle: dict[str, deque[tuple[float, ResponseHandler]]] = defaultdict(deque)
        """Connections by address, the one used last at the right, and since when they wait."""
        self._asked: dict[ResponseHandler, float] = {}
        """Since when a head is awaited, by connection. A timer for each request would take 6 % of its time."""

    async def ask(self, address: str, request: ServerRequest) -> Answer:
        """Send a request to HOST:PORT. Return the answer once its head is here.

        Raise `ServerUnreachable`, `ClientError` or `TimeoutError` if the server fails before it answers,
        `BrokenUpload` if the client does.
        """
        may_repeat = request.upload is None and request.method in REPEATABLE
        link = self._find_idle(address, IDLE_S if may_repeat else FRESH_S)
        if link is not None:
            try:
                return await self._exchange(address, link, request)
            except (ServerDisconnectedError, ClientOSError):  # perhaps it closed what it took for idle
                if not may_repeat:
                    raise
        return await self._exchange(address, await self._connect(address), request)

    def expire(self) -> None:
        """Close connections that were idle for a while, and give up on servers that do not answer."""
        now = self._loop.time()
        self._close_older(now - IDLE_S)
        for link in [link for link, since in self._asked.items() if since <= now - self._idle_timeout_s]:
            link.set_exception(ServerTimeoutError("silent"))

    def close(self) -> None:
        """Close all idle connections."""
        self._close_older(self._loop.time())

    def _close_older(self, time: float) -> None:
        for address, links in list(self._idle.items()):
            while links and links[0][0] <= time:
                links.popleft()[1].close()
            if not links:
                del self._idle[address]

    def _find_idle(self, address: str, idle_s: float) -> ResponseHandler | None:
        links = self._idle.get(address)
        while links and self._loop.time() - links[-1][0] < idle_s:
            _, link = links.pop()
            if link.is_connected() and not link.should_close:
                return link
            link.close()
        return None

    async def _connect(self, address: str) -> ResponseHandler:
        try:
            async with asyncio.timeout(CONNECT_S):
                make = partial(_ServerConnection, self._loop)
                return (await self._loop.create_connection(make, *endpoints.split_address(address)))[1]
        except (OSError, TimeoutError):
            raise ServerUnreachable from None

    async def _exchange(self, address: str, link: ResponseHandler, request: ServerRequest) -> Answer:
        """Send a request over `link`, which is closed if that fails."""
        upload: asyncio.Task[bool] | None = None

        def release(is_read: bool) -> None:
            if is_read and not link.should_close and (upload is None or upload.done()):
                self._idle[address].append((self._loop.time(), link))
                return
            if upload is not None:
                upload.cancel()
            link.close()

        try:
            link.set_response_params(
                skip_payload=request.method == "HEAD",
                read_until_eof=True,
                auto_decompress=False,
                max_field_size=GATEWAY_HEADER_BYTES_MAX,
            )
            assert link.transport is not None
            link.transport.write(request.head)
            self._asked[link] = self._loop.time()
            if request.upload is not None:
                upload = self._loop.create_task(self._send_body(link, request.upload, request.is_chunked))
            if request.invite_upload is None:
                message, content = await _read_head(link)
            else:
                message, content = await _read_head_or_invite(link, request.invite_upload)
            return Answer(message, content, release)
        except BaseException as error:
            release(False)
            if upload is not None and upload.done() and not upload.result():
                raise BrokenUpload from None
            if isinstance(error, HttpProcessingError):
                raise ClientError(error.message) from None
            raise
        finally:
            self._asked.pop(link, None)

    async def _send_body(self, link: ResponseHandler, upload: AsyncIterable[bytes], is_chunked: bool) -> bool:
        """Send a body. If it is incomplete, close the connection and return False."""
        writer = StreamWriter(link, self._loop)
        if is_chunked:
            writer.enable_chunking()
        try:
            async for chunk in upload:
                async with asyncio.timeout(self._idle_timeout_s):
                    await writer.write(chunk)
                if link in self._asked:
                    self._asked[link] = self._loop.time()
            await writer.write_eof()
        except BrokenUpload:
            link.close()
            return False
        except TimeoutError:  # the server takes nothing
            link.close()
        except (ClientError, ConnectionError):
            pass  # The connection has ended. Its reader gets the server's early answer, or else the error.
        return True


async def _read_head(
    link: ResponseHandler, interim: int | None = None
) -> tuple[RawResponseMessage, StreamReader]:
    """Return the next answer that is final, or has the status `interim`."""
    while True:
        message, content = await link.read()
        if message.code == 101:
            raise ClientError("unexpected upgrade")  # nobody has asked for that
        if message.code >= 200 or message.code == interim:
            return message, content


async def _read_head_or_invite(
    link: ResponseHandler, invite_upload: Callable[[], None]
) -> tuple[RawResponseMessage, StreamReader]:
    """Return the final answer to a request with `Expect`. Invite the upload unless the server refuses it in time."""
    first = asyncio.create_task(_read_head(link, 100))
    try:
        is_in_time, _ = await asyncio.wait([first], timeout=CONTINUE_S)
        if not is_in_time or first.result()[0].code < 300:
            invite_upload()
        message, content = await first
    finally:
        first.cancel()
    if message.code == 100:
        return await _read_head(link)
    return message, content
