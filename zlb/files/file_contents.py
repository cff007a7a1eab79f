"""Reads and writes files by handle, and finds their attributes, from any thread."""

import errno
import os
import stat
from abc import ABC, abstractmethod
from collections import OrderedDict
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext
from threading import Lock

from zlb.core import files
from zlb.core.files import Attributes, Content, FileKind, FileResult, Handle, Listing, NamedFile
from zlb.drivers.system.durable_files import sync_file
from zlb.drivers.system.errors import os_error
from zlb.drivers.system.page_cache import is_page_cached
from zlb.drivers.system.raw_files import pread, pwrite
from zlb.files.quota import Quota
from zlb.membership.key_filter import KeyFilter

KINDS = {stat.S_IFREG: FileKind.FILE, stat.S_IFDIR: FileKind.DIRECTORY, stat.S_IFLNK: FileKind.SYMLINK}
OpenFileKey = tuple[int, int, bool]
"""Number, generation, and whether it is open for writing."""


class OpenFiles:
    """A thread-safe LRU cache of descriptors. One in use is taken out, so that no other thread closes it."""

    def __init__(self, capacity: int) -> None:
        self._capacity = capacity
        self._files: OrderedDict[OpenFileKey, int] = OrderedDict()
        self._lock = Lock()

    def take(self, key: OpenFileKey) -> int | None:
        """Take out the descriptor of an open file; None if it is not open."""
        with self._lock:
            return self._files.pop(key, None)

    def put_back(self, key: OpenFileKey, fd: int) -> None:
        """Keep a descriptor for the next request. Close the least recently used one if there are too many.

        A file that was removed meanwhile is closed, as `close` could not do it.
        """
        with self._lock:
            surplus = [self._files.pop(key)] if key in self._files else []
            if os.fstat(fd).st_nlink:
                self._files[key] = fd
            else:
                surplus.append(fd)
            if len(self._files) > self._capacity:
                surplus.append(self._files.popitem(last=False)[1])
        for unused in surplus:
            os.close(unused)

    def close(self, number: int | None = None) -> None:
        """Close the file of that number, or all files. The space of a removed file is not free before."""
        with self._lock:
            keys = [key for key in self._files if number in (None, key[0])]
            closed = [self._files.pop(key) for key in keys]
        for fd in closed:
            os.close(fd)


def handle_key(handle: Handle) -> tuple[int, int]:
    """Return the parts of a handle that identify a file among those of its server."""
    return handle.number, handle.generation


def describe(found: os.stat_result, handle: Handle) -> Attributes:
    """Return the attributes of a file."""
    return Attributes(
        handle,
        KINDS.get(stat.S_IFMT(found.st_mode), FileKind.OTHER),
        found.st_size,
        found.st_mtime_ns,
        handle.generation,
        stat.S_IMODE(found.st_mode),
        found.st_nlink,
        max(found.st_mtime_ns, 0),
    )


