"""Publishes and follows feeds: one source, any number of sinks, no broker.

    with FeedPublisher(FeedOptions("temperature")) as publisher:
        publisher.publish(b"21.5")

    for update in FeedFollower(FeedOptions("temperature")):
        print(update.value)

A publisher notes in the state directory where it listens, so that followers on the same machine find it by name.
"""

from __future__ import annotations

import asyncio
import atexit
import random
import threading
import time
from collections import deque
from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from types import TracebackType
from typing import Any, Self

import zmq
from msgspec.structs import replace

from zlb.core import endpoints
from zlb.core.config import FeedConfig, PushConfig
from zlb.core.errors import ExitCode, ZlbError
from zlb.core.events import (
    Event,
    FeedDetached,
    FeedMissing,
    FeedTableChanged,
    FeedTaken,
    FeedUpdated,
    Stopped,
)
from zlb.core.ids import Endpoint, NodeId, next_incarnation
from zlb.core.limits import FEED_SERVERS_MAX, FEED_UNREAD_MAX, FEED_VALUE_BYTES_MAX
from zlb.drivers.bus import Bus
from zlb.drivers.random_names import draw_node_id
from zlb.drivers.reactor import Reactor, ReactorThread
from zlb.drivers.runtime import OnEvent, run_reactor
from zlb.drivers.stop_token import StopToken
from zlb.drivers.system.directories import default_state_dir
from zlb.drivers.system.signals import wait_interruptibly
from zlb.feeds.feed_log import FeedLog
from zlb.feeds.feed_records import FeedRecord, claim_slot, find_servers
from zlb.membership.connections import open_bus
from zlb.nodes.feed import FeedNode
from zlb.nodes.push_feed import PushServerNode, PushSinkNode
from zlb.protocols.feeds.pull_sink import FeedSink
from zlb.protocols.feeds.pull_source import FeedSource, Update
from zlb.protocols.feeds.push_server import PushServer
from zlb.protocols.feeds.push_sink import PushSink
from zlb.protocols.membership.permissions import Operation
from zlb.wire import values
from zlb.wire.feed_messages import Subscription

ANY_LOCAL_PORT = Endpoint("tcp://127.0.0.1:*")
FIND_S = 3.0
"""How long a follower waits for a local feed to appear, since both are often started together."""
FIND_PAUSE_S = 0.1
VALUE = "value"
"""The one key of a packed update: `zlb.wire.values` packs maps."""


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
    """Whether to follow servers that push the feed, rather than a publisher; None: if there are any on this machine."""
    push: PushConfig = field(default_factory=PushConfig)
    trackers: tuple[Endpoint, ...] = ()
    """Whose log says who serves whom, for `TableMode.LOG`."""


class _FeedProcess:
    """A feed's node on real sockets. `run` blocks; entered as a context it runs in a thread of its own."""

    def __init__(self, options: FeedOptions, on_event: OnEvent) -> None:
        self.options, self._on_event = options, on_event
        self.state_dir = Path(options.state_dir or default_state_dir())
        self._context: zmq.Context[zmq.Socket[bytes]]
        self._thread: ReactorThread | None = None
        self.failure: ZlbError | None = None
        """Why the node cannot go on."""
        self.reactor: Reactor
        self.endpoint: Endpoint | None = None
        """Where others reach this node."""

    def run(self, stop: StopToken | None = None) -> None:
        """Take part in the feed until `stop` is requested. Raise `ZlbError` if that is not possible any more."""
        try:
            run_reactor(self.reactor, stop)
        finally:
            self._end()
        if self.failure is not None:
            raise self.failure

    def start(self) -> None:
        """Take part in a thread of this process until `close`."""
        if self._thread is None:
            self._thread = ReactorThread(self.reactor, f"feed {self.options.feed}")

    def close(self) -> None:
        """Leave the feed. Harmless if that has happened already."""
        if self._thread is not None:
            thread, self._thread = self._thread, None
            thread.join()
            self._end()

    def __enter__(self) -> Self:
        self.start()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()

    def _end(self) -> None:
        self._context.term()

    def fail(self, text: str, code: ExitCode) -> None:
        """End the node, as it cannot go on, and have `run` raise a `ZlbError`. From any thread."""
        self.failure = self.failure or ZlbError(text, code)
        self.reactor.stop()

    def _open_bus(self, me: NodeId, peers: tuple[Endpoint, ...], listen: Endpoint | None) -> Bus:
        self._context = zmq.Context()
        bus = open_bus(
            me, self.state_dir, peers, listen, context=self._context, offers=Operation.PUBLISH_FEEDS
        )
        advertise = self.options.advertise
        self.endpoint = bus.listen if advertise is None else bus.add_key(advertise)
        return bus


