"""Messages between trackers, their clients and peers. Payloads are bytes here; `zlb.protocols.tracker` encodes them."""

from enum import IntEnum
from typing import Annotated

from msgspec import Meta, Struct

from zlb.core import limits
from zlb.core.message import AlwaysTrue, Count, Key, Message, Name, NodeOrNone, Where

Payload = Annotated[bytes, Meta(max_length=limits.MESSAGE_BYTES_MAX)]
Slots = Annotated[int, Meta(ge=0, le=1 << 16)]


class AskKind(IntEnum):
    """The kind of an ask."""

    COMMAND = 0
    """Put it into the log, and tell its result."""
    QUERY = 1
    """Tell what is true now."""
    STEERING = 2
    """About the cluster itself (`protocols.tracker.admin`)."""


class AskOutcome(IntEnum):
    """The outcome of an ask, see docs/protocol.md."""

    DONE = 0
    NOT_LEADER = 1
    UNKNOWN = 2
    TOO_LARGE = 3
    EXPIRED = 4
    STALE = 5
    MALFORMED = 6
    BUSY = 7
    IMPOSSIBLE = 8

    @property
    def final(self) -> bool:
        """Whether asking again is useless."""
        return self not in (AskOutcome.NOT_LEADER, AskOutcome.UNKNOWN, AskOutcome.BUSY)


class Ask(Struct, array_like=True, frozen=True, gc=False):
    """A command or question of a client, which numbers them."""

    number: Count
    kind: Annotated[int, Meta(ge=0, le=2)]
    payload: Payload


class TrackerRequest(Message, frozen=True):
    """A batch of one client's asks."""

    asks: Annotated[tuple[Ask, ...], Meta(max_length=limits.ASKS_PER_MESSAGE_MAX)]


class Reply(Struct, array_like=True, frozen=True, gc=False):
    """The outcome of the ask of that number."""

    number: Count
    outcome: Annotated[int, Meta(ge=0, le=8)]
    payload: Payload


class TrackerReply(Message, frozen=True):
    """A batch of answers to asks.

    `leader` leads, and listens at `where`; empty if unknown. `history` is the cluster's id.
    """

    leader: NodeOrNone
    where: Where
    replies: Annotated[tuple[Reply, ...], Meta(max_length=limits.ASKS_PER_MESSAGE_MAX)]
    history: NodeOrNone = ""
    trackers: Annotated[tuple[Where, ...], Meta(max_length=limits.REPLICAS_MAX)] = ()
    """The endpoints of all members, as in ROSTER."""


DeclinedJobs = Annotated[tuple[Key, ...], Meta(max_length=limits.DECLINED_JOBS_MAX)]
"""Open jobs that a peer does not coordinate, because it has another version of their kernel."""


class Heartbeat(Message, frozen=True):
    """A notice that a peer is alive, listens there, and knows the roster of that version."""

    incarnation: Count
    listen: Where
    slots: Slots
    version: Count
    declined: DeclinedJobs = ()


class HeartbeatAck(Message, frozen=True):
    """The answer to a heartbeat, with the version of the roster, and endpoints of some peers."""

    version: Count
    peers: Annotated[tuple[Where, ...], Meta(max_length=limits.PEERS_PER_ACK_MAX)] = ()


class Beat(Struct, array_like=True, frozen=True, gc=False):
    """The heartbeat of a peer, as passed on."""

    node: Name
    incarnation: Count
    listen: Where
    slots: Slots
    may_coordinate: bool = True
    """Whether its role allows that. The leader may have no link with it."""
    runs_puzzles: AlwaysTrue = True
    compares_versions: AlwaysTrue = True
    declined: DeclinedJobs = ()
    keeps_tasks_private: AlwaysTrue = True
    ranks: bool = False
    """Whether it has announced `Capability.RANKING`."""


class Heartbeats(Message, frozen=True):
    """A batch of heartbeats, passed on to the leader."""

    beats: Annotated[tuple[Beat, ...], Meta(max_length=limits.BEATS_PER_MESSAGE_MAX)]


class RosterJob(Struct, array_like=True, frozen=True, gc=False):
    """An open job and its coordinator; `node` is empty if there is none."""

    job: Key
    status: Key
    epoch: Count
    priority: Count
    node: NodeOrNone
    incarnation: Count
    listen: Where
    cancelling: bool = False


class Roster(Message, frozen=True):
    """The endpoints of trackers, and the open jobs with their coordinators. `history` is the cluster's id."""

    version: Count
    trackers: Annotated[tuple[Where, ...], Meta(max_length=limits.REPLICAS_MAX)]
    jobs: Annotated[tuple[RosterJob, ...], Meta(max_length=limits.OPEN_JOBS_MAX)]
    history: NodeOrNone = ""
    since: Count = 0
    """If it is not 0, `jobs` and `removed` are only the changes since that version."""
    removed: Annotated[tuple[Key, ...], Meta(max_length=limits.OPEN_JOBS_MAX)] = ()
