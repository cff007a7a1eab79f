"""examples/three_choices: a policy in a package of its own, installed, and chosen by its name."""

import json
import os
import shutil
import subprocess
import sys
import tomllib
from pathlib import Path

import pytest

pytestmark = pytest.mark.slow

BALANCE = ("zlb.cli.main", "sim", "balance", "--peers", "20", "--duration", "4s", "--load", "0.9", "--json")


def install(package: Path, place: Path, replaced: str = "") -> dict[str, str]:
    """Write what pip writes: the module, and what the package offers. Return an environment that sees it."""
    project = tomllib.loads((package / "pyproject.toml").read_text())
    info = place / "zlb_three_choices-1.0.dist-info"
    info.mkdir()
    (info / "METADATA").write_text("Metadata-Version: 2.1\nName: zlb-three-choices\nVersion: 1.0\n")
    points = project["project"]["entry-points"]["zlb.policies"]
    lines = [f"{name} = {where}" for name, where in points.items()]
    (info / "entry_points.txt").write_text("\n".join(["[zlb.policies]", *lines, ""]))
    for module in project["tool"]["setuptools"]["py-modules"]:
        shutil.copy(package / f"{module}.py", place)
        if replaced:
            (place / f"{module}.py").write_text(replaced)
    return {**os.environ, "PYTHONPATH": str(place)}


def balance(environment: dict[str, str], *policies: str) -> subprocess.CompletedProcess[str]:
    options = [part for policy in policies for part in ("--policy", policy)]
    command = [sys.executable, "-P", "-m", *BALANCE, *options]
    return subprocess.run(command, capture_output=True, text=True, env=environment, timeout=60, check=False)


def test_it_balances_better_than_chance(root: Path, tmp_path: Path) -> None:
    environment = install(root / "examples" / "three_choices", tmp_path)
    ended = balance(environment, "random", "three-choices", "three-choices+stealing")
    assert ended.returncode == 0, ended.stderr
    rows = {row["policy"]: row for row in map(json.loads, ended.stdout.splitlines())}
    assert rows["three-choices"]["load_variance"] < rows["random"]["load_variance"] / 2
    assert rows["three-choices+stealing"]["finished"] > 0


@pytest.mark.parametrize(
    ("code", "why"),
    [
        ("def choose(candidates): return 0", "fails: TypeError: "),
        ("def choose(candidates, cost_ns, rng): return 7", "returned 7; it must return the index"),
        ("choose = 5", "fails: TypeError: 'int' object is not callable"),
        ("import nonsense", "cannot be loaded: No module named 'nonsense'"),
    ],
)
def test_a_broken_one_is_refused_in_one_line(root: Path, tmp_path: Path, code: str, why: str) -> None:
    ended = balance(install(root / "examples" / "three_choices", tmp_path, code), "three-choices")
    assert ended.returncode == 2
    assert f"policy 'three-choices' {why}" in ended.stderr and "Traceback" not in ended.stderr
