"""Which variables of a module travel to which workers, in the example that `module_state.py` opens with."""

import importlib
import pickle
import sys

import pytest

from zlb.calls.packing.own_modules import see_program
from zlb.calls.program.submitter.environment import NamedVariables
from zlb.calls.program.submitter.module_state import ModuleWatcher
from zlb.calls.program.submitter.worker_reports import WorkerReports

CONFIG = """
import secrets, socket, time
RATE = 1
STARTED = time.time()
TOKEN = secrets.token_hex()
HOST = socket.gethostname()

def describe():
    return RATE, STARTED, HOST

def log_in():
    return TOKEN
"""


@pytest.fixture
def config(tmp_path, monkeypatch):
    (tmp_path / "example_config.py").write_text(CONFIG)
    monkeypatch.syspath_prepend(tmp_path)
    module = importlib.import_module("example_config")
    module.RATE = 2
    see_program()
    yield module
    del sys.modules["example_config"]


def submit(watcher, function):
    """Return the names of the variables that travel."""
    watcher.watch(pickle.dumps(function))
    _, changes = watcher.capture()
    return {name for variables, _ in changes for _, _, name in variables}


@pytest.mark.parametrize(
    ("is_local", "has_volunteers", "sent"),
    [
        (True, False, {"RATE", "STARTED", "TOKEN", "HOST"}),
        (False, False, {"RATE", "STARTED"}),
        (False, True, {"RATE"}),
        (True, True, {"RATE"}),
    ],
)
def test_offers_depend_on_the_recipients(config, is_local, has_volunteers, sent):
    watcher = ModuleWatcher(WorkerReports(NamedVariables(has_volunteers=has_volunteers)), is_local)
    assert submit(watcher, config.describe) == sent


def test_offer_is_withheld_until_a_call_reaches_it(config):
    watcher = ModuleWatcher(WorkerReports(NamedVariables()))
    assert "TOKEN" not in submit(watcher, config.describe)
    config.RATE = 3
    assert "TOKEN" not in submit(watcher, config.describe)
    releases = watcher.releases
    assert "TOKEN" in submit(watcher, config.log_in)
    assert watcher.releases == releases + 1


def test_kept_variable_that_differs_in_a_worker_is_noticed(config):
    reports = WorkerReports(NamedVariables())
    watcher = ModuleWatcher(reports)
    submit(watcher, config.describe)
    expected = {
        variable.name: (entry, variable.digest) for entry, variable in watcher.list_expected().items()
    }
    assert "example_config.STARTED" not in expected
    entry, digest = expected["example_config.HOST"]
    reports.receive({entry: digest}, "peer")
    assert not reports.differing
    reports.receive({entry: "another"}, "peer")
    assert list(reports.differing) == ["example_config.HOST"]
