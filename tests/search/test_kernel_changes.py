"""A search that resumes after an edit to something that its kernel uses."""

import importlib
import json
import os
import subprocess
import sys
from itertools import product
from pathlib import Path

import pytest

import zlb
from zlb.api.kernel_digests import digest_kernel
from zlb.kernels import load_kernel
from zlb.search.kernel_code import explain_doubt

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
    return int(n) == 100 + WANTED + TABLE[0] + helper()
"""
NAMES = "WANTED", "TABLE", "UNUSED", "helper"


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

    def run(kind, changed=""):
        write_kernel(kind, changed)
        sys.modules.pop("edited", None)
        importlib.invalidate_caches()
        kernel = importlib.import_module("edited").test
        candidates = {"numbers": range(3)} if kind == "int" else {"words": "words"}
        caplog.clear()
        with zlb.Grid(1, state_dir=state_dir) as grid:
            assert grid.search(kernel, checkpoint="saved", **candidates).result(120) == []
        return "".join(message for message in caplog.messages if "checkpoint" in message)

    yield run
    sys.modules.pop("edited", None)


@pytest.mark.sampled(2)
@pytest.mark.parametrize("kind", ["int", "bytes"])
def test_each_run_names_what_has_changed_since_the_saved_progress(search, kind):
    assert not search(kind)
    for name, _ in product(NAMES, range(2)):
        warning = search(kind, name)
        assert not warning if name == "UNUSED" else f"a change to edited.{name}." in warning
    assert not search(kind)


def edit_checkpoint(**fields):
    Path("saved").write_text(json.dumps(json.loads(Path("saved").read_text()) | fields))


def test_a_checkpoint_of_an_earlier_release_resumes_with_a_warning(search):
    search("int")
    edit_checkpoint(code={})
    assert "cannot compare" in search("int")


def test_a_hit_of_the_earlier_kernel_is_blamed_on_the_change(search):
    search("int")
    edit_checkpoint(hits=[["1", "01"]])
    with pytest.raises(ValueError, match="the kernel has changed"):
        search("int", "WANTED")


def test_a_checkpoint_without_progress_takes_the_new_values(search):
    search("int")
    edit_checkpoint(done=[])
    assert not search("int", "WANTED")
    assert "edited.WANTED" in search("int")


def test_the_command_compares_a_kernel_too(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("PYTHONPATH", str(tmp_path), prepend=os.pathsep)
    (package := tmp_path / "edited-1.dist-info").mkdir()
    (package / "METADATA").write_text("Name: edited\nVersion: 1\n")
    (package / "entry_points.txt").write_text("[zlb.kernels]\ntest = edited:test\n")
    command = "submit", "--local", "--algo=test", "--range=0:3", "--checkpoint=other"
    for changed in "", "WANTED":
        write_kernel("int", changed)
        ended = subprocess.run(
            [sys.executable, "-Bm", "zlb", *command], capture_output=True, text=True, check=False
        )
        assert ended.returncode == 3, ended.stderr
        assert ("edited.WANTED" in ended.stderr) == bool(changed)


def test_only_an_object_that_cannot_be_compared_is_doubted():
    generator = (n for n in range(3))
    code = digest_kernel(zlb.kernel(lambda n: n in generator))
    assert "cannot compare" in explain_doubt(code, code)
    assert not explain_doubt({}, digest_kernel(load_kernel("sha256")))
