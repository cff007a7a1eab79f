"""What every test may count on: hypothesis the same in every run, and the list of the project's files."""

import gc
import locale
import logging
import os
import signal
import sqlite3
import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack, closing
from pathlib import Path
from tempfile import TemporaryDirectory

import hypothesis
import pytest

from zlb.drivers.temporary_state import temporary_state
from zlb.protocols.search.worker.states import Transitions

Transitions.is_strict = True

PERSONAL_VARIABLES = (
    "LANG", "LC_", "PYTHONIOENCODING", "PYTHONUTF8",
    "NO_COLOR", "FORCE_COLOR", "CLICOLOR", "COLORTERM", "PY_COLORS", "PYTHON_COLORS", "TTY_", "COLUMNS", "LINES",
    "HTTP_PROXY", "ALL_PROXY",
)  # fmt: skip
"""Prefixes of names, in either case."""


def hide_personal_settings() -> None:
    """Give the tests and their child processes the same locale, terminal, time zone and umask on every machine."""
    for name in list(os.environ):
        if name.upper().startswith(PERSONAL_VARIABLES):
            del os.environ[name]
    # A few tests install packages, which may need https_proxy.
    direct_hosts = os.environ.get("no_proxy") or os.environ.get("NO_PROXY", "")
    direct_hosts = f"localhost,127.0.0.1,::1,{direct_hosts}".rstrip(",")
    os.environ.update(no_proxy=direct_hosts, NO_PROXY=direct_hosts, LANG="C.UTF-8", TERM="xterm", TZ="UTC")
    time.tzset()
    os.umask(0o022)
    try:
        locale.setlocale(locale.LC_CTYPE, "")  # the default encoding of `open`
    except locale.Error:  # an older C library lacks C.UTF-8
        os.environ["PYTHONUTF8"] = "1"


hide_personal_settings()  # at import, before pytest starts its workers

pytest.register_assert_rewrite("tests.support")
pytest_plugins = [
    "tests.support.cuda",
    "tests.support.fresh_interpreters",
    "tests.support.processes",
    "tests.support.nodes",
    "tests.support.opencl",
    "tests.support.own_modules",
    "tests.support.scopes",
    "tests.support.skips",
]

# No deadline: speed is measured in bench/. Derandomised: a test that fails fails again.
hypothesis.settings.register_profile(
    "zlb",
    deadline=None,
    derandomize=True,
    database=None,
    suppress_health_check=[hypothesis.HealthCheck.too_slow],
)
hypothesis.settings.load_profile("zlb")


@pytest.fixture(autouse=True)
def report_unread_failures() -> Iterator[None]:
    """Otherwise the garbage collector logs them in some later test, which may expect an empty log."""
    yield
    if module := sys.modules.get("zlb.calls.unread_failures"):
        module._report_all()


@pytest.fixture(autouse=True)
def forget_warnings() -> None:
    """A program gets each warning once, so a test's log would depend on the tests before it."""
    if module := sys.modules.get("zlb.workspace.warned"):
        module._warned.clear()
    if module := sys.modules.get("zlb.log_once"):
        module._seen.clear()


@pytest.fixture(autouse=True)
def forbid_fallback() -> Iterator[list[str]]:
    """Fail if a hash loop is replaced, since its successor gives the right answer and would hide the fault."""
    faults = []

    def note(record: logging.LogRecord) -> bool:
        if record.funcName == "warn_of_fault":
            faults.append(record.getMessage())
        return True

    log = logging.getLogger("zlb.kernels.hashes.searching.search")
    log.addFilter(note)
    yield faults  # a test that expects one removes it
    log.removeFilter(note)
    assert not faults


@pytest.fixture(scope="session", autouse=True)
def account_state_dir() -> Iterator[None]:
    """Keep the tests away from the user's state, and from any grid that the user's variables name."""
    if "TEST_API_ENDPOINT" in os.environ:  # another test runs this session as a member of its own grid
        yield
        return
    with temporary_state(keep=("ZLB_TEST_",)):
        if sys.platform == "linux":
            del os.environ["ZLB_STATE_DIR"]  # XDG_STATE_HOME leads to the same place, and tests change that
        # Otherwise a host that lacks a Python would download one.
        os.environ["ZLB_CONDA_FORGE"] = "file:///no/channel"
        yield


@pytest.fixture(scope="session", autouse=True)
def kernel_dir(tmp_path_factory: pytest.TempPathFactory, account_state_dir: None) -> Iterator[Path]:
    """Where the kernels of this run are compiled to, once: nothing of an earlier run or of the user's is used."""
    with pytest.MonkeyPatch.context() as patch:
        from tests.support.run_folder import find_run_folder

        path = find_run_folder(tmp_path_factory) / "kernels"
        path.mkdir(exist_ok=True)
        patch.setenv("ZLB_KERNEL_DIR", str(path))
        yield path


