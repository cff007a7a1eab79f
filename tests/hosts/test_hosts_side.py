"""What `zlb grid add` and `remove` do on a host, without SSH and without a real peer."""

import ast
import io
import json
import os
import socket
import subprocess
import sys
import tempfile
from pathlib import Path
from unittest.mock import Mock

import pytest
from packaging.requirements import Requirement

from tests.support.offline_grid import OfflineGrid
from zlb.cli.commands import grid_hosts
from zlb.core.errors import ExitCode, ZlbError
from zlb.hosts import adding, dialogue, ssh
from zlb.hosts.remote import agent, bootstrap, installer, lasting_peer, machine
from zlb.hosts.wheel import build_wheel
from zlb.membership import grid_owner
from zlb.membership.added_hosts import AddedHost, store_host
from zlb.membership.grid_membership import find_grid, leave_grid


class PretendedHost:
    """A host whose questions go straight to the owner. Its usual state directory is that of the member "usual"."""

    def __init__(self, folder, monkeypatch):
        self.offline = OfflineGrid(folder, monkeypatch)
        self.folder = folder / f"lab1-{dialogue.name_grid(self.offline.owner.record.grid)}"
        self.folder.mkdir()
        self.peer = Mock(find_restart=lambda: ("boot", ""), list_environment_changes=list)
        self._monkeypatch = monkeypatch
        monkeypatch.delenv("PYTHONPATH", raising=False)
        monkeypatch.setenv("HOME", str(folder))
        monkeypatch.setenv("ZLB_STATE_DIR", str(folder / "usual"))
        monkeypatch.setattr(agent, "LastingPeer", lambda *_: self.peer)
        monkeypatch.setattr(agent, "ask", self._answer)
        monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(io.BytesIO()))

    def run(self, action, options=None):
        """Return its membership afterwards."""
        self._options = options
        self._monkeypatch.setattr(sys, "argv", ["agent", action, str(self.folder)])
        agent.main()
        return find_grid(self.folder / "state")

    def _answer(self, message, _):
        owner = self.offline.owner
        if isinstance(message, dialogue.AgentReady):
            owner.unite_revocations()
            return adding._make_terms(owner, self._options)
        if isinstance(message, dialogue.HostApplication):
            return grid_owner.admit_own(owner, message.curve, message.request)[1]
        return True


@pytest.fixture
def host(tmp_path, monkeypatch):
    return PretendedHost(tmp_path, monkeypatch)


def test_a_host_keeps_its_keys_until_they_are_revoked(host):
    first = host.run("add")
    assert first.read_membership().is_own and first.record.trust_owner
    assert host.run("add").curve == first.curve
    host.offline.revoke(first.record.name)
    again = host.run("add")
    assert again.curve != first.curve and again.make_keys().rules.is_revoked(first.curve.public)


def test_a_failure_deletes_a_new_state_and_keeps_an_earlier_one_with_its_options(host):
    failure = ZlbError("the port is in use", ExitCode.FAILED)
    host.peer.start.side_effect = [failure, None, failure, None]
    with pytest.raises(SystemExit):
        host.run("add")
    assert not list(host.folder.iterdir())
    member = host.run("add", ("--slots", "2"))
    with pytest.raises(SystemExit):
        host.run("add", ("--slots", "3"))
    assert host.run("restore").curve == member.curve
    host.peer.start.assert_called_with(("--slots", "2"))


def test_a_host_that_joined_by_hand_stays_that_member_and_keeps_its_directory(host):
    usual = host.offline.join("usual", host.offline.invite(is_own=True))
    assert host.run("add").curve == usual.curve
    host.run("remove")
    assert find_grid(usual.state_dir) is None and (usual.state_dir / "key.pem").exists()


def test_a_directory_that_has_moved_on_to_another_grid_is_left_alone(host):
    usual = host.offline.join("usual", host.offline.invite(is_own=True))
    host.run("add")
    leave_grid(usual.state_dir)
    other = grid_owner.create_grid(usual.state_dir, "tcp://*:7401", None, "other", False)
    host.run("remove")
    assert find_grid(usual.state_dir) == other


@pytest.mark.parametrize("is_own", [True, False], ids=["another host in a shared home", "a colleague"])
def test_other_memberships_are_not_taken_over(is_own, host, monkeypatch):
    usual = host.offline.join("usual", host.offline.invite(is_own=is_own))
    if is_own:
        monkeypatch.setattr("socket.gethostname", lambda: "another-host")
    assert host.run("add").curve != usual.curve


