"""A client's records of its unfinished requests, and the lanes in which they wait for a replica."""

from collections import OrderedDict
from dataclasses import dataclass, field
from typing import NamedTuple

from zlb.core.ids import NodeId
from zlb.core.limits import MS
from zlb.core.timers import NEVER
from zlb.protocols.balancing.requests.replica_health import ReplicaHealth
from zlb.protocols.balancing.requests.replicas import Wanted
from zlb.protocols.balancing.requests.windows import Window


class Request(NamedTuple):
    """A request as the program has submitted it. `params` are its packed arguments, which are never empty."""

    id: int
    wanted: Wanted
    params: bytes
    timeout_ns: int = 0
    retries: int = 0
    queue_timeout_ns: int = 0
    submitted_at: int = 0
    """When the queue timeout, if any, has begun."""
    feeds: bytes = b""
    """See `SentRequest`."""


@dataclass(slots=True, eq=False)
class OpenRequest:
    """A request that has not ended."""

    request: Request
    lane: Lane
    retries_left: int
    since: int
    """When it last entered the backlog."""
    hops: int = 0
    attempt: tuple[NodeId, int] | None = None
    """The peer and the number of its attempt; None while it is in the backlog."""
    is_cancelled: bool = False
    start_by: int = NEVER
    """No attempt may start from then on."""
    loss: str = ""
    """Why its latest lost attempt, which may have run, has no result; empty if there was none."""


@dataclass(slots=True, eq=False)
class Lane:
    """The requests that want the same. They wait only for each other."""

    wanted: Wanted
    backlog: OrderedDict[int, OpenRequest] = field(default_factory=OrderedDict)
    health: ReplicaHealth = field(default_factory=ReplicaHealth)
    origins: dict[NodeId, str] = field(default_factory=dict)
    """The peers whose offers suit them, ready or not, and the function that each serves."""
    is_ambiguous: bool = False
    """Whether those are different functions. Then no peer gets a request."""
    replicas: dict[NodeId, Window] = field(default_factory=dict)
    """The peers that are ready for them."""
    window: Window = field(default_factory=Window)
    """The sum over `replicas`."""
    changes_seen: int = -1
    """While it has no requests: `RequestClient._changes` when it last had."""
    served_until: int = 0
    """When it last lost a replica."""
    sent: int = 0
    sent_bytes: int = 0
    """These two count the requests that have an attempt."""
    cost_ns: float = MS
    is_reported: bool = False
    """Whether the user has been told why the present backlog waits."""

    @property
    def has_room(self) -> bool:
        return self.sent < self.window.requests and self.sent_bytes < self.window.bytes

    def take_next(self, now: int) -> OpenRequest:
        """Remove the oldest request from the backlog, or the newest if the oldest has used half of its queue timeout.

        Under lasting overload, the oldest has no time left to reach a worker, so no request would ever be answered.
        """
        oldest = next(iter(self.backlog.values()))
        is_overloaded = 2 * (oldest.start_by - now) < oldest.request.queue_timeout_ns
        return self.backlog.popitem(last=is_overloaded)[1]
