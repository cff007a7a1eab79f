"""A resumed run first undoes the deliveries that its checkpoint lacks, so that each change is there once."""

import os
import signal
import subprocess
import sys
import threading
from contextlib import closing
from hashlib import sha256
from pathlib import Path

import pytest

import zlb
from tests.support.deliveries import enter_project, shell
from zlb.maps.checkpoint.before_resuming import prepare_to_resume
from zlb.workspace.outputs.file_delivery import FileDelivery

PROGRAM = """
import glob, os, signal, sys, zlb
from zlb.maps.checkpoint import map_checkpoint

def store_or_die(self, arrival, store=map_checkpoint.MapCheckpoint._store_arrival):
    if str(arrival.first) in sys.argv:
        os.kill(os.getpid(), signal.SIGKILL)
    store(self, arrival)
    self._commit([], True, False)

def edit(name):
    os.system(f"sed s/^/X/ {name} > t && mv t {name} && echo {name} >> log && {os.environ.get('THEN', ':')} {name}")

map_checkpoint.MapCheckpoint._store_arrival = store_or_die
with zlb.Grid(1, project=True, requirements=[]) as grid:
    list(grid.map(edit, sorted(glob.glob("*.txt")), checkpoint=os.environ.get("DB", "../c.db"), version="1"))
"""


@pytest.fixture(autouse=True)
def root(tmp_path, monkeypatch):
    enter_project(tmp_path, monkeypatch)
    shell("for n in 0 1 2; do echo $n > $n.txt; done; echo start > log")


def run(*dies_at):
    Path("../program.py").write_text(PROGRAM)
    with open("../said", "w") as said:
        code = subprocess.call([sys.executable, "../program.py", *dies_at], stderr=said)
    assert code == (-signal.SIGKILL if dies_at else 0), Path("../said").read_text()
    return Path("../said").read_text()


@pytest.mark.sampled(2)
@pytest.mark.slow
@pytest.mark.parametrize("keeps_versions", ["1", "0"])
def test_each_change_is_there_once_after_a_kill(keeps_versions, monkeypatch):
    monkeypatch.setenv("ZLB_UNDO", keeps_versions)
    run("1")
    assert Path("1.txt").read_text() == "X1\n"
    said = run()
    assert [Path(f"{n}.txt").read_text() for n in range(3)] == ["X0\n", "X1\n", "X2\n"]
    assert Path("log").read_text().split() == ["start", "0.txt", "1.txt", "2.txt"]
    assert "the checkpoint" not in said and "stopped" not in said
    assert bool(os.listdir("../state/undo")) == (keeps_versions == "1")


@pytest.mark.slow
def test_a_change_that_cannot_be_undone_is_named():
    run("1")
    shell("echo mine >> log")
    assert "just after it had changed log, which cannot be undone" in run()
    assert Path("1.txt").read_text() == "X1\n"


@pytest.mark.slow
def test_an_item_that_a_pattern_no_longer_finds_stays_done(monkeypatch):
    monkeypatch.setenv("THEN", "gzip")
    run("1")
    run()
    assert sorted(map(str, Path().glob("*.txt*"))) == ["0.txt.gz", "1.txt.gz", "2.txt.gz"]


@pytest.mark.slow
def test_nothing_is_undone_if_the_checkpoint_was_deleted():
    run("1")
    os.unlink("../c.db")
    run()
    assert Path("1.txt").read_text() == "XX1\n"


@pytest.mark.slow
def test_each_change_is_there_once_in_a_project_that_was_renamed_with_its_checkpoint(monkeypatch):
    monkeypatch.setenv("DB", "c.db")
    run("0")
    os.rename("../project", "../renamed")
    run()
    assert [Path(f"{n}.txt").read_text() for n in range(3)] == ["X0\n", "X1\n", "X2\n"]
    assert Path("log").read_text().split() == ["start", "0.txt", "1.txt", "2.txt"]


@pytest.mark.slow
def test_a_copy_of_a_checkpoint_names_the_changes_that_it_lacks_once(caplog):
    run("1")
    shell("cp ../c.db* .")
    for _ in range(2):
        prepare_to_resume(Path("../state").resolve(), Path("c.db"), set)
    assert caplog.text.count("lacks the results of items that have changed 1.txt") == 1
    run()
    assert Path("1.txt").read_text() == "X1\n"


def test_the_names_that_an_older_release_has_left_are_reported_once(tmp_path, caplog):
    (checkpoint := tmp_path.resolve() / "c.db").touch()
    names = tmp_path / "cache/zlb/unsaved-changes-v1" / sha256(bytes(checkpoint)).hexdigest()[:32]
    names.parent.mkdir(parents=True)
    names.write_bytes(b"a\0log\0")
    for _ in range(2):
        prepare_to_resume(tmp_path, checkpoint, set)
    assert caplog.text.count("had changed a, log") == 1


@pytest.mark.slow
def test_a_call_that_is_cancelled_while_its_files_arrive_is_stored(monkeypatch, caplog):
    def edit(path):
        path.write_text(path.read_text() * 2)

    def apply_and_cancel(delivery):
        written = apply(delivery)
        grid._calls.shutdown(wait=False, cancel_waiting=True, cancel_running=True)
        has_cancelled.set()
        return written

    def start_map():
        return grid.options(outputs="data").map(edit, [zlb.File("data")], checkpoint="c.db")

    Path("data").write_text("x")
    apply = FileDelivery.apply
    has_cancelled = threading.Event()
    with monkeypatch.context() as patch, zlb.Grid(1) as grid:
        patch.setattr(FileDelivery, "apply", apply_and_cancel)
        with closing(start_map()):
            assert has_cancelled.wait(60)
    with zlb.Grid(1) as grid:
        list(start_map())
    assert (Path("data").read_text(), caplog.messages) == ("xx", [])
