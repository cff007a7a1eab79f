"""Sets an access time alone. `os.utime` also sets the modification time, and would undo another process's change."""

import ctypes
import errno
import os
import sys

from zlb.drivers.system.errors import os_error
from zlb.drivers.system.statx import AT_FDCWD

UTIME_OMIT = (1 << 30) - 2


def set_access_time(path: str, time_ns: int) -> None:
    """Raise `OSError`, also if the path is another account's, or this is not Linux."""
    if sys.platform == "linux":
        times = (ctypes.c_long * 4)(*divmod(time_ns, 10**9), 0, UTIME_OMIT)
        if ctypes.CDLL(None, use_errno=True).utimensat(AT_FDCWD, os.fsencode(path), times, 0):
            raise os_error(ctypes.get_errno())
    else:
        raise OSError(errno.ENOTSUP, os.strerror(errno.ENOTSUP), path)
