"""Chooses the tests of `bin/check fast` and `bin/check changed`.

`--fast` leaves out slow tests, unless they are marked `end_to_end` or lie in a file or folder that `--whole` names.
Of a test marked `sampled(N)`, every Nth case runs, and the others are `nightly`. The commit chooses which ones.
It likewise chooses half of the slow tests of each file in `ALTERNATING`.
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
ALTERNATING = (
    *(f"tests/calls/test_{name}.py" for name in ("gpu_calls", "ordinary_programs")),
    *(
        f"tests/commands/test_{name}.py"
        for name in ("command_places", "path_kinds", "project_packages", "requirements")
    ),
    *(f"tests/jobs/test_{name}.py" for name in ("collecting", "delivered_once", "detached", "held_searches")),
    *(f"tests/jobs/test_{name}.py" for name in ("mornings", "undo_jobs")),
    *(f"tests/kernels/test_{name}.py" for name in ("function_search", "kernel_njit")),
    *(f"tests/workspace/project/test_{name}.py" for name in ("moved_in", "observed_paths")),
    "tests/examples/test_examples.py",
    "tests/maps/test_checkpoint.py",
    "tests/search/test_sent_kernels.py",
    "tests/tracker/test_jobs.py",
    "tests/web/test_browser.py",
    "tests/workflows/test_snakemake.py",
)
"""The costliest files that repeat one feature in many situations. Those on permissions and old releases stay whole."""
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


def _alternate(items, rotation):
    """Leave every other test to the night, with all its cases."""
    files = defaultdict(lambda: defaultdict(list))
    for item in filter(_may_alternate, items):
        files[item.path][item.originalname].append(item)
    for tests in files.values():
        chosen = choose_sample(len(tests), 2, rotation)
        for index, cases in enumerate(tests.values()):
            for case in () if index in chosen else cases:
                case.add_marker(pytest.mark.nightly)


def _may_alternate(item):
    config = item.config
    if not _lies_in(item.path, ALTERNATING, config) or _lies_in(item.path, config.getoption("whole"), config):
        return False
    return _is_slow(item) and not any(map(item.get_closest_marker, ("end_to_end", "nightly")))


def pytest_collection_modifyitems(config, items):
    rotation = read_rotation(config.rootpath)
    _leave_to_the_night(items, rotation)  # pytest's own hook for -m runs later
    _alternate(items, rotation)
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
