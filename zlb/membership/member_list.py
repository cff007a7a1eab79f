"""The owner's `members.json`: the durable state of the grid's certificate authority."""

import logging
import time
from collections.abc import Callable
from pathlib import Path

from zlb.core.errors import ExitCode, ZlbError
from zlb.membership.grid_files import (
    GRID_FILE,
    GRID_KEY_FILE,
    MEMBERS_FILE,
    GridRecord,
    change_record,
    read_record,
)
from zlb.membership.signing_key import Key, is_signed, known_key
from zlb.protocols.membership.admission import read_payload
from zlb.protocols.membership.certificate_authority import NOT_OURS, CertificateAuthority, MembersRecord
from zlb.wire.membership_messages import Invitation, JoinReply, JoinRequest, Membership

log = logging.getLogger(__name__)

_listed: dict[Path, dict[bytes, int]] = {}
"""When each CURVE key joined, as this process last saw it in each list of members, so that a greeting reads no file."""


def admit(state_dir: Path, curve: bytes, request: JoinRequest) -> JoinReply | str:
    """Answer the machine with that CURVE key, which asks to be let in or to have its certificate renewed."""
    grid = known_key(state_dir, GRID_KEY_FILE)
    if grid is None:
        return NOT_OURS
    invitation = read_payload(request.invitation, Invitation, grid.public, is_signed)
    if not (invitation or read_payload(request.invitation, Membership, grid.public, is_signed)):
        return NOT_OURS  # found out before the disk is touched

    def step(authority: CertificateAuthority) -> JoinReply | str:
        reply = authority.admit(int(time.time()), curve, request)
        revoked = authority.find_revoked_user(invitation.id) if invitation else None
        if revoked and isinstance(reply, JoinReply):
            text = "%s has joined with an invitation that the revoked machine %s knows: zlb grid revoke %s ends it"
            log.warning(text, request.name, revoked.name, revoked.name)
        return reply

    try:
        return change_members(state_dir, step)
    except ZlbError as error:
        log.warning("%s was refused: %s", request.name, error)
        return "the owner's machine cannot save its list of members: see its peer's log"


def find_grid_key(state_dir: Path) -> Key:
    """Return the grid's key. Raise `ZlbError` unless this is the owner."""
    key = known_key(state_dir, GRID_KEY_FILE)
    if key is None:
        why = "only the machine that created the grid can do that, because it has the grid's key"
        raise ZlbError(why, ExitCode.USAGE)
    return key


def read_members(state_dir: Path) -> CertificateAuthority:
    """Return the certificate authority, only to look at. Raise `ZlbError` unless this is the owner."""
    return _open_authority(state_dir, read_record(state_dir / MEMBERS_FILE, MembersRecord))


def change_members[Result](state_dir: Path, step: Callable[[CertificateAuthority], Result]) -> Result:
    """Have the certificate authority take a step, and save what has become of it."""
    find_grid_key(state_dir)
    results: list[Result] = []

    def change(found: MembersRecord | None) -> MembersRecord:
        authority = _open_authority(state_dir, found)
        results.append(step(authority))
        _listed[state_dir] = _index_members(authority)
        return authority.record

    change_record(state_dir / MEMBERS_FILE, MembersRecord, change)
    return results[0]


def recall_member(state_dir: Path, certificate: Membership) -> bool:
    """List a member that has connected, if a restored backup lacks it or its present role. Return whether it did."""
    if state_dir not in _listed:
        _listed[state_dir] = _index_members(read_members(state_dir))
    if certificate.joined_s <= _listed[state_dir].get(certificate.curve, -1):
        return False
    change_members(state_dir, lambda authority: authority.recall(int(time.time()), certificate))
    return True


def _index_members(authority: CertificateAuthority) -> dict[bytes, int]:
    return {member.curve: member.joined_s for member in authority.members}


def _open_authority(state_dir: Path, record: MembersRecord | None) -> CertificateAuthority:
    """The grid file has the revocations that this machine has heard of, also those that it had forgotten."""
    key = find_grid_key(state_dir)
    authority = CertificateAuthority(key.public, key.sign, is_signed, record)
    grid = read_record(state_dir / GRID_FILE, GridRecord)
    authority.merge(int(time.time()), grid.revocations if grid else ())
    if grid is not None and grid.grid == key.public:
        authority.record.is_open = grid.is_open
    return authority