class FeedPublisher(_FeedProcess):
    """Publishes one feed. Raise `ZlbError` (BIND) if another process does, or the endpoint is taken."""

    def __init__(self, options: FeedOptions, on_event: OnEvent = lambda event: None) -> None:
        super().__init__(options, on_event)
        if not options.config.children_max:
            raise ZlbError("a publisher needs --children of at least 1", ExitCode.USAGE)
        self._record = FeedRecord(options.feed, options.state_dir)
        if not self._record.claim():
            text = (
                f"{options.feed} is already published by another process of this machine: choose another name"
            )
            raise ZlbError(text, ExitCode.BIND)
        known = self._record.read()
        me = known[0] if known is not None else draw_node_id("f")
        incarnation = next_incarnation(time.time_ns(), known[2] if known is not None else 0)
        try:
            bus = self._listen_again(me, known[1] if known is not None else None)
        except ZlbError:
            self._record.release()
            raise
        assert bus.listen is not None and self.endpoint is not None
        self._record.write(me, Endpoint(endpoints.with_host(bus.listen, "127.0.0.1")), incarnation)
        source = FeedSource(bus.me, incarnation, options.feed, options.config)
        self.node = FeedNode(bus.me, incarnation, self.endpoint, options.peers, source, random.Random())
        self.reactor = Reactor(self.node, bus, self._watch)

    def publish(self, value: object) -> None:
        """Make `value` the newest one, from any thread: bytes, text, or plain values (None, numbers, lists, maps).

        Raise `ValueError` if it is too large or not plain, and `ZlbError` if this publisher had to end.
        """
        if self.failure is not None:
            raise self.failure
        data, packed = pack_value(value)
        published_ns = time.time_ns()
        self.reactor.call(lambda now: self.node.on_publish(now, data, published_ns, packed))

    def _listen_again(self, me: NodeId, former: Endpoint | None) -> Bus:
        """Listen where we did when the feed was published last, if possible: followers look for us there."""
        listen = self.options.listen or ANY_LOCAL_PORT
        if former is not None and endpoints.parse(listen).port == "*":
            with suppress(ZlbError):
                port = endpoints.parse(former).port
                return self._open_bus(me, self.options.peers, Endpoint(f"{listen.rpartition(':')[0]}:{port}"))
        return self._open_bus(me, self.options.peers, listen)

    def _watch(self, event: Event) -> None:
        if isinstance(event, FeedTaken):
            text = f"{event.feed} is already published by {event.node} at {event.listen}: choose another name"
            self.fail(text, ExitCode.BIND)
        self._on_event(event)

    def _end(self) -> None:
        super()._end()
        self._record.release()


