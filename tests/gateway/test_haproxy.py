"""`zlb gateway --haproxy` beside a real HAProxy."""

import csv
import shutil
import socket
import subprocess
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

import pytest

from tests.support.gateways import Server, get, running_servers
from tests.support.processes import ENOUGH_S, Process, free_endpoints, pause

pytestmark = pytest.mark.slow

CONFIGURATION = """
global
  stats socket {socket} mode 600 level admin
defaults
  mode http
  timeout connect 5s
  timeout client 60s
  timeout server 60s
frontend web
  bind {place}
  default_backend app
backend app
  balance random(2)
  server one {server}
"""


@dataclass
class RunningHaproxy:
    """One with the server `one`; requests go to `place`."""

    socket: Path
    place: str

    def read(self) -> dict[str, dict[str, str]]:
        """What it says of each server, by name."""
        with socket.socket(socket.AF_UNIX) as link:
            link.settimeout(ENOUGH_S)
            link.connect(str(self.socket))
            link.sendall(b"show stat app 4 -1\n")
            lines = link.makefile().read().removeprefix("# ").splitlines()
        return {line["svname"]: line for line in csv.DictReader(lines)}

    def wait_for(self, is_so: Callable[[dict[str, dict[str, str]]], bool]) -> None:
        """Read until it is so; the test's time limit ends what never comes."""
        while not is_so(self.read()):
            pause()


@pytest.fixture
def servers() -> Iterator[list[Server]]:
    with running_servers(2) as running:
        yield running


@pytest.fixture
def haproxy(
    servers: list[Server], tmp_path: Path, request: pytest.FixtureRequest
) -> Iterator[RunningHaproxy]:
    program = shutil.which("haproxy") or shutil.which("haproxy", path="/usr/sbin")
    if program is None:
        pytest.skip("haproxy is not installed")
    place = free_endpoints(1)[0].removeprefix("tcp://")
    running = RunningHaproxy(tmp_path / "s", f"http://{place}")
    configuration = tmp_path / "haproxy.cfg"
    configuration.write_text(
        (CONFIGURATION + getattr(request, "param", "")).format(
            socket=running.socket, place=place, server=servers[0].address
        )
    )
    with subprocess.Popen([program, "-db", "-q", "-f", configuration], stderr=subprocess.DEVNULL) as process:
        while not running.socket.exists():
            assert process.poll() is None, "haproxy has ended"
            pause()
        yield running
        process.terminate()


def test_servers_are_added_drained_and_removed(
    spawn: Callable[..., Process], haproxy: RunningHaproxy, servers: list[Server], tmp_path: Path
) -> None:
    one, other = (server.address for server in servers)
    added = f"zlb-{other}"
    listed = tmp_path / "servers"
    listed.write_text(f"{one}\n{other}\n")
    words = "--haproxy", str(haproxy.socket), "--backends-file", str(listed)
    gateway = spawn(Process, "zlb.cli.main", "gateway", *words)
    gateway.wait_for("^HAProxy's backend app has 2 servers")
    haproxy.wait_for(lambda found: added in found)
    assert {get(haproxy.place) for _ in range(40)} == {one, other}

    listed.write_text(f"{one} drain\n{other}\n")
    haproxy.wait_for(lambda found: found["one"]["status"] == "DRAIN")
    assert {get(haproxy.place) for _ in range(10)} == {other}

    servers[1].held.clear()
    waiting = threading.Thread(target=get, args=(haproxy.place,))
    waiting.start()
    haproxy.wait_for(lambda found: found[added]["scur"] == "1")
    listed.write_text(f"{one}\n")
    haproxy.wait_for(lambda found: found["one"]["status"] != "DRAIN" and found[added]["status"] == "DRAIN")
    servers[1].held.set()
    waiting.join()
    haproxy.wait_for(lambda found: list(found) == ["one"])

    listed.write_text(f"{one}\n{other}\n")  # a new server starts slowly
    haproxy.wait_for(lambda found: added in found and int(found[added]["uweight"]) < 100)


def test_weights_of_equal_servers_stay_equal_under_steady_load(
    spawn: Callable[..., Process], haproxy: RunningHaproxy, servers: list[Server]
) -> None:
    words = [word for server in servers for word in ("--backend", server.address)]
    checks = free_endpoints(1)[0].removeprefix("tcp://")
    words += ["--haproxy", str(haproxy.socket), "--agent-checks", checks]
    spawn(Process, "zlb.cli.main", "gateway", *words)
    haproxy.wait_for(lambda found: len(found) == 2)
    for server in servers:
        server.takes_s = 0.01
    with ThreadPoolExecutor(8) as clients:
        for _ in range(10):
            assert set(clients.map(get, 20 * [haproxy.place])) == {server.address for server in servers}
            assert {line["uweight"] for line in haproxy.read().values()} == {"100"}
    host, port = checks.split(":")
    with socket.create_connection((host, int(port)), ENOUGH_S) as check:
        check.sendall(f"{servers[1].address}\n".encode())
        assert check.makefile().read() == "ready 100%\n"


def test_a_backend_that_haproxy_lacks_is_refused(zlb: Callable[..., object], haproxy: RunningHaproxy) -> None:
    answer = zlb("gateway", "--haproxy", str(haproxy.socket), "--haproxy-backend", "none")
    assert "choose one of HAProxy's backends with --haproxy-backend: app" in str(answer)
    assert "code=2" in str(answer)


def test_added_servers_have_health_checks(
    spawn: Callable[..., Process], haproxy: RunningHaproxy, servers: list[Server]
) -> None:
    words = [word for server in servers for word in ("--backend", server.address)]
    spawn(Process, "zlb.cli.main", "gateway", "--haproxy", str(haproxy.socket), *words).wait_for("has 2")
    servers[1].close()
    haproxy.wait_for(lambda found: found[f"zlb-{servers[1].address}"]["status"] == "DOWN")
    assert {get(haproxy.place) for _ in range(10)} == {servers[0].address}


@pytest.mark.parametrize(
    "haproxy",
    ["  server alias {server}\n  server-template slot 2 app.invalid:80 init-addr none\n"],
    indirect=True,
    ids=["slots"],
)
def test_empty_slots_are_ignored_and_aliases_get_weights(
    spawn: Callable[..., Process], haproxy: RunningHaproxy
) -> None:
    gateway = spawn(Process, "zlb.cli.main", "gateway", "--haproxy", str(haproxy.socket))
    assert gateway.wait_for(r"has (\d+) server")[1] == "1"
    assert [line["uweight"] for line in haproxy.read().values()] == ["100", "100", "1", "1"]
