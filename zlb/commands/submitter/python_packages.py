"""Chooses the virtual environment whose packages the commands of a project get, in the submitter."""

import os
import re
import shutil
from collections.abc import Iterable, Sequence
from pathlib import Path

from zlb.calls.exchange.virtual_environment import SCRIPTS, VirtualEnvironment
from zlb.calls.packing.run_packages import RunPackages, describe_for_commands
from zlb.commands.line.references import read_script

_BEFORE_SCRIPTS = re.compile(rf"(?<![\w./-])([\w./-]+)/{SCRIPTS}/")
_HOME = re.compile(r'(~|\$HOME|\$\{HOME\})"?(?=/)')
_RUNS_PYTHON = re.compile(r"\bpython[\d.]*\b")
_COMMENT_LINE = re.compile(r"(?m)^[ \t]*#(?!!).*")


def join_code(command: str, scripts: Iterable[str]) -> str:
    """Return a command with the texts of its scripts, without comment lines."""
    text = "\n".join([command, *(os.fsdecode(read_script(path)) for path in scripts)])
    return _COMMENT_LINE.sub("", text)


def choose_packages(
    command: str,
    scripts: Sequence[str],
    root: str,
    parts: Sequence[str] = (),
    conda: str = "",
    inactive_conda: Sequence[str] = (),
    is_on_engine: bool = False,
) -> RunPackages:
    """It is the active environment, unless the command or a script names another in the project. Raise `ValueError`."""
    text = join_code(command, scripts)
    active = _find_active(conda)
    environments = _list_named(text, root)
    if active:
        environments[os.path.realpath(active.prefix)] = active
    chosen = next(iter(environments.values()), None)
    others = [other for other in environments.values() if other is not chosen]
    staying = [f"the packages of a second environment, {other.prefix}" for other in others]
    if not conda and (prefix := os.environ.get("CONDA_PREFIX")):
        remedy = "start the cluster's workers in it" if is_on_engine else "pass --conda, or set ZLB_CONDA=1"
        staying.append(f"the conda environment {prefix} ({remedy})")
    elif not conda and chosen is None and _RUNS_PYTHON.search(text):
        why = "the cluster has its own" if is_on_engine else "no virtual environment is active"
        staying.append(f"your Python packages, because {why}")
    if active and (source := _find_naming_code(command, scripts, active.prefix, [root, *parts])):
        staying.append(
            f"the path {active.prefix}, which {source} names (the environment is already active there: "
            "leave out `activate`, and write `python` or `#!/usr/bin/env python`)"
        )
    packages = RunPackages()
    if chosen:
        packages = describe_for_commands(chosen, root, is_active=chosen is active, parts=parts)
    if conda or inactive_conda:
        from zlb.calls.packing.conda_packages import describe_conda_commands

        packages = describe_conda_commands(packages, [root, *parts], conda, inactive_conda)
    return packages._replace(staying=[*packages.staying, *staying])


def _find_naming_code(command: str, scripts: Iterable[str], prefix: str, folders: Sequence[str]) -> str:
    """Return what names an environment outside the project's `folders`: a script, the command, or nothing."""
    place = Path(prefix).parent.resolve() / Path(prefix).name  # `.venv` itself may be a link
    if any(map(place.is_relative_to, folders)):
        return ""
    own = [path for path in scripts if not Path(path).resolve().is_relative_to(os.path.realpath(prefix))]
    texts = {os.path.basename(path): join_code("", [path]) for path in own}
    if "/activate" in command:  # `requirement_search.py` deals with its programs
        texts["the command"] = command
    for source, text in texts.items():
        expanded = _HOME.sub(lambda _: os.path.expanduser("~"), text)
        if prefix in map(os.path.abspath, _BEFORE_SCRIPTS.findall(expanded)):
            return source
    return ""


def _find_active(conda: str) -> VirtualEnvironment | None:
    """A shell goes by `PATH`. `VIRTUAL_ENV` may be stale, but it is all that tells behind the shims of pyenv."""
    python = shutil.which("python")
    if python and (found := VirtualEnvironment.around(os.path.abspath(python))):
        return found
    if conda and python == os.path.join(conda, "bin", "python"):
        return None
    prefix = os.environ.get("VIRTUAL_ENV")
    return VirtualEnvironment.read(os.path.abspath(prefix)) if prefix else None


def _list_named(text: str, root: str) -> dict[str, VirtualEnvironment]:
    """Return the project's environments in paths such as `.venv/bin/python`, by their real path."""
    named = {}
    for path in _BEFORE_SCRIPTS.findall(text):
        # The start of the path may be computed, as in `$HERE/.venv/bin/activate`.
        for prefix in (os.path.abspath(path), os.path.join(root, os.path.basename(path))):
            if prefix.startswith(root + os.sep) and (found := VirtualEnvironment.read(prefix)):
                named[os.path.realpath(prefix)] = found
                break
    return named
