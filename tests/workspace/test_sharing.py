"""One function decides whether a directory is shared, and its tokens stay out of what commands list."""

import os
import shutil
import subprocess
import sys

import pytest

from tests.support.skips import require_command
from zlb.core.limits import SHARING_TOKENS_MAX
from zlb.workspace import sharing_tokens
from zlb.workspace.sharing import Evidence, Sharing, judge_sharing
from zlb.workspace.sharing_tokens import SharingTokens


@pytest.fixture
def tokens(tmp_path):
    tokens = SharingTokens(outlive_us=True)
    yield tokens
    tokens.remove()
    assert not list(tmp_path.rglob(".zlb-run-*"))


@pytest.fixture
def data(tmp_path):
    (tmp_path / "data").mkdir()
    (tmp_path / "data/a").touch()
    return str(tmp_path / "data")


@pytest.mark.parametrize("is_named", [False, True])
def test_the_token_decides_whatever_the_inode_number(is_named, tokens, data):
    evidence = tokens.describe(data, is_named)
    assert os.listdir(data) == ["a"]
    assert judge_sharing(data, evidence._replace(inode=1)) is Sharing.SHARED
    assert judge_sharing(data, evidence._replace(token=".zlb-run-other")) is Sharing.SEPARATE


def test_a_token_beside_a_directory_proves_nothing_about_its_siblings_or_parent(tokens, data, tmp_path):
    evidence = tokens.describe(data, is_named=True)
    for other in (shutil.copytree(data, f"{data}2"), str(tmp_path)):
        assert judge_sharing(other, evidence) is Sharing.SEPARATE


def test_a_copied_token_is_no_proof(tokens, data, monkeypatch):
    monkeypatch.setattr(sharing_tokens, "is_mount_point", data.__eq__)
    evidence = tokens.describe(data)
    assert evidence.token in os.listdir(data)
    copy = shutil.copytree(data, f"{data}2")
    earlier = evidence._replace(token_ns=evidence.token_ns - 1)  # file times are coarse
    assert judge_sharing(copy, earlier) is Sharing.SEPARATE
    shutil.rmtree(copy)


def test_a_token_leaves_a_directory_that_a_later_item_names(tokens, data):
    os.mkdir(inner := f"{data}/inner")
    earlier = tokens.describe(inner)
    tokens.describe(data)
    assert sorted(os.listdir(data)) == ["a", "inner"]
    assert judge_sharing(inner, earlier) is Sharing.SHARED


def test_many_directories_share_the_token_of_their_parent(tokens, data):
    for number in range(SHARING_TOKENS_MAX + 5):
        os.makedirs(folder := f"{data}/{number}/inner")
        evidence = tokens.describe(folder)
    assert judge_sharing(folder, evidence._replace(inode=1)) is Sharing.SHARED
    assert len(tokens.paths) == SHARING_TOKENS_MAX + 1


@pytest.mark.parametrize(("age_ns", "sharing"), [(0, "SHARED"), (1, "UNPROVED"), (-1, "SEPARATE")])
def test_without_a_token_only_the_exact_change_time_is_a_proof(age_ns, sharing, data):
    status = os.stat(data)
    assert judge_sharing(data, Evidence(status.st_ino, status.st_ctime_ns - age_ns)).name == sharing


def test_the_root_of_a_disk_is_known_by_an_entry(tokens, data, monkeypatch):
    monkeypatch.setattr(sharing_tokens, "ROOT_INODES", {os.stat(data).st_ino})
    monkeypatch.setattr(sharing_tokens, "is_mount_point", data.__eq__)
    evidence = tokens.describe(data, is_named=True)._replace(changed_ns=1)
    assert not tokens.paths and judge_sharing(data, evidence) is Sharing.SHARED
    os.replace(shutil.copy(f"{data}/a", f"{data}/b"), f"{data}/a")
    assert judge_sharing(data, evidence) is Sharing.SEPARATE


@pytest.mark.slow
def test_a_token_beside_a_directory_does_not_cover_what_is_mounted_on_it(tokens, data):
    require_command("unshare", "-m", "true")
    evidence = tokens.describe(data, is_named=True)
    other = shutil.copytree(data, f"{data}2")
    code = f"from zlb.workspace.sharing import *; print(judge_sharing({data!r}, {evidence!r}).name)"
    script = f'mount --bind {other} {data} && exec "$0" -c "$1"'
    assert (
        subprocess.check_output(["unshare", "-m", "sh", "-c", script, sys.executable, code]) == b"SEPARATE\n"
    )
