"""`Grid.feed`: a value that one process publishes, and that any member of its grid can read.

Calls make a new `Feed` each time, so it is only a handle. What is expensive belongs to the process, in `_SharedFeed`.
"""

import atexit
import logging
import os
import threading
import time
from collections.abc import AsyncIterator, Callable, Iterator
from dataclasses import replace
from functools import cached_property
from pathlib import Path
from typing import Any, Self

from zlb.core import endpoints
from zlb.core.config import FeedConfig
from zlb.core.errors import ExitCode, ZlbError
from zlb.core.events import FeedUpdated
from zlb.core.grid_errors import Unreachable
from zlb.core.ids import Endpoint
from zlb.core.limits import FEED_CHILDREN_MAX, SECOND
from zlb.drivers.feed_versions import feed_versions, hash_name, hash_offer
from zlb.drivers.system.directories import PEER_STATE_VARIABLE
from zlb.drivers.system.file_descriptors import LINK_DESCRIPTORS
from zlb.feeds.following import FeedFollower, log_warning
from zlb.feeds.live_value import HeldValue, LiveValue, explain_namesake
from zlb.feeds.lookup import use_peer_keys
from zlb.feeds.options import FeedOptions, find_state_dir
from zlb.feeds.publishing import FeedPublisher
from zlb.feeds.values import check_keeps_type, pack_value, read_value
from zlb.log_once import log_once
from zlb.membership.own_nodes import identify_grid

__all__ = ["Feed"]

log = logging.getLogger("zlb")
PUBLISHER_DESCRIPTORS = 16
"""What a publisher with `listen` takes besides its connections. libzmq aborts a process that has none left."""


class _SharedFeed:
    """What the handles of one feed have in common within a process."""

    def __init__(self) -> None:
        self.lock = threading.RLock()
        self.publisher: FeedPublisher | None = None
        self.listen: Endpoint | None = None
        """Where `publisher` was asked to listen."""
        self.published: HeldValue | None = None
        """The last value, while this process is the publisher. It reads its own writes at once."""
        self.followed: LiveValue | None = None

    def hold(self, publisher: FeedPublisher, data: bytes, packed: bool, published_ns: int) -> None:
        """Keep a value that `publisher` was just given, and make later calls expect it."""
        source = publisher.node.tree
        version = 1  # counted here, because the source takes the value later, in its own thread
        if self.published is not None:
            version += self.published.update.version
        update = FeedUpdated(source.feed, source.incarnation, version, published_ns, data, packed)
        feed_versions.published[hash_name(source.feed)] = update.incarnation, version
        if self.listen is not None and not endpoints.is_local(self.listen):
            feed_versions.published[hash_offer(source.feed)] = 0, 0
        self.published = HeldValue(update)


_shared: dict[tuple[str, tuple[Endpoint, ...], str], _SharedFeed] = {}
if hasattr(os, "register_at_fork"):  # no thread would keep the values of a fork current
    os.register_at_fork(after_in_child=_shared.clear)


