"""Finds a member's certificate by its name, so that nobody has to copy a key.

CURVE needs the listener's key before it connects, and only the owner knows the members that have merely joined. So a
member asks the owner's peer, and keeps the answer in its grid file. The certificate is checked again at each use.
"""

import logging
import time
from collections.abc import Iterable
from functools import lru_cache
from pathlib import Path
from typing import NamedTuple

import msgspec

from zlb.core import endpoints, humanize
from zlb.core.errors import ZlbError
from zlb.core.ids import Endpoint
from zlb.core.message import Message
from zlb.membership.addresses import list_all_endpoints, list_owner_endpoints
from zlb.membership.catch_up import ANSWER_S, CONNECT_S, link_briefly
from zlb.membership.grid_files import MEMBERS_FILE
from zlb.membership.grid_membership import GridMembership, require_grid
from zlb.membership.keyed_call import call_peers
from zlb.membership.member_list import read_members
from zlb.membership.open_ports import is_any_listening
from zlb.membership.signing_key import is_signed
from zlb.protocols.membership.admission import read_payload, read_revocations
from zlb.protocols.membership.certificate_authority import CertificateAuthority
from zlb.protocols.membership.permissions import Operation, explain_denial
from zlb.wire.capabilities import explain_incompatibility
from zlb.wire.membership_messages import (
    Credential,
    GridName,
    Membership,
    NameReply,
    NameRequest,
    SignedByGrid,
)
from zlb.wire.messages import ErrorReply, Welcome

log = logging.getLogger(__name__)


class NameUnresolved(Exception):
    """The error raised when a name leads to no usable member. Its text says why."""


class NoSuchMember(NameUnresolved):
    """The error raised when it is certain that no member has the name."""


class NamedMember(NamedTuple):
    """A valid certificate, and the host at which its holder's peer was seen. That is empty if it has run none."""

    certificate: Membership
    host: str


def is_member_name(text: str) -> bool:
    """Return whether a member could be called that."""
    try:
        msgspec.convert(text, GridName)
    except msgspec.ValidationError:
        return False
    return True


def recall_name(grid: GridMembership, name: str) -> NamedMember | None:
    """Return what this machine remembers of a member, unless that is revoked or has expired."""
    reply = grid.record.names.get(name)
    if name == grid.record.name:
        reply = NameReply(grid.record.certificate)
    if reply is None:
        return None
    return _read_reply(grid, name, reply, [*list_all_endpoints(grid.record), reply.peer])


def remember_name(grid: GridMembership, name: str, reply: NameReply) -> None:
    if grid.record.names.get(name) != reply:
        grid.change(lambda record: record.names.update({name: reply}))


def read_certificate(grid: GridMembership, signed: SignedByGrid) -> Membership | None:
    """Return its content, unless it is forged, revoked or has expired."""
    member = read_payload(signed, Membership, grid.record.grid, is_signed)
    if member is None or time.time() >= member.expires_s:
        return None
    revoked = read_revocations(grid.record.revocations, grid.record.grid, is_signed)
    return None if revoked.has_machine(member.curve, member.signing) else member


def _read_reply(grid: GridMembership, name: str, reply: NameReply, peers: list[str]) -> NamedMember | None:
    """Return None unless it has a valid certificate for `name`. Of `peers`, the first with its key gives the host."""
    member = None if reply.certificate is None else read_certificate(grid, reply.certificate)
    if member is None or member.name != name:
        return None
    if member.curve == grid.curve.public:
        return NamedMember(member, "127.0.0.1")
    peer = _find_peer(member, peers)
    return NamedMember(member, endpoints.parse(peer).host if peer else "")


def _find_peer(member: Membership, peers: Iterable[str]) -> str:
    for peer in peers:
        try:
            if endpoints.parse(peer).key == member.curve:
                return peer
        except ValueError:  # a reply may name none
            continue
    return ""


class NameClient:
    """The asking side. Its methods block, and raise `NameUnresolved`."""

    def __init__(self) -> None:
        self._is_owner_capable = False
        """Whether its peer's release is supported. It logs each link, so we greet it once and then only ask."""

    def look_up(self, grid: GridMembership, name: str) -> NamedMember:
        """Ask the owner for a member, and remember the answer."""
        reply = answer_name(grid.state_dir, name) if grid.is_owner else self._ask(grid, name)
        if isinstance(reply, str):
            raise NameUnresolved(reply)
        member = _read_reply(grid, name, reply, [reply.peer, *list_all_endpoints(grid.record)])
        if member is None:
            raise NoSuchMember(
                f"the grid has no member called {name} (its owner sees them in zlb grid members)"
            )
        remember_name(grid, name, reply)
        return member

    def _ask(self, grid: GridMembership, name: str) -> NameReply:
        if why := explain_denial(grid.role, Operation.LOOK_UP):
            raise NameUnresolved(why)
        assert grid.record.certificate is not None, "it has a role"
        owner = list_owner_endpoints(grid.record)
        if not is_any_listening(owner, CONNECT_S):
            raise _explain_failure(owner, None)
        if not self._is_owner_capable:
            self._greet(grid, owner)
        question = Credential(grid.record.certificate), NameRequest(name)
        answers = call_peers(
            grid.curve, owner, question, (NameReply, ErrorReply), ANSWER_S, is_one_enough=True
        )
        reply = next(iter(answers.values()), None)
        if not isinstance(reply, NameReply):
            raise _explain_failure(owner, reply)
        return reply

    def _greet(self, grid: GridMembership, owner: list[Endpoint]) -> None:
        answers = link_briefly(grid, owner, [], (Welcome, ErrorReply), is_one_enough=True)
        welcome = next(iter(answers), None)
        if not isinstance(welcome, Welcome):
            raise _explain_failure(owner, welcome)
        if why := explain_incompatibility("this node", welcome.node, welcome.software):
            raise NameUnresolved(humanize.text(why))
        self._is_owner_capable = True


def _explain_failure(owner: list[Endpoint], answer: Message | None) -> NameUnresolved:
    if isinstance(answer, ErrorReply):
        return NameUnresolved(f"the owner's peer refuses to look it up: {humanize.text(answer.detail)}")
    where = " or ".join(map(endpoints.shown, owner)) or "any known address"
    return NameUnresolved(f"the owner's peer, which knows the members' names, does not answer at {where}")


def answer_name(state_dir: Path, name: str) -> NameReply | str:
    """On the owner's machine: return the answer to a NAME_REQUEST, or why there is none."""
    try:
        record = require_grid(state_dir).record
        file = (state_dir / MEMBERS_FILE).stat()
        authority = _read_members(
            state_dir, (file.st_ino, file.st_mtime_ns, file.st_size, record.revocations)
        )
    except (OSError, ZlbError) as error:
        log.warning("cannot look up the member %s: %s", name, error)
        return "the owner's list of members cannot be read"
    signed = authority.find_certificate(int(time.time()), name)
    if signed is None:
        return NameReply(None)
    member = msgspec.msgpack.decode(signed.payload, type=Membership)
    return NameReply(signed, _find_peer(member, record.addresses))


@lru_cache(1)
def _read_members(state_dir: Path, _version: object) -> CertificateAuthority:
    """A question must not cost the peer a reading of thousands of members."""
    return read_members(state_dir)
