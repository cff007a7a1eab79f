"""`Feed.latest` and its relatives on one machine."""

import os
import signal
import subprocess
import sys
import threading
import time

import numpy as np
import psutil
import pytest

import zlb
from tests.support.processes import ENOUGH_S, Peer
from tests.support.waiting import wait_until
from zlb.core.errors import ZlbError
from zlb.core.events import FeedUpdated
from zlb.core.ids import PROGRAM_MARKS
from zlb.drivers.feed_versions import FeedVersions, feed_versions, hash_name
from zlb.feeds import follower_hub
from zlb.feeds.publishing import FeedPublisher
from zlb.feeds.values import pack_value, read_value

pytestmark = pytest.mark.slow


@pytest.fixture
def feed(tmp_path):
    yield zlb.Grid(state_dir=tmp_path).feed("t")
    follower_hub.close_hubs()


@pytest.fixture
def run(environment, tmp_path):
    def run(program):
        ended = subprocess.run(
            [sys.executable, "-c", program],
            env=environment | {"ZLB_STATE_DIR": str(tmp_path)},
            capture_output=True,
            text=True,
            timeout=3 * ENOUGH_S,
            check=False,
        )
        assert ended.returncode == 0, ended.stderr
        assert "another publisher" not in ended.stderr
        return ended.stdout.split()

    return run


def test_numpy_scalars_arrive_as_python_values():
    packed = pack_value({"a": (np.float32(0.5), np.uint64(2**64 - 1), np.True_, np.str_("x"))})
    assert repr(read_value(FeedUpdated("t", 1, 1, 1, *packed))) == repr({"a": [0.5, 2**64 - 1, True, "x"]})
    with pytest.raises(ValueError, match="timedelta64 is not a plain value"):
        pack_value(np.timedelta64(1, "ns"))


def test_latest_opens_nothing_new_and_returns_copies(feed, tmp_path):
    with FeedPublisher(feed.options) as publisher:
        publisher.publish([1])
        feed.latest(ENOUGH_S).append(2)
        before = psutil.Process().num_fds()
        assert [zlb.Grid(state_dir=tmp_path).feed("t").latest() for _ in range(50)] == [[1]] * 50
        assert psutil.Process().num_fds() <= before
        publisher.publish(None)
        wait_until(lambda: feed.latest() is None)


def test_a_publisher_reads_its_own_writes(feed):
    with feed:
        for number in range(100):
            feed.publish(number)
            assert feed.latest() == number
    with pytest.raises(TimeoutError):
        feed.latest(0)


def test_a_lost_publisher_leaves_its_value_with_a_warning_but_not_to_calls(feed, caplog, monkeypatch):
    began = time.time()
    with FeedPublisher(feed.options) as publisher:
        publisher.publish(1)
        wait_until(feed.is_alive)
    wait_until(lambda: not feed.is_alive())
    assert feed.latest() == 1
    assert 0 < feed.age() <= time.time() - began
    assert caplog.messages == ["feed t has lost its publisher; using its last value"]
    monkeypatch.setenv("ZLB_CALL_DEPTH", "1")
    with FeedPublisher(feed.options) as publisher:
        wait_until(lambda: publisher.node.tree.children.by_node)
        with pytest.raises(TimeoutError):
            feed.latest(0.2)
        publisher.publish(2)
        assert feed.latest(ENOUGH_S) == 2
    assert caplog.messages[-1] == "the publisher of feed t is back"


def test_a_publisher_waits_only_after_a_crash_of_its_predecessor(run):
    program = """
import os, types, time, zlb, zlb.feeds.publishing as publishing
publishing.time = types.SimpleNamespace(time_ns=time.time_ns, sleep=lambda _: print("waits", flush=True))
zlb.Grid().feed("t", listen="tcp://127.0.0.1:*").publish(1)
"""
    assert [run(program + "os._exit(0)"), run(program), run(program)] == [[], ["waits"], []]


def test_a_feed_that_was_missing_is_found_later(feed):
    with pytest.raises(zlb.Unreachable, match="publishes no feed called t"):
        feed.latest()
    assert not feed.is_alive()
    with FeedPublisher(feed.options) as publisher:
        publisher.publish(0)
        assert feed.latest(ENOUGH_S) == 0


def test_loops_come_and_go_beside_another_feed(feed, tmp_path):
    other = zlb.Grid(state_dir=tmp_path).feed("température du jour")
    with FeedPublisher(feed.options) as first, FeedPublisher(other.options) as second:
        first.publish("stays")
        assert feed.latest(ENOUGH_S) == b"stays"
        for number in range(5):
            second.publish(number)
            assert number in other
        wait_until(lambda: not second.node.tree.children.by_node)
        assert next(iter(feed)) == b"stays"


