"""When a file was created, which tells it from a later one with the same inode number."""

import os
import struct

from zlb.drivers.system.statx import AT_EMPTY_PATH, AT_SYMLINK_NOFOLLOW, STATX_BTIME, call_statx

BTIME_AT = 80
"""Where `stx_btime` lies in `struct statx`."""


def birth_time_ns(directory: int | None, name: bytes = b"") -> int:
    """Return when the file `name` in an open directory, or the open file itself, was created; 0 if nobody knows.

    Without a directory, `name` is a path. Raises `FileNotFoundError`. Python has no call for it on Linux.
    """
    flags = AT_SYMLINK_NOFOLLOW if name else AT_EMPTY_PATH
    buffer = call_statx(directory, name, flags, STATX_BTIME)
    if buffer is None:
        found = (
            os.stat(name, dir_fd=directory, follow_symlinks=False)
            if name or directory is None
            else os.fstat(directory)
        )
        return int(getattr(found, "st_birthtime", 0) * 1e9)
    if not struct.unpack_from("I", buffer)[0] & STATX_BTIME:
        return 0
    seconds, ns = struct.unpack_from("qI", buffer, BTIME_AT)
    return max(int(seconds) * 10**9 + int(ns), 0)
