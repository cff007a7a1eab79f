"""Shares out the links of a peer or tracker, so that a large grid neither locks out its owner nor rests on one hub.

Without this, the first thousand volunteers would link with every reachable member and fill them all, and the next
HELLO would be refused whoever sent it.

```
 links:  0 ───────── 256 ───────────────── 1,024 ────────────────── 1,056 ──────────── 1,088
         anybody      volunteers that need   peers of submitters,     commands, programs
                      this link              trackers and the owner   and trackers
```

A member ranks the endpoints that it dials by a hash of them and its own id (rendezvous hashing), and calls a link
*surplus* if it has a better one with a peer that can sublease. A crowded peer refuses surplus links. So each volunteer
ends up at its best reachable member that has room, evenly and without any coordination, and moves on when that fails.
"""

from collections.abc import Mapping
from hashlib import blake2b
from typing import TYPE_CHECKING

from zlb.core.endpoints import is_relayed
from zlb.core.events import CROWDED
from zlb.core.ids import Endpoint, NodeId
from zlb.core.limits import LINKS_RESERVED, SECOND
from zlb.protocols.membership.permissions import GridRole, Operation, Role, permits
from zlb.wire.messages import Hello

if TYPE_CHECKING:
    from zlb.protocols.membership.dialler import DialState
    from zlb.protocols.membership.link_view import LinkView

CROWDED_SHARE = 4
"""A peer is crowded when it has a quarter of its links. Smaller grids keep their redundant links."""
SMALL_GRID_LINKS = 32
"""A peer with more links does not mention trackers to its neighbours. Every volunteer would register there, and then
dial the coordinator of each job instead of working for the member that it is linked with."""
SURPLUS_RETRY_NS = 60 * SECOND
"""A surplus link that was refused is tried again after this time, or as soon as another link is lost."""


class LinkQuota:
    """The part of `links` that decides for whom there is room. `calls` are the endpoints that we dial."""

    def __init__(self, links: LinkView, calls: Mapping[Endpoint, DialState], applies: bool) -> None:
        self._links = links
        self._calls = calls
        self.applies = applies
        """If not, there is only the limit of `neighbours_max`, which is the same for all."""

    @property
    def is_crowded(self) -> bool:
        links = self._links
        is_peer = self.applies and not links.cluster.name
        return is_peer and links.count > links.config.neighbours_max // CROWDED_SHARE

    def explain_no_room(self, node: NodeId, hello: Hello) -> str:
        """Return why a further link is refused; empty if there is room for it."""
        links = self._links
        limit = links.config.neighbours_max
        if self.is_dispensable(node, hello):
            return CROWDED
        if links.count < limit:
            return ""
        why = f"it has reached its limit of {limit} links"
        if not self.applies:
            return why
        if links.count < limit + count_reserved(links.role_of(node), hello):
            return ""
        return f"{why}: {advise_on_full(is_tracker=bool(links.cluster.name))}"

    def is_dispensable(self, node: NodeId, hello: Hello) -> bool:
        """Return whether a node that dials us calls the link surplus, and others need the room."""
        return hello.is_spare and self.is_crowded and not self._links.permits(node, Operation.COORDINATE)

    def is_surplus(self, endpoint: Endpoint, best_rank: bytes) -> bool:
        """Return whether we have a better link than that with `endpoint`. `best_rank` is from `find_best_rank`."""
        return best_rank > rank_endpoint(self._links.me, endpoint)

    def find_best_rank(self) -> bytes:
        """Return the rank of our best link with a peer that can sublease; empty without one."""
        if not self.applies:
            return b""
        links = self._links
        others = [
            other
            for other, call in self._calls.items()
            if call.node is not None
            and links.is_working(call.node)
            and is_backbone(links.role_of(call.node))
            and not is_relayed(other)
        ]
        return max((rank_endpoint(links.me, other) for other in others), default=b"")


def count_reserved(role: Role, hello: Hello) -> int:
    """Return how many links beyond the limit a node with this role and greeting may use."""
    if not hello.accepts_circuits and permits(role, Operation.SUBMIT):  # only peers accept circuits
        return LINKS_RESERVED
    return LINKS_RESERVED // 2 if is_backbone(role) else 0


def is_backbone(role: Role) -> bool:
    """Return whether a certificate lets a machine sublease. Our own machine's nodes are no better connected than we."""
    return isinstance(role, GridRole) and permits(role, Operation.COORDINATE)


def rank_endpoint(me: NodeId, endpoint: Endpoint) -> bytes:
    """Return how much `me` prefers a link with that endpoint; greater is better."""
    return blake2b(f"{me} {endpoint}".encode(), digest_size=8).digest()


def advise_on_full(is_tracker: bool) -> str:
    """Return what to do about a node that has no room for more volunteers."""
    if is_tracker:
        return "start further volunteers without --tracker: they get jobs from the peers that they link with"
    return (
        "add a member that accepts connections (zlb grid invite --role submitter, then zlb peer --listen "
        "'tcp://*:7401' there); volunteers move to it by themselves"
    )
