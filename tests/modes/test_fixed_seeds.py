"""The seeds of `bin/compare` that every check runs. Together they reach each mode, on parallel grids."""

import json
import re
import shutil
import subprocess
import sys

import pytest

from tests.modes.kernels.failure_table import CELLS, TABLE
from tests.modes.volunteer_runs import RARE_SPOT

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(sys.platform != "linux", reason="not applicable: needs Linux"),
]

BROKEN_PARTS = {
    f"broken {part}": (
        "kernels --having=broken",
        *(seed for seed, cell in enumerate(CELLS) if cell[0] == part),
    )
    for part in (*TABLE, "search")
}
SEEDS = {
    "no grid": ("scenarios", 176, 391),
    "own peer": ("scenarios", 58, 138),
    "far peers": ("scenarios", 376, 781),
    "shared peers": ("scenarios", 342, 525),
    "upgrades": ("scenarios", 178, 361, 558, 565),
    "last release": ("scenarios --release", 393),
    "spares": ("spares", 0, 1, 2, 5, 6, 7, 9, 10, 18),
    "searches": ("searches --without hash_on", 22),
    "word lists": ("searches", 10, 12, 14, 15, 19, 20),
    "searches on devices": ("searches", 8, 68, 78),
    "volunteers": ("volunteers", 46, 68),
    "more volunteers": ("volunteers", 0, 1, 2, 3, 4, 5, 13, 24, 29, 59),
    "Dask": ("engines", 1, 3, 7, 9, 10, 15, 16, 18, 34, 56, 101, 103),
    "tasks": ("tasks", *range(16)),
    **BROKEN_PARTS,
    "Ray": ("engines --mode ray", 1, 2, 3, 4, 10),
    "files": ("files", 0, 1, 3, 5, 6, 17),
    "more files": ("files", *range(20, 80)),
    "whole searches": ("kernels --having=whole", 4, 12),
    "changing searches": ("kernels --having=changing", 18, 22),
    "more whole searches": ("kernels --having=whole", 0, 2, 3, 6, 7, 8, 9, 10, 108, 9007),
    "detached searches": ("kernels --having=detached", *range(16)),
    "job commands": ("jobs", 2),
    "library examples": ("examples", 1, 2),
}
"""The seeds of a group share one grid, because starting it costs more than they do."""
NIGHTLY = {
    "job commands",
    "word lists",
    "searches on devices",
    "upgrades",
    "last release",
    "tasks",
    "Dask",
    "Ray",
    "more volunteers",
    "more files",
    "more whole searches",
    "detached searches",
    *BROKEN_PARTS,
    "spares",
}
"""`tests/jobs`, `tests/compat`, `tests/calls` and `tests/cli/test_hash_on.py` try their subjects for every commit."""


def run_compare(root, *arguments, code=0):
    """Return its output. Skip the test if this machine could not play everything, and nothing else has differed."""
    command = [sys.executable, "-m", "tests.modes.command_line", *arguments]
    ended = subprocess.run(command, cwd=root, capture_output=True, text=True, check=False)
    print(ended.stdout, ended.stderr)
    if ended.returncode == 0 and "skipped" in ended.stdout:
        pytest.skip(ended.stdout.splitlines()[-1])
    assert ended.returncode == code
    return ended.stdout


def count_passed(output):
    return sum(map(int, re.findall(r"(\d+) (?:equal|excused|remedied)", output.splitlines()[-1])))


@pytest.mark.sampled(5)
@pytest.mark.timeout(900)
@pytest.mark.parametrize(
    "group", [pytest.param(group, marks=[pytest.mark.nightly] if group in NIGHTLY else []) for group in SEEDS]
)
def test_no_seed_shows_a_difference(group, root):
    subject, *seeds = SEEDS[group]
    output = run_compare(root, *subject.split(), "--no-shrink", *(f"--seed={seed}" for seed in seeds))
    assert count_passed(output) == len(seeds)


