"""What only the owner of a grid can do, as the grid's key is on this machine: found it, invite, admit, revoke."""

import logging
import secrets
import time
from contextlib import suppress
from pathlib import Path

import zmq
from msgspec.structs import replace

from zlb.core import endpoints
from zlb.core.errors import ExitCode, ZlbError
from zlb.core.ids import Endpoint, NodeId
from zlb.core.limits import SECOND
from zlb.core.machine_names import NamedMachine, resolve_machine
from zlb.drivers.bus.bus import Bus
from zlb.drivers.bus.link_guard import Keys
from zlb.drivers.curve import new_curve_key, own_curve_key
from zlb.drivers.random_names import choose_machine_name
from zlb.drivers.system.host_name import read_host_name
from zlb.membership.added_hosts import AddedHost
from zlb.membership.addresses import list_all_endpoints, list_own_endpoints
from zlb.membership.catch_up import catch_up
from zlb.membership.grid_files import GRID_FILE, GRID_KEY_FILE, MEMBERS_FILE, GridRecord, change_record
from zlb.membership.grid_membership import GridMembership, find_grid, merge_revocation
from zlb.membership.host_routes import find_routes
from zlb.membership.keyed_call import call_peers
from zlb.membership.member_list import change_members, find_grid_key, read_members
from zlb.membership.signing_key import is_signed, own_key
from zlb.protocols.membership.admission import Admission, GridRole, fingerprint_of, read_payload
from zlb.protocols.membership.certificate_authority import CertificateAuthority, Member
from zlb.protocols.membership.distance import make_probe
from zlb.protocols.membership.invitation_text import InvitationText, read_invitation, write_invitation
from zlb.version import __version__
from zlb.wire.membership_messages import Credential, Invitation, JoinReply, JoinRequest, Revoked
from zlb.wire.messages import Welcome

log = logging.getLogger(__name__)

TELL_S = 3.0
"""How long peers have to confirm that they know who was removed."""
NOBODY_TOLD = (
    "no peer is reachable: other machines learn of the revocation when this one next connects to them"
)


def require_usable_endpoint(listen: Endpoint) -> None:
    """Raise `ZlbError` if a peer of a grid could not listen there, or no machine could join it."""
    if not endpoints.needs_key(listen):
        why = (
            f"no other machine can reach {listen}: use --listen 'tcp://*:7401', "
            "even if --advertise names an SSH tunnel or this machine"
        )
        raise ZlbError(why, ExitCode.USAGE)
    context: zmq.Context[zmq.Socket[bytes]] = zmq.Context()
    try:
        keys = Keys(new_curve_key(), Admission(bytes(32), is_signed))
        Bus(NodeId("probe"), context, listen, None, keys=keys).close()
    finally:
        context.destroy(0)


def create_grid(
    state_dir: Path, listen: Endpoint, advertise: Endpoint | None, name: str | None, is_open: bool
) -> GridMembership:
    """Found a grid whose key is on this machine, or return to the one that it has left. Its peer will use `listen`.

    Raise `ZlbError` (USAGE) if the machine is in a grid, or if an open grid would be closed.
    """
    if find_grid(state_dir) is not None:
        why = "this machine is in a grid already: use zlb grid invite to add machines, or zlb-peer to run its peer"
        raise ZlbError(why, ExitCode.USAGE)
    if (state_dir / GRID_KEY_FILE).exists():
        _check_openness(state_dir, is_open)
    key = own_key(state_dir, GRID_KEY_FILE)
    curve = own_curve_key(state_dir)
    signing = own_key(state_dir)
    name = name or choose_machine_name()
    owner = name, curve.public, signing.public, read_host_name()
    certificate = change_members(state_dir, lambda grid: grid.certify_owner(int(time.time()), *owner))
    record = GridRecord(key.public, name, is_open, certificate, listen=listen, advertise=advertise or "")
    merge_revocation(record, *read_members(state_dir).revoked.lists)
    change_record(state_dir / GRID_FILE, GridRecord, lambda _: record)
    return GridMembership(state_dir, record, curve)


def _check_openness(state_dir: Path, is_open: bool) -> None:
    """Each member has stored whether the grid is open when it joined, so the owner cannot change that for it."""
    former = read_members(state_dir).record
    if not former.members or former.is_open == is_open:
        return
    how_to_close = (
        f"delete {GRID_KEY_FILE} and {MEMBERS_FILE} in {state_dir} and create a new grid; "
        "on each member, run zlb grid leave and join with a new invitation"
    )
    if former.is_open:
        why = "this machine's grid is open, and its members would go on admitting guests"
        raise ZlbError(f"{why}. Pass --open to keep it. To close it, {how_to_close}", ExitCode.USAGE)
    if is_open:
        log.warning("members of the closed grid admit no guests until they leave and use a new invitation")
    else:
        log.warning("if this grid was open, its members still admit guests. To close it, %s", how_to_close)


def invite(grid: GridMembership, role: GridRole, uses: int, lasts_ns: int, is_own: bool = False) -> str:
    """Return an invitation for `uses` machines, good for `lasts_ns`. Raise `ZlbError` unless this is the owner."""
    expires_s = int(time.time()) + lasts_ns // SECOND
    signed = change_members(
        grid.state_dir,
        lambda authority: authority.invite(secrets.token_bytes(8), role, uses, expires_s, is_own),
    )
    addresses = [endpoints.shown(where).removeprefix("tcp://") for where in list_own_endpoints(grid.record)]
    record = grid.record
    return write_invitation(
        InvitationText(tuple(addresses), grid.curve.public, record.grid, record.is_open, signed)
    )


