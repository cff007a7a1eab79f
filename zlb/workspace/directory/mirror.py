"""The layout of a copy that has several parts: each lies at the submitter's own path, below a private top.

    TOP/HOME/study          the root
    TOP/HOME/raw            `../raw`, and `~/raw` if the items' home is `TOP/HOME`
    TOP/HOME/.ssh           a link to the machine's own `~/.ssh`
    TOP/data/out            `/data/out`

So relative paths and links work as they do at home, and an absolute path only needs a prefix. A portable copy is this
tree. An overlay is mounted at TOP, and its parts are then mounted at the submitter's paths too.
"""

import os
import posixpath
from collections.abc import Iterable
from contextlib import suppress
from pathlib import PurePosixPath, PureWindowsPath

from zlb.workspace.file_patterns import PARENTS_MAX
from zlb.workspace.manifest import ManifestRules
from zlb.workspace.parts import ProjectParts

PADDING = ".zlb"


class Mirror:
    """The mapping between names from the root and *places*, which are absolute POSIX paths below the top."""

    def __init__(self, rules: ManifestRules) -> None:
        self._parts = ProjectParts(rules.root, rules.parts)
        self._root = to_place(rules.root)
        self._spelt = [to_place(path) for path, _ in rules.spellings]
        self.home = self.locate(rules.home_name) if rules.home else None
        steps = self._root.parts[1:]
        self.nesting = (PADDING,) * (PARENTS_MAX - len(steps)) + steps
        """The directories from a tree's own down to the root, which has at least as many parents as in any copy."""

    def locate(self, name: str) -> PurePosixPath:
        return PurePosixPath(posixpath.normpath(self._root / name))

    def name_of(self, place: PurePosixPath) -> str:
        return "" if place == self._root else posixpath.relpath(place, self._root)

    def to_path(self, copy: str, place: PurePosixPath) -> str:
        """Return the path of a place in the tree whose root is at `copy`."""
        return os.path.normpath(os.path.join(copy, self.name_of(place)))

    def leads_to_part(self, place: PurePosixPath) -> bool:
        """Return whether a place lies in a part or above one, by any spelling."""
        return any(place.is_relative_to(spelt) or spelt.is_relative_to(place) for spelt in self._spelt)

    def link_home(self, own_home: str, names: Iterable[str]) -> dict[str, str]:
        """Return the links that complete the home with this machine's entries, around those that were sent."""
        assert self.home is not None
        outside = (name for name in names if not self._parts.has(name))
        sent = set(map(self.locate, ("", *dict(self._parts.others), *outside)))
        folders = {parent for place in sent for parent in place.parents if parent.is_relative_to(self.home)}
        taken = sent | folders
        links = {}
        for folder in folders:
            own = os.path.join(own_home, *folder.relative_to(self.home).parts)
            with suppress(FileNotFoundError, NotADirectoryError, PermissionError):
                for child in os.listdir(own):
                    if folder / child not in taken:
                        links[self.name_of(folder / child)] = os.path.join(own, child)
        return links

    def is_hidden_in_home(self, name: str) -> bool:
        """Return whether a name in no part is like `~/.cache/a`."""
        if self.home is None or self._parts.has(name):
            return False
        return str(self.locate(name)).startswith(f"{self.home}/.")


def to_place(path: str) -> PurePosixPath:
    """Take an absolute path of the submitter, whose parts are all on one drive."""
    if path.startswith("/"):
        return PurePosixPath(path)
    return PurePosixPath("/", *PureWindowsPath(path).parts[1:])
