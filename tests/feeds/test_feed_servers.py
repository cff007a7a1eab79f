"""Five servers push a feed to 100 followers; one of them is killed, and returns."""

from collections import Counter, defaultdict
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from itertools import pairwise
from pathlib import Path

import pytest

from tests.support.processes import Process
from zlb.core.config import FeedConfig
from zlb.core.events import Event, FeedUpdated
from zlb.core.limits import SECOND
from zlb.drivers.system.file_descriptors import raise_limit
from zlb.feeds.following import FeedFollower
from zlb.feeds.options import FeedOptions
from zlb.nodes.push_feed import PushPart

pytestmark = pytest.mark.nightly

FOLLOWERS, SERVERS = 100, 5


@pytest.fixture
def followers() -> Iterator[list[FeedFollower]]:
    """Followers to be closed in the end, together: each waits a little for the server that was killed."""
    raise_limit()
    running: list[FeedFollower] = []
    yield running
    with ThreadPoolExecutor(FOLLOWERS) as pool:
        list(pool.map(FeedFollower.close, running))


def test_followers_are_shared_fairly_whoever_dies(
    environment: dict[str, str], spawn: Callable[..., Process], followers: list[FeedFollower], monkeypatch
) -> None:
    # On a busy machine a follower could give up before it is served, and the shares would never be equal.
    monkeypatch.setattr("zlb.nodes.feed_follower.MISSING_NS", 300 * SECOND)

    def serve() -> Process:
        options = "--command", "date", "--every", "1s", "--heartbeat", "1s"  # as advised for busy machines
        started = spawn(Process, "zlb.cli.main", "feed", "serve", "t", *options)
        started.wait_for("t is served at")
        return started

    versions: defaultdict[int, list[int]] = defaultdict(list)
    nodes: list[PushPart] = []

    def note(number: int, event: Event) -> None:
        if isinstance(event, FeedUpdated):
            versions[number].append(event.version)

    servers = [serve() for _ in range(SERVERS)]
    options = FeedOptions(
        "t", state_dir=Path(environment["ZLB_STATE_DIR"]), config=FeedConfig(period_ns=SECOND)
    )
    for number in range(FOLLOWERS):
        follower = FeedFollower(options, lambda event, number=number: note(number, event))
        next(iter(follower))
        followers.append(follower)
        assert isinstance(follower.part.member, PushPart)
        nodes.append(follower.part.member)
    followers.append(FeedFollower(options))
    clock = iter(followers[-1])

    def wait_until_shared_by(count: int) -> dict[int, str | None]:
        for _ in clock:
            served_by = {number: node.sink.server for number, node in enumerate(nodes)}
            loads = Counter(served_by.values())
            # the clock has a server, too
            if len(loads) == count and max(loads.values()) - min(loads.values()) <= 2:
                return served_by
        raise AssertionError

    wait_until_shared_by(SERVERS)
    while any(len(node.links.linked) < SERVERS for node in nodes):
        next(clock)
    servers[0].popen.kill()
    before = wait_until_shared_by(SERVERS - 1)
    serve()
    after = wait_until_shared_by(SERVERS)
    assert sum(after[number] != before[number] for number in before) <= FOLLOWERS // SERVERS + 1
    next(clock)
    steps = [later - earlier for got in versions.values() for earlier, later in pairwise(got)]
    assert min(steps) == 1, "nothing comes twice, nor late"
    assert sum(steps) < 1.1 * len(steps), "only a busy machine skips a value, for a newer one"
