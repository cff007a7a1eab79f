"""The seeds of `bin/compare` that every check runs. Together they reach each mode, and most mornings and faults."""

import json
import subprocess
import sys

import pytest

pytestmark = [pytest.mark.slow, pytest.mark.skipif(sys.platform != "linux", reason="needs Linux")]

SEEDS = {
    "no grid": ("scenarios", 12, 18, 43, 49, 50),
    "own peer": ("scenarios", 10, 32),
    "far peer": ("scenarios", 27, 42, 69),
    "shared peer": ("scenarios", 77),
    "previous release": ("scenarios", 22, 54),
    "job commands": ("jobs", 2),
    "library examples": ("examples", 1, 2),
}


def run_compare(root, *arguments):
    command = [sys.executable, "-m", "tests.modes.command_line", *arguments]
    return subprocess.run(command, cwd=root, capture_output=True, text=True, check=False)


@pytest.mark.timeout(600)
@pytest.mark.parametrize("group", SEEDS)
def test_no_seed_shows_a_difference(group, root):
    subject, *seeds = SEEDS[group]
    ended = run_compare(root, subject, "--no-shrink", *(f"--seed={seed}" for seed in seeds))
    assert ended.returncode == 0, ended.stdout + ended.stderr
    summary = ended.stdout.splitlines()[-1]
    if "skipped" in summary:
        pytest.skip(summary)
    assert summary.startswith(f"{len(seeds)} equal")


def test_a_faulty_zlb_is_noticed(root, tmp_path):
    """This zlb forgets `--tag`."""
    subprocess.run(["cp", "-a", root / "zlb", tmp_path], check=True)
    with (tmp_path / "zlb/cli/start.py").open("a") as file:
        file.write("\nimport sys\nsys.argv = [word for word in sys.argv if word != '--tag']\n")
    scenario = '{"mode": "no-grid", "commands": {"tag": true}}'
    ended = run_compare(root, "--checkout", tmp_path, "--replay", scenario)
    assert ended.returncode == 1, ended.stdout + ended.stderr
    assert r"stdout: '9\n0\n', but the oracle has 'a.txt\t9\na.txt\t0\n'" in ended.stdout
    assert "zlb run -k -j1 --tag 'cat {}' ::: a.txt" in ended.stdout


RARE_SCENARIOS = {
    "late import": {"mode": "own-keeper", "map": {"idiom": "late import", "count": 2}},
    "second grid": {"mode": "own-peer", "map": {"idiom": "second grid", "count": 2}},
    "function attribute": {"mode": "no-grid", "map": {"idiom": "function attribute", "count": 2}},
    "edit between workers": {"mode": "no-grid", "map": {"idiom": "edit between workers", "count": 2}},
    "edit that the previous release cannot see": {
        "mode": "upgraded",
        "map": {"checkpoint": True, "feature_name": "cached call"},
        "morning": {"again": "repeat", "change": "edit code"},
    },
    "edit to a source file that the previous release has not recorded": {
        "mode": "upgraded",
        "map": {"checkpoint": True, "feature_name": "subclass"},
        "morning": {"again": "repeat", "change": "edit code"},
    },
    "retry before the next item": {
        "mode": "own-keeper",
        "commands": {"count": 3, "failure": "bad input", "body_name": "overwrite", "retries": True},
    },
    "edited library": {
        "mode": "detached",
        "commands": {"checkpoint": True, "files": "workdir", "script": "bash main.sh"},
        "morning": {"again": "repeat", "change": "edit code"},
    },
}


@pytest.mark.timeout(600)
@pytest.mark.parametrize("name", RARE_SCENARIOS)
def test_a_rarely_drawn_scenario_shows_no_difference(name, root):
    ended = run_compare(root, "--no-shrink", "--replay", json.dumps(RARE_SCENARIOS[name]))
    assert ended.returncode == 0, ended.stdout + ended.stderr