class FeedReplica(_FeedProcess):
    """Pushes a feed to its share of the sinks, as one of several servers that all `publish` the same values.

    Servers of one machine find each other; others are named by `options.peers`. Raise `ZlbError`: BIND if the endpoint
    is taken, UNREACHABLE if no tracker answers that is to keep the table.
    """

    def __init__(self, options: FeedOptions, on_event: OnEvent = lambda event: None) -> None:
        super().__init__(options, on_event)
        record = claim_slot(options.feed, options.state_dir)
        if record is None:
            text = (
                f"{FEED_SERVERS_MAX} processes of this machine serve {options.feed} already: stop one of them"
            )
            raise ZlbError(text, ExitCode.BIND)
        self._record = record
        self._log: FeedLog | None = None
        if options.trackers:
            try:
                self._log = FeedLog(options.feed, options.trackers, self.state_dir, self._on_log, on_event)
            except ZlbError:
                record.release()
                raise
        me, incarnation = draw_node_id("r"), time.time_ns()
        try:
            bus = self._open_bus(me, options.peers, options.listen or ANY_LOCAL_PORT)
        except ZlbError:
            record.release()
            raise
        assert bus.listen is not None and self.endpoint is not None
        here = Endpoint(endpoints.with_host(bus.listen, "127.0.0.1"))
        # Before we look for others: of two that start together one then sees the other.
        record.write(me, here, incarnation)
        found = find_servers(options.feed, options.state_dir)
        peers = options.peers or [endpoint for endpoint in found if endpoint != here]
        server = PushServer(bus.me, self.endpoint, options.feed, options.push, random.Random())
        self.node = PushServerNode(incarnation, peers, server, random.Random())
        self.reactor = Reactor(self.node, bus, self._watch)

    def _watch(self, event: Event) -> None:
        if isinstance(event, FeedTableChanged) and self._log is not None:
            self._log.put(*self.node.server.take_unlogged())
        self._on_event(event)

    def _on_log(self, rows: Sequence[Subscription], is_complete: bool) -> None:
        self.reactor.call(lambda now: self.node.on_log(now, rows, is_complete))

    def publish(self, value: object, version: int) -> None:
        """Push `value`, from any thread. All servers should give it the same `version`, greater than those before.

        Raise `ValueError` as `FeedPublisher.publish`.
        """
        data, packed = pack_value(value)
        self.relay(Update(1, version, time.time_ns(), data, packed))

    def report_source(self, is_failing: bool) -> None:
        """Say whether the source is failing, from any thread. If so, its last value no longer counts as current."""
        self.reactor.call(lambda now: self.node.on_source_health(is_failing))

    def relay(self, update: Update) -> None:
        """Push an update that was published elsewhere, from any thread."""
        self.reactor.call(lambda now: self.node.on_update(now, update))

    def _end(self) -> None:
        super()._end()
        if self._log is not None:
            self._log.close()
        self._record.release()


def _find_locally(options: FeedOptions, is_pushed: bool) -> tuple[Endpoint, ...]:
    """Return where the feed's servers on this machine listen, or where its publisher listened last."""
    if is_pushed:
        return find_servers(options.feed, options.state_dir)
    known = FeedRecord(options.feed, options.state_dir).read()
    return () if known is None else (known[1],)


def _wait_for_local_feed(options: FeedOptions) -> tuple[tuple[Endpoint, ...], bool]:
    """Return the feed's endpoints on this machine, and whether they push. Raise `ZlbError` after `FIND_S`."""
    deadline = time.monotonic() + FIND_S
    while True:
        if options.is_pushed is not False and (servers := _find_locally(options, is_pushed=True)):
            return servers, True
        if publisher := _find_locally(options, is_pushed=False):
            return publisher, False
        if time.monotonic() >= deadline:
            text = (
                f"this machine publishes no feed called {options.feed}: give a node that has it with --peer, "
                f"or in Python as feed({options.feed!r}, 'tcp://HOST:PORT')"
            )
            raise ZlbError(text, ExitCode.UNREACHABLE)
        time.sleep(FIND_PAUSE_S)


