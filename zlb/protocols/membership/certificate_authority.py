"""The owner of a grid: invites machines, and issues, renews and revokes their certificates."""

from __future__ import annotations

from collections.abc import Iterable

from msgspec import Struct

from zlb.core.limits import GRID_NAME_MAX, MEMBERS_MAX, REVOKED_MAX
from zlb.protocols.membership.admission import GridRole, Sign, Verify, read_payload, sign_payload
from zlb.wire.membership_messages import (
    Invitation,
    JoinReply,
    JoinRequest,
    Membership,
    Revocation,
    SignedByGrid,
)

MEMBERSHIP_S = 365 * 86_400
"""How long a certificate is valid. Forgotten machines lose access after a year."""
RENEWAL_S = MEMBERSHIP_S - 30 * 86_400
"""A certificate with less time left is renewed. That is early, so that one contact with the owner a year is enough."""
WARNING_S = 30 * 86_400
"""A member warns if its certificate has less time left and cannot be renewed."""
NOT_OURS = "this invitation was not issued by this machine"
"""Owners before 0.3.0 also answer this to a request for renewal."""
EXPIRED = "the membership of this machine has expired: join with a new invitation from zlb grid invite"


class Member(Struct):
    """A machine of the grid, its invitation, and when it joined. Times are in seconds since 1970."""

    name: str
    role: int
    curve: bytes
    signing: bytes
    joined_s: int
    expires_s: int
    invitation: bytes = b""
    is_revoked: bool = False
    former_invitations: tuple[bytes, ...] = ()
    """They stay used up, and repeating one does not bring its role back."""

    @property
    def invitations(self) -> tuple[bytes, ...]:
        """The ids of all invitations that the machine has used."""
        return (*self.former_invitations, self.invitation)


class CertificateAuthority:
    """Keeps the `members` of a grid. The caller has to save them after each change.

    `revocations` is how many lists of revoked keys were signed so far.
    """

    def __init__(
        self, grid: bytes, sign: Sign, verify: Verify, members: Iterable[Member] = (), revocations: int = 0
    ) -> None:
        self.grid, self._sign, self._verify = grid, sign, verify
        self.members, self.revocations = list(members), revocations

    def invite(self, identifier: bytes, role: GridRole, uses: int, expires_s: int) -> SignedByGrid:
        """Sign an invitation for `uses` machines. `identifier` are 8 random bytes."""
        return sign_payload(Invitation(identifier, role, uses, expires_s), self._sign)

    def admit(self, now_s: int, curve: bytes, request: JoinRequest) -> JoinReply | str:
        """Return a certificate for the machine with the CURVE key `curve`, or why not. Repeating it is harmless.

        A member that presents its certificate in place of an invitation has it renewed.
        """
        known = next((member for member in self.members if member.curve == curve), None)
        if known is not None and known.is_revoked:
            return "this machine was removed from the grid"
        if known is not None and read_payload(request.invitation, Membership, self.grid, self._verify):
            return self._renew(now_s, known)
        invitation = read_payload(request.invitation, Invitation, self.grid, self._verify)
        if invitation is None:
            return NOT_OURS
        if known is not None and (invitation.id in known.invitations or known.role == GridRole.OWNER):
            return self._certify(known) if now_s < known.expires_s else EXPIRED
        if now_s >= invitation.expires_s:
            return "this invitation has expired: ask for another one"
        if sum(invitation.id in member.invitations for member in self.members) >= invitation.uses:
            return "this invitation is used up: ask for another one"
        if known is None and len(self.members) >= MEMBERS_MAX:
            return f"the grid has {MEMBERS_MAX} members already"
        if known is not None:  # it comes with another invitation: for another role, say
            self.members.remove(known)
        name = self._find_free_name(request.name if known is None else known.name)
        role, expires_s = min(invitation.role, GridRole.TRACKER), now_s + MEMBERSHIP_S
        member = Member(name, role, curve, request.signing, now_s, expires_s, invitation.id)
        member.former_invitations = () if known is None else known.invitations
        self.members.append(member)
        return self._certify(member)

    def _renew(self, now_s: int, member: Member) -> JoinReply | str:
        """Extend a membership that has not expired. The role is the one on our list, not the one presented."""
        if now_s >= member.expires_s:
            return EXPIRED
        if member.expires_s - now_s < RENEWAL_S:
            member.expires_s = now_s + MEMBERSHIP_S
        return self._certify(member)

    def certify_owner(self, now_s: int, name: str, curve: bytes, signing: bytes) -> SignedByGrid:
        """Return the certificate of the machine that has the grid's key."""
        member = Member(name, GridRole.OWNER, curve, signing, now_s, now_s + 100 * MEMBERSHIP_S)
        self.members.append(member)
        return self._certify(member).certificate

    def revoke(self, now_s: int, name: str) -> SignedByGrid | None:
        """Revoke the certificates of the machine called `name`. Return None if it has none, or is the owner's."""
        found = [one for one in self.members if one.name == name and one.role != GridRole.OWNER]
        if not found:
            return None
        for member in found:
            member.is_revoked = True
        self.revocations += 1
        return self.list_revoked(now_s)

    def list_revoked(self, now_s: int) -> SignedByGrid | None:
        """Return the signed list of removed machines; None if there are none."""
        if not self.revocations:
            return None
        revoked = [one.curve for one in self.members if one.is_revoked and now_s < one.expires_s]
        return sign_payload(Revocation(self.revocations, tuple(revoked[-REVOKED_MAX:])), self._sign)

    def _certify(self, member: Member) -> JoinReply:
        fields = member.name, member.role, member.curve, member.signing, member.expires_s
        return JoinReply(sign_payload(Membership(*fields), self._sign), self.list_revoked(member.joined_s))

    def _find_free_name(self, wanted: str) -> str:
        """Return `wanted`, followed by a number if a machine has that name already."""
        taken, name, number = {one.name for one in self.members}, wanted, 1
        while name in taken:
            number += 1
            name = f"{wanted[: GRID_NAME_MAX - 8]}-{number}"
        return name