class FileContents(ABC):
    """Operations on files by handle. Raises `OSError` as system calls do."""

    server: int
    """Identifies this store in handles, the same at every start."""
    quota: Quota | None = None
    """Bounds how much the files may grow."""

    def __init__(self, open_files_max: int, keys: KeyFilter | None) -> None:
        self._keys = keys or KeyFilter()
        self._open = OpenFiles(open_files_max)
        self._appending = Lock()
        """Held by who writes at the end of a file, so that it still ends there."""

    @abstractmethod
    def _open_file(self, handle: Handle, writing: bool) -> int:
        """Open the file of a handle of this server. Raises ESTALE if it is gone."""

    @abstractmethod
    def _find_attributes(self, handle: Handle) -> Attributes:
        """Return the attributes of a file that is not open. Raises ESTALE if it is gone."""

    def perform(self, operation: files.FileOperation) -> FileResult | None:
        """Perform one operation."""
        match operation:
            case files.GetAttributes(handle):
                self._check_server(handle)
                if (known := self._describe_open(handle)) is not None:
                    return known
                try:
                    with self._file(handle) as fd:  # who asks once will ask again, and finds it open
                        return describe(os.fstat(fd), handle)
                except OSError as found:  # a directory, a link, or nothing that may be read
                    if found.errno == errno.ESTALE:
                        raise
                    return self._find_attributes(handle)
            case files.DescribeFiles(handles):
                return Listing(tuple(self._describe_all(handles)), False)
            case files.ReadFile(handle, offset, count):
                with self._file(handle) as fd:
                    return _read(fd, offset, count, self._keys)
            case files.WriteFile(handle, offset, data, at_end, stable):
                with self._file(handle, writing=True) as fd, self._grow(fd, offset + len(data)):
                    with self._appending if at_end else nullcontext():
                        if at_end and os.fstat(fd).st_size != offset:
                            raise os_error(errno.EAGAIN)
                        write_whole(fd, data, offset)
                    if stable:
                        sync_file(fd)
                    return describe(os.fstat(fd), handle)
            case files.ResizeFile(handle, size):
                with self._file(handle, writing=True) as fd, self._grow(fd, size):
                    os.ftruncate(fd, size)
                    if self.quota is not None:
                        self.quota.count_soon()
                    return describe(os.fstat(fd), handle)
            case files.SetModified(handle, modified_ns):
                with self._file(handle, writing=True) as fd:
                    os.utime(fd, ns=(modified_ns, modified_ns))
                    return describe(os.fstat(fd), handle)
            case files.SyncFile(handle):
                with self._file(handle) as fd:
                    sync_file(fd)
                    return describe(os.fstat(fd), handle)
        raise os_error(errno.ENOTSUP)

    def read_cached(self, operation: files.ReadFile) -> Content | None:
        """Return the content if it is in memory; None if reading might have to wait for a disk.

        Only both ends are looked at: reading into a buffer of ours, which has to be cleared before, takes longer.
        """
        handle = operation.handle
        key = handle.number, handle.generation, False
        fd = self._open.take(key) if handle.server == self.server else None
        if fd is None:
            return None
        try:
            for at in (operation.offset, operation.offset + operation.count - 1):
                if not is_page_cached(fd, at):
                    return None
            return _read(fd, operation.offset, operation.count, self._keys)
        except OSError:  # the read is repeated in a thread, which reports the error
            return None
        finally:
            self._open.put_back(key, fd)

    def rest(self) -> None:
        """Close files that are kept open only to save time."""
        self._open.close()

    def _describe_all(self, handles: tuple[Handle, ...]) -> Iterator[NamedFile]:
        for handle in handles:
            try:
                yield NamedFile(b"", self._get_attributes(handle))
            except OSError as found:
                if found.errno != errno.ESTALE:
                    raise

    def _get_attributes(self, handle: Handle) -> Attributes:
        self._check_server(handle)
        return self._describe_open(handle) or self._find_attributes(handle)

    def _describe_open(self, handle: Handle) -> Attributes | None:
        """Return the attributes of a file; None if it is not open."""
        key = handle.number, handle.generation, False
        if (fd := self._open.take(key)) is None:
            return None
        try:
            return describe(os.fstat(fd), handle)
        finally:
            self._open.put_back(key, fd)

    def _grow(self, fd: int, size: int) -> AbstractContextManager[None]:
        return nullcontext() if self.quota is None else self.quota.grow(fd, size)

    def _check_server(self, handle: Handle) -> None:
        if handle.server != self.server:
            raise os_error(errno.ESTALE)

    @contextmanager
    def _file(self, handle: Handle, writing: bool = False) -> Iterator[int]:
        """While entered, hold the open file of `handle`."""
        self._check_server(handle)
        key = (*handle_key(handle), writing)
        fd = self._open.take(key)
        if fd is None:
            fd = self._open_file(handle, writing)
        try:
            yield fd
        finally:
            self._open.put_back(key, fd)


def write_whole(fd: int, data: bytes | memoryview, offset: int) -> None:
    """Write all of `data`: a system call may write less."""
    done = 0
    while done < len(data):
        done += pwrite(fd, memoryview(data)[done:], offset + done)


def _read(fd: int, offset: int, count: int, keys: KeyFilter) -> Content:
    data = pread(fd, count, offset)
    found = os.fstat(fd)
    if keys.holds_key(fd, found.st_size):  # it may have become one since it was opened
        raise os_error(errno.EACCES)
    return Content(memoryview(data), max(found.st_mtime_ns, 0), found.st_size)
