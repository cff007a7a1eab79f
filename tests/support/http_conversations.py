"""Seeded HTTP conversations, and a backend that answers each request as its path asks.

A path is /KIND/NAME. The response repeats the name, which is unique, and the checksum of the upload. So a client can
tell whose response it has got, and what the backend has received.
"""

import http.client
import io
import random
import socket
import socketserver
import threading
import time
import zlib
from contextlib import suppress
from dataclasses import dataclass

from tests.support.processes import ENOUGH_S

OK = b"HTTP/1.1 200 OK\r\n"
CHUNKED = b"Transfer-Encoding: chunked\r\n"
H2C = b"Connection: Upgrade, HTTP2-Settings\r\nUpgrade: h2c\r\nHTTP2-Settings: AAEAAEAA\r\n"
GOOD_RESPONSES = (
    "length",
    "chunks",
    "trailer",
    "eof",
    "hints",
    "204",
    "304",
    "lf",
    "padded",
    "large",
    "closing",
)
ODD_RESPONSES = "folded", "control", "two-lengths", "nonsense", "truncated", "early"
AMBIGUOUS_FRAMINGS = (
    b"Content-Length: 5\r\n" + CHUNKED,
    b"Content-Length: 5\r\nContent-Length: 6\r\n",
    b"Content-Length: +5\r\n",
    b"Content-Length : 5\r\n",
    b"Transfer-Encoding: gzip\r\n",
    CHUNKED + CHUNKED,
    b"Host: second\r\n",
    H2C + b"Content-Length: 5\r\n" + CHUNKED,
)


def split(rng, data):
    cuts = sorted(rng.randrange(len(data) + 1) for _ in range(rng.choice([0, 0, 1, 3, 12])))
    return [data[start:end] for start, end in zip([0, *cuts], [*cuts, len(data)], strict=True) if end > start]


def send_in_pieces(rng, link, data):
    link.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    for piece in split(rng, data):
        link.sendall(piece)
        time.sleep(0.001)


def encode_chunks(rng, body, padding=b"", trailer=b""):
    chunks = [b"%x%b\r\n%b\r\n" % (len(piece), padding, piece) for piece in split(rng, body)]
    return b"".join(chunks) + b"0\r\n" + trailer + b"\r\n"


def write_response(rng, kind, name, upload):
    """Return the head and the body."""
    body = b"%b %d;" % (name, zlib.crc32(upload)) * (20_000 if kind == "large" else 1)
    length = b"Content-Length: %d\r\n" % len(body)
    head, body = {
        "chunks": (OK + CHUNKED, encode_chunks(rng, body)),
        "trailer": (OK + CHUNKED, encode_chunks(rng, body, trailer=b"X-Name: trailer\r\n")),
        "padded": (OK + CHUNKED, encode_chunks(rng, body, padding=b"  ")),
        "eof": (OK + b"Connection: close\r\n", body),
        "closing": (OK + length + b"Connection: close\r\n", body),
        "hints": (b"HTTP/1.1 103 Early Hints\r\nX-Name: hint\r\n\r\n" + OK + length, body),
        "204": (b"HTTP/1.1 204 No Content\r\n", b""),
        "304": (b"HTTP/1.1 304 Not Modified\r\n" + length, b""),
        "folded": (OK + b"X-Long: a\r\n b\r\n" + length, body),
        "control": (OK + b"Set-Cookie: a=\x01\r\n" + length, body),
        "two-lengths": (OK + length + b"Content-Length: 1\r\n", body),
        "nonsense": (b"nonsense\r\n", b""),
        "truncated": (OK + CHUNKED + b"Connection: close\r\n", encode_chunks(rng, body)[:-5]),
        "early": (b"HTTP/1.1 413 Too Large\r\nConnection: close\r\n" + length, body),
    }.get(kind, (OK + length, body))
    head += b"X-Name: %b\r\n\r\n" % name
    if kind == "lf":
        head = head.replace(b"\r\n", b"\n")
    return head, body


class ScriptedBackend(socketserver.ThreadingTCPServer):
    daemon_threads = True
    request_queue_size = 128

    def __init__(self):
        super().__init__(("127.0.0.1", 0), ScriptedHandler)
        self.address = f"127.0.0.1:{self.server_address[1]}"
        threading.Thread(target=self.serve_forever, daemon=True).start()


