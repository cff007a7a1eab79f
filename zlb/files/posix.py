"""Files as UNIX processes use them: `open` returns a small integer; `read` and `write` go on where the last one ended.

The server knows nothing of this. What is open, and where the next read begins, is in the table of the process. So
`open` is a question for a name, `close` tells nobody, and a server may be restarted in between.
"""

import errno
import os
import threading

from zlb.core.limits import HANDLES_MAX
from zlb.drivers.system.errors import os_error
from zlb.files.client import FileClient, Path, RemoteFile

__all__ = ["ProcessFiles"]


class ProcessFiles:
    """The open files of one process at the server `address`, `zlb://HOST[:PORT]`. Raises `OSError` as `os` does."""

    def __init__(self, address: str) -> None:
        self._client = FileClient(address)
        self._files: list[RemoteFile | None] = [None] * HANDLES_MAX
        self._lock = threading.Lock()

    def open(self, path: Path, flags: int = os.O_RDONLY) -> int:
        """Open a file, and return the lowest free handle. EMFILE if 32 files are open."""
        with self._lock:
            if None not in self._files:
                raise os_error(errno.EMFILE)
            handle = self._files.index(None)
            self._files[handle] = self._client.open_raw(path, flags)
            return handle

    def read(self, handle: int, count: int) -> bytes:
        """Return the next `count` bytes; fewer at the end of the file."""
        file = self._find(handle)
        if not file.readable():
            raise os_error(errno.EBADF)
        return file.read(count) or b""

    def write(self, handle: int, data: bytes) -> int:
        """Write `data` where the last read or write ended. Return how many bytes were written."""
        file = self._find(handle)
        if not file.writable():
            raise os_error(errno.EBADF)
        return file.write(data)

    def lseek(self, handle: int, offset: int, whence: int = os.SEEK_SET) -> int:
        """Set the offset of the next read or write."""
        return self._find(handle).seek(offset, whence)

    def close(self, handle: int) -> None:
        """Free the handle once everything written is on stable storage."""
        file = self._find(handle)
        with self._lock:
            self._files[handle] = None
        file.close()

    def __enter__(self) -> ProcessFiles:
        return self

    def __exit__(self, *error: object) -> None:
        for handle, file in enumerate(self._files):
            if file is not None:
                self.close(handle)
        self._client.close()

    def _find(self, handle: int) -> RemoteFile:
        file = self._files[handle] if 0 <= handle < HANDLES_MAX else None
        if file is None:
            raise os_error(errno.EBADF)
        return file
