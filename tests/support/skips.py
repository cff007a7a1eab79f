"""The one rule for skips: a test that lacks something is skipped with the reason, and `--forbid-skips` fails it.

`.ci/run` installs what the tests need and passes that option, so a broken installation cannot pass unnoticed. The rule
covers every way to skip, including `pytest.importorskip` and `unittest`. The exception is a test that no installation
would enable, because it is for another CPU, system or version of Python. Its reason begins with "not applicable: ".
"""

import os
import shlex
import shutil
import socket
import subprocess
from pathlib import Path

import pytest

NOT_APPLICABLE = "not applicable: "

needs_file_modes = pytest.mark.skipif(
    not os.access(Path(__file__).parents[2] / "bin/zlb", os.X_OK),
    reason="needs executable scripts, whose modes were lost in unpacking: chmod +x bin/* examples/*.sh",
)


def _has_ipv6():
    try:
        socket.create_server(("::1", 0), family=socket.AF_INET6).close()
    except OSError:
        return False
    return True


needs_ipv6 = pytest.mark.skipif(not _has_ipv6(), reason=f"{NOT_APPLICABLE}this machine has no IPv6")


def needs_programs(*names):
    """Return a mark that skips a test unless these programs are installed."""
    missing = [name for name in names if shutil.which(name) is None]
    return pytest.mark.skipif(bool(missing), reason=f"needs {' and '.join(missing)}")


def require_command(*command):
    """Skip the test unless this command succeeds, as in `require_command("unshare", "--net", "true")`."""
    __tracebackhide__ = True
    if shutil.which(command[0]) is None:
        pytest.skip(f"needs {command[0]}")
    ended = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False)
    if ended.returncode:
        pytest.skip(f"cannot run {shlex.join(command)}: {ended.stderr.strip()}")


@pytest.fixture(scope="session")
def working_sandbox():
    """Skip the test unless code can be confined here, which takes bubblewrap and user namespaces."""
    from zlb.drivers.system.sandbox import SandboxUnavailable
    from zlb.drivers.system.sandbox.bubblewrap import Sandbox

    try:
        # AppArmor may allow a sandbox only without readable directories, which many tests need.
        Sandbox(readable=[os.path.dirname(__file__)])
    except SandboxUnavailable as error:
        pytest.skip(f"needs the sandbox: {error.cause}")


def pytest_addoption(parser):
    parser.addoption("--forbid-skips", action="store_true", help="fail each test that lacks something")


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_runtest_makereport(item):
    report = yield
    _fail_if_forbidden(report, item.config)
    return report


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_make_collect_report(collector):
    report = yield
    _fail_if_forbidden(report, collector.config)
    return report


def _fail_if_forbidden(report, config):
    is_skipped = report.skipped and not hasattr(report, "wasxfail")
    if not is_skipped or not config.getoption("forbid_skips"):
        return
    path, line, message = report.longrepr
    reason = message.removeprefix("Skipped: ")
    if not reason.startswith(NOT_APPLICABLE):
        report.outcome = "failed"
        report.longrepr = f"--forbid-skips: {reason} ({path}:{line})"
