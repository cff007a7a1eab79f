"""Builds a virtual environment for a run's requirements, or for its version of Python, with uv.

The machine's own packages stay importable behind the required ones, so that adding a requirement never takes a package
away. They do not suit another version of Python, whose environment has only the requirements and cloudpickle. The
package index, whether interpreters are downloaded, and all other options come from the owner's uv configuration.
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
from functools import partial
from pathlib import Path

from zlb.calls.environment_cache import use_environment
from zlb.core import limits
from zlb.drivers.extras import install_command
from zlb.drivers.system.directories import cache_directory
from zlb.drivers.system.process_trees import ProcessTree


class InstallFailed(Exception):
    """The requirements cannot be installed on this machine."""


class RunEnvironment:
    """Prepares an environment in the background, and keeps it in the cache until `close`.

    `version` is a minor version of Python other than this process's, such as "3.12", or empty.
    """

    def __init__(self, requirements: Sequence[str], version: str = "") -> None:
        self.python: Future[str] = Future()
        """The interpreter's path, empty if this one satisfies the requirements; or `InstallFailed`."""
        self._requirements, self._version = sorted(requirements), version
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
                wanted = [f"Python {self._version}"] * bool(self._version) + self._requirements
                names, more = ", ".join(wanted[:3]), len(wanted) - 3
                names = _shorten(names, 100) + (f" and {more} more" if more > 0 else "")
                cause = _shorten(str(error), limits.INSTALL_ERROR_CHARACTERS_MAX)
                self.python.set_exception(InstallFailed(f"cannot install {names}: {cause}"))

    def _provide(self) -> None:
        from zlb.calls.requirements import read_requirements

        if getattr(sys, "frozen", False):
            raise InstallFailed("a packaged program cannot add packages")
        self._requirements = list(read_requirements(self._requirements))  # they may come from the network
        if self._version:
            import cloudpickle

            base, versions = self._find_interpreter(), f"{self._version} {cloudpickle.__version__}"
        elif self._is_satisfied():
            self.python.set_result("")
            return
        else:
            base, versions = sys.executable, sys.version
        identity = repr((base, versions, self._requirements)).encode()
        key = hashlib.sha256(identity).hexdigest()[:16]  # Windows paths must stay short
        with use_environment(cache_directory(), key, partial(self._build, base)) as directory:
            self.python.set_result(str(_find_python(directory)))
            self._closed.wait()

    def _is_satisfied(self) -> bool:
        try:
            return "Would make no changes" in self._install(
                sys.executable, "--dry-run", "--offline", "--no-cache"
            )
        except InstallFailed:
            return False

    def _find_interpreter(self) -> str:
        request = f"cpython@{self._version}"
        find = partial(self._run_uv, "python", "find", "--no-project", "--system", request)
        with suppress(InstallFailed):
            return find()
        # Unlike `uv python install`, this downloads only if the owner allows automatic downloads.
        with tempfile.TemporaryDirectory() as directory:
            self._run_uv("venv", "--no-project", "--no-cache", f"--python={request}", directory)
        return find()

    def _build(self, base: str, directory: Path) -> None:
        self._run_uv("venv", "--no-project", "--no-cache", f"--python={base}", str(directory))
        downloads = directory / "uv"  # uv's shared cache has no size limit
        if self._requirements:
            self._install(
                _find_python(directory), "--quiet", "--link-mode=hardlink", f"--cache-dir={downloads}"
            )
        shutil.rmtree(downloads, ignore_errors=True)
        packages = _find_path(directory, "purelib", self._version)
        if self._version:
            _copy_cloudpickle(packages)
            return
        sites = {*site.getsitepackages(), site.getusersitepackages()}
        lines = [f"import site; site.addsitedir({path!a})\n" for path in sys.path if path in sites]
        (packages / "zlb-inherited.pth").write_text("".join(lines), "ascii")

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
                    # uv reads configuration from this directory and its parents, so only the system may own them.
                    cwd=os.environ.get("SYSTEMROOT", "/"),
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


def _copy_cloudpickle(packages: Path) -> None:
    """Workers need it. It is pure Python, so ours serves any version, and no package index is needed."""
    import cloudpickle

    if not (packages / "cloudpickle").exists():
        shutil.copytree(Path(cloudpickle.__file__).parent, packages / "cloudpickle")


def _find_path(directory: Path, name: str, version: str = "") -> Path:
    versions = {"py_version_short": version, "abi_thread": ""} if version else {}
    return Path(sysconfig.get_path(name, "venv", {"base": str(directory)} | versions))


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