def test_a_membership_in_a_shared_home_is_taken_over_only_once(host):
    usual = host.offline.join("usual", host.offline.invite(is_own=True))
    store_host(host.offline.owner, AddedHost("lab2", "lab2", "usual", usual.curve.public, 0, ()))
    assert host.run("add").curve != usual.curve


def test_a_healthy_peer_is_restarted_only_for_new_options_or_a_new_environment(host, monkeypatch):
    starts = []
    for environment, options in (("a", ("-v",)), ("a", None), ("a", ()), ("b", None)):
        monkeypatch.setattr(sys, "prefix", str(host.folder / environment))
        host.run("add", options)
        starts.append(host.peer.start.call_count)
    assert starts == [1, 1, 2, 3]


def test_an_installation_with_a_missing_or_truncated_file_is_not_intact(tmp_path):
    info = tmp_path / "lib/python3/site-packages/a-1.dist-info"
    info.mkdir(parents=True)
    (info / "RECORD").write_text("a.py,,4\na-1.dist-info/RECORD,,\n")
    assert not installer.is_intact(tmp_path)
    for text, is_intact in (("", False), ("pass", True)):
        (info.parent / "a.py").write_text(text)
        assert installer.is_intact(tmp_path) == is_intact


def test_the_shared_files_go_with_the_last_host_of_a_home(tmp_path):
    root = tmp_path / "zlb-hosts"
    for name in ("lab1", "lab2", bootstrap.SHARED):
        (root / name).mkdir(parents=True)
    bootstrap.HostFolder(root / "lab1", {}).delete()
    assert (root / bootstrap.SHARED).exists()
    bootstrap.HostFolder(root / "lab2", {}).delete()
    assert not root.exists()


def test_the_bootstrap_program_has_old_syntax_and_only_standard_imports():
    available = set(sys.stdlib_module_names) - {"__future__"}
    for sent in ssh.SENT_MODULES:
        nodes = list(ast.walk(ast.parse(Path(sent.__file__).read_text(), feature_version=(3, 6))))
        modules = {node.module for node in nodes if isinstance(node, ast.ImportFrom)}
        modules |= {node.names[0].name for node in nodes if isinstance(node, ast.Import)}
        assert modules <= available
        available.add(sent.__name__)


def test_a_changed_environment_restarts_a_healthy_peer(host):
    host.run("add")
    host.peer.list_environment_changes = lambda: ["PATH"]
    host.run("add")
    assert host.peer.start.call_count == 2


def test_a_pythonpath_that_breaks_numpy_is_reported(host, tmp_path, monkeypatch, capsys):
    (tmp_path / "numpy.py").write_text("raise ImportError('built for Python 3.8')")
    monkeypatch.setenv("PYTHONPATH", str(tmp_path))
    host.run("add")
    assert "built for Python 3.8" in capsys.readouterr().out


def test_a_host_that_was_removed_returns_under_its_name(host):
    name = host.run("add").record.name
    host.offline.revoke(name)
    assert host.run("add").record.name == name
    assert len({member.name for member in grid_owner.list_members(host.offline.owner)}) == 3


def test_a_port_is_given_up_only_if_another_program_has_it(host):
    with socket.socket() as other:
        other.bind(("127.0.0.1", 0))
        listen = f"tcp://*:{other.getsockname()[1]}"
        host.run("add").note_peer(listen)
        assert host.run("add", ("-v",)).record.listen == listen
        other.listen()
        assert host.run("add", ()).record.listen == ""


@pytest.mark.parametrize(
    ("settings", "known", "is_shared", "is_same"),
    [
        pytest.param({"machine": "this", "address": "10.0.0.9"}, "old-ab", True, True, id="same destination"),
        pytest.param({"machine": "this", "address": "10.0.0.2"}, "", True, True, id="same address"),
        pytest.param({"machine": "this", "address": "10.0.0.9"}, "", True, False, id="a clone"),
        pytest.param(
            {"machine": "other", "address": "10.0.0.2"}, "old-ab", True, False, id="another machine"
        ),
        pytest.param({}, "old-ab", False, True, id="from 0.5.0"),
        pytest.param({}, "old-ab", True, False, id="from 0.5.0 in a shared home"),
    ],
)
def test_a_renamed_host_finds_its_folder_but_never_anothers(
    settings, known, is_shared, is_same, tmp_path, monkeypatch
):
    (tmp_path / "old-ab/state").mkdir(parents=True)
    if settings:
        (tmp_path / "old-ab/host.json").write_text(json.dumps(settings))
    monkeypatch.setenv("SSH_CONNECTION", "10.0.0.1 5 10.0.0.2 22")
    monkeypatch.setattr(bootstrap, "read_machine_id", lambda: "this")
    monkeypatch.setattr(bootstrap, "may_be_shared", lambda _: is_shared)
    folder = bootstrap.choose_folder(tmp_path, "new", {"grid": "ab", "folder": known})
    assert folder.name == ("old-ab" if is_same else "new-ab")


