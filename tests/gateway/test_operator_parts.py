"""What a gateway reads from operators' files, and what it writes for them."""

import asyncio
import random
import re
from contextlib import closing, suppress
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast

import msgspec
import pytest
from aiohttp import HttpVersion11
from multidict import CIMultiDict

from zlb.core import endpoints
from zlb.core.errors import ZlbError
from zlb.core.ids import Endpoint
from zlb.core.limits import GATEWAY_BACKENDS_MAX, MS, SECOND
from zlb.gateway import gateway_directory, proxy, upstream
from zlb.gateway.access_log import AccessLog, Served, format_line
from zlb.gateway.agent import measure_server
from zlb.gateway.backend_list import BackendList, BackendsFile, read_backends
from zlb.gateway.certificate import CertificateFiles
from zlb.gateway.status import AnswerCounts, show_status
from zlb.protocols.gateway.router import Router
from zlb.protocols.gateway.verdicts import Verdict
from zlb.wire.feed_messages import Subscription


def ask(path: str, **headers: str) -> Any:
    """A request as the parser leaves it."""
    named = CIMultiDict((name.replace("_", "-"), value) for name, value in headers.items())
    words = {"method": "GET", "remote": "10.0.0.9", "version": HttpVersion11}
    return SimpleNamespace(path=path, raw_path=path, headers=named, **words)


def test_the_list_of_servers_has_comments_and_drains(tmp_path: Path) -> None:
    path = tmp_path / "servers"
    path.write_text("a:80  # the old one\n\n[::1]:81 drain\n")
    assert read_backends(path) == BackendList(("a:80", "[::1]:81"), frozenset(["[::1]:81"]))


@pytest.mark.parametrize(
    "line", ["a", "a:80 b:80", "http://a:80", "a:0", "a:99999", "::1:80", "u@a:80", ":80"]
)
def test_a_wrong_line_is_named(tmp_path: Path, line: str) -> None:
    path = tmp_path / "servers"
    path.write_text(f"a:80\n{line}\n")
    with pytest.raises(ZlbError, match=re.escape(f"{path}:2: {line!r} is not HOST:PORT")):
        read_backends(path)


def test_clients_cannot_forge_the_access_log(tmp_path: Path) -> None:
    request = ask("/", User_Agent='x" 200 0\n10.0.0.1 - -', Referer="\udcff")
    served = Served(request, 200, 12, "10.0.0.1:80", 3 * MS, "")
    assert format_line(served).endswith(
        '"GET / HTTP/1.1" 200 12 "\\xdcff" "x\\x22 200 0\\x0a10.0.0.1 - -" 10.0.0.1:80 3.0'
    )
    path = tmp_path / "log"
    with closing(AccessLog(path, print)) as log:
        log.write(served)
        path.rename(tmp_path / "log.1")
        log.write(served)
    assert path.read_text().count("\n") == (tmp_path / "log.1").read_text().count("\n") == 1


def test_a_full_disk_is_told_once_not_for_each_request() -> None:
    told: list[str] = []
    with closing(AccessLog(Path("/dev/full"), told.append)) as log:
        for _ in range(3):
            log.write(Served(ask("/"), 200, 12, "10.0.0.1:80", 3 * MS, ""))
    assert told == ["access log /dev/full: No space left on device"]


def test_status_is_a_page_for_browsers_and_escapes_what_clients_asked_for() -> None:
    router, counts = Router(["10.0.0.1:80"], 9, random.Random(1)), AnswerCounts()
    route = router.begin(0, "GET", "/<script>")
    assert route is not None
    router.end(5 * MS, route, Verdict.OK)
    counts.add(Served(ask("/"), 200, 12, "10.0.0.1:80", 5 * MS, ""))
    page = cast(str, show_status(router, counts, 5 * MS, ask("/", Accept="text/html,*/*")).text)
    assert "1 of 1 servers are up" in page and "GET /&lt;script&gt;" in page and "<script" not in page
    figures = cast(str, show_status(router, counts, 5 * MS, ask("/metrics")).text)
    assert 'zlb_gateway_answers_total{status="200"} 1\n' in figures
    assert 'zlb_gateway_answer_seconds_bucket{le="0.005"} 1\n' in figures
    assert 'zlb_gateway_server_served_total{server="10.0.0.1:80"} 1\n' in figures
    sample = r'[a-z_]+(\{[a-z]+="[^"]*"\})? [0-9.e+-]+|# (HELP|TYPE) [a-z_]+ .+'
    assert all(re.fullmatch(sample, line) for line in figures.splitlines())
    assert show_status(router, counts, 0, ask("/other")).status == 404


