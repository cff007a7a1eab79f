"""This machine's place in a grid with keys: how it joins, and how every command finds the grid again."""

import logging
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING

from msgspec import Struct

from zlb.core import endpoints
from zlb.core.errors import ExitCode, ZlbError
from zlb.core.ids import Endpoint, NodeId
from zlb.core.limits import ADDRESSES_KEPT_MAX
from zlb.drivers.dns import list_own_addresses, resolve_now, show_own
from zlb.drivers.running_nodes import list_with_named, select_peers
from zlb.drivers.system.directories import default_state_dir
from zlb.drivers.system.durable_files import sync_folder
from zlb.drivers.system.host_name import read_host_name
from zlb.membership.grid_files import GRID_FILE, GRID_KEY_FILE, GridRecord, change_record, read_record
from zlb.protocols.membership.permissions import GridRole, Operation, permits, read_role

if TYPE_CHECKING:
    from zlb.drivers.bus.link_guard import Keys
    from zlb.drivers.curve import CurveKey
    from zlb.protocols.membership.invitation_text import InvitationText
    from zlb.wire.membership_messages import JoinRequest, Membership, SignedByGrid

log = logging.getLogger(__name__)
NO_GRID = "this machine is not in a grid: see zlb grid create and zlb grid join"
JOIN_S = 10.0
"""How long a machine that joins waits for an answer."""


