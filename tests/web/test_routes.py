"""The HTTP routes of a real `zlb web`, and who may use them."""

import asyncio
import hashlib
import json
import socket
import ssl
import subprocess
from contextlib import ExitStack
from types import SimpleNamespace

import aiohttp
import pytest
from prometheus_client.parser import text_string_to_metric_families

from tests.compat.releases import PREVIOUS, open_releases
from tests.support.processes import ENOUGH_S, Peer, pause, spawning, start_peer
from tests.support.skips import needs_programs
from tests.support.web import HOSTILE, WebServer, detach_failing_run
from zlb import Grid, __version__
from zlb.browsers import access
from zlb.core.limits import WEB_MESSAGE_BYTES_MAX
from zlb.drivers.system import sockets
from zlb.protocols.tracker.queries import WatchJob
from zlb.tracker.tracker_client import Trackers

pytestmark = pytest.mark.slow
ENDLESS = {"range": "1T:9T", "difficulty": 200}
REMOTE = {"Host": "grid.test"}
"""Requests under any name but a loopback one count as remote."""
START = json.dumps({"secret": "s" * 16, "cores": 1})


@pytest.fixture(scope="module")
def grid(environment):
    with spawning(environment) as spawn:
        native = start_peer(spawn)
        server = WebServer(spawn, "--peer", native.endpoint, "--lend", "--host", "grid.test")
        server.wait_for("peers", idle_reason="no job for it")
        yield native, server


@pytest.fixture
def server(grid):
    return grid[1]


def talk(server, *texts):
    """Send texts as a volunteer. Return the reason for which the server hangs up, or its close code."""

    async def run():
        url, protocols = f"http://127.0.0.1:{server.port}/lend/socket", ("zlb", server.lend_token)
        async with aiohttp.ClientSession() as session, session.ws_connect(url, protocols=protocols) as link:
            for text in texts:
                await link.send_str(text)
            async for message in link:
                if message.type is aiohttp.WSMsgType.TEXT and message.json()["type"] == "end":
                    return message.json()["reason"]
            return "closed"

    return asyncio.run(asyncio.wait_for(run(), ENOUGH_S))


@pytest.mark.end_to_end("README: the dashboard")
def test_items_and_retry_of_a_detached_run_need_the_token(server, environment, tmp_path):
    job = detach_failing_run(environment, tmp_path)
    row = server.wait_for("jobs", job=job, status="failed")
    assert (row["kind"], row["done"], row["calls"]["failed"], row["managed"]) == ("commands", "60", 1, True)
    assert "onerror" not in str([server.call("/api/jobs"), server.call(f"/api/jobs/{job}")])
    items = f"/api/jobs/{job}/items"
    for token in ("", server.lend_token):
        assert server.request(items, token=token).status == 401
        assert server.request(f"/api/jobs/{job}/retry", {}, token).status == 403
    for query in ("show=some", "after=-1", f"after={2**63}", "text=" + "x" * 600, "limit=5"):
        assert server.request(f"{items}?{query}", token=server.token).status == 400
    (failure,) = server.call(f"{items}?show=failed")["items"]
    assert (failure["number"], failure["item"], failure["stderr"]) == (1, HOSTILE, f"cannot read {HOSTILE}\n")
    refused = server.request(f"/api/jobs/{job}/cancel", {}, server.token)
    assert refused.status == 409 and "has already ended" in refused.text
    (tmp_path / "fixed").touch()
    server.call(f"/api/jobs/{job}/retry", {})
    server.wait_for("jobs", job=job, status="complete")
    assert [item["status"] for item in server.call(f"{items}?text=img")["items"]] == ["retried", "succeeded"]


@pytest.mark.parametrize("path", ["/api/peers", "/api/jobs", "/api/session", "/metrics"])
@pytest.mark.parametrize("place", [{}, REMOTE], ids=["here", "elsewhere"])
def test_reading_needs_the_token(server, path, place):
    assert server.request(path, token=server.token, **place).status == 200
    for token in ("", "é", server.lend_token):
        assert server.request(path, token=token, **place).status == 401


def test_the_health_check_needs_no_token(server):
    assert server.request("/healthz").status == server.request("/healthz", **REMOTE).status == 200


@pytest.mark.parametrize("route", ["live", "calls", "trackers", "mining", "credit", "jobs/j/hits"])
def test_the_lending_link_reads_nothing_else(server, route):
    for token in ("", server.lend_token):
        assert server.request(f"/api/{route}", token=token, **REMOTE).status == 401


