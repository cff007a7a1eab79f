"""Chooses a few random peers to keep links with, of all that neighbours mention.

```
 mentioned ──► known ──chosen──► dialled ──► linked ──lost──► known
                 ▲                  │
                 └── no answer ─────┘ (tried again later, forgotten in the end)
```

HyParView (Leitão et al. 2007), on links that work both ways. Small grids become a full mesh. In a large one each peer
knows a random sample of the others, and nobody needs to know all. Now and then one more peer is tried. So the views
mix, and two halves of a grid that lost each other find each other again.

Thousands of volunteers around a few reachable members cannot have a view each: dialling all of these would fill them
with links that are shed again seconds later. So a peer that was referred elsewhere for lack of room dials only the
members that it ranks best (see `link_quota`), and none that is worse than a link that it has.
"""

import random
from collections.abc import Callable, Collection, Iterable
from dataclasses import dataclass
from itertools import filterfalse

from zlb.core.endpoints import is_relayed
from zlb.core.ids import Endpoint, is_endpoint
from zlb.core.limits import PEERS_MENTIONED_MAX, SECOND
from zlb.core.timers import NEVER

PERIOD_NS = 1 * SECOND
"""The time between two looks while links are missing."""
ANSWER_NS = 5 * SECOND
"""How long a peer may take to answer, before another one is tried."""
MIX_NS = 10 * SECOND
"""The time between two links that are tried although there are enough, and between two surplus ones that are dropped.
Shorter: separate halves of a grid find each other sooner."""
MIX_SLOWDOWN_MAX = 6
"""One link joins two halves, so the peers of a large grid can try up to this many times less often. A handshake costs
far more than a heartbeat."""
RANKED_DIALS = 2
"""Members that a referred peer without a link dials at a time, so that a dead one does not hold it up."""
FAILURES_MAX = 10
"""A peer that did not answer so often is forgotten, after some ten minutes."""


@dataclass(slots=True)
class _Known:
    """A peer that we could link with."""

    failures: int = 0
    try_at: int = 0
    was_full: bool = False


