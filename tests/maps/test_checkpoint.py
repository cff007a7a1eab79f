"""A map with a checkpoint computes each result once, and never returns a stale one."""

import collections
import dataclasses
import enum
import functools
import os
import random
import re
import sqlite3
import subprocess
import sys
import textwrap
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, nullcontext
from pathlib import Path
from types import SimpleNamespace

import numpy as np
import pandas as pd
import pytest

import zlb
from tests.support.waiting import wait_until
from zlb.calls.packing.run_packages import RunPackages
from zlb.calls.program.submitter.digests import FUNCTION, Cache, ValueWalk
from zlb.maps.checkpoint import map_checkpoint, store
from zlb.maps.checkpoint.code_versions import CONTENTS, CodeChanged, CurrentCode
from zlb.maps.older import checkpoint_1
from zlb.maps.older.digests import LegacyWalk

pytestmark = pytest.mark.slow

DEADLINE_S = 60


@pytest.fixture(autouse=True)
def directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(store, "BUSY_S", 0.05)


@pytest.fixture(scope="module")
def grid():
    """Threads of this process: a checkpoint does not care where calls run."""
    with ThreadPoolExecutor(1) as engine, zlb.Grid(engine=engine) as grid:
        yield grid


def run(grid, function, items, **options):
    """Return the results, and the items that were computed."""
    log = Path("log").absolute()
    log.write_text("")

    def call(item):
        with log.open("a") as file:
            print(item, file=file)
        return function(item)

    return list(grid.map(call, items, checkpoint="sweep.db", **options)), log.read_text().split()


def scale(factor):
    return lambda n: n * factor


def test_a_longer_or_reordered_list_reuses_results(grid):
    assert run(grid, abs, [-1, -2]) == ([1, 2], ["-1", "-2"])
    assert run(grid, abs, iter([-3, -2, -4, -1])) == ([3, 2, 4, 1], ["-3", "-4"])
    assert run(grid, abs, [-4, -3, -5], costs=[1, 2, 3]) == ([4, 3, 5], ["-5"])
    assert sorted(run(grid, abs, [-1, -6, -2], ordered=False)[0]) == [1, 2, 6]


def test_repeated_items_stay_separate_calls(grid):
    first, computed = run(grid, os.urandom, [8, 8])
    assert first[0] != first[1] and computed == ["8", "8"]
    second, computed = run(grid, os.urandom, [8, 8, 8, 8])
    assert second[:2] == first and len({*second}) == 4 and computed == ["8", "8"]


