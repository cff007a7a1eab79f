"""Tells users how to add optional dependencies to the installation that is running.

The commands name the dependencies themselves, never `zlb[extra]`: zlb is not on PyPI, so an installer could fetch an
unrelated package of that name.
"""

import shutil
import sys
from importlib import import_module, invalidate_caches
from importlib.util import find_spec
from pathlib import Path

from zlb.core.errors import ExitCode, ZlbError
from zlb.drivers.system.shell import join_command


def require_extra(extra: str, module: str) -> None:
    """Raise `ZlbError` with an install command unless `module`, which `extra` provides, can be imported."""
    try:
        import_module(module)
    except ImportError as error:
        raise ZlbError(describe_missing(extra, module), ExitCode.FAILED) from error


def install_in_clone(extra: str) -> None:
    """Install an extra if this is the `.venv` that the scripts in bin/ manage. Raise `ZlbError` if that fails."""
    root = Path(sys.prefix).parent
    script = root / "bin" / "bootstrap.py"
    is_this_clone = root.resolve() == Path(__file__).resolve().parents[2]
    if not (is_this_clone and script.exists() and Path(sys.prefix, "zlb-place").exists()):
        return
    import subprocess

    command = [sys.executable, "-I", str(script), extra]
    if subprocess.run(command, stdin=subprocess.DEVNULL, check=False).returncode:  # it has said why
        raise ZlbError(f"the extra {extra!r} could not be installed", ExitCode.FAILED)
    invalidate_caches()


def describe_missing(extra: str, module: str) -> str:
    """Return a line that ends with the command that installs an extra of setup.cfg."""
    return f"{module} is not installed; run: {install_command(*_list_requirements(extra) or [module])}"


def install_command(*arguments: str) -> str:
    """Return the equivalent of `pip install ARGUMENTS` for this environment: a clone, pip, pipx or uv."""
    prefix = Path(sys.prefix)
    pip = join_command(sys.executable, "-m", "pip", "install", *arguments)
    if (prefix / "pipx_metadata.json").exists():
        if any(argument.startswith("-") for argument in arguments):
            return join_command("pipx", "runpip", prefix.name, "install", *arguments)
        return join_command("pipx", "inject", prefix.name, *arguments)
    if find_spec("pip") is not None:
        return pip
    if (prefix / "uv-receipt.toml").exists() or shutil.which("uv"):
        return join_command("uv", "pip", "install", "--python", sys.executable, *arguments)
    return f"{join_command(sys.executable, '-m', 'ensurepip')} && {pip}"


def _list_requirements(extra: str) -> list[str]:
    """Return those that apply to this platform, without their markers."""
    from importlib.metadata import PackageNotFoundError, requires  # slow to import

    from packaging.requirements import Requirement

    try:
        declared = requires("zlb") or []
    except PackageNotFoundError:  # run from a source tree
        return []
    wanted = []
    for requirement in map(Requirement, declared):
        marker = requirement.marker
        if marker and marker.evaluate({"extra": extra}) and not marker.evaluate({"extra": ""}):
            wanted.append(f"{requirement.name}{requirement.specifier}")
    return wanted