class GridMembership(Struct, frozen=True):
    """What this machine keeps of its grid in `state_dir`, and its key there."""

    state_dir: Path
    record: GridRecord
    curve: CurveKey

    @property
    def id(self) -> str:
        """What tells this grid from others in the files of the state directory."""
        return self.record.grid.hex()

    @property
    def own_peer(self) -> Endpoint:
        """Where this machine's recorded peer listens; or, if that one has ended, another that still runs."""
        recorded = Endpoint(self.record.local)
        running = self._list_running_peers() if recorded else ()
        return recorded if recorded in running or not running else running[0]

    def _list_running_peers(self) -> tuple[Endpoint, ...]:
        return select_peers([node for node in list_with_named(self.state_dir) if node.grid == self.id])

    @property
    def peers(self) -> tuple[Endpoint, ...]:
        """Where the peers of this machine and of the owner listen."""
        return tuple(Endpoint(one) for one in (self.own_peer, *self.record.peers) if one)

    @property
    def job_peers(self) -> tuple[Endpoint, ...]:
        """Where jobs of this machine may run: all peers, or its own if it may not submit to the grid."""
        if permits(self.role, Operation.SUBMIT):
            return self.peers
        return (self.own_peer,) if self.record.local else ()

    @property
    def role(self) -> GridRole:
        """The role in this machine's certificate, even if that has expired."""
        member = self.read_membership()
        return GridRole.GUEST if member is None else read_role(member.role)

    @property
    def is_revoked(self) -> bool:
        """Whether this machine has learnt that the owner has removed it."""
        return self.make_keys().rules.is_revoked(self.curve.public)

    @property
    def is_owner(self) -> bool:
        """Whether the grid's key is here."""
        return (self.state_dir / GRID_KEY_FILE).exists()

    def read_membership(self) -> Membership | None:
        """Return what the grid has certified of this machine; None if that is nothing, or of another machine."""
        return self.read_certificate(self.record.certificate)

    def name_node(self, node: NodeId) -> NodeId:
        """Return the id that a node of this machine has in the grid."""
        from zlb.protocols.membership.admission import name_node

        return name_node(self.record.name, self.curve.public, node)

    def make_keys(self) -> Keys:
        """Return what a bus needs for links with keys."""
        from zlb.drivers.bus.link_guard import Keys
        from zlb.membership.signing_key import is_signed
        from zlb.protocols.membership.admission import Admission

        record = self.record
        rules = Admission(record.grid, is_signed, record.certificate, is_open=record.is_open)
        for revocation in record.revocations:
            rules.on_revoked(revocation)
        keys = Keys(self.curve, rules, self.list_host_keys(), on_revoked=self.save_revocation)
        if not self.is_owner:
            return keys
        from zlb.membership.member_list import admit

        return keys._replace(on_join=lambda key, request: admit(self.state_dir, key, request))

    def list_host_keys(self) -> dict[str, bytes]:
        """Return which key to expect at a host, for endpoints that name none."""
        known = reversed(self.record.peers + self.record.addresses)
        keys = {parts.host: parts.key for parts in map(endpoints.parse, known)}
        return keys | dict.fromkeys(list_own_addresses(), self.curve.public)

    def note_peer(self, listen: Endpoint) -> Endpoint:
        """Have the commands of this machine find the peer that listens there. Return how they dial it.

        While another peer has the public endpoint, this is an additional one, and nothing is recorded.
        """
        local = Endpoint(endpoints.with_host(listen, "127.0.0.1"))
        public = self.record.listen and endpoints.with_host(self.record.listen, "127.0.0.1")
        if public in (endpoints.shown(other) for other in self._list_running_peers() if other != local):
            return local

        def change(record: GridRecord) -> None:
            record.local = local
            if endpoints.needs_key(listen):  # the next peer is to be found at the same place
                record.listen = endpoints.shown(listen)

        if self.record.local != local:
            self.change(change)
        return local

    def save_revocation(self, revocation: SignedByGrid) -> None:
        """Store a list of revoked keys, where the other processes of this machine find it."""
        self.change(lambda record: merge_revocation(record, revocation))
        if self.is_owner:
            self.unite_revocations()

    def unite_revocations(self) -> None:
        """On the owner's machine: store one list with all that either of its files knows to be revoked."""
        from zlb.membership.member_list import change_members

        try:
            lists = change_members(self.state_dir, lambda authority: authority.revoked.lists)
        except ZlbError as error:
            log.warning("%s: some revocations may not take effect", error)
            return
        if lists != self.record.revocations:
            self.change(lambda record: merge_revocation(record, *lists))

    def make_request(self, invitation: SignedByGrid) -> JoinRequest:
        """Return the request for a certificate. For a renewal, `invitation` is the present one."""
        from zlb.membership.signing_key import own_key
        from zlb.wire.membership_messages import JoinRequest, describe_claim

        key = own_key(self.state_dir)
        proof = key.sign(describe_claim(self.curve.public))
        return JoinRequest(invitation, self.record.name, key.public, proof, read_host_name())

    def change(self, step: Callable[[GridRecord], None], must_save: bool = False) -> None:
        """Apply `step` to our record and to the file, which other processes change too.

        If the file cannot be written, log a warning, or with `must_save` raise `ZlbError`.
        """

        def change(found: GridRecord | None) -> GridRecord:
            if found is None or found.grid != self.record.grid:  # a running peer must not undo zlb grid leave
                raise ZlbError("this machine has left the grid", ExitCode.USAGE)
            step(found)
            return found

        step(self.record)
        try:
            change_record(self.state_dir / GRID_FILE, GridRecord, change)
        except ZlbError as error:
            if must_save:
                raise
            log.warning("%s: changes to the grid will be lost when this process exits", error)

    def read_certificate(self, signed: SignedByGrid | None) -> Membership | None:
        """Return the content of a certificate; None unless our grid has signed it for this machine."""
        from zlb.membership.signing_key import is_signed
        from zlb.protocols.membership.admission import read_payload
        from zlb.wire.membership_messages import Membership

        found = read_payload(signed, Membership, self.record.grid, is_signed) if signed is not None else None
        return found if found is not None and found.curve == self.curve.public else None


def merge_revocation(record: GridRecord, *lists: SignedByGrid | None) -> None:
    """Add lists of revoked keys to `record`, and drop the addresses of those keys."""
    from zlb.membership.signing_key import is_signed
    from zlb.protocols.membership.admission import read_revocations

    revoked = read_revocations((*record.revocations, *filter(None, lists)), record.grid, is_signed)
    if revoked.lists:
        record.revocation = revoked.lists[0]
        record.earlier_revocations = revoked.lists[1:]
        record.addresses = tuple(
            address for address in record.addresses if endpoints.parse(address).key not in revoked.curves
        )


def find_grid(state_dir: Path | None = None) -> GridMembership | None:
    """Return this machine's place in its grid, None if it is in no grid. Raise `ZlbError` if its files are damaged."""
    state_dir = state_dir or default_state_dir()
    record = read_record(state_dir / GRID_FILE, GridRecord)
    if record is None:
        return None
    from zlb.drivers.curve import own_curve_key

    return GridMembership(state_dir, record, own_curve_key(state_dir))


