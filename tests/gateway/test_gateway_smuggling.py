"""Whether two ends of a connection could see different requests in the same bytes, and what bad peers can do.

Behind the gateway is a server that reads headers as carelessly as some do: it drops what does not belong into a name or
value, and prefers `Transfer-Encoding`, or `Content-Length`. If a gateway passed both on, such a server would find a
second request in the body of the first. It must never see one.
"""

import json
import re
import socket
import socketserver
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import pytest

from tests.support.gateways import get, start
from tests.support.processes import ENOUGH_S, spawning

pytestmark = pytest.mark.slow

HIDDEN = b"GET /hidden HTTP/1.1\r\nHost: a\r\n\r\n"
BYTES = [*range(0x20), 0x20, *range(0x7F, 0x100)]
PLACES = (b"%cTransfer-Encoding: chunked", b"Transfer-Encoding%c: chunked", b"Transfer-Encoding:%cchunked")
DISGUISES = [
    *(place % one for place in (*PLACES, b"Transfer-Encoding: chunked%c") for one in BYTES),
    b"Transfer-Encoding: chunked",
    b"transfer-ENCODING: Chunked",
    b"Transfer-Encoding: identity\r\nTransfer-Encoding: chunked",
    b"Transfer-Encoding: chunked\r\nTransfer-Encoding: identity",
    b"Transfer-Encoding: gzip, chunked",
    b"Transfer-Encoding: chunked, identity",
    b'Transfer-Encoding: "chunked"',
    b"Transfer-Encoding:\r\n chunked",
    b"X: y\rTransfer-Encoding: chunked",
    b"X: y\nTransfer-Encoding: chunked",
    b"Content-Length: 0",
    b"Content-Length: +5",
    b"Content-Length : 5",
    b"Connection: Content-Length",
    b"Connection: Transfer-Encoding\r\nTransfer-Encoding: chunked",
]


class CarelessServer(socketserver.ThreadingTCPServer):
    """Notes the path of each request that it finds. `answer` is what it says to each."""

    daemon_threads = True
    allow_reuse_address = True

    def __init__(self, prefers_length: bool) -> None:
        super().__init__(("127.0.0.1", 0), CarelessHandler)
        self.prefers_length, self.paths = prefers_length, list[str]()
        self.answer = b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n"
        threading.Thread(target=self.serve_forever, daemon=True).start()


class CarelessHandler(socketserver.StreamRequestHandler):
    server: CarelessServer

    def handle(self) -> None:
        with suppress(OSError, ValueError):
            while line := self.rfile.readline():
                self.server.paths.append(line.split()[1].decode())
                length, is_chunked = 0, False
                while (field := self.rfile.readline()) not in (b"\r\n", b"\n", b""):
                    for part in re.split(rb"[\r\n]", field):
                        name, _, value = part.partition(b":")
                        name = re.sub(rb"[^a-z-]", b"", name.lower())
                        value = re.sub(rb"[^a-z0-9]", b"", value.lower())
                        is_chunked |= name == b"transfer-encoding" and value.endswith(b"chunked")
                        if name == b"content-length":
                            length = int(value)
                if is_chunked and not (self.server.prefers_length and length):
                    while size := int(self.rfile.readline(), 16):
                        self.rfile.read(size + 2)
                    self.rfile.readline()
                else:
                    self.rfile.read(length)
                self.wfile.write(self.server.answer)


@pytest.fixture(scope="module", params=[False, True], ids=["prefers chunks", "prefers length"])
def careless(
    request: pytest.FixtureRequest, environment: dict[str, str]
) -> Iterator[tuple[tuple[str, int], CarelessServer]]:
    """Where a gateway takes requests, and the careless server behind it."""
    with CarelessServer(request.param) as server, spawning(environment) as spawn:
        place = start(spawn, "--backend", f"127.0.0.1:{server.server_address[1]}")[1]
        host, port = place.removeprefix("http://").split(":")
        yield (host, int(port)), server
        server.shutdown()


def say(where: tuple[str, int], text: bytes) -> bytes:
    """Send a request that ends its connection; return all that is answered."""
    with socket.create_connection(where, ENOUGH_S) as client, suppress(ConnectionError):
        client.sendall(text)
        return client.makefile("rb").read()
    return b""


