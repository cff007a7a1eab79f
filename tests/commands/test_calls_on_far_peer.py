"""A call without a project fails if it leaves a file on a peer, where that would be lost."""

import os
import sys
from pathlib import Path

import pytest

import zlb

pytestmark = pytest.mark.slow


def write(name, keeps=True):
    Path(name).parent.mkdir(exist_ok=True)
    Path(name).write_text("result")
    if not keeps:
        os.unlink(name)
    return name


def test_each_call_that_leaves_a_file_fails_and_no_other(far):
    with zlb.Grid(far.endpoint, initializer=write, initargs=["model/weights"]) as grid:
        for name in ("out/a", "out/a", "b"):
            with pytest.raises(OSError, match=f"such as {name}, would be discarded"):
                grid.submit(write, name).result()
        assert grid.submit(write, "scratch", keeps=False).result() == "scratch"
        assert grid.submit(write, ".cache/index").result() == ".cache/index"
        assert grid.submit(os.path.exists, "model/weights").result()


MODULE = """
def add(text):
    with open("started", "a") as file:
        return file.write(text)
add("imported")
"""


@pytest.mark.parametrize("has_input", [False, True])
def test_a_file_of_an_import_counts_only_if_a_call_changes_it(far, monkeypatch, has_input):
    def use(text, *_):
        import starting_module

        return text and starting_module.add(text)

    Path("starting_module.py").write_text(MODULE)
    monkeypatch.syspath_prepend(os.getcwd())
    monkeypatch.delitem(sys.modules, "starting_module", raising=False)
    use("")
    inputs = [zlb.File("starting_module.py")] * has_input
    with zlb.Grid(far.endpoint) as grid:
        assert grid.submit(use, "", *inputs).result() == ""
        with pytest.raises(OSError, match="such as started, would be discarded"):
            grid.submit(use, "called", *inputs).result()
        assert grid.submit(use, "", *inputs).result() == ""


def make_search(way):
    def search(directory):
        import glob

        if way == "glob":
            return glob.glob(f"{directory}/*.txt")
        if way == "walk":
            return list(os.walk(directory))
        return list(Path(directory).rglob("*.txt"))

    return search


@pytest.mark.parametrize("way", ["glob", "walk", "pathlib"])
@pytest.mark.parametrize("spell", [str, os.path.abspath], ids=["relative", "absolute"])
def test_a_call_fails_if_it_searches_a_directory_that_only_the_program_has(far, way, spell):
    write("raw/a.txt")
    with (
        zlb.Grid(far.endpoint) as grid,
        pytest.raises(zlb.JobFailed, match="raw, which exists here but not there"),
    ):
        grid.submit(make_search(way), spell("raw")).result()


def test_other_searches_in_vain_are_no_failure(far, monkeypatch):
    def make_own(directory):
        found = list(os.walk(directory))
        os.mkdir(directory)
        return found

    def use_module():
        import listing_module

        return listing_module.FILES is not None

    write("raw/a.txt")
    write(".cache/a.txt")
    write("scratch/a.txt")
    os.mkdir("empty")
    Path("listing_module.py").write_text("import glob\nFILES = glob.glob('raw/*')")
    monkeypatch.syspath_prepend(os.getcwd())
    with zlb.Grid(far.endpoint) as grid:
        assert list(grid.map(make_search("glob"), ["nowhere", "empty", ".cache", "/usr/nothing"])) == [[]] * 4
        assert grid.submit(make_own, "scratch").result() == []
        assert grid.submit(use_module).result()
        assert grid.submit(make_search("walk"), zlb.File("raw")).result()
