"""Follows one feed wherever it is served, and says whether its publisher is alive.

While nothing serves it, a follower looks at the records of its machine and asks the grid's peers (see
`protocols/feeds/names.py`). What it finds decides whether it joins a pull tree or subscribes to servers.
"""

import random
from collections.abc import Callable
from enum import Enum, auto
from typing import NamedTuple

from zlb.core import endpoints
from zlb.core.config import FeedConfig
from zlb.core.events import FeedMissing, FeedState, FeedUpdated, FeedWarning, NeighbourRefused
from zlb.core.ids import Endpoint, NodeId
from zlb.core.limits import MS, SECOND
from zlb.core.message import Message
from zlb.core.timers import Backoff, Timers
from zlb.nodes.feed import TreePart
from zlb.nodes.feed_host import FeedPart
from zlb.nodes.push_feed import PushPart
from zlb.protocols.feeds.names import read_key
from zlb.protocols.feeds.pull_sink import FeedSink
from zlb.protocols.feeds.push_sink import PushSink
from zlb.protocols.membership.links import Links
from zlb.protocols.membership.permissions import Operation, explain_denial
from zlb.wire.feed_messages import FeedFind, FeedReferral, FeedSources, Offered
from zlb.wire.transport_messages import TransferProgress

MISSING_NS, GRID_MISSING_NS = 3 * SECOND, 10 * SECOND
"""A feed that has not been found by then is reported as missing. A circuit takes a dozen round trips."""
LOOK_NS_MIN, LOOK_NS_MAX = 50 * MS, SECOND
DIRECT_NS = 300 * MS
"""Direct endpoints get this head start, so that a LAN needs no circuits."""
LOST_NS = 2 * SECOND
"""A shorter outage, such as a change of parent, is not reported."""
LOOK, MISSING, DIRECT, LOST = "look", "missing", "direct", "lost"


class Whereabouts(NamedTuple):
    """What a follower's machine knows: where it serves the feed itself, and which peers to ask."""

    local: tuple[Endpoint, ...] = ()
    is_pushed: bool = False
    """Whether `local` are servers rather than a publisher."""
    grid_peers: tuple[Endpoint, ...] = ()


class FeedScope(Enum):
    """Where a follower looks for its feed."""

    NAMED = auto()
    """At the nodes that its user has named. If they are peers or trackers, they stand for their grid."""
    GRID = auto()
    """On this machine, and then in its grid."""
    MACHINE = auto()
    """It has followed a feed on loopback, which no namesake in the grid may replace."""


