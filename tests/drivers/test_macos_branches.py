"""The macOS branches of `zlb.drivers.system`, run on Linux. This checks their logic, not the kernel of a Mac."""

import os
import signal
import subprocess
import sys
import time
from pathlib import Path

import pytest

from tests.support.waiting import is_alive

pytestmark = [pytest.mark.slow, pytest.mark.skipif(sys.platform != "linux", reason="imitates macOS on Linux")]
ROOT = Path(__file__).resolve().parents[2]
ENOUGH_S = 300
BUSY_PROGRAM = """
import os, time, zlb
def work():
    print(os.getpid(), flush=True)
    time.sleep(600)
with zlb.Grid(max_workers=1) as grid:
    grid.submit(work)
"""
PIPE_WATCHER = """
from zlb.drivers.system.streams import wait_for_closed_pipe
print("watching", flush=True)
raise SystemExit(7 if wait_for_closed_pipe(1) else 0)
"""


@pytest.fixture
def as_macos(tmp_path: Path) -> dict[str, str]:
    path = os.pathsep.join((str(ROOT / "tests/support/as_macos"), str(ROOT)))
    return os.environ | {"PYTHONPATH": path, "HOME": str(tmp_path), "ZLB_STORE_DIR": str(tmp_path)}


def start(program: str, environment: dict[str, str]) -> subprocess.Popen[str]:
    pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
    return subprocess.Popen([sys.executable, "-u", "-c", program], env=environment, text=True, **pipes)


def test_the_tests_for_every_system_pass(as_macos: dict[str, str]) -> None:
    command = [
        sys.executable,
        "-m",
        "pytest",
        "-q",
        "--noconftest",
        "-p",
        "no:cacheprovider",
        "tests/drivers/system",
    ]
    done = subprocess.run(
        command, cwd=ROOT, env=as_macos, capture_output=True, text=True, timeout=ENOUGH_S, check=False
    )
    assert done.returncode == 0, done.stdout


def test_a_busy_worker_ends_with_its_program(as_macos: dict[str, str]) -> None:
    with start(BUSY_PROGRAM, as_macos) as program:
        worker = int(program.stdout.readline())
        program.kill()
        deadline = time.monotonic() + 60
        while is_alive(worker) and time.monotonic() < deadline:
            time.sleep(0.05)
        if is_alive(worker):
            os.kill(worker, signal.SIGKILL)
            pytest.fail("the worker has outlived its program")
        assert "Traceback" not in program.stderr.read()


def test_a_closed_pipe_is_noticed_without_a_write(as_macos: dict[str, str]) -> None:
    with start(PIPE_WATCHER, as_macos) as program:
        assert program.stdout.readline() == "watching\n"
        with pytest.raises(subprocess.TimeoutExpired):
            program.wait(0.5)
        program.stdout.close()
        assert program.wait(ENOUGH_S) == 7
