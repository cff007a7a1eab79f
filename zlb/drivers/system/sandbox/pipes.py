"""Moves a large result from a confined worker's pipe into a file of the peer, without reading it into memory."""

import errno
import os
import sys
from contextlib import suppress

from zlb.drivers.system.workers import PIPE_BYTES_MAX, READ_BYTES


class FileFromPipe:
    """Fills a file of `size` bytes. The kernel copies the data, so the pipe's writer cannot change it afterwards.

    The pipe is wide only until `close`, because the pipes of an account share a budget of 64 MiB.
    """

    def __init__(self, pipe: int, path: str, size: int) -> None:
        self._pipe, self._size = pipe, size
        self._file = os.open(path, os.O_WRONLY | os.O_CREAT, 0o666)
        self._can_splice = hasattr(os, "splice")
        self._resize_pipe(PIPE_BYTES_MAX)

    def receive(self, offset: int) -> int:
        """Store at `offset` what the pipe holds now, and return the number of bytes. Raise `OSError`."""
        if sys.platform != "linux":  # for mypy: `Sandbox` has refused already
            return 0
        count = min(self._size - offset, PIPE_BYTES_MAX)
        with suppress(OSError):  # see `write_reserved`
            os.posix_fallocate(self._file, offset, count)
        with suppress(BlockingIOError):
            if self._can_splice:
                try:
                    return os.splice(self._pipe, self._file, count, None, offset, os.SPLICE_F_NONBLOCK)
                except OSError as error:
                    if error.errno != errno.EINVAL:
                        raise
                    self._can_splice = False  # the file system cannot
            data = os.read(self._pipe, count)
            if os.pwrite(self._file, data, offset) < len(data):
                raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
            return len(data)
        return 0

    def close(self) -> None:
        os.close(self._file)
        self._resize_pipe(READ_BYTES)

    def _resize_pipe(self, size: int) -> None:
        if sys.platform == "linux":
            import fcntl

            with suppress(OSError):  # the budget is used up, or the pipe holds more
                fcntl.fcntl(self._pipe, fcntl.F_SETPIPE_SZ, size)
