"""Exclusive locks between processes. The system releases them when their holder dies.

On POSIX they are flock(2) locks, as in every release, so old and new versions exclude each other.

The filelock package is not used, because it cannot lock directories and files that hold data.
"""

import errno
import os
import signal
import sys
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager
from pathlib import Path
from typing import IO

from zlb.drivers.system.errors import os_error
from zlb.drivers.system.raw_files import O_BINARY, pwrite
from zlb.green_threads import close_descriptor

if sys.platform == "win32":
    import ctypes
    import msvcrt

    from zlb.drivers.system import win32

    LOCKFILE_FAIL_IMMEDIATELY, LOCKFILE_EXCLUSIVE_LOCK, ERROR_LOCK_VIOLATION = 1, 2, 33
    LOCKED_OFFSET = 1 << 30
    """Windows locks also block readers, so the locked byte lies far beyond the content."""
else:
    import fcntl


def lock_descriptor(descriptor: int, *, wait: bool, shared: bool = False) -> None:
    """Lock an open file until it is closed. Without `wait`, raise `BlockingIOError` if it is already locked."""
    if sys.platform == "win32":
        flags = 0 if shared else LOCKFILE_EXCLUSIVE_LOCK
        if not wait:
            flags |= LOCKFILE_FAIL_IMMEDIATELY
        region = win32.Overlapped(Offset=LOCKED_OFFSET)
        is_locked = win32.LockFileEx(msvcrt.get_osfhandle(descriptor), flags, 0, 1, 0, ctypes.byref(region))
        if not is_locked and ctypes.get_last_error() == ERROR_LOCK_VIOLATION:
            raise os_error(errno.EAGAIN)
        win32.check(is_locked)
    else:
        kind = fcntl.LOCK_SH if shared else fcntl.LOCK_EX
        fcntl.flock(descriptor, kind | (0 if wait else fcntl.LOCK_NB))


def try_lock(descriptor: int, *, shared: bool = False) -> bool:
    """Lock an open file. Return False if it is already locked."""
    try:
        lock_descriptor(descriptor, wait=False, shared=shared)
    except BlockingIOError:
        return False
    return True


def unlock_descriptor(descriptor: int) -> None:
    """Release a lock on POSIX. On Windows it lasts until the file is closed."""
    if sys.platform != "win32":
        fcntl.flock(descriptor, fcntl.LOCK_UN)


def claim_file(path: Path) -> IO[str] | None:
    """Open or create a file and lock it until it is closed. Return None if it is already locked."""
    file = os.fdopen(os.open(path, os.O_RDWR | os.O_CREAT | O_BINARY, 0o666), "r+", errors="replace")
    if not try_lock(file.fileno()):
        file.close()
        return None
    return file


def is_claimed(path: Path) -> bool:
    """Return whether a process has claimed a file. The test is a shared lock, which other testers do not notice."""
    with path.open("rb") as file:
        return not try_lock(file.fileno(), shared=True)


def release_claimed(claimed: IO[str]) -> None:
    """Unlock and close a claimed file. Closing alone would leave the lock with processes that were forked meanwhile."""
    with claimed:
        unlock_descriptor(claimed.fileno())


def protect_from_cleaners(directory: str) -> None:
    """Lock a directory until this process ends: systemd-tmpfiles does not remove old files from a locked one."""
    if sys.platform == "linux":
        lock_descriptor(os.open(directory, os.O_RDONLY), wait=False, shared=True)


def rewrite_claimed(claimed: IO[str], text: str) -> None:
    """Replace the content of a claimed file in place, because a new file would not have its lock."""
    content = text.encode()
    pwrite(claimed.fileno(), content, 0)
    os.ftruncate(claimed.fileno(), len(content))


def lock_file(path: Path) -> AbstractContextManager[None]:
    """Wait for an exclusive lock on a file, which is created if needed, and hold it while entered."""
    return _hold_lock(path, os.O_WRONLY | os.O_CREAT)


def lock_folder(folder: Path) -> AbstractContextManager[None]:
    """Wait for an exclusive lock on a directory, and hold it while entered."""
    if sys.platform == "win32":  # only files can be locked
        return lock_file(folder / ".lock")
    return _hold_lock(folder, os.O_RDONLY)


@contextmanager
def _hold_lock(path: Path, flags: int) -> Iterator[None]:
    descriptor = os.open(path, flags, 0o666)
    try:
        lock_descriptor(descriptor, wait=True)
        yield
    finally:
        close_descriptor(descriptor)


def is_open_for_writing(descriptor: int) -> bool | None:
    """Return whether any process has this file open for writing; None if the system does not tell.

    Linux refuses a read lease on such a file. It grants leases only to the owner, and not on all file systems.
    """
    if sys.platform == "linux":
        try:
            # A writer that opens the file during the lease causes a signal. The default, SIGIO, would kill us.
            fcntl.fcntl(descriptor, fcntl.F_SETSIG, signal.SIGURG)
            fcntl.fcntl(descriptor, fcntl.F_SETLEASE, fcntl.F_RDLCK)
            fcntl.fcntl(descriptor, fcntl.F_SETLEASE, fcntl.F_UNLCK)
        except OSError as error:
            return True if error.errno == errno.EAGAIN else None
        return False
    else:
        return None
