"""Gives the files of `--send`, `files=` and `zlb.File` their places in a project's copy."""

import os
import posixpath
from collections.abc import Iterable, Mapping

from zlb.workspace.manifest import FileEntry
from zlb.workspace.parts import ProjectParts
from zlb.workspace.project.scan import ProjectScan


def place_added(scan: ProjectScan, workdir: str, name: str, path: str) -> str:
    """Return the name from the root for a common file, which has `name` in a call without a project.

    The project's links stay links if they lead to another place in it. Others make way for the file.
    """
    inside = scan.parts.find_name(path)
    if inside is None:
        return posixpath.normpath(posixpath.join(workdir, name))
    link = inside
    while link and link not in scan.links:
        link = posixpath.dirname(link)
    target = scan.parts.name_of(os.path.realpath(path)) if link else None
    return inside if target is None else target


def move_into_project(
    entries: Iterable[FileEntry], outside: Mapping[str, str], parts: ProjectParts, directory: str
) -> list[FileEntry]:
    """Return a call's rows with names from the root; none if they are right as they are.

    A `File` that is not below the working `directory` is pickled as a path in a folder of `OUTSIDE`. If it belongs to
    the project, it goes to its own place instead, and that folder becomes a link. `outside` has the paths of such
    files by name.
    """
    homes = {}
    for name, path in outside.items():
        if (home := parts.find_name(path)) is not None:
            if home:
                homes[posixpath.dirname(name)] = posixpath.dirname(home)
            else:
                homes[name] = ""
    if not homes:
        return []
    workdir = parts.find_name(directory) or ""
    moved = {}
    for entry in entries:
        name = posixpath.join(workdir, entry.name)
        if entry.name in homes:
            target = posixpath.normpath("../" * name.count("/") + homes[entry.name])
            moved[name] = FileEntry(name, link=target)
            continue
        for folder, home in homes.items():
            if entry.name.startswith(f"{folder}/"):
                name = posixpath.join(home, entry.name.removeprefix(f"{folder}/"))
        moved[name] = entry._replace(name=name)
    return list(moved.values())