def test_the_careless_server_would_be_fooled() -> None:
    """What the next test relies on."""
    with CarelessServer(prefers_length=False) as server:
        body = b"0\r\n\r\n" + HIDDEN
        head = b"POST / HTTP/1.1\r\nContent-Length: %d\r\nTransfer-Encoding:\x0bchunked\r\n\r\n" % len(body)
        with socket.create_connection(server.server_address, ENOUGH_S) as client:
            client.sendall(head + body)
            answers = client.makefile("rb")
            assert [answers.readline() for _ in range(6)].count(b"HTTP/1.1 200 OK\r\n") == 2
        assert server.paths == ["/", "/hidden"]
        server.shutdown()


def test_no_disguise_hides_a_request(careless: tuple[tuple[str, int], CarelessServer]) -> None:
    where, server = careless
    server.paths.clear()
    for number, disguise in enumerate(DISGUISES):
        for body, length in (
            (b"0\r\n\r\n" + HIDDEN, len(HIDDEN) + 5),
            (b"%x\r\n%b\r\n0\r\n\r\n" % (len(HIDDEN), HIDDEN), 4),
        ):
            head = b"POST /%d HTTP/1.1\r\nHost: a\r\nConnection: close\r\nContent-Length: %d\r\n%b\r\n\r\n"
            answer = say(where, head % (number, length, disguise) + body)
            assert answer.count(b"HTTP/1.1 ") <= 1, disguise
            assert "/hidden" not in server.paths, disguise
    assert say(where, b"GET /last HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n").startswith(
        b"HTTP/1.1 200"
    )
    assert server.paths[-1] == "/last"


END = b"Connection: close\r\n\r\n"


@pytest.mark.parametrize(
    ("request_text", "status"),
    [
        (b"GET / HTTP/1.1\r\n" + END, 400),
        (b"GET / HTTP/1.1\r\nHost: a\r\nHost: b\r\n" + END, 400),
        (b'GET / HTTP/1.1\r\nHost: a";for=10.0.0.1;x="\r\n' + END, 400),
        (b"GET / HTTP/1.1\r\nHost: a\r\n" + 200 * b"X: y\r\n" + END, 400),
        (b"GET /" + 9000 * b"x" + b" HTTP/1.1\r\nHost: a\r\n" + END, 400),
        (b"GET / HTTP/2.0\r\nHost: a\r\n" + END, 505),
        (b"CONNECT a:80 HTTP/1.1\r\nHost: a\r\n" + END, 400),
        (b"G@T / HTTP/1.1\r\nHost: a\r\n" + END, 400),
        (b"GET /\x00 HTTP/1.1\r\nHost: a\r\n" + END, 400),
        (b"POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n" + END + b"zz\r\n", 400),
        (b"POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n" + END + b"-1\r\n\r\n", 400),
        (b"\x16\x03\x01\x02\x00\x01", 400),
    ],
    ids=lambda value: (
        value[:40].decode("latin1").encode("unicode_escape").decode()
        if isinstance(value, bytes)
        else str(value)
    ),
)
def test_bad_requests_reach_no_server(
    careless: tuple[tuple[str, int], CarelessServer], request_text: bytes, status: int
) -> None:
    where, server = careless
    server.paths.clear()
    assert say(where, request_text).split()[1] == b"%d" % status
    assert not server.paths


OK = b"HTTP/1.1 200 OK\r\n"


@pytest.mark.parametrize(
    "answer",
    [
        b"nonsense\r\n\r\n",
        OK + b"Content-Length: 5\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n",
        OK + b"Content-Length: 5\r\nContent-Length: 6\r\n\r\n123456",
        OK + 100_000 * b"X: y\r\n" + b"\r\n",
        OK + b"X: " + 1_000_000 * b"y" + b"\r\n\r\n",
        OK + b"X: a\rb\r\nContent-Length: 0\r\n\r\n",
        b"HTTP/1.1 101 Switching Protocols\r\nUpgrade: x\r\nConnection: upgrade\r\n\r\n",
    ],
    ids=["nonsense", "two lengths", "two numbers", "many headers", "long header", "bare CR", "upgrade"],
)
def test_bad_answers_reach_no_client(careless: tuple[tuple[str, int], CarelessServer], answer: bytes) -> None:
    where, server = careless
    usual, server.answer = server.answer, answer
    try:
        assert say(where, b"POST / HTTP/1.1\r\nHost: a\r\n" + END).startswith(b"HTTP/1.1 502 ")
    finally:
        server.answer = usual
    assert say(where, b"GET / HTTP/1.1\r\nHost: a\r\n" + END).startswith(b"HTTP/1.1 200 ")


