"""Volunteers read files only on request, and nobody gets zlb's keys."""

import os
import shutil
from contextlib import closing

import pytest

from tests.support.grid_machines import GridMachines
from tests.support.internet import Internet, explain_unavailable
from tests.support.processes import Process
from zlb.core import files
from zlb.drivers.curve import own_curve_key
from zlb.files import FileClient
from zlb.files.numbered_files import NumberedFiles
from zlb.files.shared_directory import SharedDirectory
from zlb.membership.key_filter import KeyFilter
from zlb.membership.signing_key import own_key
from zlb.protocols.membership.permissions import GridRole

KEYS = "curve.key", "key.pem", "grid.pem"
TRY = """
import sys
from zlb.files import FileClient
for mode in "ra":
    try:
        FileClient(sys.argv[1]).open("a.csv", mode).close()
        print("allowed")
    except OSError as error:
        print(error)
"""


def make_keys(state_dir):
    own_curve_key(state_dir)
    own_key(state_dir)
    own_key(state_dir, "grid.pem")


@pytest.fixture
def home(tmp_path):
    make_keys(tmp_path / "home/state")
    return tmp_path / "home"


@pytest.fixture
def shared(home):
    with closing(SharedDirectory(home, writable=True, keys=KeyFilter([home / "state"]))) as directory:
        yield directory


def read(shared, path):
    found = shared.perform(files.Lookup(path.encode(), files.Follow.ALL))
    return bytes(shared.perform(files.ReadFile(found.handle, 0, 1000)).data)


def assert_withheld(shared, home, path):
    with pytest.raises(PermissionError):
        read(shared, path)
    assert not shared.perform(files.ReadFiles(((path.encode(), (home / path).stat().st_size),))).files


@pytest.mark.slow
@pytest.mark.parametrize("options", [(), ("--volunteers",)])
def test_a_volunteer_reads_only_on_request_and_never_writes(tmp_path, spawn, options):
    if why := explain_unavailable():
        pytest.skip(why)
    (tmp_path / "data").mkdir()
    (tmp_path / "data/a.csv").touch()
    with Internet() as internet:
        machines = GridMachines(internet, tmp_path)
        store, volunteer = machines.add("store"), machines.add("volunteer", GridRole.WORKER)
        words = "files", "serve", str(tmp_path / "data"), "--writable", "--listen", "tcp://*:7201", *options
        state = "--state-dir", str(store.state_dir)
        spawn(Process, "zlb.cli.main", *words, *state, prefix=store.host.command()).wait_for("zlb://")
        url = store.endpoint(7201).replace("tcp://", "zlb://")
        reading, writing = volunteer.run("-c", TRY, url).splitlines()
    assert reading == "allowed" if options else "--volunteers" in reading
    assert "a worker may not" in writing


@pytest.mark.slow
def test_the_command_withholds_its_state_directory(home, start_server, monkeypatch):
    monkeypatch.setenv("ZLB_STATE_DIR", str(home / "state"))
    with start_server(home) as url, FileClient(url) as client:
        assert [entry.name for entry in client.list("")] == [b"state"]
        with pytest.raises(PermissionError):
            list(client.list("state"))


def test_the_state_directory_is_not_entered_under_any_name(shared, home):
    (home / "state/jobs").mkdir()
    (home / "state/jobs/variables").write_text("TOKEN=1")
    (home / "link").symlink_to("state/jobs")
    for path in ("state/jobs/variables", "link/variables"):
        with pytest.raises(PermissionError):
            read(shared, path)
    (home / "state").rename(home / "moved")
    with pytest.raises(PermissionError):
        read(shared, "moved/jobs/variables")


def test_the_state_directory_itself_is_not_served(home):
    with pytest.raises(PermissionError, match="state directory"):
        SharedDirectory(home / "state", writable=False, keys=KeyFilter([home / "state"]))


@pytest.mark.parametrize("name", KEYS)
@pytest.mark.parametrize("duplicate", [os.link, shutil.copy])
def test_a_key_is_withheld_under_another_name(shared, home, name, duplicate):
    duplicate(home / "state" / name, home / "backup")
    assert_withheld(shared, home, "backup")


def test_a_key_is_withheld_if_it_is_copied_into_an_open_file(shared, home):
    (home / "backup").write_text("old")
    assert read(shared, "backup") == b"old"
    shutil.copy(home / "state/grid.pem", home / "backup")
    assert_withheld(shared, home, "backup")


def test_a_storage_server_withholds_a_copy_of_its_key(home, tmp_path):
    (tmp_path / "blocks").mkdir()
    with closing(NumberedFiles(tmp_path / "blocks", KeyFilter([home / "state"]))) as storage:
        handle = storage.perform(files.CreateNumber()).handle
        storage.perform(files.WriteFile(handle, 0, (home / "state/grid.pem").read_bytes()))
        with pytest.raises(PermissionError):
            storage.perform(files.ReadFile(handle, 1, 50))


def test_a_feed_withholds_the_same_files(home):
    make_keys(home / "second")
    own_key(home / "tls")
    (home / "state/members.json").write_text("{}")
    (home / "link").symlink_to("second/key.pem")
    shutil.copy(home / "state/key.pem", home / "backup")
    keys = KeyFilter([home / "state"])
    for name in "state/members.json", "second/curve.key", "link", "backup":
        assert keys.withholds(home / name, (home / name).read_bytes()), name
    assert not keys.withholds(home / "tls/key.pem", (home / "tls/key.pem").read_bytes())


@pytest.mark.parametrize("name", KEYS)
def test_the_keys_of_another_state_directory_are_withheld_and_keep_their_names(shared, home, name):
    make_keys(home / "second")
    path = f"second/{name}"
    assert_withheld(shared, home, path)
    handle = shared.perform(files.Lookup(path.encode())).handle
    for operation in (
        files.RenameFile(path.encode(), b"plain", handle),
        files.LinkFile(path.encode(), b"plain"),
        files.RemoveName(path.encode(), False, handle),
    ):
        with pytest.raises(PermissionError):
            shared.perform(operation)


def test_another_programs_key_file_is_served(shared, home):
    own_key(home / "tls")
    assert read(shared, "tls/key.pem") == (home / "tls/key.pem").read_bytes()


def test_a_key_is_known_in_any_case_of_its_name():
    """On macOS, that spelling opens the same file."""
    assert KeyFilter().is_key_name(b"Curve.KEY", -1)
