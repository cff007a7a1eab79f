"""Follows one feed, for a loop, a command or `Feed.latest`."""

import asyncio
import logging
import os
import queue
import random
import threading
from collections import deque
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Self

from msgspec.structs import replace

from zlb.core import endpoints
from zlb.core.events import Event, FeedMissing, FeedUpdated, FeedWarning
from zlb.core.grid_errors import Unreachable
from zlb.core.ids import Endpoint
from zlb.core.limits import FEED_UNREAD_MAX
from zlb.drivers.feed_versions import feed_versions, hash_offer
from zlb.drivers.runtime import OnEvent
from zlb.drivers.stop_token import StopToken
from zlb.drivers.system.directories import default_state_dir
from zlb.drivers.system.signals import limit_wait, wait_interruptibly
from zlb.feeds.feed_records import FeedRecord
from zlb.feeds.follower_hub import Hub, HubSettings, Listener, join_hub
from zlb.feeds.lookup import locate_feed
from zlb.feeds.options import ANY_LOCAL_PORT, FeedOptions
from zlb.green_threads import make_queue
from zlb.nodes.feed_follower import FollowerPart

log = logging.getLogger("zlb")


def log_warning(event: Event) -> None:
    if isinstance(event, FeedWarning):
        log.warning("%s", event.text)


def explain_missing(missing: FeedMissing) -> str:
    """A call knows more than its follower: whether its program had offered the feed."""
    if missing.is_unknown and hash_offer(missing.feed) in feed_versions.expected:
        return f"feed {missing.feed} was closed before this call read it: keep it open until the calls have ended"
    return missing.why


def prepare_part(options: FeedOptions, listener: Listener) -> tuple[Hub, FollowerPart]:
    """Join a hub, and return it with the part that it is to `follow`."""
    state_dir = Path(options.state_dir or default_state_dir()).absolute()
    listen = _choose_listen(options, state_dir)
    config = options.config if listen else replace(options.config, children_max=0)
    settings = HubSettings(
        state_dir,
        listen,
        options.advertise,
        dials_grid=not options.peers,
        admits_volunteers=options.admits_volunteers,
    )
    hub = join_hub(settings, options.feed, options.peers, listener)
    locate = partial(locate_feed, options.feed, state_dir, options.is_pushed)
    return hub, FollowerPart(
        options.feed, hub.links, options.peers, options.is_pushed, config, locate, random.Random()
    )


def _choose_listen(options: FeedOptions, state_dir: Path) -> Endpoint | None:
    """Unless told otherwise, a follower forwards only a feed that its own machine publishes."""
    if options.is_pushed:
        return None
    if options.listen or not options.config.children_max:
        return options.listen
    if options.peers:
        is_local = all(map(endpoints.is_local, options.peers))
    else:
        known = locate_feed(options.feed, state_dir, options.is_pushed)
        was_published_here = FeedRecord(options.feed, state_dir).read() is not None
        is_local = not known.is_pushed and (was_published_here or not known.grid_peers)
    return ANY_LOCAL_PORT if is_local else None


class FeedFollower:
    """Follows one feed from `start` to `close`. Iterate over it for each new value, as a `FeedUpdated`.

    Unless it `waits`, it fails with `Unreachable` if the feed is not found. `on_event` runs in the hub's thread.
    """

    def __init__(self, options: FeedOptions, on_event: OnEvent = log_warning, waits: bool = False) -> None:
        self._on_event = on_event
        self._waits = waits
        self._pid = os.getpid()
        self.failure: BaseException | None = None
        self._unread: deque[FeedUpdated] = deque(maxlen=FEED_UNREAD_MAX)
        self._is_started = self._is_closed = False
        self._wake: Callable[[], object] = lambda: None
        """Tells the iterator to look."""
        self._hub, self.part = prepare_part(options, Listener(self._watch, self._fail))

    def start(self) -> None:
        if not self._is_started:
            self._is_started = True
            self._hub.follow(self.part)

    def close(self) -> None:
        """Leave the feed. Harmless if that has happened already."""
        if not self._is_closed and os.getpid() == self._pid:
            self._is_closed = True
            self._hub.leave(self.part.feed)
            self._wake()

    def run(self, stop: StopToken | None = None) -> None:
        """Follow the feed until `stop` is requested, or raise why that is not possible."""
        # Unlike an event, a queue may be used by a signal handler.
        ended: queue.SimpleQueue[None] = make_queue()

        def end_if_failed() -> None:
            if self.failure is not None:
                ended.put(None)

        self._wake = end_if_failed
        if stop is not None:
            stop.on_request(lambda: ended.put(None))
        with self:
            while True:
                with suppress(queue.Empty):
                    ended.get(timeout=limit_wait())
                    break
        if self.failure is not None:
            raise self.failure

    def __enter__(self) -> Self:
        self.start()
        return self

    def __exit__(self, *error: object) -> None:
        self.close()

    def __iter__(self) -> Iterator[FeedUpdated]:
        news = threading.Event()
        self._wake = news.set
        self.start()
        for update in self._read_news(news):
            if update is None:
                wait_interruptibly(news.wait)
            else:
                yield update

    async def __aiter__(self) -> AsyncIterator[FeedUpdated]:
        news, loop = asyncio.Event(), asyncio.get_running_loop()

        def wake() -> None:
            with suppress(RuntimeError):  # the loop is closed, and other feeds need the hub's thread
                loop.call_soon_threadsafe(news.set)

        self._wake = wake
        self.start()
        for update in self._read_news(news):
            if update is None:
                await news.wait()
            else:
                yield update

    def _read_news(self, news: threading.Event | asyncio.Event) -> Iterator[FeedUpdated | None]:
        """Yield what was not read yet, and None where to wait for `news`. Raise why the feed has failed, if so."""
        while os.getpid() == self._pid:
            news.clear()
            if self._unread:
                yield self._unread.popleft()
            elif self.failure is not None:
                raise self.failure
            elif self._is_closed:
                return
            else:
                yield None
        raise RuntimeError("this loop over a feed was started before fork: start a new one in this process")

    def _fail(self, error: BaseException) -> None:
        self.failure = self.failure or error
        self._wake()

    def _watch(self, event: Event) -> None:
        match event:
            case FeedUpdated():
                self._unread.append(event)
                self._wake()
            case FeedMissing() if not self._waits:
                self._fail(Unreachable(explain_missing(event)))
        self._on_event(event)
