"""Lets processes see whether others are using a directory, without writing to it.

A mark is a read lock of an open file description. It blocks nobody, and ends with its process. Only Linux has these, so
elsewhere nobody sees a mark.
"""

import os
import struct
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress

from zlb.green_threads import close_descriptor

_FLOCK = struct.Struct("hhqqi4x")


@contextmanager
def mark_directory(path: str) -> Iterator[None]:
    with ExitStack() as stack:
        if sys.platform == "linux":
            import fcntl

            with suppress(OSError):  # its file system has no locks
                descriptor = os.open(path, os.O_RDONLY)
                stack.callback(close_descriptor, descriptor)
                fcntl.fcntl(descriptor, fcntl.F_OFD_SETLK, _FLOCK.pack(fcntl.F_RDLCK, 0, 0, 0, 0))
        yield


def is_directory_marked(path: str) -> bool:
    if sys.platform == "linux":
        import fcntl

        with suppress(OSError), ExitStack() as stack:
            descriptor = os.open(path, os.O_RDONLY)
            stack.callback(close_descriptor, descriptor)
            obstacle = fcntl.fcntl(descriptor, fcntl.F_OFD_GETLK, _FLOCK.pack(fcntl.F_WRLCK, 0, 0, 0, 0))
            return bool(_FLOCK.unpack(obstacle)[0] != fcntl.F_UNLCK)
    return False
