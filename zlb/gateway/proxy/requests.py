"""Turns a client's bytes into requests, and refuses those that must not reach a backend."""

import re
from collections import deque
from typing import NamedTuple
from urllib.parse import unquote

from httptools import HttpParserCallbackError, HttpParserError, HttpParserUpgrade, HttpRequestParser
from msgspec import Struct

from zlb.core.limits import GATEWAY_LINE_BYTES_MAX
from zlb.gateway.proxy.messages import (
    FRAMING,
    WEBSOCKET_UPGRADE,
    Controls,
    Fields,
    HeaderCollector,
    MalformedMessage,
    announce_chunks,
    check_chunked,
    encode_fields,
    list_tokens,
)

CONTROLLED = FRAMING | {b"host", b"x-forwarded-for", b"x-forwarded-proto", b"x-forwarded-host"}
HOST = re.compile(rb"[\w.~!$&'()*+,;=%:\[\]-]*")
"""Valid values of `Host` (RFC 3986, 3.2.2). They are copied into `Forwarded`, between quotes."""
ABSOLUTE_FORM = re.compile(rb"https?://(?=[^:/?])(%b)([/?].*|)" % HOST.pattern, re.IGNORECASE)
"""A request target that is a whole URL (RFC 9112, 3.2.2), without user information."""
REPEATABLE = frozenset(("GET", "HEAD", "OPTIONS", "PUT", "DELETE", "TRACE"))
"""Methods that may be sent twice (RFC 9110, 9.2.2). Here those with a body are sent once: it is not kept."""
EXPECT = b"Expect: 100-continue\r\n"
SLICE_BYTES = 32 * 1024
"""The parser cannot pause, so it gets this much at a time. That bounds the pipelined requests that wait as objects."""


class ErrorResponse(NamedTuple):
    """An answer of the gateway itself."""

    status: int
    why: str
    code: str = ""
    """With one, the answer has the format of OpenAI's errors."""


ONLY_HTTP_1 = ErrorResponse(505, "this gateway speaks HTTP/1.1")


class HttpRequest(Struct, gc=False):
    """A request whose head has arrived. Its reader adds to `body`, and its exchange takes from it."""

    method: str
    target: bytes
    version: str
    fields: Fields
    controls: Controls
    keep_alive: bool
    body: list[bytes]
    host: bytes | None = None
    path: str = ""
    """Percent-decoded, and without the query. It chooses the backend, which gets the unchanged `target`."""
    framing: bytes = b""
    """The header lines for the backend that delimit the body."""
    offers: bytes = b""
    """Further header lines about the connection with the backend."""
    has_body: bool = False
    announced_bytes: int = 0
    is_chunked: bool = False
    awaits_continue: bool = False
    """Whether the client holds its body back until it gets 100 Continue."""
    is_websocket: bool = False
    trailers: bytes = b""
    is_complete: bool = False
    error: ErrorResponse | None = None
    """Why it cannot be forwarded, or not to its end. The connection closes after it."""

    @property
    def is_repeatable(self) -> bool:
        return not self.has_body and self.method in REPEATABLE

    def list_values(self, name: bytes) -> list[str]:
        """Return the values of the forwarded headers with that lower-case name."""
        return [
            value.strip().decode(errors="surrogateescape")
            for key, value in self.fields
            if key.lower() == name
        ]


