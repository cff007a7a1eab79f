"""Says which entries of a sent directory volunteers do not get: those that a project would leave out."""

import os
from collections.abc import Iterable, Iterator
from pathlib import Path

from zlb.workspace.places import ENVIRONMENT_MARKS, IGNORE_FILE, VERSION_CONTROL
from zlb.workspace.project.ignore_files import IgnoreFile


def list_withheld(top: str, entries: Iterable[tuple[str, bool]]) -> set[str]:
    """Return the paths to leave out, with all below them. Raise `InputError` for an invalid ignore file.

    `entries` are the absolute paths below `top`, parents first, each with whether it is a directory. The ignore files
    above `top` count too.
    """
    rules = {top: [rule for folder in (Path(top), *Path(top).parents) for rule in _read_rules(str(folder))]}
    withheld = set()
    for path, is_directory in entries:
        inherited = rules.get(os.path.dirname(path))
        if inherited is None or _is_left_out(path, is_directory, inherited):
            withheld.add(path)
        elif is_directory:
            rules[path] = [*_read_rules(path), *inherited]
    return withheld


def _read_rules(folder: str) -> Iterator[IgnoreFile]:
    path = os.path.join(folder, IGNORE_FILE)
    if os.path.isfile(path):
        yield IgnoreFile(path, _with_slashes(os.path.join(folder, "")))


def _is_left_out(path: str, is_directory: bool, rules: list[IgnoreFile]) -> bool:
    """`rules` begins with the nearest file, which overrides the others."""
    if os.path.basename(path) in VERSION_CONTROL:
        return True
    if is_directory and any(os.path.exists(os.path.join(path, mark)) for mark in ENVIRONMENT_MARKS):
        return True
    verdicts = (file.judge(_with_slashes(path), is_directory) for file in rules)
    return next((verdict for verdict in verdicts if verdict is not None), False)


def _with_slashes(path: str) -> str:
    return path.replace(os.sep, "/")
