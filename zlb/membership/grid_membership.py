"""This machine's place in a grid with keys: how it joins, and how every command finds the grid again."""

from __future__ import annotations

import logging
from collections.abc import Callable
from pathlib import Path
from typing import TYPE_CHECKING

from msgspec import Struct

from zlb.core import endpoints
from zlb.core.errors import ExitCode, ZlbError
from zlb.core.ids import Endpoint, NodeId
from zlb.drivers.dns import list_own_addresses
from zlb.drivers.state_dir import default_state_dir
from zlb.membership.grid_files import GRID_FILE, GRID_KEY_FILE, GridRecord, change_record, read_record

if TYPE_CHECKING:
    from zlb.drivers.curve import CurveKey
    from zlb.drivers.link_guard import Keys
    from zlb.wire.membership_messages import Membership, SignedByGrid

log = logging.getLogger(__name__)
NO_GRID = "this machine is in no grid: see zlb grid create and zlb grid join"
JOIN_S = 10.0
"""How long a machine that joins waits for an answer."""


class GridMembership(Struct, frozen=True):
    """What this machine keeps of its grid in `state_dir`, and its key there."""

    state_dir: Path
    record: GridRecord
    curve: CurveKey

    @property
    def peers(self) -> tuple[Endpoint, ...]:
        """Where peers of the grid listen, that of this machine first."""
        return tuple(Endpoint(one) for one in (self.record.local, *self.record.peers) if one)

    @property
    def job_peers(self) -> tuple[Endpoint, ...]:
        """Where jobs of this machine may run: all peers, or its own if it may not submit to the grid."""
        from zlb.protocols.membership.admission import GridRole

        member = self.read_membership()
        if member is not None and member.role >= GridRole.SUBMITTER:
            return self.peers
        return (Endpoint(self.record.local),) if self.record.local else ()

    @property
    def is_owner(self) -> bool:
        """Whether the grid's key is here."""
        return (self.state_dir / GRID_KEY_FILE).exists()

    def read_membership(self) -> Membership | None:
        """Return what the grid has certified of this machine; None if that is nothing, or of another machine."""
        from zlb.membership.signing_key import is_signed
        from zlb.protocols.membership.admission import read_payload
        from zlb.wire.membership_messages import Membership

        signed = self.record.certificate
        found = read_payload(signed, Membership, self.record.grid, is_signed) if signed is not None else None
        return found if found is not None and found.curve == self.curve.public else None

    def name_node(self, node: NodeId) -> NodeId:
        """Return the id that a node of this machine has in the grid."""
        from zlb.protocols.membership.admission import name_node

        return name_node(self.record.name, self.curve.public, node)

    def make_keys(self) -> Keys:
        """Return what a bus needs for links with keys."""
        from zlb.drivers.link_guard import Keys
        from zlb.membership.signing_key import is_signed
        from zlb.protocols.membership.admission import Admission

        record = self.record
        rules = Admission(record.grid, is_signed, record.certificate, record.revocation, record.is_open)
        known = {parts.host: parts.key for parts in map(endpoints.parse, reversed(record.peers))}
        known |= dict.fromkeys(list_own_addresses(), self.curve.public)
        keys = Keys(self.curve, rules, known, on_revoked=self._save_revocation)
        if not self.is_owner:
            return keys
        from zlb.membership.member_list import admit

        return keys._replace(on_join=lambda key, request: admit(self.state_dir, key, request))

    def note_peer(self, listen: Endpoint) -> Endpoint:
        """Have the commands of this machine find the peer that listens there. Return how they dial it."""
        local = Endpoint(endpoints.with_host(listen, "127.0.0.1"))

        def change(record: GridRecord) -> None:
            record.local = local
            if endpoints.needs_key(listen):  # the next peer is to be found at the same place
                record.listen = endpoints.shown(listen)

        if self.record.local != local:
            self.change(change)
        return local

    def _save_revocation(self, revocation: SignedByGrid) -> None:
        self.change(lambda record: setattr(record, "revocation", revocation))

    def change(self, step: Callable[[GridRecord], None]) -> None:
        """Change what is kept, here and on disk. A disk that cannot be written is worth a warning."""

        def change(found: GridRecord | None) -> GridRecord:
            record = found or self.record
            step(record)
            return record

        step(self.record)
        try:
            change_record(self.state_dir / GRID_FILE, GridRecord, change)
        except ZlbError as error:
            log.warning("%s: what has changed in the grid is forgotten when this process ends", error)


