"""An owner and its members without sockets, on a clock that the test moves."""

import time
from pathlib import Path

import pytest

from zlb.core.errors import ErrorCode
from zlb.core.limits import SECOND
from zlb.membership import catch_up, keyed_call, renewal
from zlb.membership.grid_membership import GridMembership, join_grid
from zlb.membership.grid_owner import create_grid, invite
from zlb.membership.member_list import admit, change_members
from zlb.protocols.membership.permissions import GridRole
from zlb.wire.membership_messages import SignedByGrid
from zlb.wire.messages import ErrorReply

DAY_S = 86_400


class OfflineGrid:
    """Questions to the owner go straight to its list of members, while it `is_up`."""

    def __init__(
        self, folder: Path, monkeypatch: pytest.MonkeyPatch, is_open: bool = False, address: str = "10.0.0.1"
    ) -> None:
        self.folder, self.is_up, self.asked = folder, True, 0
        self.now_s = float(int(time.time()))
        monkeypatch.setattr(time, "time", lambda: self.now_s)
        monkeypatch.setattr(keyed_call, "call_peers", self._call)
        monkeypatch.setattr(renewal, "call_peers", self._call)
        monkeypatch.setattr(catch_up, "find_listening", lambda *_, **__: [])
        self.owner = create_grid(folder / "owner", "tcp://*:7401", f"tcp://{address}:7401", "owner", is_open)

    def invite(self, role: GridRole = GridRole.SUBMITTER, is_own: bool = False) -> str:
        return invite(self.owner, role, 1, DAY_S * SECOND, is_own)

    def join(self, name: str, invitation: str = "") -> GridMembership:
        return join_grid(invitation or self.invite(), self.folder / name, name)

    def revoke(self, name: str) -> SignedByGrid:
        """Return the new list of revoked keys, which no grid file has yet."""
        return change_members(self.owner.state_dir, lambda owner: owner.revoke(int(self.now_s), name))

    def _call(self, curve, peers, question, *_, **__):
        self.asked += 1
        if not self.is_up:
            return {}
        answer = admit(self.owner.state_dir, curve.public, question[-1])
        return {peers[0]: ErrorReply(ErrorCode.DENIED, answer) if isinstance(answer, str) else answer}
