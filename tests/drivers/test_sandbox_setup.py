"""Which files a sandbox shows, and that it refuses to start unless it works."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.sandboxed_peer import needs_sandbox
from zlb.drivers.system.sandbox import SandboxUnavailable, bubblewrap
from zlb.drivers.system.sandbox.bubblewrap import Sandbox, suggest_remedy
from zlb.drivers.system.sandbox.mounts import list_interpreter_paths

pytestmark = needs_sandbox


@pytest.fixture
def home(tmp_path, monkeypatch):
    monkeypatch.setenv("HOME", str(tmp_path / "home"))
    names = "diary bin/python3 bin/script lib/python3.11/os.py state/key.pem data/table"
    for name in *names.split(), "project/notes", "project/pyvenv.cfg", "project/lib/package.py":
        (path := tmp_path / "home" / name).parent.mkdir(parents=True, exist_ok=True)
        path.touch()
    return tmp_path / "home"


def list_visible(sandbox, home, needed=()):
    with sandbox.confine(["find", str(home), "-type", "f", "-printf", "%P\n"], needed) as (line, descriptor):
        return set(subprocess.check_output(line, pass_fds=[descriptor], text=True).split())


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
