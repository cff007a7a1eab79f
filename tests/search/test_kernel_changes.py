"""A search that resumes after an edit to something that its kernel uses."""

import hashlib
import importlib
import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

import zlb
from zlb.kernels import load_kernel
from zlb.search.copies.kernel_code import explain_difference
from zlb.search.copies.kernel_digests import digest_kernel

pytestmark = pytest.mark.slow

SOURCE = """
import numba, numpy, zlb
WANTED = {WANTED}
TABLE = numpy.array([{TABLE}])
UNUSED = {UNUSED}

{decorator}
def helper():
    return {helper}

@zlb.kernel
def test(n: {kind}):
    return int(n) == 100 + {function} + WANTED + TABLE[0] + helper()
"""
NAMES = "WANTED", "TABLE", "UNUSED", "helper", "function"


def write_kernel(kind, changed):
    values = {name: int(name == changed) for name in NAMES}
    decorator = "@numba.njit" if kind == "int" else ""
    Path("edited.py").write_text(SOURCE.format(kind=kind, decorator=decorator, **values))


@pytest.fixture
def search(tmp_path, monkeypatch, state_dir, caplog):
    """Return a function that runs the search with one value changed, and returns its warnings."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setattr(sys, "dont_write_bytecode", True)
    monkeypatch.setattr("zlb.kernels._registered", {})
    Path("words").write_text("1\n2\n")

    def run(kind, changed="", **options):
        write_kernel(kind, changed)
        sys.modules.pop("edited", None)
        importlib.invalidate_caches()
        kernel = importlib.import_module("edited").test
        candidates = {"numbers": range(3)} if kind == "int" else {"words": "words"}
        caplog.clear()
        with zlb.Grid(1, state_dir=state_dir) as grid:
            assert grid.search(kernel, checkpoint="saved", **candidates, **options).result(120) == []
        return "".join(message for message in caplog.messages if "checkpoint" in message)

    yield run
    sys.modules.pop("edited", None)


@pytest.mark.sampled(2)
@pytest.mark.parametrize("kind", ["int", "bytes"])
def test_a_checkpoint_is_refused_after_any_change_that_the_kernel_reaches(search, kind):
    assert not search(kind)
    assert not search(kind, "UNUSED")
    for name in "WANTED", "TABLE", "helper":
        with pytest.raises(ValueError, match=f"a change to edited.{name}. Pass --if-changed"):
            search(kind, name)
    assert not search(kind)


@pytest.mark.parametrize("changed", ["WANTED", "function"])
def test_restart_sets_the_progress_aside_and_reuse_accepts_it(search, changed):
    search("int")
    first = Path("saved").read_text()
    assert "so it is now saved.old1" in search("int", changed, if_changed="restart")
    assert not search("int", changed, if_changed="restart")
    assert "saved.old2" in search("int", if_changed="restart")
    assert Path("saved.old1").read_text() == first
    assert not search("int", changed, if_changed="reuse")
    assert not search("int", changed)


def test_if_changed_is_checked_and_accepts_no_other_search(search, state_dir):
    search("int")
    with pytest.raises(ValueError, match="another search"):
        search("int", until="all", if_changed="restart")
    with pytest.raises(ValueError, match="if_changed must be"):
        search("int", if_changed="ignore")
    with zlb.Grid(1, state_dir=state_dir) as grid, pytest.raises(ValueError, match="needs a checkpoint"):
        grid.search("md5", range(9), difficulty=1, if_changed="reuse")


def edit_checkpoint(**fields):
    Path("saved").write_text(json.dumps(json.loads(Path("saved").read_text()) | fields))


def test_files_and_variables_count_unless_the_run_has_written_them(tmp_path, monkeypatch):
    def kernel(n):
        return Path("data").read_text() == os.getenv("WANTED") and Path("log").exists()

    def explain(saved):
        return explain_difference(saved, digest_kernel(kernel).parts)

    monkeypatch.chdir(tmp_path)
    Path("data").write_text("1")
    first = digest_kernel(kernel).list_saved()
    Path("log").write_text("a")
    assert not explain(first)
    second = digest_kernel(kernel)
    Path("log").write_text("ab")
    saved = second.list_saved()
    assert not explain(saved)
    Path("data").write_text("2")
    assert explain(saved).endswith("a change to the file data")
    Path("data").write_text("1")
    monkeypatch.setenv("WANTED", "1")
    assert explain(saved).endswith("a change to the environment variable WANTED")


def test_a_checkpoint_of_an_earlier_release_resumes_with_a_warning(search):
    search("int")
    edit_checkpoint(code={})
    assert "an earlier release" in search("int")


def test_what_an_earlier_release_has_recorded_is_compared(search):
    search("int")
    code = json.loads(Path("saved").read_text())["code"]
    edit_checkpoint(code={"edited.WANTED": code["edited.WANTED"]})
    with pytest.raises(ValueError, match=r"a change to edited\.WANTED"):
        search("int", "WANTED")
    assert not search("int")


def test_a_hit_of_the_earlier_kernel_is_blamed_on_the_change(search):
    search("int")
    edit_checkpoint(hits=[["1", "01"]])
    with pytest.raises(ValueError, match="the kernel has changed"):
        search("int", "WANTED", if_changed="reuse")


def test_a_checkpoint_without_progress_takes_the_new_values(search):
    search("int")
    edit_checkpoint(done=[])
    assert not search("int", "WANTED")
    with pytest.raises(ValueError, match=r"edited\.WANTED"):
        search("int")


@pytest.mark.parametrize("folder", ["mine", "site-packages"])
def test_the_command_compares_a_kernel_too(tmp_path, monkeypatch, folder):
    (package := tmp_path / folder / "edited-1.dist-info").mkdir(parents=True)
    monkeypatch.chdir(package.parent)
    monkeypatch.setenv("PYTHONPATH", str(package.parent), prepend=os.pathsep)
    (package / "METADATA").write_text("Name: edited\nVersion: 1\n")
    (package / "entry_points.txt").write_text("[zlb.kernels]\ntest = edited:test\n")
    command = "submit", "--local", "--algo=test", "--range=0:3", "--checkpoint=other"
    for changed in "", "WANTED":
        write_kernel("int", changed)
        ended = subprocess.run(
            [sys.executable, "-Bm", "zlb", *command], capture_output=True, text=True, check=False
        )
        assert ended.returncode == (2 if changed else 3), ended.stderr
        assert ("before a change" in ended.stderr) == bool(changed)


def digest_returning(value):
    return digest_kernel(zlb.kernel(lambda n: value)).parts


def test_only_an_object_that_cannot_be_compared_is_refused_without_a_change():
    code = digest_returning(n for n in range(3))
    assert "cannot compare" in explain_difference(code, code)
    assert not explain_difference({}, digest_kernel(load_kernel("sha256")).parts)


@pytest.mark.parametrize("make", [lambda *keys: dict.fromkeys(keys), lambda a, b: hashlib.md5(a + b)])
def test_the_order_of_a_dict_and_the_state_of_a_hash_count(make):
    saved = digest_returning(make(b"a", b"b"))
    assert not explain_difference(saved, digest_returning(make(b"a", b"b")))
    assert "a change" in explain_difference(saved, digest_returning(make(b"b", b"a")))