class PartialView:
    """Chooses among the peers that are known, until there are `links` links. With 0 it chooses none."""

    def __init__(
        self, listen: str, links: int, rng: random.Random, rank: Callable[[Endpoint], bytes] = str.encode
    ) -> None:
        self._listen, self._links, self._rng, self._rank = listen, links, rng, rank
        self._is_referred = False
        self._known: dict[Endpoint, _Known] = {}
        self._chosen: dict[Endpoint, int] = {}
        """Peers that we dial or have dialled, and when they were last seen linked, or chosen."""
        self._choose_at = NEVER
        self._drop_at = self._mix_at = 0
        self._is_settled = False
        """Whether there is nothing to wait for and nobody to dial, until a link is lost or the view is mixed."""

    def deadline(self) -> int:
        """Return the time in ns at which to call `choose` again."""
        return self._choose_at

    def hear_of(self, now: int, mentioned: Iterable[str]) -> None:
        """Add endpoints of peers that a neighbour has mentioned, or of former neighbours."""
        if not self._links:
            return
        for endpoint in map(Endpoint, filterfalse(is_relayed, mentioned)):
            if endpoint != self._listen and endpoint not in self._known and is_endpoint(endpoint):
                if len(self._known) >= PEERS_MENTIONED_MAX:
                    del self._known[self._rng.choice(list(self._known))]
                self._known[endpoint] = _Known()
                self._choose_at = now

    def on_full(self, now: int, endpoint: Endpoint, elsewhere: Collection[str]) -> None:
        """Note that the peer at `endpoint` has no room for us, and whom it names instead."""
        if endpoint in self._known:
            self._known[endpoint].was_full = True
        self._is_referred |= bool(elsewhere)
        self.hear_of(now, elsewhere)

    def on_lost(self, now: int) -> None:
        """Note that a link has ended."""
        if self._is_settled:
            self._is_settled, self._chosen = False, dict.fromkeys(self._chosen, now)
            self._choose_at = min(self._choose_at, now + self._jitter(PERIOD_NS))

    def retry_full(self, now: int) -> None:
        """Try at once those that had no room: our last link is lost, and they may have refused only a surplus one."""
        for known in self._known.values():
            if known.was_full:
                known.was_full, known.try_at, self._choose_at = False, now, now

    def choose(self, now: int, linked: Collection[str]) -> list[Endpoint]:
        """Return the endpoints to dial, or to stay linked with. Our neighbours listen at `linked`."""
        self.hear_of(now, linked)
        for endpoint, seen_at in list(self._chosen.items()):
            if endpoint in linked:
                self._chosen[endpoint] = now
            elif now - seen_at >= ANSWER_NS:
                del self._chosen[endpoint]
                self._put_off(now, endpoint)
        new = self._choose_ranked(now, linked) if self._is_referred else self._choose_random(now, linked)
        self._chosen |= dict.fromkeys(new, now)
        if self._is_referred:
            wanted: Iterable[Endpoint] = [*self._chosen, *self._list_better(self._known, linked)]
        else:
            wanted = self._chosen if len(linked) >= self._links else self._known
        self._is_settled = all(endpoint in linked for endpoint in wanted)
        if not self._known or (self._is_settled and self._is_referred):
            self._choose_at = NEVER
        elif self._is_settled:
            self._choose_at = min(self._drop_at, self._mix_at)
        else:
            self._choose_at = now + self._jitter(PERIOD_NS)
        return list(self._chosen)

    def _choose_random(self, now: int, linked: Collection[str]) -> list[Endpoint]:
        missing = (self._links - len({*linked, *self._chosen}) + 1) // 2  # others dial us meanwhile
        if now >= self._drop_at:
            self._drop_at = now + self._jitter(MIX_NS)
            if len(linked) > self._links + 1:  # with no slack, the other end would dial a replacement
                self._drop_one(linked)
        if now >= self._mix_at:
            slowdown = min(max(1, len(self._known) // max(1, self._links)), MIX_SLOWDOWN_MAX)
            self._mix_at = now + self._jitter(slowdown * MIX_NS)
            missing = max(missing, 1)
        candidates = self._list_candidates(now, linked)
        return self._rng.sample(candidates, min(max(0, missing), len(candidates)))

    def _choose_ranked(self, now: int, linked: Collection[str]) -> list[Endpoint]:
        better = self._list_better(self._list_candidates(now, linked), linked)
        unanswered = sum(endpoint not in linked for endpoint in self._chosen)
        room = (1 if linked else RANKED_DIALS) - unanswered
        return sorted(better, key=self._rank, reverse=True)[: max(0, room)]

    def _list_better(self, endpoints: Iterable[Endpoint], linked: Collection[str]) -> list[Endpoint]:
        best = max((self._rank(Endpoint(endpoint)) for endpoint in linked), default=b"")
        return [endpoint for endpoint in endpoints if self._rank(endpoint) > best]

    def _list_candidates(self, now: int, linked: Collection[str]) -> list[Endpoint]:
        return [
            endpoint
            for endpoint, known in self._known.items()
            if now >= known.try_at and endpoint not in linked and endpoint not in self._chosen
        ]

    def _drop_one(self, linked: Collection[str]) -> None:
        """Drop a peer that we have dialled, as there are more links than needed."""
        dialled = [endpoint for endpoint in self._chosen if endpoint in linked]
        if dialled:
            del self._chosen[self._rng.choice(dialled)]

    def _put_off(self, now: int, endpoint: Endpoint) -> None:
        known = self._known.get(endpoint)
        if known is None:
            return
        known.failures += 1
        known.try_at = now + self._jitter(ANSWER_NS << min(known.failures, 4))
        if known.failures >= FAILURES_MAX:
            del self._known[endpoint]

    def _jitter(self, wait_ns: int) -> int:
        return int(wait_ns * self._rng.uniform(0.8, 1.2))
