"""Flags and calls for file descriptors. A flag that the system lacks is 0.

Every `os.open` of data needs `O_BINARY`: without it Windows translates line ends and stops reading at byte 26.
"""

import errno
import os
import stat
import sys
from collections.abc import Iterator
from contextlib import suppress
from typing import BinaryIO

from zlb.drivers.system.errors import os_error

O_BINARY: int = getattr(os, "O_BINARY", 0)
O_DIRECTORY: int = getattr(os, "O_DIRECTORY", 0)
O_NOCTTY: int = getattr(os, "O_NOCTTY", 0)
O_NOFOLLOW: int = getattr(os, "O_NOFOLLOW", 0)
O_NONBLOCK: int = getattr(os, "O_NONBLOCK", 0)
FILE_TIME_STEP_NS = 100 if sys.platform == "win32" else 1
RESERVED_BYTES_MIN = 512 * 1024
COPIED_BYTES = 1 << 20


def pread(descriptor: int, count: int, offset: int) -> bytes:
    """Read at an offset. On Windows this moves the file position, so threads must not share the descriptor."""
    if sys.platform == "win32":
        os.lseek(descriptor, offset, os.SEEK_SET)
        return os.read(descriptor, count)
    return os.pread(descriptor, count, offset)


def pwrite(descriptor: int, data: bytes | memoryview, offset: int) -> int:
    """Write at an offset, with the same caveat as `pread`."""
    if sys.platform == "win32":
        os.lseek(descriptor, offset, os.SEEK_SET)
        return os.write(descriptor, data)
    return os.pwrite(descriptor, data, offset)


def file_type(status: os.stat_result) -> int:
    """Like `stat.S_IFMT`, but a Windows junction is a link, not a directory."""
    if sys.platform == "win32" and status.st_reparse_tag == stat.IO_REPARSE_TAG_MOUNT_POINT:
        return stat.S_IFLNK
    return stat.S_IFMT(status.st_mode)


def file_system_id(path: os.PathLike[str]) -> int:
    """Return the id of the file system that holds `path`: on Windows, the volume serial number."""
    if sys.platform == "win32":
        return os.stat(path).st_dev
    return os.statvfs(path).f_fsid


def walk_below(directory: int) -> Iterator[tuple[bytes, list[bytes], list[bytes], int]]:
    """Like `os.fwalk`, from an open directory. Windows has no descriptors for directories."""
    if sys.platform == "win32":
        raise os_error(errno.ENOTSUP)
    return os.fwalk(b".", dir_fd=directory)


def copy_range(source: BinaryIO, offset: int, size: int, target: BinaryIO) -> None:
    """Append part of a file to another, in little memory. Raise `OSError`, also if it is too short."""
    source.seek(offset)
    while size:
        if not (data := source.read(min(size, COPIED_BYTES))):
            raise OSError(errno.EIO, "the file has shrunk while it was being copied", source.name)
        size -= write_reserved(target, data)


def has_range(source: BinaryIO, offset: int, size: int, other: BinaryIO) -> bool:
    """Return whether `other` continues with this part of `source`."""
    source.seek(offset)
    while size:
        data = source.read(min(size, COPIED_BYTES))
        if not data or other.read(len(data)) != data:
            return False
        size -= len(data)
    return True


def write_reserved(file: BinaryIO, data: bytes | memoryview) -> int:
    """Like `file.write`. Allocating the blocks first makes a large write to ext4 half again as fast.

    That extends the file, so in append mode the data would follow as many zeros.
    """
    if sys.platform == "linux" and len(data) >= RESERVED_BYTES_MIN and "a" not in getattr(file, "mode", ""):
        with suppress(OSError):  # unsupported, or the write reports it
            os.posix_fallocate(file.fileno(), file.tell(), len(data))
    return file.write(data)
