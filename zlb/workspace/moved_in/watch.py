"""Notes the outside paths that an item names, before it can move them. Most items move none, so this must be cheap."""

import glob
import json
import os
import stat
import time
from collections.abc import Iterable
from contextlib import suppress
from enum import IntEnum
from functools import lru_cache
from itertools import islice
from typing import NamedTuple

from zlb.core.limits import COMPARED_ENTRIES_MAX
from zlb.workspace.moved_in import MOVES_NOTE

NOTED_DESTINATIONS_MAX = 8
"""In one line of the note. One that is missing there only causes a needless spare."""
CLOCK_TICK_NS = 20_000_000
"""The times of files may lag behind the clock by this much."""


class Naming(IntEnum):
    """How an item names a path."""

    OWN = 0
    """In its own values or arguments, as in `mv {} .`. No other item is expected to look for it."""
    COMMON = 1
    """In full, but other items may name it too."""
    POSSIBLE = 2
    """As in `/inbox/*`. If it vanishes, that may well be the work of another item."""
    SCRATCH = 3
    """Like `COMMON`, for a temporary file that has changed during the call. Its compiled code has probably made it."""


class MoveSignature(NamedTuple):
    """What a move preserves, even between file systems."""

    file_type: int
    size: int
    mtime_ns: int

    @classmethod
    def from_status(cls, status: os.stat_result) -> MoveSignature:
        if stat.S_ISDIR(status.st_mode):  # its size depends on the file system
            return cls(stat.S_IFDIR, 0, status.st_mtime_ns)
        return cls(stat.S_IFMT(status.st_mode), status.st_size, status.st_mtime_ns)


class WatchedPath(NamedTuple):
    """An outside entry, as it was before the item could move it."""

    path: str
    naming: Naming
    inode: int
    signature: MoveSignature


class MoveWatch:
    """The outside entries that the running item of one worker names.

    A worker may be killed at any time, so it also writes them to a note for its parent. Each line there is a JSON array
    of `tree`, `parents`, `began_ns`, the latest destinations, further entries, and `spare_tag`.
    """

    def __init__(self, work_path: str) -> None:
        self._note_path = os.path.join(work_path, MOVES_NOTE)
        self._note: int | None = None
        """Its descriptor, which stays open."""
        self.tree = ""
        """The directory in which the item's files end up. For an overlay, that is the upper one."""
        self.parents = 0
        """How many directories above `tree` are private too. Included paths lie there."""
        self.began_ns = 0
        self.paths: dict[str, WatchedPath] = {}
        self.destinations: list[str] = []
        """Outside paths to which the item may move a file instead, as in `mv {} /done/`."""
        self.is_seen_by_submitter = True
        """False if the paths may be this machine's own, so that the submitter could not remove a spare.
        `watch_for_moves` sets it for a command, and `PathObserver` for a Python call."""
        self.spare_tag = ""
        """See `ManifestRules`."""

    def begin(self, tree: str, parents: int, spare_tag: str = "") -> None:
        self.spare_tag = spare_tag
        self.tree = tree
        self.parents = parents
        self.began_ns = time.time_ns() - CLOCK_TICK_NS

    def add(self, path: str, naming: Naming) -> None:
        """Do nothing if it does not exist."""
        self._add_all(_describe([path], naming))

    def add_destination(self, path: str) -> None:
        if not _outlasts_item(path):
            path = os.path.realpath(path)
        self.destinations.append(path.rstrip("/"))

    def add_matches(self, pattern: str, naming: Naming) -> None:
        try:
            folder = os.stat(os.path.dirname(pattern))
        except OSError:  # the pattern covers several directories
            self._add_all(_describe_matches(pattern, naming))
        else:
            self._add_all(_recall_matches(pattern, naming, folder.st_ino, folder.st_ctime_ns))

    def _add_all(self, entries: list[WatchedPath]) -> None:
        new = [entry for entry in entries if entry.path not in self.paths]
        if not new:
            return
        self.paths.update((entry.path, entry) for entry in new)
        destinations = self.destinations[-NOTED_DESTINATIONS_MAX:]
        line = json.dumps([self.tree, self.parents, self.began_ns, destinations, new, self.spare_tag])
        with suppress(OSError):  # the disk is full, so no file can be moved here either
            if self._note is None:
                self._note = os.open(self._note_path, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o600)
            os.write(self._note, f"{line}\n".encode())

    def end(self) -> None:
        """The item's files are safe."""
        if self.paths and self._note is not None:
            os.ftruncate(self._note, 0)
        self.paths = {}
        self.destinations = []
        self.is_seen_by_submitter = True

    def read_note(self) -> None:
        """Take over from a worker that has died. Raise `OSError`."""
        with open(self._note_path, "rb") as note, suppress(ValueError):  # its last line is torn
            for line in note:
                self.tree, self.parents, self.began_ns, destinations, entries, *rest = json.loads(line)
                self.spare_tag = rest[0] if rest else ""  # an older note has none
                self.destinations += destinations
                for path, naming, inode, signature in entries:
                    self.paths[path] = WatchedPath(path, Naming(naming), inode, MoveSignature(*signature))


def _outlasts_item(path: str) -> bool:
    """In a portable copy, `../inbox` is a link only while the item runs. Resolving every path would be slow."""
    return os.path.isabs(path) and os.pardir not in path


def resolve_parent(path: str | os.PathLike[str]) -> str:
    """Return the one name of a directory entry, which may itself be a link."""
    folder, name = os.path.split(path)
    return os.path.join(os.path.realpath(folder), name)


def _describe(paths: Iterable[str], naming: Naming) -> list[WatchedPath]:
    entries = []
    for given in paths:
        path = given.rstrip("/")
        if not _outlasts_item(path):
            path = resolve_parent(path)
        with suppress(OSError):  # what cannot be reached cannot be moved
            status = os.lstat(path)
            entries.append(WatchedPath(path, naming, status.st_ino, MoveSignature.from_status(status)))
    return entries


def _describe_matches(pattern: str, naming: Naming) -> list[WatchedPath]:
    return _describe(islice(glob.iglob(pattern), COMPARED_ENTRIES_MAX), naming)


@lru_cache(16)
def _recall_matches(pattern: str, naming: Naming, *folder_version: int) -> list[WatchedPath]:
    """Often all items have the same pattern. `folder_version` only renews the cache."""
    return _describe_matches(pattern, naming)