class ScriptedHandler(socketserver.StreamRequestHandler):
    def handle(self):
        with suppress(OSError, ValueError):  # the proxy has given the request up
            while line := self.rfile.readline():
                method, path, _ = line.decode().split()
                _, kind, name = path.split("/")
                headers = http.client.parse_headers(self.rfile)
                upload = b"" if kind == "early" else self.read_upload(headers)
                rng = random.Random(name)
                head, body = write_response(rng, kind, name.encode(), upload)
                send_in_pieces(rng, self.connection, head if method == "HEAD" else head + body)
                if b"Connection: close" in head:
                    self.connection.shutdown(socket.SHUT_WR)
                    self.rfile.read()

    def read_upload(self, headers):
        if "Transfer-Encoding" not in headers:
            return self.rfile.read(int(headers.get("Content-Length", 0)))
        upload = b""
        while size := int(self.rfile.readline(), 16):
            upload += self.rfile.read(size + 2)[:-2]
        http.client.parse_headers(self.rfile)
        return upload


@dataclass
class Question:
    method: str
    name: str
    text: bytes


def draw_question(rng, name, is_last):
    """Only the last request of a conversation may end its connection."""
    method = rng.choice(["GET", "GET", "HEAD", "POST", "PUT"])
    kind = rng.choice(GOOD_RESPONSES + ODD_RESPONSES * is_last)
    version = "1.0" if is_last and kind != "truncated" and rng.random() < 0.1 else "1.1"
    headers = rng.choice([b"", b"", b"X-Empty:\r\n", b"Connection: X-Hop\r\nX-Hop: 1\r\n", H2C])
    body = b""
    if is_last and version == "1.1" and rng.random() < 0.2:
        method = "POST"
        headers = rng.choice(AMBIGUOUS_FRAMINGS)
        body = b"0\r\n\r\nGET /length/smuggled HTTP/1.1\r\nHost: site\r\n\r\n"
    elif method in ("POST", "PUT"):
        body = rng.randbytes(rng.choice([0, 1, 100, 20_000, 300_000]))
        headers += rng.choice([b"", b"", b"Expect: 100-continue\r\n"])
        if version == "1.1" and rng.random() < 0.5:
            headers += CHUNKED
            body = encode_chunks(rng, body, rng.choice([b"", b";x=y"]), rng.choice([b"", b"X-Sum: 1\r\n"]))
        else:
            headers += b"Content-Length: %d\r\n" % len(body)
    if is_last:
        headers += b"Connection: close\r\n"
    line = f"{method} /{kind}/{name} HTTP/{version}\r\nHost: site\r\n"
    return Question(method, name, line.encode() + headers + b"\r\n" + body)


def draw_conversation(seed):
    rng = random.Random(seed)
    count = rng.choice([1, 2, 3, 8])
    return [draw_question(rng, f"{seed}-{number}", number == count - 1) for number in range(count)]


class Recording(io.BytesIO):
    """Received bytes, which `http.client` takes for a socket."""

    def makefile(self, mode):
        return self

    def close(self):
        pass


def converse(port, questions, half_close=False):
    """Pipeline the requests. Return the status, name and body of each whole response."""
    received = bytearray()
    with socket.create_connection(("127.0.0.1", port), ENOUGH_S) as link:

        def send():
            with suppress(OSError):  # the proxy may refuse early
                send_in_pieces(
                    random.Random(questions[0].name), link, b"".join(one.text for one in questions)
                )
                if half_close:
                    link.shutdown(socket.SHUT_WR)

        sender = threading.Thread(target=send)
        sender.start()
        with suppress(ConnectionError):
            while data := link.recv(1 << 16):
                received += data
        sender.join()
    return read_responses(Recording(received), questions)


def read_responses(recording, questions):
    responses = []
    with suppress(http.client.IncompleteRead, http.client.RemoteDisconnected):
        while len(responses) < len(questions):
            response = http.client.HTTPResponse(recording, method=questions[len(responses)].method)
            response.begin()
            body = response.read()
            name = response.getheader("X-Name")
            if response.status >= 200:
                responses.append((response.status, name, body if name else b""))
        assert b"X-Name" not in recording.read(), "there are more responses than requests"
    return responses
