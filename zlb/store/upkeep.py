"""Measures a store, and evicts from it. Each function lists the whole store, so none belongs on a reactor's thread.

They need no lock: whoever pins an entry while it is being evicted keeps the data through its own link.
"""

import os
import shutil
import sys
import time
from collections.abc import Iterable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from zlb.core import limits
from zlb.drivers.system.file_systems import count_free_inodes
from zlb.drivers.system.locks import claim_file
from zlb.protocols.store.eviction import StoreUnit, choose_evicted, find_bound
from zlb.store.entry_states import read_state
from zlb.store.place import (
    SPACE_PREFIX,
    TREES,
    find_existing,
    find_store,
    is_foreign,
    lacks_inodes,
    list_former_stores,
    list_stores,
)
from zlb.store.scratch import remove_abandoned_pins
from zlb.store.tree_usage import BLOCK_BYTES, read_overhead

TRIMMED_FILE = "trimmed"
"""Its time is that of the last `trim_if_due`."""
TRIM_INTERVAL_S = 60
EVICTED_SUFFIX = ".evicted"


class StoreUsage(NamedTuple):
    """What a store takes of its disk, and what is free there: in bytes of whole blocks, and in inodes."""

    cached: int = 0
    pinned: int = 0
    free: int = 0
    cached_inodes: int = 0
    pinned_inodes: int = 0
    free_inodes: int | None = None
    """None if the disk has no limit."""

    @property
    def bound(self) -> int:
        """What `cached` may grow to."""
        return find_bound(self.cached, self.free)


def measure(store: str = "") -> StoreUsage:
    """Without a `store`, measure this machine's together with its former ones, which share its bounds."""
    return _add_up(store, _list_units(list_spaces(store)))


def trim(needed: int = 0, needed_inodes: int = 0, store: str = "") -> StoreUsage:
    """Evict what is beyond the bounds, given the bytes and inodes that are about to be used. Return what is left."""
    for former in [] if store else list_former_stores():  # no new process looks there
        remove_abandoned_pins(former)
    while True:  # again, because a directory may have held the last pins of entries
        units = _list_units(list_spaces(store))
        usage = _add_up(store, units)
        spare_inodes = usage.free_inodes
        if spare_inodes is not None:
            spare_inodes -= needed_inodes + limits.FREE_INODES_MIN
        if not _evict(choose_evicted(time.time_ns(), units, usage.free, needed, spare_inodes)):
            return usage


def make_room(size: int, inodes: int = 1, store: str = "") -> None:
    """Called before files are written. It lists the store only if the disk lacks the room."""
    if measure_free(store) < size or lacks_inodes(_find_disk(store), inodes):
        trim(size, inodes, store)


def is_crowded(usage: StoreUsage) -> bool:
    """Return whether the cache, as it was measured, takes more than its disk has free now."""
    if not usage.cached_inodes:
        return False
    return usage.cached > measure_free() or lacks_inodes(_find_disk(), usage.cached_inodes)


def trim_if_due() -> None:
    """For programs, which may start many times a minute on a machine where no peer trims the store."""
    marker = Path(find_store(), TRIMMED_FILE)
    with suppress(FileNotFoundError):
        if abs(time.time() - marker.stat().st_mtime) < TRIM_INTERVAL_S:
            return
    trim()
    with suppress(OSError):  # there is no store, or no room
        marker.touch(0o600)


def clear(spaces: Iterable[str]) -> None:
    """Evict all that is not pinned."""
    spaces = list(spaces)
    while _evict(unit for unit in _list_units(spaces) if not unit.pins):
        pass


def erase(spaces: Iterable[str]) -> None:
    """Evict pinned entries too. Their data goes with their last holder."""
    _evict(_list_units(spaces))


def list_spaces(store: str = "") -> list[str]:
    stores = [store] if store else list_stores()
    entries = (entry for store in stores if not is_foreign(store) for entry in _scan(store))
    return [entry.path for entry in entries if entry.name.startswith(SPACE_PREFIX)]


