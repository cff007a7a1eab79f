"""Peers with --trust-owner run a detached job of one of the owner's machines while that is away."""

import os

from msgspec.structs import replace

from zlb.calls.host.function_owners import PYTHON, FunctionOwners
from zlb.jobs.control import sign_grant
from zlb.jobs.folder import JobFolder
from zlb.membership.grid_files import GRID_FILE, GridRecord, change_record
from zlb.membership.signing_key import is_signed, own_key
from zlb.protocols.membership.admission import Admission, GridRole, sign_payload
from zlb.wire.call_messages import RunOpen
from zlb.wire.membership_messages import Membership


def test_peer_that_has_not_met_the_submitter_learns_from_the_grant_that_it_is_the_owners(tmp_path):
    """As after a reboot of the peer, while the laptop sleeps."""
    submitter, keeper = own_key(tmp_path / "submitter"), own_key(tmp_path / "keeper")
    grid, other_grid = own_key(tmp_path / "grid"), own_key(tmp_path / "other")
    own = Membership("laptop", GridRole.SUBMITTER, b"c" * 32, submitter.public, 1 << 40, is_own=True)

    def is_accepted(member, signer=grid, shown=None):
        record = GridRecord(grid.public, "laptop", certificate=sign_payload(member, signer.sign))
        change_record(tmp_path / "submitter" / GRID_FILE, GridRecord, lambda _: record)
        grant = sign_grant(JobFolder.locate(tmp_path / "submitter", "r-222222"), keeper.public)
        rules = Admission(grid.public, is_signed)
        if shown:
            rules.on_credential(shown.curve, sign_payload(shown, grid.sign))
        request = RunOpen(os.urandom(16), keeper.public, PYTHON, keeper.sign(b"opening"), grant=grant)
        return FunctionOwners(rules=rules, trusts_owner=True).check_opening(request, b"opening") == ""

    assert is_accepted(own)
    assert not is_accepted(own, signer=other_grid)
    assert not is_accepted(own, shown=replace(own, is_own=False))
    for change in ({"is_own": False}, {"expires_s": 1}, {"signing": keeper.public}):
        assert not is_accepted(replace(own, **change))
