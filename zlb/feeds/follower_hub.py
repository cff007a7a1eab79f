"""The thread and the sockets that the followers of one process share.

```
 program's threads ── join_hub, Hub.leave ──► reactor steps ──► hub's thread: `FeedHost`, one part for each feed
                   ◄───────────────────────── `Listener.on_event` ◄──┘
```

A hub lives as long as it has followers. Messages tell feeds apart only by name, so a second follower of a name goes to
another hub.
"""

import atexit
import os
import random
import threading
import time
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

import zmq

from zlb.core.config import NeighboursConfig
from zlb.core.effects import Effect
from zlb.core.events import Event
from zlb.core.ids import Endpoint
from zlb.core.limits import SECOND
from zlb.drivers.random_names import draw_node_id
from zlb.drivers.reactor import Reactor
from zlb.drivers.runtime import OnEvent, run_reactor
from zlb.feeds.lookup import list_grid_peers
from zlb.feeds.options import ANY_LOCAL_PORT
from zlb.membership.connections import open_bus, require_keys
from zlb.membership.own_nodes import identify_grid
from zlb.nodes.feed_host import FeedHost, FeedPart
from zlb.protocols.membership.links import Links
from zlb.protocols.membership.permissions import Operation

HUB_LINKS = NeighboursConfig(unused_ns=SECOND, is_quiet=True)


class HubSettings(NamedTuple):
    """What followers must have in common to share a hub."""

    state_dir: Path
    listen: Endpoint | None
    advertise: Endpoint | None
    dials_grid: bool
    """Whether they link with the grid's peers, from which the bus then gets revocations."""
    admits_volunteers: bool


class Listener(NamedTuple):
    """The callbacks of one follower."""

    on_event: OnEvent
    on_failure: Callable[[BaseException], None]


class Hub:
    """A `FeedHost` on real sockets. Raise `ZlbError` as `open_bus` does."""

    def __init__(self, settings: HubSettings, grid_id: str, first_peers: tuple[Endpoint, ...]) -> None:
        self.key = settings, grid_id
        self.reserved: dict[str, Listener] = {}
        """The followers that have joined, by feed. `_lock` guards it."""
        self._listeners: dict[str, Listener] = {}
        """The same for the hub's thread, so that nobody gets the late events of a predecessor."""
        self._context: zmq.Context[zmq.Socket[bytes]] = zmq.Context()
        dialled = first_peers or list_grid_peers(settings.state_dir)
        self.bus = open_bus(
            draw_node_id("f"),
            settings.state_dir,
            dialled or (ANY_LOCAL_PORT,),  # a bus that dials nothing would get no keys
            settings.listen,
            context=self._context,
            offers=Operation.PUBLISH_FEEDS,
            admits_volunteers=settings.admits_volunteers,
        )
        endpoint = self.bus.add_key(settings.advertise) if settings.advertise else self.bus.listen
        self.links = Links(self.bus.me, time.time_ns(), endpoint or "", "", (), HUB_LINKS, random.Random())
        self._host = FeedHost(self.links)
        self._reactor = Reactor(self._host, self.bus, self._dispatch)
        self._thread = threading.Thread(target=self._run, name="feeds", daemon=True)
        self._thread.start()

    def follow(self, part: FeedPart) -> None:
        """Start the part of a follower that has joined."""
        listener = self.reserved[part.feed]

        def add(now: int) -> list[Effect]:
            self._listeners[part.feed] = listener
            return self._host.add(now, part)

        self._reactor.call(add)

    def leave(self, feed: str) -> None:
        def remove(now: int) -> list[Effect]:
            if self._listeners.pop(feed, None) is None:  # it was never started
                return []
            return self._host.remove(now, feed)

        with _lock:
            if self not in _hubs:  # it has ended, or belongs to the parent process
                return
            del self.reserved[feed]
            if self.reserved:
                self._reactor.call(remove)
                return
            _hubs.remove(self)
        self.close()

    def close(self) -> None:
        self._reactor.stop()
        if threading.current_thread() is not self._thread:  # the garbage collector may end an iterator there
            self._thread.join()

    def _dispatch(self, event: Event) -> None:
        feed = getattr(event, "feed", None)
        if feed is None:
            for listener in self._listeners.values():
                listener.on_event(event)
        elif feed in self._listeners:
            self._listeners[feed].on_event(event)

    def _run(self) -> None:
        try:
            run_reactor(self._reactor)
        except BaseException as error:  # noqa: BLE001 - each follower raises it
            with _lock:
                if self in _hubs:
                    _hubs.remove(self)
            for listener in (self._listeners | self.reserved).values():
                listener.on_failure(error)
        finally:
            self._context.term()


_hubs: list[Hub] = []
_inherited: list[Hub] = []
"""The hubs of the parent process. Finalizing their sockets here could disturb it."""
_lock = threading.RLock()


def join_hub(settings: HubSettings, feed: str, peers: tuple[Endpoint, ...], listener: Listener) -> Hub:
    """Return a hub in which `feed` is now reserved. Raise `ZlbError` if it could never dial `peers`."""
    key = settings, identify_grid(settings.state_dir)
    with _lock:
        hub = next((hub for hub in _hubs if hub.key == key and feed not in hub.reserved), None)
        if hub is None:
            hub = Hub(*key, peers)
            _hubs.append(hub)
        hub.reserved[feed] = listener
    try:
        require_keys(peers, hub.bus.keys)
    except BaseException:
        hub.leave(feed)
        raise
    return hub


@atexit.register
def close_hubs() -> None:
    while _hubs:
        _hubs.pop().close()


def _forget_parent() -> None:
    global _lock  # noqa: PLW0603 - a thread of the parent may have held it
    _lock = threading.RLock()
    _inherited.extend(_hubs)
    _hubs.clear()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_forget_parent)
