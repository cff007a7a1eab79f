"""One of several servers that push a feed. Each sink has one of them; when that fails, another takes over.

```
 sink ──FEED_SUBSCRIBE──► any server ──names the least loaded──► that one pushes: FEED_PUSH, from an epoch on
 server ──FEED_TABLE, as heartbeat and for each change──► all servers: who serves whom
 server ──FEED_PUSH──► a server whose heartbeat shows that it lacks an update (`current_value`)
 a server falls silent ──► the others calculate the same shares of its sinks, each takes its own in the next epoch
```
"""

import heapq
import random
from collections import deque
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, field

from zlb.core.config import PushConfig, TableMode
from zlb.core.effects import Effect
from zlb.core.events import FeedTableChanged, Notice
from zlb.core.ids import NodeId
from zlb.core.limits import FEED_MOVES_MAX, FEED_REPLAY_MAX, SECOND
from zlb.core.node import Core
from zlb.core.timers import NEVER
from zlb.protocols.balancing.policy import Candidate
from zlb.protocols.balancing.routing_policies import choose_least_loaded
from zlb.protocols.feeds.current_value import CurrentValue
from zlb.protocols.feeds.pace import Pace
from zlb.protocols.feeds.pull_source import Update
from zlb.protocols.feeds.subscriptions import (
    NOBODY,
    SubscriptionTable,
    calculate_load,
    find_moves,
    share_sinks,
)
from zlb.protocols.membership.failure_detector import FailureDetector
from zlb.wire.feed_messages import (
    FeedPush,
    FeedReferral,
    FeedSubscribe,
    FeedSubscribed,
    FeedTable,
    Holding,
    Subscription,
)
from zlb.wire.transport_messages import TransferProgress

UNSERVED_NS = 10 * SECOND
"""A sink that no server could take over for this long has left, or subscribes anew by itself."""
SETTLED_BEATS = 2
"""Heartbeats after a change until all servers know of it."""

UNLOGGED_BEATS = 8
"""After so many heartbeats that differ from our table, we ask their sender for its rows instead of the trackers."""

FORWARD_AGAIN_NS = 2 * SECOND
"""How long an update may take to reach another server, before we forward one again."""

NAMED_MAX = 8
"""The most sinks that a notice names."""


@dataclass(slots=True)
class _Sink:
    """A sink that we push to: the incarnation and version that it has, and when it gets the next update."""

    node: NodeId
    row: Subscription
    stamp: tuple[int, int]
    pace: Pace = field(default_factory=Pace)
    unread: int = 0
    """Pushes since it last reported its version. After `FEED_REPLAY_MAX` it gets no more, as it may not be reading."""


