"""What an unpacked directory takes of its disk. Workers note that, because the store cannot afford to walk each tree.

size          the lengths of all files that are not links to entries. Its time is that of the last use.
PART.files    for each copy in the tree: its number of inodes, and the bytes that its blocks take beyond `size`
"""

import os
from collections.abc import Collection, Iterator
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

BLOCK_BYTES = 4096
"""Of most file systems. Those that report a larger block size, such as ZFS and NFS, do not allocate by it."""
FILES_SUFFIX = ".files"


class Overhead(NamedTuple):
    """What files take besides their contents."""

    inodes: int
    padding: int

    @classmethod
    def from_sizes(cls, sizes: Collection[int]) -> Overhead:
        """Each takes whole blocks, and at least one, which covers directories."""
        padding = sum(-size % BLOCK_BYTES if size else BLOCK_BYTES for size in sizes)
        return cls(len(sizes), padding)


def note_overhead(tree: Path, part: str, overhead: Overhead) -> None:
    """Raise `OSError`."""
    (tree / f"{part}{FILES_SUFFIX}").write_text(f"{overhead.inodes} {overhead.padding}")


def read_overhead(tree: Path) -> Overhead:
    """A tree without notes is walked. Raise `OSError`."""
    with suppress(ValueError):  # there is no note, or one is being written
        rows = [map(int, note.read_text().split()) for note in tree.glob(f"*{FILES_SUFFIX}")]
        inodes, padding = map(sum, zip(*rows, strict=True))
        return Overhead(inodes, padding)
    return Overhead.from_sizes(list(_list_sizes(tree)))


def _list_sizes(tree: Path) -> Iterator[int]:
    for parent, directories, files in os.walk(tree):
        for name in (*directories, *files):
            with suppress(OSError):  # a worker has removed it
                yield os.lstat(os.path.join(parent, name)).st_size
