"""The data path over real sockets. Each test plays both the client and the backend."""

import json
import select
import signal
import socket
import time
from contextlib import ExitStack, suppress
from urllib.parse import urlsplit

import pytest

from tests.compat.releases import PREVIOUS, ZLB, open_releases
from tests.support.gateways import get, start
from tests.support.processes import ENOUGH_S
from tests.support.waiting import wait_until
from zlb.gateway.proxy.websockets import CLOSE_FOR_BACKEND, CLOSE_FOR_CLIENT, FrameCursor

pytestmark = pytest.mark.slow

GET = b"GET / HTTP/1.1\r\nHost: a\r\n"
POST = b"POST / HTTP/1.1\r\nHost: a\r\n"
OK = b"HTTP/1.1 200 OK\r\n"
EMPTY = OK + b"Content-Length: 0\r\n\r\n"
UPGRADE = b"Connection: Upgrade\r\nUpgrade: websocket\r\n\r\n"
ENDLESS = b"Content-Length: 1000000000000\r\n\r\n"


class Rig(ExitStack):
    def __init__(self, spawn):
        super().__init__()
        self.spawn = spawn
        self.server = self.enter_context(socket.create_server(("127.0.0.1", 0)))
        self.server.settimeout(ENOUGH_S)
        self.backend = f"127.0.0.1:{self.server.getsockname()[1]}"

    def start(self, *options):
        self.gateway, place, self.status, self.gossip = start(self.spawn, "--backend", self.backend, *options)
        self.port = urlsplit(place).port

    def send(self, text):
        client = self.enter_context(socket.create_connection(("127.0.0.1", self.port), ENOUGH_S))
        client.sendall(text)
        return client

    def accept(self):
        link = self.enter_context(self.server.accept()[0])
        link.settimeout(ENOUGH_S)
        self.head = read(link)
        return link

    def await_status(self, **wanted):
        def holds():
            found = json.loads(get(self.status))
            return wanted.items() <= (found | found["servers"][0]).items()

        wait_until(holds)


@pytest.fixture
def rig(spawn):
    with Rig(spawn) as made:
        yield made


def read(link, end=b"\r\n\r\n"):
    data = b""
    while not data.endswith(end) and (byte := link.recv(1)):
        data += byte
    return data


def test_gateways_share_a_slot_until_its_holder_is_killed(rig):
    rig.start("--slots=1")
    first = rig.gateway
    rig.send(GET + b"\r\n")
    rig.accept()
    rig.start("--slots=1", "--peer", rig.gossip)
    rig.await_status(all_requests=1, requests=0, gateways=2)
    leaving = rig.send(GET + b"\r\n")
    rig.await_status(queued=1)
    client = rig.send(POST + b"Content-Length: 2\r\n\r\nup")
    rig.await_status(queued=2)
    leaving.close()
    rig.await_status(all_queued=1)
    first.popen.kill()
    link = rig.accept()
    assert rig.head.startswith(POST) and read(link, b"up") == b"up"
    link.sendall(EMPTY)
    assert read(client).startswith(OK)


def test_queue_times_out_and_a_gateway_of_the_previous_release_shares_the_load(rig, tmp_path_factory):
    rig.start("--slots=1", "--queue-timeout=2s")
    rig.send(GET + b"\r\n")
    rig.accept()
    head = read(rig.send(GET + b"\r\n"))
    assert head.startswith(b"HTTP/1.1 503 ") and b"Retry-After: 1" in head
    with open_releases(tmp_path_factory) as releases:
        words = "--listen=127.0.0.1:0", "--status=127.0.0.1:0", "--backend", rig.backend, "--peer", rig.gossip
        status = releases.install(PREVIOUS).start(*ZLB, "gateway", *words).wait_for("status at (.*)")[1]
        wait_until(lambda: json.loads(get(status))["servers"][0]["work_of_others_ms"])


def test_waiting_request_follows_a_new_list(rig, spawn, tmp_path):
    listed = tmp_path / "list"
    listed.write_text(f"{rig.backend} slots=1\n")
    rig.start("--backends-file", str(listed))
    rig.send(GET + b"\r\n")
    rig.accept()
    client = rig.send(GET + b"\r\n")
    rig.await_status(queued=1)
    other = rig.enter_context(Rig(spawn))
    listed.write_text(f"{rig.backend} slots=1 drain\n{other.backend} host=a\n")
    other.accept().sendall(EMPTY)
    assert read(client).startswith(OK)
    rig.gateway.wait_for(f"^{rig.backend} is draining$")


