"""Chooses where the store is. Runs keep their temporary files on the same file system, so that they can link to it.

`/var/tmp` is preferred to a home on the same disk, because items run in the store, and tools search the parents of
their working directory. `/tmp` would be as clean, but is often small or in memory.
"""

import os
import stat
import sys
import tempfile
from contextlib import suppress
from functools import cache
from hashlib import sha256
from typing import NamedTuple

from zlb.core import limits
from zlb.drivers.system.directories import cache_directory, is_in_home
from zlb.drivers.system.file_systems import count_free_inodes, find_medium

PLACE_VARIABLE = "ZLB_STORE_DIR"
PREFIX = "zlb-store-"
SPACE_PREFIX = "space-"
SPACE_LINK = "blob-space"
"""In a run's scratch directory: a symbolic link to its submitter's space, for workers."""
TREES = "trees"
"""In a space: the copies of projects. In a run's scratch directory: a link to those, or else a directory of its own."""
LOCAL_DISK = "/var/tmp"
"""Unlike /tmp, it is rarely a tmpfs. Unlike a home directory, it has a short path, and nothing that a tool in an item
would find by searching the parents of its working directory."""
_DECIDING_VARIABLES = PLACE_VARIABLE, "TMPDIR", "XDG_CACHE_HOME", "HOME"


class _StorePlace(NamedTuple):
    """The directory that contains the store."""

    parent: str
    is_temporary: bool
    """If so, scratch directories go beside the store, and a program without files leaves nothing behind."""
    passed_over: tuple[str, ...] = ()
    """The directories on the same file system that were preferred in the past."""


def find_store() -> str:
    """Return the store's directory, which need not exist."""
    return _locate_in(_find_place().parent)


def list_former_stores() -> list[str]:
    """Return the stores in those other directories. Stored jobs may still have pins there."""
    stores = map(_locate_in, _find_place().passed_over)
    return [store for store in stores if os.path.isdir(store) and not is_foreign(store)]


def list_stores() -> list[str]:
    return [find_store(), *list_former_stores()]


def find_space(key: bytes) -> str:
    """Return the directory of a submitter's entries, which need not exist."""
    return os.path.join(find_store(), SPACE_PREFIX + sha256(key).hexdigest()[:32])


def open_store(store: str = "") -> str:
    """Create the store's directory if necessary, and return it. Raise `OSError`."""
    store = store or find_store()
    try:
        os.makedirs(store, 0o700, exist_ok=True)
    except OSError as error:
        remedy = f"set {PLACE_VARIABLE} to another directory"
        raise OSError(error.errno, f"cannot create {store} ({error.strerror}): {remedy}") from None
    if is_foreign(store):
        raise PermissionError(f"{store} is not this account's own: set {PLACE_VARIABLE} to another directory")
    with suppress(OSError):  # a file system without modes
        if os.stat(store).st_mode & 0o077:  # it was deleted, and a worker has made it again as a mere parent
            os.chmod(store, 0o700)
    return store


def find_scratch_parent() -> str:
    """Return an existing directory on the store's file system. Raise `OSError`."""
    place = _find_place()
    return place.parent if place.is_temporary else open_store()


def explain_full() -> str:
    """Return the end of a message that something does not fit."""
    parent = _find_place().parent
    remedy = f"free some space in {parent}"
    with suppress(OSError):
        if lacks_inodes(find_existing(parent)):
            remedy = f"delete some files on the disk of {parent}, which has run out of inodes"
    return f"{remedy}, or set {PLACE_VARIABLE} to a directory on a larger disk"


def lacks_inodes(directory: str, needed: int = 0) -> bool:
    """Return whether a disk is too full for so many new files, whatever their size. Raise `OSError`."""
    free = count_free_inodes(directory)
    return free is not None and free < needed + limits.FREE_INODES_MIN


def is_foreign(store: str) -> bool:
    """Return whether another account has taken this name, as anyone can in a shared directory."""
    if sys.platform != "win32":
        with suppress(OSError):
            status = os.lstat(store)
            return not stat.S_ISDIR(status.st_mode) or status.st_uid != os.getuid()
    return False


def find_existing(path: str) -> str:
    """Return the path, or the nearest directory above it that exists."""
    path = os.path.abspath(path)
    while not os.path.exists(path) and os.path.dirname(path) != path:
        path = os.path.dirname(path)
    return path


def _find_place() -> _StorePlace:
    return _choose_place(tuple(map(os.environ.get, _DECIDING_VARIABLES)))


@cache
def _choose_place(variables: tuple[str | None, ...]) -> _StorePlace:
    chosen, temporary, *_ = variables
    if chosen:
        return _StorePlace(os.path.abspath(os.path.expanduser(chosen)), is_temporary=False)
    passed_over: tuple[str, ...] = ()
    temporary = temporary and os.path.abspath(temporary)  # on Windows, this adds the drive
    if temporary and _is_usable(temporary) and find_medium(temporary) != "memory":
        # macOS always sets it, and deletes what has not been read there for three days. Another disk is a choice.
        is_cleaned = sys.platform == "darwin" and _share_disk(temporary, os.fspath(cache_directory()))
        if not is_cleaned:
            return _StorePlace(temporary, is_temporary=True)
        passed_over += (temporary,)
    home = os.path.abspath(cache_directory())
    local = os.path.abspath(LOCAL_DISK)
    candidates = [home, local]
    if is_in_home(home) and _share_disk(home, local):  # so it has the same room
        candidates = [local, home]
        passed_over += (home,)
    for medium in "disk", "network":
        for parent in candidates:
            if find_medium(parent) == medium and _suits_as_default(parent):
                others = tuple(other for other in passed_over if not os.path.samefile(other, parent))
                return _StorePlace(parent, is_temporary=False, passed_over=others)
    try:
        return _StorePlace(tempfile.gettempdir(), is_temporary=True)
    except FileNotFoundError:  # a container with a read-only file system
        return _StorePlace("/dev/shm", is_temporary=True)


def _share_disk(first: str, second: str) -> bool:
    with suppress(OSError):
        return sys.platform != "win32" and os.stat(first).st_dev == os.stat(second).st_dev
    return False


def _is_usable(parent: str) -> bool:
    is_writable = os.path.isdir(parent) and os.access(parent, os.W_OK | os.X_OK)
    return is_writable and not is_foreign(_locate_in(parent))


def _suits_as_default(parent: str) -> bool:
    """Commands may run a script that was sent, and a full home directory must not stop calls."""
    if not _is_usable(parent):
        return False
    if sys.platform == "linux" and os.statvfs(parent).f_flag & os.ST_NOEXEC:
        return False
    try:
        os.rmdir(tempfile.mkdtemp(dir=open_store(_locate_in(parent))))
    except OSError:
        return False
    return True


@cache
def _locate_in(parent: str) -> str:
    """Hosts that share a directory have a store each, because they may not see each other's locks."""
    name = f"{PREFIX}v1"
    if sys.platform != "win32":
        name += f"-{os.getuid()}"
        if find_medium(find_existing(parent)) == "network":
            name += f"-{os.uname().nodename}"
    return os.path.join(parent, name)
