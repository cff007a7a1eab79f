"""Feeds between three machines of a grid, one of which dies. Skipped without network namespaces."""

import json
import re
import signal
from collections.abc import Iterator

import pytest

from tests.support.namespaces import Machine, Network, network
from tests.support.processes import Process, spawning
from zlb.core.errors import ExitCode

pytestmark = pytest.mark.slow

LISTEN = "--listen", "tcp://*:7301"
CLOCK = "--command", "date", "--every", "200ms"


@pytest.fixture(scope="module")
def net() -> Iterator[Network]:
    with network(3) as made:
        yield made


@pytest.fixture(scope="module")
def machines(
    net: Network, environment: dict[str, str], tmp_path_factory: pytest.TempPathFactory
) -> Iterator[list[Machine]]:
    """Members of one grid, with a home each."""
    with spawning(environment) as spawn:
        made = [
            Machine(("ip", "netns", "exec", net.namespace(number)), tmp_path_factory.mktemp("home"), spawn)
            for number in range(3)
        ]
        made[0].start("grid", "create").wait_for("listening on")
        line = made[0].zlb("grid", "invite", "--role", "submitter", "--uses", "2").out.split("'")[1]
        for machine in made[1:]:
            joined = machine.zlb("grid", "join", line)
            assert joined.code == 0, joined.err
        yield made


def expect_later_values(follower: Process) -> None:
    def read_version() -> int:  # stderr may report the outage in between
        return json.loads(follower.wait_for(r"^\{.*")[0])["version"]

    version = read_version()
    while read_version() < version + 5:
        pass


def test_a_follower_goes_on_when_the_machine_between_dies(net: Network, machines: list[Machine]) -> None:
    source, relay, follower = machines
    source.start("feed", "publish", "tree", *CLOCK, *LISTEN, "--children", "1").wait_for("is published at")
    follow = "feed", "follow", "tree", "--json", "--peer", f"tcp://{net.hosts[0]}:7301"
    between = relay.start(*follow, *LISTEN, "--children", "1")
    between.wait_for('"update"')
    end = follower.start(*follow)
    end.wait_for('"update"')
    between.end(signal.SIGKILL)
    expect_later_values(end)


def test_a_name_that_another_key_publishes_is_refused_in_one_line(
    net: Network, machines: list[Machine]
) -> None:
    first, second, follower = machines
    known = "--peer", f"tcp://{net.hosts[0]}:7303"
    source = first.start("feed", "publish", "taken", *CLOCK, "--listen", "tcp://*:7303")
    source.wait_for("is published at")
    end = follower.start("feed", "follow", "taken", "--json", *known)
    end.wait_for('"update"')
    refused = second.zlb("feed", "publish", "taken", "--command", "echo forged", *known)
    assert refused.code == ExitCode.BIND
    where = rf"tcp://{net.hosts[0]}:7303\S*: choose another name\n"
    assert re.fullmatch(rf"zlb feed publish: taken is already published by \S+ at {where}", refused.err)
    for _ in range(5):
        assert json.loads(end.next())["value"] != "forged"


def test_a_follower_goes_on_when_the_machine_that_pushes_dies(net: Network, machines: list[Machine]) -> None:
    first, second, follower = machines
    serve, known = ("feed", "serve", "push", *CLOCK, "-v", "--listen"), f"tcp://{net.hosts[0]}:7302"
    pushes = first.start(*serve, "tcp://*:7302")
    pushes.wait_for("is served at")
    end = follower.start("feed", "follow", "push", "--json", "--push", "--peer", known)
    end.wait_for('"update"')
    second.start(*serve, "tcp://*:7302", "--peer", known).wait_for("server .* is there")
    for _ in range(20):  # meanwhile the follower finds the new server
        end.next()
    pushes.end(signal.SIGKILL)
    expect_later_values(end)