def require_grid(state_dir: Path) -> GridMembership:
    """Like `find_grid`, but raise `ZlbError` (USAGE) if this machine is in no grid."""
    grid = find_grid(state_dir)
    if grid is None:
        raise ZlbError(NO_GRID, ExitCode.USAGE)
    return grid


def name_own_address(state_dir: Path, listen: Endpoint) -> str:
    """Return NAME:PORT, by which other members reach a service of this machine; empty if they cannot.

    It is KEY@ADDRESS:PORT if DNS has the name elsewhere, as for a machine that shares another's home.
    """
    grid = None if endpoints.is_local(listen) else find_grid(state_dir)
    if grid is None:
        return ""
    named = f"{grid.record.name}:{endpoints.parse(listen).port}"
    where = resolve_now(Endpoint(f"tcp://{named}"))
    if where is None or endpoints.is_local(where) or endpoints.parse(where).host in list_own_addresses():
        return named
    return endpoints.with_key(show_own(listen), grid.curve.public).removeprefix("tcp://")


def join_grid(
    text: str, state_dir: Path, name: str | None = None, check_demotion: Callable[[], None] = lambda: None
) -> GridMembership:
    """Join the grid that the invitation `text` is for, and return our place in it.

    On a member, a new invitation replaces the certificate and the owner's address. One that was used here before
    changes nothing, and needs no network. Raise `ZlbError`: USAGE if the invitation is damaged, or this machine is in
    another grid; UNREACHABLE if nobody answers; FAILED if we are not let in. `check_demotion` is called before an
    invitation is used that gives a member fewer rights, and may raise.
    """
    from zlb.drivers.curve import own_curve_key
    from zlb.drivers.random_names import choose_machine_name
    from zlb.protocols.membership.certificate_authority import EXPIRED, REMOVED
    from zlb.protocols.membership.invitation_text import read_invitation

    try:
        invitation = read_invitation(text)
    except ValueError as error:
        raise ZlbError(str(error), ExitCode.USAGE) from None
    if not invitation.addresses:
        why = "this invitation has no address, because the inviting machine had no network: ask for a new one"
        raise ZlbError(why, ExitCode.USAGE)
    grid = find_grid(state_dir)
    if grid is None:
        record = GridRecord(invitation.grid, name or choose_machine_name(), invitation.is_open)
        grid = GridMembership(state_dir, record, own_curve_key(state_dir))
        _ask_to_join(grid, invitation)(record)
        change_record(state_dir / GRID_FILE, GridRecord, lambda _: record)
        return grid
    if grid.record.grid != invitation.grid:
        why = "this machine is in another grid: run zlb grid leave, or use another --state-dir"
        raise ZlbError(why, ExitCode.USAGE)
    if grid.role == GridRole.OWNER:
        _join_as_owner(grid, invitation)
    elif grid.is_revoked:
        raise ZlbError(REMOVED, ExitCode.FAILED)
    elif invitation.invitation.signature not in grid.record.invitations:
        former = grid.read_membership()
        if _is_demotion(former, invitation):
            check_demotion()
        grid.change(_ask_to_join(grid, invitation), must_save=True)
        _warn_of_lost_rights(former, grid)
    elif (member := grid.read_membership()) is not None and time.time() >= member.expires_s:
        raise ZlbError(f"this invitation was used before, and {EXPIRED}", ExitCode.FAILED)
    return grid


def _join_as_owner(grid: GridMembership, invitation: InvitationText) -> None:
    """A host that shares the owner's home directory has its keys already, and only has to learn where to dial."""
    inviter = invitation.endpoints
    if _is_inviting_host(grid, invitation):
        log.warning("this machine owns the grid, so the invitation was not used: it is for another machine")
        return

    def change(record: GridRecord) -> None:
        record.addresses = tuple(dict.fromkeys(inviter + record.addresses))[:ADDRESSES_KEPT_MAX]

    grid.change(change, must_save=True)
    log.warning(
        "this state directory owns the grid, so all hosts that use it are one member, and meet at %s. "
        "zlb grid add gives a host keys of its own",
        invitation.addresses[0],
    )


def _is_inviting_host(grid: GridMembership, invitation: InvitationText) -> bool:
    """An advertised address may be a router's or a tunnel's. The host name in the list of members decides then."""
    from zlb.membership.member_list import read_members

    own_addresses = list_own_addresses()
    if all(endpoints.parse(one).host in own_addresses for one in invitation.endpoints):
        return True
    if not (grid.record.advertise and grid.is_owner):
        return False
    members = read_members(grid.state_dir).members
    return any(member.curve == grid.curve.public and member.host == read_host_name() for member in members)


