"""Log records of calls reach the program's handlers, and matplotlib's `rcParams` reach calls."""

import importlib
import json
import logging
import random
import sys
import warnings

import pytest

import zlb
from tests.support.separate_peers import start_separate_peers
from zlb.calls.client.printed_output import show_output
from zlb.calls.exchange.log_records import MARK
from zlb.calls.packing import log_lines


@pytest.fixture(params=["local", "peer"])
def grid(request, tmp_path):
    if request.param == "local":
        with zlb.Grid(1) as grid:
            yield grid
        return
    with (
        start_separate_peers(tmp_path, 1) as peers,
        zlb.Grid(*peers.endpoints, state_dir=peers.state_dir) as grid,
    ):
        yield grid


@pytest.fixture
def import_module(tmp_path, monkeypatch):
    def load(source):
        (tmp_path / "code").mkdir()
        (tmp_path / "code" / "lab_library.py").write_text(source)
        monkeypatch.syspath_prepend(tmp_path / "code")
        return importlib.import_module("lab_library")

    yield load
    sys.modules.pop("lab_library", None)


def make_logging_call():
    def call(text):
        log = logging.getLogger("lab.study")
        log.debug("debug %s", text)
        log.info("info %s", text, extra={"trial": 7})
        try:
            raise KeyError(text)
        except KeyError:
            log.exception("failed")

    return call


@pytest.mark.slow
def test_records_reach_the_handlers_at_the_levels_of_the_submit(grid, caplog, capsys):
    long = "é" * 5_000
    with caplog.at_level(logging.INFO, "lab"):
        future = grid.submit(make_logging_call(), long)
        future.result()
    assert caplog.messages == [f"info {long}", "failed"]
    assert (caplog.records[0].trial, caplog.records[0].funcName) == (7, "call")
    assert "KeyError" in caplog.text and not capsys.readouterr().err
    assert future.output.startswith(f"info {long}\nfailed\nTraceback")
    caplog.clear()
    grid.submit(make_logging_call(), "x").result()
    assert caplog.messages == ["failed"]


@pytest.mark.slow
def test_a_module_that_sets_up_logging_has_its_records_written_once_by_the_program(
    grid, import_module, tmp_path
):
    module = import_module(
        "import logging\nlog = logging.getLogger('lab_own')\nlog.setLevel('ERROR')\nlog.propagate = False\n"
        "log.addHandler(logging.StreamHandler())\ndef call(): log.info('hello')"
    )
    module.log.handlers = [handler := logging.FileHandler(tmp_path / "log")]
    module.log.setLevel(logging.INFO)
    grid.submit(module.call).result()
    handler.close()
    module.log.handlers = []
    assert (tmp_path / "log").read_text() == "hello\n"


def test_logging_that_an_initializer_sets_up_replaces_the_programs(caplog, capsys):
    with zlb.Grid(1, initializer=lambda: logging.basicConfig(level="INFO", format="own %(message)s")) as grid:
        grid.submit(lambda: logging.getLogger("lab").info("hello")).result()
    assert capsys.readouterr().err == "own hello\n" and not caplog.messages


def make_line(parts):
    return MARK + b"0123abcd 0 " + json.dumps(parts).encode() + b"\n"


def test_a_record_is_only_data(caplog):
    fields = {
        "name": "lab.made.up",
        "levelno": 40,
        "args": [1],
        "getMessage": 1,
        "lineno": "x",
        "exc_info": 1,
    }
    show_output(2, make_line({"message": "%d \x1b[2J", "handled": [], "fields": fields}))
    assert caplog.messages == [r"%d \x1b[2J"] and type(caplog.records[0].lineno) is int
    assert "lab.made.up" not in logging.root.manager.loggerDict


@pytest.mark.parametrize("parts", [[], {"message": 1}, {"message": "", "handled": [], "fields": {"name": 1}}])
def test_a_malformed_record_is_shown_as_text(parts, capsys):
    show_output(2, b"before " + make_line(parts) + b"after")
    assert capsys.readouterr().err == f"before {json.dumps(parts)}\nafter"


