"""Keeps zlb's keys from the clients of file servers and feeds. Whoever reads them can act as this machine or its grid.

Refusing to serve a directory that contains the state directory would miss backups, hard links, bind mounts and a second
state directory, and it would forbid serving a home directory. So each request is checked, by what it really opens.
"""

import errno
import os
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path
from typing import Self

from zlb.drivers.curve import FILE as CURVE_FILE
from zlb.drivers.directory_versions import VERSION_FILE
from zlb.drivers.system.directories import default_state_dir, state_directory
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

    @classmethod
    def for_server(cls, state_dir: Path) -> Self:
        """Withhold a server's own state directory, and those that its account uses by default."""
        return cls((state_dir, default_state_dir(), state_directory()))

    def withholds(self, path: Path, content: bytes) -> bool:
        """Apply all rules to a file that has been read by its path. Raise `OSError`."""
        real = Path(os.path.realpath(path))
        if self.is_key(content) or self.is_key_name(os.fsencode(real.name), None, bytes(real.parent)):
            return True
        return any(self._is_state_dir(parent.stat()) for parent in real.parents)

    def check_directory(self, fd: int) -> None:
        """Raise `PermissionError` if an open directory is one of the state directories."""
        if self._is_state_dir(os.fstat(fd)):
            raise PermissionError(
                errno.EACCES, "it is zlb's state directory, which holds this machine's keys"
            )

    def is_key_name(self, name: bytes, directory: int | None, parent: bytes = b"") -> bool:
        """Return whether a state directory keeps a key under this name. Some file systems ignore case."""
        name = name.lower()
        if name == COMMON_NAME:
            witnesses = (os.path.join(parent, witness) for witness in WITNESSES)
            return any(os.access(witness, os.F_OK, dir_fd=directory) for witness in witnesses)
        return name in DISTINCT_NAMES

    def is_key(self, content: bytes) -> bool:
        return len(content) in self._sizes and content in self._keys

    def holds_key(self, fd: int, size: int) -> bool:
        """Return whether an open regular file of that size is a copy of a key."""
        return size in self._sizes and self.is_key(pread(fd, size, 0))

    def _is_state_dir(self, found: os.stat_result) -> bool:
        return (found.st_dev, found.st_ino) in self._directories
