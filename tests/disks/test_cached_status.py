"""Decisions about files do not rest on a cached status. The cache is imitated here; `test_nfs.py` has a real one."""

import errno
import os
import sys
import time
from pathlib import Path
from types import SimpleNamespace

import pytest

import zlb
from tests.support.deliveries import deliver, deliver_declared, enter_project, refuse, run_item, shell
from zlb.drivers.system import fresh_status, statx
from zlb.drivers.system.fresh_status import fresh_exists, fresh_lexists, fresh_stat
from zlb.maps.checkpoint.stored_outputs import check_output, describe_output
from zlb.maps.checkpoint.watched_inputs import describe_files, find_changed_file
from zlb.software.packages.contents import measure_files
from zlb.workspace.directory.call_files import Writing
from zlb.workspace.inputs.input_files import File
from zlb.workspace.project.definition import Project
from zlb.workspace.project.scan import ProjectScan
from zlb.workspace.undo.versions import find_status

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="not applicable: only Linux has statx")


class CachingClient:
    """Keeps a status until `statx` renews that file, and an absence until it renews a directory above."""

    def __init__(self):
        self.type = b"nfs4"
        self.now = -time.monotonic_ns()  # a second for which no other test has left a type of disk
        self.renewed = []
        self._cached = {}
        self._stat = os.stat

    def look(self, *names):
        for name in names:
            self._cached[os.path.abspath(name)] = os.stat(name) if os.path.exists(name) else None

    def stat(self, path, **options):
        key = path if isinstance(path, int) else os.path.abspath(os.fsdecode(path))
        if key not in self._cached:
            return self._stat(path, **options)
        return self._cached[key] or refuse(errno.ENOENT)()

    def statx(self, directory, name, flags, mask):
        assert flags & statx.AT_STATX_FORCE_SYNC
        self.renewed.append(name)
        path = os.path.abspath(os.fsdecode(name))
        for other, status in list(self._cached.items()):
            if other == path if status else other.startswith(f"{path}/"):
                del self._cached[other]
        self.stat(name, follow_symlinks=not flags & statx.AT_SYMLINK_NOFOLLOW)


@pytest.fixture
def client(tmp_path, monkeypatch):
    enter_project(tmp_path, monkeypatch)
    client = CachingClient()
    monkeypatch.setattr(fresh_status, "time", SimpleNamespace(monotonic=lambda: client.now))
    monkeypatch.setattr(fresh_status, "read_device_type", lambda _: client.type)
    monkeypatch.setattr(statx, "call_statx", client.statx)
    monkeypatch.setattr(os, "stat", client.stat)
    monkeypatch.setattr(
        os, "lstat", lambda path, **options: client.stat(path, follow_symlinks=False, **options)
    )
    return client


def test_directory_is_renewed_before_the_file_unless_it_was_listed(client):
    fresh_stat("d/b")
    fresh_stat("a", is_listed=True)
    assert client.renewed == [b"d", b"d/b", b"a"]


def test_local_disk_is_not_asked_until_a_network_disk_gets_its_number(client):
    client.type = b"ext4"
    assert fresh_exists("a")
    assert not fresh_exists("x/y")
    assert not client.renewed
    client.type = b"nfs"
    client.now += 1
    assert fresh_exists("a")
    assert client.renewed


def test_new_and_removed_entries_are_seen(client):
    client.look("x", "x/y", "a")
    shell("mkdir x; ln -s nowhere x/y; rm a")
    assert fresh_lexists("x/y")
    assert not fresh_exists("x/y")
    assert not fresh_exists("a")


def test_only_a_lack_of_statx_is_ignored(client, monkeypatch):
    monkeypatch.setattr(statx, "call_statx", refuse(errno.ENOSYS))
    assert fresh_stat("a").st_size == 2
    monkeypatch.setattr(statx, "call_statx", refuse(errno.EIO))
    with pytest.raises(OSError, match="Input/output error: 'a'"):
        fresh_stat("a", is_listed=True)


SIZES = {
    "project": lambda: ProjectScan(Project(os.getcwd())).files["d/b"].st_size,
    "sent directory": lambda: File("d").snapshot().list_files()[0][1].st_size,
    "package": lambda: measure_files({"b": "d/b"})[1],
    "undo": lambda: find_status("d/b").st_size,
}


@pytest.mark.parametrize("reader", SIZES)
def test_rewritten_file_is_seen(reader, client):
    client.look("d/b")
    shell("echo longer > d/b")
    assert SIZES[reader]() == len("longer\n")


def test_a_large_sent_directory_is_renewed_periodically_and_for_each_map(client):
    def count_requests():
        client.renewed.clear()
        File("d").snapshot()
        return len(client.renewed)

    assert count_requests() == count_requests() > 0
    shell("cd d; touch $(seq 20)")
    assert count_requests() > 20
    assert count_requests() == 0
    client.now += 3600
    assert count_requests() > 20
    with zlb.Grid(1) as grid:
        assert list(grid.map(abs, [])) == []
    assert count_requests() > 20


def test_checkpoint_sees_a_rewritten_output(client):
    output = describe_output(".", "a")
    client.look("a")
    shell("echo edited > a")
    with pytest.raises(OSError, match="other contents"):
        check_output(".", output, is_shared=False)


def test_checkpoint_sees_a_rewritten_input_that_an_argument_names(client):
    shell("truncate -s 100M a")  # which is never read
    records = describe_files(".", ["a"])
    client.look("a")
    shell("echo edited >> a")
    assert find_changed_file(".", records, ["a"]) == "a"


def test_delivery_sees_a_file_that_was_made_while_it_wrote_its_drafts(client, caplog):
    def make_file():
        client.look("new")
        shell("echo mine > new")
        return True

    deliver_declared(run_item("echo output > new", Writing.UNKNOWN), os.getcwd(), ["new"], make_file)
    assert "files that their calls have not seen" in caplog.text


def test_delivery_does_not_delete_an_extended_file(client):
    changes = run_item("rm a")
    client.look("a")
    shell("echo edited >> a")
    deliver(changes)
    assert Path("a").read_text() == "a\nedited\n"
