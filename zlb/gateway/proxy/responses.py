"""Turns a backend's bytes into one response for each request, and writes the heads that clients get."""

import json
import time
from email.utils import formatdate
from functools import lru_cache
from http import HTTPStatus

from httptools import HttpParserCallbackError, HttpParserError, HttpParserUpgrade, HttpResponseParser
from msgspec import Struct

from zlb.core.limits import GATEWAY_HEADER_BYTES_MAX
from zlb.gateway.proxy.messages import (
    FRAMING,
    Controls,
    HeaderCollector,
    MalformedMessage,
    check_chunked,
    encode_fields,
)
from zlb.gateway.proxy.requests import ErrorResponse

CONTROLLED = FRAMING | {b"date"}
JSON = b"application/json"


class HttpResponse(Struct, gc=False):
    """A final response whose head has arrived. Its reader adds to `body`, and its exchange takes from it."""

    status: int
    head: bytes
    """The status line and the headers for the client, without those about the connection and the final blank line."""
    controls: Controls
    body: list[bytes]
    is_sized: bool = True
    """Whether `head` tells the client where the body ends."""
    ends_at_eof: bool = False
    trailers: bytes = b""
    is_complete: bool = False


class ResponseReader(HeaderCollector):
    """The parser of one backend's connection. The `on_` methods are llhttp's callbacks."""

    def __init__(self) -> None:
        super().__init__(CONTROLLED, GATEWAY_HEADER_BYTES_MAX)
        self._parser = self._make_parser()
        self._reason = b""
        self._is_for_head = False
        self.response: HttpResponse | None = None
        self.has_continue = False
        """Whether 100 Continue has arrived. Other interim responses are dropped: many clients take them for final."""
        self.is_reusable = False
        """Whether the backend keeps the connection open, and has sent nothing after the response."""

    def _make_parser(self) -> HttpResponseParser:
        """Tolerate bare LF, folded headers and padded chunk sizes. None of them reaches the client."""
        parser = HttpResponseParser(self)
        parser.set_dangerous_leniencies(
            lenient_headers=True, lenient_optional_cr_before_lf=True, lenient_spaces_after_chunk_size=True
        )
        return parser

    def expect(self, method: str) -> None:
        """Get ready for the response to a request."""
        if self._is_for_head:  # llhttp cannot be told of HEAD, and still waits for that body
            self._parser = self._make_parser()
        self._is_for_head = method == "HEAD"
        self.response = None
        self.has_continue = False

    def feed(self, data: bytes) -> None:
        """Parse. Raise `MalformedMessage` if the response is. After a 101, the remaining bytes become its body."""
        self._head_bytes += len(data)
        try:
            self._parser.feed_data(data)
        except HttpParserUpgrade as upgrade:
            assert self.response is not None
            self.response.body.append(data[upgrade.args[0] :])
            self.is_reusable = False
        except HttpParserError as error:
            is_from_callback = isinstance(error, HttpParserCallbackError)
            cause = error.__context__ if is_from_callback else error
            if is_from_callback and not isinstance(cause, MalformedMessage):
                raise
            self.is_reusable = False
            if self.response is None or not self.response.is_complete:
                raise MalformedMessage(str(cause)) from error
        if self._head_bytes:
            self._check_unfinished_head()

    def close(self) -> None:
        """Break the cycle with the parser."""
        del self._parser

    def on_message_begin(self) -> None:
        if self.response is not None:
            raise MalformedMessage("a second response follows")
        self._reason = b""

    def on_status(self, piece: bytes) -> None:
        self._reason += piece

    def on_headers_complete(self) -> None:
        fields, controls = self._take_headers()
        status = self._parser.get_status_code()
        if status < 200 and status != 101:
            self.has_continue |= status == 100
            return
        date = controls.get(b"date") or _format_date(int(time.time()))
        head = b"HTTP/1.1 %d %b\r\n%bDate: %b\r\n" % (status, self._reason, encode_fields(fields), date)
        if 0 in head:
            raise MalformedMessage("a header contains NUL")
        response = HttpResponse(status, head, controls, [])
        response.is_complete = self._is_for_head or status in (101, 204, 304)
        if controls.get(b"transfer-encoding", b"identity").lower() != b"identity":
            if not response.is_complete:
                check_chunked(controls)
            response.is_sized = response.is_complete
        elif b"content-length" not in controls:
            response.is_sized = response.is_complete
            response.ends_at_eof = True
        elif status != 204:
            response.head += b"Content-Length: %b\r\n" % controls[b"content-length"]
        self.response = response
        self.is_reusable = self._parser.should_keep_alive()
        if not response.is_sized and b"text/event-stream" in head:
            self.is_reusable = False  # llama-server announces keep-alive, but closes right after a stream

    def on_body(self, piece: bytes) -> None:
        if self.response is None or self.response.is_complete:
            raise MalformedMessage("this response cannot have a body")
        self._head_bytes = 0
        self.response.body.append(piece)

    def on_message_complete(self) -> None:
        response = self.response
        if response is None:  # an interim one
            return
        if self._fields or self._controls:
            response.trailers = encode_fields(self._take_headers()[0])
        response.is_complete = True


def make_error(error: ErrorResponse) -> HttpResponse:
    if not error.code:
        return make_response(error.status, b"text/plain; charset=utf-8", error.why)
    kind = "invalid_request_error" if error.status < 500 else "server_error"
    fields = {"message": error.why, "type": kind, "param": None, "code": error.code}
    return make_response(error.status, JSON, json.dumps({"error": fields}))


def make_response(status: int, content_type: bytes, text: str) -> HttpResponse:
    """Return a response of the gateway itself."""
    body = f"{text}\n".encode()
    head = b"HTTP/1.1 %d %b\r\n" % (status, HTTPStatus(status).phrase.encode())
    head += b"Content-Type: %b\r\nContent-Length: %d\r\n" % (content_type, len(body))
    head += b"Date: %b\r\n" % _format_date(int(time.time()))
    if status == 503:
        head += b"Retry-After: 1\r\n"
    return HttpResponse(status, head, {}, [body], is_complete=True)


@lru_cache(1)
def _format_date(seconds: int) -> bytes:
    return formatdate(seconds, usegmt=True).encode()
