"""Error numbers, whose values and names differ between systems."""

import errno
import os
import sys

NO_ROOM_ERRORS = errno.ENOSPC, errno.EDQUOT
FULL_DISK_ERRORS = *NO_ROOM_ERRORS, errno.EROFS


def os_error(number: int, path: object = None) -> OSError:
    """Return the exception that a system call with that errno raises."""
    if sys.platform == "win32" and number >= errno.WSABASEERR:  # such as ESTALE, which strerror does not know
        import ctypes

        return OSError(number, ctypes.FormatError(number), path)
    return OSError(number, os.strerror(number), path)


def is_closed_pipe(error: OSError) -> bool:
    """Return whether a write failed because its reader has gone. Windows reports a bare EINVAL."""
    if sys.platform == "win32" and error.errno == errno.EINVAL:
        is_bare = not error.filename and not error.winerror
        if is_bare:
            return True
    return isinstance(error, BrokenPipeError)
