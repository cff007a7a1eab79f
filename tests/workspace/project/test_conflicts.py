"""If items, or an item and the user, change one file, no version is lost, and the result is a shell's or a failure."""

import glob
import logging
import os
import random
import time
from pathlib import Path

import pytest

import zlb
from tests.support.commands import zlb_run
from tests.support.deliveries import deliver, run_item
from tests.support.processes import BEGUN_S
from tests.support.project_trees import write_files
from zlb.workspace.project import project_files

pytestmark = pytest.mark.slow
ADD = "echo $2 >> $1; echo $2 > $2.out; echo said $2"


@pytest.fixture(params=["0", "1"], ids=["portable", "overlay"])
def copy_kind(request, monkeypatch):
    monkeypatch.setenv("ZLB_OVERLAY", request.param)


def read_versions(name):
    return sorted(word for path in glob.glob(f"{name}*") for word in Path(path).read_text().split())


@pytest.mark.parametrize(
    "options",
    [("--project",), ("--send", "add.sh", "--return", "rows", "--return", "{}.out")],
    ids=["project", "declared"],
)
def test_a_scripts_appends_to_a_new_file_are_all_kept(options):
    write_files({"add.sh": ADD})
    end = zlb_run(*options, "-k", "sh add.sh rows {}", ":::", "a", "b", "c")
    assert (end.code, end.out) == (6, "said a\nsaid b\nsaid c\n")
    assert "2 of 3 items failed" in end.err and "write a first line to rows" in end.err
    assert read_versions("rows") == ["a", "b", "c"]
    assert sorted(glob.glob("*.out")) == ["a.out", "b.out", "c.out"]


def test_a_detached_job_keeps_them_too():
    write_files({"add.sh": ADD})
    with zlb.Grid(1, project=True, requirements=[]) as grid:
        job = grid.map(os.system, [f"sh add.sh rows {name}" for name in "ab"], detach=True)
        with pytest.raises(zlb.JobFailed):
            job.result()
        assert read_versions("rows") == ["a", "b"]


def test_a_detached_job_delivers_no_file_of_a_call_that_repeats_random_numbers():
    def draw(name, generator):
        Path(name).write_text(str(generator.random()))

    with zlb.Grid(1, project=True, requirements=[]) as grid:
        job = grid.map(draw, ["a.out", "b.out"], [random.Random(1)] * 2, detach=True)
        with pytest.raises(zlb.JobFailed, match="the same random numbers"):
            job.result()
    assert len(glob.glob("*.out")) == 1


@pytest.mark.parametrize(("name", "code"), [("tool.log", 6), (".cache/index", 0)])
def test_any_version_will_do_of_a_cache_but_not_of_an_ignored_file(name, code):
    write_files({"add.sh": ADD, ".zlbignore": "tool.log", ".cache/other": ""})
    write_files({"run.sh": f"sh add.sh {name} $1"})
    end = zlb_run("--project", "sh run.sh", ":::", "a", "b")
    assert end.code == code, end.err
    assert (f": if items append to it, write a first line to {name} before" in end.err) == bool(code)


@pytest.mark.parametrize(
    ("line", "code"),
    [
        ("echo {} > tmp; cat tmp", 0),
        ("rm -f tmp; echo {} > tmp; echo more >> tmp", 0),
        ("cp settings index; : {}", 0),
        ("[ {} = a ] && cp settings log || touch log", 0),
        ("[ -s rows ] || echo name > rows; echo {} >> rows", 6),
        ("[ {#} = 1 ] && echo name > rows; echo {} >> rows", 6),
        ("(cat total; echo {}) > new; cp new total", 6),
        ("sh -c 'echo $0 > tmp' {}", 0),
    ],
)
def test_only_a_line_that_may_lose_something_fails(line, code):
    assert zlb_run("--project", "-j1", line, ":::", "a", "b").code == code
    assert "log" not in line or Path("log").read_text() == "x\n"


@pytest.mark.parametrize(
    "words",
    [
        ("sh literal.sh", ":::", "a", "b"),
        ("add", ":::", "a", "b"),
        ("bash -c 'echo $0 >> rows' {}", ":::", "a", "b"),
        (":::", "echo a > tmp; cat tmp >> rows", "echo b > tmp; tee -a rows < tmp"),
    ],
    ids=["script", "function", "nested", "lines"],
)
def test_appends_that_shell_code_spells_out_all_arrive(words, monkeypatch):
    write_files({"literal.sh": "echo $1 > tmp; cat tmp >> rows"})
    monkeypatch.setenv("ROWS", "rows")
    monkeypatch.setenv("BASH_FUNC_add%%", '() { echo $1 >> "$ROWS"; }')
    end = zlb_run("--project", *words)
    assert end.code == 0, end.err
    assert sorted(Path("rows").read_text().split()) == ["a", "b"]


def test_a_line_that_writes_a_missing_header_appends_to_an_existing_file():
    write_files({"rows": "name\n"})
    assert zlb_run("--project", "[ -s rows ] || echo name > rows; echo {} >> rows", ":::", "a", "b").code == 0
    assert read_versions("rows") == ["a", "b", "name"]


def test_two_edits_of_one_input_conflict_although_they_are_equal():
    end = zlb_run("--project", "sed -i s/$/0/", ":::", "settings", "settings")
    assert end.code == 6 and "another item has also changed settings" in end.err


