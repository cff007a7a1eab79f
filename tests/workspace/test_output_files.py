"""No written file, no declared output and no earlier line is lost in silence."""

import importlib
import os
import shutil
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import pytest

import zlb
from tests.support.nodes import RunningNode
from tests.support.processes import BEGUN_S
from tests.support.waiting import wait_until
from zlb.calls.program.submitter import program_tracker
from zlb.maps.map_calls import MapCalls
from zlb.workspace.directory import running_call
from zlb.workspace.inputs.input_files import OutputPatterns, open_placed
from zlb.workspace.outputs import expected_outputs
from zlb.workspace.outputs.spool import Spool
from zlb.workspace.places import place_path

pytestmark = pytest.mark.slow


@pytest.fixture(autouse=True)
def directory(tmp_path, monkeypatch):
    (path := tmp_path / "work").mkdir()
    monkeypatch.chdir(path)
    monkeypatch.setattr("zlb.workspace.warned._warned", set())
    monkeypatch.setattr(expected_outputs, "_matched", set())
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    return path


@pytest.fixture
def grid():
    with zlb.Grid(2) as grid:
        yield grid


def with_options(grid, **options):
    """Set options that only `zlb run` has."""
    view = grid.options()
    view._options = view._options._replace(**options)
    return view


def shell(command, *markers):
    subprocess.run(command, shell=True, check=True)


def read_all(directory="."):
    return {path.name: path.read_text() for path in Path(directory).rglob("*") if path.is_file()}


def add_line(line, *files):
    with open("log", "a") as file:
        print(line, file=file)


@pytest.mark.parametrize("is_sent", [False, True])
def test_appended_lines_join_the_earlier_ones_once_also_when_resumed(grid, is_sent, caplog):
    def run(lines):
        files = [zlb.File("log")] * len(lines) if is_sent else lines
        options = {} if is_sent else {"checkpoint": "run.db"}
        list(grid.options(outputs="log").map(add_line, lines, files, **options))

    Path("log").write_text("old\n")
    run("ab")
    run("cd" if is_sent else "abcd")
    run("" if is_sent else "abcd")
    first, *others = Path("log").read_text().split()
    assert (first, sorted(others)) == ("old", [*"abcd"])
    assert "only the last version" not in caplog.text


def test_an_attempt_that_dies_or_raises_appends_nothing(grid, tmp_path):
    def die_once(marker):
        add_line("new")
        if not marker.exists():
            marker.touch()
            os._exit(1)

    Path("log").write_text("old\n")
    grid.options(outputs="log").submit(die_once, tmp_path / "marker").result()
    assert grid.options(outputs="log").submit(lambda: (add_line("bad"), 1 / 0)).exception()
    assert Path("log").read_text() == "old\nnew\n"


def test_a_shell_that_extends_a_sent_file_loses_no_other_calls_lines(grid):
    Path("log").write_text("old\n")
    list(grid.options(outputs="log").map(shell, [f"echo {n} >> log" for n in "abc"], [zlb.File("log")] * 3))
    assert sorted(Path("log").read_text().split()) == ["a", "b", "c", "old"]


def overwrite_then_append():
    Path("log").write_text("ne")
    add_line("w")


def append_then_rename():
    add_line("lost")
    Path("draft").write_text("new\n")
    os.replace("draft", "log")


def read_then_overwrite():
    with pytest.raises(FileNotFoundError):
        Path("log").read_text()
    Path("log").write_text("new\n")


@pytest.mark.parametrize(
    ("call", "is_named"),
    [
        (overwrite_then_append, False),
        (append_then_rename, False),
        (lambda: (shell("echo new > log"), running_call.note_opened("log", appends=False)), False),
        (lambda: shell("echo new >> log"), True),
        (read_then_overwrite, True),
    ],
)
def test_a_replaced_file_is_named_unless_the_call_has_plainly_overwritten_it(grid, call, is_named, caplog):
    Path("log").write_text("old\n")
    grid.options(outputs="log").submit(call).result()
    assert read_all() == {"log": "new\n"}
    if is_named:
        assert Path(caplog.messages[0].rpartition(", as ")[2]).read_text() == "old\n"
    else:
        assert not caplog.messages


def test_a_change_that_keeps_size_and_time_is_returned(grid):
    def forge(path):
        before = path.stat()
        path.write_text("new")
        os.utime(path, ns=(before.st_atime_ns, before.st_mtime_ns))

    for name in "abcdef":
        Path(name).write_text("old")
    list(grid.options(outputs="*").map(forge, map(zlb.File, "abcdef")))
    assert set(read_all().values()) == {"new"}


