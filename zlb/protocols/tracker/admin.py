"""Requests about a tracker itself: its state, its members, its leader. Encoded like `commands`.

`TrackerState` and `TrackerMember` travel by position to clients that may be of another release. So fields may only be
appended, with defaults.
"""

import msgspec
from msgspec import Struct

from zlb.core.message import Name, Where
from zlb.protocols.tracker.commands import TrackerCall

NOT_REACHED = "the tracker that is to be added does not answer there"
"""Why `Add` had no effect yet; the leader goes on calling it for a while."""


class AdminRequest(TrackerCall, frozen=True):
    """Base of all these requests."""


class Tell(AdminRequest, frozen=True):
    """Return the `TrackerState` of this tracker, which needs no other tracker for that."""


class Add(AdminRequest, frozen=True):
    """Add `node`, which listens at `endpoint`: first as a learner, and as a voter once it has the log."""

    node: Name
    endpoint: Where


class Remove(AdminRequest, frozen=True):
    """Remove the member `node`."""

    node: Name


class Transfer(AdminRequest, frozen=True):
    """Make `node` the leader."""

    node: Name


class Cut(AdminRequest, frozen=True):
    """Replace the log by a snapshot now."""


DECODER = msgspec.msgpack.Decoder(Tell | Add | Remove | Transfer | Cut)


class TrackerMember(Struct, frozen=True, array_like=True):
    """A member as another one sees it."""

    node: str
    endpoint: str
    votes: bool
    linked: bool
    """Whether there is a link with it now."""
    match: int
    """Entries it is known to hold; only the leader knows, others say 0."""


class TrackerState(Struct, frozen=True, array_like=True):
    """The state of a tracker."""

    node: str
    cluster: str
    role: str
    term: int
    leader: str
    members: tuple[TrackerMember, ...]
    first: int
    last: int
    committed: int
    snapshot: int
    """The last entry its snapshot stands for; 0 without one."""
    peers: int
    open_jobs: int
    jobs: int
    waiting: int
    """Asks it has not answered yet."""
    cluster_id: str = ""
    """Empty while it has no log."""
    why_no_leader: str = ""
    """Empty if there is a leader."""
    missing: tuple[str, ...] = ()
    """The peers that have recently left the roster."""


def unpack_state(payload: bytes) -> TrackerState:
    """Decode the answer to `Tell`."""
    return msgspec.msgpack.decode(payload, type=TrackerState)
