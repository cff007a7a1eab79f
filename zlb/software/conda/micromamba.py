"""Finds and runs micromamba, which installs and solves.

It is one file that needs only the C library. So the submitter can hand it to a machine like any archive, even to one
whose Python is too old for zlb.
"""

import os
import shutil
import subprocess
import tarfile
import tempfile
import threading
import time
from collections.abc import Mapping, Sequence
from contextlib import closing, suppress
from pathlib import Path

from zlb.core import limits
from zlb.core.software import Platform
from zlb.drivers.system.directories import cache_directory
from zlb.drivers.system.durable_files import replace_file
from zlb.drivers.system.process_trees import ProcessTree
from zlb.software.conda.description import name_subdir
from zlb.software.supply import read_platform

CHANNEL_VARIABLE = "ZLB_CONDA_FORGE"
RELEASE = "micromamba-2.9.0-0"
SHA256_BY_SUBDIR = {
    "linux-64": "8761c382127e6363bd9e0a2451aa3ef90d071a79133f736e2f759a3bf13040dd",
    "linux-aarch64": "e705ffeed90ce0659eb546e4b1e1028c9eaf0bc9cc854867b19ac5ce0ba5852f",
}
"""For other platforms the channel is trusted, as it is for the packages of a solution."""
_POLL_S = 0.2


def locate_conda_forge() -> str:
    return os.environ.get(CHANNEL_VARIABLE, "").rstrip("/") or "https://conda.anaconda.org/conda-forge"


def find_installed() -> Path | None:
    """Return the micromamba on `PATH`, if it is recent enough to leave out post-link scripts."""
    program = shutil.which("micromamba")
    if program and "--skip-run-link-scripts" in run_program([program, "create", "--help"], os.environ).stdout:
        return Path(program)
    return None


def obtain_micromamba(platform: Platform) -> Path:
    """Return the program for a platform: this machine's, or conda-forge's. Raise `OSError` or `ValueError`."""
    from zlb.software.conda.archives import Downloader

    subdir = name_subdir(platform)
    program = cache_directory() / RELEASE / subdir / "micromamba"
    if program.exists():
        return program
    own = read_platform()
    if (own.system, own.machine) == (platform.system, platform.machine) and (installed := find_installed()):
        return installed
    with tempfile.TemporaryDirectory(dir=cache_directory()) as folder:
        path = Path(folder, "archive")
        url = f"{locate_conda_forge()}/{subdir}/{RELEASE}.tar.bz2"
        Downloader().download(url, path, SHA256_BY_SUBDIR.get(subdir))
        program.parent.mkdir(parents=True, exist_ok=True)
        replace_file(program, _read_program(path), 0o700)
    return program


def _read_program(path: Path) -> bytes:
    with suppress(tarfile.TarError, KeyError, EOFError), tarfile.open(path) as archive:
        if member := archive.extractfile("bin/micromamba"):
            return member.read()
    raise OSError(f"the channel's {RELEASE} is damaged")


def run_program(
    command: Sequence[str | Path], variables: Mapping[str, str], stopped: threading.Event | None = None
) -> subprocess.CompletedProcess[str]:
    """Run micromamba or a shell. Raise `OSError` if it takes too long, or once `stopped` is set."""
    words = list(map(str, command))
    deadline = time.monotonic() + limits.INSTALL_SECONDS_MAX
    # Files, not pipes: a package's script may leave a process behind.
    with (
        tempfile.TemporaryFile() as output,
        tempfile.TemporaryFile() as errors,
        closing(ProcessTree()) as tree,
    ):
        streams = {"stdin": subprocess.DEVNULL, "stdout": output, "stderr": errors}
        with tree.start(words, env=variables, cwd="/", **streams) as process:
            while process.returncode is None:
                if time.monotonic() > deadline or (stopped is not None and stopped.is_set()):
                    process.kill()
                    raise OSError(f"{os.path.basename(words[0])} did not finish in time")
                with suppress(subprocess.TimeoutExpired):
                    process.wait(_POLL_S)
        output.seek(0)
        errors.seek(0)
        complaint = " ".join(errors.read().decode(errors="replace").split())
        return subprocess.CompletedProcess(words, process.returncode, os.fsdecode(output.read()), complaint)