def test_failures_are_not_stored(grid):
    for expected in (["1", "0", "2"], ["0"]):
        results, computed = run(grid, lambda n: 2 // n, [1, 0, 2], return_exceptions=True, chunksize=3)
        assert (results[::2], type(results[1]), computed) == ([2, 1], ZeroDivisionError, expected)


def test_results_before_an_exception_are_stored_when_it_is_raised(grid):
    for expected in ("1", "0"):
        with pytest.raises(ZeroDivisionError):
            run(grid, lambda n: 2 // n, [1, 0])
        assert Path("log").read_text().split()[0] == expected


def test_a_result_is_stored_as_it_was_returned(grid):
    for _ in range(2):
        for array in grid.map(np.zeros, [100_000], checkpoint="sweep.db"):
            assert not array.any()
            array += 1


def test_a_large_result_is_stored_in_pieces(grid, monkeypatch):
    monkeypatch.setattr(store, "PIECE_BYTES", 100)
    first, _ = run(grid, os.urandom, [1000])
    assert run(grid, os.urandom, [1000]) == (first, [])


def test_a_stored_result_is_an_instance_of_todays_class(grid):
    for expected in (["1"], []):

        @dataclasses.dataclass
        class Point:
            x: int

        assert run(grid, Point, [1]) == ([Point(1)], expected)


def test_a_change_stops_the_run_until_the_user_chooses(grid):
    run(grid, scale(2), [1])
    with pytest.raises(zlb.ZlbError, match=r'change to the function.*"restart".*"reuse"'):
        run(grid, scale(3), [1])
    assert run(grid, scale(3), [1, 2], if_changed="reuse") == ([2, 6], ["2"])
    assert run(grid, scale(3), [1, 2]) == ([2, 6], [])
    assert run(grid, scale(4), [1], if_changed="restart") == ([4], ["1"])
    assert run(grid, scale(4), [1, 2], if_changed="restart") == ([4, 8], ["2"])


def test_a_fixed_function_needs_no_choice_if_nothing_was_stored(grid):
    run(grid, lambda n: 1 / 0, [1], return_exceptions=True)
    assert run(grid, abs, [1]) == ([1], ["1"])


def test_files_count_by_their_contents(grid):
    for name in "ab":
        Path(name).write_text(name)
    assert run(grid, Path.read_text, map(zlb.File, "ab")) == (["a", "b"], ["a", "b"])
    Path("a").write_text("a")
    Path("b").write_text("B")
    assert run(grid, Path.read_text, map(zlb.File, "ab")) == (["a", "B"], ["b"])


def test_a_file_counts_if_only_the_class_of_an_argument_holds_it(grid):
    Path("table").touch()

    class Job:
        table = zlb.File("table")

    for content, count in (("1", 2), ("1", 0), ("2", 2)):
        Path("table").write_text(content)
        results, computed = run(grid, lambda pair: pair[1].table.read_text(), enumerate([Job(), Job()]))
        assert (results, " ".join(computed).count("Job")) == ([content] * 2, count)


def test_the_command_line_counts_if_the_function_reads_it(monkeypatch):
    def digest(function, *argv):
        monkeypatch.setattr(sys, "argv", list(argv))
        return ValueWalk().digest_whole(function)

    reads, ignores = lambda: sys.argv[1], lambda: sys.maxsize
    assert digest(reads, "a.py", "1") == digest(reads, "./a.py", "1") != digest(reads, "a.py", "2")
    assert digest(ignores, "a.py", "1") == digest(ignores, "a.py", "2")


def test_a_call_with_files_on_a_thread_leaves_the_program_its_directory(grid, tmp_path):
    def wait(_file):
        (tmp_path / "started").touch()
        wait_until((tmp_path / "seen").exists)

    Path("a").write_text("a")
    call = grid.submit(wait, zlb.File("a"))
    wait_until((tmp_path / "started").exists)
    directory = Path.cwd()
    (tmp_path / "seen").touch()
    assert (call.result(), directory) == (None, tmp_path)


def test_common_files_count_by_their_contents(caplog):
    for content, expected in (("1", ["rate"]), ("1", []), ("2", ["rate"])):
        assert not caplog.text
        Path("rate").write_text(content)
        with ThreadPoolExecutor(1) as engine, zlb.Grid(engine=engine, files=["rate"]) as grid:
            assert run(grid, Path.read_text, [Path("rate")]) == ([content], expected)
    assert "a file that all calls get has changed" in caplog.text


@pytest.mark.parametrize(
    ("common", "output", "reported"),
    [("data", "data/out", "data/out"), (".", "out", "out"), ("data", "data.out", "")],
)
def test_writing_among_the_common_files_is_reported_in_the_first_run(common, output, reported, caplog):
    Path("data").mkdir()
    with ThreadPoolExecutor(1) as engine, zlb.Grid(engine=engine, files=[common]) as grid:
        list(grid.options(outputs=output).map(Path.touch, [Path(output)], checkpoint="sweep.db"))
    assert re.findall(r"will not resume.*\((.*)\)", caplog.text) == [reported] * bool(reported)


def test_an_output_that_was_replaced_is_made_again(grid, caplog):
    def convert(path):
        Path("out").write_text(path.read_text().upper())

    grid = grid.options(outputs="out")
    for content, computed in (("a", ["in"]), ("b", ["in"]), ("a", ["in"]), ("a", [])):
        Path("in").write_text(content)
        assert run(grid, convert, [zlb.File("in")])[1] == computed
        assert Path("out").read_text() == content.upper()
        os.utime("out", (1, 1))  # as a copy of the directory would
    assert "out has other contents now" in caplog.text


def test_calls_that_write_one_file_are_reported_and_resume(grid, caplog):
    for computed in (["a", "b", "c"], []):
        assert run(grid.options(outputs="last"), Path("last").write_text, "abc")[1] == computed
    assert caplog.text.count("several calls") == 1 and "last" in caplog.text


@pytest.mark.parametrize("sent", ["data/text", "data"])
def test_a_call_that_changes_its_input_is_not_applied_twice(grid, sent):
    def append(_):
        with open("data/text", "a") as file:
            file.write("!")

    Path("data").mkdir()
    for content in ("one", "two"):
        Path("data/text").write_text(content)
        for computed in ([sent], []):
            assert run(grid.options(outputs="data/*"), append, [zlb.File(sent)])[1] == computed
            assert Path("data/text").read_text() == f"{content}!"


def test_a_result_does_not_count_for_an_input_that_was_edited_during_the_call(grid):
    Path("data").mkdir()
    (original := Path("data/in").absolute()).write_text("old")

    def read(folder):
        (folder / "out").touch()
        original.write_text("edited")
        return (folder / "in").read_text()

    for expected in ("old", "edited"):
        assert run(grid.options(outputs="data/out"), read, [zlb.File("data")])[0] == [expected]


def test_a_reordered_dict_among_the_arguments_is_reported(grid, caplog):
    for table in ({"a": 1, "b": 2}, {"a": 1, "b": 2}, {"b": 2, "a": 1}):
        assert not caplog.text
        run(grid, list, [table])
    assert "a dict among the arguments has another order" in caplog.text


def test_output_files_are_synced_before_the_commit_and_made_again_if_lost(grid, monkeypatch, caplog):
    synced, commits, commit = [], [], store.CheckpointDatabase.commit

    def count_and_commit(self, *arguments, **options):
        commits.append((self._db.execute("SELECT count(*) FROM results").fetchone()[0], len(synced)))
        commit(self, *arguments, **options)

    monkeypatch.setattr(map_checkpoint, "sync_outputs", lambda _, names: synced.extend(names))
    monkeypatch.setattr(store.CheckpointDatabase, "commit", count_and_commit)
    grid, paths = grid.options(outputs="*.txt"), [Path("a.txt"), Path("b.txt")]
    run(grid, Path.touch, paths)
    assert commits[-1] == (2, 2) and all(results == files for results, files in commits)
    Path("b.txt").unlink()
    assert run(grid, Path.touch, paths)[1] == ["b.txt"]
    assert Path("b.txt").exists() and "output files are missing" in caplog.text
    assert run(grid, Path.touch, paths)[1] == []
    assert count_committed() == 2


def test_a_map_whose_results_nobody_takes_is_stored_by_the_shutdown():
    with ThreadPoolExecutor(1) as engine, zlb.Grid(engine=engine) as grid:
        grid.map(abs, range(10), checkpoint="sweep.db")
    with closing(sqlite3.connect("sweep.db")) as db:
        assert db.execute("SELECT count(*) FROM results").fetchone() == (10,)


def make_database(*statements):
    with closing(sqlite3.connect("sweep.db", isolation_level=None)) as db:
        for statement in statements:
            db.execute(statement)


@pytest.mark.parametrize(
    ("make", "message"),
    [
        (lambda: Path("sweep.db").write_text("notes"), "is not a checkpoint of a map"),
        (lambda: make_database("PRAGMA journal_mode = WAL", "CREATE TABLE t (x)"), "is not a checkpoint"),
        (lambda: make_database(store.FORMAT_1_SCHEMA[0], "PRAGMA user_version = 4"), "newer zlb"),
    ],
)
def test_a_foreign_or_newer_file_is_left_intact(grid, make, message):
    make()
    before = Path("sweep.db").read_bytes()
    with pytest.raises(zlb.ZlbError, match=message):
        grid.map(abs, [1], checkpoint="sweep.db")
    assert (Path("sweep.db").read_bytes(), os.listdir()) == (before, ["sweep.db"])


@pytest.mark.skipif(os.geteuid() != 0, reason="needs root to give a file to another user")
def test_the_pickles_of_another_user_are_not_loaded(grid):
    run(grid, abs, [1])
    os.chown("sweep.db", 65534, -1)
    with pytest.raises(zlb.ZlbError, match="belongs to another user"):
        run(grid, abs, [1])


def test_bad_options_are_refused(grid):
    with pytest.raises(zlb.ZlbError, match="cannot be opened: No such file"):
        grid.map(abs, [1], checkpoint="missing/sweep.db")
    for options in ({"checkpoint": "sweep.db", "if_changed": "ignore"}, {"if_changed": "reuse"}):
        with pytest.raises(ValueError, match="if_changed"):
            grid.map(abs, [1], **options)
    with pytest.raises(ValueError, match="named task"):
        grid.map("square", [1], checkpoint="sweep.db")


def test_a_newer_map_of_the_program_takes_over(grid):
    first = grid.map(os.urandom, iter(lambda: 8, 0), checkpoint="sweep.db", buffersize=2)
    drawn = next(first)
    assert list(grid.map(os.urandom, [8], checkpoint="sweep.db")) == [drawn]
    with pytest.raises(zlb.ZlbError, match="a newer map of this program has taken over"):
        list(first)


def test_a_restart_sets_results_aside_for_the_earlier_code(grid, caplog):
    run(grid, scale(2), [1, 2])
    assert run(grid, scale(3), [1], if_changed="restart") == ([3], ["1"])
    assert "after a change to the function. Its 2 results are kept" in caplog.text
    assert run(grid, scale(2), [1, 2]) == ([2, 4], [])
    assert run(grid, scale(3), [1, 2]) == ([3, 6], ["2"])
    assert run(grid, scale(4), [2], if_changed="reuse") == ([6], [])  # those of the latest run


def test_with_a_version_only_arguments_count(grid, monkeypatch):
    assert run(grid, scale(2), [1], version="1") == ([2], ["1"])
    assert run(grid, scale(3), [1, 2], version="1") == ([2, 6], ["2"])
    for version in ("2", None):
        with pytest.raises(zlb.ZlbError, match="a change to version="):
            run(grid, scale(2), [1], version=version)
    assert run(grid, bool, [Box(1), lambda: 1], version="1")[1]
    monkeypatch.setattr(Box, "added", 1, raising=False)
    assert len(run(grid, bool, [Box(1), lambda: 1], version="1")[1]) == 0
    assert run(grid, bool, [lambda: 2], version="1")[1]
    with pytest.raises(ValueError, match="version needs a checkpoint"):
        grid.map(abs, [1], version="1")


def test_a_version_can_adopt_the_results_of_a_run_without_one(grid):
    run(grid, bool, [Box(1)])
    assert run(grid, bool, [Box(1)], version="1", if_changed="reuse") == ([True], [])
    assert run(grid, bool, [Box(1)], version="1") == ([True], [])


def test_a_run_that_matches_nothing_says_so(grid, caplog):
    for items in ([1], [2, 1], [3]):
        assert not caplog.text
        run(grid, abs, items)
    assert "no stored result matches" in caplog.text


def test_reuse_keeps_results_although_common_files_have_changed():
    for content, if_changed, computed in (("1", "error", ["1"]), ("2", "reuse", []), ("2", "error", [])):
        Path("rate").write_text(content)
        with ThreadPoolExecutor(1) as engine, zlb.Grid(engine=engine, files=["rate"]) as grid:
            assert run(grid, abs, [1], if_changed=if_changed) == ([1], computed)


@pytest.mark.parametrize("event", ["removed", "replaced"])
def test_a_checkpoint_that_vanishes_during_the_run_is_written_again(grid, caplog, event):
    def list_items():
        yield 1
        if event == "replaced":
            Path("other").write_text("someone's data")
            os.replace("other", "sweep.db")
        else:
            os.unlink("sweep.db")
        yield 2

    run(grid, abs, [0])
    run(grid, abs, list_items())
    assert f"was {event} during this run" in caplog.text
    assert run(grid, abs, [0, 1, 2])[1] == []
    assert [path.read_text() for path in Path().glob("*.replaced-*")] == ["someone's data"] * (
        event == "replaced"
    )
    assert Path("sweep.db").stat().st_mode & 0o077 == 0


def test_a_read_only_lookup_changes_nothing(grid):
    def look_up(function):
        checkpoint = map_checkpoint.MapCheckpoint(
            "sweep.db", "error", map_checkpoint.MapCode({"the function": function}), is_read_only=True
        )
        with closing(SimpleNamespace(close=checkpoint.discard)):
            return [hit and hit.value for hit in checkpoint.find(0, [(-1,), (-2,)])]

    assert (look_up(abs), os.listdir()) == ([None, None], [])
    list(grid.map(abs, [-2], checkpoint="sweep.db"))
    assert Path("sweep.db").stat().st_mode & 0o077 == 0
    before = Path("sweep.db").read_bytes()
    assert look_up(abs) == [None, 2]
    with pytest.raises(CodeChanged):
        look_up(int)
    assert (Path("sweep.db").read_bytes(), os.listdir()) == (before, ["sweep.db"])


@pytest.mark.parametrize(
    ("function", "item"),
    [(Path.read_text, Path("rate")), (os.path.getsize, "rate"), (lambda _: Path("rate").read_text(), 0)],
)
def test_a_changed_file_behind_a_plain_path_is_refused_until_it_is_accepted(grid, caplog, function, item):
    for content, if_changed, is_refused in (
        ("1", "error", False),
        ("1", "error", False),
        ("22", "error", True),
        ("22", "error", True),
        ("22", "reuse", False),
        ("22", "error", False),
    ):
        Path("rate").write_text(content)
        with pytest.raises(CodeChanged, match="the file rate") if is_refused else nullcontext():
            run(grid, function, [item], if_changed=if_changed)
    assert not caplog.messages


def test_changed_libraries_and_package_data_are_refused(grid, caplog, monkeypatch):
    def use(_):
        import sweep_library
        import sweep_package

        return sweep_library.__name__, sweep_package.__name__

    for name in (
        "site-packages/sweep_library.py",
        "own/sweep_package/__init__.py",
        "own/sweep_package/table",
    ):
        Path(name).parent.mkdir(parents=True, exist_ok=True)
        Path(name).touch()
        monkeypatch.syspath_prepend(name.partition("/")[0])
    for package in ("sweep_library", "sweep_unused"):
        Path(f"site-packages/{package}-1.dist-info").mkdir()
    for _ in range(2):
        run(grid, use, [1])
    assert not caplog.text
    Path("own/sweep_package/table").write_text("2")
    for package in ("sweep_library", "sweep_unused"):
        os.rename(f"site-packages/{package}-1.dist-info", f"site-packages/{package}-2.dist-info")
    with pytest.raises(CodeChanged, match="to the package sweep_library, the file sweep_package/table"):
        run(grid, use, [1])
    assert run(grid, use, [1], if_changed="restart")[1] == ["1"]


def test_changed_requirements_are_refused_until_they_are_accepted(grid, monkeypatch):
    def list_computed(requirement, **options):
        program = grid._calls.program  # an engine installs nothing
        monkeypatch.setattr(program, "packages", RunPackages(requirement))
        return run(grid, abs, [1], **options)[1]

    assert [list_computed("solver==1") for _ in range(2)] == [["1"], []]
    with pytest.raises(CodeChanged, match="the requirements"):
        list_computed("solver==2")
    assert list_computed("solver==2", if_changed="reuse") == list_computed("solver==2") == []


def test_a_change_to_the_function_is_named_before_other_changes():
    earlier = CurrentCode({"env": {}, FUNCTION: abs}, None, "sweep.db").choose_version(
        [], {}, "error", "sweep.db"
    )
    today = CurrentCode({"env": {"RATE": "2"}, FUNCTION: len}, None, "sweep.db")
    with pytest.raises(CodeChanged, match="a change to the function, env"):
        today.choose_version([earlier], {1: 1}, "error", "sweep.db")


def test_a_variable_that_format_1_has_not_recorded_is_refused(monkeypatch, tmp_path):
    Path("looked_up.py").write_text("RATE = 1")
    monkeypatch.syspath_prepend(tmp_path)
    settings = __import__("looked_up")
    code = {FUNCTION: lambda name: getattr(settings, name)}
    today, walk = CurrentCode(code, None, "sweep.db"), LegacyWalk()
    walk.add(FUNCTION, code[FUNCTION])
    parts = walk.parts | {CONTENTS: bytes.fromhex(today.parts[CONTENTS])}
    with closing(sqlite3.connect(":memory:")) as db:
        db.executescript("CREATE TABLE code (part, digest); CREATE TABLE shared_outputs (name)")
        db.executemany("INSERT INTO code VALUES (?, ?)", parts.items())
        stored = checkpoint_1.read_version(db)
    with pytest.raises(
        zlb.ZlbError, match=rf"looked_up.RATE \(which it has not recorded\), the source of {__name__}"
    ):
        today.choose_version([stored], {1: 1}, "error", "sweep.db")
    assert today.choose_version([stored], {1: 1}, "restart", "sweep.db") is not stored
    assert today.choose_version([stored], {1: 1}, "reuse", "sweep.db") is stored
    assert today.choose_version([stored], {1: 1}, "error", "sweep.db") is stored
    del sys.modules["looked_up"]


# -- whole programs


def start_script(source, seed=0, **options):
    Path("script.py").write_text(textwrap.dedent(source))
    environment = os.environ | {"PYTHONHASHSEED": str(seed), "PYTHONDONTWRITEBYTECODE": "1"}
    pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT, "text": True}
    return subprocess.Popen([sys.executable, "script.py"], env=environment, **pipes, **options)


def run_script(source, seed=0, **options):
    return start_script(source, seed, **options).communicate(timeout=DEADLINE_S)[0].strip()


SCRIPT = """
    import dataclasses, enum, functools, logging
    from concurrent.futures import ThreadPoolExecutor
    from random import random
    import helpers, zlb
    from tools import double

    TAGS = {"red", "green", "blue", "black"}
    WEIGHTS = {tag: len(tag) for tag in TAGS}
    RATE = 2
    UNUSED = 1
    log = logging.getLogger("sweep")

    class Mode(enum.Flag):
        A, B = 1, 2

    @dataclasses.dataclass
    class Config:
        depth: int = 3
        def scale(self):
            return self.depth * RATE

    @functools.cache
    def helper(tag):
        return WEIGHTS[tag] + (tag in {"red", "blue", "grey"})

    def f(tags):
        import late
        log.debug("%s", Mode.A | Mode.B)
        return sum(map(helper, tags)) + Config().scale() + helpers.offset() + double(late.VALUE) + random()

    with zlb.Grid(engine=ThreadPoolExecutor(1)) as grid:
        print(*grid.map(f, [TAGS], checkpoint="sweep.db"))
"""
MODULES = {
    "helpers.py": "import deeper\ndef offset():\n    return deeper.BASE",
    "deeper.py": "BASE = 10",
    "tools.py": "FACTOR = 2\ndef double(x):\n    return FACTOR * x\ndef unrelated():\n    return 1",
    "late.py": "VALUE = 5",
}


def test_an_unchanged_script_resumes_and_each_change_that_matters_is_named():
    def write_modules(old="", new=""):
        for name, source in MODULES.items():
            Path(name).write_text(source.replace(old, new))

    write_modules()
    first = run_script(SCRIPT, seed=1).splitlines()[-1]  # after the warning about threads
    assert 45 < float(first) < 46
    write_modules("return 1", "return 2  # comment")
    harmless = "\n    # a comment\n" + SCRIPT.replace("UNUSED = 1", "UNUSED = 2")
    assert run_script(harmless, seed=2).splitlines()[-1] == first
    for old, new, name in (
        ("RATE = 2", "RATE = 3", "RATE"),
        ("depth: int = 3", "depth: int = 4", "Config"),
        ('"grey"', '"gray"', "helper"),
        ("BASE = 10", "BASE = 11", "deeper.BASE. "),
        ("FACTOR = 2", "FACTOR = 3", "tools.FACTOR"),
        ("VALUE = 5", "VALUE = 6", "the module late"),
    ):
        write_modules(old, new)
        assert f"before a change to {name}" in run_script(SCRIPT.replace(old, new), seed=3)


def test_a_killed_program_has_stored_its_results_and_kept_a_second_writer_out(grid):
    source = """
        import os, time, zlb

        def f(n):
            while n == 3 and not os.path.exists("go"):
                time.sleep(0.05)
            return os.getpid()

        with zlb.Grid(1) as grid:
            for pid in grid.options(retries=0).map(f, range(4), checkpoint="sweep.db"):
                print(pid, flush=True)
    """
    with start_script(source) as script:
        pids = [script.stdout.readline().strip() for _ in range(3)]
        deadline = time.monotonic() + DEADLINE_S
        while not count_committed():
            assert time.monotonic() < deadline
            time.sleep(0.05)
        with pytest.raises(zlb.ZlbError, match="in use by another program"):
            grid.map(abs, [1], checkpoint="sweep.db")
        script.kill()
    Path("go").touch()
    resumed = run_script(source).split()
    assert resumed[0] == pids[0] != resumed[3]


def test_a_moved_project_resumes_and_a_changed_environment_is_refused(monkeypatch):
    source = """
        import os, zlb
        from pathlib import Path

        HERE = Path(__file__).parent

        def f(path):
            return os.urandom(4).hex(), HERE.is_dir(), os.getenv("LAB_RATE")

        with zlb.Grid(1) as grid:
            print(*grid.map(f, [HERE / "a", str(HERE / "b")], checkpoint="sweep.db"))
    """
    os.mkdir("before")
    monkeypatch.chdir("before")
    first = run_script(source)
    os.rename("../before", "../after")
    assert run_script(source) == first
    monkeypatch.setenv("LAB_RATE", "2")
    assert "was written before a change to the environment variable LAB_RATE" in run_script(source)


def count_committed():
    with closing(sqlite3.connect("file:sweep.db?immutable=1", uri=True)) as db:
        try:
            return db.execute("SELECT count(*) FROM results").fetchone()[0]
        except sqlite3.DatabaseError:  # in the middle of a commit
            return 0


def test_a_full_disk_ends_the_map_and_keeps_earlier_results():
    source = """
        import os, resource, signal, zlb

        grid = zlb.Grid(1)
        grid.submit(abs, 1).result()  # the worker stores results too, so it starts without the limit
        if {is_full}:
            signal.signal(signal.SIGXFSZ, signal.SIG_IGN)
            resource.setrlimit(resource.RLIMIT_FSIZE, (100_000, 100_000))
        print(list(grid.map(os.urandom, [9] + [9000] * {count}, checkpoint="sweep.db"))[0])
    """
    first = run_script(source.format(count=0, is_full=False))
    failure = run_script(source.format(count=99, is_full=True))
    assert "ZlbError: the checkpoint sweep.db cannot be written" in failure
    assert run_script(source.format(count=99, is_full=False)).splitlines()[-1] == first


# -- digests


class Colour(enum.Enum):
    RED, BLUE = 1, 2


@dataclasses.dataclass
class Box:
    content: object


def make_cycle(value):
    cycle = [value]
    cycle.append(cycle)
    return cycle


def make_distinct_values():
    table = np.arange(6)
    return [
        *(
            None,
            0,
            1,
            1.0,
            True,
            -0.0,
            0.0,
            10**5000,
            1j,
            "1",
            b"1",
            bytearray(b"1"),
            "x" * 99,
            "x" * 99 + "y",
        ),
        *(
            (),
            [],
            {},
            set(),
            frozenset(),
            (1,),
            [1],
            {1},
            {1: 1},
            ((1,), 2),
            (1, (2,)),
            ["a", "b"],
            ["ab", ""],
        ),
        *({"a": 1, "b": 2}, {"a": 2, "b": 1}, collections.Counter("ab"), collections.deque([1])),
        *(collections.OrderedDict(a=1, b=2), collections.OrderedDict(b=2, a=1), range(3), range(4)),
        *(
            table,
            table + 1,
            table.reshape(2, 3),
            table.view(float),
            table.astype(object),
            table.astype("M8[D]"),
        ),
        *(pd.DataFrame({"a": [1], "b": ["x"]}), pd.DataFrame({"a": [1], "b": ["y"]}), np.float32(1)),
        *(Colour.RED, Colour.BLUE, Box(1), Box(2), Box, Path("a"), make_cycle(1), make_cycle(2)),
        *(
            abs,
            len,
            np.sin,
            os.path.join,
            "a".join,
            "b".join,
            functools.partial(pow, 2),
            functools.partial(pow, 3),
        ),
        *(lambda: 1, lambda: 2, lambda x=1: x, lambda x=2: x, lambda *, x=1: x, lambda *, x=2: x),
        *map(scale, range(2)),
        *[zlb.Shared(n) for n in range(2)],
    ]


def test_different_values_have_different_keys_and_equal_ones_the_same():
    first, second = (
        [ValueWalk.digest_row((value,), Cache()).key for value in make_distinct_values()] for _ in range(2)
    )
    assert first == second
    assert len(set(first)) == len(first)


@pytest.mark.parametrize(
    ("one", "other"),
    [
        ({"a": 1, "b": 2}, {"b": 2, "a": 1}),
        ({0, 8}, {8, 0}),
        (collections.Counter("ab"), collections.Counter("ba")),
        ([[1]] * 2, [[1], [1]]),
        (np.eye(3, 2), np.asfortranarray(np.eye(3, 2))),
    ],
)
def test_order_identity_and_layout_do_not_count(one, other):
    assert ValueWalk.digest_row((one,), Cache()).key == ValueWalk.digest_row((other,), Cache()).key


def test_a_reordered_dict_of_the_function_is_reported(grid, caplog):
    for table in ({"a": 1, "b": 2}, {"b": 2, "a": 1}):
        assert not caplog.text
        run(grid, table.get, "a")
    assert "has another order" in caplog.text


def test_a_function_that_looks_names_up_counts_with_its_whole_module(monkeypatch):
    monkeypatch.syspath_prepend(".")
    digests = set()
    for value in (1, 22):
        Path("dispatch.py").write_text(
            f"def call(name): return globals()[name]()\ndef step(): return {value}"
        )
        digests.add(ValueWalk().digest_whole(__import__("dispatch").call))
        del sys.modules["dispatch"]
    assert len(digests) == 2


def test_an_attribute_of_an_own_module_counts_by_its_value(monkeypatch):
    Path("sweep_settings.py").write_text("RATE = 1")
    monkeypatch.syspath_prepend(".")
    settings, digests = __import__("sweep_settings"), set()
    monkeypatch.setitem(sys.modules, "sweep_settings", sys.modules.pop("sweep_settings"))
    for settings.RATE in (1, 2):
        digests.add(ValueWalk().digest_whole(lambda: settings.RATE))
    assert len(digests) == 2


def make_padded(filler):
    padded = np.full(64, filler, np.uint8).view(
        np.dtype([("flag", "u1"), ("size", np.longdouble)], align=True)
    )
    padded["flag"], padded["size"][...] = 1, 2
    np.add(padded["size"], 0, out=padded["size"])
    return padded


class Tensor:
    """Stands in for PyTorch's, whose pickle holds the address of its storage."""

    __module__, __slots__ = "torch", ("__dict__", "array")
    dtype, layout, grad, is_leaf = "float64", "strided", None, True
    requires_grad = is_meta = is_quantized = False
    shape = property(lambda self: self.array.shape)
    detach = cpu = resolve_conj = resolve_neg = reshape = clone = view = lambda self, *_, **__: self

    def __init__(self, array):
        self.array = array

    def numpy(self):
        return self.array

    def __reduce__(self):
        return int, (id(self),)


def make_tree(size):
    return pytest.importorskip("scipy.spatial").KDTree(np.random.default_rng(0).random((size * 99, 2)))


def make_vectorizer(size):
    vectorizer = pytest.importorskip("sklearn.feature_extraction.text").TfidfVectorizer(stop_words=["the"])
    return vectorizer.fit(["the cat", "dog " * size + "cat", "cow"][: size + 1])


def make_frame(size):
    frame = pd.DataFrame({"a": [1], "b": [size]})
    return random.choice([frame, frame[["a"]].assign(b=size)])


@pytest.mark.parametrize(
    "make",
    [
        lambda size: make_padded(random.randrange(256))[:size],
        lambda size: Tensor(np.ones(2) * size),
        make_tree,
        make_vectorizer,
        make_frame,
        lambda size: {"rate": size}.items(),
        lambda size: {"rate": size}.values(),
        lambda size: functools.update_wrapper(functools.partial(pow, exp=size), pow),
        lambda size: np.vectorize(abs, otypes="df"[size - 1]),
        lambda size: [0.0] * 99 + [size],
    ],
)
def test_values_count_by_their_contents_and_not_by_addresses_or_history(make, monkeypatch):
    torch = SimpleNamespace(strided="strided", uint8=None, contiguous_format=None, Tensor=Tensor)
    if "Tensor" in make.__code__.co_names:
        monkeypatch.setitem(sys.modules, "torch", torch)
    random.seed(1)
    *equal, other = (
        ValueWalk.digest_row((value,), Cache()) for value in [make(size) for size in (1, 1, 1, 1, 2)]
    )
    assert len({digest.key for digest in equal}) == 1
    assert other.key != equal[0].key and not other.opaque


@pytest.mark.parametrize(
    ("one", "other", "is_same"),
    [
        ("def f(): return 1", "def f():\n 'Doc.'\n return 1", True),
        ("class f:\n 'A.'\n def g(self): 'B.'", "class f:\n def g(self): 'C.'", True),
        ("def f():\n try: g()\n except: pass", "def f():\n try:\n  g()\n except:\n  pass", True),
        ("def f(): 'A.'; return f.__doc__", "def f(): 'B.'; return f.__doc__", False),
        ("def f(x):\n if x: g()\n h()", "def f(x):\n if x: g(); h()", False),
        ("def f(): return g(a=1)", "def f(): return g(b=1)", False),
        ("def f(x): return x + 1", "def f(x): return x - 1", False),
    ],
)
def test_only_edits_that_can_change_a_result_count(one, other, is_same):
    def digest(source):
        exec(source, script := {"__name__": "__main__"})
        return ValueWalk().digest_whole(script["f"])

    assert (digest(one) == digest(other)) == is_same


def test_a_restart_computes_everything_again_after_a_named_file_has_changed(grid):
    def read(_):
        return Path("rate").read_text()

    for rate, if_changed, computed in ("1", "error", ["0"]), ("2", "restart", ["0"]), ("2", "error", []):
        Path("rate").write_text(rate)
        assert run(grid, read, [0], if_changed=if_changed) == ([rate], computed)


def test_a_restart_repeats_only_the_item_whose_file_has_changed(grid):
    for name in "ab":
        Path(name).write_text("1")
    run(grid, os.path.getsize, "ab")
    Path("b").write_text("22")
    assert run(grid, os.path.getsize, "ab", if_changed="restart") == ([1, 2], ["b"])
    assert run(grid, os.path.getsize, "ab") == ([1, 2], [])


@pytest.mark.parametrize("exists", [False, True])
def test_a_table_among_the_arguments_to_which_calls_append_is_no_changed_input(grid, exists):
    def append(row, table):
        with open(table, "a") as file:
            print(row, file=file)

    if exists:
        Path("table").touch()
    for count in 3, 3, 5, 6, 6:
        list(grid.map(append, range(count), ["table"] * count, checkpoint="c.db", chunksize=1))
    assert Path("table").read_text().split() == list("012345")


def test_a_variable_of_the_host_is_no_changed_input(monkeypatch):
    with zlb.Grid(1) as grid:
        for job, computed in ("1", ["0"]), ("2", []):
            monkeypatch.setenv("SLURM_JOB_ID", job)
            assert run(grid, lambda _: os.getenv("SLURM_JOB_ID"), [0]) == (["1"], computed)


def test_a_detached_restart_does_not_join_the_results_for_other_inputs(tmp_path):
    def read(number):
        return number, Path("rate").read_text()

    def run_detached(items, **options):
        with zlb.Grid(1, state_dir=tmp_path / "state") as grid:
            return grid.map(read, items, checkpoint="c.db", detach=True, **options).result(DEADLINE_S)

    Path("rate").write_text("1")
    assert run_detached([0, 1]) == [(0, "1"), (1, "1")]
    Path("rate").write_text("2")
    assert run_detached([0], if_changed="restart") == [(0, "2")]
    assert run_detached([0, 1]) == [(0, "2"), (1, "2")]


def test_a_summary_that_the_program_writes_after_its_map_refuses_no_run(grid):
    settings = {"summary": "summary.txt", "rate": 2}
    for number in range(4):
        assert run(grid, lambda _: settings["rate"], [0])[0] == [2]
        Path(settings["summary"]).write_text("a" * number)
