"""The signatures by which zlb tells that a file is unchanged."""

import ast
import os
import shutil
from pathlib import Path
from types import SimpleNamespace

import pytest

import zlb
from zlb.store import versions

SOURCE = Path(zlb.__file__).parent
OWN_SIGNATURES = {
    "store/versions.py",
    "membership/host_routes.py",  # this layer lies below the store, and reloads only zlb's own records
    "membership/member_names.py",
    "membership/upkeep.py",
    "workspace/sharing.py",  # asks whether two machines see one directory, not whether it has changed
    "software/packages/fingerprints.py",  # compares a file with its RECORD, which has no status
}


def combines_fields(node):
    if not isinstance(node, ast.Tuple | ast.List | ast.JoinedStr | ast.BoolOp):
        return False
    fields = {inner.attr for inner in ast.walk(node) if isinstance(inner, ast.Attribute)}
    return fields & {"st_mtime", "st_mtime_ns", "st_ctime", "st_ctime_ns"} and fields & {"st_size", "st_ino"}


@pytest.mark.slow
def test_no_other_module_makes_signatures():
    found = set()
    for path in SOURCE.rglob("*.py"):
        text = path.read_text(encoding="utf-8")
        has_times = "st_mtime" in text or "st_ctime" in text
        if has_times and any(map(combines_fields, ast.walk(ast.parse(text)))):
            found.add(path.relative_to(SOURCE).as_posix())
    assert found == OWN_SIGNATURES, "use a signature of zlb/store/versions.py"


def test_stored_forms_are_those_of_earlier_releases():
    status = SimpleNamespace(st_mode=1, st_ino=2, st_size=3, st_mtime_ns=4, st_ctime_ns=5)
    assert versions.format_file(status) == "1 2 3 4 5"
    assert versions.format_copy(status) == "3 4"
    assert versions.format_output(status) == "3 4 5"


@pytest.mark.parametrize(
    ("make", "unchanged"),
    [
        (os.link, [versions.sign_contents, versions.sign_copy]),
        (shutil.copy2, [versions.sign_copy]),
        (shutil.copy, []),
    ],
)
def test_what_each_signature_survives(tmp_path, make, unchanged):
    file = tmp_path / "file"
    file.write_text("data")
    before = file.stat()
    while not versions.is_settled_at(before.st_ctime_ns, versions.read_clock(tmp_path)):
        pass
    make(file, tmp_path / "other")
    after = (tmp_path / "other").stat()
    signers = versions.sign_file, versions.sign_contents, versions.sign_copy
    assert [sign for sign in signers if sign(before) == sign(after)] == unchanged


@pytest.mark.parametrize(
    ("changed_ns", "age_s", "is_settled"),
    [(10**18 + 1, 0.01, False), (10**18 + 1, 0.1, True), (10**18, 1.9, False), (10**18, 2.1, True)],
)
def test_a_rounded_time_takes_longer_to_settle(monkeypatch, changed_ns, age_s, is_settled):
    monkeypatch.setattr(versions, "time", SimpleNamespace(time_ns=lambda: changed_ns + int(age_s * 1e9)))
    assert versions.is_settled(SimpleNamespace(st_mtime_ns=0, st_ctime_ns=changed_ns)) == is_settled
