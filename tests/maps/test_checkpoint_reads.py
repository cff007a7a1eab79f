"""A checkpoint is refused after a change to a file that a successful call has read, however it has found the file."""

import json
import os
import random
import sqlite3
import subprocess
import time
from contextlib import closing
from pathlib import Path
from unittest.mock import Mock

import pytest

import zlb
from zlb.calls.client.map_delivery import Unpacked
from zlb.calls.program.common.read_reports import READ_REPORT, BatchReads, find_opened
from zlb.maps.checkpoint.code_versions import CodeVersion
from zlb.maps.checkpoint.read_files import ReadFiles
from zlb.maps.checkpoint.result_keys import InputFile, ResultKey
from zlb.maps.checkpoint.store import CheckpointDatabase
from zlb.workspace.notices import notices

pytestmark = pytest.mark.slow


@pytest.fixture(autouse=True)
def directory(tmp_path, monkeypatch):
    (tmp_path / "study" / "data").mkdir(parents=True)
    monkeypatch.chdir(tmp_path / "study")


@pytest.fixture(params=[False, True], ids=["no project", "project"])
def run(request):
    def run(function, items, **options):
        with zlb.Grid(1, project=request.param) as grid:
            return list(grid.map(function, items, checkpoint="c.db", return_exceptions=True, **options))

    return run


def write(name, text):
    """The file is older than the next run, also on a disk with a coarse clock."""
    Path(name).write_text(text)
    os.utime(name, (time.time() - 10,) * 2)


def make_reader():
    def read(name):
        return int(Path("data", f"{name}.csv").read_text())

    return read


@pytest.mark.parametrize("seed", range(3))
@pytest.mark.sampled(2)
def test_no_sequence_of_edits_gives_a_stale_result(run, seed):
    rng = random.Random(seed)
    read = make_reader()
    names = ["a", "b c", "é=1"]
    for name in names:
        write(f"data/{name}.csv", "1")
    assert run(read, names) == [1, 1, 1]
    for number in range(2, 4):
        write(f"data/{rng.choice(names)}.csv", str(number))
        with pytest.raises(zlb.ZlbError, match="a change to the file data/"):
            run(read, names)
        assert run(read, names, if_changed="restart") == list(map(read, names))


def test_an_accepted_file_is_still_watched(run):
    write("data/a.csv", "1")
    run(make_reader(), "a")
    write("data/a.csv", "2")
    assert run(make_reader(), "a", if_changed="reuse") == [1]
    assert run(make_reader(), "a") == [1]
    write("data/a.csv", "3")
    with pytest.raises(zlb.ZlbError, match=r"data/a\.csv"):
        run(make_reader(), "a")


def test_a_repaired_input_a_touched_one_and_an_unread_one_are_no_obstacle(run):
    for name, text in {"a": "1", "b": "bad", "c": "3", "unread": "4"}.items():
        write(f"data/{name}.csv", text)
    assert isinstance(run(make_reader(), "abc", chunksize=3)[1], ValueError)
    for name, text in {"a": "1", "b": "2", "unread": "5"}.items():
        write(f"data/{name}.csv", text)
    assert run(make_reader(), "abc") == [1, 2, 3]


def test_a_file_that_is_an_item_repeats_only_that_item(run):
    def read(path):
        return Path(path).read_text(), time.time()

    paths = ["data/a.csv", "data/b.csv"]
    for path in paths:
        write(path, "1")
    first, _ = run(read, paths)
    write("data/b.csv", "2")
    again, second = run(read, paths, if_changed="restart")
    assert again == first and second[0] == "2"


def test_a_file_that_a_later_call_changes_is_no_input():
    def step(number):
        state = Path("data", "state" + str(0 * number))
        if number:
            state.write_text(str(number))
        return state.read_text()

    def run(items):
        with zlb.Grid(1) as grid:
            return list(grid.map(step, items, checkpoint="c.db"))

    write("data/state0", "start")
    assert run([0]) == ["start"]
    assert run([0, 1]) == run([0, 1]) == ["start", "1"]


def test_a_database_that_calls_query_is_an_input(run):
    def count(name):
        with closing(sqlite3.connect(f"data/{name}.db")) as db:
            return db.execute("SELECT count(*) FROM sqlite_master").fetchone()[0]

    def add_table(name):
        with closing(sqlite3.connect("data/a.db")) as db:
            db.execute(f"CREATE TABLE {name} (x)")
        os.utime("data/a.db", (time.time() - 10,) * 2)

    add_table("one")
    assert run(count, "a") == run(count, "a") == [1]
    add_table("two")
    with pytest.raises(zlb.ZlbError, match=r"data/a\.db"):
        run(count, "a")


