"""A call without a project fails if it leaves a file on a peer, where that would be lost."""

import linecache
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
        if way == "exists":
            return os.path.exists(directory)
        if way == "is_dir":
            return Path(directory).is_dir()
        if way == "walk":
            return list(os.walk(directory))
        return list(Path(directory).rglob("*.txt"))

    return search


@pytest.mark.parametrize(
    ("way", "spell"),
    [
        *((way, str) for way in ("glob", "walk", "pathlib", "exists", "is_dir")),
        *((way, os.path.abspath) for way in ("glob", "walk", "pathlib")),
    ],
)
def test_only_the_call_fails_that_looks_for_a_path_of_the_program(far, way, spell):
    write("raw/a.txt")
    with zlb.Grid(far.endpoint) as grid:
        for _ in range(2):
            with pytest.raises(zlb.JobFailed, match="raw, which exists here but not on its machine"):
                grid.submit(make_search(way), spell("raw")).result()
            assert grid.submit(abs, -1).result() == 1


def test_a_search_below_the_home_of_the_peer_means_the_users_home(far, monkeypatch):
    def search():
        return list(os.walk(Path.home() / "raw"))

    write("raw/a.txt")
    with zlb.Grid(far.endpoint) as grid:
        assert grid.submit(search).result() == []
        monkeypatch.setenv("HOME", os.getcwd())
        with pytest.raises(zlb.JobFailed, match="raw, which exists here"):
            grid.submit(search).result()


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
        assert not grid.submit(make_search("exists"), os.path.abspath("raw")).result()
        assert grid.submit(linecache.getline, "raw/a.txt", 1).result() == ""
        with pytest.raises(FileNotFoundError):
            grid.submit(os.scandir, "raw").result()
        assert grid.submit(make_search("walk"), zlb.File("raw")).result()


@pytest.mark.parametrize(("volunteers", "verify"), [(False, "spot:1"), (True, None)])
def test_a_result_that_is_data_does_not_count_after_a_missed_path(far, volunteers, verify):
    write("raw/a.txt")
    with zlb.Grid(far.endpoint, volunteers=volunteers) as grid:
        checked = grid.options(verify=verify) if verify else grid
        with pytest.raises(zlb.JobFailed, match="raw, which exists here"):
            checked.submit(make_search("glob"), "raw").result()
        if volunteers:
            with pytest.raises(zlb.JobFailed, match="raw, which exists here"):
                grid.map(make_search("glob"), ["raw"], detach=True).result()
        assert checked.submit(make_search("glob"), "nowhere").result() == []
        with pytest.raises(FileNotFoundError):
            checked.submit(lambda: os.scandir("raw")).result()
