"""Serves a feed: as its one publisher, or as one of several replicated servers.

Each notes in the state directory where it listens, for the followers of its machine. If it listens on the network, it
also offers the feed to the grid's peers.
"""

import random
import time
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from types import TracebackType
from typing import Self

import zmq

from zlb.core import endpoints
from zlb.core.errors import ExitCode, ZlbError
from zlb.core.events import (
    Event,
    FeedTableChanged,
    FeedTaken,
)
from zlb.core.ids import Endpoint, NodeId, mark_incarnation, next_incarnation
from zlb.core.limits import FEED_SERVERS_MAX
from zlb.drivers.bus.bus import Bus
from zlb.drivers.feed_versions import feed_versions
from zlb.drivers.random_names import draw_node_id
from zlb.drivers.reactor import Reactor, ReactorThread
from zlb.drivers.runtime import OnEvent, run_reactor
from zlb.drivers.stop_token import StopToken
from zlb.drivers.system.directories import default_state_dir
from zlb.feeds.feed_log import FeedLog
from zlb.feeds.feed_records import FeedRecord, claim_slot, find_servers
from zlb.feeds.lookup import list_addresses, list_grid_peers
from zlb.feeds.options import ANY_LOCAL_PORT, FeedOptions
from zlb.feeds.values import pack_value
from zlb.membership.connections import open_bus
from zlb.nodes.feed import FeedNode
from zlb.nodes.offering_node import OfferingNode
from zlb.nodes.push_feed import PushServerNode
from zlb.protocols.feeds.pull_source import FeedSource, Update
from zlb.protocols.feeds.push_server import PushServer
from zlb.protocols.membership.permissions import Operation, permits
from zlb.wire.feed_messages import FeedOffer, Subscription

CRASH_NOTICED_S = 2.0
"""A follower with default settings gives up a silent parent after 1.4 s."""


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
            me,
            self.state_dir,
            peers,
            listen,
            context=self._context,
            offers=Operation.PUBLISH_FEEDS,
            admits_volunteers=self.options.admits_volunteers,
        )
        advertise = self.options.advertise
        self.endpoint = bus.listen if advertise is None else bus.add_key(advertise)
        return bus

    def _offer(self, node: OfferingNode, bus: Bus, is_pushed: bool) -> None:
        """Let the grid find the feed by name, unless it listens on loopback or our role may not publish."""
        assert self.endpoint is not None
        is_public = bus.keys is not None and not endpoints.is_local(self.endpoint)
        if is_public and permits(bus.guard.find_own_role(), Operation.PUBLISH_FEEDS):
            offer = FeedOffer(self.options.feed, list_addresses(self.endpoint), is_pushed)
            node.offer(offer, lambda: self.options.grid_peers + list_grid_peers(self.state_dir))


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
        started = next_incarnation(time.time_ns(), known[2] if known is not None else 0)
        incarnation = mark_incarnation(started, feed_versions.own_mark)
        try:
            bus = self._listen_again(me, known[1] if known is not None else None)
        except ZlbError:
            self._record.release()
            raise
        assert bus.listen is not None and self.endpoint is not None
        self._record.write(me, Endpoint(endpoints.with_host(bus.listen, "127.0.0.1")), incarnation)
        source = FeedSource(bus.me, incarnation, options.feed, options.config)
        # Of two publishers, the later node has to end. The mark would blur their order.
        self.node = FeedNode(bus.me, started, self.endpoint, options.peers, source, random.Random())
        self._offer(self.node, bus, is_pushed=False)
        self.reactor = Reactor(self.node, bus, self._watch)

    def publish(self, value: object) -> None:
        """Make `value` the newest one, from any thread: bytes, text, or plain values (None, numbers, lists, maps).

        Raise `ValueError` if it is too large or not plain, and `ZlbError` if this publisher had to end.
        """
        self.publish_packed(*pack_value(value))

    def publish_packed(self, data: bytes, packed: bool) -> int:
        """Publish a result of `pack_value`, and return its time in ns since 1970."""
        if self.failure is not None:
            raise self.failure
        published_ns = time.time_ns()
        self.reactor.call(lambda now: self.node.on_publish(now, data, published_ns, packed))
        return published_ns

    def outwait_crashed(self) -> None:
        """If our predecessor has crashed, wait until its followers must have noticed.

        The workers of named tasks serve one program after another, and would still take its value for current.
        """
        if self._record.mark_open():
            time.sleep(CRASH_NOTICED_S)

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
        self._offer(self.node, bus, is_pushed=True)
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
