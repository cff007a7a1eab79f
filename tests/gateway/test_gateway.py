"""`zlb gateway` as a process, before small HTTP servers in this one."""

import json
import signal
import socket
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import FIRST_COMPLETED, ThreadPoolExecutor, wait
from http.client import IncompleteRead
from pathlib import Path
from urllib.error import HTTPError
from urllib.request import Request, urlopen

import pytest

from tests.support.gateways import Server, get, running_servers, start
from tests.support.processes import ENOUGH_S, Process, free_endpoints, pause, spawning
from tests.support.waiting import wait_until
from zlb.protocols.gateway.arbiter_choice import JOIN_NS

pytestmark = pytest.mark.slow

BODY = bytes(range(256)) * 4096


@pytest.fixture
def servers() -> Iterator[list[Server]]:
    with running_servers(3) as running:
        yield running


@pytest.fixture(scope="module")
def gateway(environment: dict[str, str]) -> Iterator[tuple[str, Server, Server]]:
    """Where one takes requests, the server behind it, and one that it must not reach."""
    behind, other = Server(), Server()
    with spawning(environment) as spawn:
        yield start(spawn, "--backend", behind.address)[1], behind, other
    behind.close()
    other.close()


def test_requests_are_shared_and_survive_the_death_of_a_server(
    spawn: Callable[..., Process], servers: list[Server], tmp_path: Path
) -> None:
    listed = tmp_path / "servers"
    listed.write_text("".join(f"{server.address}\n" for server in servers[:2]))
    gateway, place, status, _ = start(spawn, "--backends-file", str(listed))
    got = Counter(get(place) for _ in range(60))
    assert {*got} == {server.address for server in servers[:2]}

    with urlopen(Request(f"{place}/echo?x=%20", BODY), timeout=ENOUGH_S) as answer:
        assert answer.read() == BODY
        assert answer.headers["X-Saw"].startswith('for=127.0.0.1;host="127.0.0.1:')

    servers[0].close()
    assert {get(place) for _ in range(30)} == {servers[1].address}

    listed.write_text(f"{servers[2].address}  # the new one\n")
    while get(place) != servers[2].address:
        pause()
    assert [one["address"] for one in json.loads(get(status))["servers"]] == [servers[2].address]
    assert gateway.end(signal.SIGTERM) == 0


def test_a_feed_brings_the_list_of_servers(
    spawn: Callable[..., Process], servers: list[Server], tmp_path: Path
) -> None:
    listed, name = tmp_path / "servers", f"servers-{servers[0].server_address[1]}"
    listed.write_text(f"{servers[0].address}\n")
    publisher = spawn(Process, "zlb.cli.main", "feed", "publish", name, "--file", str(listed))
    endpoint = publisher.wait_for("published at (tcp://.*)")[1]
    gateway, place, _, _ = start(spawn, "--backends-feed", name)
    _, other, _, _ = start(spawn, "--backends-feed", name, "--feed-peer", endpoint)
    assert get(place) == get(other) == servers[0].address
    listed.write_text(f"{servers[1].address}\n")
    for one in (place, other):
        while get(one) != servers[1].address:
            pause()
    listed.write_text("nonsense\n")
    gateway.wait_for(f"^feed {name}:1: 'nonsense' is not HOST:PORT.*; keeping the previous one$")
    assert get(place) == servers[1].address


def test_a_feed_that_nobody_publishes_is_refused(zlb: Callable[..., object]) -> None:
    answer = str(zlb("gateway", "--backends-feed", "nobodys"))
    assert "no feed called nobodys: give a node that has it with --feed-peer" in answer and "code=5" in answer


def test_without_servers_that_can_answer_clients_are_told_so(
    spawn: Callable[..., Process], servers: list[Server]
) -> None:
    _, place, _, _ = start(spawn, "--backend", servers[0].address, "--max-requests", "1")
    servers[0].held.clear()
    with ThreadPoolExecutor(2) as clients:
        requests = [clients.submit(get, place) for _ in range(2)]
        refused, waiting = wait(requests, ENOUGH_S, FIRST_COMPLETED)
        error = refused.pop().exception()
        assert isinstance(error, HTTPError) and error.code == 503 and error.headers["Retry-After"] == "1"
        error.close()
        servers[0].held.set()
        assert waiting.pop().result() == servers[0].address
    servers[0].close()
    with pytest.raises(HTTPError, match="502") as caught:
        get(place)
    caught.value.close()


