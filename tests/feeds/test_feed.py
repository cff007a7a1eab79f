"""Feeds over real sockets: nodes in this process, and `zlb feed` in processes of its own."""

import asyncio
import json
import os
import re
import signal
import subprocess
import sys
import threading
from collections.abc import Callable, Iterator
from dataclasses import replace
from pathlib import Path

import pytest
from click.testing import CliRunner

import zlb
from tests.support.processes import Answer, Peer, Process, free_endpoints
from zlb.cli.commands import feed as feed_command
from zlb.cli.commands.feed_inputs import publish_output
from zlb.core.config import FeedConfig
from zlb.core.errors import ExitCode, ZlbError
from zlb.core.events import Event, FeedUpdated
from zlb.core.ids import Endpoint, NodeId
from zlb.core.limits import FEED_VALUE_BYTES_MAX, MS
from zlb.drivers.curve import own_curve_key
from zlb.feeds.following import FeedFollower
from zlb.feeds.options import FeedOptions
from zlb.feeds.publishing import FeedPublisher, FeedReplica
from zlb.feeds.values import read_value
from zlb.nodes.push_feed import PushPart
from zlb.protocols.feeds.pull_source import Update
from zlb.protocols.tracker.queries import ListSinks
from zlb.tracker.tracker_client import Trackers

pytestmark = pytest.mark.slow


@pytest.fixture
def options(tmp_path: Path) -> FeedOptions:
    return FeedOptions("t", config=FeedConfig(period_ns=10 * MS), state_dir=tmp_path)


@pytest.fixture
def publisher(options: FeedOptions) -> Iterator[FeedPublisher]:
    with FeedPublisher(options) as running:
        yield running


def test_a_follower_gets_the_newest_value_and_those_after_it(
    options: FeedOptions, publisher: FeedPublisher
) -> None:
    for value in (b"1", "zwei", {"three": [3, None]}):
        publisher.publish(value)
    with FeedFollower(options) as follower:
        updates = iter(follower)
        first = next(updates)
        assert (first.version, read_value(first)) == (3, {"three": [3, None]})
        publisher.publish(b"\xff")
        assert read_value(next(updates)) == b"\xff"


def test_a_follower_can_be_awaited(options: FeedOptions, publisher: FeedPublisher) -> None:
    publisher.publish("42")

    async def follow() -> bytes:
        with FeedFollower(options) as follower:
            async for update in follower:
                return update.value
        raise AssertionError

    assert asyncio.run(follow()) == b"42"


