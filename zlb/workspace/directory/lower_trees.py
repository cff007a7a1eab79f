"""Finds or makes the machine's one copy of a snapshot, which the overlays of all workers lie on.

It must not change while an item runs, so a worker holds a shared lock for that time only. A new snapshot updates a tree
on which no item is running, and needs another one only if all are in use. The lock file says which snapshot a tree has.

No item writes to it, so if one of its directories has changed, a cleaner was there. That test is exact, but in a large
tree it is too slow for short items, which then rely on the sentinel: a file that a cleaner removes first
(`sentinels.py`).
"""

import itertools
import marshal
import os
import time
from collections.abc import Sequence
from contextlib import suppress
from hashlib import sha256
from pathlib import Path
from typing import BinaryIO

from zlb.drivers.system.locks import lock_descriptor, lock_file, try_lock, unlock_descriptor
from zlb.drivers.system.raw_files import pread
from zlb.drivers.system.whole_files import remove_entry
from zlb.workspace.directory.file_tree import SCANNED_MAX, WATCHED_S_PER_ENTRY, FileTree
from zlb.workspace.directory.leftovers import TREE
from zlb.workspace.directory.placed_files import FilePlacer
from zlb.workspace.directory.project_trees import (
    RECORD,
    ProjectTrees,
    adopt_tree,
    fill_and_record,
    open_lock,
)
from zlb.workspace.directory.sent_entries import Entries
from zlb.workspace.directory.sentinels import Sentinel, find_oldest

STAMP_BYTES = 48
"""The digest of a snapshot, and random bytes that differ with each update."""


class LowerTree:
    """One worker's hold on a tree with `entries`. `scratch` is the run's directory. The methods raise `OSError`."""

    def __init__(
        self, trees: ProjectTrees, entries: Entries, placer: FilePlacer, scratch: str, nesting: Sequence[str]
    ) -> None:
        self._nesting = nesting
        """The directories between `path` and the root of the entries."""
        self._trees = trees
        self._entries = entries
        self._placer = placer
        self._scratch = scratch
        rows = [
            (name, sent.key, sent.entry.mode, sent.entry.mtime_ns) for name, sent in sorted(entries.items())
        ]
        self._digest = sha256(marshal.dumps(rows, 2)).digest()  # later versions note shared objects
        self._lock: BinaryIO | None = None
        self._stamp = b""
        self.path = ""
        levels = ["../" * count for count in range(len(nesting) + 1)]
        self._folders = [*levels, *sorted(name for name, sent in entries.items() if sent.entry.is_directory)]
        self._sentinel: Sentinel | None = None
        self._signature = b""
        """Of the directories, when the tree was known to be intact."""
        self._compare_at = 0.0

    def resume(self) -> bool:
        """Lock the tree of the last item again. Return False if it has changed meanwhile."""
        lock = self._lock
        return lock is not None and try_lock(lock.fileno(), shared=True) and _read_stamp(lock) == self._stamp

    def pause(self) -> None:
        if self._lock is not None:
            unlock_descriptor(self._lock.fileno())

    def close(self) -> None:
        if self._lock is not None:
            self.pause()  # a fork of this process may have the file open too
            self._lock.close()
            self._lock = None

    def acquire(self) -> None:
        """Set `path` to a locked tree. Workers take turns, so only the first one makes it."""
        self.close()
        with lock_file(self._trees.path / "lower.lock"):
            folder = (
                next(filter(self._suits, self._trees.path.glob("lower-*[0-9]")), None) or self._update_one()
            )
            self._lock = open_lock(folder)
            lock_descriptor(self._lock.fileno(), wait=True, shared=True)
            self._stamp = _read_stamp(self._lock)
            self._locate_proof(self._stamp).write_bytes(self._signature)
        self.path = str(folder / TREE)

    def was_cleaned(self) -> bool:
        """Return whether files are missing from the tree that this worker has locked."""
        if self._lock is None or self._sentinel is None:
            return False
        if self._sentinel.is_gone():
            return True
        if len(self._folders) > SCANNED_MAX and time.monotonic() < self._compare_at:
            return False
        self._compare_at = time.monotonic() + WATCHED_S_PER_ENTRY * len(self._folders)
        return self._sign_folders(self.path) != self._signature

    def _sign_folders(self, top: str | Path) -> bytes:
        """Return nothing if one is missing."""
        root = os.path.join(top, *self._nesting)
        try:
            times = [os.lstat(f"{root}/{name}").st_mtime_ns for name in self._folders]
        except FileNotFoundError, NotADirectoryError:
            return b""
        return sha256(marshal.dumps(times, 2)).digest()

    def _locate_proof(self, stamp: bytes) -> Path:
        """Return the file which says that a worker of this run has found that tree intact, and with which signature."""
        return Path(self._scratch, f"lower-{stamp.hex()}")

    def _suits(self, folder: Path) -> bool:
        with open_lock(folder) as lock:
            stamp = _read_stamp(lock)
        if not stamp.startswith(self._digest) or not (folder / TREE).is_dir():
            return False
        self._sentinel = Sentinel(folder / TREE)
        if not self._sentinel.adopt():
            return False
        self._signature = self._sign_folders(folder / TREE)
        with suppress(FileNotFoundError):
            return self._locate_proof(stamp).read_bytes() == self._signature
        tree = self._open_tree(folder)  # a cleaner of old files may have been here since the last run
        tree.load(folder / RECORD, self._placer.is_intact_link)
        survey = tree.survey()
        return not survey.changed and len(survey.seen) == len(self._entries)

    def _update_one(self) -> Path:
        numbers = itertools.count()
        while True:
            folder = self._trees.path / f"lower-{next(numbers)}"
            with open_lock(folder) as lock:
                if try_lock(lock.fileno()):
                    lock.truncate(0)
                    self._sentinel = Sentinel(folder / TREE)
                    if not self._sentinel.adopt():
                        remove_entry(str(folder / TREE))  # its files would be older than a new sentinel
                        self._sentinel.plant()
                    self._sentinel.set_age(find_oldest(self._entries.values()))
                    tree = self._open_tree(folder)
                    adopt_tree(tree, folder, self._placer)
                    fill_and_record(tree, folder)
                    self._signature = self._sign_folders(folder / TREE)
                    self._trees.note_size(folder.name, tree.size)
                    lock.write(self._digest + os.urandom(STAMP_BYTES - len(self._digest)))
                    return folder

    def _open_tree(self, folder: Path) -> FileTree:
        tree = FileTree(os.path.join(folder, TREE, *self._nesting), self._placer.place, len(self._nesting))
        tree.set_common(self._entries)
        return tree


def _read_stamp(lock: BinaryIO) -> bytes:
    return pread(lock.fileno(), STAMP_BYTES, 0)
