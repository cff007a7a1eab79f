"""Two HTTP load balancers share their load data, and one serves on when the other is killed.

    python examples/two_gateways.py

Gateways need aiohttp (the `gateway` extra). In the .venv of a clone, the first run installs it.
"""

import json
import re
import subprocess
import sys
import threading
import time
from contextlib import ExitStack, closing
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from importlib.util import find_spec
from pathlib import Path

from zlb.drivers.temporary_state import temporary_state


class Backend(BaseHTTPRequestHandler):
    """A web server that answers with its own address, but never finishes a request for /slow."""

    def do_GET(self) -> None:
        """Answer a request."""
        if self.path == "/slow":
            threading.Event().wait()
        host, port = self.connection.getsockname()
        self.send_response_only(200)
        self.end_headers()
        self.wfile.write(f"{host}:{port}".encode())


class Gateway:
    """A `zlb gateway` process on free ports. It is killed when `cleanup` closes."""

    def __init__(self, cleanup: ExitStack, *options: str) -> None:
        command = [sys.executable, "-m", "zlb", "gateway", "--listen=127.0.0.1:0", "--status=127.0.0.1:0"]
        self.process = subprocess.Popen([*command, *options], stdout=subprocess.PIPE, text=True)
        cleanup.enter_context(self.process)
        cleanup.callback(self.process.kill)
        self.address = self.read_address()
        self.status = self.read_address()
        self.gossip = self.read_address()

    def read_address(self) -> str:
        """Return the next address that the gateway prints."""
        assert self.process.stdout is not None
        for line in self.process.stdout:
            if found := re.search(r"127\.0\.0\.1:\d+", line):
                return found[0]
        sys.exit("the gateway did not start")

    def wait_for_busy(self, count: int) -> list[str]:
        """Wait until the status page shows `count` backends with work from other gateways, and return them."""
        while True:
            backends = json.loads(get(self.status))["servers"]
            busy = [backend["address"] for backend in backends if backend["work_of_others_ms"]]
            if len(busy) == count:
                return busy
            time.sleep(0.05)


def get(address: str) -> str:
    """Return the page at http://ADDRESS/."""
    with closing(HTTPConnection(address)) as connection:
        connection.request("GET", "/")
        return connection.getresponse().read().decode()


def start_backend() -> str:
    """Start a backend in a thread, and return its address."""
    server = ThreadingHTTPServer(("127.0.0.1", 0), Backend)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    return f"127.0.0.1:{server.server_port}"


clone = Path(__file__).resolve().parents[1]
if find_spec("aiohttp") is None and Path(sys.prefix).resolve() == clone / ".venv":
    print("Installing aiohttp, which gateways need, into .venv (first run only).")
    pip = [sys.executable, "-m", "pip", "--quiet", "--disable-pip-version-check"]
    if subprocess.run([*pip, "install", "aiohttp"], check=False).returncode != 0:
        sys.exit("pip could not install aiohttp. Fix the error above, and run this example again.")

with temporary_state(), ExitStack() as cleanup:
    numbers = {start_backend(): number for number in (1, 2, 3)}
    # The default policy also weighs response times. This one only counts requests, which is easier to follow.
    options = ["--policy=least-loaded", *(f"--backend={address}" for address in numbers)]
    first = Gateway(cleanup, *options)
    second = Gateway(cleanup, *options, "--peer", first.gossip)
    print(f"Gateways A ({first.address}) and B ({second.address}) share backends 1, 2 and 3.")

    print("A gets two slow requests.")
    for _ in range(2):
        client = cleanup.enter_context(closing(HTTPConnection(first.address)))
        client.request("GET", "/slow")
    print("  B hears from A that these are busy:", *(numbers[address] for address in second.wait_for_busy(2)))
    print("  B sends its own requests to:", *(numbers[get(second.address)] for _ in range(20)))

    print("A is killed. B serves on, and forgets A's load.")
    first.process.kill()
    second.wait_for_busy(0)
    print("  B sends its own requests to:", *(numbers[get(second.address)] for _ in range(20)))