@pytest.fixture(scope="session", autouse=True)
def store_dir(account_state_dir: None) -> Iterator[None]:
    """Keep the store of files out of the user's cache. A test may still give each machine a `TMPDIR` of its own."""
    with pytest.MonkeyPatch.context() as patch, TemporaryDirectory(ignore_cleanup_errors=True) as path:
        os.chmod(path, 0o1777)  # some tests use other accounts
        patch.delenv("ZLB_STORE_DIR", raising=False)
        patch.setenv("TMPDIR", path)
        yield


@pytest.fixture(scope="session", autouse=True)
def hide_users_tracker() -> Iterator[None]:
    """Commands look for a tracker at the default port, whatever their state directory."""
    from zlb.core.endpoints import DEFAULT_TRACKER
    from zlb.membership import open_ports

    knock = open_ports.knock

    def knock_elsewhere(candidates, *more):
        return knock([one for one in candidates if one != DEFAULT_TRACKER], *more)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(open_ports, "knock", knock_elsewhere)
        yield


@pytest.fixture
def memory_path() -> Iterator[Path]:
    """A directory that lies in memory, where the system has one: for tests that sync often."""
    with TemporaryDirectory(dir="/dev/shm" if os.path.isdir("/dev/shm") else None) as path:
        yield Path(path)


WORDS = """
import os
import threading
import time
import zlb

@zlb.task
def count_words(text, least=1):
    return sum(len(word) >= least for word in text.split())

@zlb.task
def shift(n):
    if n == 13:
        raise ValueError("unlucky")
    return n + int(os.environ.get("WORDS_SHIFT", "1"))

@zlb.task
def wait(n):
    time.sleep(0.02)
    return -n

@zlb.task
def die(n):
    os.abort()
"""


@pytest.fixture(scope="session")
def words_package(tmp_path_factory: pytest.TempPathFactory) -> str:
    """A directory for `PYTHONPATH` in which a package with named tasks is installed."""
    path = tmp_path_factory.mktemp("site")
    about = path / "words-1.dist-info"
    about.mkdir()
    (path / "words.py").write_text(WORDS)
    (about / "METADATA").write_text("Metadata-Version: 2.1\nName: words\nVersion: 1\n")
    names = "count_words", "shift", "wait", "die"
    (about / "entry_points.txt").write_text(
        "\n".join(["[zlb.tasks]", *(f"{name} = words:{name}" for name in names)])
    )
    return str(path)


@pytest.fixture(scope="session")
def root() -> Path:
    return Path(__file__).resolve().parent.parent


@pytest.fixture(scope="session")
def project_files(root: Path) -> list[Path]:
    from tests.support.source_tree import list_project_files

    return list_project_files(root)


@pytest.hookimpl(wrapper=True)
def pytest_collection(session: pytest.Session) -> Iterator[None]:
    """Keep the garbage collector away from the collected tests: each full pass over them takes 0.4 s."""
    # Hypothesis looks for the owner of its own generator with `gc.get_referrers`, which skips frozen objects.
    session.config.addinivalue_line("filterwarnings", "ignore:It looks like `register_random` was passed")
    gc.disable()
    try:
        return (yield)
    finally:
        gc.freeze()
        gc.set_threshold(20_000)  # simulations allocate many objects, and hardly any cycles
        gc.enable()


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_setup() -> None:
    """Start each test with Python's default handling of SIGINT and SIGHUP.

    A shell starts background jobs with SIGINT ignored, which child processes inherit, and importing `zlb.cli.start`
    makes it fatal. A peer command that runs in this process without a terminal leaves SIGHUP ignored.
    """
    signal.signal(signal.SIGINT, signal.default_int_handler)
    if hasattr(signal, "SIGHUP"):
        signal.signal(signal.SIGHUP, signal.SIG_DFL)


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption(
        "--rewrite",
        action="store_true",
        help="write tests/scenarios/*.txt and tests/golden/wire.txt anew; commit only what you can explain",
    )
    parser.addoption(
        "--frames",
        type=int,
        default=20_000,
        help="how many damaged frames test_mutated_frames.py has decoded; a hundredth of them go over sockets",
    )
    parser.addoption("--file-seeds", default="0:15", help="the sequences of test_generated_operations.py")
    parser.addoption(
        "--kernel-cases",
        type=int,
        default=600,
        help="how many searches test_kernel_sweep.py compares with hashlib",
    )
    parser.addoption(
        "--kernel-seed",
        type=int,
        help="other searches in test_kernel_sweep.py than those of every run, and messages of more lengths",
    )


@pytest.fixture
def closing_databases(monkeypatch):
    """Close the connections that a test's program leaves open, of which Python warns."""
    connect = sqlite3.connect
    with ExitStack() as opened:
        monkeypatch.setattr(sqlite3, "connect", lambda path: opened.enter_context(closing(connect(path))))
        yield
