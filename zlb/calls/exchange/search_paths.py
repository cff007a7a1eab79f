"""The entries of `PATH` and `PYTHONPATH` that lead into a project. They follow it, unlike the other entries."""

import os
from collections.abc import Callable, Mapping, Sequence

from zlb.workspace.places import ENVIRONMENT_MARKS
from zlb.workspace.project_paths import is_within


def list_search_paths(*parts: str) -> dict[str, tuple[list[str], list[str]]]:
    """In the submitter: return for each variable the entries before the system's directories, and those after them."""
    found: dict[str, tuple[list[str], list[str]]] = {}
    for name in filter(os.environ.get, ("PATH", "PYTHONPATH")):
        is_late = False
        for entry in os.environ[name].split(os.pathsep):
            is_late |= entry in ("/usr/bin", "/bin")
            real = os.path.realpath(entry)
            is_sent = any(is_within(real, part) for part in parts)
            if is_sent and not _is_environment(os.path.dirname(real)):
                before, after = found.setdefault(name, ([], []))
                (after if is_late else before).append(real if os.path.isabs(entry) else entry or os.curdir)
    return found


def explain_outside_modules(sent: Sequence[str]) -> list[str]:
    """In the submitter: name the entries of `PYTHONPATH` that lie in none of the directories that are `sent`."""
    staying = []
    for entry in filter(os.path.exists, os.environ.get("PYTHONPATH", "").split(os.pathsep)):
        real = os.path.realpath(entry)
        if not any(is_within(real, folder) for folder in sent):
            staying.append(f"the modules that PYTHONPATH adds (include {real} in the project)")
    return staying


def _is_environment(folder: str) -> bool:
    return any(os.path.exists(os.path.join(folder, mark)) for mark in ENVIRONMENT_MARKS)


def add_search_paths(paths: Mapping[str, Sequence[Sequence[str]]], to_copy: Callable[[str], str]) -> None:
    """In a worker on another machine: put them around that machine's entries."""
    for name, (before, after) in paths.items():
        present = filter(None, os.environ.get(name, "").split(os.pathsep))
        entries = *map(to_copy, before), *present, *map(to_copy, after)
        os.environ[name] = os.pathsep.join(dict.fromkeys(entries))