def test_gateways_that_share_a_port_find_each_other(rig):
    rig.start("--share-port")
    rig.start("--share-port", f"--listen=127.0.0.1:{rig.port}")
    rig.await_status(gateways=2)


def test_websocket_takes_no_slot_and_is_closed_between_frames(rig):
    rig.start("--slots=1")
    client = rig.send(GET + UPGRADE)
    link = rig.accept()
    link.sendall(b"HTTP/1.1 101 Switching Protocols\r\nSet-Cookie: a=1\r\n" + UPGRADE + b"\x82\x04ab")
    assert b"Set-Cookie: a=1" in read(client) and read(client, b"ab") == b"\x82\x04ab"
    rig.await_status(all_websockets=1, all_requests=0)
    rig.gateway.popen.send_signal(signal.SIGTERM)
    assert read(link, b"ends") == CLOSE_FOR_BACKEND
    link.sendall(b"cd\x82\x01x")
    assert read(client) == b"cd" + CLOSE_FOR_CLIENT


def test_frame_boundaries_are_found_byte_by_byte():
    cursor = FrameCursor()
    for frame in b"\x89\x00", b"\x82\xfe\x01\x00" + bytes(260), b"\x82\x7f" + (3).to_bytes(8) + b"abc":
        for position, byte in enumerate(frame, 1):
            cursor.advance(bytes([byte]), 0)
            assert cursor.is_between_frames == (position == len(frame))


@pytest.mark.parametrize("is_upload", [False, True])
def test_slow_reader_stops_the_sender_and_loses_nothing(rig, is_upload):
    rig.start()
    client = rig.send(POST + ENDLESS if is_upload else GET + b"\r\n")
    link = rig.accept()
    link.sendall(OK + ENDLESS)
    read(client)
    sender, receiver = (client, link) if is_upload else (link, client)
    sender.settimeout(1)
    sent = 0
    with suppress(TimeoutError):
        while True:
            sent += sender.send(bytes(1 << 20))
            assert sent < 200 << 20
    while sent:
        data = receiver.recv(1 << 20)
        assert data
        sent -= len(data)


def test_trailers_pass_in_both_directions(rig):
    rig.start()
    chunked = b"Transfer-Encoding: chunked\r\nTrailer: Sum\r\n\r\n1\r\na\r\n0\r\nSum: 1\r\n"
    client = rig.send(POST + chunked + b"X-User: root\r\n\r\n")
    link = rig.accept()
    assert read(link) == b"1\r\na\r\n0\r\nSum: 1\r\n\r\n"
    link.sendall(OK + chunked + b"\r\n")
    assert b"Trailer: Sum" in read(client) and read(client).endswith(b"0\r\nSum: 1\r\n\r\n")


@pytest.mark.parametrize("coding", [b"chunked\r\nTransfer-Encoding: Chunked", b"identity, chunked"])
def test_headers_that_a_backend_repeats_are_sent_once(rig, coding):
    rig.start()
    client = rig.send(GET + b"X-Key: abc \t\r\n\r\n")
    link = rig.accept()
    assert b"X-Key: abc\r\n" in rig.head
    date = b"Date: Wed, 30 Dec 2026 10:00:00 GMT\r\n"
    link.sendall(OK + 2 * date + b"Transfer-Encoding: %b\r\n\r\n2\r\nhi\r\n0\r\n\r\n" % coding)
    head = read(client)
    assert head.startswith(OK)
    assert head.count(date) == head.lower().count(b"chunked") == 1
    assert read(client) == b"2\r\nhi\r\n0\r\n\r\n"


@pytest.mark.parametrize(("method", "status"), [(b"HEAD", b"200"), (b"GET", b"502")])
def test_unknown_transfer_coding_is_refused_only_with_a_body(rig, method, status):
    rig.start()
    client = rig.send(method + b" / HTTP/1.1\r\nHost: a\r\n\r\n")
    rig.accept().sendall(OK + b"Transfer-Encoding: gzip, chunked\r\n\r\n")
    assert read(client).split()[1] == status


def test_rest_of_an_answered_upload_is_no_request(rig):
    rig.start()
    hidden = b"GET /hidden HTTP/1.1\r\nHost: a\r\n\r\n"
    client = rig.send(POST + b"Content-Length: %d\r\n\r\n" % len(hidden))
    link = rig.accept()
    link.sendall(EMPTY)
    assert read(client).startswith(OK)
    client.sendall(hidden + GET + b"\r\n")
    assert read(link) == b"", "it still waits for the body, so it must not be used again"
    rig.accept()
    assert rig.head.startswith(GET)


