"""How fast are files over zlb, beside nginx with the same file, client language and machine, in the same round?

One server process and one client on loopback; the file is in memory. Each round asks everyone in turn:

* `read`: a large file from begin to end, in pieces of 8 MiB, MB/s. For nginx that is `http.client`, whose buffer is
  filled in place;
* `getattr`: attributes of open files, a second: with 16 requests in flight, and 1,000 files to a request;
* `stat`: one name after the other, looked up, a second;
* `hints`: reads of 4 KiB by the server's own storage, without any network, a second: with files that stay open between
  requests, and with every file opened and closed for each. This is what a server without any state would pay.

With `--small-files 5000` it times `zlb files get` and `put` of that many 1 kB files against local `rsync -a` instead,
process start included. Only `put` waits for stable storage. `TMPDIR` selects the file system.

CPU times of server and client are told beside, since they depend less on what else the machine does. Without nginx its
row is left out.
"""

import http.client
import os
import shutil
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import NamedTuple

import click
from support import common

from zlb.core.files import Attributes, DescribeFiles, GetAttributes, Listing, Lookup, ReadFile
from zlb.files import FileClient
from zlb.files.address import show_address
from zlb.files.shared_directory import SharedDirectory

BUFFER_BYTES = 8 << 20
NGINX = """
daemon off; master_process off; pid {0}/nginx.pid; error_log stderr crit;
events {{ }}
http {{ access_log off; sendfile on; server {{ listen 127.0.0.1:{1} reuseport; root {2}; }} }}
"""


@contextmanager
def serve(directory: Path, nginx: str | None) -> Iterator[tuple[FileClient, int, int, int | None]]:
    """Both servers: the client of zlb's, the port of nginx, and their process ids."""
    with ExitStack() as stack:
        where = "tcp://127.0.0.1:*"
        command = [
            sys.executable,
            "-m",
            "zlb.cli.main",
            "files",
            "serve",
            str(directory),
            "--listen",
            where,
            "--writable",
        ]
        zlb = stack.enter_context(subprocess.Popen(command, stdout=subprocess.PIPE, text=True))
        stack.callback(zlb.terminate)
        assert zlb.stdout is not None
        address = zlb.stdout.readline().split()[2].rstrip("/,")
        reserved = stack.enter_context(socket.socket())  # nginx cannot say which port it got, but share one
        reserved.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
        reserved.bind(("127.0.0.1", 0))
        port = reserved.getsockname()[1]
        if nginx:
            state = Path(stack.enter_context(tempfile.TemporaryDirectory()))
            (state / "conf").write_text(NGINX.format(state, port, directory))
            web = stack.enter_context(subprocess.Popen([nginx, "-p", str(state), "-c", str(state / "conf")]))
            stack.callback(web.terminate)
        yield stack.enter_context(FileClient(address)), port, zlb.pid, web.pid if nginx else None


def read_zlb(client: FileClient) -> int:
    """The whole file, into one buffer; returns its size."""
    buffer, size = bytearray(BUFFER_BYTES), 0
    with client.open_raw("large", os.O_RDONLY) as file:
        while count := file.readinto(buffer):
            size += count
    return size


def read_nginx(port: int) -> int:
    """The same over HTTP."""
    connection, buffer, size = http.client.HTTPConnection("127.0.0.1", port), bytearray(BUFFER_BYTES), 0
    for _ in range(100):  # it may have just been started
        try:
            connection.connect()
            break
        except ConnectionRefusedError:
            time.sleep(0.05)
    connection.request("GET", "/large")
    answer = connection.getresponse()
    while count := answer.readinto(buffer):
        size += count
    connection.close()
    return size


class Figure(NamedTuple):
    """How much was done a second, and what CPU time each unit of it took, in microseconds."""

    rate: float
    server_us: float
    client_us: float


def measure(act: Callable[[], int], server: int | None, seconds: float) -> Figure:
    """Let `act` ask the process `server`, again and again for `seconds` at least."""

    def read_server_s() -> float:
        return 0.0 if server is None else common.read_cpu_s(server)

    began, client_began, server_began, done = time.perf_counter(), time.process_time(), read_server_s(), 0
    is_open = common.open_window(seconds)
    while is_open(done):
        done += act()
    took = time.perf_counter() - began
    client_s, server_s = time.process_time() - client_began, read_server_s() - server_began
    return Figure(done / took, server_s / done * 1e6, client_s / done * 1e6)


def get_attributes(client: FileClient, found: Attributes) -> int:
    """Many at once."""
    return sum(1 for _ in client.connection.ask_all(GetAttributes(found.handle) for _ in range(1_000)))


