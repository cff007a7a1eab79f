"""Decides which messages a machine may send over links with keys, by its role in the grid. `NEEDS` lists the roles.

```
 key of the connection ──certificate, signed by the grid──► role ──NEEDS──► which messages are taken from it
```

In an open grid a stranger is a guest: it may search for jobs, and is checked like all others.
"""

from __future__ import annotations

import base64
import hashlib
from collections.abc import Callable
from enum import IntEnum
from typing import TypeVar

import msgspec

from zlb.core.ids import NodeId
from zlb.core.limits import CERTIFICATES_KNOWN_MAX
from zlb.core.message import Message
from zlb.wire import balancing_messages as b
from zlb.wire import feed_messages as feed
from zlb.wire import file_messages as f
from zlb.wire import function_messages as p
from zlb.wire import messages as m
from zlb.wire import raft_messages as r
from zlb.wire import tracker_messages as t
from zlb.wire.call_messages import CALL_MESSAGES
from zlb.wire.gateway_messages import GatewayLoad, ServerLoad
from zlb.wire.membership_messages import (
    Credential,
    Invitation,
    JoinReply,
    JoinRequest,
    Membership,
    ReachReply,
    ReachRequest,
    Revocation,
    Revoked,
    SignedByGrid,
)
from zlb.wire.mining_messages import PayoutClaim
from zlb.wire.status_messages import Forwarded, JobStatus, NodeStatus, StatusRequest
from zlb.wire.transport_messages import CircuitAck, CircuitData, CircuitOpen, Fragment, FragmentAck

Verify = Callable[[bytes, bytes, bytes], bool]
"""Whether the owner of a public key has made this signature of this data."""
Sign = Callable[[bytes], bytes]
Payload = TypeVar("Payload", Invitation, Membership, Revocation)

FINGERPRINT_BYTES = 10
"""80 bits: nobody finds a second key for them."""


class GridRole(IntEnum):
    """What a machine may do. Each role includes those before it."""

    STRANGER = 0
    """Ask to be let in."""
    GUEST = 1
    """Anyone, in an open grid: search for jobs, whose results are checked."""
    WORKER = 2
    """Compute whatever members ask for, and read files and feeds."""
    SUBMITTER = 3
    """Submit jobs, coordinate them and pass leases on; so its peers can coordinate for a tracker, too."""
    TRACKER = 4
    """Replicate the log, vote, administer."""
    OWNER = 5
    """Has the grid's key."""


NEEDS: dict[type[Message], GridRole] = {
    **dict.fromkeys((JoinRequest, JoinReply, Credential, Revoked, m.ErrorReply), GridRole.STRANGER),
    **dict.fromkeys(
        (
            *(m.Hello, m.Welcome, m.Goodbye, m.LoadUpdate, t.Heartbeat, m.TaskRequest, m.TaskReport),
            *(ReachRequest, ReachReply),
            NodeStatus,
            PayoutClaim,
            *(Fragment, FragmentAck),  # The reassembled message is checked again.
        ),
        GridRole.GUEST,
    ),
    **dict.fromkeys(
        (
            *(f.FileRequest, f.FileReply),
            *(CircuitOpen, CircuitData, CircuitAck),
            *(b.TasksMoved, b.TasksWanted, b.TasksDone, b.TasksDoneAck),
            *(feed.FeedFind, feed.FeedPoll, feed.FeedSubscribe),
            *(p.DataRequest, p.DataPiece, p.DataAsk, p.DataHeld),
        ),
        GridRole.WORKER,
    ),
    **dict.fromkeys(
        (
            *(m.JobAdvert, m.TaskTransfer, m.TaskAck, m.TaskCancel, m.TaskShrink, m.JobClosed),
            *(StatusRequest, JobStatus, Forwarded),
            # Who serves a feed could forge its values.
            *(feed.FeedServer, feed.FeedValue, feed.FeedUnchanged, feed.FeedReferral),
            *(feed.FeedSubscribed, feed.FeedPush, feed.FeedTable, GatewayLoad, ServerLoad),
            *(t.TrackerRequest, b.TasksMove, b.TasksCancel, p.FunctionsAsk),
            # Who runs functions sends pickles back, which can run any code where they are read.
            *(p.FunctionsAnswer, *CALL_MESSAGES),
        ),
        GridRole.SUBMITTER,
    ),
    **dict.fromkeys(
        (
            *(t.TrackerReply, t.HeartbeatAck, t.Heartbeats, t.Roster),
            *(r.RequestVote, r.RequestVoteReply, r.AppendEntries, r.AppendEntriesReply),
            *(r.InstallSnapshot, r.InstallSnapshotReply, r.TimeoutNow, r.ReadIndex, r.ReadIndexReply),
        ),
        GridRole.TRACKER,
    ),
}
"""The least role whose messages of that kind are taken: a line for each kind there is."""

SAID_BY = {role: frozenset(kind for kind, needed in NEEDS.items() if role >= needed) for role in GridRole}
"""The kinds of messages that are taken from each role."""


def fingerprint_of(key: bytes) -> str:
    """Return 16 characters that identify a public key."""
    return base64.b32encode(hashlib.sha256(key).digest()[:FINGERPRINT_BYTES]).decode().lower()


