"""Files that only their owner may use: by mode on POSIX, by access control list on Windows."""

import errno
import os
import stat
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING, NamedTuple

from zlb.drivers.system.raw_files import O_BINARY

if TYPE_CHECKING:  # it would add a tenth to the start of a worker
    from pathlib import Path

if sys.platform == "win32":
    from zlb.drivers.system import windows_acl

OTHERS = 0o077


class Exposure(NamedTuple):
    """What lets other users at a file, and the command that fixes it."""

    cause: str
    fix: str


def create_file(path: Path, mode: int) -> int:
    """Create a new file and open it for writing. With a mode such as 0o600 it is private from the start."""
    if sys.platform == "win32" and not mode & OTHERS:
        return windows_acl.create_private(path)
    return os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL | O_BINARY, mode)


@contextmanager
def temporary_secret(content: bytes) -> Iterator[str]:
    """Yield a path for libraries that load keys only from files. With memfd it never touches a disk."""
    if sys.platform == "linux" and hasattr(os, "memfd_create"):  # builds for an old glibc lack it
        with open(os.memfd_create("secret"), "wb") as file:
            file.write(content)
            file.flush()
            yield f"/proc/self/fd/{file.fileno()}"
    else:
        from pathlib import Path
        from tempfile import TemporaryDirectory

        with TemporaryDirectory(prefix="zlb-") as directory:
            path = Path(directory, "secret")
            with open(create_file(path, 0o600), "wb") as file:
                file.write(content)
            yield str(path)


def is_own_temporary(path: Path) -> bool:
    """Return whether an entry of the temporary directory is this user's. On Windows the directory is not shared."""
    if sys.platform == "win32":
        return True
    return path.lstat().st_uid == os.getuid()


def belongs_to_another(file: Path | int) -> bool:
    """Return whether an account other than this one and root owns a path or an open file. False if there is none."""
    if sys.platform == "win32":
        return False
    try:
        return os.stat(file).st_uid not in (os.getuid(), 0)
    except OSError:
        return False


def find_exposure(path: Path) -> Exposure | None:
    """Return None if only the owner and administrators have access. Raises `OSError`."""
    if sys.platform == "win32":
        if not (others := windows_acl.list_other_trustees(path)):
            return None
        cause = f"its ACL admits {', '.join(others)}"
        fix = ["icacls", str(path), "/inheritance:r", "/grant:r", f"*{windows_acl.current_user()}:F"]
        fix += ["/remove", *(f"*{sid}" for sid in others)]
    else:
        if not (mode := stat.S_IMODE(path.stat().st_mode)) & OTHERS:
            return None
        cause = f"mode {mode:o}"
        fix = ["chmod", "600", str(path)]
    from zlb.drivers.system.shell import join_command

    return Exposure(cause, join_command(*fix))


def set_owner(path: str | Path, user: int, group: int) -> bool:
    """Return whether the entry has that group now. Only root can give it to another user."""
    if sys.platform != "win32":
        try:
            os.chown(path, user if os.geteuid() == 0 else -1, group, follow_symlinks=False)
        except OSError:  # this account is not in the group, or the file system has no owners
            return False
    return True


def copy_access_list(source: Path, target: Path) -> bool:
    """Copy a file's POSIX ACL, on Linux. Return whether it has one. Raise `OSError`."""
    if sys.platform == "linux":
        name = "system.posix_acl_access"
        try:
            entries = os.getxattr(source, name)
        except OSError as error:
            if error.errno in (errno.ENODATA, errno.ENOTSUP, errno.ENOENT):
                return False
            raise
        os.setxattr(target, name, entries)
        return True
    return False


def read_umask() -> int:
    """Return -1 on Windows, which has none."""
    umask = os.umask(0o077)
    os.umask(umask)
    return -1 if sys.platform == "win32" else umask
