"""`--keeper NAME` while the machine of that name is off, and another claims the name."""

from types import SimpleNamespace

import pytest

from zlb.core.errors import ZlbError
from zlb.core.machine_names import NamedMachine
from zlb.jobs.submitter.keeper_choice import check_claimed_name

NAMESAKE = NamedMachine("b" * 16, "lab-2", "lab")


def test_the_owner_refuses_a_name_that_an_absent_member_has_too(monkeypatch):
    absent = SimpleNamespace(curve=bytes(32), name="lab", host="lab", is_revoked=False)
    monkeypatch.setattr("zlb.membership.grid_owner.list_members", lambda grid: [absent])
    check_claimed_name(SimpleNamespace(is_owner=True), "lab-2", NAMESAKE)
    with pytest.raises(ZlbError, match="several machines"):
        check_claimed_name(SimpleNamespace(is_owner=True), "lab", NAMESAKE)


def test_other_members_are_told_whom_they_trust(caplog):
    check_claimed_name(SimpleNamespace(is_owner=False), "lab", NAMESAKE)
    assert NAMESAKE.full_name in caplog.text
