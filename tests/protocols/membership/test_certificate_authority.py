"""The owner of a grid: who gets in with which invitation, under which name, and who is removed."""

import pytest

from zlb.membership.signing_key import is_signed, own_key
from zlb.protocols.membership.admission import Admission, GridRole, read_payload
from zlb.protocols.membership.certificate_authority import MEMBERSHIP_S, CertificateAuthority
from zlb.protocols.membership.invitation_text import InvitationText, read_invitation, write_invitation
from zlb.wire.membership_messages import JoinReply, JoinRequest, Membership, SignedByGrid

NOW, DAY = 1_800_000_000, 86_400
A, B = b"a" * 32, b"b" * 32


@pytest.fixture(scope="module")
def key(tmp_path_factory: pytest.TempPathFactory):
    return own_key(tmp_path_factory.mktemp("keys"))


@pytest.fixture
def authority(key) -> CertificateAuthority:
    return CertificateAuthority(key.public, key.sign, is_signed)


def ask(invitation: SignedByGrid, name: str = "brave-otter", signing: bytes = bytes(32)) -> JoinRequest:
    return JoinRequest(invitation, name, signing)


def member(authority: CertificateAuthority, reply: JoinReply | str) -> Membership:
    assert isinstance(reply, JoinReply), reply
    found = read_payload(reply.certificate, Membership, authority.grid, is_signed)
    assert found is not None
    return found


def test_an_invitation_lets_in_as_many_machines_as_it_says(authority: CertificateAuthority) -> None:
    invitation = authority.invite(b"12345678", GridRole.SUBMITTER, 1, NOW + DAY)
    reply = authority.admit(NOW, A, ask(invitation))
    assert member(authority, reply) == Membership(
        "brave-otter", GridRole.SUBMITTER, A, bytes(32), NOW + MEMBERSHIP_S, False, (b"12345678",), NOW
    )
    assert authority.admit(NOW + 9 * DAY, A, ask(invitation)) == reply, "the first answer may have been lost"
    assert "used up" in str(authority.admit(NOW, B, ask(invitation)))


def test_an_invitation_expires(authority: CertificateAuthority) -> None:
    invitation = authority.invite(b"12345678", GridRole.WORKER, 9, NOW + DAY)
    assert "expired" in str(authority.admit(NOW + DAY, A, ask(invitation)))


def test_nobody_else_can_invite(authority: CertificateAuthority, tmp_path) -> None:
    stranger = own_key(tmp_path)
    other = CertificateAuthority(stranger.public, stranger.sign, is_signed)
    forged = other.invite(b"12345678", GridRole.TRACKER, 9, NOW + DAY)
    assert "not issued by this machine" in str(authority.admit(NOW, A, ask(forged)))


def test_no_invitation_makes_an_owner(authority: CertificateAuthority) -> None:
    invitation = authority.invite(b"12345678", GridRole.OWNER, 1, NOW + DAY)
    assert member(authority, authority.admit(NOW, A, ask(invitation))).role == GridRole.TRACKER


def test_names_are_given_once(authority: CertificateAuthority) -> None:
    invitation = authority.invite(b"12345678", GridRole.WORKER, 3, NOW + DAY)
    names = [member(authority, authority.admit(NOW, key, ask(invitation))).name for key in (A, B, b"c" * 32)]
    assert names == ["brave-otter", "brave-otter-2", "brave-otter-3"]


def test_another_invitation_changes_the_role_and_keeps_the_name(authority: CertificateAuthority) -> None:
    for role, identifier in ((GridRole.WORKER, b"1" * 8), (GridRole.SUBMITTER, b"2" * 8)):
        invitation = authority.invite(identifier, role, 1, NOW + DAY)
        found = member(authority, authority.admit(NOW, A, ask(invitation, "heron")))
        assert (found.name, found.role) == ("heron", role)
    assert len(authority.members) == 1


