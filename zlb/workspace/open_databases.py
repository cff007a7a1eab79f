"""Recognizes SQLite databases that are open in WAL mode.

Such a database is three files. An item's connection is the only one to its copy, so closing it merges the log into the
main file and deletes the other two, even after a mere query. If that came back, a connection here would go on
committing to deleted files.
"""

import os
import sys
from contextlib import suppress

LOG_SUFFIX = "-wal"
INDEX_SUFFIX = "-shm"


def name_database(name: str) -> str:
    """Return the main file, given any of the three."""
    return name.removesuffix(LOG_SUFFIX).removesuffix(INDEX_SUFFIX)


def is_open_database(path: str) -> bool:
    """Return whether `path` is one of the files of a database to which some process is connected."""
    index = name_database(path) + INDEX_SUFFIX
    if sys.platform != "win32" and os.path.isfile(index):  # Windows does not let open files be replaced
        try:
            if _has_descriptor(os.stat(index)):  # a process does not conflict with its own locks
                return True
            with open(index, "r+b", buffering=0) as file:
                os.lockf(file.fileno(), os.F_TLOCK, 0)
        except OSError as error:  # otherwise it has just been closed, or the file system has no locks
            return isinstance(error, BlockingIOError | PermissionError)
    return False


def _has_descriptor(status: os.stat_result) -> bool:
    for descriptor in os.listdir("/dev/fd"):
        with suppress(OSError):  # it was closed meanwhile
            if os.path.samestat(os.fstat(int(descriptor)), status):
                return True
    return False
