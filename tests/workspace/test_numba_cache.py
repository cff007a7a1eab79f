"""What numba has compiled serves the later items of a machine, but never another version of the project."""

import os
import subprocess
import sys
from types import SimpleNamespace

import pytest

from tests.support import copy_machine
from tests.support.copy_worker import pack_files
from tests.support.skips import NOT_APPLICABLE
from zlb.drivers.process_setup import keep_kernels_in, restore_numba_default
from zlb.workspace.directory.file_tree import FileTree, TreeSurvey
from zlb.workspace.directory.numba_cache import NumbaCache

pytestmark = [
    pytest.mark.slow,
    pytest.mark.sampled(2),
    pytest.mark.skipif(sys.platform != "linux", reason=f"{NOT_APPLICABLE}it uses GNU tools"),
]

FILES = {"d": None, "d/kernel.py": b"kernel", "settings": b"1"}
LOOK = "cat d/__pycache__/* 2>/dev/null"
KERNEL = """
import numba, helper
@numba.njit(cache=True)
def read():
    return helper.VALUE
print(read(), "compiled" if read.stats.cache_misses else "cached")
"""
machine = copy_machine.machine


def write_cache(text, names="f.nbi"):
    return f"mkdir -p d/__pycache__; cd d/__pycache__; printf {text} | tee {names} >/dev/null"


def test_all_workers_get_what_any_has_compiled(machine):
    first, second = machine.start(FILES), machine.start(FILES)
    second.enter()
    assert first.run(write_cache("a", "f.nbi f.1.nbc f.pyc")) == ("", [])
    second.shell(write_cache("b", "g.nbi"))
    second.finish()
    assert first.run(f"{LOOK}; rm -r d/__pycache__") == ("aab", [])
    second.run(write_cache("c", "f.nbi f.2.nbc"))
    assert first.run(LOOK) == second.run(LOOK) == ("accb", [])


def test_only_added_data_leaves_the_cache_valid(machine):
    worker = machine.start(FILES)
    worker.run(write_cache("a"))
    for files, expected in (
        (FILES | {"output": b"new"}, "a"),
        (FILES | {"settings": b"2"}, ""),
        (FILES | {"new.py": b"new"}, ""),
        ({"d": None, "d/kernel.py": b"kernel"}, ""),
    ):
        machine.start(files, worker)
        assert worker.run(LOOK)[0] == expected, files


def test_an_item_with_other_code_shares_nothing(machine):
    worker = machine.start(FILES)
    worker.initialize(write_cache("a"))
    worker.run(f"echo >> d/kernel.py; {write_cache('b')}")
    worker.run(f"mkdir new; cd new; {write_cache('b')}")
    for name in ("own.py", "settings"):
        assert worker.run(f"{LOOK}; {write_cache('b')}", pack_files({name: b"own"}))[0] == ""
    assert worker.run(f"{LOOK}; test -e new && echo new")[0] == "a"


def test_a_worker_that_may_hold_older_modules_saves_nothing(machine):
    worker = machine.start(FILES)
    machine.start(FILES | {"d/kernel.py": b"edited"}, worker)
    worker.run(write_cache("a"))
    assert worker.run(LOOK)[0] == ""


def test_installing_a_package_drops_the_cache(tmp_path):
    site = tmp_path / "lib/python3.11/site-packages"
    site.mkdir(parents=True)
    os.utime(site, (0, 0))
    name = "__pycache__/f.nbi"
    (tmp_path / name).parent.mkdir()
    (tmp_path / name).touch()
    trees = SimpleNamespace(path=tmp_path, note_size=lambda *_: None)
    survey = TreeSurvey({}, {name: (tmp_path / name).stat()}, set(), [])
    NumbaCache(trees, [str(tmp_path)]).keep(FileTree(str(tmp_path), None), survey)
    assert name in NumbaCache(trees, [str(tmp_path)]).offer({})
    (site / "new").mkdir()
    assert not NumbaCache(trees, [str(tmp_path)]).offer({})


@pytest.mark.parametrize("users", [{}, {"NUMBA_CACHE_DIR": "mine"}])
def test_only_the_peers_own_cache_directory_is_withdrawn(users, monkeypatch, tmp_path):
    monkeypatch.setattr(os, "environ", dict(users))
    keep_kernels_in(tmp_path)
    restore_numba_default()
    assert os.environ == {"ZLB_KERNEL_DIR": str(tmp_path), **users}


@pytest.mark.nightly
def test_numba_compiles_once_for_each_version_of_a_helper(tmp_path, monkeypatch):
    project = tmp_path / "project"
    project.mkdir()
    (project / "kernel.py").write_text(KERNEL)
    for name in ("NUMBA_CACHE_DIR", "ZLB_NUMBA_CACHE_DIR"):  # as a peer sets them
        monkeypatch.setenv(name, str(tmp_path / "kernels"))
    command = [sys.executable, "-m", "zlb", "run", "--local", "-j1", "--project", sys.executable, "kernel.py"]
    for value in "12":
        (project / "helper.py").write_text(f"VALUE = {value}")
        printed = subprocess.check_output([*command, ":::", "a", "b"], cwd=project, text=True)
        assert printed.splitlines() == [f"{value} compiled", f"{value} cached"]
