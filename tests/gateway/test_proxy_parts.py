"""Held bodies, the addresses of backends, and the ends of connections."""

import asyncio
import select
import socket
import sys
from contextlib import closing

import pytest

from tests.support.gateways import parse_request
from tests.support.processes import ENOUGH_S
from zlb.core.limits import GATEWAY_BODIES_BYTES_MAX, GATEWAY_MODEL_BYTES_MAX
from zlb.drivers.system.sockets import ignore_new_connections
from zlb.gateway.proxy.backend_connection import BackendConnections
from zlb.gateway.proxy.models import NO_MEMORY, BodyBudget, HeldBody, find_model
from zlb.protocols.gateway.backend import Backend


@pytest.mark.parametrize(
    ("body", "model"),
    [
        (b'\xef\xbb\xbf {"x": {"model": "b"}, "model": "a"}\r\n', "a"),
        (b'{"model": "a", "model": "a"}', None),
        (b'{"model": "a", "Model": "b"}', None),
        pytest.param(b"{" + b'"a": 1,' * 2000 + b'"model": "a"}', None, id="many keys"),
        (b'{"model": "\xff"}', ""),
        (b'{"\xff": 1}', ""),
        (b"model=a", ""),
    ],
)
def test_model_is_the_only_such_key_at_the_top(body, model):
    assert find_model(bytearray(body)) == model


def test_budget_leaves_room_for_other_models_and_small_bodies():
    budget = BodyBudget()

    def hold(model, size):
        request, held = parse_request(), HeldBody(budget)
        request.body.append((b'{"model": "%b"}' % model).ljust(size))
        error = held.collect(request)
        while held.take():
            pass
        return error

    budget.add("a", GATEWAY_MODEL_BYTES_MAX)
    assert (hold(b"a", 100_000), hold(b"b", 100_000)) == (NO_MEMORY, None)
    budget.add("c", GATEWAY_BODIES_BYTES_MAX - budget.total)
    assert (hold(b"b", 100_000), hold(b"a", 100)) == (NO_MEMORY, None)
    assert budget.total == GATEWAY_BODIES_BYTES_MAX and set(budget.by_model) == {"a", "c"}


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
