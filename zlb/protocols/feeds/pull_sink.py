"""A sink of a pull tree: it looks for a parent, polls it as often as its subtree needs, and serves its own children.

```
 detached ──asks candidates──► attached ──two polls unanswered, parent gone, displaced──► detached
                                  └── a leaf that hears of room further up asks there, and keeps its parent meanwhile
```
"""

import random
from collections import deque
from collections.abc import Iterable
from typing import NamedTuple

from zlb.core.config import FeedConfig, Polling
from zlb.core.effects import Effect
from zlb.core.events import FeedUpdated, Notice
from zlb.core.ids import Endpoint, NodeId
from zlb.core.limits import BULK_STALL_NS, FEED_DEPTH_MAX, FEED_PERIOD_NS_MIN, MS, SECOND
from zlb.core.timers import NEVER
from zlb.protocols.feeds.pace import Pace
from zlb.protocols.feeds.pull_source import FeedSource, Update
from zlb.wire.feed_messages import FeedPoll, FeedReferral, FeedUnchanged, FeedValue, Hop, TreePlace
from zlb.wire.transport_messages import TransferProgress

MISSED_MAX = 2
"""A sink gives its parent up after this number of polls without an answer."""
RETRY_NS_MIN, RETRY_NS_MAX = 200 * MS, 2 * SECOND
"""Bounds of half a period: how long an answer may take before the poll is repeated."""
CANDIDATE_NS = SECOND
"""How long a candidate may take to be reached and to answer, before the next one is asked."""
SEARCH_AGAIN_NS = 500 * MS
"""The time after which a sink that found no place searches again; at random up to twice as long."""
LOCK_MARGIN_NS = 5 * MS
"""A poll that is timed after the parent's comes so much later than the parent's news is due."""
SOURCES_MAX = 8
"""Endpoints of the source that are remembered, the latest first: it may have moved."""
HOLD_NS_MIN = SECOND
"""A poll that waits for news waits at least this long: shorter ones cost traffic and tell nothing."""


