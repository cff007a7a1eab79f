"""What zlb records of the program's modules, wherever `import zlb` stands."""

import importlib
import subprocess
import sys
from contextlib import nullcontext

import numpy as np
import pytest

import zlb
from zlb.calls.program.common import module_digests
from zlb.calls.program.common.imports import ProgramFinder
from zlb.calls.program.common.module_digests import TooLarge, VariableEncoder
from zlb.calls.program.submitter.watched_modules import WatchedModule

SETTINGS = "KEY = 'secret'.upper()\nRATE = int('1')\n"
LOAD_BY_PATH = """
from importlib import util
spec = util.spec_from_file_location('config', 'config.py')
sys.modules['config'] = config = util.module_from_spec(spec)
spec.loader.exec_module(config)
"""
PRINT_CHANGES = """
config.RATE = 2
from zlb.calls.program.submitter.module_state import list_changed_variables
from zlb.calls.program.common.import_records import import_records
print(*list_changed_variables('config'), import_records.has_seen_end('config'))
"""


@pytest.mark.slow
@pytest.mark.parametrize(
    ("module", "script", "expected"),
    [
        (SETTINGS, "import config, zlb", "config.RATE False"),
        (SETTINGS, "import config, zlb, importlib; importlib.reload(config)", "config.RATE True"),
        (f"import zlb\n{SETTINGS}", "import config", "config.RATE True"),
        (f"import zlb\n{SETTINGS}", LOAD_BY_PATH, "False"),
    ],
    ids=["before", "reloaded", "imports zlb", "by path"],
)
def test_a_later_change_shows_and_what_the_import_read_does_not(tmp_path, module, script, expected):
    (tmp_path / "config.py").write_text(module)
    command = [sys.executable, "-c", f"import sys\n{script}{PRINT_CHANGES}"]
    output = subprocess.check_output(command, cwd=tmp_path, text=True)
    assert output.strip() == expected


def test_an_import_hashes_an_array_of_any_size_but_reads_no_large_mapped_file(tmp_path, monkeypatch):
    monkeypatch.setattr(module_digests, "RECORDED_BYTES_MAX", 500)
    encoder = VariableEncoder((__name__, "", "TABLE"), {}, is_limited=True)
    assert encoder.summarize(np.zeros(999)).size > 999
    with pytest.raises(TooLarge):
        encoder.summarize(np.memmap(tmp_path / "table", mode="w+", shape=999))


@pytest.mark.slow
def test_a_first_call_imports_nothing_for_maps_and_leaves_the_collector_on():
    script = """import gc, sys, zlb
assert zlb.Grid(1).submit(gc.isenabled).result() and gc.isenabled()
assert "zlb.maps.map_calls" not in sys.modules
gc.disable()
assert zlb.Pool and not gc.isenabled()
"""
    subprocess.run([sys.executable, "-c", script], check=True)


def test_only_variables_that_have_changed_are_compared_again(tmp_path, monkeypatch, request):
    (tmp_path / "watched_settings.py").write_text("RATE = 1\nSIZES = [1]\nNAMES = ['a']\n")
    monkeypatch.syspath_prepend(tmp_path)
    settings = importlib.import_module("watched_settings")
    request.addfinalizer(lambda: sys.modules.pop("watched_settings"))
    watched = WatchedModule("watched_settings")
    watched.compare(dict(watched.find_changes()), {})
    settings.SIZES.append(2)
    assert watched.find_changes() == {("watched_settings", "", "SIZES"): [1, 2]}


def test_a_worker_never_takes_zlb_for_a_module_of_the_program(tmp_path):
    """With `python -m zlb` and `multiprocessing`, a checkout's `zlb/__main__.py` is sent as `__mp_main__`."""
    finder = ProgramFinder(str(tmp_path), lambda path: False, nullcontext, {})
    finder.sent.add("zlb")
    assert finder.find_spec("zlb.version", zlb.__path__) is None
