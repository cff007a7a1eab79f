"""The place of the store must not show in what an item does."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.skips import require_command

pytestmark = pytest.mark.slow
HOME_CHARACTERS = 16
PATCH = "diff --git a/new b/new\nnew file mode 100644\n--- /dev/null\n+++ b/new\n@@ -0,0 +1 @@\n+patched\n"
APPLY = f"printf %s '{PATCH}' | git apply && cat new && rm new"
CALL = """
import subprocess, sys, zlb
with zlb.Grid(1, files=["input"], env={"GIT_CEILING_DIRECTORIES": "/mine"}) as grid:
    print(grid.submit(subprocess.getoutput, sys.argv[1]).result())
"""


@pytest.fixture
def run(tmp_path):
    """Runs Python in a directory of a repository, which also contains the store."""
    require_command("git", "--version")
    subprocess.run(["git", "init", "-q", tmp_path], check=True)
    for name in "work", "tmp":
        (tmp_path / name).mkdir()
    (tmp_path / "work/input").touch()

    def run(*arguments, **variables):
        own = {"TMPDIR": str(tmp_path / "tmp"), "ZLB_STATE_DIR": str(tmp_path / "state")}
        command = [sys.executable, *arguments]
        environment = os.environ | own | variables
        return subprocess.check_output(command, cwd=tmp_path / "work", env=environment, text=True).split()

    return run


def run_command(run, command, *options, **variables):
    return run("-m", "zlb", "run", "-q", *options, f"{command} # {{}}", ":::", "input", **variables)


@pytest.mark.parametrize(
    "options",
    [("--workdir", "..."), ("--send", "input", "--env", "GIT_CEILING_DIRECTORIES=/mine"), ("--project",)],
)
def test_git_in_a_command_finds_no_repository_above_the_store(run, tmp_path, options):
    variables = {"ZLB_STORE_DIR": str(tmp_path / "disk"), "ZLB_OVERLAY": "0"}
    assert run_command(run, APPLY, *options, **variables) == ["patched"]


@pytest.mark.sampled(3)
@pytest.mark.parametrize(
    ("options", "remedy"),
    [
        ("--project", "--project=.. --include ../.git"),
        ("--project=..", "--include ../.git"),
        ("--send input", "--send ../.git"),
    ],
)
def test_a_command_fails_if_git_misses_the_repository(run, capfd, options, remedy):
    command = "echo $(git rev-parse --is-inside-work-tree)"
    with pytest.raises(subprocess.CalledProcessError):
        run_command(run, command, *options.split())
    assert f"exit code 0, and Git did not find your repository: pass {remedy}" in capfd.readouterr().err
    assert run_command(run, command, *options.split(), *remedy.split()) == ["true"]


@pytest.mark.nightly
def test_git_may_complain_if_there_is_no_repository(run, tmp_path):
    shutil.rmtree(tmp_path / ".git")
    assert run_command(run, "git status || echo none", "--project") == ["none"]


def test_a_call_keeps_its_own_ceilings_too(run):
    patched, ceilings = run("-c", CALL, f"{APPLY}; echo $GIT_CEILING_DIRECTORIES")
    assert patched == "patched"
    assert ceilings.split(":")[1:] == ["/mine"]


def test_a_project_that_is_a_repository_does_not_find_the_next_one(run, tmp_path):
    subprocess.run(["git", "init", "-q", tmp_path / "work"], check=True)
    assert run_command(run, APPLY, "--project") == ["patched"]


def test_git_finds_the_repository_of_the_users_own_directory(run, tmp_path):
    assert run_command(run, "git rev-parse --show-toplevel") == [str(tmp_path)]


@pytest.mark.parametrize("options", [("--workdir", "..."), ("--send", "input")])
def test_the_working_directory_leaves_room_for_a_socket(run, tmp_path, options):
    (path,) = run_command(run, "pwd", *options, ZLB_STORE_DIR=str(tmp_path))
    below_store = Path(*Path(path).relative_to(tmp_path).parts[1:])
    assert HOME_CHARACTERS + len(f"/.cache/zlb/zlb-store-v1-1000/{below_store}/.s.PGSQL.5432") <= 107
