"""Lets a path such as `../raw` lead out of a portable copy, whose parents are private directories."""

import os
from contextlib import ExitStack, suppress

from zlb.commands.requirements import RequiredPath
from zlb.workspace.directory.running_call import running
from zlb.workspace.file_patterns import PARENTS_MAX

_UNREACHABLE = "cannot be reached from the project's copy"


def find_original_directory(path: str) -> str:
    """Return the submitter's working directory if a path leaves a portable copy by `..`; otherwise nothing."""
    project = running.project
    if project is None or os.path.isabs(path) or project.copy == os.path.realpath(project.root):
        return ""
    if os.path.relpath(path, project.copy).split(os.sep)[0] != os.pardir:
        return ""
    return os.path.normpath(os.path.join(project.root, os.path.relpath(os.curdir, project.copy)))


def locate(path: str, start: str) -> str:
    """This machine need not have the project's own directory, so the `..` are resolved as text."""
    if not (start and path):
        return path
    return os.path.normpath(os.path.join(start, path)) + "/" * path.endswith("/")


def link_outside(required: RequiredPath, typed: str, start: str, links: ExitStack) -> str:
    """Put links among the private parents for as long as `links` is open. Return why that fails, or nothing.

    `typed` is the path as the command has it, and `start` its `find_original_directory`.
    """
    project = running.project
    assert project is not None
    climbed = os.path.relpath(typed, project.copy).split(os.sep).count(os.pardir)
    if climbed > min(PARENTS_MAX, project.root.count("/")):
        return _UNREACHABLE
    target = os.path.normpath(os.path.join(typed, required.output))
    folder = target
    name = ""
    while not _is_private_directory(folder):
        folder, name = os.path.split(folder)
    is_link_itself = os.path.join(folder, name) == target and not typed.endswith("/")
    would_see_link = is_link_itself and not required.is_followed
    if required.pattern and (not name or would_see_link):
        return _UNREACHABLE
    if not name:  # what the command creates there is reported as a change outside the project
        return ""
    original = locate(folder, start)
    try:
        # Programs look for an index beside a file, and a pattern has further matches.
        for entry in {name, *os.listdir(original)} - set(os.listdir(folder)):
            link = os.path.abspath(os.path.join(folder, entry))
            os.symlink(os.path.join(original, entry), link)
            links.callback(_remove_link, link)
    except OSError as error:
        return f"{_UNREACHABLE} ({error.strerror})"
    return ""


def _is_private_directory(path: str) -> bool:
    return os.path.isdir(path) and os.path.realpath(path) == os.path.abspath(path)


def _remove_link(path: str) -> None:
    with suppress(OSError):  # the command has replaced or removed it
        os.readlink(path)
        os.unlink(path)
