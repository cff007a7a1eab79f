"""Which files a sandbox shows, and that it refuses to start unless it works."""

import os
import subprocess
import sys
import tempfile
from pathlib import Path

import pytest

from tests.support.sandboxed_peer import needs_sandbox
from zlb.drivers.system.sandbox import SandboxUnavailable, bubblewrap
from zlb.drivers.system.sandbox.bubblewrap import Sandbox, suggest_remedy
from zlb.drivers.system.sandbox.mounts import list_interpreter_paths, list_python_paths

pytestmark = needs_sandbox


@pytest.fixture
def home(tmp_path, monkeypatch):
    monkeypatch.setenv("HOME", str(tmp_path / "home"))
    names = "diary bin/python3 bin/script lib/python3.11/os.py state/key.pem data/table"
    for name in *names.split(), "project/notes", "project/pyvenv.cfg", "project/lib/package.py":
        (path := tmp_path / "home" / name).parent.mkdir(parents=True, exist_ok=True)
        path.touch()
    return tmp_path / "home"


def run_inside(sandbox, command, needed=()):
    with sandbox.confine(command, needed) as (line, descriptors):
        return subprocess.check_output(line, pass_fds=descriptors, text=True)


def list_visible(sandbox, home, needed=()):
    return set(run_inside(sandbox, ["find", str(home), "-type", "f", "-printf", "%P\n"], needed).split())


def test_programs_find_their_user_and_host_but_no_account_of_the_machine():
    program = """
import grp, os, pwd, socket
print(pwd.getpwuid(os.getuid()).pw_dir, grp.getgrgid(os.getgid()).gr_name, *[user[0] for user in pwd.getpwall()])
print(*map(socket.gethostbyname, ["localhost", socket.gethostname()]), os.access("/etc/passwd", os.W_OK))
open("/var/tmp/file", "w").close()
print(os.path.exists("/tmp/file"))
"""
    printed = run_inside(Sandbox(), [sys.executable, "-IS", "-c", program], list_python_paths())
    assert printed.splitlines() == ["/tmp zlb zlb", "127.0.0.1 127.0.0.1 False", "True"]


def test_what_the_owner_allows_replaces_the_stand_ins():
    sandbox = Sandbox([], ["/etc/group"], has_network=True)
    for path in ("/etc/group", "/etc/hosts"):
        assert run_inside(sandbox, ["cat", path]) == Path(path).read_text()


def test_a_self_test_that_cannot_run_names_the_path(tmp_path, monkeypatch):
    monkeypatch.setattr(bubblewrap, "list_python_paths", lambda: os.listdir(tmp_path / "missing"))
    with pytest.raises(SandboxUnavailable, match=r"could not run.*missing.*write to TMPDIR"):
        Sandbox()


def test_a_directory_in_var_tmp_can_be_allowed():
    with tempfile.TemporaryDirectory(dir="/var/tmp") as data:
        Path(data, "table").touch()
        assert list_visible(Sandbox([], [data]), data) == {"table"}


def test_an_interpreter_in_the_home_directory_exposes_only_itself(home):
    (python := home / "project/bin/python").parent.mkdir()
    python.symlink_to("../../bin/python3")
    visible = list_visible(Sandbox(), home, [*list_interpreter_paths(str(python)), str(home)])
    assert visible == {"bin/python3", "lib/python3.11/os.py", "project/pyvenv.cfg", "project/lib/package.py"}


def test_keys_and_the_home_directory_are_covered_within_what_is_allowed(home):
    visible = list_visible(Sandbox([home / "state"], [str(home)]), home)
    assert "diary" in visible and "state/key.pem" not in visible
    assert list_visible(Sandbox([], [str(home.parent), str(home / "data")]), home) == {"data/table"}


@pytest.mark.parametrize(
    ("path", "error"),
    [("state", "keys"), ("state/key.pem", "keys"), ("missing", "does not exist"), ("/", "other programs")],
)
def test_some_paths_cannot_be_allowed(home, path, error):
    with pytest.raises(SandboxUnavailable, match=error):
        Sandbox([home / "state"], [str(home / path)])


def test_an_installer_writes_only_its_directory(home):
    prefix = Sandbox().confine_installer(home / "data")
    assert subprocess.call([*prefix, "touch", home / "data/new", home / "new"]) != 0
    assert (home / "data/new").exists() and not (home / "new").exists()


def test_the_self_test_notices_a_missing_namespace(monkeypatch):
    monkeypatch.setattr(bubblewrap, "ISOLATION", [word for word in bubblewrap.ISOLATION if "ipc" not in word])
    with pytest.raises(SandboxUnavailable, match="shares the namespace ipc"):
        Sandbox()


def test_a_bwrap_that_runs_nothing_does_not_pass(tmp_path, monkeypatch):
    (tmp_path / "bwrap").write_text("#!/bin/sh\necho 'bwrap: Unknown option --size' >&2")
    (tmp_path / "bwrap").chmod(0o755)
    monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")
    with pytest.raises(SandboxUnavailable, match=r"Unknown option --size\); install bubblewrap 0.8"):
        Sandbox()


@pytest.mark.parametrize("platform", ["win32", "darwin"])
def test_other_systems_refuse(monkeypatch, platform):
    monkeypatch.setattr(sys, "platform", platform)
    with pytest.raises(SandboxUnavailable, match="needs Linux"):
        Sandbox()


@pytest.mark.parametrize(
    ("file", "remedy"),
    [
        (".dockerenv", "--security-opt seccomp=unconfined"),
        ("proc/sys/kernel/apparmor_restrict_unprivileged_userns", "bwrap-userns-restrict"),
        ("other", "max_user_namespaces"),
    ],
)
def test_the_remedy_suits_the_machine(tmp_path, file, remedy):
    Path(tmp_path, file).parent.mkdir(parents=True, exist_ok=True)
    Path(tmp_path, file).write_text("1\n")
    assert remedy in suggest_remedy("Permission denied", tmp_path)
