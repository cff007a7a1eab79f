"""A sink of a pushed feed: it asks any server, and takes updates from the one that serves it.

Followers connect to every replicated server, so failover works behind NAT and needs no handshake.
"""

import random
from collections.abc import Iterable
from zlib import crc32

from zlb.core.effects import Effect
from zlb.core.events import FeedUpdated, Notice
from zlb.core.ids import Endpoint, NodeId
from zlb.core.limits import FEED_REPLAY_MAX, SECOND
from zlb.core.node import Core
from zlb.core.timers import NEVER
from zlb.protocols.feeds.pull_source import Update
from zlb.wire.feed_messages import FeedPush, FeedReferral, FeedSubscribe, FeedSubscribed
from zlb.wire.transport_messages import TransferProgress

ANSWER_NS = SECOND
"""How long a server may take to answer, before another one is asked."""
REMINDER_NS = 5 * SECOND
"""A server that has pushed nothing for this long hears what we have: it may have given us up while we slept, or
its last push may have been lost."""


class PushSink(Core):
    """Subscribes to `feed` for an update every `every_ns` at most, and emits `FeedUpdated`.

    The node that composes it keeps links with all `servers`, so that another one can go on at once.
    """

    def __init__(self, feed: str, every_ns: int, rng: random.Random) -> None:
        super().__init__()
        self.feed, self.every_ns = feed, every_ns
        self.servers: tuple[Endpoint, ...] = ()
        """Where servers listen, as far as known."""
        self.server: NodeId | None = None
        """The server that serves us, since `epoch`."""
        self.epoch = 0
        self.update = Update()
        self._unacknowledged = 0
        """Pushes since our server heard from us."""
        self._linked: dict[NodeId, Endpoint] = {}
        self._wanted: Endpoint | None = None
        """The server that we were sent to."""
        self._ask_at = NEVER
        self._remind_at = NEVER
        self._heard = False
        """Whether our server has pushed anything new since the last look."""
        self._rng = rng

    def deadline(self) -> int:
        """Return the time in ns at which to ask a server."""
        return min(self._ask_at, self._remind_at)

    def on_reached(self, now: int, node: NodeId, endpoint: Endpoint) -> list[Effect]:
        """Called when the server at `endpoint` is linked."""
        self._linked[node] = endpoint
        self._remind_at = min(self._remind_at, now + REMINDER_NS)
        if self.server is None and (self._ask_at == NEVER or endpoint == self._wanted):
            self._ask(now, node)
        return self.flush()

    def on_progress(self, now: int, src: NodeId, progress: TransferProgress) -> None:
        self._heard |= progress.kind is FeedPush and src == self.server

    def on_lost(self, now: int, node: NodeId) -> list[Effect]:
        """Called when the link with a server has ended. Ask another one if it was ours."""
        self._linked.pop(node, None)
        if node == self.server:
            self._emit(Notice(f"server {node} is gone"))
            self.server, self._ask_at = None, now
        return self.flush()

    def on_tick(self, now: int) -> list[Effect]:
        """Ask any linked server, as the one that was asked has not answered."""
        if now >= self._ask_at:
            self._ask_at = NEVER
            if self._linked:
                node = self._rng.choice(list(self._linked))
                if self._wanted is not None:
                    self._wanted = self._linked[node]
                self._ask(now, node)
        if now >= self._remind_at:
            self._remind_at = now + REMINDER_NS if self._linked else NEVER
            if self.server is not None and not self._heard:
                self._subscribe(self.server, insists=True)
            self._heard = False
        return self.flush()

    def on_referral(self, now: int, src: NodeId, message: FeedReferral) -> list[Effect]:
        """Ask the first server that is named: it is less busy."""
        self._note_servers(src, message.children)
        if self.server is None and self.servers:
            self._wanted, self._ask_at = self.servers[0], now + ANSWER_NS
            for node, endpoint in self._linked.items():
                if endpoint == self._wanted:
                    self._ask(now, node)
        return self.flush()

    def on_subscribed(self, src: NodeId, message: FeedSubscribed) -> list[Effect]:
        """Note that `src` serves us."""
        is_takeover = self.server not in (None, src)
        if self._is_served_by(src, message.epoch):
            self._note_servers(src, message.servers)
            if is_takeover:
                self._subscribe(src)  # it has only guessed what we have
        return self.flush()

    def on_push(self, src: NodeId, message: FeedPush) -> list[Effect]:
        """Take in an update of our server. Ask for those that were missed."""
        if not self._is_served_by(src, message.epoch):
            return self.flush()
        incarnation, version = self.update.incarnation, self.update.version
        self._unacknowledged += 1
        self._heard |= (message.incarnation, message.version) > self.update.stamp
        if message.incarnation == incarnation and message.previous > version:
            self._subscribe(src, insists=True)
        else:
            update = Update.from_message(message)
            if update.is_newer_than(incarnation, version):
                self.update = update
                self._emit(FeedUpdated(self.feed, *update))
            if self._unacknowledged >= FEED_REPLAY_MAX // 4:
                self._subscribe(src)
        return self.flush()

    def _is_served_by(self, src: NodeId, epoch: int) -> bool:
        """Return whether `src` serves us. Tell it if another server does, with a later epoch."""
        if self.server is not None and (epoch, src) < (self.epoch, self.server):
            self._subscribe(src)
            return False
        if src != self.server:
            self._emit(Notice(f"is served by {src} from epoch {epoch} on"))
        self.server, self.epoch, self._ask_at, self._wanted = src, epoch, NEVER, None
        return True

    def _note_servers(self, src: NodeId, others: Iterable[str]) -> None:
        """Keep links with `src` and the servers that it names."""
        here = (self._linked[src],) if src in self._linked else ()
        self.servers = (*map(Endpoint, others), *here)

    def _ask(self, now: int, node: NodeId) -> None:
        self._ask_at = now + ANSWER_NS
        self._subscribe(node, insists=self._linked[node] == self._wanted)

    def _subscribe(self, to: NodeId, insists: bool = False) -> None:
        self._unacknowledged = 0
        stamp = self.update.incarnation, self.update.version, self.epoch, self.server or ""
        self._send(to, FeedSubscribe(self.feed, self.every_ns, *stamp, insists, crc32(self.update.value)))
