"""Builds a virtual environment for a run's requirements with uv.

The machine's own packages stay importable behind the required ones, so that adding a requirement never takes a package
away. The package index and all other options come from the machine owner's uv configuration.
"""

from __future__ import annotations

import hashlib
import os
import shutil
import site
import subprocess
import sys
import sysconfig
import tempfile
import threading
from collections.abc import Sequence
from concurrent.futures import Future
from contextlib import closing, suppress
from pathlib import Path

from zlb.calls.environment_cache import use_environment
from zlb.core import limits
from zlb.drivers.extras import install_command
from zlb.drivers.system.directories import cache_directory
from zlb.drivers.system.process_trees import ProcessTree


class InstallFailed(Exception):
    """The requirements cannot be installed on this machine."""


class RunEnvironment:
    """Prepares an environment in the background, and keeps it in the cache until `close`."""

    def __init__(self, requirements: Sequence[str]) -> None:
        self.python: Future[str] = Future()
        """The interpreter's path, empty if this one satisfies the requirements; or `InstallFailed`."""
        self._requirements = sorted(requirements)
        self._closed = threading.Event()
        self._installer: subprocess.Popen[bytes] | None = None
        self._thread = threading.Thread(target=self._run, name="zlb-environment", daemon=True)
        self._thread.start()

    def close(self, wait: bool = False) -> None:
        """Abort the installation if it is still running."""
        self._closed.set()
        if self._installer is not None:
            self._installer.kill()
        if wait:
            self._thread.join()

    def _run(self) -> None:
        try:
            self._provide()
        except Exception as error:  # noqa: BLE001 - calls wait for the future
            if not self.python.done():  # else only the final eviction failed, which the next run repeats
                names, more = ", ".join(self._requirements[:3]), len(self._requirements) - 3
                names = _shorten(names, 100) + (f" and {more} more" if more > 0 else "")
                cause = _shorten(str(error), limits.INSTALL_ERROR_CHARACTERS_MAX)
                self.python.set_exception(InstallFailed(f"cannot install {names}: {cause}"))

    def _provide(self) -> None:
        from zlb.calls.requirements import read_requirements

        if getattr(sys, "frozen", False):
            raise InstallFailed("a packaged program cannot add packages")
        self._requirements = list(read_requirements(self._requirements))  # they may come from the network
        cache_directory().mkdir(parents=True, exist_ok=True)
        if self._is_satisfied():
            self.python.set_result("")
            return
        identity = repr((sys.executable, sys.version, self._requirements)).encode()
        key = hashlib.sha256(identity).hexdigest()[:16]  # Windows paths must stay short
        with use_environment(cache_directory(), key, self._build) as directory:
            self.python.set_result(str(_find_python(directory)))
            self._closed.wait()

    def _is_satisfied(self) -> bool:
        try:
            return "Would make no changes" in self._install(
                sys.executable, "--dry-run", "--offline", "--no-cache"
            )
        except InstallFailed:
            return False

    def _build(self, directory: Path) -> None:
        self._run_uv("venv", "--no-project", "--no-cache", f"--python={sys.executable}", str(directory))
        downloads = directory / "uv"  # uv's shared cache has no size limit
        self._install(_find_python(directory), "--quiet", "--link-mode=hardlink", f"--cache-dir={downloads}")
        shutil.rmtree(downloads, ignore_errors=True)
        sites = {*site.getsitepackages(), site.getusersitepackages()}
        lines = [f"import site; site.addsitedir({path!a})\n" for path in sys.path if path in sites]
        (_find_path(directory, "purelib") / "zlb-inherited.pth").write_text("".join(lines), "ascii")

    def _install(self, python: str | Path, *options: str) -> str:
        return self._run_uv("pip", "install", f"--python={python}", *options, "-r", "-")

    def _run_uv(self, *arguments: str) -> str:
        """Return uv's output. Its input is the requirements."""
        # Files, not pipes: a build backend may outlive a killed uv, and SIGPIPE may be fatal in the user's program.
        with tempfile.TemporaryFile() as source, tempfile.TemporaryFile() as log:
            source.write("\n".join(self._requirements).encode())
            source.seek(0)
            with (
                closing(ProcessTree()) as tree,
                tree.start(
                    [_find_uv(), "--color=never", *arguments],
                    stdin=source,
                    stdout=log,
                    stderr=log,
                    cwd=cache_directory(),  # not some project, whose configuration uv would read
                    env=os.environ | {"UV_NO_WRAP": "1"},
                ) as self._installer,
            ):
                try:
                    code = self._installer.wait(0 if self._closed.is_set() else limits.INSTALL_SECONDS_MAX)
                except subprocess.TimeoutExpired as error:
                    self._installer.kill()
                    raise InstallFailed(f"uv did not finish within {error.timeout:,} s") from None
            log.seek(0)
            words = log.read().decode(errors="replace").split()
        output = " ".join(word for word in words if word.strip("×╰├│─▶") and word != "error:")
        # The exit code is always 0 in a program that ignores SIGCHLD.
        if code or "error:" in words or "×" in words or self._closed.is_set():
            raise InstallFailed(output or f"uv exited with code {code}")
        return output


def _find_path(directory: Path, name: str) -> Path:
    return Path(sysconfig.get_path(name, "venv", {"base": str(directory)}))


def _find_python(directory: Path) -> Path:
    return _find_path(directory, "scripts") / f"python{sysconfig.get_config_var('EXE')}"


def _find_uv() -> str:
    with suppress(ImportError, FileNotFoundError):
        from uv import find_uv_bin

        return find_uv_bin()
    if program := shutil.which("uv"):
        return program
    raise InstallFailed(f"uv is not installed; run there: {install_command('uv')}")


def _shorten(text: str, length: int) -> str:
    return text if len(text) <= length else f"{text[: length // 2]} ... {text[-length // 2 :]}"
