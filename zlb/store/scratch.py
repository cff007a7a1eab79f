"""A private temporary directory per process, for large buffers and the files of runs, on the store's file system.

Workers unpickle what they find there, and its name may be public. If a cleaner of /tmp removes it, another account
can create one of the same name, so the owner is checked at each use.
"""

import atexit
import os
import shutil
import tempfile
from contextlib import suppress
from glob import escape, glob
from pathlib import Path
from typing import IO

from zlb.drivers.system.locks import claim_file, protect_from_cleaners, rewrite_claimed
from zlb.drivers.system.private_files import is_own_temporary
from zlb.store.place import find_scratch_parent, find_store

PREFIX = "zlb-calls-"
LOCK_FILE = "lock"

_directories: dict[int, tuple[str, int | None]] = {}
"""The path and its owner, by process id, because a fork needs its own."""
_locked: set[str] = set()
"""The directories in which a lock file was made."""


def scratch_directory() -> str:
    """Return the directory. It is removed at exit or, after a crash, by the next process that needs one."""
    directory, owner = _directories.get(os.getpid(), ("", None))
    if not directory or _find_owner(directory) != owner or was_deleted(directory):
        parent = find_scratch_parent()
        _remove_abandoned(parent)
        directory = tempfile.mkdtemp(prefix=PREFIX, dir=parent)
        owner = _find_owner(directory)
        _directories[os.getpid()] = directory, owner
        lock = None
        with suppress(OSError):  # a file system without locks
            if lock := claim_file(Path(directory, LOCK_FILE)):
                rewrite_claimed(lock, "locked")  # others leave an empty file alone
                _locked.add(directory)
            protect_from_cleaners(directory)
        atexit.register(_remove_own, os.getpid(), directory, owner, lock)
    return directory


def identify_store() -> bytes:
    """Return what is equal among the processes that can link each other's blobs: see `RunOpened.machine`."""
    from zlb.drivers.system.workers.child import identify_machine
    from zlb.wire.call_messages import derive_token

    return derive_token(f"{identify_machine()} {find_store()}".encode(errors="replace"))


def was_deleted(directory: str) -> bool:
    """Return whether a `scratch_directory` has lost its files, even if a worker has since made the path again."""
    return not os.path.exists(os.path.join(directory, LOCK_FILE) if directory in _locked else directory)


def _find_owner(path: str) -> int | None:
    try:
        return os.lstat(path).st_uid
    except OSError:
        return None


def _remove_own(pid: int, directory: str, owner: int | None, lock: IO[str] | None) -> None:
    if pid == os.getpid():
        if lock is not None:
            lock.close()
        if _find_owner(directory) == owner:
            shutil.rmtree(directory, ignore_errors=True)


def remove_abandoned_pins(store: str) -> None:
    """Remove the directories of killed processes, in a store or beside it."""
    _remove_abandoned(store)
    _remove_abandoned(os.path.dirname(store))


def _remove_abandoned(parent: str) -> None:
    for path in map(Path, glob(os.path.join(escape(parent), f"{PREFIX}*", LOCK_FILE))):
        with suppress(OSError):  # another process was faster
            if is_own_temporary(path.parent) and path.stat().st_size and (lock := claim_file(path)):
                lock.close()
                shutil.rmtree(path.parent, ignore_errors=True)
