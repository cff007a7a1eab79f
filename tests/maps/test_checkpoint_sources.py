"""A checkpoint refuses or warns after any edit to the code of a file that the program or a worker has imported."""

import importlib
import os
import sys
import time
import warnings
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import numpy
import pytest

import zlb
from zlb.calls.program.common.source_reports import SourceReporter, read_source_entry
from zlb.workspace.notices import notices

slow = pytest.mark.slow
MODEL = "import sweep_extra\ndef f(n):\n    return n * 2\ndef plot():\n    return 'red'\n"


@pytest.fixture(autouse=True)
def project(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setattr(sys, "dont_write_bytecode", True)
    monkeypatch.setenv("PYTHONDONTWRITEBYTECODE", "1")
    Path("sweep_extra.py").write_text("SEED = 1")
    yield
    forget_modules()


def forget_modules():
    for name in [name for name in sys.modules if name.startswith("sweep_")]:
        del sys.modules[name]
    importlib.invalidate_caches()


def load(source):
    Path("sweep_model.py").write_text(source)
    forget_modules()
    return importlib.import_module("sweep_model")


@pytest.fixture
def run(caplog):
    """Returns the results and the warnings of a map."""

    def run(function, items=(1,), **options):
        caplog.clear()
        with ThreadPoolExecutor(1) as engine, zlb.Grid(engine=engine) as grid:
            return list(grid.map(function, items, checkpoint="c.db", **options)), caplog.text

    return run


def through(model):
    def call(n):
        return model.f(n)

    return call


@pytest.mark.parametrize("select", [lambda model: model.f, through], ids=["from import", "import"])
@pytest.mark.slow
def test_a_reached_edit_is_refused_and_any_other_names_the_file(run, select):
    assert run(select(load(MODEL))) == ([2], "")
    assert run(select(load(f'"""Docs."""\n# comment\n{MODEL}'))) == ([2], "")
    with pytest.raises(zlb.ZlbError, match="version="):
        run(select(load(MODEL.replace("2", "3"))))
    edited = MODEL.replace("red", "blue")
    for _ in range(2):
        assert "another state of the file sweep_model.py. " in run(select(load(edited)))[1]
    assert run(select(load(MODEL))) == ([2], "")
    assert run(select(load(edited)), if_changed="reuse") == ([2], "")
    assert run(select(load(edited))) == ([2], "")
    Path("sweep_extra.py").write_text("SEED = 2")
    assert "another state of the file sweep_extra.py. " in run(select(load(edited)))[1]


def test_results_of_two_states_match_neither(run):
    run(load(MODEL).f)
    run(load(MODEL.replace("red", "blue")).f, [2])
    assert "sweep_model.py" in run(load(MODEL).f)[1]


@pytest.mark.slow
def test_restart_still_sees_an_edit_to_a_module_that_the_function_holds(run):
    run(through(load(MODEL)))
    edited = through(load(MODEL.replace("red", "blue")))
    run(edited)
    assert "starting afresh" in run(edited, if_changed="restart")[1]
    assert run(through(load(MODEL))) == ([2], "")


def test_a_module_that_the_function_imports_is_reached(run):
    def late(n):
        import sweep_extra

        return n * sweep_extra.SEED

    run(late)
    forget_modules()
    Path("sweep_extra.py").write_text("SEED = 22")
    with pytest.raises(zlb.ZlbError, match="the module sweep_extra"):
        run(late)


def test_a_version_vouches_for_all_files(run):
    run(load(MODEL).f, version="1")
    assert run(load(MODEL.replace("2", "3")).f, version="1") == ([2], "")


@pytest.mark.slow
@pytest.mark.parametrize("decorator", ["functools.cache", "functools.singledispatchmethod"])
def test_a_decorated_special_method_is_reached(run, decorator):
    source = f"import functools\nclass Model:\n    @{decorator}\n    def __call__(self, n):\n        return n * 2\n"
    for _ in range(2):
        assert run(load(source).Model()) == ([2], "")
    with pytest.raises(zlb.ZlbError, match=r"sweep_model\.Model\.__call__"):
        run(load(source.replace("2", "3")).Model())


def test_a_module_that_is_imported_during_the_map_is_watched(run):
    def list_items():
        yield importlib.import_module("sweep_extra") and 1

    run(abs, list_items())
    forget_modules()
    Path("sweep_extra.py").write_text("SEED = 22")
    assert "sweep_extra.py" in run(abs)[1]


@slow
@pytest.mark.parametrize("detach", [False, True])
def test_a_file_that_only_a_worker_has_imported_is_watched(caplog, tmp_path, detach):
    plugin = Path("my plug=ins", "sweep_plugin.py")
    plugin.parent.mkdir()
    code = (
        f"__import__('sys').path.append({str(plugin.parent.absolute())!r}) or __import__('sweep_plugin').RATE"
    )
    for source, is_edited in (("RATE = 1", False), ("RATE = 1  # comment", False), ("RATE = 2", True)):
        plugin.write_text(source)
        with zlb.Grid(1, state_dir=tmp_path / "state") as grid:
            results = grid.map(eval, [code], checkpoint="c.db", detach=detach and source == "RATE = 1")
            assert list(results) == [1]
        assert (f"another state of the file {plugin}. " in caplog.text) == is_edited


@slow
@pytest.mark.parametrize(
    "load_rate",
    [
        "__import__('runpy').run_path({})['RATE']",
        "__import__('importlib.util').util.spec_from_file_location('any', location={}) and 1",
    ],
)
def test_a_file_that_a_call_has_loaded_by_its_path_is_watched(caplog, load_rate):
    for rate, is_edited in ((1, False), (1, False), (2, True)):
        Path("small.py").write_text(f"RATE = {rate}")
        with zlb.Grid(1) as grid:
            assert list(grid.map(eval, [load_rate.format("'small' + '.py'")], checkpoint="c.db")) == [1]
        assert ("another state of the file small.py. " in caplog.text) == is_edited


@pytest.mark.parametrize(
    ("name", "is_watched"), [("sweep_extra.py", True), ("absent.py", False), ("key", False)]
)
def test_a_peer_can_name_only_source_files_that_exist_here(name, is_watched):
    Path("key").touch()
    _, file = read_source_entry(f"@/0:{name}", "digest", "a peer")
    assert file.path == name * is_watched


def test_a_peer_cannot_name_a_file_outside_the_working_directory():
    for path in (__file__, os.path.relpath(__file__)):
        assert read_source_entry(f"@/0:{path}", "digest", "a peer")[1].path == ""


def test_a_file_that_is_edited_while_the_call_runs_matches_nothing(monkeypatch):
    monkeypatch.setattr(notices, "before_next", [])
    entries = {}
    reporter = SourceReporter(entries.update)
    for name in ("json", "sweep_extra", "sweep_missing"):
        reporter.find_spec(name)
    importlib.import_module("sweep_extra")
    now_ns = time.time_ns()
    os.utime("sweep_extra.py", ns=(now_ns, now_ns))
    (report,) = notices.before_next
    report()
    ((entry, digest),) = entries.items()
    assert read_source_entry(entry, digest, where="peer") == ("sweep_extra", ("", ""))


def test_any_edit_is_refused_if_the_function_reaches_a_value_that_cannot_be_compared(run):
    source = "ROWS = (row for row in [%d])\ndef f(n): return n or ROWS"
    run(load(source % 1).f)
    assert "sweep_model.ROWS cannot be compared" in run(load(source % 1).f)[1]
    with pytest.raises(zlb.ZlbError, match=r"a change to the file sweep_model\.py"):
        run(load(source % 2).f)


@slow
def test_in_a_project_a_module_counts_by_its_code_even_if_opens_are_not_seen(monkeypatch):
    def run(source):
        with zlb.Grid(1, project=True) as grid:
            return list(grid.map(load(source).f, [1], checkpoint="c.db"))

    monkeypatch.setattr("zlb.maps.checkpoint.read_files.find_opened", lambda notices: None)
    assert run(MODEL) == run(f"# a comment\n{MODEL}") == [2]


@pytest.mark.parametrize("setting", ["the options of NumPy or pandas", "the warning filters"])
def test_a_setting_that_reaches_calls_is_compared(run, setting):
    run(str)
    with warnings.catch_warnings(), numpy.printoptions(precision=2 if "options" in setting else 8):
        if "filters" in setting:
            warnings.filterwarnings("error", "anything")
        with pytest.raises(zlb.ZlbError, match=f"a change to {setting}\\. "):
            run(str)


def test_a_variable_that_the_code_hands_to_a_shell_is_compared(run, monkeypatch):
    model = load("import subprocess\ndef f(n): return subprocess.getoutput('echo $RATE')")
    run(model.f)
    monkeypatch.setenv("RATE", "2")
    with pytest.raises(zlb.ZlbError, match="a change to the environment variable RATE"):
        run(model.f)
