"""Says what belongs to a project: its root, and the outside directories and files that it includes.

All entries are named from the root, with slashes. So those of another part begin with `..`, as in `../raw/a.gz`.
"""

import os
from pathlib import PurePath
from typing import NamedTuple

OtherParts = tuple[tuple[str, str], ...]
"""The name and the real path of each part outside the root. None lies in another one, or contains the root."""


class ProjectParts(NamedTuple):
    """The places that are sent, and in which changes come back. Paths are the submitter's."""

    root: str
    others: OtherParts = ()

    @property
    def paths(self) -> list[str]:
        return [self.root, *(path for _, path in self.others)]

    def split(self, name: str) -> tuple[str, str] | None:
        """Return the path of the part that has a name, and the name from there; None if no part has it."""
        if not is_outside(name):
            return self.root, name
        for part, path in self.others:
            if f"{name}/".startswith(f"{part}/"):
                return path, name[len(part) + 1 :]
        return None

    def has(self, name: str) -> bool:
        return self.split(name) is not None

    def locate(self, name: str) -> str:
        start, rest = self.split(name) or (self.root, name)
        return os.path.normpath(os.path.join(start, rest))

    def name_of(self, path: str) -> str | None:
        """Return the name of a normalized absolute path, without following links; None if it is in no part."""
        for part, start in (("", self.root), *self.others):
            if (rest := name_below(start, path)) is not None:
                return f"{part}/{rest}".strip("/")
        return None

    def find_name(self, path: str) -> str | None:
        """Like `name_of`, for any path. It follows the links that lead into a part, but not those inside it."""
        absolute = os.path.abspath(path)
        if (name := self.name_of(absolute)) is not None:
            return name
        pure = PurePath(absolute)
        for start in (*reversed(pure.parents), pure):
            real = os.path.realpath(start)
            if self.name_of(real) is not None:
                return self.name_of(str(real / pure.relative_to(start)))
        return None

    def contains(self, path: str) -> bool:
        """Return whether a path ends in a part when all its links are followed."""
        return self.name_of(os.path.realpath(path)) is not None

    def list_open_for_writing(self) -> list[str]:
        """Return the names of the files that this process has open for writing."""
        from zlb.drivers.system.whole_files import list_open_for_writing

        paths = (f"/{name}" for name in list_open_for_writing(""))
        return list(filter(None, map(self.name_of, paths)))


def is_outside(name: str) -> bool:
    """Return whether a name leaves the root."""
    return name.partition("/")[0] == ".."


def show_name(name: str, path: str | PurePath) -> str:
    """Return a relative name for a message, or its absolute `path` if the name climbs more than one level."""
    return os.path.normpath(path) if name.startswith("../../") else name


def name_below(root: str, path: str) -> str | None:
    """Return a normalized path from `root`, with slashes: empty for the root itself, and None if it is outside."""
    if not os.path.normcase(path + os.sep).startswith(os.path.normcase(root + os.sep)):
        return None
    return path[len(root) + 1 :].replace(os.sep, "/")


def name_from(root: str, path: str) -> str:
    """Like `name_below`, but a name may begin with `..`. Raise `ValueError` for another drive."""
    name = name_below(root, path)
    return os.path.relpath(path, root).replace(os.sep, "/") if name is None else name
