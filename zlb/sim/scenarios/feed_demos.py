"""The output of `zlb feed demo`: simulated nodes of a feed say what they do while others join or die."""

from collections.abc import Iterator
from itertools import pairwise

from zlb.core.config import FeedConfig, Polling
from zlb.core.limits import MS, SECOND
from zlb.sim.scenarios.feeds import FeedTree
from zlb.sim.scenarios.push_feeds import PushedFeed

CHILDREN = 3
"""The most children of a node."""
JOIN_NS = 100 * MS
"""The time between two sinks that join."""

SERVERS = 4


def play_tree() -> Iterator[str]:
    """Let a sink join on each of the first three levels, then follow an update down to the last one."""
    config = FeedConfig(CHILDREN, SECOND, Polling.RANDOM, traces=True)
    tree = FeedTree(1, config, delay_ns=5 * MS)
    tree.publish(b"21.5")
    yield f"A source has the value 21.5. Each node serves at most {CHILDREN} others. Sinks poll every second."
    for level in (1, 2, 3):
        room = sum(CHILDREN**above for above in range(1, level))
        silent = room - len(tree.sinks)
        for _ in range(silent):
            tree.join()
            tree.run(JOIN_NS)
        tree.said.clear()
        newcomer = tree.join()
        tree.run(JOIN_NS)
        yield ""
        yield f"{f'{silent} more sinks join. ' if silent else ''}{newcomer} joins, on level {level}:"
        yield from (str(line) for line in tree.said if newcomer in (line.node, *line.text.split()))
    path = [str(hop.node) for hop in tree.tree(newcomer).place.path] + [newcomer]
    tree.said.clear()
    began = tree.world.now
    tree.publish(b"21.6")
    yield ""
    yield f"The source has a new value at {began / SECOND:.3f} s, 21.6. The next polls bring it down to {newcomer}:"
    while tree.tree(newcomer).update.version < 2:
        tree.run(10 * MS)
    hops = {*pairwise(path)}
    for line in tree.said:
        if (line.node, line.text.split()[0]) in hops or (line.node in path and line.text.startswith("gets")):
            yield str(line)
    yield ""
    took_ns = next(one.took_ns for one in tree.arrivals if one.node == newcomer and one.version == 2)
    yield f"{newcomer} has it after {took_ns / SECOND:.2f} s. On average it takes half a period a level."


def play_replicas() -> Iterator[str]:
    """Let a sink find the server with the least load; then kill a server with more than 2n sinks, and let it return."""
    feed = PushedFeed(1, SERVERS, delay_ns=5 * MS)
    feed.run(SECOND)
    yield f"{SERVERS} servers push a feed, a value each second. They send each other a sign of life every 250 ms."
    while len(feed.sinks) < SERVERS * (2 * SERVERS + 1) - 1:
        feed.join()
        feed.run(JOIN_NS)
    feed.run(SECOND, SECOND)
    known = next(
        name for name, count in zip(feed.alive, feed.count_sinks(), strict=True) if count > 2 * SERVERS
    )
    feed.said.clear()
    newcomer = feed.join(at=known)
    feed.run(SECOND, SECOND)
    yield ""
    yield f"{len(feed.sinks) - 1} sinks are there. {newcomer} joins. It knows {known} only:"
    yield from map(str, feed.said)
    victim = next(iter(feed.alive))
    feed.said.clear()
    killed_at = feed.world.now
    feed.kill(victim)
    feed.run(4 * SECOND, SECOND)
    yield ""
    yield f"{victim} is killed at {killed_at / SECOND:.3f} s:"
    yield from map(str, feed.said)
    yield _describe_end(feed, killed_at)
    feed.said.clear()
    returned_at = feed.world.now
    feed.start_server(victim)
    feed.run(4 * SECOND, SECOND)
    yield ""
    yield f"{victim} is started again at {returned_at / SECOND:.3f} s:"
    yield from map(str, feed.said)
    yield _describe_end(feed, returned_at)


def _describe_end(feed: PushedFeed, since: int) -> str:
    """Return a line: how many sinks each server has, and how many updates were lost since then."""
    counts = ", ".join(
        f"{name} has {count}" for name, count in zip(feed.alive, feed.count_sinks(), strict=True)
    )
    due = [version for version, at in feed.published_at.items() if at >= since]
    lost = sum(len({*due} - {version for _, version in feed.got[sink]}) for sink in feed.sinks)
    return f"In the end {counts}. Of {len(due)} values for each of {len(feed.sinks)} sinks {lost} were lost."
