"""`zlb gateway` as operators run it: TLS, WebSockets, sessions, health checks, draining."""

import asyncio
import fcntl
import gzip
import json
import os
import signal
import socket
import ssl
from collections.abc import Callable, Iterator
from datetime import UTC, datetime, timedelta
from http.client import HTTPConnection
from ipaddress import ip_address
from pathlib import Path
from urllib.error import HTTPError
from urllib.request import Request, urlopen

import aiohttp
import pytest
from aiohttp import web
from click.testing import CliRunner
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import NameOID

from tests.support.gateways import Server, get, running_servers, start
from tests.support.module_process import ModuleProcess
from tests.support.processes import ENOUGH_S, Process, pause, spawning
from zlb.cli.commands.gateway import gateway as gateway_command

pytestmark = pytest.mark.slow


@pytest.fixture
def servers() -> Iterator[list[Server]]:
    with running_servers(2) as running:
        yield running


def write_certificate(path: Path, serial: int) -> None:
    """A certificate of 127.0.0.1 that signs itself, and its key."""
    key = ec.generate_private_key(ec.SECP256R1())
    name, now = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, "test")]), datetime.now(UTC)
    certificate = (
        x509.CertificateBuilder(name, name, key.public_key(), serial, now, now + timedelta(1))
        .add_extension(x509.SubjectAlternativeName([x509.IPAddress(ip_address("127.0.0.1"))]), critical=False)
        .sign(key, hashes.SHA256())
    )
    pem = serialization.Encoding.PEM
    text = key.private_bytes(pem, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
    new = path.with_suffix(".new")
    new.write_bytes(text + certificate.public_bytes(pem))
    new.replace(path)


def test_a_port_that_is_taken_is_named_once(servers: list[Server]) -> None:
    where = servers[0].address
    taken = CliRunner().invoke(gateway_command, ["--backend", where, "--listen", where])
    assert taken.exit_code == 7
    assert taken.stderr.count(where.rpartition(":")[2]) == 1 and "already in use" in taken.stderr


def test_tls_follows_its_certificate(
    spawn: Callable[..., Process], servers: list[Server], tmp_path: Path
) -> None:
    path = tmp_path / "cert.pem"
    write_certificate(path, 1)
    gateway, place, _, _ = start(spawn, "--backend", servers[0].address, "--cert", str(path))
    assert place.startswith("https://")
    for serial in (1, 2):
        if serial > 1:
            write_certificate(path, serial)
            gateway.wait_for("^new certificate from ")
        with urlopen(place, timeout=ENOUGH_S, context=ssl.create_default_context(cafile=str(path))) as answer:
            assert answer.read().decode() == servers[0].address
            assert "proto=https" in answer.headers["X-Saw"]


def test_a_session_stays_at_its_server_also_while_that_drains(
    spawn: Callable[..., Process], servers: list[Server], tmp_path: Path
) -> None:
    listed, log = tmp_path / "servers", tmp_path / "access.log"
    lines = [f"{server.address}\n" for server in servers]
    listed.write_text("".join(lines))
    words = "--backends-file", str(listed), "--sticky", "cookie", "--access-log", str(log)
    gateway, place, status, endpoint = start(spawn, *words)
    _, other, _, _ = start(spawn, *words, "--peer", endpoint)
    with urlopen(place, timeout=ENOUGH_S) as answer:
        mine, cookie = answer.read().decode(), answer.headers["Set-Cookie"].partition(";")[0]
    assert mine not in cookie

    listed.write_text(
        "".join(line.replace("\n", " drain\n") if line.startswith(mine) else line for line in lines)
    )
    gateway.wait_for("^2 servers, 1 of them draining")
    for place_ in (place, other):
        with urlopen(Request(place_, headers={"Cookie": cookie}), timeout=ENOUGH_S) as answer:
            assert answer.read().decode() == mine
            assert answer.headers["Set-Cookie"] is None
    assert mine not in {get(place) for _ in range(20)}
    assert '"GET / HTTP/1.1" 200 ' in log.read_text()

    listed.write_text("nonsense\n")
    gateway.wait_for("servers:1: 'nonsense' is not HOST:PORT.*; keeping the previous one$")
    listed.write_text("")
    gateway.wait_for("^the list of servers is empty; keeping the previous one$")
    assert len(json.loads(get(status))["servers"]) == 2


def test_a_server_that_fails_its_checks_gets_no_requests(
    spawn: Callable[..., Process], servers: list[Server]
) -> None:
    words = [word for server in servers for word in ("--backend", server.address)]
    servers[0].health = 500
    _, place, status, _ = start(spawn, *words, "--check", "/health")
    while json.loads(get(status))["servers"][0]["state"] != "down":
        assert servers[1].is_checked.wait(ENOUGH_S)
        pause()
    assert {get(place) for _ in range(20)} == {servers[1].address}
    servers[0].health = 204
    while json.loads(get(status))["servers"][0]["state"] != "up":
        pause()


def test_a_compressed_body_arrives_as_it_was_sent(
    spawn: Callable[..., Process], servers: list[Server]
) -> None:
    _, place, _, _ = start(spawn, "--backend", servers[0].address)
    body = gzip.compress(b"hello")
    with urlopen(Request(place, body, {"Content-Encoding": "gzip"}), timeout=ENOUGH_S) as answer:
        assert (answer.headers["X-Encoding"], answer.read()) == ("gzip", body)


async def echo(request: web.Request) -> web.StreamResponse:
    """A server's side of a WebSocket; it ends with the code that the client names."""
    socket = web.WebSocketResponse(protocols=("chat",))
    await socket.prepare(request)
    async for message in socket:
        if message.type is aiohttp.WSMsgType.BINARY:
            await socket.send_bytes(message.data)
        elif message.data.isdigit():
            await socket.close(code=int(message.data))
        else:
            await socket.send_str(f"{request.headers['X-Forwarded-For']} said {message.data}")
    return socket


async def use_websockets(place: str, gateway: Process) -> None:
    async with aiohttp.ClientSession() as session:
        async with session.ws_connect(f"{place}/echo", protocols=("other", "chat")) as socket:
            assert socket.protocol == "chat"
            await socket.send_str("hi")
            assert (await socket.receive()).data == "127.0.0.1 said hi"
            await socket.send_bytes(bytes(300_000))
            assert (await socket.receive()).data == bytes(300_000)
            await socket.send_str("4001")
            assert (await socket.receive()).data == 4001
        with pytest.raises(aiohttp.WSServerHandshakeError, match="404"):
            await session.ws_connect(f"{place}/none")
        async with session.ws_connect(f"{place}/echo") as socket:
            gateway.popen.send_signal(signal.SIGTERM)
            assert (await socket.receive()).data == aiohttp.WSCloseCode.GOING_AWAY


def test_a_gateway_answers_though_nobody_reads_what_it_says(
    environment: dict[str, str], servers: list[Server]
) -> None:
    words = "gateway", "-v", "--listen", "127.0.0.1:0", "--backend", servers[0].address
    reading, writing = os.pipe()
    fcntl.fcntl(writing, fcntl.F_SETPIPE_SZ, 4096)
    gateway = ModuleProcess("zlb.cli.main", words, environment, stdout=writing)
    os.close(writing)
    try:
        place = os.read(reading, 4096).decode().partition(" ")[0]
        for _ in range(10):
            get(f"{place}/{'x' * 1000}")
    finally:
        gateway.kill()
        os.close(reading)


def test_a_service_outlives_sighup_and_tells_of_too_many_connections_once(
    spawn: Callable[..., Process], servers: list[Server]
) -> None:
    words = "gateway", "--listen", "127.0.0.1:0", "--backend", servers[0].address
    prefix = "setsid", "sh", "-c", 'ulimit -n 60; exec "$@"', "sh"
    gateway = spawn(Process, "zlb.cli.main", *words, prefix=prefix)
    port = int(gateway.wait_for(r":(\d+) leads to")[1])
    gateway.popen.send_signal(signal.SIGHUP)  # reload, say service managers
    clients = [socket.create_connection(("127.0.0.1", port)) for _ in range(60)]
    gateway.wait_for("raise ulimit -n")
    for client in clients:
        client.close()


def test_a_second_ctrl_c_does_not_wait_for_answers(spawn: Callable[..., Process]) -> None:
    with socket.create_server(("127.0.0.1", 0)) as server:
        server.settimeout(ENOUGH_S)
        gateway, place, _, _ = start(spawn, "--backend", f"127.0.0.1:{server.getsockname()[1]}")
        client = HTTPConnection(place.removeprefix("http://"))
        client.request("GET", "/")
        asked, _ = server.accept()
        gateway.popen.send_signal(signal.SIGINT)
        gateway.wait_for("Ctrl-C again")
        assert gateway.end(signal.SIGINT) == -signal.SIGINT
        client.close()
        asked.close()


def test_websockets_pass_through_and_end_with_the_gateway(spawn: Callable[..., Process]) -> None:
    async def run() -> None:
        application = web.Application()
        application.add_routes([web.get("/echo", echo)])
        runner = web.AppRunner(application)
        await runner.setup()
        await web.TCPSite(runner, "127.0.0.1", 0).start()
        server = f"127.0.0.1:{runner.addresses[0][1]}"
        gateway, place, _, _ = await asyncio.to_thread(start, spawn, "--backend", server)
        async with asyncio.timeout(ENOUGH_S):
            await use_websockets(place, gateway)
            assert await asyncio.to_thread(gateway.popen.wait, ENOUGH_S) == 0
        await runner.cleanup()

    asyncio.run(run())


@pytest.mark.parametrize(
    ("host", "is_trusted"), [("127.0.0.1", True), ("127.0.0.1", False), ("localhost", True)]
)
def test_https_backend_is_verified(environment, servers, tmp_path, host, is_trusted):
    path = tmp_path / "cert.pem"
    write_certificate(path, 1)
    with spawning(environment | ({"SSL_CERT_FILE": str(path)} if is_trusted else {})) as spawn:
        _, secure, _, _ = start(spawn, "--backend", servers[0].address, "--cert", str(path))
        line = f"{secure.replace('127.0.0.1', host)} path=/app slots=1"
        gateway, place, _, _ = start(spawn, "--backend", line, "--queue-timeout", "1h")
        if is_trusted and host == "127.0.0.1":
            assert get(f"{place}/app") == servers[0].address
            with pytest.raises(HTTPError, match="404") as caught:
                get(place)
        else:
            with pytest.raises(HTTPError, match="502") as caught:
                get(f"{place}/app")
            gateway.wait_for("^no TLS connection with ")
        caught.value.close()


def test_options_without_effect_are_reported(servers):
    where = servers[0].address
    words = ["--backend", where, "--listen", where, "--json", "--haproxy-backend=a", "--queue-timeout=1"]
    output = CliRunner().invoke(gateway_command, words).output
    for option in "--json", "--haproxy-backend", "--queue-timeout":
        assert f"{option} has no effect" in output
