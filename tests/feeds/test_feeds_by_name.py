"""Machines of a grid, most of them behind NAT, find feeds by name."""

import signal
import subprocess

import pytest

from tests.support.grid_machines import GridMachines
from tests.support.internet import Internet, explain_unavailable
from tests.support.processes import Peer
from zlb.protocols.membership.permissions import GridRole

pytestmark = pytest.mark.slow

LISTEN = "--listen", "tcp://*:7301"
PROGRAM = """
import sys, zlb
with zlb.Grid(*sys.argv[1:]) as grid:
    for problem in range(2):
        with grid.feed("best", listen="tcp://*:7301") as best:
            best.publish(problem)
            future = grid.submit(lambda: zlb.Grid().feed("best").latest(30))
            print(future.result(), future.where.split(".")[0])
"""


@pytest.fixture
def machines(tmp_path):
    if why := explain_unavailable():
        pytest.skip(why)
    with Internet() as internet:
        yield GridMachines(internet, tmp_path)


@pytest.fixture
def start(spawn):
    def start(machine, *words):
        state = "--state-dir", str(machine.state_dir)
        return spawn(Peer, "zlb.cli.main", *words, *state, prefix=machine.host.command())

    return start


@pytest.fixture
def add(machines, start):
    """Add a member of a grid with one public peer."""
    hub = machines.add("hub")
    start(hub, "peer", "--slots", "1", "--listen", "tcp://*:7401").wait_for("listening")
    return lambda *words, **link: machines.add(*words, peers=(hub.endpoint(7401),), **link)


@pytest.mark.sampled(2)
@pytest.mark.parametrize("kind", ["publish", "serve"])
def test_a_worker_follows_a_feed_between_two_nats_and_after_it_has_moved(add, start, kind):
    east, west = add("east", nat=True, rtt_ms=100), add("west")
    first = start(east, "feed", kind, "t", "--command", "echo east", "--volunteers", *LISTEN)
    follower = start(add("desk", GridRole.WORKER, nat=True, rtt_ms=100), "feed", "follow", "t", "--wait")
    follower.wait_for("^east$")
    assert "east" not in west.run("-m", "zlb", "peers")
    first.end(signal.SIGKILL)
    start(west, "feed", kind, "t", "--command", "echo west", "--volunteers", *LISTEN)
    follower.wait_for("^west$")


@pytest.mark.parametrize("kind", ["publish", "serve"])
def test_a_worker_gets_no_feed_unasked(add, start, kind):
    start(add("sensor"), "feed", kind, "t", "--command", "echo private", *LISTEN).wait_for(" at tcp")
    follower = start(add("volunteer", GridRole.WORKER), "feed", "follow", "t", "--wait")
    assert follower.wait_for("private|may not follow feeds.*--volunteers.* as submitter$")[0] != "private"


def test_a_program_opens_only_the_feed_that_it_names_to_workers(add, start):
    program = """
import time, zlb
zlb.Grid().feed("closed", listen="tcp://*:*").publish(b"private")
zlb.Grid().feed("open", listen="tcp://*:*", volunteers=True).publish(b"public")
time.sleep(600)
"""
    laptop, volunteer = add("laptop"), add("volunteer", GridRole.WORKER)
    with subprocess.Popen(laptop.python("-c", program), env=laptop.environment) as publisher:
        try:
            start(volunteer, "feed", "follow", "open", "--wait").wait_for("^public$")
            follower = start(volunteer, "feed", "follow", "closed", "--wait")
            assert follower.wait_for("private|may not follow feeds")[0] != "private"
        finally:
            publisher.kill()


def test_neither_a_private_feed_nor_a_workers_is_found(add, start):
    publish = "feed", "publish", "t", "--command"
    start(add("sensor"), *publish, "echo private").wait_for("is published")
    start(add("volunteer", GridRole.WORKER), *publish, "echo other", *LISTEN).wait_for("will refuse")
    assert "the grid has no feed called t" in start(add("desk"), "feed", "follow", "t").next()


def test_calls_read_a_feed_with_the_keys_of_their_peer(add, start):
    home, laptop = add("home", nat=True), add("laptop", nat=True)
    start(home, "peer", "--slots", "1", "--functions-from", laptop.fingerprint).wait_for("integers a second")
    assert laptop.run("-c", PROGRAM) == "0 home\n1 home\n"


def test_the_guides_first_example_runs_its_calls_on_another_machine(add, start, root):
    home, laptop = add("home"), add("laptop")
    start(home, "peer", "--slots", "1", "--functions-from", laptop.fingerprint).wait_for("integers a second")
    example = (root / "docs/guides/feeds.md").read_text().partition("```python")[2].partition("```")[0]
    example += "    call = grid.submit(beats_best, 11)\n    print(call.result(), call.where.split('.')[0])"
    assert laptop.run("-c", example) == "[False, True]\nTrue home\n"


def test_a_tracker_is_enough_when_every_peer_is_behind_nat(machines, start):
    hub, laptop = machines.add("hub", GridRole.TRACKER), machines.add("laptop", nat=True)
    log = "--data", str(hub.state_dir / "log")
    start(hub, "tracker", *log, "--bootstrap", "--listen", "tcp://*:7101").wait_for("listening")
    options = "--slots", "1", "--functions-from", laptop.fingerprint, "--tracker", hub.endpoint(7101)
    start(machines.add("home", nat=True), "peer", *options).wait_for("enrolled")
    assert laptop.run("-c", PROGRAM, hub.endpoint(7101)) == "0 home\n1 home\n"
