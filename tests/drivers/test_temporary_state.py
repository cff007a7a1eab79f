"""Each user of the temporary state sees none of the user's places and none of the user's grid."""

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

from zlb.drivers.temporary_state import temporary_state

PROBE = """
import json, os
from zlb.drivers.account_locks import find_lock_directory
from zlb.drivers.system.directories import default_state_dir
from zlb.store.place import find_store

def test_probe():
    places = default_state_dir(), find_lock_directory(), find_store()
    with open(os.environ["REPORT"], "w") as report:
        json.dump([os.environ.get("ZLB_TRACKERS"), *map(str, places)], report)
"""
RUN_PROBE = "import probe; probe.test_probe()"
AS_BENCHMARK = "import sys; sys.argv[0] = 'bench/any.py'; import support"
IN_BLOCK = f"from zlb.drivers.temporary_state import *\nwith temporary_state(): {RUN_PROBE}"
USERS = {
    "python": f'"$0" -c "{IN_BLOCK}"',
    "shell": f'. examples/temporary_state.sh; "$0" -c "{RUN_PROBE}"',
    "benchmark": f'"$0" -c "{AS_BENCHMARK}; {RUN_PROBE}"',
    "test": '"$0" -m pytest -p tests.conftest -p no:cacheprovider "$1"',
}


@pytest.mark.slow
@pytest.mark.parametrize("user", USERS)
def test_places_are_temporary_and_the_grid_is_hidden(user, root, tmp_path):
    home, probe, report = tmp_path / "home", tmp_path / "probe.py", tmp_path / "report"
    probe.write_text(PROBE)
    variables = dict.fromkeys(("XDG_STATE_HOME", "ZLB_STATE_DIR", "ZLB_STORE_DIR"), str(home))
    variables |= {"ZLB_TRACKERS": "ipc://own", "REPORT": str(report), "PYTHONPATH": f"{tmp_path}:bench"}
    command = ["sh", "-c", USERS[user], sys.executable, probe]
    subprocess.run(command, cwd=root, env=os.environ | variables, check=True)
    trackers, *places = json.loads(report.read_text())
    assert trackers is None
    assert not [place for place in places if Path(place).is_relative_to(home)]
    assert not home.exists() and not Path(places[0]).parent.exists()


@pytest.mark.slow
def test_the_child_of_a_benchmark_keeps_the_state_that_it_was_given(root):
    child = f"{AS_BENCHMARK}; import os; print(os.environ['ZLB_STATE_DIR'])"
    start = f"subprocess.run(['env', 'ZLB_STATE_DIR=given', sys.executable, '-c', {child!r}])"
    command = [sys.executable, "-c", f"{AS_BENCHMARK}; import subprocess; {start}"]
    said = subprocess.check_output(command, cwd=root, env=os.environ | {"PYTHONPATH": "bench"}, text=True)
    assert said == "given\n"


def test_the_environment_returns_after_an_error(monkeypatch):
    monkeypatch.setenv("ZLB_PEERS", "ipc://own")
    monkeypatch.setenv("ZLB_SIMD", "generic")
    before = dict(os.environ)
    with pytest.raises(KeyError, match="ZLB_PEERS"), temporary_state(keep=("ZLB_SIMD",)) as directory:
        print(os.environ["ZLB_SIMD"], os.environ["ZLB_PEERS"])
    assert dict(os.environ) == before and not directory.exists()
