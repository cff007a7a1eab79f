"""Held bodies, the addresses of backends, and the ends of connections."""

import asyncio
import select
import socket
import ssl
import subprocess
import sys
from contextlib import closing
from unittest.mock import Mock

import pytest

from tests.modes.gateways.site import MAKE_CERTIFICATE
from tests.support.gateways import parse_request
from tests.support.processes import ENOUGH_S
from tests.support.skips import needs_programs
from zlb.core.limits import GATEWAY_BODIES_BYTES_MAX, GATEWAY_MODEL_BYTES_MAX
from zlb.drivers.system.sockets import ignore_new_connections
from zlb.gateway.proxy.backend_connection import BackendConnections
from zlb.gateway.proxy.models import NO_MEMORY, BodyBudget, HeldBody, find_model
from zlb.gateway.proxy.responses import ResponseReader
from zlb.gateway.proxy.websockets import WebSocketTunnel
from zlb.protocols.gateway.backend import Backend


@pytest.mark.parametrize(
    ("body", "model"),
    [
        (b'\xef\xbb\xbf {"x": {"model": "b"}, "model": "a"}\r\n', "a"),
        (b'{"model": "a", "model": "a"}', None),
        (b'{"model": "a", "Model": "b"}', None),
        pytest.param(b"{" + b'"a": 1,' * 2000 + b'"model": "a"}', None, id="many keys"),
        (b'{"model": "\xff"}', None),
        (b'{"\xff": 1}', ""),
        (b"model=a", ""),
        (b'{"x": "\\ud83d", "model": "a"}', None),
        (b'{"model": "a", "x": NaN}', None),
        (b'{"x": NaN}', ""),
        (b'{"model": null}', ""),
        (b'--x\r\nContent-Disposition: form-data; name="model"', ""),
    ],
)
def test_model_is_the_only_such_key_at_the_top(body, model):
    assert find_model(bytearray(body)) == model


def test_budget_leaves_room_for_other_models_and_small_bodies():
    budget = BodyBudget()

    def hold(model, size):
        request, held = parse_request(), HeldBody(budget)
        request.body.append((b'{"model": "%b"}' % model).ljust(size))
        error = held.collect(request) or held.assign(held.model)
        while held.take():
            pass
        return error

    budget.add("a", GATEWAY_MODEL_BYTES_MAX)
    assert (hold(b"a", 100_000), hold(b"b", 100_000)) == (NO_MEMORY, None)
    budget.add("c", GATEWAY_BODIES_BYTES_MAX - budget.total)
    assert (hold(b"b", 100_000), hold(b"a", 100)) == (NO_MEMORY, None)
    assert budget.total == GATEWAY_BODIES_BYTES_MAX and set(budget.by_pool) == {"a", "c"}


def test_each_address_is_tried_and_kept_while_dns_is_slow():
    async def play(port):
        answers = asyncio.Queue()

        async def look_up(*_, **__):
            if not (hosts := await answers.get()):
                raise socket.gaierror(socket.EAI_NONAME, "unknown")
            return [((host, 0),) for host in hosts]

        asyncio.get_running_loop().getaddrinfo = look_up
        connections, backend = BackendConnections(), Backend(f"name:{port}", 0)
        answers.put_nowait(["127.0.0.2", "127.0.0.1"])
        for _ in range(2):
            with closing(await connections.connect(backend)) as connection:
                assert connection.transport.get_extra_info("peername") == ("127.0.0.1", port)
        answers.put_nowait([])
        with pytest.raises(OSError, match="cannot be resolved"):
            await connections.connect(backend)

    with socket.create_server(("127.0.0.1", 0)) as server:
        asyncio.run(play(server.getsockname()[1]))