def name_node(machine: str, key: bytes, node: str) -> NodeId:
    """Return the id of `node` on the machine of that name, which has that CURVE key."""
    return NodeId(f"{machine}.{fingerprint_of(key)}.{node}")


def is_of_key(node: str, key: bytes) -> bool:
    """Return whether a node of that id belongs to the machine with that CURVE key."""
    return node.split(".")[1:-1] == [fingerprint_of(key)]


def sign_payload(payload: Payload, sign: Sign) -> SignedByGrid:
    """Sign an invitation, a membership or a revocation with the grid's key."""
    packed = msgspec.msgpack.encode(payload)
    return SignedByGrid(packed, sign(_purpose(type(payload)) + packed))


def read_payload(signed: SignedByGrid, kind: type[Payload], grid: bytes, verify: Verify) -> Payload | None:
    """Return what the grid has signed; None if the signature is wrong, or the payload is of another kind."""
    if not verify(grid, signed.signature, _purpose(kind) + signed.payload):
        return None
    try:
        return msgspec.msgpack.decode(signed.payload, type=kind)
    except (msgspec.MsgspecError, UnicodeDecodeError):
        return None


def _purpose(kind: type[Payload]) -> bytes:
    """Return what is signed before the payload, so that a signature is valid for one kind only."""
    return f"zlb {kind.__name__}\0".encode()


class Admission:
    """Knows the members of the grid with the public key `grid`, and which messages each may send.

    `certificate` is our own. Times are in seconds since 1970.
    """

    def __init__(
        self,
        grid: bytes,
        verify: Verify,
        certificate: SignedByGrid | None = None,
        revocation: SignedByGrid | None = None,
        is_open: bool = False,
    ) -> None:
        self.grid, self.certificate, self.is_open = grid, certificate, is_open
        self.revocation: SignedByGrid | None = None
        """The latest list of revoked keys, to be passed on."""
        self._verify = verify
        self._revocations, self._revoked = 0, frozenset[bytes]()
        """Number of the latest list, and the keys in it."""
        self._members: dict[bytes, tuple[SignedByGrid, Membership]] = {}
        if revocation is not None:
            self.on_revoked(revocation)

    def is_revoked(self, key: bytes) -> bool:
        """Return whether the machine with that CURVE key was removed from the grid."""
        return key in self._revoked

    def find_role(self, key: bytes, now_s: int) -> GridRole:
        """Return the role of the machine with that CURVE key."""
        if self.is_revoked(key):
            return GridRole.STRANGER
        _, member = self._members.get(key, (None, None))
        if member is not None and now_s < member.expires_s:
            return GridRole(min(member.role, GridRole.OWNER))
        return GridRole.GUEST if self.is_open else GridRole.STRANGER

    def find_node_role(self, node: str, now_s: int) -> GridRole:
        """Return the role of the machine that a node id belongs to."""
        return self.find_role(next((key for key in self._members if is_of_key(node, key)), b""), now_s)

    def on_credential(self, key: bytes, certificate: SignedByGrid) -> None:
        """Take in the certificate of the machine with that CURVE key. Invalid ones are ignored."""
        known = self._members.get(key)
        if known is not None and known[0] == certificate:
            return
        member = read_payload(certificate, Membership, self.grid, self._verify)
        if member is None or member.curve != key:
            return
        self._members.pop(key, None)
        self._members[key] = certificate, member
        if len(self._members) > CERTIFICATES_KNOWN_MAX:
            del self._members[next(iter(self._members))]

    def on_revoked(self, revocation: SignedByGrid) -> bool:
        """Take in a list of revoked keys. Return whether it is new, and has to be passed on."""
        if revocation == self.revocation:
            return False
        found = read_payload(revocation, Revocation, self.grid, self._verify)
        if found is None or found.number <= self._revocations:
            return False
        self._revocations, self._revoked, self.revocation = found.number, frozenset(found.revoked), revocation
        return True

    def list_allowed(self, key: bytes, now_s: int) -> frozenset[type[Message]]:
        """Return the kinds of messages that the machine with that CURVE key may send."""
        return SAID_BY[self.find_role(key, now_s)]

    def explain_denial(self, key: bytes, now_s: int, message: Message) -> str:
        """Return why the machine with that CURVE key may not send `message`; empty if it may."""
        role, needed = self.find_role(key, now_s), NEEDS[type(message)]
        if isinstance(message, m.Hello | m.Welcome) and role and not self._is_named_right(key, message.node):
            return f"{message.node} is the name of another machine"
        if role >= needed:
            return ""
        if self.is_revoked(key):
            return "this machine was removed from the grid"
        if role is GridRole.STRANGER:
            return "this machine is not a member of the grid, or its membership has expired: ask for an invitation"
        return f"a {role.name.lower()} may not do that: it needs an invitation as {needed.name.lower()}"

    def _is_named_right(self, key: bytes, node: str) -> bool:
        """Return whether the machine may use that node id. Trackers have the names that the grid gave them."""
        _, member = self._members.get(key, (None, None))
        return is_of_key(node, key) or (
            member is not None and member.role >= GridRole.TRACKER and node == member.name
        )
