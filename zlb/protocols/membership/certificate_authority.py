"""The owner of a grid: invites machines, and issues, renews and revokes their certificates.

An expired member is not renewed, or forgotten machines would never lose access.
"""

from collections.abc import Collection, Iterable

from msgspec import Struct, field

from zlb.core.limits import GRID_NAME_MAX, MEMBERS_MAX, REVOKED_EXTRAS_MAX, REVOKED_MAX
from zlb.protocols.membership.admission import (
    GridRole,
    Sign,
    Verify,
    read_payload,
    read_revocations,
    sign_payload,
)
from zlb.wire.membership_messages import (
    Invitation,
    JoinReply,
    JoinRequest,
    Membership,
    Revocation,
    SignedByGrid,
    describe_claim,
)

MEMBERSHIP_S = 365 * 86_400
"""How long a certificate is valid. Forgotten machines lose access after a year."""
RENEWAL_S = MEMBERSHIP_S - 30 * 86_400
"""A certificate with less time left is renewed. That is early, so that one contact with the owner a year is enough."""
WARNING_S = 30 * 86_400
"""A member warns if its certificate has less time left and cannot be renewed."""
NOT_OURS = "this invitation was not issued by this machine"
EXPIRED = "the membership of this machine has expired: join with a new invitation from zlb grid invite"
WITHDRAWN = "this invitation is withdrawn: ask for another one"
REMOVED = (
    "this machine was removed from the grid. If its owner wants it back: run zlb grid leave, rename curve.key and "
    "key.pem in the state directory here, and join with a new invitation"
)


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
    is_own: bool = False
    """See `Membership.is_own`."""
    is_signing_proven: bool = False
    """Whether it has shown that it has the private half of `signing`. Otherwise that may be another member's key."""
    host: str = ""

    @property
    def invitations(self) -> tuple[bytes, ...]:
        """The ids of all invitations that the machine has used."""
        return (*self.former_invitations, self.invitation)


class MembersRecord(Struct):
    """What the owner has to remember. It is `members.json`: read `membership/grid_files.py` before adding a field."""

    members: list[Member] = field(default_factory=list)
    """All machines that were ever let in."""
    revocations: int = 0
    """The highest number of a list of revoked keys."""
    revocation_lists: tuple[SignedByGrid, ...] = ()
    invitations: list[Invitation] = field(default_factory=list)
    """Those that were recorded when they were issued. Unrecorded ones are valid too."""
    is_open: bool | None = None
    """Whether the grid admits guests, for when the owner has left it. None in older files."""


