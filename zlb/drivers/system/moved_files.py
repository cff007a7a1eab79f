"""Tells whether a file can change hands by a link or a rename, with the same effect as a copy."""

import errno
import os
import signal
import stat
import sys
from pathlib import Path


def link_finished(source: str, size: int, target: str) -> bool:
    """Link a regular file of this size that has no other name, and no writer. Return False if it needs a copy."""
    try:
        status = os.lstat(source)
        if not stat.S_ISREG(status.st_mode) or status.st_nlink > 1 or not _has_no_writer(source):
            return False
        if os.path.getsize(source) != size:
            return False
        os.link(source, target)
    except OSError:  # it has a writer, the file systems differ, or they lack leases or links
        return False
    return True


def _has_no_writer(path: str) -> bool:
    """Only Linux can tell: it refuses a lease while any process has the file open or mapped for writing."""
    if sys.platform == "linux":
        import fcntl

        with open(path, "rb", buffering=0) as file:
            fcntl.fcntl(
                file, fcntl.F_SETSIG, signal.SIGURG
            )  # a broken lease would otherwise kill us by SIGIO
            fcntl.fcntl(file, fcntl.F_SETLEASE, fcntl.F_RDLCK)
        return True
    return False


def move_over_new(source: str, new: Path) -> bool:
    """Replace a file that was just created, and keep the permissions that its directory and the umask gave it.

    Return False if that takes a copy: on another file system, or where ACLs or security labels may differ.
    """
    if sys.platform == "linux":
        try:
            status = os.stat(source)
            wanted = new.stat()
            if status.st_nlink > 1 or _read_attributes(source) != _read_attributes(new):
                return False
            os.chown(source, wanted.st_uid, wanted.st_gid)
            os.chmod(source, stat.S_IMODE(wanted.st_mode))
            os.replace(source, new)
        except OSError:
            return False
        return True
    return False


def _read_attributes(path: str | Path) -> dict[str, bytes]:
    if sys.platform == "linux":
        try:
            return {name: os.getxattr(path, name) for name in os.listxattr(path)}
        except OSError as error:
            if error.errno != errno.ENOTSUP:
                raise
    return {}