class Feed:
    """A live variable of the grid, as `Grid.feed` returns it. It can be passed to calls.

    The first `publish` makes this process the feed's publisher until `close`, or the end of a `with` block. `latest`
    reads the newest value. A `for` or `async for` loop gets the values in order, with a backlog of up to 64.
    """

    def __init__(
        self,
        name: str,
        peers: tuple[Endpoint, ...],
        grid_peers: tuple[Endpoint, ...],
        listen: Endpoint | None,
        state_dir: str | Path | None,
        call_depth: Callable[[], int],
        admits_volunteers: bool = False,
    ) -> None:
        self._arguments = name, peers, grid_peers, listen, state_dir, call_depth
        self._key = name, peers or grid_peers, find_state_dir(state_dir)
        self._is_grid_chosen = bool(peers or grid_peers or state_dir)
        self._peers = peers
        self._grid_peers = grid_peers
        self._listen = listen
        self._call_depth = call_depth
        self._admits_volunteers = admits_volunteers
        self._publishers: dict[int, FeedPublisher] = {}
        """What this handle has published with, by process id: a fork must leave its parent's alone."""
        self._is_entered = False

    @cached_property
    def options(self) -> FeedOptions:
        name, peers, state_dir = self._key
        return FeedOptions(name, peers, state_dir=Path(state_dir))

    def publish(self, value: object) -> None:
        """Make `value` the newest one: bytes, None, numbers, NumPy scalars, or lists and dicts of these and of text.

        Raise `ValueError` if it is too large or of another type, and `ZlbError` if another process of this machine
        publishes the feed, or if a call publishes a feed that it has read from a live publisher.
        """
        check_keeps_type(value)
        data, packed = pack_value(value)
        shared = self._find_shared()
        with shared.lock:
            publisher = shared.publisher or self._open_publisher(shared)
            if publisher is not self._publishers.get(os.getpid()):
                self._share_publisher(publisher, shared.listen)
            published_ns = publisher.publish_packed(data, packed)
            publisher.start()
            shared.hold(publisher, data, packed, published_ns)

    def latest(self, timeout: float | None = None) -> Any:
        """Return the newest value; the shell publishes bytes. The first use in a process waits for the network.

        So does a call of a function, for a value that its program had published before `submit` or `map`. It
        reads that program's feed or fails, unless it names a publisher.

        With `timeout`, wait that long for a publisher and its first value, and then raise `TimeoutError`. Without,
        raise `zlb.Unreachable` if no publisher is found. If the publisher is lost later, a program gets its last value
        and a warning, but a call waits for it, by default for 30 s: that value may belong to an earlier run.
        """
        return self._find_newest(timeout).read()

    def age(self, timeout: float | None = None) -> float:
        """Return the seconds since the value of `latest` was published. It compares the clocks of two machines."""
        published_ns = self._find_newest(timeout).update.published_ns
        return max(0, time.time_ns() - published_ns) / SECOND

    def is_alive(self) -> bool:
        """Return whether the feed has a value whose publisher still answers. A crash is noticed within seconds."""
        shared = self._find_shared()
        return shared.published is not None or self._follow(shared).is_alive(bool(self._peers))

    def close(self) -> None:
        """Deliver the last value to connected followers, and stop publishing."""
        publisher = self._publishers.pop(os.getpid(), None)
        if publisher is not None:
            atexit.unregister(self.close)
            shared = self._find_shared()
            with shared.lock:
                if publisher is not shared.publisher:  # another handle has closed it
                    return
                shared.publisher = shared.published = None
                feed_versions.published.pop(hash_name(self.options.feed), None)
                feed_versions.published.pop(hash_offer(self.options.feed), None)
                publisher.close()
                if publisher.options.listen is not None:
                    LINK_DESCRIPTORS.release(PUBLISHER_DESCRIPTORS)

    def __enter__(self) -> Self:
        self._is_entered = True
        return self

    def __exit__(self, *error: object) -> None:
        self._is_entered = False
        self.close()

    def __reduce__(self) -> tuple[object, ...]:
        """The previous release takes no further argument, but any attribute."""
        return Feed, self._arguments, {"_admits_volunteers": self._admits_volunteers}

    def __iter__(self) -> Iterator[Any]:
        with FeedFollower(self._choose_keys()) as follower:
            for update in follower:
                if self._check_update(update):
                    yield read_value(update)

    async def __aiter__(self) -> AsyncIterator[Any]:
        with FeedFollower(self._choose_keys()) as follower:
            async for update in follower:
                if self._check_update(update):
                    yield read_value(update)

    def _check_update(self, update: FeedUpdated) -> bool:
        """Return whether it is new enough for a call. Raise `Unreachable` if it is not from the call's program."""
        name = hash_name(update.feed)
        if not self._peers and not self._publishers and feed_versions.is_foreign(name, update.incarnation):
            raise Unreachable(explain_namesake(update.feed))
        return not feed_versions.is_outdated(name, (update.incarnation, update.version))

    def _choose_keys(self) -> FeedOptions:
        return use_peer_keys(self.options, self._is_grid_chosen)

    def _find_shared(self) -> _SharedFeed:
        return _shared.get(self._key) or _shared.setdefault(self._key, _SharedFeed())

    def _find_newest(self, timeout: float | None) -> HeldValue:
        if timeout is not None and not timeout >= 0:
            raise ValueError(f"timeout must be 0 or more seconds, not {timeout!r}")
        shared = self._find_shared()
        if published := shared.published:
            if feed_versions.expected:  # an earlier call may have taken the name
                self._check_update(published.update)
            return published
        followed = shared.followed or self._follow(shared)
        is_named = bool(self._peers)
        if current := followed.find_current(is_named):
            return current
        return followed.wait(timeout, needs_publisher=self._call_depth() > 0, is_named=is_named)

    def _follow(self, shared: _SharedFeed) -> LiveValue:
        with shared.lock:
            if shared.followed is None:
                shared.followed = LiveValue(self._choose_keys())
            return shared.followed

    def _share_publisher(self, publisher: FeedPublisher, listen: Endpoint | None) -> None:
        """Use another handle's, as a notebook cell does on its second run. A `with` block expects a feed of its own."""
        is_alike = self._listen == listen and self._admits_volunteers == publisher.options.admits_volunteers
        if self._is_entered or not (self._listen is None or is_alike):
            text = (
                f"{self.options.feed} is already published by this process: close it, or choose another name"
            )
            raise ZlbError(text, ExitCode.BIND)
        self._publishers[os.getpid()] = publisher

    def _check_publishing_in_call(self, shared: _SharedFeed) -> None:
        """A worker that publishes its program's feed would hide it from all later calls on its machine."""
        name = self.options.feed
        advice = "return the value, and publish it in your program"
        if shared.followed is not None and shared.followed.current is not None:
            raise ZlbError(f"{name} is already published by another process: {advice}", ExitCode.BIND)
        _, _, state_dir = self._key
        is_in_grid = PEER_STATE_VARIABLE in os.environ or identify_grid(Path(state_dir))
        if self._listen is None and is_in_grid:
            log.warning(
                "a call publishes %s only on its own machine, and hides a grid's feed of that name there: %s",
                name,
                advice,
            )

    def _open_publisher(self, shared: _SharedFeed) -> FeedPublisher:
        if self._call_depth() > 0:
            self._check_publishing_in_call(shared)
        if self._listen is None:
            publisher = FeedPublisher(self.options, log_warning)
        else:  # workers on other machines cannot forward to each other
            options = self._choose_keys()
            options = replace(
                options,
                peers=self._peers,
                grid_peers=self._grid_peers,
                listen=_fit_listen(self._listen, options),
                config=FeedConfig(children_max=FEED_CHILDREN_MAX),
                admits_volunteers=self._admits_volunteers,
            )
            with LINK_DESCRIPTORS.acquire(PUBLISHER_DESCRIPTORS):
                pass  # the account's lock must not be held while a bus waits for the network
            try:
                publisher = FeedPublisher(options, log_warning)
            except BaseException:
                LINK_DESCRIPTORS.release(PUBLISHER_DESCRIPTORS)
                raise
        shared.publisher = self._publishers[os.getpid()] = publisher
        shared.listen = self._listen
        atexit.register(self.close)
        if self._listen is not None:
            publisher.start()  # so that `close` works after a Ctrl-C
            publisher.outwait_crashed()
        return publisher


def _fit_listen(listen: Endpoint, options: FeedOptions) -> Endpoint:
    """Outside a grid no other machine could connect, and the same program should work there."""
    assert options.state_dir is not None
    if not endpoints.is_wildcard(listen) or identify_grid(options.state_dir):
        return listen
    log_once("this machine is in no grid, so its feeds listen only on loopback")
    return Endpoint(endpoints.with_host(listen, "127.0.0.1"))
