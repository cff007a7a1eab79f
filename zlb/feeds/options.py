"""The settings of a publisher, a server or a follower."""

import os
from dataclasses import dataclass, field
from functools import lru_cache
from pathlib import Path

from zlb.core.config import FeedConfig, PushConfig
from zlb.core.ids import Endpoint
from zlb.core.limits import NODE_ID_BYTES_MAX
from zlb.drivers.system.directories import state_directory

ANY_LOCAL_PORT = Endpoint("tcp://127.0.0.1:*")


@dataclass(frozen=True, slots=True)
class FeedOptions:
    """Which feed, and how its node takes part. `peers` are nodes that know the feed, or are to know it.

    `listen`: None is a free port of this machine; a follower of another machine's feed then listens nowhere, and so
    serves no others. `state_dir`: None is the user's state directory.
    """

    feed: str
    peers: tuple[Endpoint, ...] = ()
    listen: Endpoint | None = None
    advertise: Endpoint | None = None
    config: FeedConfig = field(default_factory=FeedConfig)
    state_dir: Path | None = None
    is_pushed: bool | None = None
    """Whether to follow servers that push the feed, rather than a publisher; None: if any are found by name."""
    push: PushConfig = field(default_factory=PushConfig)
    trackers: tuple[Endpoint, ...] = ()
    """Whose log says who serves whom, for `TableMode.LOG`."""
    grid_peers: tuple[Endpoint, ...] = ()
    """Peers or trackers to which the feed is offered, besides those that this machine remembers."""
    admits_volunteers: bool = False
    """Whether members with the role `worker` may follow the feed at this node."""

    def __post_init__(self) -> None:
        if not isinstance(self.feed, str) or not self.feed:
            raise ValueError(f"a feed needs a name, not {self.feed!r}")
        if len(self.feed) > NODE_ID_BYTES_MAX:
            raise ValueError(f"the name of a feed has at most {NODE_ID_BYTES_MAX} characters")


def find_state_dir(given: str | Path | None) -> str:
    """Return `given` or `default_state_dir`, as text.

    This is part of every `Grid().feed(name).latest()`, where building a `Path` would take most of the time.
    """
    if given:
        return os.path.abspath(given)
    read = os.environ.get
    chosen = read("ZLB_STATE_DIR")
    return chosen or _find_usual_state_dir(read("XDG_STATE_HOME"), read("HOME"))


@lru_cache(1)
def _find_usual_state_dir(*_variables: str | None) -> str:
    return str(state_directory())