def test_late_bytes_and_idle_time_end_the_reuse_of_a_connection(rig):
    rig.start()
    client = rig.send(GET + b"\r\n")
    link = rig.accept()
    link.sendall(EMPTY)
    read(client)
    time.sleep(1.1)
    client.sendall(POST + b"\r\n")
    rig.accept()
    link.sendall(OK)
    assert read(link) == b""


def test_truncated_response_resets_a_client_that_reads_until_eof(rig):
    rig.start()
    client = rig.send(b"GET / HTTP/1.0\r\n\r\n")
    link = rig.accept()
    link.sendall(OK + b"Transfer-Encoding: chunked\r\n\r\n4\r\nhalf\r\n")
    read(client, b"half")
    link.close()
    with pytest.raises(ConnectionResetError):
        client.recv(1)


def test_silent_upload_and_endless_header_are_refused(rig):
    rig.start("--idle-timeout=100ms")
    assert read(rig.send(POST + ENDLESS)).startswith(b"HTTP/1.1 408 ")
    assert read(rig.send(GET + b"X: " + 100_000 * b"x")).startswith(b"HTTP/1.1 400 ")


def test_slot_of_a_client_that_has_left_is_kept_until_the_head(rig):
    rig.start("--slots=1")
    client = rig.send(GET + b"\r\n")
    link = rig.accept()
    client.close()
    leaving = rig.send(POST + b"Content-Length: 70000\r\n\r\n" + bytes(70_000))
    rig.await_status(requests=1, queued=1)
    leaving.close()
    rig.send(GET + b"\r\n")
    rig.await_status(requests=1, queued=2)
    assert not select.select([link], [], [], 0)[0], "many backends would close too, and work on"
    link.sendall(OK + ENDLESS)
    rig.accept()
    assert rig.head.startswith(GET)
    rig.await_status(failed=0)


def test_backend_of_an_abandoned_upload_does_not_wait_for_the_rest(rig):
    rig.start("--slots=1")
    client = rig.send(POST + ENDLESS)
    link = rig.accept()
    client.close()
    assert link.recv(1) == b""


@pytest.mark.parametrize(("options", "answer"), [((), OK), (("--max-requests=256",), b"HTTP/1.1 503 ")])
def test_only_a_chosen_limit_counts_streams(rig, options, answer):
    rig.start(*options)
    for _ in range(256):
        client = rig.send(GET + b"\r\n")
        rig.accept().sendall(OK + ENDLESS)
        assert read(client).startswith(OK)
    client = rig.send(GET + b"\r\n")
    if not options:
        rig.accept().sendall(EMPTY)
    assert read(client).startswith(answer)


def test_the_default_limit_refuses_requests_that_get_no_head(rig):
    rig.start()
    for _ in range(256):
        rig.send(GET + b"\r\n")
        rig.accept()
    assert read(rig.send(GET + b"\r\n")).startswith(b"HTTP/1.1 503 ")


def test_abandoned_request_times_out_and_so_does_an_outage(rig):
    rig.start("--slots=1", "--idle-timeout=1s", "--queue-timeout=3s")
    client = rig.send(GET + b"\r\n")
    rig.accept()
    client.close()
    rig.await_status(requests=0)
    rig.server.close()
    assert read(rig.send(GET + b"\r\n")).startswith(b"HTTP/1.1 502 ")
    rig.gateway.wait_for(f"cannot connect to {rig.backend}")


def test_host_header_is_sent_and_the_drain_timeout_ends_a_request(rig):
    rig.start(f"--backend={rig.backend} host-header=inner:81", "--check=/", "--drain-timeout=100ms")
    rig.accept()
    assert b"\nHost: inner:81\r" in rig.head
    rig.send(POST + b"\r\n")
    while not rig.head.startswith(b"POST"):
        rig.accept()
    assert b"\nHost: inner:81\r" in rig.head and b"X-Forwarded-Host: a\r" in rig.head
    assert rig.gateway.end(signal.SIGTERM) == 0
    rig.gateway.wait_for("aborting 1 connection")


def test_body_is_invited_and_an_unknown_model_goes_to_the_other_lines(rig, spawn):
    named = rig.enter_context(Rig(spawn))
    rig.start(f"--backend={named.backend} model=a")
    for server, body in (named, b'{"model":"a"}'), (rig, b'{"model":"b"}'):
        client = rig.send(POST + b"Expect: 100-continue\r\nContent-Length: 13\r\n\r\n")
        assert read(client).startswith(b"HTTP/1.1 100 ")
        client.sendall(body)
        assert read(server.accept(), b"}") == body and b"Expect" not in server.head
    assert read(rig.send(POST + ENDLESS)).startswith(b"HTTP/1.1 413 ")