@pytest.mark.skipif(sys.platform != "linux", reason="not applicable: only Linux has socket filters")
def test_client_of_a_leaving_listener_reaches_its_successor():
    with socket.create_server(("127.0.0.1", 0), reuse_port=True) as old, socket.socket() as client:
        try:
            ignore_new_connections(old)
        except PermissionError:
            pytest.skip("not applicable: this system restricts socket filters")
        client.setblocking(False)
        client.connect_ex(old.getsockname())
        with socket.create_server(old.getsockname(), reuse_port=True) as new:
            old.close()
            assert select.select([new], [], [], ENOUGH_S)[0]


@needs_programs("openssl")
@pytest.mark.parametrize("is_tunnel", [False, True])
def test_tls_input_arrives_if_tcp_ends_while_reading_is_paused(tmp_path, is_tunnel):
    uvloop = pytest.importorskip("uvloop")
    subprocess.run(MAKE_CERTIFICATE.split(), cwd=tmp_path, capture_output=True, check=True)
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(tmp_path / "cert.pem", tmp_path / "key.pem")
    sent = b"HTTP/1.1 200 OK\r\n\r\nthe end"

    def answer(server):
        with tls.wrap_socket(server.accept()[0], server_side=True) as link:
            link.recv(1)
            link.sendall(sent)

    async def play(server):
        serving = asyncio.create_task(asyncio.to_thread(answer, server))
        connections, ended = BackendConnections(), asyncio.Event()
        connections.tls = ssl.create_default_context(cafile=tmp_path / "cert.pem")
        backend = Backend(f"127.0.0.1:{server.getsockname()[1]}", 0, is_tls=True)
        connection = await connections.connect(backend)
        connection.exchange = Mock(on_backend_closed=lambda *_, **__: ended.set())
        client = Mock(is_closing=lambda: False, close=ended.set)
        if is_tunnel:
            WebSocketTunnel(Mock(is_draining=False, idle_timeout_ns=0), backend, client, connection.transport)
        connection.set_reading(False)
        connection.write(b"?")
        await asyncio.wait_for(asyncio.gather(serving, ended.wait()), ENOUGH_S)
        if is_tunnel:
            client.write.assert_called_once_with(sent)
        else:
            assert connection.reader.response.body == [b"the end"]

    with socket.create_server(("127.0.0.1", 0)) as server:
        uvloop.run(play(server))


@pytest.mark.parametrize(("kind", "is_reusable"), [(b"text/event-stream", False), (b"text/html", True)])
def test_connection_is_not_reused_after_an_event_stream(kind, is_reusable):
    reader = ResponseReader()
    reader.feed(b"HTTP/1.1 200 OK\r\nContent-Type: %b\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n" % kind)
    assert reader.is_reusable == is_reusable


@needs_programs("openssl")
@pytest.mark.parametrize(("host", "is_valid"), [("127.0.0.1", True), ("127.0.0.2", False)])
def test_a_private_ca_without_key_usage_is_accepted_for_its_names(tmp_path, monkeypatch, host, is_valid):
    (tmp_path / "ca.cnf").write_text("[req]\nx509_extensions=ca\n[ca]\nbasicConstraints=critical,CA:true\n")
    request = "openssl req -x509 -config ca.cnf -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes"
    for words in (
        "-keyout ca.key -out ca.pem -subj /CN=lab",
        "-keyout key.pem -out cert.pem -subj /CN=b -CA ca.pem -CAkey ca.key -addext subjectAltName=IP:127.0.0.1",
    ):
        subprocess.run(f"{request} {words}".split(), cwd=tmp_path, capture_output=True, check=True)
    monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "ca.pem"))
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(tmp_path / "cert.pem", tmp_path / "key.pem")
    up, down = ssl.MemoryBIO(), ssl.MemoryBIO()
    client = BackendConnections().tls.wrap_bio(down, up, server_hostname=host)
    for end in client, tls.wrap_bio(up, down, server_side=True):
        with pytest.raises(ssl.SSLWantReadError):
            end.do_handshake()
    if is_valid:
        client.do_handshake()
    else:
        with pytest.raises(ssl.SSLCertVerificationError, match="mismatch"):
            client.do_handshake()
