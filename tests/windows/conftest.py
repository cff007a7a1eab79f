"""Runs Python for Windows under Wine, as `.ci/wine-setup` has installed it."""

import os
import shutil
import subprocess
import sys
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path

import pytest

from tests.support.processes import Answer, Process
from zlb.drivers.curve import own_curve_key

INSTALLED = Path(os.environ.get("ZLB_TEST_WINE") or Path.home() / ".cache/zlb/wine")
WINESERVER = Path("/usr/lib/wine/wineserver")
TIMEOUT_S = 240


@dataclass
class WindowsMachine:
    """Its working directory is `home`, on drive C: because /proc is visible on Z:."""

    home: Path
    environment: dict[str, str]
    started: list[Process] = field(default_factory=list)

    def python(self, *arguments: str) -> Answer:
        """Run Python to its end."""
        process = self._open(arguments, subprocess.PIPE)
        try:
            out, err = process.communicate(timeout=TIMEOUT_S)
        finally:
            process.kill()
        return Answer(process.returncode, out, err)

    def zlb(self, *arguments: str) -> Answer:
        return self.python("-m", "zlb", *arguments)

    def start(self, *arguments: str) -> Process:
        """Start a zlb command. Wine turns SIGINT into Ctrl-C."""
        self.started.append(Process(self._open(("-m", "zlb", *arguments), subprocess.STDOUT)))
        return self.started[-1]

    def start_on_linux(self, *arguments: str) -> Process:
        """Start a zlb command outside Wine. Outside a grid, Windows talks only to nodes that have its key."""
        own_curve_key(self.home / "state")
        code = "from zlb.drivers import curve; curve.can_name_accounts = lambda: False; from zlb.cli.main import main"
        popen = subprocess.Popen(
            [sys.executable, "-c", f"{code}; main()", *arguments],
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            env=os.environ | {"ZLB_STATE_DIR": str(self.home / "state")},
        )
        self.started.append(Process(popen))
        return self.started[-1]

    def _open(self, arguments: tuple[str, ...], stderr: int) -> subprocess.Popen[str]:
        return subprocess.Popen(
            [INSTALLED / "wine", INSTALLED / "py/python.exe", *arguments],
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=stderr,
            encoding="utf-8",
            errors="surrogateescape",
            cwd=self.home,
            env=self.environment,
        )


@pytest.fixture
def wine_prefix(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    """A fresh prefix with its own server, which opens all sockets and so must be in our network namespace.

    It ends with the test, and so does every Windows process: Wine can stay busy after a test that kills some.
    """
    if not (WINESERVER.exists() and (INSTALLED / "wine").exists()):
        pytest.skip("needs Wine and Python for Windows: run .ci/wine-setup")
    prefix = tmp_path_factory.mktemp("wine") / "prefix"
    shutil.copytree(INSTALLED / "prefix", prefix, symlinks=True, ignore=shutil.ignore_patterns("windows"))
    (prefix / "drive_c/windows").symlink_to(INSTALLED / "prefix/drive_c/windows")

    def run(*command: str | Path) -> None:
        env = os.environ | {"WINEPREFIX": str(prefix), "ZLB_TEST_PREFIX": str(prefix)}
        subprocess.run(command, env=env, check=True, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)

    run(WINESERVER, "-p300")
    run(INSTALLED / "wine", "cmd", "/c", "exit")  # Wine's services would otherwise inherit a test's pipes
    yield prefix
    run(WINESERVER, "--kill")


@pytest.fixture
def windows(wine_prefix: Path, root: Path, tmp_path: Path, kernel_dir: Path) -> Iterator[WindowsMachine]:
    home = wine_prefix / "drive_c" / f"{tmp_path.name} é"
    home.mkdir()
    environment = {
        name: value for name, value in os.environ.items() if not name.startswith(("ZLB_", "PYTEST_"))
    }
    environment |= {
        "ZLB_TEST_PREFIX": str(wine_prefix),
        "ZLB_STATE_DIR": rf"C:\{home.name}\state",
        "ZLB_KERNEL_DIR": f"Z:{kernel_dir}-windows",
        "PYTHONPATH": f"Z:{root}",
    }
    machine = WindowsMachine(home, environment)
    yield machine
    for process in machine.started:
        process.popen.kill()
        process.popen.wait()