@pytest.mark.parametrize("path", ["/api/jobs", "/api/jobs/j/cancel", "/api/lending/revoke"])
def test_changes_need_the_token_and_from_elsewhere_tls(server, path):
    for token in ("", server.lend_token):
        assert server.request(path, ENDLESS, token).status == 403
    assert "need TLS" in server.request(path, ENDLESS, server.token, **REMOTE).text


def test_other_hosts_and_origins_are_refused(server):
    assert server.request("/api/peers", Host="other.test").status == 421
    for origin in ("null", "http://other.test", "http://127.0.0.1"):
        assert server.request("/api/live", token=server.token, Origin=origin).status == 403
    assert "frame-ancestors 'none'" in server.request("/lend").headers["Content-Security-Policy"]
    assert server.request("/static/..%2Faccess.py").status == 404
    assert server.lend_token not in server.request("/api/session", token=server.token, **REMOTE).text
    for path in ("/lend/info", "/lend/socket", "/lend/programs/x"):
        assert server.request(path).status == 403


@pytest.mark.parametrize(
    ("change", "error"),
    [
        ({"range": "1-2"}, "needs a colon"),
        ({"difficulty": 999}, "difficulty"),
        ({"difficulty": None, "digest": "xyz"}, "hexadecimal"),
        ({"difficulty": 1, "stop": "all"}, "use zlb submit"),
        ({"kernel": "task:anything"}, "kernel must be"),
        ({"ragne": ""}, "unknown field"),
        ({"name": "n" * 101}, "name"),
    ],
)
def test_a_bad_form_is_explained(server, change, error):
    response = server.request("/api/jobs", ENDLESS | change, server.token)
    assert response.status == 400 and error in response.text


def test_bad_volunteers_are_disconnected(server):
    assert "Refused" in talk(server, "{")
    assert "cores" in talk(server, START.replace("1", "1000"))
    assert "address" in talk(server, START.replace("}", ', "address": "bc1typo"}'))
    assert "closed" in talk(server, " " * (WEB_MESSAGE_BYTES_MAX + 1))
    assert server.request("/healthz").text == "ok\n"


def test_a_short_job_of_another_process_is_seen(grid, submit):
    native, server = grid
    done = submit("--peer", native.endpoint, "--range", "0:1M", "--difficulty", "20", "--json").done
    job = server.wait_for("jobs", job=done["job"], status="found")
    assert job["last_hits"][0]["n"] == "828028" and native.node in job["map"]["nodes"]
    assert server.request(f"/api/jobs/{job['job']}/cancel", {}, server.token).status == 409


def test_the_goal_and_the_word_of_a_search_are_shown(grid, submit):
    native, server = grid
    digest = hashlib.sha256(b"a wasp").hexdigest()
    search = "--prefix", "a ", "--encoding", "[a-z]:4", "--digest", digest
    done = submit("--peer", native.endpoint, *search, "--json").done
    job = server.wait_for("jobs", job=done["job"], status="found")
    assert job["last_hits"][0]["text"] == "wasp"
    assert job["goal"] == f'digest {digest}, prefix "a ", encoding [a-z]:4'


def test_python_calls_and_their_failures_are_counted(grid, environment, monkeypatch):
    native, server = grid
    monkeypatch.setenv("ZLB_STATE_DIR", environment["ZLB_STATE_DIR"])
    with Grid(native.endpoint) as executor:
        assert len(list(executor.map(abs, range(100)))) == 100
        assert executor.submit(json.loads, "").exception()
    assert "JSONDecodeError: Expecting" in server.wait_for("calls", done=100, failed=1)["last_error"]
    mapped = server.wait_for(
        "jobs", kernel="python", managed=False, status="complete", done="100", size="100"
    )
    assert (mapped["calls"]["function"], mapped["calls"]["failed"], mapped["eta_s"]) == ("abs", 0, None)
    submitted = server.wait_for("jobs", kernel="python", managed=False, status="failed", done="1")["calls"]
    assert submitted["function"] == "loads" and "in raw_decode" in submitted["traceback"]
    assert 'zlb_grid_calls_total{outcome="failed"} 1.0' in server.request("/metrics", token=server.token).text


@needs_programs("promtool")
def test_metrics_are_clean_and_labels_are_text(server):
    name = HOSTILE + '"} 1\nforged{a="\\'
    job = server.submit(**ENDLESS, name=name)
    text = server.request("/metrics", token=server.token).text
    server.call(f"/api/jobs/{job}/cancel", {})
    checked = subprocess.run(
        ["promtool", "check", "metrics"], input=text, text=True, capture_output=True, check=False
    )
    assert (checked.returncode, checked.stderr) == (0, "")
    families = {family.name: family for family in text_string_to_metric_families(text)}
    (sample,) = families["zlb_job_size_integers"].samples
    assert (sample.labels, sample.value) == ({"id": job, "name": name}, 8e12)