FAULTY_ZLBS = {
    "drops stderr": (
        "sys.argv = [word.replace('>&2', '>/dev/null') for word in sys.argv]",
        {"mode": "no-grid", "commands": {"remarks": True}},
        r"stderr: '', but the oracle has 'remark on 1\n'",
    ),
    "ignores order": (
        "sys.argv = [word for word in sys.argv if word != '-k']",
        {"mode": "no-grid", "commands": {"count": 4, "visits": True, "is_reversed": True, "slots": "-j4"}},
        r"but the oracle has '9\n0\n8\n1\n7\n2\n6\n3\n'",
    ),
    "leaves a frozen process": (
        "os.system('setsid sh -c \"kill -STOP 0\" &')",
        {"mode": "no-grid", "commands": {}},
        "processes: ('(frozen) sh",
    ),
}
"""What each does at its start, a scenario that shows it, and a part of the report."""


@pytest.mark.nightly
@pytest.mark.timeout(600)
@pytest.mark.parametrize("name", FAULTY_ZLBS)
def test_a_faulty_zlb_is_noticed(name, root, tmp_path):
    statement, scenario, report = FAULTY_ZLBS[name]
    shutil.copytree(root / "zlb", tmp_path / "zlb", ignore=shutil.ignore_patterns("*.pyc.*"))
    with (tmp_path / "zlb/cli/start.py").open("a") as file:
        file.write(f"\nimport os, sys\n{statement}\n")
    output = run_compare(
        root, "--checkout", tmp_path, "--patience=40", "--replay", json.dumps(scenario), code=1
    )
    assert report in output
    assert "terminal1 zlb run -k" in output, "the script is missing"