def test_a_call_reads_what_was_published_before_it_was_submitted(run):
    said = run("""
import zlb
def read(*_):
    return zlb.Grid().feed("round").latest()
with zlb.Grid(1) as grid, grid.feed("other") as other, grid.feed("round") as feed:
    other.publish(0)
    for number, argument in enumerate([0, 0, 0, list(range(10**5)), bytes(10**5), read, b"zlb-feeds"]):
        feed.publish(2 * number)
        print(grid.submit(read, argument).result())
        feed.publish(2 * number + 1)
        print(*set(grid.map(read, [argument] * 3)))
print(len(zlb.drivers.feed_versions.feed_versions.pack_trailer()))
""")
    assert said == [*map(str, range(14)), "0"]


def test_only_a_later_version_of_the_same_publisher_is_awaited(feed, monkeypatch, caplog):
    with FeedPublisher(feed.options) as publisher:
        publisher.publish("first")
        incarnation = publisher.node.tree.incarnation
        monkeypatch.setattr(feed_versions, "expected", {hash_name("t"): (incarnation - PROGRAM_MARKS, 2)})
        assert feed.latest(ENOUGH_S) == feed.latest() == b"first"
        assert not caplog.text, "the program has reopened its feed"
        feed_versions.expected[hash_name("t")] = incarnation, 2
        with pytest.raises(TimeoutError, match="has not arrived"):
            feed.latest(0)
        threading.Timer(0.5, publisher.publish, ["second"]).start()
        assert next(iter(feed)) == feed.latest(ENOUGH_S) == b"second"


@pytest.mark.parametrize("lead", [-1, 1])
def test_a_call_never_reads_another_programs_publisher(feed, monkeypatch, lead):
    with FeedPublisher(feed.options) as publisher:
        publisher.publish("namesake")
        assert feed.latest(ENOUGH_S) == b"namesake"
        expected = publisher.node.tree.incarnation + lead, 1
        monkeypatch.setattr(feed_versions, "expected", {hash_name("t"): expected})
        with pytest.raises(TimeoutError, match="is the name used twice"):
            feed.latest(0)
        with pytest.raises(zlb.Unreachable, match="is the name used twice"):
            feed.latest()
        chosen = zlb.Grid(state_dir=feed.options.state_dir).feed("t", publisher.endpoint)
        assert chosen.latest(ENOUGH_S) == next(iter(chosen)) == b"namesake"
        assert chosen.is_alive() and not feed.is_alive()
        with pytest.raises(zlb.Unreachable, match="is the name used twice"):
            next(iter(feed))
        with pytest.raises(TimeoutError, match="is the name used twice"):  # a grid is not a publisher
            zlb.Grid(publisher.endpoint, state_dir=feed.options.state_dir).feed("t").latest(0)
        feed_versions.take_trailer(b"submitted after the program has closed its feed.")
        assert feed.latest() == b"namesake"


def test_a_call_does_not_read_what_an_earlier_call_has_published(feed, monkeypatch, tmp_path):
    monkeypatch.setattr(feed_versions, "expected", {hash_name("t"): (feed_versions.own_mark + 1, 1)})
    with feed:
        feed.publish(1)
        assert feed.latest() == 1
        with pytest.raises(zlb.Unreachable, match="is the name used twice"):
            zlb.Grid(state_dir=tmp_path).feed("t").latest()


def test_a_late_call_is_told_of_a_closed_feed_and_reads_a_reopened_one(run, tmp_path):
    said = run(f"""
import os, time, zlb
def read(feed, gate, timeout):
    while not os.path.exists(gate):
        time.sleep(0.02)
    return feed.latest(timeout)
os.chdir({str(tmp_path)!r})
with zlb.Grid(1) as grid:
    with grid.feed("t", listen="tcp://*:*") as feed:
        feed.publish(1)
        first, second = grid.submit(read, feed, "a", None), grid.submit(read, feed, "b", 60)
    os.mkdir("a")
    print("was closed before" in str(first.exception()))
    feed.publish(2)
    grid.feed("t", listen="tcp://*:*").publish(2)
    os.mkdir("b")
    print(second.result())
""")
    assert said == ["True", "2"]


def test_a_worker_keeps_the_highest_version_and_passes_it_on():
    program, worker, nested = FeedVersions(), FeedVersions(), FeedVersions()
    for version in (5, 4):
        program.published[7] = 1, version
        assert worker.take_trailer(b"pickle." + program.pack_trailer()) == b"pickle."
    nested.take_trailer(worker.pack_trailer())
    assert nested.expected == {7: (1, 5)}


def test_a_call_that_takes_over_a_feed_passes_its_own_version_on():
    worker, nested = FeedVersions(), FeedVersions()
    worker.expected[7] = 1, 5
    worker.published[7] = 2, 1
    nested.take_trailer(worker.pack_trailer())
    assert nested.expected == {7: (2, 1)}


def test_workers_never_use_the_value_of_an_earlier_block(run):
    said = run("""
import zlb
with zlb.Grid(2) as grid:
    for problem in range(6):
        with grid.feed("best") as best:
            best.publish(problem)
            print(*set(grid.map(lambda feed: feed.latest(60), [best] * 8)))
""")
    assert said == list("012345")