class PushServer(Core):
    """A server that pushes `feed` to its sinks, and agrees with the other servers on who serves which."""

    def __init__(self, me: NodeId, listen: str, feed: str, config: PushConfig, rng: random.Random) -> None:
        super().__init__()
        self.me, self.listen, self.feed, self.config = me, listen, feed, config
        self.table = SubscriptionTable()
        self.clients: dict[NodeId, _Sink] = {}
        """Sinks that we push to."""
        self.servers: dict[NodeId, str] = {me: ""}
        """The endpoint of each live server. Ours is empty, because a sink knows best where it reaches us."""
        self.value = CurrentValue(config.missed_max + SETTLED_BEATS)
        self._forwarded: dict[NodeId, tuple[tuple[int, int], int]] = {}
        """By server: the update that we forwarded last, and when."""
        self._rng = rng
        self._linked: dict[NodeId, str] = {}
        """The endpoint at which each linked node listens. It is empty for a sink."""
        self._updates: deque[tuple[int, Update]] = deque(maxlen=FEED_REPLAY_MAX)
        """The latest updates, each with the time of its arrival."""
        self._due: list[tuple[int, NodeId]] = []
        self._detector: FailureDetector[NodeId] = FailureDetector(config.silence_ns)
        self._unserved: FailureDetector[str] = FailureDetector(UNSERVED_NS)
        self._lacking: dict[NodeId, int] = {}
        """Heartbeats in a row that did not fit our table, by server."""
        self._referred: dict[NodeId, int] = {}
        """The load of the sinks that we have referred to each server since its last heartbeat."""
        self._beat_at = 0
        self._share_at = self._settled_at = 0
        self._unlogged: dict[str, Subscription] = {}
        """Rows for the trackers' log, by sink."""
        self._lacks_log = config.table is TableMode.LOG
        """Whether the log may have rows that we do not."""

    @property
    def update(self) -> Update:
        """The newest update."""
        return self.value.newest

    def deadline(self) -> int:
        """Return when the next heartbeat, timeout of a server or delayed push is due."""
        return min(self._beat_at, self._detector.deadline(), self._due[0][0] if self._due else NEVER)

    # -- events

    def on_update(self, now: int, update: Update) -> list[Effect]:
        """Handle a value of our own source."""
        if self.value.on_reading(update):
            self._on_newest(now)
        return self.flush()

    def on_forwarded(self, now: int, src: NodeId, push: FeedPush) -> list[Effect]:
        """Handle a value of another server's source."""
        if src in self.servers and self.value.on_forwarded(Update.from_message(push)):
            self._on_newest(now)
        return self.flush()

    def on_stop(self) -> list[Effect]:
        """Push the newest update to sinks that are still waiting for their turn."""
        self._push(self.clients.values(), self.update)
        return self.flush()

    def on_subscribe(self, now: int, src: NodeId, message: FeedSubscribe) -> list[Effect]:
        """Handle a sink that looks for a server, has missed updates, or has another server."""
        stamp = message.incarnation, message.version
        self.value.on_sink(Holding(*stamp, message.checksum))
        if message.server not in (NOBODY, self.me):
            self._merge(now, Subscription(src, message.epoch, message.server, message.every_ns))
        elif src in self.clients:
            unread, self.clients[src].unread = self.clients[src].unread, 0
            if message.insists or not message.server or unread >= FEED_REPLAY_MAX:
                self._tell_servers_to([src])
                self._replay(src, stamp)
        else:
            server = self.me if message.insists or message.server else self._choose_server()
            if server == self.me:
                epoch = 1 + max(self.table.find_epoch(src), message.epoch)
                self._take(now, Subscription(src, epoch, self.me, message.every_ns), stamp)
                self._emit(Notice(f"serves {src}: {self._describe_loads()}"))
            else:
                load = calculate_load(Subscription(src, 0, server, message.every_ns))
                self._referred[server] = self._referred.get(server, 0) + load
                self._emit(Notice(f"sends {src} to {server}, the least loaded: {self._describe_loads()}"))
                others = [listen for node, listen in self.servers.items() if node not in (self.me, server)]
                self._send(src, FeedReferral(self.feed, (self.servers[server], *others)))
        return self.flush()

    def on_table(self, now: int, src: NodeId, listen: str, message: FeedTable) -> list[Effect]:
        """Handle the heartbeat of another server, which says what sinks it has."""
        if src not in self.servers:
            self._emit(Notice(f"server {src} is there"))
            self.servers[src] = listen
            self._tell_servers_to(self.clients)
            self._on_changed(now)
        self._detector.hear(now, src)
        self._referred.pop(src, None)
        if message.holding is not None:
            self.value.on_server(src, message.holding)
            self._forward(now, src, message.holding)
        for row in message.rows:
            if row.server != self.me:
                self._merge(now, row)
        if handed := [row for row in message.rows if row.server == self.me]:
            self._on_handover(now, src, handed)
        if message.is_complete:
            self._remove_others(src, message.rows)
        self._compare(now, src, message)
        if message.wants_rows:
            self._send(src, self._describe(tuple(self.table.by_server[self.me].values()), is_complete=True))
        return self.flush()

    def take_unlogged(self) -> tuple[tuple[Subscription, ...], bool]:
        """Return the rows for the trackers' log, and whether to read the whole log. See `on_log`."""
        taken = tuple(self._unlogged.values()), self._lacks_log
        self._unlogged, self._lacks_log = {}, False
        return taken

    def on_log(self, now: int, rows: Sequence[Subscription], is_complete: bool = False) -> list[Effect]:
        """Take in rows of the trackers' log; all of them if `is_complete`."""
        for row in rows:
            if row.server == self.me and row.sink not in self.clients:
                # A late row gives us a sink that we no longer serve. Withdraw it, unless a newer row has replaced it.
                if row.epoch >= self.table.find_epoch(row.sink):
                    self._broadcast([Subscription(row.sink, row.epoch + 1, NOBODY, row.every_ns)])
            elif row.server or row.sink in self.table.by_sink:
                self._merge(now, row)
        if is_complete:
            named = {row.sink for row in rows}
            for server in sorted(self.table.by_server.keys() - {self.me, NOBODY}):
                for sink in sorted(self.table.by_server[server].keys() - named):
                    self.table.remove(sink)
        return self.flush()

    def on_reached(self, node: NodeId, listen: str) -> list[Effect]:
        """Note a new link. A node that listens is a server, and gets a heartbeat at once."""
        self._linked[node] = listen
        if listen:
            self._send(node, self._describe(()))
        return self.flush()

    def on_progress(self, now: int, src: NodeId, progress: TransferProgress) -> None:
        """Count a table in transit as a heartbeat."""
        if progress.kind is FeedTable and src in self._detector:
            self._detector.hear(now, src)

    def on_lost(self, now: int, node: NodeId) -> list[Effect]:
        """Drop the sink whose link has ended, or take our share of the sinks of such a server."""
        self._linked.pop(node, None)
        if node in self.clients:
            self._emit(Notice(f"sink {node} is gone"))
            row = self.table.by_sink[node]
            gone = Subscription(node, row.epoch + 1, NOBODY, row.every_ns)
            self._merge(now, gone)
            self._broadcast([gone])
        elif node in self.servers:
            self._on_server_lost(now, node, "is gone")
        return self.flush()

    def on_tick(self, now: int) -> list[Effect]:
        """Push what is due, send heartbeats, and serve sinks that have no server."""
        if self._due and self._due[0][0] <= now:
            self._push_newest(now, self._take_waiting(now))
        for node in self._detector.find_silent(now):
            self._on_server_lost(now, node, "fell silent")
        if now >= self._beat_at:
            self._beat_at = now + self.config.heartbeat_ns
            if self.value.correct():
                self._emit(Notice(f"starts incarnation {self.update.incarnation} to replace a stale value"))
                self._on_newest(now)
            self._share_unserved(now)
            self._balance(now)
            rows = self.table.by_server[self.me].values() if self.config.table is TableMode.LISTS else ()
            self._tell_others(self._describe(tuple(rows), is_complete=self.config.table is TableMode.LISTS))
        return self.flush()

    # -- pushing

    def _on_newest(self, now: int) -> None:
        """Push a new value to all sinks that want it by now, and to the others later."""
        self._updates.append((now, self.update))
        self._push_newest(now, self.clients.values())

    def _forward(self, now: int, server: NodeId, theirs: Holding) -> None:
        """Send our newest update to a server whose own source has not delivered it within a heartbeat."""
        expected = self._find_stamp(now - self.config.heartbeat_ns)
        if expected is None or expected <= theirs.stamp or theirs.checksum == self.value.describe().checksum:
            return
        sent, sent_at = self._forwarded.get(server, (theirs.stamp, now))
        if sent <= theirs.stamp or now - sent_at >= FORWARD_AGAIN_NS:
            self._forwarded[server] = self.update.stamp, now
            self._send(server, FeedPush(self.feed, 0, 0, *self.update))

    def _find_stamp(self, at: int) -> tuple[int, int] | None:
        """Return the stamp of the update that was our newest at that time; None if we do not have it."""
        return next((update.stamp for came_at, update in reversed(self._updates) if came_at <= at), None)

    def _take_waiting(self, now: int) -> Iterator[_Sink]:
        """Yield the sinks that have waited for the newest update."""
        while self._due and self._due[0][0] <= now:
            client = self.clients.get(heapq.heappop(self._due)[1])
            if client is not None and client.pace.waits_since != NEVER:
                yield client

    def _push_newest(self, now: int, clients: Iterable[_Sink]) -> None:
        """Push the newest update to these sinks, to some of them later."""
        came_at, update = self._updates[-1]
        due = []
        for client in clients:
            pace = client.pace
            if pace.is_due(now, came_at, client.row.every_ns):
                due.append(client)
            elif pace.waits_since == came_at:
                heapq.heappush(self._due, (pace.next_at, client.node))
        self._push(due, update)

    def _push(self, clients: Iterable[_Sink], update: Update) -> None:
        """Push an update to these sinks. Those with the same previous one get the same message."""
        alike: dict[tuple[int, int], list[NodeId]] = {}
        stamp = update.stamp
        for client in clients:
            if stamp > client.stamp and client.unread < FEED_REPLAY_MAX:
                previous = client.stamp[1] if client.stamp[0] == update.incarnation else 0
                alike.setdefault((client.row.epoch, previous), []).append(client.node)
                client.stamp = stamp
                client.unread += 1
        for (epoch, previous), sinks in alike.items():
            self._multicast(sinks, FeedPush(self.feed, epoch, previous, *update))

    def _replay(self, node: NodeId, stamp: tuple[int, int]) -> None:
        """Push the updates since `stamp` that `node` would have got, then the newest one."""
        client = self.clients[node]
        client.stamp = stamp
        every_ns = client.row.every_ns
        next_at = 0
        for at, update in self._updates:
            if stamp[1] and update.stamp > stamp and at >= next_at:
                self._push([client], update)
                next_at = at + every_ns // 2
        if self._updates:
            client.pace = Pace(self._updates[-1][0] + every_ns)
            self._push([client], self.update)

    # -- whom we serve

    def _choose_server(self) -> NodeId:
        """Return the server with the least load, but ourselves if we are among several."""
        servers = list(self.servers)
        loads = [self.table.loads[server] + self._referred.get(server, 0) for server in servers]
        if loads[0] == min(loads):
            return self.me
        return servers[choose_least_loaded([Candidate(load) for load in loads], 0, self._rng)]

    def _take(self, now: int, row: Subscription, stamp: tuple[int, int]) -> None:
        """Begin to serve the sink of `row`, and replay the updates after `stamp` to it."""
        self._merge(now, row)
        sink = NodeId(row.sink)
        self.clients[sink] = _Sink(sink, row, stamp)
        self._tell_servers_to([sink])
        self._replay(sink, stamp)
        self._broadcast([row])

    def _take_over(self, now: int, row: Subscription, since: int) -> None:
        """Serve a sink that another server has served until `since` or later."""
        incarnation, version = self._updates[0][1].stamp if self._updates else (0, 0)
        had = self._find_stamp(since) or (incarnation, max(0, version - 1))
        self._take(now, Subscription(row.sink, row.epoch + 1, self.me, row.every_ns), had)

    def _merge(self, now: int, row: Subscription) -> None:
        """Take in a row. Stop pushing to its sink if that has another server now."""
        if self.table.merge(row):
            if row.server == NOBODY:
                self._unserved.hear(now, row.sink)
            if row.server != self.me and self.clients.pop(NodeId(row.sink), None) is not None:
                self._emit(Notice(f"leaves {row.sink} to {row.server or 'nobody'}"))

    def _on_server_lost(self, now: int, node: NodeId, why: str) -> None:
        self._emit(Notice(f"server {node} {why}: it had {self.table.summarize(node)[0]} sinks"))
        del self.servers[node]
        self._detector.forget(node)
        self._lacking.pop(node, None)
        self._referred.pop(node, None)
        self._forwarded.pop(node, None)
        self.value.on_server_lost(node)
        self._share_at = now
        self._share_unserved(now)
        self._on_changed(now)

    def _share_unserved(self, now: int) -> None:
        """Take our share of the sinks without a server. Those that nobody takes are shared again later."""
        if now < self._share_at:
            return
        rows = [row for row in self.table.find_unserved(self.servers) if row.server != NOBODY]
        for row in rows:
            if row.sink not in self._unserved:
                self._unserved.hear(now, row.sink)
        self._share_at = now + SETTLED_BEATS * self.config.heartbeat_ns
        shares = share_sinks(rows, {server: self.table.loads[server] for server in self.servers})
        since = now - self.config.silence_ns - self.config.heartbeat_ns
        ours = [row for row in rows if shares[row.sink] == self.me and row.sink in self._linked]
        for row in ours:
            self._take_over(now, row, since - row.every_ns)
        if ours:
            self._emit(
                Notice(f"takes {len(ours)} of {len(rows)} sinks without a server: {_name_sinks(ours)}")
            )
        for sink in self._unserved.find_silent(now):
            self._unserved.forget(sink)
            known = self.table.by_sink.get(sink)
            if known is not None and known.server not in self.servers:
                self.table.remove(sink)
                if known.server and self.config.table is TableMode.LOG:
                    self._broadcast([Subscription(sink, known.epoch + 1, NOBODY, known.every_ns)])

    def _balance(self, now: int) -> None:
        """Offer sinks to less busy servers if nothing has changed for a while. We serve them until they have moved."""
        if now < self._settled_at or any(self._lacking.values()):
            return
        handed: dict[str, list[Subscription]] = {}
        for row, server in find_moves(self.table, self.servers, FEED_MOVES_MAX):
            if row.server == self.me:
                moved = Subscription(row.sink, row.epoch + 1, server, row.every_ns)
                handed.setdefault(server, []).append(moved)
        for server, rows in handed.items():
            self._on_changed(now)
            self._emit(Notice(f"hands {len(rows)} sinks over to {server}: {_name_sinks(rows)}"))
            self._send(NodeId(server), self._describe(tuple(rows)))

    def _on_handover(self, now: int, src: NodeId, rows: list[Subscription]) -> None:
        """Take over sinks of `src`, which is busier than we are, if we have a link with them."""
        taken = [
            row for row in rows if row.sink in self._linked and row.epoch > self.table.find_epoch(row.sink)
        ]
        for row in taken:
            before = Subscription(row.sink, row.epoch - 1, src, row.every_ns)
            self._take_over(now, before, now - 2 * row.every_ns)
        if taken:
            self._on_changed(now)
            self._emit(Notice(f"takes {len(taken)} sinks over from {src}: {self._describe_loads()}"))

    # -- what servers tell each other

    def _on_changed(self, now: int) -> None:
        self._settled_at = now + SETTLED_BEATS * self.config.heartbeat_ns

    def _compare(self, now: int, src: NodeId, message: FeedTable) -> None:
        """Request all rows of a server whose heartbeats keep differing from our table.

        If the trackers keep the table, their log is read first.
        """
        if self.table.summarize(src) == (message.sinks, message.checksum):
            self._lacking[src] = 0
        elif not message.rows or message.is_complete:
            self._lacking[src] = self._lacking.get(src, 0) + 1
            is_logged = self.config.table is TableMode.LOG
            if is_logged:
                self._lacks_log = True
                self._emit(FeedTableChanged(self.feed))
            if self._lacking[src] >= (UNLOGGED_BEATS if is_logged else SETTLED_BEATS):
                self._send(src, self._describe((), wants_rows=True))

    def _remove_others(self, src: NodeId, rows: Iterable[Subscription]) -> None:
        """Remove sinks from our table that `src` does not serve, although we thought so."""
        named = {row.sink for row in rows}
        for sink in [sink for sink in self.table.by_server[src] if sink not in named]:
            self.table.remove(sink)

    def _describe(
        self, rows: tuple[Subscription, ...], is_complete: bool = False, wants_rows: bool = False
    ) -> FeedTable:
        summary = self.table.summarize(self.me)
        return FeedTable(self.feed, *summary, rows, is_complete, wants_rows, self.value.describe())

    def _broadcast(self, rows: Sequence[Subscription]) -> None:
        if self.config.table is TableMode.BROADCAST:
            self._tell_others(self._describe(tuple(rows)))
        elif self.config.table is TableMode.LOG:
            self._unlogged.update((row.sink, row) for row in rows)
            self._emit(FeedTableChanged(self.feed))

    def _tell_others(self, message: FeedTable) -> None:
        """Send to all servers, also those that we believe dead, as that may be wrong."""
        for node, listen in self._linked.items():
            if listen:
                self._send(node, message)

    def _tell_servers_to(self, sinks: Iterable[NodeId]) -> None:
        """Tell sinks that we serve them, and name the other servers, to which they keep links."""
        listens = tuple(listen for node, listen in self.servers.items() if node != self.me)
        for sink in sinks:
            self._send(sink, FeedSubscribed(self.feed, self.table.find_epoch(sink), listens))

    def _describe_loads(self) -> str:
        return ", ".join(f"{server} has {self.table.summarize(server)[0]}" for server in sorted(self.servers))


def _name_sinks(rows: Sequence[Subscription]) -> str:
    """Return the names of the first `NAMED_MAX` sinks of `rows`, for a notice."""
    named = " ".join(row.sink for row in rows[:NAMED_MAX])
    return f"{named} …" if len(rows) > NAMED_MAX else named
