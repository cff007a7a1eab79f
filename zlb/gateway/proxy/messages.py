"""What requests and responses share: their headers as llhttp reports them, and chunked encoding."""

import re

from zlb.core.limits import GATEWAY_HEADERS_MAX

Fields = list[tuple[bytes, bytes]]
"""Headers that are forwarded as they came."""
Controls = dict[bytes, bytes]
"""Headers that the gateway interprets or replaces, by lower-case name. Repeated ones are joined with commas."""

FRAMING = frozenset(
    (
        b"connection",
        b"content-length",
        b"expect",
        b"keep-alive",
        b"proxy-connection",
        b"te",
        b"trailer",
        b"transfer-encoding",
        b"upgrade",
    )
)
"""Headers that concern one connection (RFC 9110, 7.6.1)."""
CHUNKED = b"Transfer-Encoding: chunked\r\n"
WEBSOCKET_UPGRADE = b"Connection: Upgrade\r\nUpgrade: websocket\r\n"
ONLY_CHUNKED = re.compile(rb"((identity|chunked)?, *)*chunked", re.IGNORECASE)
"""A backend that relays another server's headers may name the coding twice, although it applies it once."""
_join_field = b": ".join


class MalformedMessage(Exception):
    """A request or response violates HTTP, or exceeds a limit."""


class HeaderCollector:
    """The base of llhttp's callback objects. It collects a head or the trailers, and bounds their size."""

    def __init__(self, controlled: frozenset[bytes], line_bytes_max: int) -> None:
        self._controlled = controlled
        self._line_bytes_max = line_bytes_max
        self._fields: Fields = []
        self._controls: Controls = {}
        self._head_bytes = 0
        """Bytes fed since the last head or piece of a body. httptools buffers an unfinished line without a callback."""

    def on_header(self, name: bytes, value: bytes) -> None:
        key = name.lower().rstrip()  # a lenient parser honours "Content-Length : 5"
        if key not in self._controlled:
            self._fields.append((name, value.rstrip(b" \t")))
        elif key not in self._controls:
            self._controls[key] = value.rstrip(b" ")
        elif key != b"date":  # a server and its framework may each add one, and dates form no list
            value = self._controls[key] = self._controls[key] + b", " + value
        if len(name) + len(value) > self._line_bytes_max:
            raise MalformedMessage("a header is too long")

    def _take_headers(self) -> tuple[Fields, Controls]:
        """Return the collected headers, without those that `Connection` names. Later ones cannot change them."""
        fields = self._fields
        controls = self._controls
        if len(fields) + len(controls) > GATEWAY_HEADERS_MAX:
            raise MalformedMessage("there are too many headers")
        self._fields = []
        self._controls = {}
        self._head_bytes = 0
        connection = controls.get(b"connection")
        if connection is not None and connection != b"keep-alive":
            fields = _drop_fields(fields, list_tokens(connection))
        return fields, controls

    def _check_unfinished_head(self) -> None:
        count = len(self._fields) + len(self._controls)
        if count > GATEWAY_HEADERS_MAX:
            raise MalformedMessage("there are too many headers")
        # The start line, the last whole header and the unfinished one are not counted yet.
        if self._head_bytes > (count + 3) * self._line_bytes_max:
            raise MalformedMessage("a header is too long")


def _drop_fields(fields: Fields, names: set[bytes]) -> Fields:
    return [field for field in fields if field[0].lower() not in names]


def list_tokens(value: bytes) -> set[bytes]:
    """Return the comma-separated names in a header's value, in lower case."""
    return {token.strip() for token in value.lower().split(b",")}


def check_chunked(controls: Controls) -> None:
    """Refuse a `Transfer-Encoding` that is ambiguous, or that names a coding which the gateway would lose."""
    if not ONLY_CHUNKED.fullmatch(controls[b"transfer-encoding"]) or b"content-length" in controls:
        raise MalformedMessage("Transfer-Encoding must be chunked, and excludes Content-Length")


def announce_chunks(controls: Controls) -> bytes:
    """Return the framing headers of a chunked message."""
    if b"trailer" in controls:
        return b"%bTrailer: %b\r\n" % (CHUNKED, controls[b"trailer"])
    return CHUNKED


def encode_fields(fields: Fields) -> bytes:
    if not fields:
        return b""
    return b"\r\n".join(map(_join_field, fields)) + b"\r\n"


def encode_chunk(data: bytes, is_last: bool, trailers: bytes) -> bytes:
    """Return a piece of a chunked body."""
    if data:
        data = b"%x\r\n%b\r\n" % (len(data), data)
    if is_last:
        data += b"0\r\n%b\r\n" % trailers
    return data