RARE_SCENARIOS = {
    "late import": {"mode": "own-keeper", "map": {"idiom": "late import", "count": 2}},
    "second grid": {"mode": "own-peer", "map": {"idiom": "second grid", "count": 2}},
    "function attribute": {"mode": "no-grid", "map": {"idiom": "function attribute", "count": 2}},
    "edit between workers": {"mode": "no-grid", "map": {"idiom": "edit between workers", "count": 2}},
    "edit that 0.4.0 cannot see": {
        "mode": "from-0.4",
        "map": {"checkpoint": True, "feature_name": "cached call"},
        "morning": {"again": "repeat", "change": "edit code"},
    },
    "edit to a source file that 0.4.0 has not recorded": {
        "mode": "from-0.4",
        "map": {"checkpoint": True, "feature_name": "subclass"},
        "morning": {"again": "repeat", "change": "edit code"},
    },
    "retry before the next item": {
        "mode": "own-keeper",
        "commands": {"count": 3, "failure": "bad input", "body_name": "overwrite", "retries": True},
    },
    "project's collector is killed during a rename": {
        "mode": "own-keeper",
        "project commands": {
            "count": 2,
            "entry_change": "rename directory",
            "checks_copy": True,
            "dies_in_delivery": True,
            "shared_use": "write",
        },
        "fault": {"kind": "kill collector", "write": 6},
    },
    "run is killed between an edit and its commit": {
        "mode": "no-grid",
        "project commands": {"count": 7, "checkpoint": True, "body_name": "edit", "dies_in_delivery": True},
        "fault": {"kind": "kill submitter", "write": 16},
    },
    "append below the project's root": {
        "mode": "no-grid",
        "project map": {"count": 2, "body_name": "log", "root": ".."},
    },
    "a lost item is repeated before the next one": {
        "mode": "shared-peer",
        "project commands": {"count": 3, "visits": True, "body_name": "overwrite"},
        "shape": {"peers": 2},
        "fault": {"kind": "peer lost"},
    },
    "project restarts after an edit": {
        "mode": "no-grid",
        "project commands": {"checkpoint": True, "script": "python3 -SB main.py", "copy": "portable"},
        "morning": {"again": "repeat", "change": "edit code", "if_changed": "restart"},
    },
    "a script on the path is no unsent file": {
        "mode": "no-grid",
        "commands": {"body_name": "sort", "files": "sent", "setting": "path"},
    },
    "restart after an edit that only warns": {
        "mode": "no-grid",
        "commands": {"checkpoint": True, "files": "workdir", "script": "bash main.sh"},
        "morning": {"again": "repeat", "change": "edit code", "if_changed": "restart"},
    },
    "a local job outlives the only peer": {
        "mode": "own-keeper",
        "commands": {"count": 2, "visits": True},
        "fault": {"kind": "keeper crashed"},
    },
    "included outputs in the home are undone": {
        "mode": "far-keeper",
        "project commands": {"count": 2, "outside": "tilde", "outside_use": "replace"},
    },
    "a detached command borrows the keeper's cache": {
        "mode": "far-keeper",
        "project commands": {"count": 2, "own_path": "cache"},
    },
    "a Makefile names an included path": {
        "mode": "far-peer",
        "project commands": {"count": 2, "outside": "absolute", "outside_use": "make", "copy": "portable"},
    },
    "the printed option brings a call its input": {
        "mode": "far-peer",
        "project map": {"outside": "variable", "include": "forgotten"},
    },
    "an attempt without its program appends nothing": {
        "mode": "far-peer",
        "project commands": {"body_name": "log", "lacking": "all peers", "shout_call": "sh script"},
    },
    "a private package has a namesake on the keeper": {
        "mode": "far-keeper",
        "project map": {"package": "installed_namesake"},
    },
    "calls with the same argument write one output": {
        "mode": "no-grid",
        "map": {"count": 3, "names": "duplicate", "body_name": "write"},
    },
    "edited file with a computed name": {
        "mode": "far-peer",
        "project commands": {"checkpoint": True, "script": "bash computed.sh"},
        "morning": {"again": "repeat", "change": "edit code"},
    },
    "a wildcard's files are not in --send": {
        "mode": "far-peer",
        "commands": {"body_name": "wildcard", "files": "sent"},
    },
    "a job moves to a machine whose name is one of its labels": {
        "mode": "far-keeper",
        "project commands": {"count": 2, "visits": True, "has_labels": True},
        "fault": {"kind": "keeper lost"},
    },
    "an item outside the project is edited": {
        "mode": "no-grid",
        "project commands": {"count": 2, "folder": "above", "checkpoint": True, "include": "forgotten"},
        "morning": {"again": "repeat", "change": "edit input"},
    },
    "items that have used up their input on a suspect peer": {
        "mode": "far-peer",
        "project commands": {"count": 6, "lacking": "one peer", "shared_use": "convert"},
        "shape": {"peers": 2, "slots": 2},
    },
    "edited library": {
        "mode": "detached",
        "commands": {"checkpoint": True, "files": "workdir", "script": "bash main.sh"},
        "morning": {"again": "repeat", "change": "edit code"},
    },
}


@pytest.mark.nightly
@pytest.mark.timeout(900)
def test_rarely_drawn_scenarios_show_no_difference(root):
    replays = [f"--replay={json.dumps(scenario)}" for scenario in RARE_SCENARIOS.values()]
    assert count_passed(run_compare(root, "--no-shrink", *replays)) == len(replays)


SPOT_CHECKS = (
    {"history": "commands", "count": 24},
    {"history": "commands", "only_volunteers_have": "label"},
    {"history": "commands", "only_volunteers_have": "program"},
    {"history": "searches", "only_volunteers_have": "label", "client": "python"},
    {"only_volunteers_have": "program"},
)


@pytest.mark.nightly
@pytest.mark.timeout(900)
def test_spot_checks_repeat_few_items_and_allow_work_that_only_volunteers_can_do(root):
    replays = [f"--replay={json.dumps(run | {'volunteers': 2, 'verify': RARE_SPOT})}" for run in SPOT_CHECKS]
    assert count_passed(run_compare(root, "volunteers", "--no-shrink", *replays)) == len(replays)