class RequestReader(HeaderCollector):
    """The parser of one client's connection. The `on_` methods are llhttp's callbacks.

    They only record: llhttp finds some errors after it has reported the head, so nothing is forwarded during `feed`.
    """

    def __init__(self) -> None:
        super().__init__(CONTROLLED, GATEWAY_LINE_BYTES_MAX)
        self._parser = HttpRequestParser(self)
        self._target = b""
        self.requests: deque[HttpRequest] = deque()
        """Only the last one can be incomplete. The connection removes the first when it is complete and answered."""

    def feed(self, data: bytes) -> bytes:
        """Parse until the first of `requests` is complete or has an error. Return the bytes that were not parsed."""
        requests = self.requests
        position = 0
        while position < len(data):
            if requests and (requests[0].is_complete or requests[0].error):
                return data[position:]
            piece = data[position : position + SLICE_BYTES]
            self._head_bytes += len(piece)
            try:
                self._parser.feed_data(piece)
                position += len(piece)
                if self._head_bytes:
                    self._check_unfinished_head()
            except HttpParserUpgrade as upgrade:
                position += upgrade.args[0]
                self._resume_after_upgrade()
            except HttpParserCallbackError as error:
                if not isinstance(error.__context__, MalformedMessage):
                    raise
                self._refuse(str(error.__context__))
            except (HttpParserError, MalformedMessage) as error:
                self._refuse(str(error))
        return b""

    def close(self) -> None:
        """Free the requests now. The parser refers back to us, and cycles are seldom collected."""
        self.requests.clear()
        del self._parser

    def on_url(self, piece: bytes) -> None:
        self._target += piece

    def on_headers_complete(self) -> None:
        parser = self._parser
        target = self._target
        self._target = b""
        if len(target) > GATEWAY_LINE_BYTES_MAX:
            raise MalformedMessage("the request target is too long")
        fields, controls = self._take_headers()
        method = parser.get_method().decode()
        version = parser.get_http_version()
        request = HttpRequest(method, target, version, fields, controls, parser.should_keep_alive(), [])
        self.requests.append(request)
        if version > "1.1":
            request.error = ONLY_HTTP_1
            return
        _read_destination(request)
        if b"content-length" in controls or b"transfer-encoding" in controls:
            _read_framing(request)
        if b"upgrade" in controls:
            _read_upgrade(request, parser.should_upgrade())
        elif b"te" in controls and b"trailers" in list_tokens(controls[b"te"]):
            request.offers += b"Connection: TE\r\nTE: trailers\r\n"

    def on_body(self, piece: bytes) -> None:
        self._head_bytes = 0
        self.requests[-1].body.append(piece)

    def on_message_complete(self) -> None:
        request = self.requests[-1]
        request.is_complete = True
        if request.is_chunked:
            request.trailers = _select_trailers(request, self._take_headers()[0])

    def _resume_after_upgrade(self) -> None:
        """Go on with HTTP after a request that offers another protocol, such as h2c.

        llhttp takes such a request for complete after its head. To read its body, a new parser is first given a head
        with the same framing and without the offer.
        """
        self._parser = HttpRequestParser(self)
        request = self.requests[-1]
        if request.has_body:
            request.is_complete = False
            self._parser.feed_data(b"POST / HTTP/1.1\r\nHost: a\r\n%b\r\n" % request.framing)
            self.requests.pop()

    def _refuse(self, why: str) -> None:
        """Mark the request that is being read as malformed. Earlier ones are still answered."""
        if not self.requests or self.requests[-1].is_complete:
            self.requests.append(HttpRequest("-", b"-", "1.1", [], {}, False, []))
        if why.startswith("Pause on PRI"):  # how llhttp reports the preface of HTTP/2
            self.requests[-1].error = ONLY_HTTP_1
        else:
            self.requests[-1].error = ErrorResponse(400, why)


def _read_destination(request: HttpRequest) -> None:
    host = request.controls.get(b"host")
    if host is not None:
        request.host = host.rstrip(b"\t")
        if not HOST.fullmatch(request.host):  # two joined ones contain a space
            raise MalformedMessage("the Host header is malformed or repeated")
    elif request.version == "1.1":
        raise MalformedMessage("the Host header is missing")
    if request.method == "CONNECT":
        raise MalformedMessage("this gateway does not support CONNECT")
    if request.target[:1] != b"/":
        _read_other_target(request)
    path = request.target.partition(b"?")[0].decode("utf-8", "replace")
    request.path = unquote(path) if "%" in path else path


def _read_other_target(request: HttpRequest) -> None:
    """Accept `OPTIONS *`, and split a whole URL. Its host replaces the `Host` header, and is never dialled."""
    if request.method == "OPTIONS" and request.target == b"*":
        return
    url = ABSOLUTE_FORM.fullmatch(request.target)
    if url is None:
        raise MalformedMessage("the request path must begin with /")
    request.host, path = url.groups()
    if not path and request.method == "OPTIONS":  # RFC 9112, 3.2.4
        request.target = b"*"
    else:
        request.target = b"/" + path.removeprefix(b"/")


def _read_framing(request: HttpRequest) -> None:
    controls = request.controls
    if b"transfer-encoding" in controls:
        check_chunked(controls)
        if request.version != "1.1":
            raise MalformedMessage("HTTP/1.0 has no Transfer-Encoding")
        request.has_body = request.is_chunked = True
        request.framing = announce_chunks(controls)
    else:
        digits = controls[b"content-length"].strip().lstrip(b"0")  # 010 is 8 for some servers
        request.has_body = bool(digits)
        request.announced_bytes = int(digits or 0)
        request.framing = b"Content-Length: %b\r\n" % (digits or b"0")
    is_expecting = controls.get(b"expect", b"").lower() == b"100-continue"
    if is_expecting and request.has_body and request.version == "1.1":
        request.awaits_continue = True
        request.offers = EXPECT


def _read_upgrade(request: HttpRequest, is_named_in_connection: bool) -> None:
    """Pass on the offer of a WebSocket. Other offers are dropped, which declines them."""
    protocol = request.controls[b"upgrade"].lower()
    is_handshake = is_named_in_connection and request.method == "GET" and not request.has_body
    if protocol == b"tcp":
        request.error = ErrorResponse(501, "this gateway upgrades connections to WebSockets only")
    elif protocol == b"websocket" and is_handshake:
        request.is_websocket = True
        request.offers = WEBSOCKET_UPGRADE


def _select_trailers(request: HttpRequest, trailers: Fields) -> bytes:
    """Return the trailers that the head has announced. Some servers merge trailers into the headers."""
    announced = list_tokens(request.controls.get(b"trailer", b"")) - {b"forwarded"}
    return encode_fields([field for field in trailers if field[0].lower() in announced])
