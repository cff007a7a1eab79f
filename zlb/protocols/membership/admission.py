"""Finds the role of a key in a grid, from certificates and the revocation list. `permissions` says what roles may do.

Both are signed with the grid's key, so any node can check them without asking the owner.
"""

import base64
import hashlib
from collections.abc import Callable, Iterable

import msgspec

from zlb.core.ids import LONE_TRACKER, NodeId
from zlb.core.limits import CERTIFICATES_KNOWN_MAX
from zlb.protocols.membership.permissions import GridRole as GridRole
from zlb.protocols.membership.permissions import Operation, permits, read_role
from zlb.protocols.membership.revocations import RevocationSet
from zlb.wire.membership_messages import Invitation, Membership, Revocation, SignedByGrid

Verify = Callable[[bytes, bytes, bytes], bool]
"""Whether the owner of a public key has made this signature of this data."""
Sign = Callable[[bytes], bytes]

FINGERPRINT_BYTES = 10
"""80 bits: nobody finds a second key for them."""


def fingerprint_of(key: bytes) -> str:
    """Return 16 characters that identify a public key."""
    return base64.b32encode(hashlib.sha256(key).digest()[:FINGERPRINT_BYTES]).decode().lower()


def name_node(machine: str, key: bytes, node: str) -> NodeId:
    """Return the id of `node` on the machine of that name, which has that CURVE key."""
    return NodeId(f"{machine}.{fingerprint_of(key)}.{node}")


def is_of_key(node: str, key: bytes) -> bool:
    """Return whether a node of that id belongs to the machine with that CURVE key."""
    return node.split(".")[1:-1] == [fingerprint_of(key)]


def sign_payload[Payload: (Invitation, Membership, Revocation)](payload: Payload, sign: Sign) -> SignedByGrid:
    """Sign an invitation, a membership or a revocation with the grid's key."""
    packed = msgspec.msgpack.encode(payload)
    return SignedByGrid(packed, sign(_purpose(type(payload)) + packed))


def read_payload[Payload: (Invitation, Membership, Revocation)](
    signed: SignedByGrid, kind: type[Payload], grid: bytes, verify: Verify
) -> Payload | None:
    """Return what the grid has signed; None if the signature is wrong, or the payload is of another kind."""
    if not verify(grid, signed.signature, _purpose(kind) + signed.payload):
        return None
    try:
        return msgspec.msgpack.decode(signed.payload, type=kind)
    except msgspec.MsgspecError, UnicodeDecodeError:
        return None


def read_revocations(lists: Iterable[SignedByGrid], grid: bytes, verify: Verify) -> RevocationSet:
    """Return the union of those lists that the grid has signed."""
    return RevocationSet(lambda signed: read_payload(signed, Revocation, grid, verify), lists)


def _purpose[Payload: (Invitation, Membership, Revocation)](kind: type[Payload]) -> bytes:
    """Return what is signed before the payload, so that a signature is valid for one kind only."""
    return f"zlb {kind.__name__}\0".encode()


class Admission:
    """Knows the members of the grid with the public key `grid`, and their roles.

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
        self._verify = verify
        self._revoked = read_revocations([revocation] if revocation else [], grid, verify)
        self._members: dict[bytes, tuple[SignedByGrid, Membership]] = {}

    @property
    def revocations(self) -> tuple[SignedByGrid, ...]:
        """The lists of revoked keys that are to be passed on."""
        return self._revoked.lists

    def is_revoked(self, key: bytes) -> bool:
        """Return whether the machine with that CURVE key was removed from the grid."""
        member = self.find_member(key)
        return key in self._revoked.curves or (member is not None and self.is_signer_revoked(member.signing))

    def is_void(self, certificate: SignedByGrid) -> bool:
        """Return whether the grid has issued that certificate, and has revoked it."""
        member = read_payload(certificate, Membership, self.grid, self._verify)
        return member is not None and self._revoked.has_machine(member.curve, member.signing)

    def is_signer_revoked(self, signing: bytes) -> bool:
        """Return whether the machine with that Ed25519 key was removed, so that nothing it has signed counts."""
        return signing in self._revoked.signing_keys

    def is_owners_signer(self, signing: bytes, now_s: int) -> bool:
        """Return whether a certificate that we have seen gives that Ed25519 key to one of the owner's own machines."""
        keys = (key for key, (_, member) in self._members.items() if member.signing == signing)
        return any(self.is_owners_machine(key, now_s) for key in keys)

    def is_owners_machine(self, key: bytes, now_s: int) -> bool:
        """Return whether the machine with that CURVE key has a valid certificate as one of the owner's own."""
        member = self.find_member(key)
        if member is None or self.find_role(key, now_s) <= GridRole.GUEST:
            return False
        return member.is_own or member.role == GridRole.OWNER

    def find_role(self, key: bytes, now_s: int) -> GridRole:
        """Return the role of the machine with that CURVE key."""
        if self.is_revoked(key):
            return GridRole.STRANGER
        member = self.find_member(key)
        if member is not None and now_s < member.expires_s:
            return read_role(member.role)
        return GridRole.GUEST if self.is_open else GridRole.STRANGER

    def find_member(self, key: bytes) -> Membership | None:
        """Return the certificate that the machine with that CURVE key has shown, even if it is no longer valid."""
        return self._members[key][1] if key in self._members else None

    def find_expiry_s(self, key: bytes) -> int:
        """Return when the certificate of that CURVE key expires; 0 if none is known."""
        return self._members[key][1].expires_s if key in self._members else 0

    def on_credential(self, key: bytes, certificate: SignedByGrid) -> bool:
        """Take in the certificate of the machine with that CURVE key. Return whether it replaces another.

        Invalid ones are ignored, and so is one that was superseded, which an older process there may still show.
        """
        known = self._members.pop(key, None)
        if known is not None:
            self._members[key] = known  # The least recently shown are forgotten first.
            if known[0] == certificate:
                return False
        member = read_payload(certificate, Membership, self.grid, self._verify)
        if member is None or member.curve != key or member.expires_s < self.find_expiry_s(key):
            return False
        self._members[key] = certificate, member
        if len(self._members) > CERTIFICATES_KNOWN_MAX:
            del self._members[next(iter(self._members))]
        return known is not None

    def introduce(self, certificate: SignedByGrid) -> None:
        """Take in the certificate of an absent machine. One that it has shown itself is never replaced this way."""
        member = read_payload(certificate, Membership, self.grid, self._verify)
        if member is not None and member.curve not in self._members:
            self.on_credential(member.curve, certificate)

    def on_revoked(self, revocation: SignedByGrid) -> bool:
        """Take in a list of revoked keys. Return whether it is new, and has to be passed on."""
        return self._revoked.add(revocation)

    def may_use_name(self, key: bytes, node: str) -> bool:
        """Return whether the machine may use that node id. A tracker has its machine's name, or the default."""
        member = self.find_member(key)
        if is_of_key(node, key):
            return True
        if member is None or not permits(member.role, Operation.REPLICATE):
            return False
        return node in (member.name, LONE_TRACKER)
