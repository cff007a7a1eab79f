"""Servers that push a feed, whole nodes in virtual time: sinks are shared fairly, and no update is lost."""

import random
from itertools import pairwise

import pytest

from zlb.core.config import PushConfig, TableMode
from zlb.core.ids import NodeId
from zlb.core.limits import MS, SECOND
from zlb.sim.engine.faults import Faults
from zlb.sim.scenarios.push_feeds import PushedFeed
from zlb.sim.studies import replicas

STORM = Faults(
    loss=0.03,
    double=0.03,
    delay_ns_min=MS // 10,
    delay_ns_max=50 * MS,
    crash=0.0,
    restart_ns_max=SECOND,
    pause=0.0,
    pause_ns_max=0,
    submitter_dies=0.0,
    leaves=0.0,
    end_ns=0,
)
"""Servers die when the test says so."""
VICTIM = NodeId("r2")


def is_fair(feed: PushedFeed) -> bool:
    """Return whether no sink has two servers, and servers have the same number of sinks, or one more."""
    counts = feed.count_sinks()
    return set(feed.count_servers().values()) <= {1} and max(counts) - min(counts) <= 1


def start(sinks: int, config: PushConfig | None = None, seed: int = 1) -> PushedFeed:
    feed = PushedFeed(seed, 5, config or PushConfig())
    feed.run(SECOND)
    for _ in range(sinks):
        feed.join()
        feed.run(MS)
    feed.run(2 * SECOND, SECOND)
    return feed


def find_lost(feed: PushedFeed) -> list[NodeId]:
    """Sinks that did not get each version once and in order, from their first one on."""
    versions = {sink: [version for _, version in feed.got[sink]] for sink in feed.sinks}
    return [sink for sink, got in versions.items() if got != [*range(got[0], feed.version + 1)]]


def longest_gap_ns(feed: PushedFeed, since: int) -> int:
    gaps = [0]
    for sink in feed.sinks:
        times = [at for at, _ in feed.got[sink] if at >= since]
        gaps += [later - at for at, later in pairwise(times)]
    return max(gaps)


@pytest.mark.parametrize("table", TableMode)
def test_sinks_of_a_server_that_dies_are_shared_at_once_and_given_back(table: TableMode) -> None:
    feed = start(40, PushConfig(table=table))
    assert feed.count_sinks() == [8] * 5
    feed.kill(VICTIM)
    feed.run(4 * SECOND, SECOND)
    assert feed.count_sinks() == [10] * 4
    assert is_fair(feed)
    before = {sink: feed.world.machines[sink].node.sink.server for sink in feed.sinks}  # type: ignore[union-attr]
    returned_at = feed.world.now
    feed.start_server(VICTIM)
    feed.run(6 * SECOND, SECOND)
    assert is_fair(feed)
    moved = [sink for sink in feed.sinks if feed.world.machines[sink].node.sink.server != before[sink]]  # type: ignore[union-attr]
    assert len(moved) == 8
    assert longest_gap_ns(feed, returned_at) <= 2 * feed.every_ns
    assert not find_lost(feed)


def test_a_death_is_noticed_after_two_to_three_heartbeats() -> None:
    feed = start(20, PushConfig(heartbeat_ns=SECOND))
    killed_at = feed.world.now
    feed.kill(VICTIM)
    while len(feed.server(NodeId("r1")).servers) == 5:
        feed.run(10 * MS)
    assert 2 * SECOND <= feed.world.now - killed_at <= 3 * SECOND + 20 * MS


def test_sinks_that_come_at_once_are_spread_evenly() -> None:
    feed = PushedFeed(3, 5)
    feed.run(SECOND)
    for _ in range(100):
        feed.join()
    feed.run(10 * SECOND)
    assert is_fair(feed)


def test_sinks_with_different_periods_are_shared_by_pushes_not_by_number() -> None:
    feed = PushedFeed(4, 3)
    feed.run(SECOND)
    for number in range(60):
        feed.join(100 * MS if number % 3 == 0 else SECOND)
        feed.run(10 * MS)
    feed.run(5 * SECOND)
    loads = [feed.server(name).table.loads[name] for name in feed.alive]
    assert max(loads) - min(loads) <= 3600  # one sink with a push a second


def test_a_server_wrongly_taken_for_dead_serves_nobody_twice() -> None:
    feed = start(50)
    others = {*feed.alive} - {VICTIM}
    feed.world.network.is_cut = lambda src, to: (
        (src == VICTIM and to in others) or (to == VICTIM and src in others)
    )
    feed.run(3 * SECOND, SECOND)
    feed.world.network.is_cut = lambda _src, _to: False
    feed.run(6 * SECOND, SECOND)
    assert is_fair(feed)
    assert not find_lost(feed)


def test_a_sink_that_slept_has_a_server_again() -> None:
    feed = start(10)
    sleeper = next(iter(feed.sinks))
    feed.world.machines[sleeper].paused_until = feed.world.now + 20 * SECOND
    feed.run(20 * SECOND, SECOND)
    assert feed.count_servers()[sleeper] == 0
    feed.run(12 * SECOND, SECOND)
    assert is_fair(feed)
    assert not find_lost(feed)


@pytest.mark.parametrize(("seed", "table"), [(0, TableMode.BROADCAST), (1, TableMode.LOG)])
def test_after_a_storm_each_sink_has_one_server_and_all_updates(seed: int, table: TableMode) -> None:
    feed = start(20, PushConfig(table=table), seed)
    dice = random.Random(seed)
    feed.world.faults = feed.world.network.faults = STORM
    for _ in range(6):
        if len(feed.alive) > 2 and dice.random() < 0.5:
            feed.kill(dice.choice(list(feed.alive)))
        elif len(feed.alive) < 5:
            feed.start_server(next(NodeId(f"r{n}") for n in range(1, 6) if f"r{n}" not in feed.alive))
        feed.run(2 * SECOND, SECOND)
    feed.world.faults = feed.world.network.faults = None
    feed.run(15 * SECOND, SECOND)
    assert is_fair(feed)
    assert not find_lost(feed)


def test_the_study_finds_what_was_calculated() -> None:
    found = replicas.kill_servers(250 * MS, kills=3)
    assert all(500 * MS <= noticed <= 751 * MS for noticed in found.noticed_ns)
    assert all(served <= 760 * MS for served in found.served_ns)
    assert (found.lost, found.twice) == (0, 0)
    assert replicas.stall_servers(SECOND, stalls=1) == 0
    assert replicas.stall_servers(100 * MS, stalls=1) == 1
