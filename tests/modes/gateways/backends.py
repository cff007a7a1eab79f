"""Backends that do what a request's `X-Plan` header says, count their work, and note what they should not have got."""

import json
import posixpath
import re
import socket
import ssl
import struct
import threading
import time
from contextlib import contextmanager, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from random import Random
from typing import NamedTuple
from urllib.parse import unquote, urljoin
from zlib import crc32

from tests.support.ports import free_ports
from tests.support.processes import ENOUGH_S

PATTERN = Random(0).randbytes(50_021).hex().encode()
READINGS = {
    "literal": lambda path: path,
    "nginx": lambda path: posixpath.normpath(unquote(path)),
    "RFC 3986": lambda path: urljoin("/", "/" + path.lstrip("/")),
    "WHATWG": lambda path: posixpath.normpath(re.sub("(?i)%2e", ".", path).replace("\\", "/")),
    "Tomcat": lambda path: posixpath.normpath(unquote(re.sub(";[^/]*", "", path))),
    "Windows": lambda path: posixpath.normpath(unquote(path).replace("\\", "/")),
}


def make_bytes(size):
    return (PATTERN * (size // len(PATTERN) + 1))[:size]


class Listing(NamedTuple):
    """The options of a backend's line; empty if it has none."""

    host: str
    path: str
    model: str

    @property
    def options(self):
        return " ".join(f"{name}={value}" for name, value in self._asdict().items() if value)


class CountingBackend:
    """A server that keeps its port and its counts through restarts. It adds complaints to `faults`."""

    def __init__(self, listing, tls, slots, faults):
        self.listing, self.tls, self.slots, self.faults = listing, tls, slots, faults
        (self.port,) = free_ports(1)
        self.working, self.connections = set(), set()
        self.names = []
        """Of the requests that it has worked on."""
        self.gate = threading.Event()
        """Requests whose plan is `held` work until it is set, even if their client has left."""
        self.is_loading = self.is_failing = self.reports_busy = False
        self.checks = 0
        self.ignores_checks = False
        self.stalls = 0
        """How many further connections get no answer, not even a TLS handshake."""
        self.start()

    @property
    def line(self):
        return f"{'https' if self.tls else 'http'}://127.0.0.1:{self.port} {self.listing.options}"

    def start(self):
        self._server = _Server(("127.0.0.1", self.port), _Handler)
        self._server.backend = self
        threading.Thread(target=self._server.serve_forever, args=[0.05], daemon=True).start()

    def stop(self):
        self._server.shutdown()
        self._server.server_close()
        for connection in list(self.connections):
            with suppress(OSError):  # closed meanwhile
                socket.socket.shutdown(connection, socket.SHUT_RDWR)

    @contextmanager
    def count_work(self, handler):
        self.working.add(handler)
        if self.slots and len(self.working) > self.slots:
            self.faults.append(f"limit: {len(self.working)} requests at once with {self.slots} slots")
        yield
        self.working.remove(handler)

    def check_listing(self, host, target, body):
        listing = self.listing
        expected_host = f"127.0.0.1:{self.port}" if target == "/health" else listing.host
        if expected_host and host != expected_host:
            self.faults.append(f"host: {listing} got {host}")
        if listing.path and target != "/health":
            for name, read in READINGS.items():
                for path in target.partition("?")[0], re.split("[?#]", target)[0]:
                    if unquote(read(path)).lstrip("/").split("/")[0] != listing.path[1:]:
                        self.faults.append(f"path: {listing} got {target}, which is {read(path)} ({name})")
        if listing.model and body:
            pairs = json.loads(body, object_pairs_hook=list)
            models = {value for key, value in pairs if key.lower() == "model"}
            if models != {listing.model}:
                self.faults.append(f"model: {listing} got {models}")


class _Server(ThreadingHTTPServer):
    request_queue_size = 128

    def finish_request(self, request, address):
        with suppress(OSError):  # clients leave at any time
            if self.backend.stalls:
                self.backend.stalls -= 1
                while request.recv(1 << 16):
                    pass
                return
            if self.backend.tls:
                request = self.backend.tls.wrap_socket(request, server_side=True)
            self.backend.connections.add(request)
            with request:
                super().finish_request(request, address)
        self.backend.connections.discard(request)


class _Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True
    challenged = user = ""

    def log_message(self, *_):
        pass

    def do_GET(self):
        backend = self.server.backend
        plan = json.loads(self.headers.get("X-Plan", "{}"))
        if plan.get("ignores_upload"):
            self.send_download(plan, b"")
            return
        body = self.read_body()
        backend.check_listing(self.headers["Host"], self.requestline.split()[1], body)
        backend.checks += self.path == "/health"
        if self.path == "/health" and backend.ignores_checks:
            self.rfile.read()
        elif plan.get("crashes"):
            self.end(plan["ending"])
        elif backend.is_loading or (self.path == "/health" and backend.reports_busy):
            self.answer(503)
        elif self.path in ("/health", "/v1/models"):
            self.answer(401 if self.headers["Authorization"] == "Bearer wrong" else 200)
        elif backend.is_failing:
            self.answer(502)
        elif plan.get("echoes"):
            self.answer(200, json.dumps([backend.port, self.headers["Host"]]))
        elif self.headers["Upgrade"]:
            self.serve_websocket(plan)
        elif plan.get("login"):
            self.log_in()
        elif plan.get("direct"):
            self.send_download(plan, body)
        else:
            with backend.count_work(self):
                backend.names.append(plan.get("name"))
                if plan.get("held"):
                    backend.gate.wait(ENOUGH_S)
            self.send_download(plan, body)

    def do_POST(self):
        self.do_GET()

    def read_exactly(self, size):
        data = self.rfile.read(size)
        if len(data) < size:
            raise ConnectionAbortedError
        return data

    def read_body(self):
        if not self.headers["Transfer-Encoding"]:
            return self.read_exactly(int(self.headers.get("Content-Length", 0)))
        pieces = []
        while size := int(self.rfile.readline() or b"0", 16):
            pieces.append(self.read_exactly(size + 2)[:-2])
        self.read_exactly(2)
        return b"".join(pieces)

    def answer(self, status, text=""):
        self.wfile.write(f"HTTP/1.1 {status} -\r\nContent-Length: {len(text)}\r\n\r\n{text}".encode())

    def log_in(self):
        """Like NTLM, this takes two requests on one connection, and lasts as long as that."""
        if credentials := self.headers["Authorization"]:
            name = credentials.split()[1]
            self.user = name if self.challenged == name else ""
            self.challenged = name
        self.answer(200 if self.user else 401, self.user)

    def send_download(self, plan, upload):
        body = make_bytes(plan.get("size", 2))
        framing, ending = plan.get("framing", "length"), plan.get("ending", "keep")
        head = f"HTTP/1.1 200 OK\r\nX-Upload: {len(upload)} {crc32(upload)}\r\n"
        if framing == "length":
            head += f"Content-Length: {len(body)}\r\n"
        elif framing == "chunks":
            head += "Transfer-Encoding: chunked\r\n"
            body = b"%x\r\n%b\r\n0\r\n\r\n" % (len(body), body)
        if ending != "keep":
            head += "Connection: close\r\n"
        half = len(body) // 2
        self.wfile.write(f"{head}\r\n".encode() + body[:half])
        if plan.get("pauses"):
            self.server.backend.gate.wait(ENOUGH_S)
        if ending not in ("cut", "reset"):
            self.wfile.write(body[half:])
        self.end(ending)

    def serve_websocket(self, plan):
        """Send a frame and close, or slowly read the client's until that closes."""
        self.wfile.write(b"HTTP/1.1 101 -\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n")
        if plan["is_upload"]:
            self.server.backend.names.append((plan["name"], crc32(read_slowly(self.rfile))))
        else:
            self.wfile.write(make_frame(plan["size"]))
        self.end("close")

    def end(self, ending):
        self.close_connection = ending != "keep"
        if ending == "reset":
            self.connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        elif ending == "shutdown":
            self.connection.shutdown(socket.SHUT_WR)
        elif ending == "notify" and self.server.backend.tls:
            self.connection.setblocking(False)
            with suppress(ssl.SSLError):  # it does not wait for the other side's close_notify
                self.connection.unwrap()


def make_frame(size):
    return b"\x82\x7f" + size.to_bytes(8) + make_bytes(size)


def read_slowly(stream, pause_s=0.005):
    pieces = []
    while piece := stream.read(1 << 16):
        pieces.append(piece)
        time.sleep(pause_s)
    return b"".join(pieces)
