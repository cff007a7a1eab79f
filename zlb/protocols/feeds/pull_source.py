"""How a node of a pull tree serves others: it keeps the newest update, and answers polls of a few children.

Each follower of a feed chooses its own children, so concurrent joins need no lock. Placement ignores network distance.
"""

from dataclasses import dataclass
from typing import NamedTuple

from msgspec.structs import replace

from zlb.core.config import FeedConfig
from zlb.core.effects import Effect
from zlb.core.events import Notice
from zlb.core.ids import NodeId, mark_incarnation
from zlb.core.limits import (
    FEED_DEPTH_MAX,
    FEED_PERIOD_NS_MIN,
    FEED_VALUE_BYTES_MAX,
    MS,
    SECOND,
)
from zlb.core.node import Core
from zlb.core.timers import NEVER
from zlb.wire.feed_messages import FeedPoll, FeedPush, FeedReferral, FeedUnchanged, FeedValue, TreePlace
from zlb.wire.transport_messages import TransferProgress

SILENT_PERIODS = 3
"""A child has left when it was silent for this number of its periods."""
SILENCE_NS_MIN = 500 * MS
"""A poll that is late by less than this third of a silence is no alarm, however short the period is."""
HOLD_NS_MAX = 60 * SECOND
"""Longest time that a poll waits for news here."""
INCARNATION_LEAD_MAX = 1 << 62
"""How far a sink's incarnation may be ahead of a source's clock, in ns. A higher one is ignored, because a restarted
source could never exceed it."""

TRACED_BYTES = 32
"""The part of a value that notices show."""


class Update(NamedTuple):
    """One value of a feed. Later ones have a greater (incarnation, version), also after the source has restarted."""

    incarnation: int = 0
    version: int = 0
    published_ns: int = 0
    value: bytes = b""
    packed: bool = False

    def __str__(self) -> str:
        """Return its version and the beginning of the value."""
        shown = self.value[:TRACED_BYTES].decode(errors="backslashreplace")
        return f"{self.version}: {shown}{'…' if len(self.value) > TRACED_BYTES else ''}"

    @classmethod
    def from_message(cls, message: FeedValue | FeedPush) -> Update:
        return cls(message.incarnation, message.version, message.published_ns, message.value, message.packed)

    @property
    def stamp(self) -> tuple[int, int]:
        """The key that orders updates."""
        return self.incarnation, self.version

    def is_newer_than(self, incarnation: int, version: int) -> bool:
        """Return whether it was published after that version."""
        return (self.incarnation, self.version) > (incarnation, version)


@dataclass(slots=True)
class FeedChild:
    """A sink that polls us. `size`, `room` and `places` include those that were sent to it since its last poll."""

    listen: str
    poll: FeedPoll
    heard_at: int = 0
    size: int = 1
    room: int = 0
    places: int = 0
    answer_by: int = NEVER
    """When a poll that waits for news is answered without any."""

    @property
    def gone_at(self) -> int:
        """The time in ns at which it will have been silent for too long."""
        period_ns = max(self.poll.every_ns, SILENCE_NS_MIN)
        return self.heard_at + self.poll.wait_ns + SILENT_PERIODS * period_ns

    @property
    def rank(self) -> tuple[bool, int]:
        """A key by which to choose who is near the source: sinks that others can dial, and with many below them."""
        return bool(self.listen), self.size

    def hear(self, now: int, poll: FeedPoll, listen: str) -> None:
        """Take in a poll."""
        self.poll, self.heard_at, self.listen, self.answer_by = poll, now, listen, NEVER
        self.size, self.room, self.places = poll.size, poll.room, poll.places


class Children:
    """At most `most` children, and sums over their subtrees, which our parent wants to know."""

    def __init__(self, most: int) -> None:
        self.most = most
        self.by_node: dict[NodeId, FeedChild] = {}

    def shortest_period_ns(self) -> int:
        """Return the shortest polling period among them; `NEVER` without children."""
        return min((child.poll.every_ns for child in self.by_node.values()), default=NEVER)

    def count_nodes(self) -> int:
        """Return the number of nodes below us."""
        return sum(child.size for child in self.by_node.values())

    def find_highest_incarnation(self) -> int:
        """Return the highest incarnation that a node below us holds."""
        return max((max(one.poll.incarnation, one.poll.seen) for one in self.by_node.values()), default=0)

    def find_lowest(self) -> tuple[int, int]:
        """Return the number of levels below us, and of nodes on the lowest; `(0, 1)` without children."""
        polls = [child.poll for child in self.by_node.values()]
        height = max((poll.height for poll in polls), default=-1)
        lowest = sum(poll.lowest for poll in polls if poll.height == height)
        return min(height + 1, FEED_DEPTH_MAX), lowest or 1

    def find_room(self) -> tuple[int, int]:
        """Return how many levels below us free places are, and how many there; `FEED_DEPTH_MAX` if there are none."""
        if len(self.by_node) < self.most:
            return 0, self.most - len(self.by_node)
        open_to = [child for child in self.by_node.values() if child.listen and child.room < FEED_DEPTH_MAX]
        if not open_to:
            return FEED_DEPTH_MAX, 0
        nearest = min(child.room for child in open_to)
        return nearest + 1, sum(child.places for child in open_to if child.room == nearest)

    def refer(self) -> tuple[str, ...]:
        """Return the children that a new sink should ask, best first. It is counted there for the time being."""
        open_to = sorted(
            (child for child in self.by_node.values() if child.listen),
            key=lambda child: (child.room, child.size),
        )
        if open_to:
            first = open_to[0]
            first.size += 1
            first.places -= 1
            if first.places <= 0 and first.room < FEED_DEPTH_MAX:
                first.room, first.places = first.room + 1, self.most
        return tuple(child.listen for child in open_to)

    def find_weaker(self, newcomer: FeedChild) -> NodeId | None:
        """Return the child that should give its place to `newcomer`; None if there is none."""
        node, child = min(self.by_node.items(), key=lambda pair: pair[1].rank, default=(None, newcomer))
        return node if child.rank < newcomer.rank else None