class FeedFollower(_FeedProcess):
    """Follows one feed, and serves others with it. Iterate over it for each new value, as a `FeedUpdated`.

    Raise `ZlbError` (UNREACHABLE) if no such feed is found.
    """

    def __init__(self, options: FeedOptions, on_event: OnEvent = lambda event: None) -> None:
        super().__init__(options, on_event)
        peers, is_pushed = options.peers, options.is_pushed
        if not peers:
            peers, is_pushed = _wait_for_local_feed(options)
        self.node = self._subscribe(peers) if is_pushed else self._join_tree(peers)
        self._unread: deque[FeedUpdated] = deque(maxlen=FEED_UNREAD_MAX)
        self._ended = False
        self._wake: Callable[[], object] = lambda: None
        """Tells the iterator to look."""

    def _join_tree(self, peers: tuple[Endpoint, ...]) -> FeedNode:
        options, listen = self.options, self.options.listen
        if listen is None and options.config.children_max and all(map(endpoints.is_local, peers)):
            listen = ANY_LOCAL_PORT
        config = options.config if listen is not None else replace(options.config, children_max=0)
        bus = self._open_bus(draw_node_id("f"), peers, listen)
        sink = FeedSink(bus.me, 1, options.feed, config, random.Random())
        node = FeedNode(bus.me, time.time_ns(), self.endpoint or "", peers, sink, random.Random())
        self.reactor = Reactor(node, bus, self._watch)
        return node

    def _subscribe(self, peers: tuple[Endpoint, ...]) -> PushSinkNode:
        bus = self._open_bus(draw_node_id("f"), peers, None)
        sink = PushSink(self.options.feed, self.options.config.period_ns, random.Random())
        node = PushSinkNode(bus.me, time.time_ns(), peers, sink, random.Random())
        self.reactor = Reactor(node, bus, self._watch)
        return node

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
        self._wake = lambda: loop.call_soon_threadsafe(news.set)
        self.start()
        for update in self._read_news(news):
            if update is None:
                await news.wait()
            else:
                yield update

    def _read_news(self, news: threading.Event | asyncio.Event) -> Iterator[FeedUpdated | None]:
        """Yield what was not read yet, and None where to wait for `news`. Raise why the feed has failed, if so."""
        ended = False
        while not ended:
            news.clear()
            ended = self._ended
            while self._unread:
                yield self._unread.popleft()
            if not ended:
                yield None
        if self.failure is not None:
            raise self.failure

    def _watch(self, event: Event) -> None:
        match event:
            case FeedUpdated():
                self._unread.append(event)
                self._wake()
            case FeedDetached() if not self.options.peers:  # it may have restarted at another port
                found = _find_locally(self.options, isinstance(self.node, PushSinkNode))
                self.reactor.call(lambda now: self.node.on_found(now, found))
            case FeedMissing(_, why):
                self.fail(why, ExitCode.UNREACHABLE)
            case Stopped():
                self._ended = True
                self._wake()
        self._on_event(event)


class Feed:
    """A feed by its name. Iterate over it, also by `async for`, for each new value; `publish` gives it values.

    The first `publish` makes this process the feed's source until `close`, or the end of a `with` block.
    """

    def __init__(self, options: FeedOptions) -> None:
        self.options = options
        self._publisher: FeedPublisher | None = None

    def publish(self, value: object) -> None:
        """Make `value` the newest one: bytes, text, or plain values (None, numbers, lists, maps).

        Raise `ValueError` if it is too large or not plain, and `ZlbError` if another process publishes the feed.
        """
        if self._publisher is None:
            self._publisher = FeedPublisher(self.options)
            self._publisher.start()
            atexit.register(self.close)
        self._publisher.publish(value)

    def close(self) -> None:
        """Deliver the last value to connected followers, which keep it, and stop publishing."""
        if self._publisher is not None:
            atexit.unregister(self.close)
            publisher, self._publisher = self._publisher, None
            publisher.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()

    def __iter__(self) -> Iterator[Any]:
        with FeedFollower(self.options) as follower:
            for update in follower:
                yield read_value(update)

    async def __aiter__(self) -> AsyncIterator[Any]:
        if not self.options.peers:
            await asyncio.to_thread(_wait_for_local_feed, self.options)  # without blocking the event loop
        with FeedFollower(self.options) as follower:
            async for update in follower:
                yield read_value(update)


def pack_value(value: object) -> tuple[bytes, bool]:
    """Return a value as it travels, and whether it is packed. Raise `ValueError` if it is too large or not plain."""
    packed = not isinstance(value, bytes | str)
    data = value.encode() if isinstance(value, str) else value
    if not isinstance(data, bytes):
        data = values.pack({VALUE: data})
    if len(data) > FEED_VALUE_BYTES_MAX:
        raise ValueError(f"the value exceeds the feed limit of {FEED_VALUE_BYTES_MAX} bytes")
    return data, packed


def read_value(update: FeedUpdated) -> Any:
    """Return the value as the publisher gave it: bytes, or plain values."""
    return values.unpack(update.value)[VALUE] if update.packed else update.value
