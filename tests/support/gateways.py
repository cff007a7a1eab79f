"""Gateways as processes, and small HTTP servers in this one."""

import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.request import urlopen

from tests.support.processes import ENOUGH_S, Process
from zlb.gateway.proxy.requests import HttpRequest, RequestReader


class Server(ThreadingHTTPServer):
    """Answers with its port, or echoes what it gets."""

    daemon_threads = True
    request_queue_size = 128

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        self.address = f"127.0.0.1:{self.server_address[1]}"
        self.status = self.health = 200
        self.is_checked = threading.Event()
        self.asked = 0
        self.takes_s = 0.0
        """How long an answer takes."""
        self.held = threading.Event()
        self.held.set()
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def close(self) -> None:
        self.held.set()
        self.shutdown()
        self.server_close()


class Handler(BaseHTTPRequestHandler):
    server: Server

    def do_GET(self) -> None:
        if self.path == "/health":
            self.server.is_checked.set()
            self.send_response(self.server.health)
            self.send_header("Content-Length", "0")
            self.end_headers()
            return
        if self.path in ("/download", "/truncated"):  # half of the body comes once `held` is set, or never
            self.send_response(200)
            self.send_header("Content-Length", "2")
            self.end_headers()
            self.wfile.write(b"a")
            self.server.held.wait(ENOUGH_S)
            self.wfile.write(b"b" if self.path == "/download" else b"")
            return
        self.server.held.wait(ENOUGH_S)
        time.sleep(self.server.takes_s)
        self.answer(self.server.address.encode())

    def do_POST(self) -> None:
        self.answer(self.rfile.read(int(self.headers["Content-Length"])))

    def answer(self, body: bytes) -> None:
        self.server.asked += 1
        self.send_response(self.server.status)
        self.send_header("Content-Length", str(len(body)))
        self.send_header("X-Saw", self.headers.get("Forwarded", ""))
        self.send_header("X-Saw-Proto", self.headers.get("X-Forwarded-Proto", ""))
        self.send_header("X-Encoding", self.headers.get("Content-Encoding", ""))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_words: object) -> None:
        pass


@contextmanager
def running_servers(count: int) -> Iterator[list[Server]]:
    """`count` servers, closed in the end."""
    running = [Server() for _ in range(count)]
    try:
        yield running
    finally:
        for server in running:
            server.close()


def start(spawn: Callable[..., Process], *words: str) -> tuple[Process, str, str, str]:
    """A gateway; where it takes requests, tells its status, and is reached by other gateways."""
    ports = "--listen", "127.0.0.1:0", "--status", "127.0.0.1:0"
    gateway = spawn(Process, "zlb.cli.main", "gateway", *ports, *words)
    place = gateway.wait_for("^(https?://.*) leads to")[1]
    status = gateway.wait_for("^status at (http://.*)")[1]
    return gateway, place, status, gateway.wait_for("--peer (.*)")[1]


def parse_request(path: str = "/", **headers: str) -> HttpRequest:
    lines = "".join(f"{name.replace('_', '-')}: {value}\r\n" for name, value in headers.items())
    reader = RequestReader()
    reader.feed(f"GET {path} HTTP/1.1\r\nHost: a\r\n{lines}\r\n".encode(errors="surrogateescape"))
    return reader.requests[0]


def get(where: str) -> str:
    with urlopen(where, timeout=ENOUGH_S) as answer:
        return str(answer.read().decode())