@pytest.mark.parametrize(
    ("mounted", "fstab", "restart"),
    [
        ("", "", "boot"),
        ("nas:/ {} nfs4 rw", "nas:/ {} nfs defaults", "boot"),
        ("nas:/ {} nfs4 rw", "#nas:/ {} nfs defaults", "uncertain"),
        ("/dev/b {} ext4 rw", "/dev/b {} ext4 rw,noauto", "uncertain"),
    ],
)
def test_a_service_survives_a_reboot_only_if_its_home_is_mounted_by_then(
    mounted, fstab, restart, tmp_path, monkeypatch
):
    for name, text in (("MOUNTS", f"/dev/a / ext4 rw\n{mounted}"), ("FSTAB", fstab)):
        (tmp_path / name).write_text(text.format(tmp_path))
        monkeypatch.setattr(machine, name, tmp_path / name)
    service = Mock(path=tmp_path / "unit", prepare_unattended=str)
    monkeypatch.setattr(lasting_peer, "find_login_service", lambda _: service)
    assert lasting_peer.LastingPeer(tmp_path, tmp_path).find_restart()[0] == restart
    assert machine.may_be_shared(tmp_path) == ("nfs" in mounted)


def test_an_install_dir_is_remembered_until_it_is_reset_and_leaves_nothing(tmp_path, monkeypatch):
    folder, disk = tmp_path / "home/lab1", tmp_path / "disk"
    folder.mkdir(parents=True)

    def install(place, current, *_):
        current.unlink(missing_ok=True)
        current.symlink_to(tempfile.mkdtemp(prefix="env-", dir=place))
        return Mock(install=current.resolve)

    monkeypatch.setattr(bootstrap, "HostInstaller", install)
    monkeypatch.setattr(subprocess, "call", lambda _: 0)
    for given, place in ((None, folder), (str(disk), disk), (None, disk), ("", folder)):
        assert bootstrap.HostFolder(folder, {"packages": None, "install_dir": given}).add()
        (environment,) = tmp_path.rglob("env-*")
        assert environment.is_relative_to(place)
    assert not list(disk.iterdir())


def test_the_gpu_extra_is_installed_as_long_as_the_peer_hashes_on_devices(tmp_path, monkeypatch):
    installer = Mock(return_value=Mock(install=lambda: tmp_path))
    monkeypatch.setattr(bootstrap, "HostInstaller", installer)
    monkeypatch.setattr(subprocess, "call", lambda _: 0)
    pyopencl, *for_cuda = build_wheel().gpu_requirements
    assert pyopencl.startswith("pyopencl") and "extra" not in pyopencl
    for system, processor, count in (("linux", "x86_64", 2), ("linux", "aarch64", 2), ("darwin", "arm64", 0)):
        host = {"sys_platform": system, "platform_machine": processor}
        assert sum(Requirement(one).marker.evaluate(host) for one in for_cuda) == count
    order = {"packages": None, "install_dir": None, "gpu_requirements": [pyopencl]}
    for words, packages in ((None, []), (["--hash-on", "all"], [pyopencl]), (None, [pyopencl]), ([], [])):
        order["uses_devices"] = grid_hosts._read_peer_options(words).uses_devices
        assert bootstrap.HostFolder(tmp_path, order).add()
        assert installer.call_args.args[-1] == packages


def test_a_new_list_of_packages_names_those_that_it_drops(tmp_path, monkeypatch, capsys):
    monkeypatch.setattr(bootstrap, "HostInstaller", Mock(return_value=Mock(install=lambda: tmp_path)))
    monkeypatch.setattr(subprocess, "call", lambda _: 0)
    for packages in (["apples", "Red_Pears>=1"], None, ["red-pears==2", "plums"]):
        assert "no longer has" not in capsys.readouterr().out
        assert bootstrap.HostFolder(tmp_path, {"packages": packages, "install_dir": None}).add()
    assert 'no longer has apples"' in capsys.readouterr().out


def test_an_install_dir_that_others_can_change_is_refused(tmp_path):
    root = tmp_path / f"zlb-hosts-{os.getuid()}"
    root.mkdir()
    root.chmod(0o777)
    with pytest.raises(bootstrap.SetupFailed, match="other accounts can change"):
        bootstrap.HostFolder(tmp_path / "lab1", {"packages": None, "install_dir": str(tmp_path)}).add()