def test_a_grid_has_feeds_by_name(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    with zlb.Grid() as grid, grid.feed("t") as feed:
        feed.publish({"celsius": 21.5})
        assert next(iter(grid.feed("t"))) == {"celsius": 21.5}


def test_a_publisher_that_starts_again_is_found_where_it_was(options: FeedOptions) -> None:
    with FeedPublisher(options) as first:
        first.publish("old")
        follower = FeedFollower(options)
        updates = iter(follower)
        assert next(updates).value == b"old"
    with follower, FeedPublisher(options) as second:
        assert second.endpoint == first.endpoint
        second.publish("new")
        assert next(updates).value == b"new"


def test_what_cannot_be_published_is_refused_and_harms_nobody(
    options: FeedOptions, publisher: FeedPublisher
) -> None:
    publisher.publish("good")
    with pytest.raises(ValueError, match="exceeds the feed limit of 262144 bytes"):
        publisher.publish(b"x" * (FEED_VALUE_BYTES_MAX + 1))
    with pytest.raises(ValueError, match="object is not a plain value"):
        publisher.publish(object())
    with pytest.raises(ZlbError, match="t is already published by another process of this machine") as error:
        FeedPublisher(options)
    assert error.value.exit_code == ExitCode.BIND
    with FeedFollower(options) as follower:
        assert next(iter(follower)).value == b"good"


def test_who_publishes_a_name_later_elsewhere_is_told_so(
    tmp_path: Path, options: FeedOptions, publisher: FeedPublisher
) -> None:
    assert publisher.endpoint is not None
    second = FeedPublisher(replace(options, state_dir=tmp_path / "other", peers=(publisher.endpoint,)))
    with pytest.raises(
        ZlbError, match=f"t is already published by {publisher.node.me} at {publisher.endpoint}"
    ):
        second.run()


def test_a_follower_waits_for_a_publisher_that_starts_just_after_it(
    options: FeedOptions, monkeypatch
) -> None:
    monkeypatch.setattr("zlb.nodes.feed_follower.MISSING_NS", 60_000 * MS)
    with FeedFollower(options) as follower, FeedPublisher(options) as publisher:
        publisher.publish(b"late")
        assert next(iter(follower)).value == b"late"


def test_a_feed_that_is_not_there_is_missed_in_one_line(
    options: FeedOptions, publisher: FeedPublisher
) -> None:
    with pytest.raises(ZlbError, match="this machine publishes no feed called x: give a node that has it"):
        FeedFollower(replace(options, feed="x")).run()
    assert publisher.endpoint is not None
    with pytest.raises(
        ZlbError,
        match=rf"^{publisher.endpoint} knows no feed called x; if zlb feed serve runs there, use --push$",
    ) as error:
        FeedFollower(replace(options, feed="x", peers=(publisher.endpoint,))).run()
    assert error.value.exit_code == ExitCode.UNREACHABLE


def test_a_follower_goes_on_when_the_one_between_is_killed(
    environment: dict[str, str], spawn: Callable[..., Process]
) -> None:
    """Source, relay, follower: each node serves one other. The relay dies by SIGKILL."""
    feed = lambda *words: spawn(Process, "zlb.cli.main", "feed", *words, "--children", "1")  # noqa: E731
    command = "--command", "date +%s%N", "--every", "100ms"
    feed("publish", "clock", *command).wait_for("clock is published at")
    relay = feed("follow", "clock", "--json")
    relay.next()
    follower = feed("follow", "clock", "--json")
    version = json.loads(follower.next())["version"]
    relay.end(signal.SIGKILL)
    for _ in range(30):
        later = json.loads(follower.next())["version"]
        assert later > version
        version = later


def test_when_a_server_is_killed_another_one_goes_on(
    environment: dict[str, str], spawn: Callable[..., Process]
) -> None:
    options = FeedOptions("clock", state_dir=Path(environment["ZLB_STATE_DIR"]))
    with FeedPublisher(options) as publisher:
        publisher.publish("0")
        servers = [spawn(Process, "zlb.cli.main", "feed", "serve", "clock") for _ in range(2)]
        for server in servers:
            server.wait_for("clock is served at")
        with FeedFollower(options) as follower:
            updates = iter(follower)
            assert next(updates).value == b"0"
            node = follower.part.member
            assert isinstance(node, PushPart)
            while len(node.links.linked) < 2:
                publisher.publish("1")
                next(updates)
            assert node.sink.server is not None
            serves = node.links.listen_of(node.sink.server)
            victim = next(server for server in servers if any(serves in line for line in server.said))
            victim.end(signal.SIGKILL)
            publisher.publish("2")
            assert next(updates).value == b"2"


@pytest.mark.parametrize(
    ("words", "code", "why"),
    [
        ("--table log", ExitCode.USAGE, "--table log needs --tracker, or ZLB_TRACKERS"),
        ("--tracker tcp://127.0.0.1:1", ExitCode.USAGE, "--tracker needs --table log"),
        (
            "--table log --tracker tcp://127.0.0.1:1",
            ExitCode.UNREACHABLE,
            "no tracker answers at tcp://127.0.0.1:1",
        ),
    ],
)
def test_a_table_in_the_log_needs_trackers(
    zlb: Callable[..., Answer], words: str, code: ExitCode, why: str
) -> None:
    answer = zlb("feed", "serve", "t", "--command", "date", *words.split())
    assert (answer.code, answer.err.splitlines()[-1].partition(": ")[2]) == (code, why)


def test_who_serves_whom_is_in_the_trackers_log(
    environment: dict[str, str], spawn: Callable[..., Process], tmp_path: Path
) -> None:
    (where,) = free_endpoints(1)
    start = "--bootstrap", "--data", str(tmp_path / "log"), "--listen", where

    def start_tracker() -> Process:
        tracker = spawn(Process, "zlb.cli.commands.tracker", *start)
        tracker.wait_for("listening on")
        return tracker

    tracker, options = start_tracker(), FeedOptions("clock", state_dir=Path(environment["ZLB_STATE_DIR"]))
    serve = "feed", "serve", "clock", "--command", "date", "--every", "100ms", "--table", "log", "--tracker"
    servers = [spawn(Process, "zlb.cli.main", *serve, where) for _ in range(2)]
    for server in servers:
        server.wait_for("clock is served at")
    with FeedFollower(options) as follower, Trackers((Endpoint(where),)) as trackers:
        updates = iter(follower)
        next(updates)
        node = follower.part.member
        assert isinstance(node, PushPart)

        def wait_until_logged() -> str:
            while True:
                next(updates)
                rows = trackers.ask(ListSinks("clock"))
                if [(row.sink, row.server) for row in rows] == [(node.links.me, node.sink.server)]:
                    return rows[0].server

        first = wait_until_logged()
        while len(node.links.linked) < 2:
            next(updates)
        listens = node.links.listen_of(NodeId(first))
        next(server for server in servers if any(listens in line for line in server.said)).end(signal.SIGKILL)
        while node.sink.server == first:  # updates that it has sent may still be unread
            next(updates)
        assert wait_until_logged() != first
        tracker.end(signal.SIGKILL)
        for _ in range(3):  # nobody needs it to go on
            next(updates)
        start_tracker()
        wait_until_logged()


def test_servers_push_what_a_publisher_publishes(options: FeedOptions, publisher: FeedPublisher) -> None:
    publisher.publish("21.5")
    replica = FeedReplica(options)
    source = FeedFollower(replace(options, is_pushed=False), lambda event: relay(replica, event))
    with replica, source, FeedFollower(options) as follower:
        update = next(iter(follower))
    assert (update.version, update.value) == (1, b"21.5")


def relay(replica: FeedReplica, event: Event) -> None:
    if isinstance(event, FeedUpdated):
        replica.relay(Update(*event[1:]))


def test_lines_of_stdin_go_through_a_command_at_the_other_end(
    environment: dict[str, str], tmp_path: Path
) -> None:
    zlb = [sys.executable, "-P", "-m", "zlb.cli.main", "feed"]
    pipe = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True, "env": environment}
    with subprocess.Popen([*zlb, "publish", "lines"], **pipe) as source:  # type: ignore[call-overload]
        source.stdin.write("forty-two\n")
        source.stdin.flush()
        assert re.match("lines is published at tcp://127.0.0.1:", source.stdout.readline())
        run = [*zlb, "follow", "lines", "--once", "--exec", 'tr a-z A-Z; echo " $ZLB_VERSION"; exit 3']
        ended = subprocess.run(run, capture_output=True, text=True, env=environment, timeout=60, check=False)
        assert (ended.stdout, ended.returncode) == ("FORTY-TWO 1\n", 3), ended.stderr
        source.send_signal(signal.SIGINT)


