"""A private temporary directory per process, for large buffers and the files of runs."""

from __future__ import annotations

import atexit
import fcntl
import os
import shutil
import tempfile
from contextlib import suppress
from glob import escape, glob

PREFIX = "zlb-calls-"
LOCK_FILE = "lock"

_directories: dict[int, str] = {}
"""By process id, because a fork needs its own."""


def scratch_directory() -> str:
    """Return the directory. It is removed at exit or, after a crash, by the next process that needs one."""
    directory = _directories.get(os.getpid())
    if directory is None or not os.path.isdir(directory):  # temporary files may be cleaned up by age
        try:
            parent = tempfile.gettempdir()
        except FileNotFoundError:  # a container with a read-only file system
            parent = "/dev/shm"
        _remove_abandoned(parent)
        directory = _directories[os.getpid()] = tempfile.mkdtemp(prefix=PREFIX, dir=parent)
        lock, path = tempfile.mkstemp(dir=directory)
        if _try_lock(lock):
            os.rename(path, os.path.join(directory, LOCK_FILE))
        atexit.register(_remove_own, os.getpid(), directory)
    return directory


def _remove_own(pid: int, directory: str) -> None:
    if pid == os.getpid():
        shutil.rmtree(directory, ignore_errors=True)


def _remove_abandoned(parent: str) -> None:
    for path in glob(os.path.join(escape(parent), f"{PREFIX}*", LOCK_FILE)):
        with suppress(OSError):  # another process was faster
            if os.lstat(os.path.dirname(path)).st_uid == os.getuid():
                with open(path, "r+b") as lock:
                    if _try_lock(lock.fileno()):
                        shutil.rmtree(os.path.dirname(path), ignore_errors=True)


def _try_lock(descriptor: int) -> bool:
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except OSError:
        return False
    return True
