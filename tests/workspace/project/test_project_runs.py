"""Calls and commands with a project, from the submission to the returned files."""

import os
import subprocess
import sys
from concurrent.futures import Future
from pathlib import Path

import pytest

import zlb
from tests.support.commands import zlb_run
from tests.support.project_trees import write_files
from tests.support.separate_peers import start_separate_peers

pytestmark = pytest.mark.slow


@pytest.fixture
def grid(monkeypatch):
    monkeypatch.setenv("ZLB_PROJECT", ".")
    with zlb.Grid(1, requirements=[]) as grid:
        yield grid


def test_each_submit_and_stage_has_its_own_state_in_the_same_worker(grid):
    futures = []
    for text in "abc":
        write_files({"settings": text})
        futures.append(
            grid.submit(lambda: (Path("settings").read_text(), os.getpid(), os.getenv("ZLB_PROJECT")))
        )
    pid = futures[0].result()[1]
    assert [future.result() for future in futures] == [(text, pid, None) for text in "abc"]
    first = grid.map(lambda name: Path(name).write_text(name) and name, ["x", "y"])
    assert list(grid.map(lambda name: Path(name).read_text(), first)) == ["x", "y"]
    assert set(
        grid.map(lambda number: Path(f"data/{number}").touch() or len(os.listdir("data")), range(30))
    ) == {3}


def test_a_module_that_only_calls_import_is_as_new_as_the_project(grid, monkeypatch):
    monkeypatch.syspath_prepend(os.getcwd())
    for value in (1, 2):
        write_files({"generated.py": f"VALUE = {value}"})
        assert grid.submit(lambda: __import__("generated").VALUE).result() == value


def test_files_that_a_call_does_not_get_are_named_once(grid, caplog):
    def produce():
        write_files({"late": ""})
        yield "late"

    text = Future()
    second = grid.submit(str, grid.submit(Path("new").write_text, text))
    text.set_result("x")
    second.result()
    assert list(grid.map(os.path.exists, produce())) == [False]
    future, late = caplog.messages
    assert future.startswith("a call that takes the future of Path.write_text")
    assert late.startswith("late was written after")


@pytest.mark.parametrize("overlay", ["0", "1"])
def test_a_file_above_the_working_directory_arrives_at_its_place(grid, monkeypatch, overlay):
    def copy(path):
        path.with_name("copy").write_text(Path("../data/a").read_text() + path.read_text())
        return sorted(os.listdir("../data"))

    monkeypatch.setenv("ZLB_OVERLAY", overlay)
    write_files({".zlbignore": "data\n", "run/in": ""})
    os.chdir("run")
    assert grid.submit(copy, zlb.File("../data/a")).result() == ["a", "copy"]
    assert (Path("../data/copy").read_text(), os.listdir()) == ("1\n1\n", ["in"])


def test_commands_take_absolute_paths_in_send_and_return(project, monkeypatch):
    project = project.rename(project.with_name("study[1]"))
    monkeypatch.setenv("ZLB_OVERLAY", "0")
    write_files({".zlbignore": "data\n", "../far": "", "../sent": ""})
    sent = str(project.parent / "sent")
    command = f"ls {sent}; " + "ls data; cp {} {}.out; test -e ../far; test {/} = a"
    items = str(project / "data/a"), str(project / "data/b")
    end = zlb_run(
        "--project", "-kj1", "--send", sent, "--send", "{}", "--return", "{}.out", command, ":::", *items
    )
    assert (end.code, end.out, Path("data/a.out").read_text()) == (6, f"{sent}\na\n{sent}\nb\n", "1\n")
    assert Path("data/b.out").read_text() == "2\n"
    assert "../far is" not in end.err


@pytest.mark.parametrize("reading", ["cat ../far", "cat ../fa*", "cat ../f{}", "ls ../box", "ls ../box/"])
def test_the_link_to_an_outside_path_does_not_pass_for_a_removed_input(reading, monkeypatch):
    """The spare lay in the private copy, and its release could fail the next item."""
    monkeypatch.setenv("ZLB_OVERLAY", "0")
    write_files({"../far": "1", "../box/far": "2"})
    end = zlb_run("--project", f"{reading} > out; false", ":::", "ar")
    assert (end.code, "has removed" in end.err) == (6, False)
    assert Path("out").read_text() in ("1", "far\n")


def test_a_failed_item_says_why_its_files_are_not_returned():
    end = zlb_run("--return", "out", "ln -s /dev/null out; false", ":::", "a")
    assert end.code == 6
    assert "a failed item's files are not returned: the output out is a link" in end.err


MAIN = """
import sys, zlb
sys.path.append("../../shelf")
import lib
with zlb.Pool(where=sys.argv[1], project="..") as pool:
    print(pool.map(lib.work, "ab"))
"""
LIB = """
from pathlib import Path
def work(name):
    import far
    here = Path(__file__).parent
    (here / name).write_text((here.parent.parent / "settings").read_text() + far.TEXT)
    return (here / "secret").exists()
"""


def test_modules_on_a_peer_come_from_the_copy(tmp_path):
    with start_separate_peers(tmp_path, 1) as peers:
        os.chdir(peers.home)
        write_files({"shelf/far.py": "TEXT = 'y'", "p/settings": "x", "p/.zlbignore": "secret"})
        write_files({"p/src/main.py": MAIN, "p/src/lib/__init__.py": LIB, "p/src/lib/secret": ""})
        command = [sys.executable, "main.py", *peers.endpoints]
        printed = subprocess.check_output(
            command, cwd="p/src", env=os.environ | {"ZLB_OVERLAY": "0"}, timeout=120
        )
    assert (printed, Path("p/src/lib/b").read_text()) == (b"[False, False]\n", "xy")


def test_failed_commands_extend_a_log_but_not_their_items_or_rewritten_files():
    write_files({"log": "old\n", "table": "1\n"})
    command = "echo {} >> log; echo more >> {}; seq 2 | tee table; false"
    assert zlb_run("--project", "-j1", command, ":::", "data/a", "./data/b").code == 6
    assert sorted(Path("log").read_text().split()) == ["./data/b", "data/a", "old"]
    assert [Path(name).read_text() for name in ("data/a", "data/b", "table")] == ["1\n", "2\n", "1\n"]
