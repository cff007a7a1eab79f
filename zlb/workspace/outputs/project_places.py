"""Finds where in the user's project the changes of one item belong, and which of them must not arrive."""

import os
import stat
import unicodedata
from collections.abc import Collection, Iterable, Iterator
from pathlib import Path
from typing import NamedTuple

from zlb.drivers.file_names import check_name, encode_name
from zlb.drivers.system.fresh_status import fresh_lstat
from zlb.drivers.system.raw_files import file_type
from zlb.workspace.draft_names import remove_abandoned
from zlb.workspace.parts import ProjectParts
from zlb.workspace.places import ENVIRONMENT_MARKS, VERSION_CONTROL


class Folder(NamedTuple):
    """A directory of the item's copy, on this machine."""

    path: Path
    nearest: Path
    """`path` if that is a directory now, and otherwise the nearest one above it."""


class ProjectPlaces:
    """The project before a delivery. The item has `created` and `deleted` these names."""

    def __init__(self, parts: ProjectParts, created: Collection[str], deleted: Collection[str]) -> None:
        self._parts = parts
        root = Path(parts.root)
        self._created = created
        self._deleted = deleted
        self._respelt = set(map(fold_name, deleted))
        self._folders = {"": Folder(root, root)}
        self._is_protected = {"": False}
        for name, _ in parts.others:
            parent = name.rpartition("/")[0]
            self._is_protected[parent] = not VERSION_CONTROL.isdisjoint(parent.split("/"))
        remove_abandoned(root)

    def is_protected(self, name: str) -> bool:
        """Return whether a name is in version control or a virtual environment, here or in the item's copy.

        An item starts without these, so what it writes there would not fit what the user has.
        """
        if name not in self._is_protected:
            parent, _, last = name.rpartition("/")
            self._is_protected[name] = (
                self.is_protected(parent) or last.casefold() in VERSION_CONTROL or self._is_environment(name)
            )
        return self._is_protected[name]

    def _is_environment(self, name: str) -> bool:
        marks = (f"{name}/{mark}" for mark in ENVIRONMENT_MARKS)
        return any(mark in self._created or os.path.lexists(self._parts.locate(mark)) for mark in marks)

    def find_folder(self, name: str) -> Folder:
        """Follow the links that the item has not seen, such as ignored ones. Raise `ValueError` or `OSError`."""
        if name not in self._folders:
            self._folders[name] = self._resolve(name)
        return self._folders[name]

    def find_parent(self, name: str) -> Folder:
        """Like `find_folder`, for the directory that has a name. That of a part is never created."""
        if name not in dict(self._parts.others):
            return self.find_folder(name.rpartition("/")[0])
        parent = Path(self._parts.locate(name)).parent
        if not parent.is_dir():
            raise OSError(f"its files belong in {parent}, so create that directory again")
        return Folder(parent, parent)

    def _resolve(self, name: str) -> Folder:
        parent = self.find_parent(name)
        path = parent.path / name.rpartition("/")[2]
        if parent.path != parent.nearest:
            return Folder(path, parent.nearest)
        if find_type(path) == stat.S_IFLNK and name not in self._deleted:
            path = Path(os.path.realpath(path))
            if (target := self._parts.name_of(str(path))) is None:
                raise ValueError(f"the link {name!r} leads outside the project, where items cannot write")
            if self.is_protected(target):
                raise ValueError(f"the link {name!r} leads into version control or a virtual environment")
        # Where case is ignored, a renamed directory answers to its new name, but is about to be deleted.
        if find_type(path) != stat.S_IFDIR or fold_name(name) in self._respelt:
            return Folder(path, parent.nearest)
        remove_abandoned(path)  # an earlier try may have found fewer directories
        return Folder(path, path)


def check_names(names: Iterable[str], parts: ProjectParts) -> None:
    """Raise `OSError` unless all lie in the parts, which are the submitter's own list."""
    steps = set()
    for name in set(names).difference(dict(parts.others)):
        _, rest = parts.split(name) or ("", name)  # then its `..` is refused
        steps.update(rest.split("/"))
    for step in steps:
        check_name(encode_name(step))


def fold_name(name: str) -> str:
    """Return what is equal for the names that some file systems take for one."""
    return unicodedata.normalize("NFC", name.casefold())


def list_lineage(name: str) -> Iterator[str]:
    """Yield a name, and then those of the directories above it."""
    while name:
        yield name
        name = name.rpartition("/")[0]


def find_type(path: Path) -> int:
    """Return the `file_type` of an entry; 0 if there is none."""
    try:
        return file_type(fresh_lstat(path))
    except FileNotFoundError, NotADirectoryError:
        return 0


def find_own_type(parts: ProjectParts, name: str) -> int:
    """Like `find_type`, but an entry that is reached through a link is another one, and does not count."""
    _, *parents = filter(parts.has, list_lineage(name))
    if any(find_type(Path(parts.locate(parent))) != stat.S_IFDIR for parent in reversed(parents)):
        return 0
    return find_type(Path(parts.locate(name)))