def test_preflight_does_not_wait_for_the_lines_without_a_model(rig, spawn):
    named = rig.enter_context(Rig(spawn))
    rig.start(f"--backend={named.backend} model=a", "--slots=1")
    for server, method in (rig, b"GET"), (named, b"OPTIONS"):
        rig.send(method + b" / HTTP/1.1\r\nHost: a\r\n\r\n")
        server.accept()
        assert server.head.startswith(method)


def test_one_probe_at_a_time_needs_no_slot_while_another_line_is_free(rig, spawn):
    def send(line):
        return rig.send(line + b" HTTP/1.1\r\nHost: a\r\n\r\n")

    def refuse(line):
        assert read(send(line)).startswith(b"HTTP/1.1 503 ")

    named = rig.enter_context(Rig(spawn))
    rig.start(f"--backend={named.backend} model=a", "--slots=1", "--queue-timeout=200ms")
    send(b"GET /slow")
    rig.accept()
    refuse(b"DELETE /health")
    refuse(b"GET /v1/files/health")
    for line in b"GET /health", b"HEAD /healthz":
        client = send(line)
        server = rig.accept()
        refuse(line)
        server.sendall(b"HTTP/1.1 204 No Content\r\nConnection: close\r\n\r\n")
        assert read(client).startswith(b"HTTP/1.1 204 ")
    send(b"GET /slow?model=a")
    named.accept()
    refuse(b"GET /health")


def test_refused_bodies_return_their_memory(rig):
    rig.backend += " model=a"
    rig.start()
    body = b'{"model":"b"}'.ljust(32 << 20)
    for _ in range(7):
        client = rig.send(POST + b"Content-Length: %d\r\n\r\n" % len(body))
        client.sendall(body)
        assert read(client).startswith(b"HTTP/1.1 404 ")


@pytest.mark.parametrize("is_other_up", [False, True])
def test_list_of_models_needs_one_backend_that_accepts_the_client(rig, spawn, is_other_up):
    other = rig.enter_context(Rig(spawn))
    rig.backend += " model=a"
    rig.start(f"--backend={other.backend} model=b", "--slots=1", "--queue-timeout=1h")
    client = rig.send(b"GET /v1/models HTTP/1.1\r\nHost: a\r\n\r\n")
    asked, _, _ = select.select([rig.server, other.server], [], [], ENOUGH_S)
    first, second = (rig, other) if rig.server in asked else (other, rig)
    if not is_other_up:
        second.server.close()
    first.accept().sendall(b"HTTP/1.1 401 No\r\nContent-Length: 0\r\n\r\n")
    if is_other_up:
        second.accept().sendall(OK + b"Access-Control-Allow-Origin: *\r\n" + ENDLESS)
        assert b"Allow-Origin: *" in read(client)
        assert [model["id"] for model in json.loads(read(client, b"\n"))["data"]] == ["a", "b"]
    else:
        assert read(client).startswith(b"HTTP/1.1 401 ")


def test_a_model_in_the_path_chooses_the_backend(rig, spawn):
    other = rig.enter_context(Rig(spawn))
    rig.backend += " model=a"
    rig.start(f"--backend={other.backend} model=org/b", "--policy=round-robin", "--idle-timeout=20s")
    request = b"GET /api/v1/models/%b HTTP/1.1\r\nHost: a\r\n\r\n"
    assert read(rig.send(request % b"c")).startswith(b"HTTP/1.1 404 ")
    for name, backend in ((b"org/b", other), (b"org%2Fb", other), (b"a?b", rig)):
        client = rig.send(request % name)
        backend.accept().sendall(OK + b"Connection: close\r\nContent-Length: 0\r\n\r\n")
        assert read(client).startswith(OK)


def test_list_of_models_gets_past_a_hung_backend(rig, spawn):
    other = rig.enter_context(Rig(spawn))
    rig.backend += " model=a"
    rig.start(f"--backend={other.backend} model=b", "--slots=1", "--idle-timeout=3s")
    client = rig.send(b"GET /v1/models HTTP/1.1\r\nHost: a\r\n\r\n")
    asked, _, _ = select.select([rig.server, other.server], [], [], ENOUGH_S)
    (other if rig.server in asked else rig).accept().sendall(EMPTY)
    assert read(client).startswith(OK)