def _is_demotion(former: Membership | None, invitation: InvitationText) -> bool:
    from zlb.membership.signing_key import is_signed
    from zlb.protocols.membership.admission import read_payload
    from zlb.wire.membership_messages import Invitation

    offered = read_payload(invitation.invitation, Invitation, invitation.grid, is_signed)
    if former is None or offered is None:
        return False
    return offered.role < former.role or (former.is_own and not offered.is_own)


def _warn_of_lost_rights(former: Membership | None, grid: GridMembership) -> None:
    """Say what a member has lost by a new invitation, and what has not ended with it."""
    member = grid.read_membership()
    if former is None or member is None:
        return
    is_disowned = former.is_own and not member.is_own
    if is_disowned:
        log.warning(
            "this machine is no longer one of the owner's own, so peers with --trust-owner do not run its code "
            "unconfined; to undo that, join with an invitation from zlb grid invite --own"
        )
    if is_disowned or member.role < former.role:
        log.warning("a copy of its former certificate stays valid: only zlb grid revoke ends that")


def _ask_to_join(grid: GridMembership, invitation: InvitationText) -> Callable[[GridRecord], None]:
    """Present an invitation to the owner. Return the change that its answer makes to our record."""
    from zlb.membership.keyed_call import call_peers
    from zlb.protocols.membership.certificate_authority import REMOVED, WITHDRAWN
    from zlb.wire.membership_messages import JoinReply
    from zlb.wire.messages import ErrorReply

    request = grid.make_request(invitation.invitation)
    answers = call_peers(
        grid.curve, invitation.endpoints, [request], (JoinReply, ErrorReply), JOIN_S, is_one_enough=True
    )
    if not answers:
        where = " or ".join(invitation.addresses)
        advice = "is the peer there running, and its port open? See docs/reference/membership.md"
        why = f"nobody answers at {where}: {advice}"
        raise ZlbError(why, ExitCode.UNREACHABLE)
    endpoint, answer = next(iter(answers.items()))
    member = grid.read_certificate(answer.certificate) if isinstance(answer, JoinReply) else None
    if member is None:
        why = answer.detail if isinstance(answer, ErrorReply) else "its answer is not signed by the grid"
        if not invitation.is_open or why == REMOVED or grid.read_membership() is not None:
            raise ZlbError(f"the grid refused this machine: {why}", ExitCode.FAILED)
        if why == WITHDRAWN:  # that is how an open grid publishes an invitation for guests
            log.warning("this machine joins the open grid as a guest: it computes, but cannot submit jobs")
        else:
            log.warning("this machine is only a guest of the open grid, and cannot submit jobs: %s", why)

    def change(record: GridRecord) -> None:
        record.peers = (endpoint, *(other for other in invitation.endpoints if other != endpoint))
        record.invitations += (invitation.invitation.signature,)
        if member is not None and isinstance(answer, JoinReply):
            record.name, record.certificate = member.name, answer.certificate
            merge_revocation(record, answer.revocation)

    return change


def leave_grid(state_dir: Path) -> None:
    """Forget the grid. Its owner's key and list of members stay. Raise `ZlbError` if there is none."""
    with suppress(ZlbError):  # leaving is also the way out of a damaged grid file
        grid = find_grid(state_dir)
        if grid is not None and grid.is_owner:
            grid.unite_revocations()  # this also notes whether the grid is open
    path = state_dir / GRID_FILE
    try:
        path.unlink()
        sync_folder(state_dir)
    except FileNotFoundError:
        raise ZlbError(NO_GRID, ExitCode.USAGE) from None
    except OSError as error:
        raise ZlbError(f"{path}: {error.strerror}", ExitCode.USAGE) from None


def explain_no_lending(membership: GridMembership | None) -> str:
    """Return why this machine may not bring browsers into its grid; empty if it may."""
    if membership is None:
        return ""
    role = GridRole.OWNER if membership.is_owner else membership.role
    if not (membership.record.is_open or permits(role, Operation.ADMIT)):
        return "in a closed grid, only the owner can enable lending"
    return "" if permits(role, Operation.LEND) else "lending needs an invitation as submitter"
