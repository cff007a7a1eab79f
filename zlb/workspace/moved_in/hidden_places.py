"""Finds places for a spare that are on its file's mount, but not among the user's data, like a desktop's trash.

Only directories that exist already are used: a `.zlb-spares` that the user has made in a parent, and `~/.local/share`
for a file from the submitter's home. Any directory that zlb chose by itself could be one that a program lists.
All paths here are real ones.
"""

import os
import stat
import sys
from contextlib import suppress
from typing import NamedTuple

from zlb.drivers.system.file_systems import is_mount_point
from zlb.drivers.system.owners import have_same_owner, is_own
from zlb.workspace.project_paths import is_within

PLACE_NAME = ".zlb-spares"
IN_HOME = os.path.join(".local", "share")


class HiddenPlaces(NamedTuple):
    """In a worker: where a submitter's hints look. The last two fields are the result of its `describe_home`."""

    project_paths: list[str]
    """What is written there goes with the item's private copy."""
    home: str
    inode: int

    def list_for(self, folder: str) -> list[str]:
        """Return the places for a file from this directory, the best first. Each still needs `check_place`."""
        places = _list_made(folder)
        if self._is_in_shared_home(folder):
            places.append(os.path.join(self.home, IN_HOME))
        mount = list_parents_on_mount(folder)[-1]
        on_mount = [place for place in places if list_parents_on_mount(place)[-1] == mount]
        return [place for place in on_mount if not any(is_within(place, top) for top in self.project_paths)]

    def _is_in_shared_home(self, folder: str) -> bool:
        """This machine may have a home of its own at that path, in which the submitter would find nothing."""
        return bool(self.inode) and is_within(folder, self.home) and _read_inode(self.home) == self.inode


def describe_home() -> tuple[str, int]:
    """In the submitter: return its home, and the inode number of the place there, or 0 without one."""
    home = os.path.realpath(os.path.expanduser("~"))
    return home, _read_inode(home)


def _read_inode(home: str) -> int:
    place = os.path.join(home, IN_HOME)
    with suppress(OSError):  # it does not exist
        if sys.platform != "win32" and os.path.realpath(place) == place:
            return os.stat(place).st_ino
    return 0


def check_place(place: str, folder: str) -> None:
    """Raise `OSError` if a stranger could remove the spare of a file from `folder`. Anybody can write to /tmp."""
    mode = os.lstat(place).st_mode
    if not stat.S_ISDIR(mode):
        raise OSError("it is a link or a file")
    if mode & (stat.S_IWGRP | stat.S_IWOTH) and not mode & stat.S_ISVTX:
        raise OSError("other accounts could remove spares from it, which chmod +t prevents")
    if not (is_own(place) or have_same_owner(place, folder)):
        raise OSError("it belongs to another account")


def list_searched(folder: str) -> list[str]:
    """In the submitter: return all places that a worker may have chosen, whatever its account and its mounts are."""
    home, inode = describe_home()
    places = _list_made(folder)
    if inode and is_within(folder, home):
        places.append(os.path.join(home, IN_HOME))
    return places


def _list_made(folder: str) -> list[str]:
    places = (os.path.join(parent, PLACE_NAME) for parent in _list_parents(folder))
    return list(filter(os.path.lexists, places))


def list_parents_on_mount(folder: str) -> list[str]:
    """Return a directory and its parents, up to its mount point."""
    parents = []
    for parent in _list_parents(folder):
        parents.append(parent)
        if is_mount_point(parent):
            break
    return parents


def _list_parents(folder: str) -> list[str]:
    parents = [folder]
    while os.path.dirname(parents[-1]) != parents[-1]:
        parents.append(os.path.dirname(parents[-1]))
    return parents