@pytest.mark.skipif(not hasattr(os, "fork"), reason="not applicable: no fork")
def test_a_fork_follows_by_itself_and_leaves_its_parent_alone(run):
    said = run("""
import os, signal, sys, time, zlb
with zlb.Grid().feed("t") as feed:
    feed.publish(1)
    values = iter(feed)
    next(values)
    if not os.fork():
        signal.alarm(30)
        while feed.latest(30) != 2:
            time.sleep(0.01)
        sys.exit()
    feed.publish(2)
    print(os.wait()[1], next(values))
    feed.publish(3)
    print(next(values))
""")
    assert said == ["0", "2", "3"]


def test_one_process_follows_200_feeds_within_1024_descriptors(run):
    said = run('''
import subprocess, sys, zlb
from zlb.drivers.system.file_descriptors import raise_limit
raise_limit()
for number in range(200):
    zlb.Grid().feed(f"f{number}").publish(number)
subprocess.run([sys.executable, "-c", """
import contextlib, resource, zlb
resource.setrlimit(resource.RLIMIT_NOFILE, (1024, 1024))
for number in range(200):
    with contextlib.suppress(TimeoutError):
        zlb.Grid().feed(f"f{number}").latest(0)
print(sum(zlb.Grid().feed(f"f{number}").latest(60) for number in range(200)))
"""], check=True)
''')
    assert said == [str(sum(range(200)))]


def test_follow_waits_for_a_late_publisher_and_reports_its_loss_and_return(spawn):
    def start(*words):
        return spawn(Peer, "zlb.cli.main", "feed", *words)

    follower = start("follow", "late", "--wait")
    follower.wait_for("still waiting")
    publisher = start("publish", "late", "--command", "echo one")
    follower.wait_for("^one$")
    publisher.end(signal.SIGKILL)
    follower.wait_for("has lost its publisher")
    start("serve", "late", "--command", "echo two")
    follower.wait_for("is back")
    follower.wait_for("^two$")


def test_the_handles_of_a_process_share_its_publisher(feed, tmp_path):
    grid = zlb.Grid(state_dir=tmp_path)
    feed.publish(1)
    second = grid.feed("t")
    second.publish(2)
    with pytest.raises(ZlbError, match="by this process"), grid.feed("t") as block:
        block.publish(3)
    with pytest.raises(ZlbError, match="by this process"):
        grid.feed("t", listen="tcp://127.0.0.1:*").publish(3)
    assert feed.latest() == 2
    assert 2 in feed
    second.close()
    with grid.feed("t") as block:
        block.publish(4)
        feed.close()
        assert block.latest(0) == 4


def test_a_call_cannot_publish_the_feed_that_it_reads(feed, tmp_path, monkeypatch):
    monkeypatch.setenv("ZLB_CALL_DEPTH", "1")
    with FeedPublisher(feed.options) as publisher:
        publisher.publish(1)
        with zlb.Grid(state_dir=tmp_path / "other").feed("t", publisher.endpoint) as remote:
            assert remote.latest(ENOUGH_S) == 1
            with pytest.raises(ZlbError, match="return the value"):
                remote.publish(2)
            assert remote.latest(ENOUGH_S) == 1


def test_a_call_on_a_peer_is_warned_that_its_feed_stays_there(feed, tmp_path, monkeypatch, caplog):
    monkeypatch.setenv("ZLB_CALL_DEPTH", "1")
    monkeypatch.setenv("ZLB_PEER_STATE_DIR", str(tmp_path))
    with feed:
        feed.publish(1)
        feed.publish(2)
    assert caplog.text.count("only on its own machine") == 1


@pytest.mark.skipif(sys.platform == "win32", reason="not applicable: no limit of descriptors")
def test_publishers_raise_the_limit_of_descriptors_and_then_leave_some_free(run):
    said = run("""
import os, resource, zlb
resource.setrlimit(resource.RLIMIT_NOFILE, (128, 256))
feeds = [zlb.Grid().feed(f"f{number}", listen="tcp://127.0.0.1:*") for number in range(40)]
try:
    for feed in feeds:
        feed.publish(1)
except OSError:
    print(resource.getrlimit(resource.RLIMIT_NOFILE)[0], len([os.dup(1) for _ in range(32)]))
feeds[0].close()
feeds[-1].publish(1)
""")
    assert said == ["256", "32"]


def test_a_handle_without_volunteers_does_not_publish_through_one_with_them(tmp_path):
    grid, listen = zlb.Grid(state_dir=tmp_path), "tcp://127.0.0.1:*"
    with grid.feed("t", listen=listen, volunteers=True) as public:
        public.publish(1)
        with pytest.raises(ZlbError, match="by this process"):
            grid.feed("t", listen=listen).publish(2)
