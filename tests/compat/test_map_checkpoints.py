"""A map resumes from a checkpoint of release 0.3.0 without running anything again."""

import pickle
import shutil
import sqlite3
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import pytest

HERE = Path(__file__).parent
pytestmark = pytest.mark.slow


@pytest.fixture
def run(tmp_path):
    def run(old="", new=""):
        (tmp_path / "main.py").write_text((HERE / "checkpoint_program.py").read_text().replace(old, new))
        ended = subprocess.run(
            [sys.executable, "-B", "main.py"], cwd=tmp_path, capture_output=True, text=True, check=False
        )
        return ended.stdout.split(), ended.stderr

    return run


def choose(if_changed):
    return 'checkpoint="sweep.db"', f'checkpoint="sweep.db", if_changed="{if_changed}"'


def read_results(checkpoint):
    with closing(sqlite3.connect(checkpoint)) as db:
        stored = [pickle.loads(data) for (data,) in db.execute("SELECT pickle FROM results ORDER BY number")]
    assert len(stored) == 16
    return stored


def test_results_of_another_python_are_reused_only_on_request(run, tmp_path):
    stored = read_results(shutil.copy(HERE / "releases/aacb65c4-map-python-3.11.db", tmp_path / "sweep.db"))
    assert "the version of Python, or to " in run()[1]
    assert "is that of item 11: those of the items " in run(*choose("reuse"))[1]  # it has stored no arguments
    results, _ = run(*choose("reuse"))
    repeated = [number for number, (new, old) in enumerate(zip(results, stored, strict=True)) if new != old]
    assert repeated == [7, 11, 12, 14]  # the path, and the items with code, have another form on that Python


@pytest.mark.skipif(sys.version_info[:2] != (3, 14), reason="not applicable: digests depend on the bytecode")
def test_results_of_format_1_are_found_before_and_after_the_migration(run, tmp_path):
    checkpoint = Path(shutil.copy(HERE / "releases/aacb65c4-map.db", tmp_path / "sweep.db"))
    original = checkpoint.read_bytes()
    stored = read_results(checkpoint)
    assert "before a change to lab.RATE" in run("lab.RATE = 3", "lab.RATE = 4")[1]
    assert checkpoint.read_bytes() == original  # so the old release can still open it
    assert (
        "Config (which it has not recorded)" in run()[1]
    )  # that release took its annotator for an opaque part
    assert run(*choose("reuse")) == (stored, "")
    assert run()[0] == run("Another one.", "An edited docstring.")[0] == stored