@pytest.mark.parametrize("output", ["", "--exec 'cat; echo'"])
def test_a_pipe_gets_bytes_unchanged_and_ends_the_follower_when_closed(
    environment: dict[str, str], tmp_path: Path, output: str
) -> None:
    environment = {**environment, "ZLB_STATE_DIR": str(tmp_path)}
    with FeedPublisher(FeedOptions("rare", state_dir=tmp_path)) as publisher:
        publisher.publish(b"42 \xb0C")
        follow = f"'{sys.executable}' -P -m zlb.cli.main feed follow rare {output} | head -1"
        ended = subprocess.run(
            follow, shell=True, capture_output=True, env=environment, timeout=60, check=False
        )
    assert (ended.stdout, ended.stderr) == (b"42 \xb0C\n", b"")


def test_a_failing_exec_is_reported(spawn: Callable[..., Process], publisher: FeedPublisher) -> None:
    publisher.publish("broken")
    follow = "feed", "follow", "t", "--state-dir", str(publisher.state_dir), "--exec", "exit 3"
    said = spawn(Peer, "zlb.cli.main", *follow).next()  # a peer's lines include stderr
    assert said == "zlb feed: --exec ended with exit code 3; it runs again at the next value"


@pytest.mark.parametrize("kind", ["publish", "serve"])
def test_a_file_that_outgrows_the_limit_ends_its_feed(
    spawn: Callable[..., Process], tmp_path: Path, kind: str
) -> None:
    (path := tmp_path / "list").write_text("old")
    source = spawn(Peer, "zlb.cli.main", "feed", kind, "list", "--file", str(path))
    assert spawn(Process, "zlb.cli.main", "feed", "follow", "list", "--wait", "--once").next() == "old"
    path.write_bytes(b"x" * (FEED_VALUE_BYTES_MAX + 1))
    source.wait_for("exceeds the feed limit")
    assert source.popen.wait(60) == ExitCode.FAILED


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["publish", "serve"])
def test_a_file_that_turns_into_a_key_ends_its_feed(
    spawn: Callable[..., Process], tmp_path: Path, kind: str
) -> None:
    own_curve_key(tmp_path / "state")
    (path := tmp_path / "list").write_text("old")
    state = "--state-dir", str(tmp_path / "state")
    source = spawn(Peer, "zlb.cli.main", "feed", kind, "list", "--file", str(path), *state)
    source.wait_for("list is")
    (tmp_path / "link").symlink_to(tmp_path / "state/curve.key")
    (tmp_path / "link").replace(path)
    source.wait_for("list is one of zlb's keys")
    assert source.popen.wait(60) == ExitCode.FAILED


@pytest.mark.parametrize("line", ["{} --command yes", "(head -c 300000 /dev/zero; echo) | {}"])
def test_output_that_is_too_long_ends_its_feed(line: str, environment: dict[str, str]) -> None:
    line = line.format(f"'{sys.executable}' -P -m zlb.cli.main feed publish much")
    ended = subprocess.run(line, shell=True, capture_output=True, env=environment, timeout=60, check=False)
    assert ended.returncode == ExitCode.FAILED and b"exceeds the feed limit" in ended.stderr


