"""Chooses the tests of `bin/check fast` and `bin/check changed`.

`--fast` leaves out slow tests, unless they are marked `end_to_end` or lie in a file or folder that `--whole` names.
Of a test marked `sampled(N)`, every Nth case runs, and the others are `nightly`. The commit chooses which ones.
"""

import re
import shutil
import subprocess
from collections import defaultdict

import pytest

SLOW_FOLDERS = "tests/bench", "tests/sim"
"""Their tests are slow without being marked."""
EARLY_FOLDERS = "tests/modes", "tests/docs", "tests/sim"
"""Some of their files take minutes. At the end of a run, the other lanes would idle meanwhile."""
COMPUTING = (
    *(f"tests/{folder}" for folder in ("core", "golden", "nodes", "protocols", "scenarios", "sim", "wire")),
    *(f"tests/kernels/test_function_{name}.py" for name in ("compiler", "texts")),
    *(f"tests/kernels/test_kernel_{name}.py" for name in ("bitcoin", "fold", "proof", "puzzles", "registry")),
    *(f"tests/kernels/test_kernel_{name}.py" for name in ("search", "shortcuts", "sweep", "words")),
    "tests/kernels/test_opencl_loops.py",
)
"""The folders and files whose tests have no deadline in real time."""
SLOW_FILE = re.compile(rb"^pytestmark = .*mark\.(slow|nightly)", re.MULTILINE)


def pytest_addoption(parser):
    parser.addoption("--fast", action="store_true", help="leave out slow tests that are not end_to_end")
    parser.addoption("--whole", action="append", default=[], metavar="PATH", help="but not those in PATH")


def pytest_ignore_collect(collection_path, config):
    """Importing files only to deselect all of their tests would take each worker seconds."""
    if not collection_path.match("test_*.py") or not _omits_slow_tests(collection_path, config):
        return None
    source = collection_path.read_bytes()
    is_slow = _lies_in(collection_path, SLOW_FOLDERS, config) or SLOW_FILE.search(source)
    if is_slow and b"mark.end_to_end" not in source:
        return True
    return None  # False would overrule --ignore


def read_rotation(root):
    """Return a number that all runs of one commit share; 0 outside a repository."""
    if not ((root / ".git").exists() and shutil.which("git")):
        return 0
    found = subprocess.run(
        ["git", "-C", root, "rev-parse", "--verify", "HEAD"], capture_output=True, check=False
    )
    return int(found.stdout or b"0", 16)


def choose_sample(count, step, rotation):
    """Return the indices of the cases that run. Each rotation takes equally many, and at least one."""
    return {(index + rotation) % count for index in range(0, count, step)}


def _leave_to_the_night(items, rotation):
    tests = defaultdict(list)
    for item in items:
        sampled = item.get_closest_marker("sampled")
        if sampled and not item.get_closest_marker("nightly"):
            tests[item.path, item.originalname, sampled.args[0]].append(item)
    for (_, _, step), cases in tests.items():
        chosen = choose_sample(len(cases), step, rotation)
        for index, case in enumerate(cases):
            if index not in chosen:
                case.add_marker(pytest.mark.nightly)


def pytest_collection_modifyitems(config, items):
    _leave_to_the_night(items, read_rotation(config.rootpath))  # pytest's own hook for -m runs later
    kept, omitted = [], []
    for item in items:
        if (
            _omits_slow_tests(item.path, config)
            and _is_slow(item)
            and not item.get_closest_marker("end_to_end")
        ):
            omitted.append(item)
        else:
            kept.append(item)
    config.hook.pytest_deselected(items=omitted)
    items[:] = kept


def rank_file(path, config):
    """Files of a lower rank begin first."""
    return not _lies_in(path, EARLY_FOLDERS, config)


def is_computing(path, config):
    return _lies_in(path, COMPUTING, config)


def _is_slow(item):
    return item.get_closest_marker("slow") or _lies_in(item.path, SLOW_FOLDERS, item.config)


def _omits_slow_tests(path, config):
    return config.getoption("fast") and not _lies_in(path, config.getoption("whole"), config)


def _lies_in(path, places, config):
    """`places` are files or folders, relative to the top of the checkout."""
    return any(f"{path}/".startswith(f"{config.rootpath}/{place.rstrip('/')}/") for place in places)