def test_a_client_that_falls_silent_ends_its_upload() -> None:
    async def run() -> None:
        content = SimpleNamespace(readany=asyncio.Event().wait)
        with pytest.raises(upstream.BrokenUpload):
            await anext(proxy.read_upload(cast(Any, SimpleNamespace(headers={}, content=content)), 0.05))

    asyncio.run(run())


@pytest.mark.parametrize(
    "endpoint", [endpoints.with_key("tcp://gateway.example.org:7501", bytes(range(32))), "tcp://127.0.0.1:9"]
)
def test_trackers_keep_where_a_gateway_is_and_its_key(endpoint: str) -> None:
    row = gateway_directory.make_row(Endpoint(endpoint))
    assert msgspec.convert(msgspec.to_builtins(row), Subscription) == row, "it is short enough"
    assert gateway_directory.read_row(row) == endpoint


def test_a_silent_server_is_given_up() -> None:
    async def run() -> None:
        asked, left = asyncio.Event(), asyncio.Event()

        async def hear(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            await reader.readuntil(b"\r\n\r\n")
            asked.set()
            await reader.read()
            writer.close()
            await writer.wait_closed()
            left.set()

        async with await asyncio.start_server(hear, "127.0.0.1", 0) as server:
            links = upstream.Upstream(idle_timeout_s=0)
            address = f"127.0.0.1:{server.sockets[0].getsockname()[1]}"
            waiting = asyncio.create_task(
                links.ask(address, upstream.ServerRequest("GET", b"GET / HTTP/1.1\r\n\r\n"))
            )
            await asked.wait()
            links.expire()
            with pytest.raises(TimeoutError):
                await waiting
            await left.wait()

    asyncio.run(run())


def test_what_cannot_be_repeated_gets_no_connection_that_was_idle(monkeypatch: pytest.MonkeyPatch) -> None:
    async def run() -> None:
        connections, ended = 0, asyncio.Semaphore(0)

        async def answer(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            nonlocal connections
            connections += 1
            with suppress(asyncio.IncompleteReadError):
                while await reader.readuntil(b"\r\n\r\n"):
                    writer.write(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n")
            writer.close()
            await writer.wait_closed()
            ended.release()

        async with await asyncio.start_server(answer, "127.0.0.1", 0) as server:
            links = upstream.Upstream()
            address = f"127.0.0.1:{server.sockets[0].getsockname()[1]}"
            monkeypatch.setattr(upstream, "FRESH_S", 0)
            used = []
            for method in ("GET", "GET", "POST"):
                head = f"{method} / HTTP/1.1\r\n\r\n".encode()
                (await links.ask(address, upstream.ServerRequest(method, head))).close()
                used.append(connections)
            links.close()
            for _ in range(connections):
                await ended.acquire()
        assert used == [1, 1, 2]

    asyncio.run(run())


def test_an_agent_tells_the_cpu_time_that_its_machine_has_used() -> None:
    looks = measure_server("127.0.0.1:1")
    first = next(looks).cpu_ns
    if first is not None:
        while next(looks).cpu_ns == first:  # each look takes CPU time
            pass


def test_a_certificate_that_is_none_is_refused(tmp_path: Path) -> None:
    path = tmp_path / "cert.pem"
    path.write_text("nonsense")
    with pytest.raises(ZlbError, match="there is no certificate"):
        CertificateFiles(path, path)
    with pytest.raises(ZlbError, match="No such file"):
        CertificateFiles(path, tmp_path / "none")


def test_too_many_servers_are_refused_and_the_old_ones_stay() -> None:
    router = Router(("a:1",), 1, random.Random(1))
    with pytest.raises(ZlbError, match="at most 10,000"):
        router.set_backends(0, (f"b:{port + 1}" for port in range(GATEWAY_BACKENDS_MAX + 1)))
    assert list(router.backends) == ["a:1"]


def test_a_half_written_list_is_not_used(tmp_path: Path) -> None:
    path = tmp_path / "servers"
    path.write_text("a:80\nb:80\n")
    listed = BackendsFile(path)
    listed.look(0)
    with path.open("w") as file:
        print("a:80", file=file, flush=True)
        listed.look(SECOND)
        assert listed.read().addresses == ("a:80", "b:80")
        print("c:80", file=file)
    for seconds in (2, 3):
        listed.look(seconds * SECOND)
    assert listed.read().addresses == ("a:80", "c:80")
    path.unlink()
    with pytest.raises(ZlbError, match="servers"):
        listed.look(4 * SECOND)
