"""Chooses what a workflow's project must include for the files that its rules declare outside it."""

import os
from pathlib import PurePath
from typing import Any

from snakemake_interface_common.exceptions import WorkflowError

from zlb.workspace.outside_paths import choose_include, is_users_path


def choose_for_input(file: str, rule: Any) -> str:
    """Return a directory, or else the file. A part hides the peer's own directory, so it is never the system's."""
    path = os.path.abspath(file)
    if not is_users_path(path):
        return path
    for candidate in (_find_fixed_directory(path, rule.input), path, os.path.dirname(path)):
        if os.path.isdir(candidate) and choose_include(candidate):
            return candidate
    return path


def create_for_product(file: str, rule: Any, root: str) -> str:
    """Return a directory, which now exists. Raise `WorkflowError` or `OSError`."""
    path = os.path.abspath(file)
    links = (
        parent for parent in PurePath(path).parents if parent.is_relative_to(root) and os.path.islink(parent)
    )
    directory = str(next(links, "")) or _find_fixed_directory(path, rule.products())
    real = PurePath(os.path.realpath(os.path.dirname(path)))
    for candidate in (directory, os.path.dirname(path)):
        if candidate and real.is_relative_to(os.path.realpath(candidate)) and is_users_path(candidate):
            os.makedirs(candidate, exist_ok=True)
            if choose_include(candidate):
                return candidate
    raise WorkflowError(
        f"{path} cannot come back from a peer, because its directory cannot be part of a project: "
        "give it a directory of its own, or set `localrule: True`"
    )


def _find_fixed_directory(path: str, patterns: Any) -> str:
    """Return the directory before the wildcards of the path's pattern, if it has any. It serves all samples."""
    for pattern in patterns:
        if isinstance(pattern, str) and "{" in pattern:
            directory = os.path.abspath(os.path.dirname(pattern.partition("{")[0]))
            if PurePath(directory) in PurePath(path).parents:
                return directory
    return ""