def find_grid(state_dir: Path | None = None) -> GridMembership | None:
    """Return this machine's place in its grid, None if it is in no grid. Raise `ZlbError` if its files are damaged."""
    state_dir = state_dir or default_state_dir()
    record = read_record(state_dir / GRID_FILE, GridRecord)
    if record is None:
        return None
    from zlb.drivers.curve import own_curve_key

    return GridMembership(state_dir, record, own_curve_key(state_dir))


def join_grid(text: str, state_dir: Path, name: str | None = None) -> GridMembership:
    """Join the grid that the invitation `text` is for, and return our place in it.

    A machine that has joined already stays what it is. Raise `ZlbError`: USAGE if the invitation is damaged, or this
    machine is in another grid; UNREACHABLE if nobody answers; FAILED if we are not let in.
    """
    from zlb.drivers.curve import own_curve_key
    from zlb.drivers.random_names import draw_machine_name
    from zlb.membership.keyed_call import call_peers
    from zlb.membership.signing_key import is_signed, own_key
    from zlb.protocols.membership.admission import read_payload
    from zlb.protocols.membership.invitation_text import read_invitation
    from zlb.wire.membership_messages import JoinReply, JoinRequest, Membership
    from zlb.wire.messages import ErrorReply

    try:
        invitation = read_invitation(text)
    except ValueError as error:
        raise ZlbError(str(error), ExitCode.USAGE) from None
    known = find_grid(state_dir)
    if known is not None and known.record.grid != invitation.grid:
        why = "this machine is in another grid: leave that with zlb grid leave, or name another --state-dir"
        raise ZlbError(why, ExitCode.USAGE)
    if known is not None and known.record.certificate is not None:  # it may have moved since
        known.change(lambda record: setattr(record, "peers", invitation.endpoints))
        return known
    curve, signing = own_curve_key(state_dir), own_key(state_dir)
    request = JoinRequest(invitation.invitation, name or draw_machine_name(), signing.public)
    answers = call_peers(curve, invitation.endpoints, [request], (JoinReply, ErrorReply), JOIN_S)
    if not answers:
        where = " or ".join(invitation.addresses)
        why = f"nobody answers at {where}: is the peer there running, and its port open? See docs/guides/machines.md"
        raise ZlbError(why, ExitCode.UNREACHABLE)
    endpoint, answer = next(iter(answers.items()))
    certificate = member = revocation = None
    if isinstance(answer, JoinReply):
        certificate, revocation = answer.certificate, answer.revocation
        member = read_payload(certificate, Membership, invitation.grid, is_signed)
    if (member is None or member.curve != curve.public) and not invitation.is_open:
        why = answer.detail if isinstance(answer, ErrorReply) else "its answer is not signed by the grid"
        raise ZlbError(f"not let in: {why}", ExitCode.FAILED)
    record = GridRecord(
        grid=invitation.grid,
        name=request.name if member is None else member.name,
        is_open=invitation.is_open,
        certificate=certificate,
        revocation=revocation,
        peers=(endpoint, *(one for one in invitation.endpoints if one != endpoint)),
    )
    change_record(state_dir / GRID_FILE, GridRecord, lambda _: record)
    return GridMembership(state_dir, record, curve)


def leave_grid(state_dir: Path) -> None:
    """Forget the grid. Its owner's key and list of members stay. Raise `ZlbError` if there is none."""
    path = state_dir / GRID_FILE
    try:
        path.unlink()
    except FileNotFoundError:
        raise ZlbError(NO_GRID, ExitCode.USAGE) from None
    except OSError as error:
        raise ZlbError(f"{path}: {error.strerror}", ExitCode.USAGE) from None
