"""The trees of one project on a machine. They outlive workers and runs, so the next run only updates them.

    trees/PROJECT/       in the store, which evicts it as a whole
        lock             every worker holds it, shared
        size, *.files    see `store/tree_usage.py`
        pool/            see `placed_files.py`
        slot-N/          a portable copy, which one worker has locked
        lower-N/         the lower directory of overlays, which all workers with its snapshot have locked

Nothing here is flushed to the disk, so PROJECT depends on the machine's boot too.
"""

import itertools
import os
import time
from contextlib import suppress
from hashlib import sha256
from pathlib import Path
from typing import BinaryIO

from zlb.drivers.system.file_systems import identify_boot
from zlb.drivers.system.locks import lock_descriptor, lock_file, protect_from_cleaners, try_lock
from zlb.store.place import TREES
from zlb.store.tree_usage import Overhead, note_overhead
from zlb.store.versions import TICK_NS
from zlb.workspace.directory.file_tree import FileTree
from zlb.workspace.directory.placed_files import FilePlacer

RECORD = "record"


class ProjectTrees:
    """A worker's hold on the trees of the project `root`. The methods raise `OSError`."""

    def __init__(self, scratch: str, root: str) -> None:
        boot = os.fsencode(scratch)
        with suppress(ImportError):  # a worker outside Linux may lack psutil
            boot = identify_boot()
        name = sha256(boot + ascii(root).encode()).hexdigest()[:12]
        self.path = Path(scratch, TREES, name).resolve()
        self.pool = str(self.path / "pool")
        self._locks = [self._hold()]
        with suppress(OSError):  # NFS cannot lock a directory
            protect_from_cleaners(str(self.path))  # what a cleaner removes would count as deleted by an item

    def _hold(self) -> BinaryIO:
        while True:
            with suppress(FileNotFoundError):  # the store has just evicted it
                lock = open_lock(self.path)
                lock_descriptor(lock.fileno(), wait=True, shared=True)
                if os.path.samestat(os.fstat(lock.fileno()), os.stat(lock.name)):
                    return lock

    def claim_slot(self) -> Path:
        """Return a directory that no other worker has."""
        numbers = itertools.count()
        while True:
            folder = self.path / f"slot-{next(numbers)}"
            lock = open_lock(folder)
            if try_lock(lock.fileno()):
                self._locks.append(lock)
                return folder
            lock.close()

    def note_size(self, part: str, size: int) -> None:
        """Tell the store how large one of the directories is. That also counts as a use."""
        with lock_file(self.path / "size.lock"):
            (self.path / f"{part}.size").write_text(str(size))
            total = sum(int(path.read_text() or 0) for path in self.path.glob("*.size"))
            (self.path / "size").write_text(str(total))


def open_lock(folder: Path) -> BinaryIO:
    folder.mkdir(0o700, parents=True, exist_ok=True)
    return open(folder / "lock", "a+b", buffering=0)


def adopt_tree(tree: FileTree, folder: Path, placer: FilePlacer) -> None:
    """Take over what an earlier worker has left in a directory, as far as it is intact and still wanted."""
    tree.load(folder / RECORD, placer.is_intact_link)
    os.makedirs(tree.root, exist_ok=True)
    tree.clean(tree.survey())


def fill_and_record(tree: FileTree, folder: Path) -> None:
    """The old record goes first: a new file might get the inode of one that it lists."""
    (folder / RECORD).unlink(missing_ok=True)
    linked = set(tree.linked)
    overhead = Overhead.from_sizes([sent.entry.size for sent in tree.common.values()])
    with suppress(OSError):  # the disk is full, which `fill` remedies or reports
        note_overhead(folder.parent, folder.name, overhead)
    tree.fill()
    if tree.linked - linked:  # or an edit could leave the ctime that the placer has remembered
        time.sleep(TICK_NS / 1e9)
    tree.save(folder / RECORD)