@pytest.mark.parametrize("value", ["stop", (1, 2), {"best": [(1, 2)]}])
def test_a_value_that_would_arrive_as_another_type_is_refused(value: object) -> None:
    with pytest.raises(ValueError, match="followers would get"):
        zlb.Grid().feed("typed").publish(value)


def test_a_failing_command_is_quoted_whole() -> None:
    def complain(text: str) -> None:
        raise RuntimeError(text)

    command = "for word in no such file here; do printf ' %s' $word >&2; sleep 0.05; done; exit 1"
    with pytest.raises(RuntimeError, match="no such file here"):
        publish_output(command, 100 * MS, print, complain)


def test_a_follower_says_that_it_waits_for_the_first_value(
    options: FeedOptions, publisher: FeedPublisher, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(feed_command, "FIRST_VALUE_S", 0.1)
    monkeypatch.setattr(feed_command, "complain", publisher.publish)  # so the warning ends the wait
    words = [options.feed, "--once", "--state-dir", str(options.state_dir)]
    assert "has no value yet" in CliRunner().invoke(feed_command.follow, words).stdout


def test_a_value_that_arrives_while_the_publisher_fails_does_not_repeat_the_error(
    options: FeedOptions, monkeypatch: pytest.MonkeyPatch
) -> None:
    turn, complaints, run = threading.Barrier(2, timeout=60), [], FeedPublisher.run

    def fail_then_run(publisher, stop):
        publisher.fail("the name is taken", ExitCode.BIND)
        turn.wait()
        turn.wait()
        run(publisher, stop)

    def publish_late(put):
        turn.wait()
        put(b"late", 1)
        turn.wait()

    monkeypatch.setattr(FeedPublisher, "run", fail_then_run)
    monkeypatch.setattr(feed_command.feed_inputs, "publish_lines", publish_late)
    monkeypatch.setattr(feed_command, "complain", complaints.append)
    ended = CliRunner().invoke(feed_command.publish, [options.feed, "--state-dir", str(options.state_dir)])
    assert (ended.exit_code, ended.stderr.count("the name is taken"), complaints) == (ExitCode.BIND, 1, [])


def test_a_command_that_hangs_ends_with_its_publisher(spawn: Callable[..., Process], tmp_path: Path) -> None:
    os.mkfifo(tmp_path / "pipe")
    command = "--command", f"sleep 600 > '{tmp_path}/pipe'; echo"
    source = spawn(Process, "zlb.cli.main", "feed", "publish", "late", *command)
    with (tmp_path / "pipe").open("rb") as pipe:
        assert source.end(signal.SIGTERM) == 0
        assert pipe.read() == b""  # nobody has it open any more


def test_a_file_is_published_whenever_it_changes(spawn: Callable[..., Process], tmp_path: Path) -> None:
    path = tmp_path / "config"
    path.write_text("one\n")
    spawn(Process, "zlb.cli.main", "feed", "publish", "config", "--file", str(path)).wait_for("published")
    follower = spawn(Process, "zlb.cli.main", "feed", "follow", "config")
    assert follower.next() == "one"
    path.write_text("two\n")
    assert follower.next() == "two"


@pytest.mark.parametrize("last", [b"finished", bytes(FEED_VALUE_BYTES_MAX)], ids=["small", "large"])
def test_the_last_value_is_delivered_at_close(options: FeedOptions, last: bytes) -> None:
    slow = replace(options, config=FeedConfig(period_ns=1000 * MS))
    with FeedPublisher(options) as publisher:
        publisher.publish("running")
        with FeedFollower(slow) as follower:
            updates = iter(follower)
            assert next(updates).value == b"running"
            publisher.publish(last)
            publisher.close()
            assert next(updates).value == last


def test_a_local_follower_finds_a_publisher_that_restarts_at_another_port(options: FeedOptions) -> None:
    first, second = (replace(options, listen=Endpoint(listen)) for listen in free_endpoints(2))
    with FeedPublisher(first) as publisher:
        publisher.publish("old")
        with FeedFollower(options) as follower:
            updates = iter(follower)
            assert next(updates).value == b"old"
            publisher.close()
            with FeedPublisher(second) as moved:
                moved.publish("new")
                assert next(updates).value == b"new"


def test_a_follower_outlives_a_restart_of_its_only_server_with_new_settings(
    spawn: Callable[..., Process],
) -> None:
    def serve(value: str, every: str) -> Process:
        server = spawn(
            Process, "zlb.cli.main", "feed", "serve", "t", "--command", f"echo {value}", "--every", every
        )
        server.wait_for("served")
        return server

    server = serve("old", "1s")
    follower = spawn(Process, "zlb.cli.main", "feed", "follow", "t")
    assert follower.next() == "old"
    server.end(signal.SIGTERM)
    serve("new", "1h")  # another port, and lower numbers
    assert follower.wait_for("new")
