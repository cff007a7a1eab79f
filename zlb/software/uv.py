"""Runs uv. The package index and all other options come from the configuration of this machine's owner."""

import os
import re
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterable, Mapping, Sequence
from contextlib import closing, suppress
from pathlib import Path

from zlb.core import limits
from zlb.core.grid_errors import InstallFailed
from zlb.drivers.extras import install_command
from zlb.drivers.pip_settings import translate_pip_settings
from zlb.drivers.system.process_trees import ProcessTree

GLIBC_MINORS = 17, 28, *range(31, 41)
"""The versions 2.N for which uv has a --python-platform."""
IMPATIENT = {"UV_HTTP_RETRIES": "0", "UV_HTTP_CONNECT_TIMEOUT": "3"}
_NOT_ASKED = re.compile(r"network was disabled|could not be queried|401 Unauthorized|403 Forbidden")
_SUCCESS = "zlb-uv-succeeded"
_REPORT_SUCCESS = f"""
import signal, subprocess, sys
if hasattr(signal, "SIGCHLD"):
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)
if subprocess.call(sys.argv[1:]) == 0:
    print({_SUCCESS!r})
"""
"""Runs a command for a program that may ignore SIGCHLD, and then sees exit code 0 for each of its children."""


class Uv:
    """Runs one uv command at a time, with these environment variables. Another thread may call `abort`."""

    def __init__(self, variables: Mapping[str, str], follows_pip: bool) -> None:
        self._variables = {**variables, "UV_NO_WRAP": "1"}
        self._follows_pip = follows_pip
        self._is_aborted = False
        self._process: subprocess.Popen[bytes] | None = None

    def abort(self) -> None:
        """Make the running command fail, and all later ones."""
        self._is_aborted = True
        if self._process is not None:
            self._process.kill()

    def download(
        self,
        requirements: Iterable[str],
        python: str,
        folder: Path,
        *options: str,
        prefix: Sequence[str] = (),
    ) -> None:
        """Unpack wheels under `folder`, without running any of their code. It fails soon without a network."""
        options += "--quiet", "--no-build", "--no-compile-bytecode", "--link-mode=hardlink"
        options += f"--python={python}", f"--prefix={folder}"
        self.run("pip", "install", *options, "-r", "-", lines=requirements, prefix=prefix, defaults=IMPATIENT)

    def is_installed(self, requirements: Iterable[str], python: str | Path, *options: str) -> bool:
        """Return whether the environment of `python` is known to satisfy the requirements. It asks no index."""
        options += "--check", "--offline", "--no-cache", f"--python={python}"
        reporter = sys.executable, "-I", "-S", "-c", _REPORT_SUCCESS
        try:
            output = self.run("pip", "install", *options, "-r", "-", lines=requirements, prefix=reporter)
        except InstallFailed:
            return False
        return output.endswith(_SUCCESS)

    def run(
        self,
        *arguments: str,
        lines: Iterable[str] = (),
        prefix: Sequence[str] = (),
        defaults: Mapping[str, str] = {},
    ) -> str:
        """Return uv's output, or raise `InstallFailed`.

        `lines` are its input, `prefix` is a command that starts it, and `defaults` are environment variables.
        """
        variables = {**defaults, **self._variables}
        if arguments[0] == "pip" and self._follows_pip and "--no-config" not in arguments:
            index = translate_pip_settings()
            variables |= index.variables
            arguments += tuple(index.options)
        if "--no-compile-bytecode" in arguments:
            variables.pop("UV_COMPILE_BYTECODE", None)  # uv rejects it beside the opposite option
        # Files, not pipes: a build backend may outlive a killed uv, and SIGPIPE may be fatal in the user's program.
        with tempfile.TemporaryFile() as source, tempfile.TemporaryFile() as log:
            source.write("\n".join(lines).encode())
            source.seek(0)
            with (
                closing(ProcessTree()) as tree,
                tree.start(
                    [*prefix, _find_uv(), "--color=never", *arguments],
                    stdin=source,
                    stdout=log,
                    stderr=log,
                    # uv reads configuration from this directory and its parents, so only the system may own them.
                    cwd=os.environ.get("SYSTEMROOT", "/"),
                    env=variables,
                ) as self._process,
            ):
                try:
                    code = self._process.wait(0 if self._is_aborted else limits.INSTALL_SECONDS_MAX)
                except subprocess.TimeoutExpired as error:
                    self._process.kill()
                    raise InstallFailed(f"uv did not finish within {error.timeout:,} s") from None
            log.seek(0)
            words = log.read().decode(errors="replace").split()
        output = " ".join(word for word in words if word.strip("×╰├│─▶") and word != "error:")
        # The exit code is always 0 in a program that ignores SIGCHLD.
        if code or "error:" in words or "×" in words or self._is_aborted:
            raise InstallFailed(output or f"uv exited with code {code}")
        return output


def _find_uv() -> str:
    with suppress(ImportError, FileNotFoundError):
        from uv import find_uv_bin

        return find_uv_bin()
    if program := shutil.which("uv"):
        return program
    raise InstallFailed(f"uv is not installed; run there: {install_command('uv')}")


def is_absence(error: InstallFailed) -> bool:
    """Return whether the index has answered that it lacks a package, as opposed to being out of reach."""
    return "No solution" in str(error) and not _NOT_ASKED.search(str(error))


def name_platform(system: str, machine: str, version: str) -> str:
    """Return uv's name for the fields of a `Platform`."""
    machine = machine.lower().replace("amd64", "x86_64").replace("arm64", "aarch64")
    if system == "Darwin":
        return f"{machine}-apple-darwin"
    if system == "Windows":
        return f"{machine}-pc-windows-msvc"
    glibc = re.match(r"2\.(\d+)", version)
    if glibc is None:
        return f"{machine}-unknown-{system.lower()}-musl"
    minor = max((known for known in GLIBC_MINORS if known <= int(glibc[1])), default=glibc[1])
    return f"{machine}-manylinux_2_{minor}"


def exclude_packages(names: Iterable[str], folder: Path) -> str:
    """Return an option with which uv skips these dependencies. It needs a file, which is written into `folder`."""
    valid = [name for name in names if re.fullmatch(r"[a-z0-9]+(-[a-z0-9]+)*", name)]  # they may be untrusted
    overrides = folder / "overrides.txt"
    overrides.write_text("".join(f'{name} ; sys_platform == "none"\n' for name in valid), "ascii")
    return f"--overrides={overrides.as_uri()}"  # uv splits a path at spaces