def test_files_that_are_discarded_beside_outputs_and_above_the_directory_are_named(caplog):
    with zlb.Grid(1) as grid:
        grid.options(outputs="a.png").map(shell, ["touch a.png a.csv ../b.csv"])
    assert "such as ../b.csv, a.csv, are discarded" in caplog.text


def test_a_missing_file_is_reported_if_the_program_closes_the_finished_map_first(monkeypatch, caplog):
    remove = MapCalls.remove

    def remove_late(calls, call):
        wait_until(lambda: calls.is_cancelled)
        remove(calls, call)

    monkeypatch.setattr(MapCalls, "remove", remove_late)
    with zlb.Grid(1) as grid:
        results = grid.options(outputs="*.svg").map(abs, [1])
        assert next(results) == 1
        results.close()
    assert "'*.svg'" in caplog.text


def test_a_pattern_without_any_file_is_reported(grid, directory, caplog):
    list(grid.options(outputs="a.*").map(shell, ["true", "touch a.png"]))
    grid.options(outputs="b.*").submit(Path(directory / "b.png").touch).result()
    assert not caplog.messages
    list(grid.options(outputs=["a.*", "figures/*.svg"]).map(shell, ["touch a.png"]))
    wait_until(lambda: caplog.messages)  # another thread gives it, after the last result
    grid.options(outputs="c.*").submit(abs, 1).result()
    assert ["'figures/*.svg'" in caplog.messages[0], "'c.*'" in caplog.messages[1]] == [True, True]


def test_files_written_beside_the_modules_on_a_peer_are_returned_or_reported(
    monkeypatch, request, state_dir, directory, caplog
):
    Path("plots_module.py").write_text(
        "from pathlib import Path\n"
        "def draw(name):\n"
        "    (path := Path(__file__).parent / name).parent.mkdir(exist_ok=True)\n"
        "    path.write_text(__file__)\n"
    )
    monkeypatch.setenv("ZLB_STATE_DIR", state_dir)
    monkeypatch.syspath_prepend(directory)
    monkeypatch.setattr(program_tracker, "identify_machine", lambda: "another machine")
    options = "--state-dir", str(directory.parent / "of-peer"), "--nice", "0", "--slots", "1"
    peer = RunningNode("peer", "--listen", "tcp://127.0.0.1:*", *options)
    request.addfinalizer(peer.end)
    draw = importlib.import_module("plots_module").draw
    request.addfinalizer(lambda: sys.modules.pop("plots_module"))
    with zlb.Grid(peer.endpoint) as grid:
        list(grid.options(outputs="figures/*.svg").map(draw, ["figures/a.svg", "figures/b.svg"]))
    assert sorted(read_all("figures")) == ["a.svg", "b.svg"] and not caplog.messages
    assert str(directory) not in Path("figures/a.svg").read_text()
    with zlb.Grid(peer.endpoint) as grid:
        for _ in range(2):
            with pytest.raises(OSError, match=r"tables/a\.csv beside your modules"):
                grid.submit(draw, "tables/a.csv").result()


def test_links_in_a_returned_directory_become_copies_or_are_reported(grid, caplog):
    command = "mkdir out; echo x > out/a; ln -s a out/latest; ln -s /etc/passwd out/users; ln -s gone out/b"
    grid.options(outputs="out").submit(shell, command).result()
    assert read_all() == {"a": "x\n", "latest": "x\n"}
    assert not Path("out/latest").is_symlink() and "is a link" in caplog.text


def test_a_dangling_link_in_an_input_directory_is_left_out(grid, caplog):
    Path("data").mkdir()
    Path("data/a").touch()
    Path("data/b").symlink_to("gone")
    assert grid.submit(os.listdir, zlb.File("data")).result() == ["a"]
    assert "data/b" in caplog.text


def test_the_users_links_parents_and_absolute_paths_work_in_both_directions(grid, tmp_path):
    for name in ("disk/deep", "data"):
        (tmp_path / name).mkdir(parents=True)
    for name in ("disk/ref", "data/in"):
        (tmp_path / name).write_text(name)
    Path("results").symlink_to(tmp_path / "disk/deep")
    absolute = place_path(str(tmp_path / "data/in"))
    files = open_placed("../data/in"), open_placed(str(tmp_path / "data/in"))
    patterns = OutputPatterns(("results/*", "../data/up", f"{absolute}.out"))
    command = f"cat ../data/in {absolute} | tee results/both ../data/up > {absolute}.out"
    grid.submit(shell, command, patterns, files).result()
    for name in ("disk/deep/both", "data/up", "data/in.out"):
        assert (tmp_path / name).read_text() == "data/indata/in"
    assert os.listdir() == ["results"]
    assert grid.submit(Path.read_text, zlb.File("results/../ref")).result() == "disk/ref"


