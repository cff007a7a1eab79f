"""Messages by which machines join a grid with keys, and prove that they belong to it. The grid's key signs payloads."""

from typing import Annotated

from msgspec import Meta, Struct

from zlb.core.limits import GRID_NAME_MAX, HOST_NAME_MAX, REVOKED_EXTRAS_MAX, REVOKED_MAX
from zlb.core.message import Count, Message, Where

Public = Annotated[bytes, Meta(min_length=32, max_length=32)]
"""A public key, CURVE or Ed25519."""
GridName = Annotated[str, Meta(min_length=1, max_length=GRID_NAME_MAX, pattern=r"^[a-z0-9]+(-[a-z0-9]+)*\Z")]
"""The name of a machine for people: `brave-otter`."""
HostName = Annotated[str, Meta(max_length=HOST_NAME_MAX)]
"""What a machine calls itself. It may be any text, and proves nothing."""
InvitationId = Annotated[bytes, Meta(min_length=8, max_length=8)]
RoleNumber = Annotated[int, Meta(ge=0, le=255)]
PortNumber = Annotated[int, Meta(ge=1, le=65_535)]


class SignedByGrid(Struct, array_like=True, frozen=True, gc=False):
    """A payload and its Ed25519 signature by the grid's key."""

    payload: Annotated[bytes, Meta(max_length=40 * REVOKED_MAX)]
    signature: Annotated[bytes, Meta(min_length=64, max_length=64)]


class Invitation(Struct, array_like=True, frozen=True, gc=False):
    """Payload: up to `uses` machines may join with this role until `expires_s` (seconds since 1970)."""

    id: InvitationId
    role: RoleNumber
    uses: Count
    expires_s: Count
    is_own: bool = False
    """See `Membership.is_own`."""


class Membership(Struct, array_like=True, frozen=True, gc=False):
    """Payload: the machine with these keys is called `name`, and has that role until `expires_s`."""

    name: GridName
    role: RoleNumber
    curve: Public
    signing: Public
    expires_s: Count
    is_own: bool = False
    """Whether the owner has invited it as a machine of its own. Peers with --trust-owner run its code unconfined."""
    invitations: tuple[InvitationId, ...] = ()
    """Those that it has used. With them and `joined_s`, an owner that was restored from a backup can list it again."""
    joined_s: Count = 0


class Revocation(Struct, array_like=True, frozen=True, gc=False):
    """Payload: these keys and invitations are void for good. See `protocols.membership.revocations`."""

    number: Count
    revoked: Annotated[tuple[Public, ...], Meta(max_length=REVOKED_MAX)]
    """CURVE keys."""
    signing_keys: Annotated[tuple[Public, ...], Meta(max_length=REVOKED_EXTRAS_MAX)] = ()
    invitations: Annotated[tuple[tuple[InvitationId, Count], ...], Meta(max_length=REVOKED_EXTRAS_MAX)] = ()
    """Each with the time at which it was withdrawn."""


class JoinRequest(Message, frozen=True):
    """Asks for a certificate for the CURVE key of this connection.

    A member asks for renewal by sending its current certificate as `invitation`.
    """

    invitation: SignedByGrid
    name: GridName
    signing: Public
    proof: Annotated[bytes, Meta(max_length=64)] = b""
    """The signature of `describe_claim` by `signing`."""
    host: HostName = ""


def describe_claim(curve: bytes) -> bytes:
    """Return what a machine signs to show that a signing key belongs with its CURVE key."""
    return b"zlb JoinRequest\0" + curve


class JoinReply(Message, frozen=True):
    """The certificate of a new member, and the list of revoked ones."""

    certificate: SignedByGrid
    revocation: SignedByGrid | None


class ReachRequest(Message, frozen=True):
    """Asks whether the receiver can connect to the sender's machine at `port`. Repeated until answered."""

    port: PortNumber


class ReachReply(Message, frozen=True):
    """Says whether the sender could connect to `port` of the receiver, whose address is `host`."""

    port: PortNumber
    host: Annotated[str, Meta(max_length=64)]
    is_reached: bool


class NameRequest(Message, frozen=True):
    """Asks the owner's peer for the member with exactly this name. Repeated until answered."""

    name: GridName


class NameReply(Message, frozen=True):
    """The certificate of that member; None if there is none, or it is revoked or has expired."""

    certificate: SignedByGrid | None
    peer: Where = ""
    """Where the member's peer was last seen to listen, if anywhere."""


class Credential(Message, frozen=True):
    """The certificate of the sender. It precedes HELLO and WELCOME on links with keys."""

    certificate: SignedByGrid


class Revoked(Message, frozen=True):
    """The list of removed machines. Each node passes it on to all neighbours when it is new there."""

    revocation: SignedByGrid