class CertificateAuthority:
    """The issuer of a grid's certificates. It changes `record`, which the caller has to save after each step.

    Call `merge` first, because the record may come from a backup that lacks revocations which the grid knows.
    """

    def __init__(self, grid: bytes, sign: Sign, verify: Verify, record: MembersRecord | None = None) -> None:
        self.grid = grid
        self._sign = sign
        self._verify = verify
        self.record = record or MembersRecord()
        self.members = self.record.members
        self.revoked = read_revocations(self.record.revocation_lists, grid, verify)

    # -- invitations

    def invite(
        self, identifier: bytes, role: GridRole, uses: int, expires_s: int, is_own: bool = False
    ) -> SignedByGrid:
        """Sign an invitation for `uses` machines. `identifier` are 8 random bytes."""
        invitation = Invitation(identifier, role, uses, expires_s, is_own)
        self.record.invitations.append(invitation)
        return sign_payload(invitation, self._sign)

    def count_uses(self, identifier: bytes) -> int:
        """Return how many machines have joined with an invitation."""
        return sum(identifier in member.invitations for member in self.members)

    def find_state(self, now_s: int, invitation: Invitation) -> str:
        """Return "open" if the invitation admits a further machine; else "withdrawn", "expired" or "used up"."""
        if invitation.id in self.revoked.invitations:
            return "withdrawn"
        if now_s >= invitation.expires_s:
            return "expired"
        return "used up" if self.count_uses(invitation.id) >= invitation.uses else "open"

    def withdraw(self, now_s: int, identifier: bytes) -> None:
        """End an invitation. The machines that have joined with it stay members."""
        self._publish(now_s, [identifier])

    # -- certificates

    def admit(self, now_s: int, curve: bytes, request: JoinRequest) -> JoinReply | str:
        """Return a certificate for the machine with the CURVE key `curve`, or why not. Repeating it is harmless.

        A member that presents its certificate in place of an invitation has it renewed.
        """
        if self.revoked.has_machine(curve, request.signing):
            return REMOVED
        if request.proof and not self._verify(request.signing, request.proof, describe_claim(curve)):
            return "the signature of this request is wrong"
        certificate = read_payload(request.invitation, Membership, self.grid, self._verify)
        if certificate is not None and certificate.curve == curve:
            self.recall(now_s, certificate)
        known = self._find_member(curve)
        if known is not None:
            if known.is_revoked:
                return REMOVED
            if certificate is not None:
                return self._renew(now_s, known, request)
        invitation = read_payload(request.invitation, Invitation, self.grid, self._verify)
        if invitation is None:
            return NOT_OURS
        if known is None:
            return self._admit_new(now_s, curve, request, invitation)
        return self._admit_again(now_s, known, request, invitation)

    def _admit_new(
        self, now_s: int, curve: bytes, request: JoinRequest, invitation: Invitation
    ) -> JoinReply | str:
        if why := self._explain_closed(now_s, invitation):
            return why
        if len(self.members) >= MEMBERS_MAX:
            return f"the grid has {MEMBERS_MAX} members already"
        return self._certify(self._enrol(now_s, request.name, curve, request, invitation))

    def _admit_again(
        self, now_s: int, known: Member, request: JoinRequest, invitation: Invitation
    ) -> JoinReply | str:
        """A further invitation replaces a member's role, except the owner's. A repeated one changes nothing."""
        is_repeated = invitation.id in known.invitations
        if is_repeated or known.role == GridRole.OWNER:
            if now_s >= known.expires_s:
                return EXPIRED
            return self._certify(known)
        if why := self._explain_closed(now_s, invitation):
            return why
        self.members.remove(known)
        member = self._enrol(now_s, known.name, known.curve, request, invitation)
        member.former_invitations = known.invitations
        return self._certify(member)

    def _explain_closed(self, now_s: int, invitation: Invitation) -> str:
        """Return why an invitation admits no further machine; empty if it does."""
        state = self.find_state(now_s, invitation)
        if state == "open":
            return ""
        if state == "withdrawn":
            return WITHDRAWN
        verb = "has" if state == "expired" else "is"
        return f"this invitation {verb} {state}: ask for another one"

    def _enrol(
        self, now_s: int, wanted_name: str, curve: bytes, request: JoinRequest, invitation: Invitation
    ) -> Member:
        name = self._find_free_name(wanted_name)
        role = min(invitation.role, GridRole.TRACKER)
        expires_s = now_s + MEMBERSHIP_S
        member = Member(name, role, curve, request.signing, now_s, expires_s, invitation.id)
        member.is_own = invitation.is_own
        member.is_signing_proven = bool(request.proof)
        member.host = request.host
        self.members.append(member)
        return member

    def _find_member(self, curve: bytes) -> Member | None:
        return next((member for member in self.members if member.curve == curve), None)

    def recall(self, now_s: int, certificate: Membership) -> None:
        """List the holder of a certificate that was issued after the backup that our record comes from.

        It may be listed with an earlier role, which its next renewal would bring back.
        """
        known = self._find_member(certificate.curve)
        *former, invitation = certificate.invitations or (b"",)
        if known is not None:
            is_newer = certificate.joined_s > known.joined_s and invitation not in known.invitations
            if known.is_revoked or not is_newer:
                return
            self.members.remove(known)
            former += [used for used in known.invitations if used not in certificate.invitations]
        keys = certificate.curve, certificate.signing
        joined_s = certificate.joined_s or certificate.expires_s - MEMBERSHIP_S
        name = self._find_free_name(certificate.name)
        member = Member(name, certificate.role, *keys, joined_s, certificate.expires_s, invitation)
        member.former_invitations = tuple(former)
        member.is_own = certificate.is_own
        if known is not None:
            member.host = known.host
            member.is_signing_proven = known.is_signing_proven and known.signing == member.signing
        self.members.append(member)
        self.merge(now_s, ())

    def _renew(self, now_s: int, member: Member, request: JoinRequest) -> JoinReply | str:
        """Extend a membership that has not expired. The role is the one on our list, not the one presented."""
        if now_s >= member.expires_s:
            return EXPIRED
        if member.expires_s - now_s < RENEWAL_S:
            member.expires_s = now_s + MEMBERSHIP_S
        if request.proof and request.signing == member.signing:
            member.is_signing_proven = True
        member.host = request.host or member.host
        return self._certify(member)

    def certify_owner(
        self, now_s: int, name: str, curve: bytes, signing: bytes, host: str = ""
    ) -> SignedByGrid:
        """Return the certificate of the machine that has the grid's key."""
        member = Member(name, GridRole.OWNER, curve, signing, now_s, now_s + 100 * MEMBERSHIP_S, host=host)
        self.members[:] = [other for other in self.members if other.curve != curve]  # it may have left before
        self.members.append(member)
        return self._certify(member).certificate

    def find_certificate(self, now_s: int, name: str) -> SignedByGrid | None:
        """Return the valid certificate of the member with exactly that name, if there is one."""
        for member in reversed(self.members):  # an owner that has replaced its keys is listed twice
            if member.name != name or member.is_revoked:
                continue
            if now_s < member.expires_s:
                return self._certify(member).certificate
        return None

    def _certify(self, member: Member) -> JoinReply:
        fields = member.name, member.role, member.curve, member.signing, member.expires_s, member.is_own
        certificate = Membership(*fields, tuple(filter(None, member.invitations)), member.joined_s)
        return JoinReply(sign_payload(certificate, self._sign), next(iter(self.revoked.lists), None))

    # -- revocations

    def revoke(self, now_s: int, name: str) -> SignedByGrid | None:
        """End the keys and invitations of the machine called `name`, and return the new list.

        Memberships with the same signing key end too. Return None if there is no such machine, or it is the owner's.
        """
        revocable = [member for member in self.members if member.role != GridRole.OWNER]
        named = [member for member in revocable if member.name == name]
        if not named:
            return None
        others = [member for member in self.members if member not in named]
        proven_by_others = {member.signing for member in others if member.is_signing_proven}
        keys = set()
        for member in named:
            # An unproven key may be that of another member, whom this must not remove.
            if member.is_signing_proven or member.signing not in proven_by_others:
                keys.add(member.signing)
        self._remove(now_s, [member for member in revocable if member in named or member.signing in keys])
        return self.revoked.lists[0]

    def release_name(self, name: str, host: str) -> None:
        """Rename a revoked member, so that its host can return under the same name with new keys."""
        for member in self.members:
            if member.is_revoked and (member.name, member.host) == (name, host):
                member.name = self._find_free_name(f"{name[: GRID_NAME_MAX - 8]}-old")

    def merge(self, now_s: int, lists: Iterable[SignedByGrid]) -> None:
        """Apply lists that the grid has brought back to us, and sign their union if there is no such list yet."""
        for signed in lists:
            self.revoked.add(signed)
        self._remove(now_s, list(filter(self._must_be_removed, self.members)))

    def _must_be_removed(self, member: Member) -> bool:
        if member.role == GridRole.OWNER or member.is_revoked:
            return False
        if self.revoked.has_machine(member.curve, member.signing):
            return True
        # It may have joined while a restored backup had made us forget that its invitation was withdrawn.
        withdrawn_s = self.revoked.invitations.get(member.invitation)
        return withdrawn_s is not None and member.joined_s > withdrawn_s

    def _remove(self, now_s: int, members: Collection[Member]) -> None:
        for member in members:
            member.is_revoked = True
        self._publish(now_s, [used for member in members for used in member.invitations if used])

    def find_revoked_user(self, identifier: bytes) -> Member | None:
        """Return a removed machine that knows an invitation which is not withdrawn.

        In older files those are still valid, and an upgrade must not end them by itself.
        """
        if identifier in self.revoked.invitations:
            return None
        return next((one for one in self.members if one.is_revoked and identifier in one.invitations), None)

    def _publish(self, now_s: int, withdrawn: Collection[bytes] = ()) -> None:
        """Sign lists until they cover all removed members and `withdrawn`, and the latest is as complete as can be."""
        removed = [member for member in self.members if member.is_revoked]
        # In older files, a removed machine may be back with its old signing key.
        in_use = {member.signing for member in self.members if not member.is_revoked}
        curves = [member.curve for member in removed]
        signing_keys = [member.signing for member in removed if member.signing not in in_use]
        at_s = max([now_s, *(member.joined_s for member in self.members)])  # the clock may have been set back
        known = self.revoked
        while True:
            chosen = _choose(known.invitations, list(withdrawn), REVOKED_EXTRAS_MAX)
            content = Revocation(
                max(known.number, self.record.revocations) + 1,
                _choose(known.curves, curves, REVOKED_MAX),
                _choose(known.signing_keys, signing_keys, REVOKED_EXTRAS_MAX),
                tuple((one, known.invitations.get(one, at_s)) for one in chosen),
            )
            if not self._is_needed(content):
                break
            known.add(sign_payload(content, self._sign))
        self.record.revocations = max(known.number, self.record.revocations)
        self.record.revocation_lists = known.lists

    def _is_needed(self, content: Revocation) -> bool:
        """Return whether a list has new entries, or would replace several lists."""
        known = self.revoked
        is_new = (
            any(key not in known.curves for key in content.revoked)
            or any(key not in known.signing_keys for key in content.signing_keys)
            or any(invitation not in known.invitations for invitation, _ in content.invitations)
        )
        if is_new:
            return True
        if not known.lists:
            return False
        latest = known.find_latest()
        if latest is None or _count_entries(latest) < _count_entries(content):
            return True
        return any(at_s > known.invitations[invitation] for invitation, at_s in latest.invitations)

    def _find_free_name(self, wanted: str) -> str:
        """Return `wanted`, followed by a number if a machine has that name already."""
        taken = {one.name for one in self.members}
        name = wanted
        number = 1
        while name in taken:
            number += 1
            name = f"{wanted[: GRID_NAME_MAX - 8]}-{number}"
        return name


def _choose(known: Collection[bytes], wanted: Iterable[bytes], count_max: int) -> tuple[bytes, ...]:
    """Return the entries for the next list. If not all fit, the known ones stay behind in earlier lists."""
    return tuple(dict.fromkeys((*known, *wanted)))[-count_max:]


def _count_entries(content: Revocation) -> int:
    return len(content.revoked) + len(content.signing_keys) + len(content.invitations)
