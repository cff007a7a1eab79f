"""Finds the other paths by which a project's parts are reached on this machine, as when `../raw` is a link."""

import os
from collections.abc import Iterable, Iterator
from pathlib import PurePath

from zlb.workspace.parts import ProjectParts, name_below


def trace_links(path: str, seen: set[str]) -> Iterator[str]:
    """Yield the real place of each link that an absolute path leads through, unless it was `seen`, and add it there."""
    pure = PurePath(path)
    for step in filter(os.path.islink, (*pure.parents, pure)):
        folder = os.path.realpath(step.parent)
        link = os.path.join(folder, step.name)
        if link not in seen:
            seen.add(link)
            yield link
            yield from trace_links(os.path.join(folder, os.readlink(link)), seen)


def list_spellings(parts: ProjectParts, links: Iterable[str]) -> dict[str, str]:
    """Return the paths of the parts, and those that lead into them through these outside links, with their names."""
    spellings = {parts.root: ""} | {path: name for name, path in parts.others}
    targets = {link: os.path.realpath(link) for link in sorted(links)}
    for _ in range(2):  # a link may itself lie behind one, as `~/bin` does if the home is a link
        for link, target in targets.items():
            if (name := parts.name_of(target)) is not None:
                spellings[link] = name
                continue
            for path, name in list(spellings.items()):
                if (rest := name_below(target, path)) and name_below(link, path) is None:
                    spellings[os.path.normpath(os.path.join(link, rest))] = name
    return spellings