def admit_own(
    grid: GridMembership, curve: bytes, request: JoinRequest, least_role: GridRole = GridRole.SUBMITTER
) -> tuple[Member, JoinReply]:
    """Certify an own machine that the caller has authenticated, or renew its certificate. Raise `ZlbError`.

    The invitation is issued and used up in one step, so it never leaves this process.
    """
    now_s = int(time.time())

    def step(authority: CertificateAuthority) -> tuple[Member, JoinReply]:
        known = next((member for member in authority.members if member.curve == curve), None)
        # No CURVE handshake has proved this key, so only the signing key ties the request to a member.
        if not request.proof or (known is not None and known.signing != request.signing):
            raise ZlbError("its signing key is not the one that it has joined with", ExitCode.FAILED)
        if known is None:
            authority.release_name(request.name, request.host)
        reply = authority.admit(now_s, curve, request)
        needs_promotion = known is not None and (not known.is_own or known.role < least_role)
        if isinstance(reply, str) or needs_promotion:
            role = least_role if known is None else GridRole(max(known.role, least_role))
            invitation = authority.invite(secrets.token_bytes(8), role, 1, now_s + 1, is_own=True)
            reply = authority.admit(now_s, curve, replace(request, invitation=invitation))
        if isinstance(reply, str):
            raise ZlbError(f"the grid refused it: {reply}", ExitCode.FAILED)
        return next(member for member in authority.members if member.curve == curve), reply

    return change_members(grid.state_dir, step)


def identify_member(member: Member | AddedHost) -> NamedMachine:
    """Return the names by which a user may refer to it."""
    return NamedMachine(fingerprint_of(member.curve), member.name, member.host)


def list_members(grid: GridMembership) -> list[Member]:
    """Return all machines that were let in. Raise `ZlbError` unless this is the owner."""
    return read_members(grid.state_dir).members


def find_member_name(grid: GridMembership, text: str) -> str:
    """Return the name of the member that a user means; `text` if there is none. Raise `ZlbError` if it fits several.

    The names in the owner's list are unique, so they count before host names, which any member can claim.
    """
    others = [member for member in list_members(grid) if member.role != GridRole.OWNER]
    if any(member.name == text for member in others):
        return text
    current = [member for member in others if not member.is_revoked]
    for members in (current, others):
        found = resolve_machine(text, map(identify_member, members))
        if found is not None:
            return found.name
    return text


def withdraw(grid: GridMembership, text: str) -> bytes:
    """End the invitation with that text or hexadecimal id, and return the id. Raise `ZlbError` if there is none.

    The members store that too, in case this machine is restored from a backup.
    """
    issued = {one.id.hex(): one for one in read_members(grid.state_dir).record.invitations}
    invitation = issued.get(text.lower())
    with suppress(ValueError):
        signed = read_invitation(text).invitation
        invitation = read_payload(signed, Invitation, grid.record.grid, is_signed)
    if invitation is None:
        why = "that is neither a complete invitation of this grid nor an ID from zlb grid invitations"
        raise ZlbError(why, ExitCode.USAGE)
    identifier = invitation.id
    catch_up(grid)
    change_members(grid.state_dir, lambda authority: authority.withdraw(int(time.time()), identifier))
    _spread_revocations(grid)
    return identifier


def revoke(grid: GridMembership, *names: str) -> int:
    """Remove machines from the grid, and tell the peers. Return how many have confirmed that they cut them off."""

    def step(authority: CertificateAuthority) -> None:
        for name in names:
            if authority.revoke(int(time.time()), name) is None:
                raise ZlbError(f"no other machine is called {name}: see zlb grid members", ExitCode.USAGE)

    find_grid_key(grid.state_dir)
    catch_up(grid)  # so that the new list is complete
    change_members(grid.state_dir, step)
    return _spread_revocations(grid)


def _spread_revocations(grid: GridMembership) -> int:
    """Store the lists of the certificate authority, and send them to peers. Return how many have answered."""
    grid.unite_revocations()
    assert grid.record.certificate is not None, "the owner has one"
    probe = make_probe(grid.name_node(NodeId("revoke")), 0, 0)
    question = Credential(grid.record.certificate), *map(Revoked, grid.record.revocations), probe
    # The peer started last may listen on loopback without a key, beside the one that other machines reach.
    public = endpoints.with_key(endpoints.with_host(grid.record.listen, "127.0.0.1"), grid.curve.public)
    peers = {peer if endpoints.parse(peer).key else public for peer in grid.peers}
    told = call_peers(grid.curve, peers, question, (Welcome,), TELL_S)
    releases = {answer.software.release for answer in told.values() if isinstance(answer, Welcome)}
    for release in sorted(releases - {__version__}):
        text = "this machine's peer still runs zlb %s, and may refuse all new members until you restart it"
        log.warning(text, release)
    routes = find_routes(grid)
    hosts = routes.list_peers()
    if not told:  # without a peer here, one of another member has to spread it
        invited = [peer for peer in list_all_endpoints(grid.record) if peer not in hosts]
        told = call_peers(grid.curve, invited, question, (Welcome,), TELL_S)
    if hosts:  # they may not reach each other
        routes.find_open(hosts)
        told |= call_peers(grid.curve, hosts, question, (Welcome,), TELL_S, find_detour=routes.find_detour)
    return len(told)
