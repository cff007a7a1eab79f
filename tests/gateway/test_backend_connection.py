"""How a backend's connection ends when a write is the first to notice it."""

import asyncio
import select
import socket
from unittest.mock import Mock

import pytest

from tests.support.processes import ENOUGH_S
from zlb.gateway.proxy.backend_connection import BackendConnection


@pytest.mark.parametrize("has_ended", [True, False])
def test_reset_after_the_end_of_a_response_is_harmless(has_ended):
    async def upload(server):
        loop = asyncio.get_running_loop()
        closed = loop.create_future()
        connection = BackendConnection(is_tls=False)
        await loop.create_connection(lambda: connection, *server.getsockname())
        connection.exchange = Mock(on_backend_closed=lambda _, is_reset: closed.set_result(is_reset))
        connection.write(b"unread")
        with server.accept()[0] as link:
            link.recv(1)
            link.sendall(b"HTTP/1.0 200 OK\r\n\r\nok")
            if has_ended:
                link.shutdown(socket.SHUT_WR)
        poller = select.poll()
        poller.register(connection.transport.get_extra_info("socket"), select.POLLERR)
        assert poller.poll(ENOUGH_S * 1000)
        connection.write(b"more")
        assert await closed != has_ended
        assert connection.reader.response.body == [b"ok"]

    with socket.create_server(("127.0.0.1", 0)) as server:
        asyncio.run(upload(server))


@pytest.mark.parametrize("write_has_failed", [True, False])
def test_eof_waits_for_the_outcome_of_a_pending_write(write_has_failed):
    """The window in which libuv gives this order is a few microseconds long."""

    async def end():
        connection = BackendConnection(is_tls=False)
        transport = Mock(get_extra_info={}.get, get_write_buffer_size=lambda: 1)
        connection.connection_made(transport)
        connection.exchange = Mock()
        assert connection.eof_received()
        transport.is_closing.return_value = write_has_failed
        await asyncio.sleep(0)
        assert connection.exchange.on_backend_closed.called == transport.close.called != write_has_failed

    asyncio.run(end())


@pytest.mark.parametrize(
    ("head", "cause"),
    [
        (b"Transfer-Encoding: chunked\r\nContent-Length: 2", "Content-Length"),
        (b"Content-Length: two", "Content-Length"),
        (b"Transfer-Encoding: gzip", "Transfer-Encoding must be chunked"),
        (b"Cookie: " + b"x" * 100_000, "a header is too long"),
    ],
    ids=["both", "length", "coding", "long"],
)
def test_a_malformed_response_fails_with_its_cause(head, cause):
    async def receive():
        connection = BackendConnection(is_tls=False)
        connection.connection_made(Mock(get_extra_info={}.get))
        connection.exchange = Mock()
        connection.data_received(b"HTTP/1.1 200 OK\r\n%b\r\n\r\n" % head)
        await asyncio.sleep(0)
        return connection.exchange.on_backend_failure.call_args.args[0]

    why = asyncio.run(receive())
    assert why.startswith("the server's response is malformed: ") and cause in why