def test_who_is_revoked_is_out_everywhere_and_cannot_join_again(authority: CertificateAuthority) -> None:
    invitation = authority.invite(b"12345678", GridRole.WORKER, 3, NOW + DAY)
    certificates = [authority.admit(NOW, key, ask(invitation, signing=key.upper())) for key in (A, B)]
    revocation = authority.revoke(NOW, "brave-otter")
    assert revocation is not None
    rules = Admission(authority.grid, is_signed)
    for key, reply in zip((A, B), certificates, strict=True):
        assert isinstance(reply, JoinReply)
        rules.on_credential(key, reply.certificate)
    assert [rules.find_role(key, NOW) for key in (A, B)] == [GridRole.WORKER, GridRole.WORKER]
    assert rules.on_revoked(revocation) and not rules.on_revoked(revocation)
    assert [rules.find_role(key, NOW) for key in (A, B)] == [GridRole.STRANGER, GridRole.WORKER]
    assert "removed" in str(authority.admit(NOW, A, ask(invitation)))
    assert authority.revoke(NOW, "nobody") is None


def test_the_owner_cannot_lock_itself_out(authority: CertificateAuthority) -> None:
    authority.certify_owner(NOW, "otter", A, bytes(32))
    assert authority.revoke(NOW, "otter") is None


def test_certificates_expire(authority: CertificateAuthority) -> None:
    invitation = authority.invite(b"12345678", GridRole.WORKER, 1, NOW + DAY)
    reply = authority.admit(NOW, A, ask(invitation))
    assert isinstance(reply, JoinReply)
    rules = Admission(authority.grid, is_signed)
    rules.on_credential(A, reply.certificate)
    rules.on_credential(B, reply.certificate)
    assert rules.find_role(A, NOW + MEMBERSHIP_S - 1) == GridRole.WORKER
    assert rules.find_role(A, NOW + MEMBERSHIP_S) == GridRole.STRANGER
    assert rules.find_role(B, NOW) == GridRole.STRANGER, "it is another machine's"


def test_an_older_list_of_revoked_machines_does_not_bring_them_back(authority: CertificateAuthority) -> None:
    invitation = authority.invite(b"12345678", GridRole.WORKER, 3, NOW + DAY)
    for key in (A, B):
        authority.admit(NOW, key, ask(invitation, signing=key.upper()))
    first, second = authority.revoke(NOW, "brave-otter"), authority.revoke(NOW, "brave-otter-2")
    assert first is not None and second is not None
    rules = Admission(authority.grid, is_signed, revocation=second)
    assert not rules.on_revoked(first) and rules.is_revoked(A) and rules.is_revoked(B)


@pytest.fixture
def text(authority: CertificateAuthority) -> InvitationText:
    invitation = authority.invite(b"12345678", GridRole.WORKER, 3, NOW + DAY)
    return InvitationText(("192.0.2.7:7401", "[2001:db8::7]:7401"), A, authority.grid, False, invitation)


def test_an_invitation_travels_as_one_short_line(text: InvitationText) -> None:
    line = write_invitation(text)
    assert read_invitation(line) == text and len(line) < 350
    assert read_invitation(f" {line[:80]}\n  {line[80:]}\n") == text, "mail programs break lines"
    assert read_invitation(f"‘{line}’") == text, "and change quotes"


@pytest.mark.parametrize("name", ["Al", "Ann", "Anna", "Annie" * 1000], ids=len)
def test_an_invitation_is_found_in_a_quoted_mail(text: InvitationText, name: str) -> None:
    line = write_invitation(text)
    mail = f"Use the zlb1: line.\r\n> > {line[:72]}=\r\n> > {line[72:]}\r\n\r\nRegards, {name}"
    assert read_invitation(mail) == text


def test_a_damaged_invitation_is_refused(text: InvitationText) -> None:
    line = write_invitation(text)
    for damaged in (
        line[:-1],
        line[:90] + line[91:],
        line.replace(line[60], "Q" if line[60] != "Q" else "R"),
    ):
        with pytest.raises(ValueError, match="incomplete"):
            read_invitation(damaged)
    with pytest.raises(ValueError, match="made by a newer zlb"):
        read_invitation("zlb9:" + line[5:])
    for other in ("", "tcp://127.0.0.1:7001"):
        with pytest.raises(ValueError, match="must begin with zlb1:"):
            read_invitation(other)
