"""Decides which entries leave a machine's store of files.

What a run or a job has pinned always stays. The rest is a cache. It never takes more bytes or inodes than the disk
has free, so it shrinks as the disk's owner, or a running item, needs the room.

Inodes have their own bound: if each free one counted as a block, an empty ext4 would seem three quarters full.
"""

from collections.abc import Iterable
from typing import NamedTuple

from zlb.core import limits


class StoreUnit(NamedTuple):
    """Something that is evicted as a whole: an entry, the beginning of one, or an unpacked directory."""

    name: str
    size: int
    used_at: int
    pins: int = 0
    inodes: int = 1


def find_bound(cached: int, free: int, needed: int = 0) -> int:
    """Return how many bytes the cache may have, if `needed` more are about to be written to its disk."""
    room = max(0, cached + free - needed)
    return min(limits.CACHED_FILES_BYTES_MAX, room // 2)


def choose_evicted(
    now: int, units: Iterable[StoreUnit], free: int, needed: int = 0, spare_inodes: int | None = None
) -> list[StoreUnit]:
    """Return the units that have expired, and the least recently used ones beyond the bounds.

    `spare_inodes` are the free ones less those that are about to be used; None if the disk has no limit.
    """
    cached = [unit for unit in units if not unit.pins]
    cached.sort(key=lambda unit: unit.used_at, reverse=True)
    bound = find_bound(sum(unit.size for unit in cached), free, needed)
    inode_bound = sum(unit.inodes for unit in cached)
    if spare_inodes is not None:
        inode_bound = (inode_bound + spare_inodes) // 2
    evicted = []
    size = count = inodes = 0
    for unit in cached:
        if (
            unit.size > bound or unit.inodes > inode_bound
        ):  # it must not push out older ones, only to leave too
            evicted.append(unit)
            continue
        size += unit.size
        count += 1
        inodes += unit.inodes
        has_expired = now - unit.used_at > limits.CACHED_FILE_NS_MAX
        if has_expired or size > bound or inodes > inode_bound or count > limits.CACHED_FILES_MAX:
            evicted.append(unit)
    return evicted
