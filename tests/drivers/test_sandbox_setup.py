"""Which files a sandbox shows, and that it refuses to start unless it works."""

import errno
import os
import shutil
import subprocess
import sys
import tempfile
from contextlib import closing
from pathlib import Path
from unittest.mock import Mock

import pytest

from tests.support.sandboxed_peer import needs_sandbox
from zlb.drivers.system.sandbox import SandboxUnavailable, bubblewrap, mounts
from zlb.drivers.system.sandbox.bubblewrap import Sandbox, counts_processes_per_namespace, suggest_remedy
from zlb.drivers.system.sandbox.delegation import find_delegated
from zlb.drivers.system.sandbox.mounts import list_interpreter_paths, list_python_paths
from zlb.drivers.system.sandbox.pipes import FileFromPipe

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


@pytest.mark.slow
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


@pytest.mark.slow
def test_what_the_owner_allows_replaces_the_stand_ins():
    sandbox = Sandbox([], ["/etc/group"], has_network=True)
    for path in ("/etc/group", "/etc/hosts"):
        assert run_inside(sandbox, ["cat", path]) == Path(path).read_text()


def test_a_self_test_that_cannot_run_names_the_path(tmp_path, monkeypatch):
    monkeypatch.setattr(bubblewrap, "list_python_paths", lambda: os.listdir(tmp_path / "missing"))
    with pytest.raises(SandboxUnavailable, match=r"could not run.*missing.*write to TMPDIR"):
        Sandbox()


def test_a_python_that_is_installed_below_tmp_passes_the_self_test(monkeypatch):
    with tempfile.TemporaryDirectory(dir="/tmp") as prefix:
        Path(prefix, "bin").mkdir()
        Path(prefix, "lib").symlink_to(Path(sys.base_prefix, "lib"))
        python = shutil.copy(sys.executable, Path(prefix, "bin/python"))
        monkeypatch.setattr(sys, "executable", str(python))
        monkeypatch.setattr(
            bubblewrap, "list_python_paths", bubblewrap.list_python_paths.__wrapped__
        )  # cached
        assert run_inside(Sandbox(), ["echo", "confined"]) == "confined\n"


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


LATE_MOUNT = """
import subprocess, sys
from zlb.drivers.system.sandbox import mounts
from zlb.drivers.system.sandbox.bubblewrap import Sandbox
top = sys.argv[1]
mounts._find_unreadable = lambda top: []
def sh(line):
    subprocess.run(line, shell=True, check=True, cwd="/")
sh(f"mount -t tmpfs top {top} && mount --make-shared {top} && mkdir -p {top}/media/usb {top}/other")
sh(f"mount -t tmpfs other {top}/other")
script = f"echo started; read _; touch {top}/media/usb/written"
with Sandbox([], [f"{top}/media"]).confine(["sh", "-c", script]) as (line, descriptors):
    with subprocess.Popen(line, pass_fds=descriptors, stdin=-1, stdout=-1, stderr=-1) as worker:
        assert worker.stdout.readline() == b"started\\n"
        sh(f"mount -t tmpfs usb {top}/media/usb && umount {top}/other")
        assert f"{top}/other" not in open(f"/proc/{worker.pid}/mountinfo").read(), "it keeps a disk in use"
        assert b"Read-only" in worker.communicate()[1]
"""


def test_a_later_mount_is_not_writable_and_other_disks_can_be_unmounted(tmp_path):
    subprocess.run(["unshare", "-mr", sys.executable, "-c", LATE_MOUNT, tmp_path], check=True, timeout=120)


def test_without_private_mounts_it_warns_and_refuses_to_show_the_owners_files(home, tmp_path, monkeypatch):
    """As where AppArmor allows user namespaces to bwrap alone."""
    program = "import os, sys\nif sys.argv[2] != '--': sys.exit('no')\nos.execv(sys.argv[3], sys.argv[3:])"
    (tmp_path / "launcher.py").write_text(program)
    monkeypatch.setattr(bubblewrap, "LAUNCHER", str(tmp_path / "launcher.py"))
    assert "mounted later" in Sandbox().describe()
    with pytest.raises(SandboxUnavailable, match="--allow-read could not keep later mounts read-only"):
        Sandbox([], [str(home / "data")])


def test_system_files_that_other_accounts_cannot_read_are_hidden(tmp_path, monkeypatch):
    modes = {"public": 0o644, "app/.env": 0o600, "closed/key": 0o644, "allowed/table": 0o600, "gone": 0o600}
    for name, mode in modes.items():
        (path := tmp_path / "usr" / name).parent.mkdir(exist_ok=True)
        path.write_text(f"{name}\n")
        path.chmod(mode)
        path.parent.chmod(0o750 if name == "closed/key" else 0o755)
    (tmp_path / "link").symlink_to("usr")
    monkeypatch.setattr(mounts, "SYSTEM", (*mounts.SYSTEM, str(tmp_path / "usr"), str(tmp_path / "link")))
    sandbox = Sandbox([], [str(tmp_path / "usr/allowed")])
    (tmp_path / "usr/gone").unlink()
    paths = [f"{tmp_path}/{top}/{name}" for top in ("usr", "link") for name in modes]
    printed = run_inside(sandbox, ["sh", "-c", 'cat "$@" 2>&-; true', "sh", *paths, "/proc/keys"])
    assert printed.split() == ["public", "allowed/table"] * 2