def test_gateways_know_of_each_others_work(spawn: Callable[..., Process], servers: list[Server]) -> None:
    words = [word for server in servers for word in ("--backend", server.address)]
    _, busy, _, endpoint = start(spawn, *words)
    _, _, status, _ = start(spawn, *words, "--peer", endpoint)
    for server in servers:
        server.held.clear()
    waiting = threading.Thread(target=get, args=(busy,))
    waiting.start()
    while not any(one["work_of_others_ms"] for one in json.loads(get(status))["servers"]):
        pause()
    for server in servers:
        server.held.set()
    waiting.join()


@pytest.mark.parametrize("option", ["--slots=1", "--accept-agents"])
def test_a_successor_is_ready_only_once_others_could_have_dialled_it(spawn, servers, option):
    backend = f"--backend={servers[0].address}"
    *_, endpoint = start(spawn, backend, option)
    eligible_at = time.monotonic_ns() + JOIN_NS
    start(spawn, backend, option, "--share-port", "--peer", endpoint)
    assert time.monotonic_ns() > eligible_at


def test_a_server_comes_with_its_agent_which_tells_how_busy_it_is(
    spawn: Callable[..., Process], servers: list[Server]
) -> None:
    _, place, status, endpoint = start(spawn, "--accept-agents")
    with pytest.raises(HTTPError, match="503") as caught:
        get(place)
    caught.value.close()
    agent = spawn(Process, "zlb.cli.commands.agent", servers[0].address, "--peer", endpoint, "-v")
    agent.wait_for(f"^reporting the load of {servers[0].address} to g-")
    while not json.loads(get(status))["servers"]:
        pause()
    assert get(place) == servers[0].address
    assert int(agent.wait_for(r"^CPU \d+%, memory (\d+)%, requests ")[1]) > 0

    servers[0].held.clear()
    waiting = threading.Thread(target=get, args=(f"http://{servers[0].address}",))
    waiting.start()
    while not json.loads(get(status))["servers"][0]["work_of_others_ms"]:
        pause()
    servers[0].held.set()
    waiting.join()

    assert agent.end(signal.SIGTERM) == 0
    while json.loads(get(status))["servers"]:
        pause()


def test_a_tracker_brings_gateways_and_servers_together(
    spawn: Callable[..., Process], servers: list[Server], tmp_path: Path
) -> None:
    (where,) = free_endpoints(1)
    tracker = spawn(
        Process, "zlb.cli.commands.tracker", "--data", str(tmp_path / "t"), "--listen", where, "--bootstrap"
    )
    tracker.wait_for(" leads, ")
    gateway, place, status, _ = start(spawn, "--tracker", where)
    other = spawn(Process, "zlb.cli.main", "gateway", "--tracker", where, "--listen", "127.0.0.1:0")
    agent = spawn(Process, "zlb.cli.commands.agent", servers[0].address, "--tracker", where)
    gateway.wait_for("^g-.* shares these servers$")
    while not json.loads(get(status))["servers"]:
        pause()
    assert get(place) == servers[0].address
    agent.wait_for("^reporting the load of .* to g-")
    agent.wait_for("^reporting the load of .* to g-")
    assert agent.end(signal.SIGTERM) == 0
    while json.loads(get(status))["servers"]:
        pause()
    assert other.end(signal.SIGTERM) == 0


def test_an_agent_of_an_unknown_server_is_named(spawn: Callable[..., Process], servers: list[Server]) -> None:
    gateway, _, _, endpoint = start(spawn, "--backend", servers[0].address)
    spawn(Process, "zlb.cli.commands.agent", servers[1].address, "--peer", endpoint)
    gateway.wait_for(f"^{servers[1].address} has an agent but gets no requests: add --backend")


