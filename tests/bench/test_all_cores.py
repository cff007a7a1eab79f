"""The race of `bench/kernel.py --all-cores` reads its contenders correctly, and says when it cannot."""

import importlib
import re
import subprocess
import sys
from types import SimpleNamespace

import click
import pytest

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="the race needs SIGSTOP and waitid")


@pytest.fixture
def all_cores(root, monkeypatch):
    monkeypatch.syspath_prepend(root / "bench")
    monkeypatch.setenv("PYTHONPATH", str(root / "bench"))
    return importlib.import_module("support.all_cores")


def test_cpuminer_rates_add_up_to_hashes_per_thread(all_cores, monkeypatch):
    monkeypatch.setattr(all_cores, "time", SimpleNamespace(monotonic=iter((10, 11, 12, 15)).__next__))
    rates = (0, "9.00 k"), (1, "9.00 k"), (0, "1.50 M"), (0, "2.00 k")
    lines = ["Total: 1.00 MH/s", *(f"Thread {thread}, CPU 0: {rate}h/s" for thread, rate in rates)]
    parsed = list(map(all_cores.describe_cpuminer("cpuminer", 2).parse, lines))
    assert parsed == [None, (0, 0), (1, 0), (0, 3_000_000), (0, 3_006_000)]


@pytest.mark.slow
def test_the_given_tree_runs_and_its_failure_is_reported(all_cores, tmp_path):
    (tmp_path / "zlb.py").write_text("raise SystemExit('the other tree')")
    with pytest.raises(click.ClickException, match="old ended before it was measured: 'the other tree'"):
        all_cores.race({"old": all_cores.describe_zlb(tmp_path, "md5", {}, 1)}, 1, 0)


@pytest.mark.nightly
def test_the_table_has_ratios_with_ranges_and_marks_a_missing_rival(root):
    options = ["--all-cores", "--only=sha256d", "--rounds=2", "--seconds=0", "--no-save", "--old", root]
    table = subprocess.check_output([sys.executable, root / "bench/kernel.py", *options], text=True)
    assert re.search(r"`sha256d`\|-\|[\d.]+\|-\|-\|[\d.]+\([\d.]+-[\d.]+\)", table.replace(" ", ""))