def test_what_follows_an_answer_goes_to_nobody(careless: tuple[tuple[str, int], CarelessServer]) -> None:
    where, server = careless
    usual, server.answer = server.answer, server.answer + OK + b"Content-Length: 6\r\n\r\nstolen"
    try:
        assert b"stolen" not in say(where, b"GET / HTTP/1.1\r\nHost: a\r\n" + END)
    finally:
        server.answer = usual
    assert b"stolen" not in say(where, b"GET / HTTP/1.1\r\nHost: a\r\n" + END)


@pytest.fixture(scope="module")
def by_hand(environment: dict[str, str]) -> Iterator[tuple[str, str, socket.socket]]:
    """Where a gateway takes requests and tells its status, and the server, whose part the test plays."""
    with socket.create_server(("127.0.0.1", 0)) as server, spawning(environment) as spawn:
        server.settimeout(ENOUGH_S)
        _, place, status, _ = start(spawn, "--backend", f"127.0.0.1:{server.getsockname()[1]}")
        yield place, status, server


def read_head(link: socket.socket) -> bytes:
    link.settimeout(ENOUGH_S)
    head = b""
    while b"\r\n\r\n" not in head and (data := link.recv(1 << 16)):
        head += data
    return head


def test_a_server_learns_that_its_client_has_left_and_is_not_to_blame(
    by_hand: tuple[str, str, socket.socket],
) -> None:
    place, status, server = by_hand
    host, port = place.removeprefix("http://").split(":")
    for request in 4 * (
        b"POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 9\r\n\r\nhalf",
        b"GET / HTTP/1.1\r\nHost: a\r\n\r\n",
    ):
        with socket.create_connection((host, int(port)), ENOUGH_S) as client:
            client.sendall(request)
            link, _ = server.accept()
            assert read_head(link)
        with link:
            while link.recv(1 << 16):
                pass
    (found,) = json.loads(get(status))["servers"]
    assert (found["state"], found["failed"], found["requests"]) == ("up", 0, 0)


def test_a_request_is_repeated_if_the_server_closed_the_connection_meanwhile(
    by_hand: tuple[str, str, socket.socket],
) -> None:
    place, _, server = by_hand
    answer = OK + b"Content-Length: 2\r\n\r\nhi"
    with ThreadPoolExecutor(1) as clients:
        first = clients.submit(get, place)
        used, _ = server.accept()
        with used:
            assert read_head(used)
            used.sendall(answer)
            assert first.result() == "hi"
            second = clients.submit(get, place)
            assert read_head(used)
        fresh, _ = server.accept()
        with fresh:
            assert read_head(fresh)
            fresh.sendall(answer)
            assert second.result() == "hi"


@pytest.mark.parametrize("length", [b"2", b"02", b"0002"])
def test_a_length_has_one_reading(by_hand: tuple[str, str, socket.socket], length: bytes) -> None:
    """Some servers take 010 for 8 (HTTP Garden, server bug 32)."""
    place, _, server = by_hand
    host, port = place.removeprefix("http://").split(":")
    with socket.create_connection((host, int(port)), ENOUGH_S) as client:
        client.sendall(b"POST / HTTP/1.1\r\nHost: a\r\nContent-Length: " + length + b"\r\n\r\nhi")
        link, _ = server.accept()
        with link:
            assert b"\r\nContent-Length: 2\r\n" in read_head(link)


def test_a_long_response_header_is_passed_on(careless: tuple[tuple[str, int], CarelessServer]) -> None:
    where, server = careless
    header = b"Content-Security-Policy: " + 12_000 * b"y" + b"\r\n"
    usual, server.answer = server.answer, OK + header + b"Content-Length: 0\r\n\r\n"
    try:
        assert header in say(where, b"GET / HTTP/1.1\r\nHost: a\r\n" + END)
    finally:
        server.answer = usual
