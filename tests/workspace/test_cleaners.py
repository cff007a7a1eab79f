"""A cleaner of old files on the machine that runs an item neither deletes the user's files nor changes a result."""

import os
import subprocess
import sys

import pytest

from tests.support import copy_machine
from tests.support.copy_machine import FILES
from tests.support.copy_worker import TIME, pack_files
from tests.support.skips import NOT_APPLICABLE
from zlb.workspace.directory.sentinels import CLEANED, Sentinel
from zlb.workspace.manifest import FileEntry, ManifestRules, pack_manifest

pytestmark = [
    pytest.mark.slow,
    pytest.mark.sampled(2),
    pytest.mark.skipif(sys.platform != "linux", reason=f"{NOT_APPLICABLE}it uses GNU tools"),
]


machine = copy_machine.machine


def clean(top, *test):
    subprocess.run(["find", top, "-type", "f", *test, "-delete"], check=False)


@pytest.mark.sampled(3)
@pytest.mark.parametrize("test", [("-mtime", "+30"), ("-atime", "+3"), ()], ids=["mtime", "atime", "birth"])
def test_attempt_is_void_and_the_next_worker_has_the_whole_project(machine, test):
    worker = machine.start()
    worker.enter()
    clean(machine.top / "trees", *test)
    assert "a cleaner" in str(worker.finish())
    assert "a cleaner" in str(worker.enter())
    assert machine.start().run("cat a d/b d/e/c; rm a") == ("onetwothree", ["DELETED_FILE a"])


def test_own_files_of_an_item_are_covered_and_a_cleaner_of_older_files_is_harmless(machine):
    worker = machine.start({})
    worker.enter(pack_files({"own": b"mine"}))
    clean(machine.top, "!", "-newermt", f"@{TIME // 10**9 - 1}")
    assert worker.finish() == []
    worker.enter(pack_files({"own": b"mine"}))
    clean(machine.top, "-mtime", "+30")
    assert "a cleaner" in str(worker.finish())


def test_cleaner_is_noticed_if_it_takes_only_the_oldest_file(machine):
    manifest = pack_manifest([FileEntry("own", 0o644, TIME // 2, 1, 0, 4)], (), ManifestRules())
    worker = machine.start()
    worker.enter([manifest, b"mine"])
    clean(machine.top, "!", "-newermt", f"@{TIME // 10**9 - 1}")
    assert str(worker.finish()) == CLEANED


def test_shared_file_may_be_older_than_the_sentinel(machine):
    """A cleaner by birth time takes all names of such a file, and nothing else."""
    worker = machine.start(FILES | {"large": bytes(5000)}, budget=100)
    assert worker.run("rm large")[1] == ["DELETED_FILE large"]
    worker.enter()
    clean(machine.top / "trees", "-size", "5000c")
    assert "a cleaner" in str(worker.finish())
    assert machine.start(FILES | {"large": bytes(5000)}, budget=100).run("wc -c <large") == ("5000", [])


def test_blob_that_was_removed_is_blamed_on_the_cleaner(machine):
    blob = machine.top / "blob"
    blob.write_bytes(b"data")
    own = pack_files({"own": blob})
    worker = machine.start()
    blob.unlink()
    assert str(worker.enter(own)) == CLEANED


@copy_machine.overlay
def test_item_never_runs_in_a_directory_that_has_taken_the_projects_name(machine):
    worker = machine.start()
    worker.run("true")
    machine.root.rename(machine.root.with_name("renamed"))
    machine.root.mkdir()
    assert str(worker.enter()) == CLEANED


def test_sentinel_is_listed_before_its_tree(tmp_path):
    """On a file system that lists by hash, one tree in 33 comes before all tries."""
    first = 0
    for number in range(40):
        Sentinel(tmp_path / str(number) / f"tree{number}").plant()
        sentinel, _ = os.listdir(tmp_path / str(number))
        first += sentinel.startswith(".sentinel")
    assert first >= 32


@pytest.mark.parametrize("is_project", [True, False], ids=["a project", "a sent directory"])
def test_local_call_is_repeated_without_using_a_retry(tmp_path, environment, is_project):
    """It has so many small files that the cleaner also takes the program's own batches of them."""
    (tmp_path / "study/data").mkdir(parents=True)
    (tmp_path / "store").mkdir()
    for number in range(30):
        path = tmp_path / f"study/data/{number}"
        path.write_bytes(os.urandom(100_000))
        os.utime(path, ns=(TIME, TIME))
    is_third = f"echo >>{tmp_path}/runs; test $(wc -l <{tmp_path}/runs) = 3"
    line = f"{is_third} || find {tmp_path}/store -type f -mtime +30 -delete"
    option = "project=True" if is_project else "files=['data']"
    script = f"""import subprocess, zlb
with zlb.Grid(1, {option}) as grid:
    print(grid.options(retries=1).submit(subprocess.getoutput, {line + "; cat data/* | wc -c"!r}).result())"""
    variables = environment | {"ZLB_STORE_DIR": str(tmp_path / "store")}
    ended = subprocess.run(
        [sys.executable, "-c", script],
        cwd=tmp_path / "study",
        env=variables,
        capture_output=True,
        text=True,
        check=False,
    )
    assert ended.stdout == "3000000\n", ended.stderr
    assert len(os.listdir(tmp_path / "study/data")) == 30