def measure_free(store: str = "") -> int:
    return shutil.disk_usage(_find_disk(store)).free


def measure_usable() -> int:
    """Return the bytes that new files can take, which is none without inodes."""
    return 0 if lacks_inodes(_find_disk()) else measure_free()


def _find_disk(store: str = "") -> str:
    return find_existing(store or find_store())


def remove_directory(path: str) -> None:
    """Unpacked directories may be read-only."""
    for parent, directories, _ in os.walk(path):
        for name in directories:
            if not os.path.islink(inner := os.path.join(parent, name)):
                with suppress(OSError):  # another process was faster
                    os.chmod(inner, 0o700)
    shutil.rmtree(path, ignore_errors=True)


def _add_up(store: str, units: list[StoreUnit]) -> StoreUsage:
    cached = [unit for unit in units if not unit.pins]
    pinned = [unit for unit in units if unit.pins]
    return StoreUsage(
        cached=sum(unit.size for unit in cached),
        pinned=sum(unit.size for unit in pinned),
        free=measure_free(store),
        cached_inodes=sum(unit.inodes for unit in cached),
        pinned_inodes=sum(unit.inodes for unit in pinned),
        free_inodes=count_free_inodes(_find_disk(store)),
    )


def _list_units(spaces: Iterable[str]) -> list[StoreUnit]:
    units = []
    for space in spaces:
        for entry in _scan(space):
            if entry.name != TREES:
                with suppress(FileNotFoundError):
                    units.append(_describe_file(entry.path))
        for entry in _scan(os.path.join(space, TREES)):
            with suppress(OSError):  # it has just been evicted
                units.append(_describe_tree(Path(entry.path)))
    return units


def _scan(directory: str) -> Iterator[os.DirEntry[str]]:
    with suppress(FileNotFoundError, NotADirectoryError), os.scandir(directory) as entries:
        yield from entries


def _describe_file(path: str) -> StoreUnit:
    """Each pin that begins or ends sets the ctime."""
    status = os.lstat(path)
    used_at = status.st_atime_ns if sys.platform == "win32" else status.st_ctime_ns
    size = status.st_size + -status.st_size % BLOCK_BYTES
    return StoreUnit(path, size, used_at, int(read_state(status).is_held))


def _describe_tree(tree: Path) -> StoreUnit:
    if tree.name.endswith(EVICTED_SUFFIX):  # its remover may have been killed
        return StoreUnit(str(tree), 0, 0)
    try:
        size = int((tree / "size").read_bytes())
        used_at = (tree / "size").stat().st_mtime_ns
    except FileNotFoundError, ValueError:  # it is incomplete
        size = 0
        used_at = tree.stat().st_mtime_ns
    if lock := claim_file(tree / "lock"):
        lock.close()
    overhead = read_overhead(tree)
    return StoreUnit(str(tree), size + overhead.padding, used_at, int(lock is None), overhead.inodes)


def _evict(units: Iterable[StoreUnit]) -> bool:
    """Return whether any has gone."""
    has_evicted = False
    for unit in units:
        with suppress(OSError):  # another process was faster or, on Windows, has it open
            if os.path.isdir(unit.name):
                _evict_tree(unit.name)
            else:
                os.unlink(unit.name)
        has_evicted |= not os.path.lexists(unit.name)
    return has_evicted


def _evict_tree(tree: str) -> None:
    """It is renamed first, because half of it could pass for the whole."""
    if tree.endswith(EVICTED_SUFFIX):
        remove_directory(tree)
    elif lock := claim_file(Path(tree, "lock")):
        evicted = f"{tree}.{os.urandom(4).hex()}{EVICTED_SUFFIX}"
        with lock:
            if sys.platform == "win32":  # there, any open file in it prevents the renaming
                lock.close()
            os.rename(tree, evicted)
        remove_directory(evicted)
