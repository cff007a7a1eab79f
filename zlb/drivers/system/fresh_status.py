"""A file's status as `open` would show it, for decisions to skip, resume, overwrite or delete.

An NFS client answers `stat` from its cache for up to a minute, so a file that another machine has rewritten, replaced,
created or removed looks as it did before. Opening the file would ask the server, but that blocks on a FIFO, and closing
it drops this process's locks on it. So `statx` renews the cache: first for the directory, whose status decides whether
cached names still count, and then for the file. Listing a directory opens it, so listings are always fresh.

One call serves a whole decision, because the plain `stat` calls that follow it get the renewed status.
"""

import errno
import math
import os
import time
from functools import lru_cache
from typing import TYPE_CHECKING, Any

from zlb.drivers.system.file_systems import NETWORK_TYPES, read_device_type

if TYPE_CHECKING:
    from _typeshed import StrOrBytesPath

NO_STATX = errno.ENOSYS, errno.EINVAL, errno.EPERM
"""What kernels before 4.11 and the system call filters of old containers answer."""
RENEWAL_LIFETIME = 20
"""A large tree's renewed status is trusted for this many times as long as that took: at most 5 % of a loop."""
SMALL_TREE_ENTRIES_MAX = 8


def fresh_stat(
    path: StrOrBytesPath | os.DirEntry[Any],
    *,
    dir_fd: int | None = None,
    follow_symlinks: bool = True,
    is_listed: bool = False,
) -> os.stat_result:
    """Like `os.stat`. On a network disk it costs two round trips.

    `is_listed` saves the one for the directory. It is for loops over many names from a listing or a package's record.
    """
    try:
        if isinstance(path, os.DirEntry):
            status = path.stat(follow_symlinks=follow_symlinks)
        else:
            status = os.stat(path, dir_fd=dir_fd, follow_symlinks=follow_symlinks)
    except FileNotFoundError, NotADirectoryError:
        if not _renew_parent(os.fsencode(path), dir_fd):
            raise
    else:
        if not _is_network(status.st_dev):
            return status
        if not is_listed:
            _renew_parent(os.fsencode(path), dir_fd)
    _renew(os.fsencode(path), dir_fd, follow_symlinks)
    return os.stat(path, dir_fd=dir_fd, follow_symlinks=follow_symlinks)


def fresh_lstat(path: StrOrBytesPath) -> os.stat_result:
    return fresh_stat(path, follow_symlinks=False)


def fresh_exists(path: StrOrBytesPath, *, follow_symlinks: bool = True) -> bool:
    """Like `os.path.exists`."""
    try:
        fresh_stat(path, follow_symlinks=follow_symlinks)
    except OSError, ValueError:
        return False
    return True


def fresh_lexists(path: StrOrBytesPath) -> bool:
    return fresh_exists(path, follow_symlinks=False)


class TreeRenewals:
    """When to renew a directory tree again that a loop reads for each of its items, at one request per entry."""

    def __init__(self) -> None:
        self._due_at: dict[str, float] = {}

    def is_due(self, top: str) -> bool:
        return time.monotonic() >= self._due_at.get(top, -math.inf)

    def note(self, top: str, entries: int, seconds: float) -> None:
        """Note a renewal that has just ended."""
        if entries > SMALL_TREE_ENTRIES_MAX:
            self._due_at[top] = time.monotonic() + RENEWAL_LIFETIME * seconds

    def expire(self) -> None:
        """Each map calls this, because its inputs may be what another machine has written for the previous one."""
        self._due_at.clear()


tree_renewals = TreeRenewals()


def _renew_parent(path: bytes, dir_fd: int | None) -> bool:
    """Renew the nearest directory above `path` that seems to exist. Return whether it is on a network disk."""
    parent = os.path.dirname(path.rstrip(b"/")) or b"."
    try:
        if not _is_network(os.stat(parent, dir_fd=dir_fd).st_dev):
            return False
        _renew(parent, dir_fd, follow_symlinks=True)
    except FileNotFoundError, NotADirectoryError:
        return parent != path and _renew_parent(parent, dir_fd)
    return True


def _renew(path: bytes, dir_fd: int | None, follow_symlinks: bool) -> None:
    from zlb.drivers.system import statx  # ctypes would slow down the start of a worker

    flags = statx.AT_STATX_FORCE_SYNC
    if not follow_symlinks:
        flags |= statx.AT_SYMLINK_NOFOLLOW
    try:
        statx.call_statx(dir_fd, path, flags, statx.STATX_BASIC_STATS)
    except OSError as error:
        if error.errno not in NO_STATX:
            error.filename = os.fsdecode(path)
            raise


def _is_network(device: int) -> bool:
    return _was_network(device, time.monotonic() // 1)


@lru_cache
def _was_network(device: int, second: float) -> bool:
    """The answer is kept for a second only, because an automounted disk may get the number of an earlier mount."""
    return read_device_type(device).startswith(NETWORK_TYPES)
