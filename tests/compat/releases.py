"""Runs the real code of earlier releases, taken from this repository's history, beside the current code."""

import os
import shutil
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

import pytest

from tests.support.old_sources import adapt_to_this_python
from tests.support.processes import Answer, Peer, run_zlb
from tests.support.run_folder import find_run_folder

ROOT = Path(__file__).resolve().parents[2]
RELEASE_0_3, RELEASE_0_4, RELEASE_0_5, RELEASE_0_6 = "aacb65c", "d8c8262", "9abce9f", "9d0917b"
RELEASE_0_7, RELEASE_0_8, RELEASE_0_9, RELEASE_0_14 = "40d97d4", "b3473b4", "9c4c0ef", "2d164b0"
"""These write old data, or serve as an oracle. None of them links with this release."""
TOO_OLD = RELEASE_0_14
"""The latest release whose nodes are refused."""
PREVIOUS = "72ee4b9"
CURRENT = "current"
DEADLINE_S = 200
ZLB = (
    "-c",
    "import atexit, gc; gc.set_threshold(50_000); atexit.register(gc.freeze); from zlb.cli.main import main; main()",
)
"""Every release has this entry point. Like the installed command, it seldom collects garbage."""


def declare_kernel(site: Path, package: str, entry_point: str) -> None:
    """Write the metadata of an installed package that provides one kernel."""
    metadata = site / f"{package}-0.1.0.dist-info"
    metadata.mkdir()
    (metadata / "METADATA").write_text(f"Metadata-Version: 2.1\nName: {package}\nVersion: 0.1.0\n")
    (metadata / "entry_points.txt").write_text(f"[zlb.kernels]\n{entry_point}\n")


def check_out(release: str, cache: Path) -> Path:
    """Return a directory with the package of that release. Skip the test if the history is missing."""
    if release == CURRENT:
        return ROOT
    target = cache / f"release-{release}"
    if not target.exists():
        if shutil.which("git") is None:
            pytest.skip(f"needs git to check out release {release}")
        command = ["git", "-c", "safe.directory=*", "archive", release, "zlb"]
        archive = subprocess.run(command, cwd=ROOT, capture_output=True, check=False)
        if archive.returncode:
            pytest.skip(
                f"release {release} is not in this checkout's history: {archive.stderr.decode().strip()}"
            )
        draft = cache / f"release-{release}-{os.getpid()}"
        draft.mkdir()
        subprocess.run(["tar", "-x"], cwd=draft, input=archive.stdout, check=True)
        adapt_to_this_python(draft / "zlb")
        with suppress(FileExistsError):  # another worker was faster
            target.symlink_to(draft)
    return target.resolve()


@dataclass
class Installation:
    """One release with one state directory. `prefix` goes before each command, e.g. `ip netns exec NAME`."""

    environment: dict[str, str]
    cleanup: ExitStack
    prefix: tuple[str, ...] = ()

    def python(self, *arguments: str) -> Answer:
        """Run `python ARGUMENTS` to its end."""
        command = [*self.prefix, sys.executable, "-P", *arguments]
        ended = subprocess.run(
            command, env=self.environment, capture_output=True, text=True, timeout=DEADLINE_S, check=False
        )
        return Answer(ended.returncode, ended.stdout, ended.stderr)

    def run(self, *arguments: str, code: int = 0) -> Answer:
        """Run `zlb ARGUMENTS`, which must exit with `code`."""
        if self.environment["PYTHONPATH"] == str(ROOT):
            answer = run_zlb(arguments, self.environment, self.prefix)
        else:
            answer = self.python(*ZLB, *arguments)
        assert answer.code == code, answer.err
        return answer

    def start(self, *arguments: str) -> Peer:
        """Start `python ARGUMENTS`, with stderr merged into stdout."""
        popen = subprocess.Popen(
            [*self.prefix, sys.executable, "-P", *arguments],
            env=self.environment,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
        )
        self.cleanup.callback(popen.wait)
        self.cleanup.callback(popen.kill)
        return Peer(popen)

    def serve(self, *arguments: str, listen: str = "tcp://127.0.0.1:*") -> Peer:
        """Start the peer or tracker `zlb ARGUMENTS`, and wait until it listens."""
        if arguments[0] == "peer":  # at its default priority a peer would starve on a busy machine
            arguments += ("--slots", "1", "--nice", "0")
        process = self.start(*ZLB, *arguments, "--listen", listen)
        process.endpoint = process.wait_for(r'listening.*?(tcp://[^\s,"]+)')[1]
        return process


@dataclass
class Releases:
    """Installs releases. Installations on the same `machine` share their state directory, and so their keys."""

    cache: Path
    home: Path
    packages: tuple[str, ...]
    cleanup: ExitStack

    def install(self, release: str, machine: str = "", prefix: tuple[str, ...] = ()) -> Installation:
        source = check_out(release, self.cache)
        environment = {name: value for name, value in os.environ.items() if not name.startswith("ZLB_")}
        environment |= {
            "PYTHONPATH": os.pathsep.join((str(source), *self.packages)),
            "PYTHONUNBUFFERED": "1",
            "ZLB_STATE_DIR": str(self.home / (machine or release)),
            "ZLB_KERNEL_DIR": os.environ["ZLB_KERNEL_DIR"]
            if release == CURRENT
            else str(source / "compiled"),
        }
        return Installation(environment, self.cleanup, prefix)


@contextmanager
def open_releases(paths: pytest.TempPathFactory, *packages: str) -> Iterator[Releases]:
    """Provide all releases, with `packages` on their path. On exit, kill the processes that they have started."""
    with ExitStack() as cleanup:
        yield Releases(find_run_folder(paths), paths.mktemp("machines"), packages, cleanup)
