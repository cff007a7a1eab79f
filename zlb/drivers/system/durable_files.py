"""Atomic file replacement, and flushes that survive a power failure."""

import errno
import os
import sys
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

from zlb.core.limits import SECOND
from zlb.drivers.system.errors import os_error
from zlb.drivers.system.private_files import create_file
from zlb.drivers.system.raw_files import O_BINARY
from zlb.green_threads import close_descriptor

CAN_SYNC_FILE_SYSTEM = sys.platform == "linux"
MOVEFILE_REPLACE_EXISTING, MOVEFILE_WRITE_THROUGH = 1, 8
REPLACE_NS_MAX = 2 * SECOND
"""How long Windows may refuse to replace a file. Readers and virus scanners keep small files open for far less."""
RETRY_S = 0.02


def replace_file(path: Path, content: bytes, mode: int = 0o666) -> None:
    """Write `content` to `path`. A crash leaves the former file or the new one. Raises `OSError`."""
    draft = path.with_name(f".zlb-{os.urandom(6).hex()}.tmp")  # which fits however long the name is
    file = create_file(draft, mode)
    try:
        with open(file, "wb") as opened:
            _keep_owner(path, file)
            opened.write(content)
            opened.flush()
            sync_file(file)
        move_into_place(draft, path)
    finally:
        draft.unlink(missing_ok=True)
    sync_folder(path.parent)


def _keep_owner(path: Path, draft: int) -> None:
    """Leave a user's file to that user if root replaces it, or one `sudo zlb` would lock them out of their grid.

    This applies only in the user's own directory: in a shared one, anybody could have put a file there first.
    """
    if sys.platform != "win32" and os.geteuid() == 0:
        with suppress(OSError):  # there is no former file, or the file system or user namespace forbids it
            former = path.lstat()
            if former.st_uid == path.parent.stat().st_uid:
                os.fchown(draft, former.st_uid, former.st_gid)


def move_into_place(source: Path, target: Path) -> None:
    """Rename a closed file over `target`. Windows refuses while a reader or a virus scanner has either one open."""
    if sys.platform == "win32":
        from zlb.drivers.system import win32

        flags = MOVEFILE_REPLACE_EXISTING | MOVEFILE_WRITE_THROUGH
        deadline = time.monotonic_ns() + REPLACE_NS_MAX
        while True:
            try:
                win32.check(win32.MoveFileExW(str(source), str(target), flags), target)
                return
            except PermissionError:
                if time.monotonic_ns() >= deadline:
                    raise
            time.sleep(RETRY_S)
    else:
        source.replace(target)


def sync_file(descriptor: int) -> None:
    """Flush to stable storage. On macOS, fsync alone leaves the data in the drive's cache."""
    if sys.platform == "darwin":
        import fcntl

        try:
            fcntl.fcntl(descriptor, fcntl.F_FULLFSYNC)
            return
        except OSError as error:
            if error.errno not in (errno.ENOTSUP, errno.ENOTTY, errno.EINVAL):  # network file systems lack it
                raise
    os.fsync(descriptor)


def sync_folder(folder: Path) -> None:
    """Make the names in a directory durable. Windows has no such call; `move_into_place` writes through instead."""
    if sys.platform != "win32":
        opened = os.open(folder, os.O_RDONLY | os.O_DIRECTORY)
        try:
            sync_file(opened)
        except OSError as error:
            # autofs, read-only images and some network disks have no such call.
            if error.errno != errno.EINVAL:
                raise
        finally:
            close_descriptor(opened)


def sync_path(path: Path, sync: Callable[[int], None] = sync_file) -> None:
    descriptor = os.open(path, (os.O_RDWR if os.name == "nt" else os.O_RDONLY) | O_BINARY)
    try:
        sync(descriptor)
    finally:
        close_descriptor(descriptor)


def sync_tree(folder: Path) -> None:
    """Flush what another program has written below a directory, such as the thousands of files of an installer."""
    if CAN_SYNC_FILE_SYSTEM:
        sync_path(folder, sync_file_system)
        return
    for path in filter(Path.is_file, folder.rglob("*")):
        with suppress(PermissionError):  # Windows flushes only files that may be written
            sync_path(path, os.fsync)
    sync_folder(folder)  # on macOS, this empties the drive's cache once for all


def sync_file_system(descriptor: int) -> None:
    """Flush the whole file system that holds an open file. Requires `CAN_SYNC_FILE_SYSTEM`."""
    import ctypes

    if ctypes.CDLL(None, use_errno=True).syncfs(descriptor) != 0:
        raise os_error(ctypes.get_errno())