@pytest.mark.parametrize(
    "request_text",
    [
        "GET @127.0.0.1:{port}/ HTTP/1.1\r\nHost: a\r\n\r\n",
        "GET http://user@127.0.0.1:{port}/ HTTP/1.1\r\nHost: a\r\n\r\n",
        "POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 5\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\nGET /hidden",
        "POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 5\r\nContent-Length: 6\r\n\r\n123456",
        "GET / HTTP/1.1\r\nHost: a\r\nX: " + "x" * 100_000 + "\r\n\r\n",
        "nonsense\r\n\r\n",
    ],
    ids=["other host", "user in URL", "two lengths", "two numbers", "long header", "nonsense"],
)
def test_malformed_requests_reach_no_server(gateway: tuple[str, Server, Server], request_text: str) -> None:
    place, behind, other = gateway
    host, port = place.removeprefix("http://").split(":")
    with socket.create_connection((host, int(port)), ENOUGH_S) as client:
        client.sendall(request_text.replace("{port}", str(other.server_address[1])).encode())
        assert client.recv(12, socket.MSG_WAITALL).decode().split()[1] == "400"
    assert behind.asked == other.asked == 0


def exchange(url: str, request: str) -> str:
    host, port = url.removeprefix("http://").split(":")
    with socket.create_connection((host, int(port)), ENOUGH_S) as client, client.makefile() as response:
        client.sendall(request.encode())
        return response.read()


def test_request_target_forms(spawn: Callable[..., Process], servers: list[Server]) -> None:
    backend, other = servers[:2]
    _, url, _, _ = start(spawn, "--backend", backend.address)
    rest = "HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n"
    for path in ("", "/", "?q", "/a?q"):
        response = exchange(url, f"GET http://{other.address}{path} {rest}")
        assert response.endswith(backend.address)
        assert f'host="{other.address}"' in response
    assert other.asked == 0
    assert "Unsupported method ('OPTIONS')" in exchange(url, f"OPTIONS * {rest}")  # from the backend
    assert exchange(url, f"GET * {rest}").split()[1] == "400"
    assert exchange(url, "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n").split()[1] == "505"


def test_idle_timeout(spawn: Callable[..., Process], servers: list[Server]) -> None:
    servers[0].held.clear()
    _, url, _, _ = start(spawn, "--backend", servers[0].address, "--idle-timeout", "100ms")
    assert exchange(url, "GET / HTTP/1.0\r\n\r\n").split()[1] == "504"


def test_a_request_counts_until_its_body_ends(spawn: Callable[..., Process], servers: list[Server]) -> None:
    _, place, status, _ = start(spawn, "--backend", servers[0].address, "--max-requests", "3")

    def count() -> tuple[int, int, int]:
        (server,) = json.loads(get(status))["servers"]
        return server["requests"], server["served"], server["failed"]

    servers[0].held.clear()
    whole, abandoned, truncated = (
        urlopen(f"{place}/{path}", timeout=ENOUGH_S) for path in ("download", "download", "truncated")
    )
    assert count() == (3, 0, 0)
    with pytest.raises(HTTPError, match="503") as caught:
        get(place)
    caught.value.close()
    abandoned.close()
    while count()[0] == 3:
        pause()
    assert count() == (2, 0, 0), "a client that leaves is not the server's fault"
    servers[0].held.set()
    assert whole.read() == b"ab"
    with truncated, pytest.raises((IncompleteRead, ConnectionError)):
        truncated.read()
    assert count() == (0, 1, 1)


def test_an_upload_skips_servers_that_refuse_connections_and_keeps_its_origin(
    spawn: Callable[..., Process], servers: list[Server], tmp_path: Path
) -> None:
    dead = [f"--backend={endpoint.removeprefix('tcp://')}" for endpoint in free_endpoints(5)]
    log = tmp_path / "access.log"
    options = "--policy=round-robin", "--trusted-proxy=127.0.0.0/8", "--sticky=cookie", f"--access-log={log}"
    _, place, _, _ = start(spawn, *dead, "--backend", servers[0].address, *options)
    headers = {"X-Forwarded-For": "192.0.2.1", "X-Forwarded-Proto": "https", "X-Forwarded-Host": "shop"}
    for _ in range(10):  # more retries than the budget has
        with urlopen(Request(place, BODY, headers), timeout=ENOUGH_S) as answer:
            assert answer.read() == BODY
    assert servers[0].asked == 10
    assert answer.headers["X-Saw"] == 'for=192.0.2.1;host="shop";proto=https'
    assert answer.headers["X-Saw-Proto"] == "https" and answer.headers["Set-Cookie"].endswith("; Secure")
    wait_until(log.read_text)
    assert log.read_text().startswith("192.0.2.1 ")