def test_unfinished_records_take_limited_memory(monkeypatch):
    monkeypatch.setattr(log_lines, "RECORD_BYTES_MAX", 100)
    lines = b"".join(MARK + b"%08x 1 piece\n" % number for number in range(20))
    assert log_lines.LogReader().to_text(lines).count(b"piece") > 10


@pytest.mark.slow
def test_rcparams_travel_but_import_nothing(grid):
    matplotlib = pytest.importorskip("matplotlib")

    def read():
        import matplotlib

        return matplotlib.rcParams["savefig.dpi"], matplotlib.rcParams["font.serif"][0]

    default = read()
    with matplotlib.rc_context({"savefig.dpi": 30, "font.serif": ["A"]}):
        assert not grid.submit(lambda: "matplotlib" in sys.modules).result()
        assert grid.submit(read).result() == (30, "A")
        matplotlib.rcParams["font.serif"].insert(0, "B")
        assert grid.submit(read).result() == (30, "B")
    assert grid.submit(read).result() == default


def make_warning_call():
    def call(category, text):
        try:
            warnings.warn(text, category, stacklevel=1)
        except category:
            return "raised"
        return "passed"

    return call


@pytest.mark.parametrize("seed", range(2))
@pytest.mark.slow
def test_a_warning_is_an_error_exactly_if_it_is_in_the_program(grid, seed):
    numpy = pytest.importorskip("numpy")

    class OwnWarning(UserWarning):
        pass

    rng = random.Random(seed)
    call = make_warning_call()
    categories = [Warning, UserWarning, DeprecationWarning, RuntimeWarning, numpy.exceptions.RankWarning]
    rows = [(category, text) for category in (*categories, OwnWarning) for text in ("one", "two")]
    for _ in range(8):
        with warnings.catch_warnings():
            warnings.simplefilter("ignore")
            warnings.simplefilter(rng.choice(["error", "ignore"]), (RuntimeWarning, DeprecationWarning))
            for _ in range(rng.randrange(4)):
                warnings.filterwarnings(
                    rng.choice(["error", "ignore"]), rng.choice(["", "ON"]), rng.choice(categories)
                )
            assert list(grid.map(call, *zip(*rows, strict=True))) == [call(*row) for row in rows]


def test_the_filters_of_an_initializer_come_first():
    with zlb.Grid(1, initializer=warnings.simplefilter, initargs=["ignore", UserWarning]) as grid:
        results = grid.map(
            make_warning_call(), [UserWarning, RuntimeWarning, UserWarning], "abc", chunksize=1
        )
        assert list(results) == ["passed", "raised", "passed"]  # pytest makes all warnings errors


def test_a_module_that_warns_at_its_import_still_loads(import_module):
    with warnings.catch_warnings(action="ignore"):
        module = import_module(
            "import warnings\nwarnings.warn('old', DeprecationWarning)\ndef call(): return 1"
        )
    with zlb.Grid(1) as grid:
        assert grid.submit(module.call).result() == 1


@pytest.mark.slow
def test_the_options_of_numpy_and_pandas_travel_but_import_nothing(grid):
    numpy = pytest.importorskip("numpy")
    pandas = pytest.importorskip("pandas")

    def show():
        import numpy
        import pandas

        return str(numpy.array([1 / 3])), str(pandas.Series([1 / 3]))

    default = show()
    with (
        numpy.printoptions(precision=2, formatter={"int": lambda _: ""}),
        pandas.option_context("display.precision", 3),
    ):
        assert not grid.submit(lambda: {"numpy", "pandas"} & sys.modules.keys()).result()
        assert grid.submit(show).result() == show() != default
        pandas.set_option("display.precision", 1)
        assert grid.submit(show).result() == show()
    assert grid.submit(show).result() == default


def test_a_filter_of_the_interpreter_concerns_only_its_own_module():
    """Such filters name the module by a text instead of a pattern."""
    with warnings.catch_warnings(action="error"), zlb.Grid(1) as grid:
        warnings.filters.insert(0, ("ignore", None, UserWarning, "__main__", 0))
        assert grid.submit(make_warning_call(), UserWarning, "x").result() == "raised"