@pytest.mark.parametrize(
    ("make", "why"), [("ln -s gone out", "leads nowhere"), ("touch out", "not a directory")]
)
def test_outputs_that_cannot_be_stored_are_refused_before_any_call(grid, make, why):
    shell(make)
    with pytest.raises(ValueError, match=why):
        grid.options(outputs="out/*.png")


def test_a_failed_command_returns_its_files_and_replaces_only_those_of_failures(grid, caplog):
    commands = with_options(grid, outputs=("*",), keeps_failed_outputs=True)
    Path("result").write_text("good\n")
    for word in ("first", "second"):
        assert commands.submit(shell, f"echo {word} > log; echo half > result; false").exception()
    assert read_all() == {"log": "second\n", "result": "good\n", "result.failed": "half\n"}
    assert caplog.messages == [
        "failed items do not replace your files, such as result: the item's version is result.failed"
    ]
    caplog.clear()
    assert commands.submit(shell, "echo half >> result; false", zlb.File("result")).exception()
    assert Path("result").read_text() == "good\n"
    commands.submit(shell, "echo done > log").result()
    assert Path("log").read_text() == "done\n" and not caplog.messages


def test_a_command_that_times_out_returns_its_log():
    def hang():
        add_line("waiting")
        time.sleep(600)

    with zlb.Grid(1, initializer=read_all) as grid:  # which imports this module before the time counts
        commands = with_options(grid, outputs=("log",), keeps_failed_outputs=True, timeout=BEGUN_S)
        assert isinstance(commands.submit(hang).exception(), TimeoutError)
    assert read_all() == {"log": "waiting\n"}


def print_much(letter):
    with tempfile.TemporaryFile() as file:
        file.write(letter * (running_call.SPOOLED_BYTES_MIN + 1))
        return running_call.spool(file)


def test_spooled_output_is_deleted_once_all_results_with_it_were_read(grid):
    spool = Spool()
    letters = [b"a", b"a", b"", b"b"]
    values = list(with_options(grid, spool=spool).map(print_much, letters, chunksize=4))
    assert [type(value) for value in values] == [str, str, bytes, str]
    for letter, value in zip(letters, values, strict=True):
        assert b"".join(spool.read(value, keep=False)) == letter * (running_call.SPOOLED_BYTES_MIN + 1)
    assert not os.listdir(spool.directory)


def test_spooled_output_can_be_read_again_from_a_checkpoint(grid, directory):
    def count_and_print(letter):
        with open(directory / "calls", "ab") as file:
            file.write(letter)
        return print_much(letter)

    def run():
        spool = Spool("run.db.output")
        (value,) = with_options(grid, spool=spool).map(count_and_print, [b"a"], checkpoint="run.db")
        assert set(b"".join(spool.read(value, keep=True))) == set(b"a")
        return spool.locate(value)

    run()
    run().unlink()
    assert Path("calls").read_text() == "a"
    run()
    assert Path("calls").read_text() == "aa"


def test_a_large_append_arrives_unchanged(grid):
    def append():
        with open("all.log", "a") as file:
            file.write("x" * 1_600_000)

    Path("all.log").write_text("old")
    grid.options(outputs="all.log").submit(append).result()
    assert Path("all.log").read_bytes() == b"old" + b"x" * 1_600_000


@pytest.mark.parametrize("duplicate", [shutil.copy, os.link])
def test_a_call_reads_its_own_file_while_an_equal_one_is_replaced(directory, duplicate):
    def replace_first():  # a worker runs this after it was told where its input is
        (directory / "first").unlink()
        (directory / "first").write_text("edited")

    Path("first").write_bytes(os.urandom(2_000_000))
    duplicate("first", "second")
    first = zlb.File("first").snapshot().load()
    second = zlb.File("second")
    assert second.snapshot().load().blobs == first.blobs
    with zlb.Grid(1, initializer=replace_first) as grid:
        assert grid.submit(os.path.getsize, second).result() == 2_000_000
