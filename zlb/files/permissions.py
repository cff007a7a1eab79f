"""The permission bits of copies follow `cp -r`.

A new file gets its source's bits, limited by the umask of the process that creates it, and never set-id bits. A file
that is replaced keeps its own. Unlike with `cp`, the owner may always write to a new directory, so that a copy can be
resumed and updated.
"""

import errno
import os
import stat
import sys
from contextlib import suppress

from zlb.drivers.system.fresh_status import fresh_stat
from zlb.drivers.system.raw_files import O_NOFOLLOW, O_NONBLOCK

ALL_BITS = 0o777
DEFAULT_FILE_MODE = 0o666


class Unreplaceable(OSError):
    """A target that a rename would replace, although `cp` would fail or write to another file."""


class WriteProtected(Unreplaceable, PermissionError):
    """A file that its writer may not open for writing."""


def refuse_link(shown: str | bytes | None) -> Unreplaceable:
    return Unreplaceable(errno.ELOOP, "a symbolic link: write to its target, or remove the link first", shown)


def refuse_protected(shown: str | bytes | None) -> WriteProtected:
    return WriteProtected(errno.EACCES, "the file is write-protected", shown)


def check_replaceable(target: bytes, directory: int | None = None) -> os.stat_result | None:
    """Return the status of the regular file at a local `target`, if any. Raise `Unreplaceable` if that must stay."""
    try:
        found = fresh_stat(target, dir_fd=directory, follow_symlinks=False)
    except FileNotFoundError:
        return None
    if stat.S_ISLNK(found.st_mode):
        raise refuse_link(os.fsdecode(target))
    if not stat.S_ISREG(found.st_mode):
        return None
    if not os.access(target, os.W_OK, dir_fd=directory):
        raise refuse_protected(os.fsdecode(target))
    return found


def partial_mode(mode: int) -> int:
    """Return the mode of a temporary file: as private as its source, but its owner must be able to resume it."""
    return mode & ALL_BITS | 0o600


def narrow_mode(mode: int, target: bytes, directory: int | None = None) -> int:
    """Return `mode` without the bits that a local file at `target` lacks, for content that will replace that file.

    Raise `Unreplaceable` if it must not.
    """
    old = check_replaceable(target, directory)
    if old is None or sys.platform == "win32":
        return mode
    return mode & old.st_mode


def _find_replaced(target: bytes, directory: int | None) -> os.stat_result | None:
    """Return the status of the regular file at `target`, if any. Links are not followed below a shared `directory`."""
    try:
        found = fresh_stat(target, dir_fd=directory, follow_symlinks=directory is None)
    except FileNotFoundError:
        return None
    return found if stat.S_ISREG(found.st_mode) else None


def directory_mode(mode: int) -> int:
    return mode & ALL_BITS | 0o700


def is_mode_lost(source: int, copy: int) -> bool:
    """Return whether more users can read the copy than the source, or it is no longer executable."""
    return bool(copy & ~source & 0o044 or source & ~copy & stat.S_IXUSR)


def settle_mode(partial: bytes, target: bytes, mode: int, directory: int | None = None) -> None:
    """Give `partial` the permissions and owners of the file that it will replace; if there is none, at most `mode`.

    Links are not followed below a shared `directory`. On Windows, files inherit the ACL of their directory.
    """
    if sys.platform != "win32":
        old = _find_replaced(target, directory)
        if old is None and mode == partial_mode(mode):
            return
        fd = os.open(partial, os.O_RDONLY | O_NOFOLLOW | O_NONBLOCK, dir_fd=directory)
        try:
            new = os.fstat(fd)
            final = (new.st_mode & mode if old is None else old.st_mode) & ALL_BITS
            if old is not None and (new.st_uid, new.st_gid) != (old.st_uid, old.st_gid):
                with suppress(OSError):  # only members may set a group, and only root an owner
                    os.chown(fd, -1, old.st_gid)
                    os.chown(fd, old.st_uid, -1)
                if os.fstat(fd).st_gid != old.st_gid:  # the new group gets no more than others had
                    final &= ~0o070 | (final & 0o007) << 3
            if final != stat.S_IMODE(new.st_mode):
                os.chmod(fd, final)
        finally:
            os.close(fd)