def describe_many(client: FileClient, found: Attributes) -> int:
    """The same in one request."""
    listing = client.connection.ask(DescribeFiles((found.handle,) * 1_000))
    assert isinstance(listing, Listing)
    return len(listing.entries)


def read_storage(directory: Path, open_files: int) -> Callable[[], int]:
    """Reads of 4 KiB by the storage of a server that keeps at most `open_files` open."""
    storage = SharedDirectory(directory, False, open_files)
    found = storage.perform(Lookup(b"large"))
    assert isinstance(found, Attributes)

    def act() -> int:
        for at in range(1_000):
            storage.perform(ReadFile(found.handle, at << 12, 4096))
        return 1_000

    return act


def compare_directory_copies(count: int, rounds: int) -> dict[str, list[float]]:
    """Print and return the seconds that each command takes to copy `count` files to a new directory."""
    if not shutil.which("rsync"):
        raise click.ClickException("rsync is not installed")
    seconds: dict[str, list[float]] = {}
    with tempfile.TemporaryDirectory() as root, serve(Path(root), None) as (client, *_):
        source, address = Path(root, "source"), show_address(client.endpoint)
        source.mkdir()
        for number in range(count):
            (source / str(number)).write_bytes(os.urandom(1000))
        zlb = sys.executable, "-m", "zlb", "files"
        for number in range(rounds):
            commands = {
                "rsync -a": ["rsync", "-a", f"{source}/", f"{root}/rsync{number}"],
                "zlb files get": [*zlb, "get", f"{address}source", f"{root}/get{number}"],
                "zlb files put": [*zlb, "put", str(source), f"{address}put{number}"],
            }
            for name, command in commands.items():
                os.sync()
                began = time.perf_counter()
                subprocess.run(command, check=True, env=os.environ | {"XDG_CACHE_HOME": root})
                seconds.setdefault(name, []).append(time.perf_counter() - began)
                assert len(os.listdir(Path(root, command[-1].rpartition("/")[2]))) == count
    medians = {name: common.median_spread(times)["median"] for name, times in seconds.items()}
    rows = [(name, f"{took:.2f}", f"{took / medians['rsync -a']:.1f}") for name, took in medians.items()]
    common.print_table(("", "median, s", "times rsync -a"), rows)
    return seconds


@click.command()
@common.options(rounds=5, seconds=1.0, of="Of each measurement.")
@click.option("--megabytes", default=512, show_default=True, help="Of the large file.")
@click.option("--small-files", default=0, help="Time directory copies of this many files instead.")
def main(rounds: int, seconds: float, save: bool, megabytes: int, small_files: int) -> None:
    """Measure, and print a table."""
    if small_files:
        times = compare_directory_copies(small_files, rounds)
        if save:
            common.record("small_files", {"files": small_files}, {"seconds": times})
        return
    nginx = shutil.which("nginx") or shutil.which("nginx", path="/usr/sbin")
    results: dict[str, list[Figure]] = {}
    with tempfile.TemporaryDirectory(dir="/var/tmp") as name:  # a file system that can tell what is in memory
        directory = Path(name)
        directory.chmod(0o755)
        (directory / "large").write_bytes(os.urandom(1 << 20) * megabytes)
        with serve(directory, nginx) as (client, port, zlb_pid, nginx_pid):
            found = client.stat("large")
            measured: dict[str, tuple[Callable[[], int], int | None]] = {
                "read, zlb, MB": (lambda: read_zlb(client) // 10**6, zlb_pid),
                "getattr, zlb": (lambda: get_attributes(client, found), zlb_pid),
                "getattr of 1,000 files, zlb": (lambda: describe_many(client, found), zlb_pid),
                "stat one by one, zlb": (lambda: int(bool(client.stat("large"))), zlb_pid),
                "4 KiB from storage with open files": (read_storage(directory, 256), None),
                "4 KiB from storage that opens each time": (read_storage(directory, 0), None),
            }
            if nginx_pid is not None:
                measured["read, nginx, MB"] = (lambda: read_nginx(port) // 10**6, nginx_pid)
            for _ in range(rounds):
                for what, (act, pid) in measured.items():
                    results.setdefault(what, []).append(measure(act, pid, seconds))
    rows = []
    for what, figures in sorted(results.items()):
        rates, server_us, client_us = (
            common.median_spread([figure[number] for figure in figures]) for number in range(3)
        )
        spread = f"{rates['median']:,.0f} ({rates['min']:,.0f} - {rates['max']:,.0f})"
        rows.append((what, spread, f"{server_us['median']:,.1f} us", f"{client_us['median']:,.1f} us"))
    common.print_table(("", "a second", "CPU of the server for one", "of the client"), rows)
    if save:
        common.record("files", {"megabytes": megabytes, "seconds": seconds}, {"rounds": results})


if __name__ == "__main__":
    main()