class FollowerPart(FeedPart):
    """Finds a feed, and follows it with `member`. `is_pushed` restricts it to servers or to a publisher."""

    def __init__(
        self,
        feed: str,
        links: Links,
        peers: tuple[Endpoint, ...],
        is_pushed: bool | None,
        config: FeedConfig,
        locate: Callable[[], Whereabouts],
        rng: random.Random,
    ) -> None:
        super().__init__(feed, links, peers)
        self._is_pushed = is_pushed
        self._config = config
        self._locate = locate
        self._rng = rng
        self._scope = FeedScope.NAMED if peers else FeedScope.GRID
        self.member = self._make_member(bool(is_pushed))
        self._known = Whereabouts()
        self._answers: dict[NodeId, tuple[Offered, ...]] = {}
        """What each peer that was asked has named during the present search."""
        self._refusal = ""
        """What a linked node of the feed has last refused during the present search."""
        self._timers = Timers()
        self._started_at = 0
        self._pause = Backoff(LOOK_NS_MIN, LOOK_NS_MAX)
        self._state = FeedState(feed, None, is_attached=False, is_alive=False)
        self._is_reported_lost = False

    def deadline(self) -> int:
        return min(self._timers.next(), self.member.deadline())

    def on_start(self, now: int) -> None:
        self._started_at = now
        self._timers.set(MISSING, now + MISSING_NS)
        self._look(now)
        self._extend_patience(now)

    def on_tick(self, now: int) -> None:
        self.member.on_tick(now)
        for name in self._timers.due(now):
            if name == LOOK:
                self._look(now)
            elif name == MISSING:
                self._emit(FeedMissing(self.feed, self._explain_missing(), self._is_unknown()))
            elif name == LOST:
                self._is_reported_lost = True
                self._emit(FeedWarning(self.feed, f"feed {self.feed} has lost its publisher; waiting for it"))

    def on_message(self, now: int, src: NodeId, message: Message) -> None:
        if isinstance(message, TransferProgress) and src in self._find_nodes(self.member.list_endpoints()):
            self._extend_patience(now)
        is_referred = isinstance(message, FeedReferral) and bool(message.children)
        if is_referred and MISSING in self._timers and self.patience_ns < GRID_MISSING_NS:
            self._timers.set(MISSING, self._started_at + GRID_MISSING_NS)  # each level takes a handshake
        if not isinstance(message, FeedSources):
            self.member.on_message(now, src, message)
        elif self._scope is FeedScope.NAMED:
            if src in self._find_nodes(self.peers) and not self.member.is_attached:
                self._answers[src] = ()
        elif src in self._answers:
            if not self._list_sources():
                self._timers.set(DIRECT, now + DIRECT_NS)
            self._answers[src] = tuple(filter(read_key, message.sources))

    def on_lost(self, now: int, node: NodeId) -> None:
        self._answers.pop(node, None)
        self.member.on_lost(now, node)

    def on_refused(self, refusal: NeighbourRefused) -> None:
        if refusal.where in self._find_nodes(self.member.list_endpoints()):
            self._refusal = f"{refusal.where} refused: {refusal.detail}"

    def send_last_update(self, now: int) -> None:
        self.member.send_last_update(now)

    def has_lagging(self) -> bool:
        return self.member.has_lagging()

    def leave(self, now: int) -> None:
        self.member.leave(now)
        self._out += self.member.flush()

    def settle(self, now: int) -> tuple[Endpoint, ...]:
        if not self.member.is_attached:
            self._search(now)
        elif not self._state.is_attached:
            self._end_search()
        needed = self.member.settle(now)
        if isinstance(self.member, PushPart):  # servers take a node that listens for a server
            self.links.greetings.hide_from(needed)
        self._report_state(now)
        self._out += self.member.flush()
        return needed + self._known.grid_peers

    # -- finding the feed

    def _search(self, now: int) -> None:
        if self._scope is FeedScope.NAMED:
            if not self._answers or not self._answers.keys() >= set(self._find_nodes(self.peers)):
                return
            self._search_grid(now)
        if LOOK not in self._timers:
            self._look(now)
        for peer in self._list_informed_peers():
            if peer not in self._answers:
                self._answers[peer] = ()
                self._send(peer, FeedFind(self.feed))
        found, is_pushed = self._choose_endpoints()
        if found and is_pushed != isinstance(self.member, PushPart):
            self.leave(now)
            self.member = self._make_member(is_pushed)
        if found and not self.member.peers:
            self._extend_patience(now)
        self.member.peers = found

    def _search_grid(self, now: int) -> None:
        self._scope = FeedScope.GRID
        self._look(now)
        self._extend_patience(now)

    def _look(self, now: int) -> None:
        if self._scope is FeedScope.NAMED:
            return
        self._timers.set(LOOK, now + self._pause.take())
        self._known = self._locate()
        if self.peers:  # they have turned out to be peers or trackers
            self._known = self._known._replace(grid_peers=self.peers + self._known.grid_peers)
        if (
            self._pause.wait == LOOK_NS_MAX
            and isinstance(self.member, TreePart)
            and not self._known.is_pushed
        ):
            self.member.add_sources(now, self._known.local)  # we may not reach the address that it advertises
        self.links.greetings.add_contacts(self._known.grid_peers)
        for peer in self._answers:
            self._send(peer, FeedFind(self.feed))

    def _end_search(self) -> None:
        self._timers.cancel(LOOK)
        self._timers.cancel(MISSING)
        self._pause.reset()
        self._answers.clear()
        self._refusal = ""
        if self._scope is not FeedScope.NAMED and isinstance(self.member, TreePart):
            self.member.peers = tuple(filter(self.links.node_at, self.member.peers))
        if self._known.local and not any(map(endpoints.needs_key, self._known.local)):
            self._scope = FeedScope.MACHINE

    def _list_informed_peers(self) -> list[NodeId]:
        if self._scope is not FeedScope.GRID:
            return []
        return self._find_nodes(self._known.grid_peers)

    def _list_sources(self) -> list[Offered]:
        """Return the servers that peers have named, or else the publishers."""
        sources = list({source.node: source for named in self._answers.values() for source in named}.values())
        if self._known.local:  # It wins. But hosts that share a home directory also share its records.
            key = endpoints.parse(self._known.local[0]).key
            own = [source for source in sources if read_key(source) == key]
            return [source for source in own if source.is_pushed == self._known.is_pushed]
        servers = [source for source in sources if source.is_pushed]
        if servers and self._is_pushed is not False:
            return servers
        return [source for source in sources if not source.is_pushed]

    def _choose_endpoints(self) -> tuple[tuple[Endpoint, ...], bool]:
        """Return where to ask for the feed, and whether it is pushed there."""
        sources = self._list_sources()
        has_head_start = self._known.local and DIRECT in self._timers
        if not sources or _is_ambiguous(sources) or has_head_start:
            return self._known.local, self._known.is_pushed
        found = list(self._known.local)
        for source in sources:
            found += map(Endpoint, source.listen)
            if not has_head_start:
                relay = next(peer for peer, named in self._answers.items() if source in named)
                found.append(
                    endpoints.join_relayed(endpoints.Relayed(read_key(source), relay, NodeId(source.node)))
                )
        return tuple(found), sources[0].is_pushed

    def _make_member(self, is_pushed: bool) -> TreePart | PushPart:
        if is_pushed:
            return PushPart(self.links, self.peers, PushSink(self.feed, self._config.period_ns, self._rng))
        return TreePart(
            self.links, self.peers, FeedSink(self.links.me, 1, self.feed, self._config, self._rng)
        )

    # -- telling the user

    @property
    def patience_ns(self) -> int:
        """How long it may take to find a feed that exists."""
        return GRID_MISSING_NS if self._known.grid_peers else MISSING_NS

    def _extend_patience(self, now: int) -> None:
        if MISSING in self._timers:
            self._timers.set(MISSING, now + self.patience_ns)

    def _report_state(self, now: int) -> None:
        member = self.member
        newest = self._state.newest
        if member.update.incarnation:
            newest = FeedUpdated(self.feed, *member.update)
        is_alive = member.is_current and bool(member.update.incarnation)
        state = FeedState(self.feed, newest, member.is_attached, is_alive)
        if state == self._state:
            return
        if is_alive:
            self._timers.cancel(LOST)
        elif self._state.is_alive:
            self._timers.set(LOST, now + LOST_NS)
        if is_alive and self._is_reported_lost:
            self._is_reported_lost = False
            self._emit(FeedWarning(self.feed, f"the publisher of feed {self.feed} is back"))
        self._state = state
        self._emit(state)

    def _is_unknown(self) -> bool:
        if self.member.peers or self._list_sources():
            return False
        return bool(self._answers) or not self._known.grid_peers

    def _explain_missing(self) -> str:
        for endpoint in self.member.peers:
            if why := self.links.refusal_at(endpoint):
                return f"{endpoints.shown(endpoint)} refused: {why}"
        if self.member.peers:
            return self._refusal or self.member.explain_missing()
        advice = (
            f"give a node that has it with --peer, or in Python as feed({self.feed!r}, 'tcp://HOST:PORT')"
        )
        if sources := self._list_sources():
            # --peer needs the keys, which commands would hide after "tcp://".
            where = " and ".join(source.listen[0].removeprefix("tcp://") for source in sources)
            return f"{self.feed} is published at {where}: stop all but one, or {advice}"
        not_here = f"this machine publishes no feed called {self.feed}"
        if not self._known.grid_peers:
            return f"{not_here}: {advice}"
        if denial := explain_denial(self.links.find_own_role(), Operation.FIND_FEEDS):
            return f"{not_here}, and {denial}"
        if not self._answers:
            return f"{not_here}, and no peer of its grid answers: {advice}"
        cause = "it is closed, or its publisher does not listen on the network, as on tcp://*:7301"
        return f"the grid has no feed called {self.feed}: {cause}"


def _is_ambiguous(sources: list[Offered]) -> bool:
    return len(sources) > 1 and not sources[0].is_pushed
