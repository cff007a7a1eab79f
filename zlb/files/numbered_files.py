"""Files that have numbers and no names, in one directory on disk. A directory server keeps its content there."""

import errno
import os
import secrets
import time
from bisect import bisect_right
from contextlib import suppress
from itertools import count
from pathlib import Path

from zlb.core import files
from zlb.core.files import Attributes, FileResult, Handle, Listing, NamedFile
from zlb.core.formats import NUMBERED_FILES
from zlb.core.limits import OPEN_FILES_MAX
from zlb.drivers.directory_versions import check_directory, mark_directory
from zlb.drivers.system.durable_files import sync_file
from zlb.drivers.system.errors import os_error
from zlb.drivers.system.raw_files import (
    O_DIRECTORY,
)
from zlb.files.file_contents import FileContents, describe, handle_key
from zlb.membership.key_filter import KeyFilter

FORMAT = NUMBERED_FILES
FIRST = 1
"""The file that is there from the beginning. `Lookup` of an empty path finds it: what is built on top begins there."""
IDENTITY = "server"
"""The file that has the server's number in hexadecimal. Data files are called NUMBER.GENERATION."""


class NumberedFiles(FileContents):
    """Performs operations on the numbered files in `root`, from any thread. Raises `OSError` as system calls do.

    A number may come again after its file was removed; the generation, its time of creation in ns, tells them apart.
    """

    def __init__(self, root: Path, keys: KeyFilter | None = None) -> None:
        check_directory(root, FORMAT)
        super().__init__(OPEN_FILES_MAX, keys)
        self._root = os.open(root, os.O_RDONLY | O_DIRECTORY)
        self.server = self._find_identity(root)
        found = [tuple(map(int, name.split("."))) for name in os.listdir(root) if name[:1].isdigit()]
        self._numbers = count(max((number for number, _ in found), default=0) + 1)
        first = [generation for number, generation in found if number == FIRST]
        if found and not first:
            raise OSError(errno.EIO, f"file {FIRST} is missing, which holds the root directory")
        self._first = Handle(self.server, FIRST, first[0]) if first else self._create().handle

    def close(self) -> None:
        """Close all files."""
        self._open.close()
        os.close(self._root)

    def perform(self, operation: files.FileOperation) -> FileResult | None:
        """Perform one operation."""
        match operation:
            case files.Lookup(b""):
                return self._find_attributes(self._first)
            case files.ListDirectory(b"", after, count):
                return self._list(after.decode(), count)
            case files.CreateNumber():
                return self._create()
            case files.RemoveNumber(handle):
                self._check_server(handle)
                if handle_key(handle) == handle_key(self._first):
                    raise os_error(errno.EBUSY)
                self._find_attributes(handle)
                os.unlink(_name(handle), dir_fd=self._root)
                sync_file(self._root)
                self._open.close(handle.number)
                return None
        return super().perform(operation)

    def _list(self, after: str, count: int) -> Listing:
        """List all numbered files, so that a directory server finds those that have lost their name."""
        names = sorted(name for name in os.listdir(self._root) if name[:1].isdigit())
        first = bisect_right(names, after)
        entries = []
        for name in names[first : first + count]:
            number, _, generation = name.partition(".")
            with suppress(OSError):  # removed since
                found = self._find_attributes(Handle(self.server, int(number), int(generation)))
                entries.append(NamedFile(name.encode(), found))
        return Listing(tuple(entries), first + count < len(names))

    def _create(self) -> Attributes:
        handle = Handle(self.server, next(self._numbers), time.time_ns())
        fd = os.open(_name(handle), os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o666, dir_fd=self._root)
        try:
            sync_file(self._root)
            return describe(os.fstat(fd), handle)
        finally:
            os.close(fd)

    def _open_file(self, handle: Handle, writing: bool) -> int:
        try:
            return os.open(_name(handle), os.O_RDWR if writing else os.O_RDONLY, dir_fd=self._root)
        except FileNotFoundError:
            raise os_error(errno.ESTALE) from None

    def _find_attributes(self, handle: Handle) -> Attributes:
        try:
            return describe(os.stat(_name(handle), dir_fd=self._root), handle)
        except FileNotFoundError:
            raise os_error(errno.ESTALE) from None

    def _find_identity(self, root: Path) -> int:
        path = root / IDENTITY
        if not path.exists():
            partial = path.with_suffix(".part")
            if set(os.listdir(root)) - {partial.name}:
                raise OSError(
                    errno.ENOTEMPTY, "it contains other files; serve-blocks needs an empty directory"
                )
            with partial.open("w") as file:
                file.write(f"{secrets.randbits(64):016x}\n")
                file.flush()
                sync_file(file.fileno())
            partial.replace(path)
            sync_file(self._root)
            mark_directory(root, FORMAT)
        return int(path.read_text(), 16)


def _name(handle: Handle) -> str:
    return f"{handle.number}.{handle.generation}"
