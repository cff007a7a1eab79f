"""Nodes of the previous release and of this one in the same grid, as real processes."""

import hashlib
import signal
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.compat.releases import (
    CURRENT,
    PREVIOUS,
    Installation,
    Releases,
    declare_kernel,
    open_releases,
)
from tests.support.namespaces import network
from tests.support.ports import free_ports

pytestmark = pytest.mark.slow
SEARCH = "submit", "--range", "0:1000000", "--difficulty", "20", "--lowest"
HITS = [828028]
PROGRAM = str(Path(__file__).with_name("mixed_program.py"))
OWN_KERNEL = """
import zlb
@zlb.kernel
def is_root(n: int, square: int) -> bool:
    return n * n == square
"""
LOAD = """
import os, sys, zlb
stop, *trackers = sys.argv[1:]
with zlb.Grid(*trackers) as grid:
    while not os.path.exists(stop):
        print("result", grid.map("wait", range(20)).result() == [-n for n in range(20)])
print("finished")
"""


@pytest.fixture
def releases(tmp_path_factory: pytest.TempPathFactory, words_package: str) -> Iterator[Releases]:
    site = tmp_path_factory.mktemp("site")
    (site / "roots.py").write_text(OWN_KERNEL)
    declare_kernel(site, "roots", "is_root = roots:is_root")
    with open_releases(tmp_path_factory, words_package, str(site)) as opened:
        yield opened


def fingerprint_of(installation: Installation) -> str:
    return installation.run("keys", "show", "--json").events[0]["fingerprint"]


def run_every_kind_of_job(client: Installation, peer: str, tmp_path: Path) -> None:
    assert client.run(*SEARCH, "--peer", peer).integers == HITS
    words = tmp_path / "words.txt"
    words.write_text("one\ntwo\nthree\nfour\n")
    digest = hashlib.sha256(b"four").hexdigest()
    search_words = "submit", "--words", str(words), "--digest", digest, "--peer", peer
    assert "four" in client.run(*search_words).out
    answer = client.python(PROGRAM, peer, str(words))
    assert answer.out == "passed\n", answer.err


@pytest.mark.nightly
@pytest.mark.parametrize(("ours", "theirs"), [(CURRENT, PREVIOUS), (PREVIOUS, CURRENT)])
def test_without_keys(releases: Releases, ours: str, theirs: str, tmp_path: Path) -> None:
    client, server = releases.install(ours), releases.install(theirs)
    tracker = client.serve("tracker", "--data", str(tmp_path / "log"), "--bootstrap")
    peer = server.serve("peer", "--functions-from", fingerprint_of(client), "--tracker", tracker.endpoint)
    run_every_kind_of_job(client, peer.endpoint, tmp_path)
    assert server.run(*SEARCH, "--tracker", tracker.endpoint).integers == HITS


@pytest.mark.sampled(2)
@pytest.mark.parametrize(("ours", "theirs"), [(CURRENT, PREVIOUS), (PREVIOUS, CURRENT)])
def test_with_keys(releases: Releases, ours: str, theirs: str, tmp_path: Path) -> None:
    with network(2) as net:
        client = releases.install(ours, prefix=("ip", "netns", "exec", net.namespace(0)))
        server = releases.install(theirs, prefix=("ip", "netns", "exec", net.namespace(1)))
        founder = client.serve("grid", "create", listen="tcp://*:7401")
        invitation = client.run("grid", "invite", "--role", "submitter", "--json").events[0]["invitation"]
        server.run("grid", "join", invitation)
        founder.end(signal.SIGTERM)  # only the other release is to do the work
        client.serve("tracker", "--data", str(tmp_path / "log"), "--bootstrap", listen="tcp://*:7101")
        tracker = "--tracker", f"tcp://{net.hosts[0]}:7101"
        allowed = "--functions-from", fingerprint_of(client)
        peer = server.serve("peer", "--json", *allowed, *tracker, listen=f"tcp://{net.hosts[1]}:7401")
        assert "@" in peer.endpoint
        run_every_kind_of_job(client, peer.endpoint, tmp_path)
        assert server.run(*SEARCH, *tracker).integers == HITS


def test_rolling_upgrade_of_three_trackers_under_load(releases: Releases, tmp_path: Path) -> None:
    old, new = map(releases.install, (PREVIOUS, CURRENT))
    endpoints = {name: f"tcp://127.0.0.1:{port}" for name, port in zip("abc", free_ports(3), strict=True)}
    cluster = ",".join(f"{name}={endpoint}" for name, endpoint in endpoints.items())
    at = [word for endpoint in endpoints.values() for word in ("--tracker", endpoint)]

    def start_tracker(release: Installation, name: str):
        return release.serve(
            "tracker", "--data", str(tmp_path / name), "--cluster", cluster, listen=endpoints[name]
        )

    def await_new_results() -> None:
        for client in clients:
            for _ in range(client.lines.qsize()):
                client.next()
            for _ in range(2):  # the second job was certainly submitted after this call
                client.wait_for("^result")

    trackers = {name: start_tracker(old, name) for name in endpoints}
    for release in (old, new):
        release.serve("peer", *at)
    paused = old.run("submit", "-d", "200", "-r", ":2**60", "--all", "--detach", *at).out.strip()
    new.run("pause", paused, *at)
    stop = tmp_path / "stop"
    clients = [release.start("-c", LOAD, str(stop), *endpoints.values()) for release in (old, new)]
    await_new_results()
    failed = old.run(
        "submit", "-d", "200", "-r", ":2**60", "--all", "--detach", "--deadline=1ms", *at
    ).out.strip()
    for name, tracker in trackers.items():
        if name == "c":
            assert "being retried" in new.run("retry", failed, *at).out
        assert tracker.end(signal.SIGTERM) == 0
        start_tracker(new, name).wait_for("lead|follow")
        await_new_results()
    stop.touch()
    for client in clients:
        client.wait_for("^finished")

    results = [line for client in clients for line in client.said if line.startswith("result")]
    assert set(results) == {"result True"}
    for release in (old, new):
        statuses = {job["job"]: job["status"] for job in release.run("jobs", "--json", *at).events}
        assert statuses.pop(paused) == "paused" and statuses.pop(failed)
        assert len(statuses) == len(results), "a job was lost or accepted twice"