class FeedSink(FeedSource):
    """Follows a feed whose source listens at one of `sources`, and emits `FeedUpdated`.

    The node that composes it connects with the endpoint `asked`, and then calls `on_reached`.
    """

    def __init__(
        self,
        me: NodeId,
        incarnation: int,
        feed: str,
        config: FeedConfig,
        rng: random.Random,
        sources: Iterable[Endpoint] = (),
    ) -> None:
        super().__init__(me, incarnation, feed, config)
        self.sources: dict[Endpoint, None] = dict.fromkeys(sources)
        self.parent: Hop | None = None
        self.asked: Endpoint | None = None
        """A candidate that we ask for a place."""
        self.false_parent = ""
        """The last node that took us as a child though it stands below us, as it says."""
        self.polls_sent = 0
        self._asked_node: NodeId | None = None
        self._candidate: ParentCandidate | None = None
        self._search: ParentSearch | None = None
        self._rng = rng
        self._known_place = 0
        """Number of the newest PLACE of our parent."""
        self._polled_at = 0
        self._round_trip_ns = 0
        self._missed = 0
        self._poll_at = self._answer_by = self._candidate_by = self._search_at = self._show_at = NEVER
        self._pace = Pace()

    @property
    def is_attached(self) -> bool:
        """Whether we have a parent."""
        return self.parent is not None

    @property
    def depth(self) -> int:
        """The number of levels between the source and us; 0 while we have no parent."""
        return len(self.place.path) if self.parent else 0

    @property
    def period_ns(self) -> int:
        """How often we poll: as often as the most frequent node of our subtree."""
        return max(min(self.config.period_ns, self.children.shortest_period_ns()), FEED_PERIOD_NS_MIN)

    def find_endpoints(self) -> tuple[Endpoint, ...]:
        """Return the endpoints that we need to be connected with."""
        parent = () if self.parent is None else (Endpoint(self.parent.listen),)
        return parent if self.asked is None else (*parent, self.asked)

    def deadline(self) -> int:
        """Return the time in ns at which something is due."""
        mine = min(self._poll_at, self._answer_by, self._candidate_by, self._search_at, self._show_at)
        return min(mine, self._look_at)

    # -- events

    def on_start(self, now: int) -> list[Effect]:
        """Look for a parent if a source is known."""
        if self.sources:
            self._search_from_source(now)
        return self.flush()

    def on_source(self, now: int, endpoint: Endpoint) -> list[Effect]:
        """Note where the source is now. Ask there at once, unless a search has already got further."""
        self.sources = dict.fromkeys((endpoint, *self.sources)[:SOURCES_MAX])
        is_at_start = self._candidate is None or (self._candidate.depth == 0 and self._asked_node is None)
        if self.parent is None and is_at_start:
            self._search_from_source(now)
        return self.flush()

    def on_reached(self, now: int, node: NodeId) -> list[Effect]:
        """Called when `node` at the endpoint `asked` is connected: ask it for a place."""
        if self._asked_node is None and self.asked is not None:
            if node == self.me or (self.parent is not None and node == self.parent.node):
                self._ask_next(now)
            else:
                self._asked_node = node
                self._send_poll(node, 0, 0)
        return self.flush()

    def on_tick(self, now: int) -> list[Effect]:
        """Poll, repeat a poll, ask the next candidate, or pass an update to our user: whatever is due."""
        if now >= self._answer_by:
            self._on_missed(now)
        if now >= self._poll_at:
            self._poll(now, may_wait=True)
        if now >= self._candidate_by:
            self._ask_next(now)
        if now >= self._search_at:
            self._search_from_source(now)
        if now >= self._show_at:
            self._show(now)
        return super().on_tick(now)

    def on_progress(self, now: int, src: NodeId, progress: TransferProgress) -> None:
        """Keep waiting for a parent or candidate whose answer is in transit."""
        super().on_progress(now, src, progress)
        if progress.kind is FeedValue and src == self._asked_node:
            self._candidate_by = now + BULK_STALL_NS
        elif progress.kind is FeedValue and self.parent is not None and src == self.parent.node:
            self._answer_by, self._missed = max(self._answer_by, now + BULK_STALL_NS), 0

    def on_lost(self, now: int, node: NodeId) -> list[Effect]:
        """Called when the link with `node` has ended. Look for another parent if it was ours."""
        if self.parent is not None and node == self.parent.node:
            self._lose_parent(now, "is gone")
        if node == self._asked_node:
            self._ask_next(now)
        return super().on_lost(now, node)

    def on_value(self, now: int, src: NodeId, message: FeedValue) -> list[Effect]:
        """Handle a new update from our parent, or from a candidate that has a place for us."""
        if self._on_answer(now, src, message):
            update = Update.from_message(message)
            if update.is_newer_than(self.update.incarnation, self.update.version):
                if self.config.traces:
                    self._emit(Notice(f"gets version {update}"))
                self._take_update(now, update)
                self._show(now)
        return self.flush()

    def on_unchanged(self, now: int, src: NodeId, message: FeedUnchanged) -> list[Effect]:
        """Handle the answer that there is no new update, of our parent or of a candidate with a place."""
        was_stale = self.place.is_stale
        self._on_answer(now, src, message)
        if self.place.is_stale != was_stale:
            self._answer_waiting(now)
        return self.flush()

    def on_referral(self, now: int, src: NodeId, message: FeedReferral) -> list[Effect]:
        """Handle the names of nodes to ask instead: the sender has no place for us, or not any more."""
        if src == self._asked_node and self._search is not None and self._candidate is not None:
            self._search.add_children(self._candidate, message.children)
            self._ask_next(now)
        elif self.parent is not None and src == self.parent.node:
            self._lose_parent(now, "has given our place to another sink", message.children)
        return self.flush()

    def leave(self) -> list[Effect]:
        """Free our place, and send our children elsewhere."""
        self._leave_parent()
        for node in self.children.by_node:
            self._send(node, FeedReferral(self.feed, ()))
        return self.flush()

    # -- polling

    def _poll(self, now: int, may_wait: bool) -> None:
        assert self.parent is not None
        waits = may_wait and self.config.polling is Polling.LONG
        wait_ns = max(self.period_ns, HOLD_NS_MIN) if waits else 0
        self._send_poll(NodeId(self.parent.node), self._known_place, wait_ns)
        self._polled_at, self._poll_at = now, NEVER
        self._answer_by = now + wait_ns + min(max(self.period_ns // 2, RETRY_NS_MIN), RETRY_NS_MAX)

    def _send_poll(self, to: NodeId, place: int, wait_ns: int) -> None:
        children, update = self.children, self.update
        stamp = update.incarnation, update.version
        subtree = 1 + children.count_nodes(), *children.find_lowest(), *children.find_room()
        highest = children.find_highest_incarnation()
        seen = highest if highest > update.incarnation else 0
        self._send(to, FeedPoll(self.feed, *stamp, self.period_ns, *subtree, place, wait_ns, seen))
        self.polls_sent += 1

    def _on_answer(self, now: int, src: NodeId, message: FeedValue | FeedUnchanged) -> bool:
        """Read the common parts of an answer. Return false if `src` is not our parent."""
        if src == self._asked_node:
            self._attach(now, src)
        if self.parent is None or src != self.parent.node:
            return False
        if message.place is not None and not self._follow_place(now, message.place):
            return False
        if self._answer_by != NEVER:
            if self.config.polling is not Polling.LONG:
                self._round_trip_ns = now - self._polled_at
            self._answer_by, self._missed = NEVER, 0
            self._poll_at = self._schedule(now, message.next_ns)
            self._try_higher_place(now)
        if message.place is not None and message.place.is_stale and self.update.version:
            self._poll_at = now  # a publisher that closes waits for this confirmation
        return True

    def _schedule(self, now: int, next_ns: int) -> int:
        """Choose when to poll next."""
        match self.config.polling:
            case Polling.LONG:
                return max(now, self._polled_at + self.period_ns // 2)
            case Polling.LOCKED if next_ns:
                return now + next_ns + LOCK_MARGIN_NS
            case _:
                return max(now, self._polled_at + self.period_ns)

    def _on_missed(self, now: int) -> None:
        self._missed += 1
        if self._missed >= MISSED_MAX:
            self._lose_parent(now, f"left {self._missed} polls unanswered")
        else:
            self._poll(now, may_wait=False)

    def _expect_news(self, now: int) -> tuple[int, int]:
        """See `FeedSource`: the next poll brings news."""
        if self.config.polling is Polling.LONG:
            return now, 0
        polls_at = self._polled_at if self._poll_at == NEVER else self._poll_at
        return polls_at + self._round_trip_ns, self.period_ns

    # -- parents

    def _search_from_source(self, now: int) -> None:
        self._search_at = NEVER
        first = [ParentCandidate(endpoint, 0) for endpoint in self.sources]
        self._begin_search(now, ParentSearch(first, breadth_first=self.config.breadth_first))

    def _begin_search(self, now: int, search: ParentSearch) -> None:
        self._search = search
        self._ask_next(now)

    def _ask_next(self, now: int) -> None:
        assert self._search is not None
        self._candidate, self._asked_node = self._search.pop(), None
        if self._candidate is None:
            self._end_search()
            if self.parent is None:
                self._search_at = now + SEARCH_AGAIN_NS + self._rng.randrange(SEARCH_AGAIN_NS)
        else:
            self.asked, self._candidate_by = self._candidate.endpoint, now + CANDIDATE_NS

    def _end_search(self) -> None:
        self._search = self._candidate = self.asked = self._asked_node = None
        self._candidate_by = NEVER

    def _attach(self, now: int, node: NodeId) -> None:
        """Take the candidate that was asked as our parent: it has accepted us."""
        assert self.asked is not None
        self._leave_parent()
        self.parent = Hop(node, self.asked)
        self._end_search()
        self._known_place = self._missed = 0
        self._polled_at, self._answer_by = now, now
        if self.config.polling is Polling.RANDOM:  # or all that came together would poll together for ever
            self._polled_at -= self._rng.randrange(self.period_ns)

    def _leave_parent(self) -> None:
        if self.parent is not None:
            leave = FeedPoll(self.feed, 0, 0, self.period_ns, 0, 0, 0, 0, 0, 0, 0)
            self._send(NodeId(self.parent.node), leave)

    def _follow_place(self, now: int, place: TreePlace) -> bool:
        """Update the path to our parent. If that leads through us, leave it, and return false."""
        assert self.parent is not None
        self._known_place = place.number
        path = (*place.path, self.parent)
        if len(path) > FEED_DEPTH_MAX or any(hop.node == self.me for hop in path):
            self.false_parent = self.parent.node
            self._lose_parent(now, "stands below us")
            return False
        if path != self.place.path:
            self._emit(Notice(f"is on level {len(path)}, and polls {self.parent.node}"))
        if (path, place.room, place.odds) != (self.place.path, self.place.room, self.place.odds):
            self.place = TreePlace(self.place.number + 1, path, place.room, place.odds, self.place.is_stale)
        self._set_stale(place.is_stale)
        return True

    def _lose_parent(self, now: int, why: str, named: Iterable[str] = ()) -> None:
        """Look for a parent: first the nodes that were named, then the grandparent and those above it."""
        assert self.parent is not None
        former, above = self.parent, self.place.path[:-1]
        self._emit(Notice(f"parent {former.node} {why}"))
        self.parent, self._poll_at, self._answer_by = None, NEVER, NEVER
        self._set_stale(True)
        self._answer_waiting(now)
        first = [ParentCandidate(Endpoint(endpoint), len(above) + 1) for endpoint in named]
        first += [ParentCandidate(Endpoint(hop.listen), depth) for depth, hop in enumerate(above)][::-1]
        avoided = [Endpoint(former.listen)] if above else []
        self._begin_search(now, ParentSearch(first, avoided, self.config.breadth_first))

    def _try_higher_place(self, now: int) -> None:
        """As a leaf deeper than a free place, move there with a probability that lets about enough leaves move."""
        place = self.place
        may_rise = not self.children.by_node and place.odds and self.depth > place.room
        if may_rise and self._search is None and self._rng.randrange(place.odds) == 0:
            first = [ParentCandidate(Endpoint(place.path[0].listen), 0)]
            self._begin_search(now, ParentSearch(first, depth_max=self.depth - 2))

    # -- those who depend on us

    def _on_subtree_changed(self, now: int) -> None:
        """Poll sooner if a child needs that."""
        if self._poll_at != NEVER:
            self._poll_at = min(self._poll_at, max(now, self._polled_at + self.period_ns))

    def _on_higher_incarnation(self, now: int, incarnation: int) -> None:
        """Only the source numbers updates. Our next poll tells it."""

    def _show(self, now: int) -> None:
        """Pass the newest update to our user, no more often than wanted."""
        if self._pace.is_due(now, self._changed_at, self.config.period_ns):
            self._show_at = NEVER
            self._emit(FeedUpdated(self.feed, *self.update))
        else:
            self._show_at = self._pace.next_at


class ParentCandidate(NamedTuple):
    """A node that may have a free place, and its depth; that of the source is 0."""

    endpoint: Endpoint
    depth: int


class ParentSearch:
    """Candidates no deeper than `depth_max`, in the order in which to ask them, without those in `avoided`."""

    def __init__(
        self,
        first: Iterable[ParentCandidate],
        avoided: Iterable[Endpoint] = (),
        breadth_first: bool = False,
        depth_max: int = FEED_DEPTH_MAX,
    ) -> None:
        self.breadth_first, self.depth_max = breadth_first, depth_max
        self._known = {*avoided}
        self._waiting: deque[ParentCandidate] = deque()
        for candidate in first:
            self._add(candidate, len(self._waiting))

    def add_children(self, of: ParentCandidate, endpoints: Iterable[str]) -> None:
        """Add the children of `of`, which has no place: ask them next, or after all nodes of its own level."""
        for number, endpoint in enumerate(endpoints):
            at = len(self._waiting) if self.breadth_first else number
            self._add(ParentCandidate(Endpoint(endpoint), of.depth + 1), at)

    def pop(self) -> ParentCandidate | None:
        """Return the next candidate; None if all were asked."""
        return self._waiting.popleft() if self._waiting else None

    def _add(self, candidate: ParentCandidate, at: int) -> None:
        if candidate.depth <= self.depth_max and candidate.endpoint not in self._known:
            self._known.add(candidate.endpoint)
            self._waiting.insert(min(at, len(self._waiting)), candidate)