def test_tracked_jobs_have_the_command_lines_fields(cluster, spawn, zlb):
    native = cluster.peer()
    server = WebServer(spawn, "--peer", native.endpoint)  # which names the trackers
    server.wait_for("peers", lambda row: "member_s" in row)
    row = server.wait_for("peers", version=__version__)
    assert zlb("top", "--once", "--json", "--peer", native.endpoint).events[0].keys() <= row.keys()
    job = server.submit(**ENDLESS)
    for action, status in ("pause", "paused"), ("cancel", "cancelled"):
        server.call(f"/api/jobs/{job}/{action}", {})
        server.wait_for("jobs", status=status)
    job = server.submit(range="0:1M", difficulty=20)
    row = server.wait_for("jobs", job=job, status="found")
    assert cluster("jobs", "--json").events[-1].items() <= row.items()
    assert [hit["n"] for hit in row["last_hits"]] == ["828028"] and row["goal"] == "20 zero bits (trailing)"
    with Trackers(tuple(cluster.at[1::2])) as trackers:
        assert trackers.ask(WatchJob(job, 0)).line.is_kept
        assert server.call(f"/api/jobs/{job}/hits") == row["last_hits"]
        assert not trackers.ask(WatchJob(job, 0)).line.is_kept
    leader = server.wait_for("trackers", role="leader")["node"]
    cluster.kill(leader)
    server.wait_for("trackers", lambda row: row["node"] != leader, role="leader", lag=0)


@needs_programs("openssl")
def test_tls_allows_remote_changes_and_links_expire(grid, spawn, tmp_path):
    command = "openssl req -x509 -newkey ed25519 -nodes -keyout key -out cert -subj /CN=test"
    subprocess.run([*command.split(), "-addext", "subjectAltName=IP:127.0.0.1"], cwd=tmp_path, check=True)
    tls = "--cert", str(tmp_path / "cert"), "--key", str(tmp_path / "key"), "--host", "grid.test"
    server = WebServer(spawn, "--peer", grid[0].endpoint, *tls, "--lend", "--expires", "500ms")
    server.tls = ssl.create_default_context(cafile=tmp_path / "cert")
    renewed = json.loads(server.request("/api/lending/renew", {}, server.token, **REMOTE).text)
    while (response := server.request("/lend/info", token=renewed["lending"]["url"][-22:])).status == 200:
        pause()
    assert "expired" in response.text


def test_a_peer_of_the_previous_release_is_shown_and_searches(spawn, tmp_path_factory):
    with open_releases(tmp_path_factory) as releases:
        server = WebServer(spawn, "--peer", releases.install(PREVIOUS).serve("peer").endpoint)
        server.wait_for("peers", version="0.15.0")
        server.wait_for("jobs", job=server.submit(range="828000:+100", difficulty=20), status="found")


def test_listening_beyond_loopback_is_announced(grid, spawn):
    process = spawn(
        Peer, "zlb.cli.main", "web", "--peer", grid[0].endpoint, "--lend", "--listen", "0.0.0.0:0"
    )
    assert "Listening on all interfaces (0.0.0.0)" in process.next()


def test_a_taken_port_is_reported(grid, zlb):
    answer = zlb("web", "--peer", grid[0].endpoint, "--listen", f"127.0.0.1:{grid[1].port}")
    assert answer.code == 7 and "cannot listen" in answer.err and "--listen" in answer.err


def test_rates_are_bounded(monkeypatch):
    monkeypatch.setattr(access, "WEB_REQUESTS_PER_SECOND", 0.001)
    limit = access.RateLimit()
    assert [limit.admit(), limit.admit()] == [True, False]


@pytest.mark.parametrize("platform", ["linux", "win32"])
def test_connections_are_bounded(monkeypatch, platform):
    monkeypatch.setattr(sockets, "sys", SimpleNamespace(platform=platform))
    monkeypatch.setattr(sockets, "WINDOWS_CONNECTIONS_MAX", 1)
    monkeypatch.setattr(access, "WEB_CONNECTIONS_MAX", 1 if platform == "linux" else 10)
    with access.BoundedListener("127.0.0.1", 0) as listener, ExitStack() as stack:
        for _ in range(3):
            stack.enter_context(socket.create_connection(listener.getsockname()))
        with listener.accept()[0], pytest.raises(ConnectionAbortedError):
            listener.accept()
        listener.accept()[0].close()