def test_a_later_run_replaces_an_ignored_output():
    write_files({".zlbignore": "out/", "out/old": "", "run.sh": "echo $1 | dd of=out/result"})
    for item in "ab":
        assert zlb_run("--project", "sh run.sh", ":::", item).code == 0
    assert read_versions("out/result") == ["b"]


def test_the_users_edit_stays_and_the_other_changes_arrive():
    container = run_item("echo item > settings; echo new > other; rm data/a")
    write_files({"settings": "mine\n"})
    written = deliver(container)
    assert written.conflict.startswith("settings has changed since it was sent")
    assert Path("settings").read_text() == "mine\n" and read_versions("settings") == ["item", "mine"]
    assert Path("other").exists() and not Path("data/a").exists()


def choose_mode(text):
    with open("rows", "a" if os.path.exists("rows") else "w") as file:
        file.write(f"{text}\n")


def add_header(text):
    header = "" if Path("rows").exists() else "name\n"
    with open("rows", "a") as file:
        file.write(f"{header}{text}\n")


def count(_):
    total = int(Path("data/a").read_text())
    Path("data/a").write_text(f"{total + 1}\n")


@pytest.mark.parametrize("function", [choose_mode, add_header, count])
def test_a_call_that_has_relied_on_an_outdated_file_fails(function, copy_kind):
    with zlb.Grid(1, project=True, requirements=[]) as grid:
        first, second = grid.map(function, "ab", return_exceptions=True)
    assert first is None and isinstance(second, zlb.JobFailed)
    assert function is count or {"a", "b"} <= set(read_versions("rows"))


held = {}


def open_log(mode="a"):
    if not held:
        held["log"] = open("run.log", mode)  # noqa: SIM115 - it stays open, with a buffer
        held["log"].write("start\n")


def write_log(text, mode="a"):
    open_log(mode)
    held["log"].write(f"{text}\n")


@pytest.mark.skipif(not os.path.isdir("/proc/self/fd"), reason="needs /proc")
@pytest.mark.parametrize("earlier", ["", "old\n"])
@pytest.mark.parametrize("initializer", [None, open_log])
def test_a_log_that_stays_open_gets_the_lines_of_all_calls(initializer, earlier, copy_kind, caplog):
    if earlier:
        write_files({"run.log": earlier})
    with zlb.Grid(1, initializer=initializer, project=True, requirements=[]) as grid:
        list(grid.map(write_log, "ab"))
        grid.submit(write_log, "c").result()
    assert Path("run.log").read_text() == f"{earlier}start\na\nb\nc\n"
    assert not [record for record in caplog.records if record.levelno >= logging.WARNING]


@pytest.mark.skipif(not os.path.isdir("/proc/self/fd"), reason="needs /proc")
def test_a_call_fails_if_it_leaves_a_compressed_log_open():
    with zlb.Grid(1, project=True, requirements=[]) as grid, pytest.raises(OSError, match="a GzipFile open"):
        grid.submit(exec, "import gzip, sys; sys.log = gzip.open('rows.gz', 'at')").result()


@pytest.mark.skipif(not os.path.isdir("/proc/self/fd"), reason="needs /proc")
def test_a_call_fails_if_it_writes_to_any_other_file_that_was_left_open(copy_kind):
    with zlb.Grid(1, project=True, requirements=[]) as grid:
        grid.submit(write_log, "a", "w").result()
        assert grid.submit(abs, -1).result() == 1
        with pytest.raises(OSError, match=r"has left run\.log open"):
            grid.submit(write_log, "b", "w").result()
        assert grid.submit(abs, -1).result() == 1
    assert Path("run.log").read_text() == "start\na\n"


def test_each_submit_sees_a_write_through_another_hard_link(monkeypatch):
    monkeypatch.setattr("zlb.workspace.project.project_files.SCAN_LIFETIME", 10**9)
    os.link("settings", "../settings")
    with zlb.Grid(1, project=True, requirements=[]) as grid:
        for size in range(1, 4):
            Path("../settings").write_text("x" * size)
            assert grid.submit(os.path.getsize, "settings").result() == size


def test_no_scan_of_a_network_disk_is_reused(monkeypatch):
    monkeypatch.setattr(project_files, "SCAN_LIFETIME", 10**9)
    monkeypatch.setattr(project_files, "find_medium", lambda _: "network")
    files = project_files.ProjectFiles(zlb.Project())
    files.take_snapshot()
    first_scan = files.named
    files.take_snapshot()
    assert files.named is not first_scan


@pytest.mark.parametrize("is_named", [True, False])
def test_a_file_that_a_stopped_item_has_moved_in_is_kept(is_named, tmp_path, copy_kind):
    write_files({"../inbox/day/a.dat": "only\n", "list": str(tmp_path / "inbox/day/a.dat")})
    os.utime("../inbox/day/a.dat", (time.time() - 60,) * 2)
    move = f"find {tmp_path}/inbox -type f | xargs mv -t ." if is_named else "xargs mv -t . < list"
    command = f"{move}; mv settings renamed; sleep 600; : {{}}"
    end = zlb_run("--project", f"--timeout={BEGUN_S}", command, ":::", "a")
    assert end.code == 6
    assert [path.name for path in tmp_path.glob("state/stopped/*/*")] == ["a.dat"]
    assert bool(list(tmp_path.glob("inbox.zlb-kept-*/a.dat"))) == is_named
