"""For `bin/check changed [COMMIT]`: prints the test folders and files that belong to the changes since a commit.

It runs at the top of a checkout, and prints one path per line. If it cannot tell, it exits with code 2.

Uncommitted and untracked files count. It takes the test folder of each changed package, each changed test file, and the
tests that import a changed helper, but not the tests of packages that depend on a changed one.
"""

import os
import re
import subprocess
import sys
from pathlib import Path

SHARED_FOLDERS = "support", "sim_harness"
"""They hold no tests, only modules that tests import."""


class CannotCompare(Exception):
    """The changes are unknown. The text says why."""


def run_git(*arguments):
    try:
        return subprocess.run(["git", *arguments], capture_output=True, check=False)
    except FileNotFoundError:
        raise CannotCompare("git is not installed") from None


def read_git(*arguments):
    done = run_git(*arguments)
    if done.returncode:
        raise CannotCompare(f"git {arguments[0]} failed: {os.fsdecode(done.stderr).strip()}")
    return os.fsdecode(done.stdout)


def find_base(commit):
    """Return the hash of `commit`, or without one, that of the merge base with main."""
    if not Path(".git").exists():  # git would use a repository further up
        raise CannotCompare("this directory is not a git checkout; use 'bin/check fast' or 'bin/check'")
    read_git("rev-parse", "--git-dir")  # reports a damaged or foreign repository as such
    if commit is not None:
        done = run_git("rev-parse", "--verify", "--end-of-options", f"{commit}^{{commit}}")
        if done.returncode:
            raise CannotCompare(f"unknown commit {commit!r}")
        return done.stdout.decode().strip()
    for branch in ("main", "origin/main"):
        done = run_git("merge-base", "HEAD", branch)
        if done.returncode == 0:
            return done.stdout.decode().strip()
    raise CannotCompare("HEAD has no merge base with main or origin/main; name a commit")


def list_changes(base):
    """Return the files that differ from `base`, committed or not. A moved file has changed in both places."""
    changed = read_git("diff", "--name-only", "--no-renames", "-z", base, "--")
    untracked = read_git("ls-files", "--others", "--exclude-standard", "-z")
    return [Path(name) for name in (changed + untracked).split("\0") if name]


def find_tests(changed):
    """Return the folders and files of tests that belong to one changed file. They may have been deleted."""
    match changed.parts:
        case ["zlb", "protocols", protocol, _, *_]:
            return [Path("tests/protocols", protocol)]
        case ["zlb", package, _, *_]:
            return [Path("tests", package)]
        case ["tests", *_] if changed.match("test_*.py"):
            return [changed]
        case ["tests", folder, _, *_] if folder in SHARED_FOLDERS:
            return find_importers(changed)
        case ["tests", _, _, *_]:  # a conftest, a helper or data
            return [next(folder for folder in changed.parents if has_tests(folder) or len(folder.parts) == 2)]
        case ["zlb" | "tests", _]:
            return list(Path("tests").glob("test_*.py"))
    return []


def has_tests(folder):
    return any(folder.glob("test_*.py"))


def find_importers(helper):
    """Return the test files that import a module directly."""
    package, name = re.escape(".".join(helper.parent.parts)), re.escape(helper.stem)
    importing = re.compile(rf"{package}(\.| import (\w+, )*){name}\b")
    return [path for path in Path("tests").rglob("test_*.py") if importing.search(path.read_text("utf-8"))]


def choose_tests(commit):
    found = {path for changed in list_changes(find_base(commit)) for path in find_tests(changed)}
    return sorted(path for path in found if path.exists() and found.isdisjoint(path.parents))


if __name__ == "__main__":
    try:
        for path in choose_tests(sys.argv[1] if sys.argv[1:] else None):
            print(path)
    except CannotCompare as error:
        print(f"bin/check changed: {error}", file=sys.stderr)
        sys.exit(2)
