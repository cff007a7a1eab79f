"""A private temporary directory per process, for large buffers and the files of runs."""

from __future__ import annotations

import atexit
import os
import shutil
import tempfile
from contextlib import suppress
from glob import escape, glob
from pathlib import Path
from typing import IO

from zlb.drivers.system.locks import claim_file, rewrite_claimed
from zlb.drivers.system.private_files import is_own_temporary

PREFIX = "zlb-calls-"
LOCK_FILE = "lock"

_directories: dict[int, str] = {}
"""By process id, because a fork needs its own."""


def find_scratch_parent() -> str:
    try:
        return tempfile.gettempdir()
    except FileNotFoundError:  # a container with a read-only file system
        return "/dev/shm"


def scratch_directory() -> str:
    """Return the directory. It is removed at exit or, after a crash, by the next process that needs one."""
    directory = _directories.get(os.getpid())
    if directory is None or not os.path.isdir(directory):  # temporary files may be cleaned up by age
        parent = find_scratch_parent()
        _remove_abandoned(parent)
        directory = _directories[os.getpid()] = tempfile.mkdtemp(prefix=PREFIX, dir=parent)
        lock = None
        with suppress(OSError):  # a file system without locks
            if lock := claim_file(Path(directory, LOCK_FILE)):
                rewrite_claimed(lock, "locked")  # others leave an empty file alone
        atexit.register(_remove_own, os.getpid(), directory, lock)
    return directory


def _remove_own(pid: int, directory: str, lock: IO[str] | None) -> None:
    if pid == os.getpid():
        if lock is not None:
            lock.close()
        shutil.rmtree(directory, ignore_errors=True)


def _remove_abandoned(parent: str) -> None:
    for path in map(Path, glob(os.path.join(escape(parent), f"{PREFIX}*", LOCK_FILE))):
        with suppress(OSError):  # another process was faster
            if is_own_temporary(path.parent) and path.stat().st_size and (lock := claim_file(path)):
                lock.close()
                shutil.rmtree(path.parent, ignore_errors=True)
