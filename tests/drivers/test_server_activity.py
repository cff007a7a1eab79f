"""What the system tells of a server: real connections, and a made-up /proc."""

import socket
import sys
from types import SimpleNamespace

import pytest

from tests.support.skips import needs_ipv6
from zlb.drivers.system.server_activity import count_requests, read_memory_share


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux lists connections")
@pytest.mark.parametrize("host", ["127.0.0.1", pytest.param("::1", marks=needs_ipv6)])
def test_clients_that_wait_for_an_answer_are_counted(host: str) -> None:
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    with socket.create_server((host, 0), family=family) as server:
        port = server.getsockname()[1]
        clients = [socket.create_connection((host, port), 10) for _ in range(3)]
        served = [server.accept()[0] for _ in clients]
        assert count_requests(port) == 0
        for client, one in zip(clients[:2], served, strict=False):
            client.sendall(b"GET /")
            assert count_requests(port) == 1, "not read yet"
            assert one.recv(5) == b"GET /"
            one.sendall(b"200")
            assert client.recv(3) == b"200"
        clients[2].sendall(b"GET /")
        assert served[2].recv(5) == b"GET /"
        assert count_requests(port) == 1, "read, and not answered"
        for one in (*clients, *served):
            one.close()


def test_a_port_without_connections_has_no_requests() -> None:
    assert count_requests(1) in (0, None)


def test_cached_files_are_free_memory(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("psutil.virtual_memory", lambda: SimpleNamespace(total=1000, free=10, available=750))
    assert read_memory_share() == 0.25