def test_the_hidden_cache_of_a_library_is_no_input():
    def run(function, items):
        with zlb.Grid(1) as grid:
            return list(grid.map(function, items, checkpoint="c.db"))

    def read(name):
        return Path(".cache", name).read_text()

    os.mkdir(".cache")
    write(".cache/a", "1")
    run(read, "a")
    write(".cache/a", "2")
    assert run(read, "a") == ["1"]


def test_the_reads_of_a_detached_map_count():
    write("data/a.csv", "1")
    with zlb.Grid(project=True) as grid:
        assert grid.map(make_reader(), "a", checkpoint="d.db", detach=True).result() == [1]
    write("data/a.csv", "2")
    with zlb.Grid(1, project=True) as grid, pytest.raises(zlb.ZlbError, match=r"the file data/a\.csv"):
        list(grid.map(make_reader(), "a", checkpoint="d.db"))


def test_a_file_that_the_run_has_written_or_sent_with_the_item_is_never_recorded():
    """A run that is killed cannot take such a record back at its end."""
    os.mkdir("sent")
    for name in "data/old", "sent/part":
        write(name, "1")
    Path("data/scratch").write_text("1")
    paths = map(os.path.abspath, ("data/old", "data/scratch", "sent/part"))
    key = ResultKey(b"", b"", [InputFile(os.path.abspath("sent"), "sent", False, b"", [])])
    version = CodeVersion(1)
    with closing(CheckpointDatabase("c.db")) as store:
        reads = ReadFiles(store, version, os.getcwd(), "", time.time_ns() - 5 * 10**9)
        reads.note(Unpacked([1], {}, notices=[("", READ_REPORT + json.dumps(path)) for path in paths]), [key])
        assert reads.update_version()
    assert list(version.inputs) == ["the file data/old"]


def test_files_beyond_the_limit_are_watched_too(monkeypatch):
    def run(**options):
        with zlb.Grid(1) as grid:
            return list(grid.map(make_reader(), "ab", checkpoint="c.db", **options))

    monkeypatch.setattr("zlb.maps.checkpoint.read_files.WATCHED_READS_MAX", 0)
    write("data/a.csv", "1")
    write("data/b.csv", "2")
    assert run() == run() == [1, 2]
    for text, choice, results in ("30", "reuse", [1, 2]), ("400", "restart", [1, 400]):
        write("data/b.csv", text)
        with pytest.raises(zlb.ZlbError, match=r"data/b\.csv"):
            run()
        assert run(if_changed=choice) == run() == results


@pytest.mark.parametrize(("has_project", "is_warm"), [(False, False), (True, False), (True, True)])
def test_what_the_initializer_reads_is_watched(has_project, is_warm):
    def load(name):
        path = f"data/{name}.csv"
        os.environ["RATE"] = subprocess.getoutput(f"cat {path}") if has_project else Path(path).read_text()

    def run():
        with zlb.Grid(1, project=has_project, initializer=load, initargs=["a"]) as grid:
            if is_warm:
                grid.submit(int).result()
            return list(grid.map(lambda name: os.environ[name], ["LACKING", "RATE"], **options))[1]

    options = {"checkpoint": "c.db", "return_exceptions": True}
    write("data/a.csv", "1")
    assert run() == "1"
    write("data/a.csv", "2")
    with pytest.raises(zlb.ZlbError, match=r"data/a\.csv"):
        run()


@pytest.mark.parametrize("options", [{}, {"version": "1"}, {"detach": True}], ids=str)
@pytest.mark.sampled(3)
def test_a_project_watches_what_a_subprocess_reads_and_nothing_else(options):
    def run():
        with zlb.Grid(project=True) as grid:
            results = grid.map(lambda name: subprocess.getoutput(f"cat data/{name}.csv"), "a", **options)
            return results.result() if "detach" in options else list(results)

    options = options | {"checkpoint": "c.db"}
    write("data/a.csv", "1")
    write("notes.md", "1")
    assert run() == ["1"]
    options.pop("detach", None)
    write("notes.md", "2")
    assert run() == ["1"]
    write("data/a.csv", "2")
    with pytest.raises(zlb.ZlbError, match=r"a change to the file data/a\.csv\. "):
        run()


@pytest.mark.parametrize(("failed", "names"), [((), ["missed", "opened"]), ((0,), ["opened"])])
def test_a_batch_with_a_failed_call_reports_no_missed_files(failed, names):
    reads = BatchReads()
    reads.opens = Mock(**{"take.return_value": {"opened"}, "list_missed.side_effect": lambda: {"missed"}})
    with reads.around_calls([None, None], failed):
        pass
    assert find_opened(notices.take()) == names