def test_system_paths_match_no_neighbours():
    for name in ("/library", "/etc/python3-secrets", "/etc/java-passwords", "/etc/ld.so.backup"):
        assert not any(map(Path(name).match, mounts.SYSTEM))


@pytest.mark.sampled(3)
@pytest.mark.slow
@pytest.mark.parametrize(
    "command",
    [
        "cat /etc/os-release /etc/protocols",
        "/usr/bin/convert -list policy",
        "/usr/bin/keytool -J-Xmx64m -list -cacerts -storepass changeit",
    ],
)
def test_programs_find_their_settings(command):
    if not shutil.which(command.split()[0]):
        pytest.skip(f"{command.split()[0]} is not installed")
    line = ["sh", "-c", f"{command} 2>&1; echo $?"]
    assert run_inside(Sandbox(), line) == subprocess.check_output(line, text=True)


def test_the_limit_on_processes_is_left_to_polling_before_linux_5_14():
    releases = "4.19.0-27-amd64", "5.4.0", "5.14.0-427.el9", "6.1.0"
    assert list(map(counts_processes_per_namespace, releases)) == [False, False, True, True]


@pytest.fixture
def cgroup(tmp_path, monkeypatch):
    """Ordinary files in place of a delegated cgroup."""
    (top := tmp_path / "sys/fs/cgroup/zlb.service").mkdir(parents=True)
    (top / "cgroup.controllers").write_text("cpu memory pids\n")
    (top / "cgroup.procs").write_text(f"{os.getpid()}\n")
    monkeypatch.setattr(bubblewrap, "find_delegated", lambda: top)
    return top


def test_only_a_cgroup_that_is_marked_as_delegated_is_used(cgroup, tmp_path, monkeypatch):
    (tmp_path / "proc/self").mkdir(parents=True)
    (tmp_path / "proc/self/cgroup").write_text("1:name=systemd:/\n0::/zlb.service\n")
    assert find_delegated(tmp_path) is None
    monkeypatch.setattr(os, "getxattr", lambda path, name: b"1" * (path == cgroup))
    assert find_delegated(tmp_path) == cgroup
    (tmp_path / "proc/self/cgroup").write_text("0::/zlb.service/peer\n")
    assert find_delegated(tmp_path) == cgroup


def test_a_delegated_cgroup_gets_the_limits_and_the_workers(cgroup):
    sandbox = Sandbox()
    sandbox.use_cgroup()
    assert sandbox.describe().endswith("a cgroup enforces the limits (memory, pids, cpu)")
    worker = sandbox.cgroup.add_worker(7, 19)
    with sandbox.confine(["true"], cgroup=worker) as (line, descriptors):
        subprocess.run(line, pass_fds=descriptors, check=True)
    expected = {
        "peer/cgroup.procs": str(os.getpid()),
        "cgroup.subtree_control": "+memory +pids +cpu",
        "sandbox/memory.max": str(sandbox.limits.memory),
        "sandbox/cpu.weight.nice": "19",
        "sandbox/worker-1/pids.max": "7",
        "sandbox/worker-1/cgroup.procs": "0",
    }
    assert {name: (cgroup / name).read_text() for name in expected} == expected
    for kills in (0, 1):
        (worker / "memory.events").write_text(f"oom 1\noom_kill {kills}\n")
        assert sandbox.cgroup.remove_worker(worker) == bool(kills)


@pytest.mark.parametrize(
    ("file", "text", "why"), [("procs", "1\n", "other processes"), ("controllers", "pids\n", "memory")]
)
def test_an_unusable_cgroup_is_left_alone_and_reported(cgroup, file, text, why):
    (cgroup / f"cgroup.{file}").write_text(text)
    sandbox = Sandbox()
    sandbox.use_cgroup()
    assert "limits are polled" in sandbox.describe() and why in sandbox.describe()
    assert not (cgroup / "peer").exists()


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


@pytest.mark.parametrize("can_splice", [True, False])
def test_data_from_a_pipe_is_stored_up_to_the_size_of_the_result(can_splice, tmp_path, monkeypatch):
    if not can_splice:
        monkeypatch.setattr(os, "splice", Mock(side_effect=OSError(errno.EINVAL, "")), raising=False)
    reader, writer = os.pipe2(os.O_NONBLOCK)
    with open(reader, "rb", 0) as rest, open(writer, "wb", 0) as pipe:
        with closing(FileFromPipe(reader, str(tmp_path / "result"), 6)) as file:
            assert file.receive(0) == 0
            pipe.write(b"res")
            assert file.receive(0) == 3
            pipe.write(b"ultnext")
            assert file.receive(3) == 3
        assert ((tmp_path / "result").read_bytes(), rest.read(99)) == (b"result", b"next")
