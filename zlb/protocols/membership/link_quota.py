"""Shares out the links of a peer or tracker, so that a large grid neither locks out its owner nor rests on one hub.

Without this, the first thousand volunteers would link with every reachable member and fill them all, and the next
HELLO would be refused whoever sent it.

```
 links:  0 ───────── 256 ───────────────── 1,024 ────────────────── 1,056 ──────────── 1,088
         anybody      volunteers that need   peers of submitters,     commands, programs
                      this link              trackers and the owner   and trackers
```

A member ranks the endpoints that it dials by a hash of them and its own id (rendezvous hashing), and calls a link
*spare* if it has a better one with a peer that can sublease. A crowded peer refuses spare links. So each volunteer ends
up at its best reachable member that has room, evenly and without any coordination, and moves on when that one fails.
"""

from __future__ import annotations

from hashlib import blake2b

from zlb.core.ids import Endpoint, NodeId
from zlb.core.limits import LINKS_RESERVED, SECOND
from zlb.protocols.membership.permissions import GridRole, Operation, Role, permits
from zlb.wire.messages import Hello

CROWDED_SHARE = 4
"""A peer is crowded when it has a quarter of its links. Smaller grids keep their redundant links."""
SMALL_GRID_LINKS = 32
"""A peer with more links does not mention trackers to its neighbours. Every volunteer would register there, and then
dial the coordinator of each job instead of working for the member that it is linked with."""
SPARE_RETRY_NS = 60 * SECOND
"""A spare link that was refused is tried again after this time, or as soon as another link is lost."""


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
