"""Which steps are reversed, and which former versions go first."""

import pytest
from msgspec.structs import replace

from zlb.core import limits
from zlb.protocols.undo.retention import DAY_S, Expendables, is_expired
from zlb.protocols.undo.steps import (
    ABSENT,
    Action,
    Kind,
    PathState,
    StepVerdict,
    UndoStep,
    VersionOrigin,
    judge,
)

OLD = PathState(Kind.FILE, 0o644, size=3, mtime_ns=1)
NEW = PathState(Kind.FILE, 0o644, size=5, mtime_ns=2, detail="ab")
REPLACEMENT = UndoStep(Action.PUT, "/a", OLD, NEW)


@pytest.mark.parametrize(
    ("present", "has_version", "verdict"),
    [
        (NEW, True, StepVerdict.REVERSE),
        (replace(NEW, mtime_ns=9), True, StepVerdict.REVERSE),
        (NEW, False, StepVerdict.LOST),
        (OLD, True, StepVerdict.NOTHING),
        (replace(NEW, detail="cd"), True, StepVerdict.CHANGED),
        (replace(NEW, detail="", mtime_ns=9), True, StepVerdict.CHANGED),
        (replace(NEW, mode=0o600), True, StepVerdict.CHANGED),
        (ABSENT, True, StepVerdict.CHANGED),
    ],
)
def test_a_replacement_is_judged_by_what_is_there_now(present, has_version, verdict):
    assert judge(REPLACEMENT, present, has_version) is verdict


@pytest.mark.parametrize(
    ("size", "added", "verdict"),
    [(4, "ab", StepVerdict.REVERSE), (4, "cd", StepVerdict.CHANGED), (6, "ab", StepVerdict.CHANGED)],
)
def test_an_interrupted_append_is_reversed_only_if_the_end_is_its_own(size, added, verdict):
    step = UndoStep(Action.APPEND, "/a", OLD, NEW, is_open=True)
    assert judge(step, replace(NEW, size=size, detail=added, mtime_ns=9), has_version=False) is verdict


def test_versions_expire_after_seven_days():
    assert not is_expired(0, 7 * DAY_S) and is_expired(0, 7 * DAY_S + 1)


def test_the_oldest_versions_of_a_disk_go_first_but_never_the_users_own_work():
    large = replace(OLD, size=limits.UNDO_OWN_BYTES_MAX + 1)
    expendables = Expendables()
    for version, path, before, origin, disk in [
        ("edited", "/a", large, VersionOrigin.EDITED, 1),
        ("unsent", "/b", OLD, VersionOrigin.UNSENT, 1),
        ("elsewhere", "/c", OLD, VersionOrigin.SENT, 2),
        ("large", "/d", large, VersionOrigin.UNSENT, 1),
        ("delivered", "/b", NEW, VersionOrigin.UNSENT, 1),
        ("needed", "/e", OLD, VersionOrigin.SENT, 1),
    ]:
        expendables.add(UndoStep(Action.PUT, path, before, NEW, origin=origin), version, disk)
    assert [expendables.take_oldest(1, exempt={"needed"}) for _ in range(3)] == ["large", "delivered", None]
    assert expendables.disks_with_own_work == {1}
