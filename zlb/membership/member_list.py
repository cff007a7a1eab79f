"""The owner's `members.json`: the durable state of the grid's certificate authority."""

from __future__ import annotations

import logging
import time
from collections.abc import Callable
from pathlib import Path
from typing import TypeVar

from msgspec import Struct, field

from zlb.core.errors import ExitCode, ZlbError
from zlb.membership.grid_files import (
    GRID_KEY_FILE,
    MEMBERS_FILE,
    change_record,
)
from zlb.membership.signing_key import Key, is_signed, known_key
from zlb.protocols.membership.admission import read_payload
from zlb.protocols.membership.certificate_authority import NOT_OURS, CertificateAuthority, Member
from zlb.wire.membership_messages import Invitation, JoinReply, JoinRequest, Membership

log = logging.getLogger(__name__)
Result = TypeVar("Result")


class MembersRecord(Struct):
    """All machines that were ever let in, and how many lists of revoked ones were signed."""

    members: list[Member] = field(default_factory=list)
    revocations: int = 0


def admit(state_dir: Path, curve: bytes, request: JoinRequest) -> JoinReply | str:
    """Answer the machine with that CURVE key, which asks to be let in or to have its certificate renewed."""
    grid = known_key(state_dir, GRID_KEY_FILE)
    is_ours = grid is not None and (
        read_payload(request.invitation, Invitation, grid.public, is_signed)
        or read_payload(request.invitation, Membership, grid.public, is_signed)
    )
    if not is_ours:
        return NOT_OURS  # found out before the disk is touched
    try:
        return change_members(state_dir, lambda authority: authority.admit(int(time.time()), curve, request))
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


def change_members(state_dir: Path, step: Callable[[CertificateAuthority], Result]) -> Result:
    """Have the certificate authority take a step, and save what has become of it."""
    key = find_grid_key(state_dir)
    results: list[Result] = []

    def change(found: MembersRecord | None) -> MembersRecord:
        record = found or MembersRecord()
        authority = CertificateAuthority(key.public, key.sign, is_signed, record.members, record.revocations)
        results.append(step(authority))
        return MembersRecord(authority.members, authority.revocations)

    change_record(state_dir / MEMBERS_FILE, MembersRecord, change)
    return results[0]