class FeedSource(Core):
    """The source of a pull tree. A node that polls it becomes a child, or is sent to the children."""

    def __init__(self, me: NodeId, incarnation: int, feed: str, config: FeedConfig) -> None:
        super().__init__()
        self.me, self.incarnation, self.feed, self.config = me, incarnation, feed, config
        self._incarnation_max = incarnation + INCARNATION_LEAD_MAX
        self.children = Children(config.children_max)
        self.update = Update()
        self.place = TreePlace(1, (), is_stale=True)
        """Our place in the tree, as our children hear of it."""
        self._is_closed = False
        self._changed_at = 0
        """When the newest update came."""
        self._look_at = NEVER
        """No child needs to be looked after before."""

    @property
    def is_attached(self) -> bool:
        """Whether updates reach us, so that others can attach to us."""
        return True

    def deadline(self) -> int:
        """Return the time in ns at which a child needs attention."""
        return self._look_at

    # -- events

    def on_publish(self, now: int, value: bytes, published_ns: int, packed: bool = False) -> list[Effect]:
        """Make `value` the newest update. Raises `ValueError` if it is too long."""
        if len(value) > FEED_VALUE_BYTES_MAX:
            raise ValueError(f"the value exceeds the feed limit of {FEED_VALUE_BYTES_MAX} bytes")
        version = self.update.version + 1
        self._set_stale(self._is_closed)
        self._take_update(now, Update(self.incarnation, version, published_ns, value, packed))
        return self.flush()

    def on_poll(self, now: int, src: NodeId, listen: str, poll: FeedPoll) -> list[Effect]:
        """Answer a sink that others can dial at `listen`, or send it to our children."""
        if (highest := max(poll.incarnation, poll.seen)) > self.incarnation:
            self._on_higher_incarnation(now, highest)
        child = self.children.by_node.get(src)
        if not poll.size:
            self._drop_child(now, src, "leaves for a better place")
        elif child is None:
            self._on_newcomer(now, src, FeedChild(listen, poll))
        else:
            has_changed = _describe(poll) != _describe(child.poll)
            child.hear(now, poll, listen)
            if has_changed:
                self._on_subtree_changed(now)
            self._answer_or_hold(now, src, child)
        return self.flush()

    def close(self) -> None:
        """End the feed. Children confirm that, so that none takes our last value for one of the next publisher."""
        self._is_closed = True
        self._set_stale(True)

    def find_lagging(self) -> list[NodeId]:
        """Return the children that have not confirmed the newest update, or that it is stale."""
        return [node for node, child in self.children.by_node.items() if self._is_lagging(child.poll)]

    def _is_lagging(self, poll: FeedPoll) -> bool:
        if self.place.is_stale and self.update.version and poll.place != self.place.number:
            return True
        return self.update.is_newer_than(poll.incarnation, poll.version)

    def send_to_lagging(self, now: int) -> list[Effect]:
        """Send the newest update without waiting for polls, because we are about to leave."""
        for node in self.find_lagging():
            self._answer(now, node, self.children.by_node[node])
        return self.flush()

    def on_progress(self, now: int, src: NodeId, progress: TransferProgress) -> None:
        """Keep a child that does not poll because it is still receiving a value."""
        if progress.kind is FeedValue and src in self.children.by_node:
            self.children.by_node[src].heard_at = now

    def on_lost(self, now: int, node: NodeId) -> list[Effect]:
        """Called when the link with `node` has ended."""
        self._drop_child(now, node, "is gone")
        return self.flush()

    def on_tick(self, now: int) -> list[Effect]:
        """Answer polls that have waited long enough. Forget silent children."""
        if now >= self._look_at:
            for node, child in list(self.children.by_node.items()):
                if now >= child.gone_at:
                    self._drop_child(now, node, "fell silent")
                elif now >= child.answer_by:
                    self._answer(now, node, child)
            at = (min(child.gone_at, child.answer_by) for child in self.children.by_node.values())
            self._look_at = min(at, default=NEVER)
        return self.flush()

    # -- children

    def _on_newcomer(self, now: int, src: NodeId, newcomer: FeedChild) -> None:
        """Accept a child, perhaps in place of another; else name nodes that it can ask."""
        children = self.children
        if not self.is_attached or len(self.place.path) >= FEED_DEPTH_MAX or self._is_above(src):
            self._send(src, FeedReferral(self.feed, ()))
            return
        weaker = None
        if len(children.by_node) >= children.most:
            weaker = children.find_weaker(newcomer)
            if weaker is None:
                referred = children.refer()
                self._emit(
                    Notice(f"refers {src} to its children: {len(children.by_node)} of {children.most}")
                )
                self._send(src, FeedReferral(self.feed, referred))
                return
            del children.by_node[weaker]
        children.by_node[src] = newcomer
        newcomer.hear(now, newcomer.poll, newcomer.listen)
        self._emit(Notice(f"takes {src} as child {len(children.by_node)} of {children.most}"))
        if weaker is not None:
            self._emit(Notice(f"refers {weaker} to its children: {src} has a larger subtree"))
            self._send(weaker, FeedReferral(self.feed, children.refer()))
        self._on_subtree_changed(now)
        self._look_at = min(self._look_at, newcomer.gone_at)
        self._answer(now, src, newcomer)

    def _is_above(self, node: NodeId) -> bool:
        return any(hop.node == node for hop in self.place.path)

    def _drop_child(self, now: int, node: NodeId, why: str) -> None:
        if self.children.by_node.pop(node, None) is not None:
            self._emit(Notice(f"child {node} {why}"))
            self._on_subtree_changed(now)

    def _on_subtree_changed(self, now: int) -> None:
        """Tell leaves that are too deep of free places further up."""
        levels, places = self.children.find_room()
        height, lowest = self.children.find_lowest()
        room, odds = (levels + 1, max(1, lowest // places)) if height > levels + 1 else (0, 0)
        if (room, odds) != (self.place.room, self.place.odds):
            self.place = TreePlace(self.place.number + 1, (), room, odds, self.place.is_stale)

    # -- updates

    def _on_higher_incarnation(self, now: int, incarnation: int) -> None:
        """Outnumber an earlier source whose clock was ahead of ours, or its followers would ignore us."""
        if incarnation < self._incarnation_max:
            self.incarnation = mark_incarnation(incarnation + 1, self.incarnation)
            if self.update.version:
                self._take_update(now, self.update._replace(incarnation=self.incarnation))

    def _take_update(self, now: int, update: Update) -> None:
        self.update, self._changed_at = update, now
        self._answer_waiting(now)

    def _set_stale(self, is_stale: bool) -> None:
        if is_stale != self.place.is_stale:
            self.place = replace(self.place, number=self.place.number + 1, is_stale=is_stale)

    def _answer_waiting(self, now: int) -> None:
        for node, child in self.children.by_node.items():
            if child.answer_by != NEVER:
                self._answer(now, node, child)

    def _answer_or_hold(self, now: int, src: NodeId, child: FeedChild) -> None:
        poll = child.poll
        if poll.wait_ns and not self._is_lagging(poll):
            child.answer_by = now + min(poll.wait_ns, HOLD_NS_MAX)
            self._look_at = min(self._look_at, child.answer_by)
        else:
            self._answer(now, src, child)

    def _answer(self, now: int, src: NodeId, child: FeedChild) -> None:
        poll, update = child.poll, self.update
        child.answer_by = NEVER
        place = None if poll.place == self.place.number else self.place
        next_ns = self._advise(now, max(poll.every_ns, FEED_PERIOD_NS_MIN))
        if update.is_newer_than(poll.incarnation, poll.version):
            if self.config.traces:
                self._emit(Notice(f"{src} has version {poll.version}: sends version {update}"))
            self._send(src, FeedValue(self.feed, *update, next_ns, place))
        else:
            if self.config.traces:
                self._emit(Notice(f"{src} has version {poll.version}: needs no update"))
            self._send(src, FeedUnchanged(self.feed, next_ns, place))

    def _advise(self, now: int, period_ns: int) -> int:
        """Return when a sink of that period should poll next: just after our next news; 0 if unknown."""
        news_at, every_ns = self._expect_news(now)
        if not every_ns:
            return 0
        earliest = now + period_ns - every_ns // 2
        return news_at + max(0, -(-(earliest - news_at) // every_ns)) * every_ns - now

    def _expect_news(self, now: int) -> tuple[int, int]:
        """Return when we expect the next update, and the time between two; `(now, 0)` if unknown."""
        steady_ns = self.config.steady_ns
        if not steady_ns:
            return now, 0
        return self._changed_at + (1 + (now - self._changed_at) // steady_ns) * steady_ns, steady_ns


def _describe(poll: FeedPoll) -> tuple[int, ...]:
    return poll.every_ns, poll.size, poll.height, poll.lowest, poll.room, poll.places
