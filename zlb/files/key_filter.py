"""Keeps zlb's keys from the clients of a file server. Whoever reads them can act as this machine or its grid.

Refusing to serve a directory that contains the state directory would miss backups, hard links, bind mounts and a second
state directory, and it would forbid serving a home directory. So each request is checked, by what it really opens.
"""

import errno
import os
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path

from zlb.drivers.curve import FILE as CURVE_FILE
from zlb.drivers.directory_versions import VERSION_FILE
from zlb.drivers.system.raw_files import pread
from zlb.membership.grid_files import GRID_KEY_FILE
from zlb.membership.signing_key import FILE as SIGNING_FILE

DISTINCT_NAMES = frozenset(map(os.fsencode, (CURVE_FILE, GRID_KEY_FILE)))
COMMON_NAME = os.fsencode(SIGNING_FILE)
"""Other programs use this name too, so it counts only beside another file of a state directory."""
WITNESSES = (*DISTINCT_NAMES, os.fsencode(VERSION_FILE))


class KeyFilter:
    """What a server withholds: these state directories, copies of their keys, and the key files of any other."""

    def __init__(self, state_dirs: Iterable[Path] = ()) -> None:
        self._directories: set[tuple[int, int]] = set()
        """Device and inode, which stay the same under any name."""
        self._keys: set[bytes] = set()
        for state_dir in state_dirs:
            with suppress(OSError):  # what this account cannot read, its server cannot hand out
                found = state_dir.stat()
                self._directories.add((found.st_dev, found.st_ino))
            for name in (CURVE_FILE, SIGNING_FILE, GRID_KEY_FILE):
                with suppress(OSError):
                    self._keys.add((state_dir / name).read_bytes())
        self._keys.discard(b"")
        self._sizes = frozenset(map(len, self._keys))

    def check_directory(self, fd: int) -> None:
        """Raise `PermissionError` if an open directory is one of the state directories."""
        found = os.fstat(fd)
        if (found.st_dev, found.st_ino) in self._directories:
            raise PermissionError(
                errno.EACCES, "it is zlb's state directory, which holds this machine's keys"
            )

    def is_key_name(self, name: bytes, directory: int) -> bool:
        """Return whether a state directory keeps a key under this name. Some file systems ignore case."""
        name = name.lower()
        if name == COMMON_NAME:
            return any(os.access(witness, os.F_OK, dir_fd=directory) for witness in WITNESSES)
        return name in DISTINCT_NAMES

    def is_key(self, content: bytes) -> bool:
        return len(content) in self._sizes and content in self._keys

    def holds_key(self, fd: int, size: int) -> bool:
        """Return whether an open regular file of that size is a copy of a key."""
        return size in self._sizes and self.is_key(pread(fd, size, 0))
